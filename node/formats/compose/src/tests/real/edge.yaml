# Small machines in shops, with processes on the host and a container beside them.
name: till
x-dunlin:
  namespace: shops
services:
  reader:
    command: /opt/till/bin/card-reader --device /dev/ttyUSB0
    working_dir: /opt/till
    environment:
      LANG: C.UTF-8
    ports: ["7000"]
    deploy:
      mode: global
      placement:
        constraints:
          - node.labels.kind == till
          - node.platform.arch == arm64
    x-dunlin:
      runtime: process

  receipts:
    image: ghcr.io/example/receipts:1.4
    ports:
      - "514:514/udp"
      - "8000-8002:8000-8002"
    deploy:
      replicas: 2
      placement:
        max_replicas_per_node: 1
    x-dunlin:
      runtime: docker
      strategy: pack
      anti_affinity:
        - office/backup
