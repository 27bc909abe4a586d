name: tools
services:
  greet:
    image: python:3.13-slim
    configs: [greet.py]
    command: [python3, /greet.py]
    stop_signal: SIGINT
    x-dunlin:
      http: greet.internal:8000
      autoscale: {min: 0, max: 5, targets: {requests: 20}, zero_after: 10s}
configs:
  greet.py: {file: greet.py}
