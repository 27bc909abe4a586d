version: "3.7"
services:
  api:
    image: example/api:17
    networks:
      - backend
    ports:
      - target: 8080
        published: 80
        mode: ingress
    secrets:
      - token
    deploy:
      mode: replicated
      replicas: 6
      endpoint_mode: vip
      update_config:
        parallelism: 2
        delay: 10s
        order: start-first
        failure_action: rollback
      rollback_config:
        parallelism: 0
      restart_policy:
        condition: on-failure
        delay: 5s
        max_attempts: 3
        window: 120s
      placement:
        constraints:
          - node.labels.disk == ssd
        preferences:
          - spread: node.labels.rack
      labels:
        traefik.enable: "true"
        traefik.http.routers.api.rule: Host(`api.example`)

  agent:
    image: example/agent:3
    deploy:
      mode: global
    environment:
      NODE: "{{.Node.Hostname}}"

networks:
  backend:
    driver: overlay
    attachable: true

secrets:
  token:
    external: true
