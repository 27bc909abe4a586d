"""Seeded sequences of commands and faults on a service with data."""
