# In this folder, with the name of an admin's node that has python3:
#   NODE=web1 dunlin deploy
#   dunlin plugin enable machines
name: machines
services:
  machines:
    command: sh -c 'exec python3 "$$DUNLIN_CONFIGS_DIR/machines.py"'
    configs: [machines.py, {source: machine, mode: 0500}]
    environment:
      SOCKET: ${SOCKET:-/run/dunlin/api.sock}
    expose: [8000]
    deploy: {placement: {constraints: ["node.hostname == ${NODE:?name an admin's node}"]}}
    x-dunlin:
      runtime: process
      plugin:
        kind: monitor
        description: Adds and removes machines by load, as an admin
        author: Dunlin
        port: 8000
        rights: [alerts]
        options: {min: 0, max: 3, high: 75, low: 40, measure: both, window: 120, cool_down: 300, patience: 600}
configs:
  machines.py: {file: machines.py}
  machine: {file: machine}
