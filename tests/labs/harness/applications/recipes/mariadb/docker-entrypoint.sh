#!/bin/bash
set -eu
if [[ $1 = -* ]]; then set -- mariadbd "$@"; fi
if [ "$1" != mariadbd ]; then exec "$@"; fi
if [ "$(id -u)" = 0 ]; then
  find /var/lib/mysql ! -user mysql -exec chown mysql:mysql {} +
  exec setpriv --reuid mysql --regid mysql --init-groups "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
  : "${MARIADB_ROOT_PASSWORD:?the database is uninitialized, and needs a password}"
  mariadb-install-db --auth-root-authentication-method=normal --skip-test-db >/dev/null
  "$@" --bootstrap <<END
FLUSH PRIVILEGES;
DELETE FROM mysql.global_priv WHERE user = 'root' AND host != 'localhost';
ALTER USER root@localhost IDENTIFIED BY '$MARIADB_ROOT_PASSWORD';
GRANT ALL ON *.* TO root@'%' IDENTIFIED BY '$MARIADB_ROOT_PASSWORD' WITH GRANT OPTION;
CREATE USER healthcheck@'127.0.0.1';
CREATE DATABASE \`$MARIADB_DATABASE\`;
GRANT ALL ON \`$MARIADB_DATABASE\`.* TO '$MARIADB_USER'@'%' IDENTIFIED BY '$MARIADB_PASSWORD';
END
fi
exec "$@"
