# In this folder:
#   pip install --target lib httpx attrs python-dateutil
#   pipx run openapi-python-client generate --path ../../../docs/openapi.json --meta none --output-path lib/dunlin_client
#   dunlin deploy
#   dunlin plugin enable nearby
#   dunlin deploy tasks.yaml && dunlin job run count
name: nearby
services:
  nearby:
    image: nearby:1
    build:
      context: .
      args: {PYTHON_IMAGE: "${PYTHON_IMAGE:-python:3.13-slim}"}
    command: [python3, /app/nearby.py]
    stop_signal: SIGINT
    expose: [8000]
    x-dunlin:
      plugin:
        kind: scheduler
        description: Places tasks on the nodes of their input
        author: Dunlin
        port: 8000
        rights: [viewer]
        options:
          patience: 30  # seconds for which a task waits for the node of its input
