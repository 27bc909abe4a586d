"""What the labs share that play seeds under Docker Compose and under Dunlin."""
