"""Plays drawn mounts and steps under Docker Compose and under Dunlin, and compares what the containers see."""
