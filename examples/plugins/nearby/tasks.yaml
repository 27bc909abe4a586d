name: tasks
services:
  store:
    image: ${PYTHON_IMAGE:-python:3.13-slim}
    command: [sleep, infinity]
    stop_grace_period: 0s
    deploy: {replicas: 3}
  count:
    image: ${PYTHON_IMAGE:-python:3.13-slim}
    command: [sh, -c, 'echo task $$DUNLIN_SLOT runs on $$DUNLIN_NODE']
    labels: {input: store}
    x-dunlin:
      scheduler: nearby
      job: {manual: true, completions: 6, parallelism: 6}
