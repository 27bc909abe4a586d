#!/bin/bash
set -eu
if [[ $1 = -* ]]; then set -- redis-server "$@"; fi
if [ "$1" != redis-server ]; then exec "$@"; fi
if [ "$(id -u)" = 0 ]; then
  find . ! -user redis -exec chown redis {} +
  exec setpriv --reuid redis --regid redis --init-groups "$0" "$@"
fi
# The official build has this default.
exec "$@" --protected-mode no
