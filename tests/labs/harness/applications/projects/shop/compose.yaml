x-shop: &shop
  build: .
  restart: unless-stopped
  env_file: .env
  volumes:
    - media:/app/media
  depends_on:
    migrate:
      condition: service_completed_successfully
    redis:
      condition: service_started

services:
  web:
    <<: *shop
    ports:
      - "8000:8000"

  worker:
    <<: *shop
    command: celery --app shop worker --concurrency 1 --loglevel info

  migrate:
    build: .
    env_file: .env
    command: python -m django migrate
    depends_on:
      db:
        condition: service_healthy

  db:
    image: postgres
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD}
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      test: ["CMD-SHELL", "pg_isready --username shop"]
      start_period: 2m
      interval: 2s
      timeout: 10s

  redis:
    image: redis
    restart: unless-stopped
    command: redis-server --appendonly yes --appendfsync always
    volumes:
      - queue:/data

volumes:
  db:
  media:
  queue:
