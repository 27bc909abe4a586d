# Three copies of Dunlin's own little web server, as processes on the hosts: no image is needed.
# `dunlin demo` deploys this file; `dunlin deploy examples/hello/compose.yaml` does on your cluster.
name: hello
services:
  hello:
    command: dunlin whoami
    ports:
      # Port 8081 of every node answers, wherever the replicas run. Each replica listens on a free
      # port of its host, which it finds in PORT; 80 stands for it.
      - "8081:80"
    deploy:
      replicas: 3
      resources:
        limits:
          cpus: "0.5"
          memory: 64m
        reservations:
          cpus: "0.05"
          memory: 16m
      restart_policy:
        condition: any
        delay: 500ms
    x-dunlin:
      runtime: process
