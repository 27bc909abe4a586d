# In this folder:
#   dunlin deploy
#   dunlin plugin enable guard
name: guard
services:
  guard:
    image: ${PYTHON_IMAGE:-python:3.13-slim}
    configs: [guard.py]
    command: [python3, /guard.py]
    stop_signal: SIGINT
    expose: [8000]
    x-dunlin:
      plugin:
        kind: admission
        description: Refuses the tag latest and privileged containers
        author: Dunlin
        port: 8000
        on_failure: refuse
        options:
          exempt: ""    # namespaces, with commas
          mode: refuse  # or warn
configs:
  guard.py: {file: guard.py}
