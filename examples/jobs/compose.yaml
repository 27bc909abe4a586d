# Jobs that wait for each other and pass on their outputs: `dunlin deploy` ends when all are done.
# Each part writes lines NAME=value to the file that DUNLIN_OUTPUT names; a service that waits for the job gets
# them in its environment, prefixed with the job's name. Do not put secrets there.
name: jobs
services:
  # Two parts at a time, each with a number of its own.
  count:
    command: [sh, -c, 'echo "PART_$$DUNLIN_SLOT=$$((DUNLIN_SLOT * 10 + 1))" >> "$$DUNLIN_OUTPUT"']
    x-dunlin:
      runtime: process
      job:
        completions: 3
        parallelism: 2
  add:
    command:
      - sh
      - -c
      - 'echo "TOTAL=$$((COUNT_PART_0 + COUNT_PART_1 + COUNT_PART_2))" >> "$$DUNLIN_OUTPUT"'
    depends_on:
      count:
        condition: service_completed_successfully
    x-dunlin:
      runtime: process
  # Starts when the sum is there, and finds it in ADD_TOTAL.
  web:
    command: [sh, -c, 'echo "serving $$ADD_TOTAL"; trap exit TERM; while :; do sleep 0.2; done']
    depends_on:
      add:
        condition: service_completed_successfully
    deploy:
      replicas: 2
    x-dunlin:
      runtime: process
