#!/bin/bash
set -eu
if [ "$1" = php-fpm ] && [ ! -e index.php ]; then
  echo "WordPress is not in $PWD yet: copying it" >&2
  cp -a /usr/src/wordpress/. .
  # The keys are data of the volume: with other ones, every login ends.
  for name in {AUTH,SECURE_AUTH,LOGGED_IN,NONCE}_{KEY,SALT}; do
    sed -i "s|^// Keys\$|&\ndefine('$name', '$(openssl rand -hex 20)');|" wp-config.php
  done
fi
exec "$@"
