# Redis 8 with nightly backups. Services that you add to this project reach it at db:6379.
services:
  db:
    image: redis:8
    user: redis
    # Viewers can read commands, but not variables.
    command: [sh, -c, 'exec redis-server --dir /data --appendonly yes --requirepass "$$REDISCLI_AUTH"']
    environment:
      REDISCLI_AUTH: ${PASSWORD:?}
    healthcheck:
      test: [CMD-SHELL, '[ "$$(redis-cli ping)" = PONG ]']
      interval: 5s
      start_period: 5m
    expose: [6379]
    volumes: ["data:/data"]
    stop_grace_period: 1m
volumes:
  data:
    x-dunlin:
      backup: {schedule: "0 3 * * *", keep: {daily: 7, weekly: 4, monthly: 6}}
