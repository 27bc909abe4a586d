# In this folder:
#   dunlin deploy
#   dunlin plugin enable watch
name: watch
services:
  watch:
    image: ${PYTHON_IMAGE:-python:3.13-slim}
    configs: [watch.py]
    command: [python3, /watch.py]
    stop_signal: SIGINT
    expose: [8000]
    x-dunlin:
      plugin:
        kind: monitor
        description: Alerts when events of a service repeat
        author: Dunlin
        port: 8000
        rights: [events, alerts]
        options: {pattern: exited with code, count: 5, seconds: 300}
configs:
  watch.py: {file: watch.py}
