x-wordpress: &wordpress
  image: wordpress:fpm
  restart: unless-stopped
  environment:
    WORDPRESS_DB_HOST: db
    WORDPRESS_DB_NAME: wordpress
    WORDPRESS_DB_USER: wordpress
    WORDPRESS_DB_PASSWORD: ${DB_PASSWORD}
    WORDPRESS_CONFIG_EXTRA: |
      define('DISABLE_WP_CRON', true);

services:
  db:
    image: mariadb
    restart: unless-stopped
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: ${DB_PASSWORD}
      MARIADB_ROOT_PASSWORD: ${DB_ROOT_PASSWORD}
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: ["CMD", "healthcheck.sh", "--connect", "--innodb_initialized"]
      start_period: 2m
      interval: 2s
      timeout: 10s

  php:
    <<: *wordpress
    depends_on:
      db:
        condition: service_healthy
    volumes:
      - html:/var/www/html
      # Many files leave out `:ro` here.
      - ./uploads.ini:/usr/local/etc/php/conf.d/uploads.ini

  nginx:
    image: nginx
    restart: unless-stopped
    depends_on:
      - php
    ports:
      - "8080:80"
    volumes:
      - html:/var/www/html:ro
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro

  cron:
    <<: *wordpress
    depends_on:
      - php
    user: www-data
    command: ["sh", "-c", "trap exit QUIT; while :; do sleep 10 & wait; php wp-cron.php; done"]
    volumes:
      - html:/var/www/html

volumes:
  db:
  html:
