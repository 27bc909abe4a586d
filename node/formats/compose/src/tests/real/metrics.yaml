version: "3.8"

services:
  prometheus:
    image: prom/prometheus:v2.53.0
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.retention.time=15d
    ports:
      - 9090:9090
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - tsdb:/prometheus
    mem_limit: 1g
    mem_reservation: 256m
    cpus: 1.5

  node-exporter:
    image: quay.io/prometheus/node-exporter:latest
    command: >-
      --path.rootfs=/host
      --collector.filesystem.mount-points-exclude=^/(sys|proc|dev)($$|/)
    pid: host
    volumes:
      - type: bind
        source: /
        target: /host
        read_only: true
    deploy:
      mode: global

  grafana:
    image: grafana/grafana@sha256:2175aaa91c96733d86d31cf270d5310b278654b03f5718c59de12a865380a31f
    platform: linux/amd64
    hostname: grafana
    ports: ["127.0.0.1:3000:3000"]
    logging:
      driver: json-file
      options: {max-size: 10m}

volumes:
  tsdb: {}
