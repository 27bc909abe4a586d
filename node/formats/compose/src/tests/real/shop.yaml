# A shop: settings shared through anchors, workers beside the web part.
x-app: &app
  image: registry.example:5000/shop/app:${SHOP_VERSION:-2026.03}
  environment: &env
    RAILS_ENV: production
    DATABASE_URL: postgres://shop@db:5432/shop
    REDIS_URL: redis://cache:6379/0
    LOG_FORMAT: '{"level":"%l","message":"%m"}'
  restart: on-failure:10
  user: "1000:1000"
  stop_signal: SIGTERM

x-small: &small
  deploy:
    resources:
      limits: {cpus: "0.5", memory: 256M}

services:
  web:
    <<: *app
    command: bundle exec puma -C config/puma.rb -b "tcp://0.0.0.0:3000"
    ports:
      - target: 3000
        published: 443
        protocol: tcp
        mode: ingress
    deploy:
      replicas: 4
      resources:
        limits: {cpus: "2", memory: 1G}
        reservations: {cpus: "0.25", memory: 512M}
    healthcheck:
      test: curl -fsS http://localhost:3000/up || exit 1
      interval: 15s

  worker:
    <<: *app
    command: ["bundle", "exec", "sidekiq", "-c", "10"]
    environment:
      <<: *env
      QUEUES: default,mail
    scale: 2

  console:
    <<: *app
    command: sleep infinity
    profiles: [debug]

  cache:
    <<: *small
    image: redis:7-alpine
    command: redis-server --save "" --appendonly no
    expose: [6379]

  db:
    image: postgres:16
    shm_size: 128mb
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
    volumes:
      - type: volume
        source: pgdata
        target: /var/lib/postgresql/data
    expose:
      - "5432"
    x-dunlin:
      disk: 20g
      anti_affinity: [cache]

volumes:
  pgdata:
    name: shop-pgdata
