# A blog with its database.
name: blog
services:
  db:
    image: mariadb:11.4
    restart: unless-stopped
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: ${DB_PASSWORD:-not-a-secret}
      MARIADB_RANDOM_ROOT_PASSWORD: "1"
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: ["CMD", "healthcheck.sh", "--connect", "--innodb_initialized"]
      interval: 10s
      timeout: 5s
      retries: 5
      start_period: 30s
    stop_grace_period: 1m

  blog:
    image: ghost:5-alpine
    restart: always
    depends_on:
      db:
        condition: service_healthy
    networks: [front]
    ports:
      - "8080:2368"
    environment:
      - database__client=mysql
      - database__connection__host=db
      - database__connection__password=${DB_PASSWORD:-not-a-secret}
      - url=https://blog.example
    volumes:
      - content:/var/lib/ghost/content

volumes:
  db:
  content:
    driver: local

networks:
  front: {}
