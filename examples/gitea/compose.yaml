# Gitea, a git server, with PostgreSQL. Set DB_PASSWORD in a file `.env` beside this one.
name: gitea
services:
  server:
    image: gitea/gitea:1.25.4
    restart: always
    depends_on: [db]
    environment:
      GITEA__database__DB_TYPE: postgres
      GITEA__database__HOST: db:5432
      GITEA__database__NAME: gitea
      GITEA__database__USER: gitea
      GITEA__database__PASSWD: ${DB_PASSWORD:?}
    volumes: ["data:/data"]
    ports: ["3000:3000"]
  db:
    image: postgres:17
    restart: always
    environment:
      POSTGRES_USER: gitea
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    volumes: ["db:/var/lib/postgresql/data"]
volumes:
  data:
  db:
