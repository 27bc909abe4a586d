# PostgreSQL 17 with nightly backups. Services that you add to this project reach it at db:5432.
services:
  db:
    image: postgres:17
    environment:
      POSTGRES_DB: ${DATABASE:?}
      POSTGRES_USER: ${DATABASE_USER:?}
      POSTGRES_PASSWORD: ${PASSWORD:?}
    shm_size: 256m
    healthcheck:
      # During its first start, the server listens only on its socket.
      test: [CMD-SHELL, 'pg_isready -h 127.0.0.1 -U "$$POSTGRES_USER" -d "$$POSTGRES_DB"']
      interval: 5s
      start_period: 5m
    expose: [5432]
    volumes: ["data:/var/lib/postgresql/data"]
    stop_grace_period: 1m
volumes:
  data:
    x-dunlin:
      backup: {schedule: "0 3 * * *", keep: {daily: 7, weekly: 4, monthly: 6}}
