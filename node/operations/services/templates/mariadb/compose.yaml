# MariaDB 11.8 with nightly backups. Services that you add to this project reach it at db:3306.
services:
  db:
    image: mariadb:11.8
    environment:
      MARIADB_DATABASE: ${DATABASE:?}
      MARIADB_USER: ${DATABASE_USER:?}
      MARIADB_PASSWORD: ${PASSWORD:?}
      MARIADB_ROOT_PASSWORD: ${ROOT_PASSWORD:?}
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 5s
      start_period: 5m
    expose: [3306]
    volumes: ["data:/var/lib/mysql"]
    stop_grace_period: 1m
volumes:
  data:
    x-dunlin:
      backup: {schedule: "0 3 * * *", keep: {daily: 7, weekly: 4, monthly: 6}}
