"""Plays drawn daily work under Docker Compose and under Dunlin, and compares what serves and what commands print."""
