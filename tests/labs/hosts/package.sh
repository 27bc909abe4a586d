#!/bin/bash
# Installs the Debian package of a program in a clean Debian, as root, and runs the demo and a service there.
# Then two more clean hosts are added to it over ssh, the first one is destroyed, and the others go on.
#
#   package.sh PROGRAM CLEAN_DEBIAN [--long]
#
# With --long, a fourth host joins by cloud-init, and all are upgraded from a package.
#
# The hosts are namespaces on top of one clean Debian. They end with the lab of test_packages.py that runs this.
set -euo pipefail
top=$(cd "$(dirname "$0")/../../.." && pwd)
binary=$1 clean=$2 long=${3:-}

# Only here, and gone with the namespace: there is nothing to clean up.
work=/mnt
mount -t tmpfs tmpfs "$work"
"$top/scripts/package" --binary "$binary" --out "$work/packages" --fast deb >/dev/null

# A clean host with a network of its own, which ends with the process that is printed.
host() { # NAME ADDRESS
  local root=$work/$1/root
  mkdir -p "$work/$1"/{upper,work,root}
  mount -t overlay overlay -o "lowerdir=$clean,upperdir=$work/$1/upper,workdir=$work/$1/work" "$root"
  mount -t tmpfs tmpfs "$root/dev"
  mknod -m 666 "$root/dev/null" c 1 3
  mknod -m 666 "$root/dev/zero" c 1 5
  mknod -m 666 "$root/dev/random" c 1 8
  mknod -m 666 "$root/dev/urandom" c 1 9
  mount -t tmpfs tmpfs "$root/run"
  echo "$1" >"$root/etc/hostname"
  unshare --net --uts --pid --fork --kill-child -- bash -c \
    "hostname $1; mount -t proc proc '$root/proc'; exec sleep infinity" >/dev/null 2>&1 &
  local outer=$! inner=''
  until inner=$(pgrep -P "$outer"); do :; done
  until mountpoint -q "$root/proc"; do :; done
  ip link add "$1" type veth peer name eth0 netns "$inner"
  ip link set "$1" master bridge up
  nsenter -t "$inner" -n ip link set lo up
  nsenter -t "$inner" -n ip address add "$2/24" dev eth0
  nsenter -t "$inner" -n ip link set eth0 up
  nsenter -t "$inner" -n ip route add default via 10.99.0.254
  echo "$inner" >"$work/$1/pid"
}
on() { # NAME COMMAND…
  local name=$1
  shift
  nsenter -t "$(cat "$work/$name/pid")" -n -u -p -- env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root \
    chroot "$work/$name/root" "$@"
}
fail() { echo "error: $*" >&2; tail -n 20 "$work"/*/root/var/log/dunlin.log 2>/dev/null >&2 || true; exit 1; }

ip link add bridge type bridge
ip address add 10.99.0.254/24 dev bridge
ip link set bridge up
host one 10.99.0.1
host two 10.99.0.2
host three 10.99.0.3

echo "--- the package, in a clean Debian"
cp "$work"/packages/*.deb "$work/one/root/root/"
on one sh -c 'dpkg -i /root/dunlin_*.deb' >"$work/dpkg.log" 2>&1 || fail "$(cat "$work/dpkg.log")"
on one sh -c 'test -s /usr/share/man/man1/dunlin-deploy.1.gz && test -s /usr/share/bash-completion/completions/dunlin' \
  || fail "manual pages or completions are missing"
for notice in '^quinn v' 'The quinn Developers' '^Copyright .* Parity Technologies'; do
  on one grep -q "$notice" /usr/share/doc/dunlin/THIRD-PARTY-NOTICES || fail "the licence notices lack '$notice'"
done
on one dunlin demo --json >"$work/demo.log" 2>&1 || fail "the demo: $(tail -5 "$work/demo.log")"

echo "--- a service"
on one sh -c 'exec dunlin up >/var/log/dunlin.log 2>&1' &
for _ in $(seq 100); do
  if on one dunlin nodes >/dev/null 2>&1; then break; fi
  sleep 0.1
done
on one dunlin run --name hello --replicas 2 --publish 8081:80 -- dunlin whoami 2>/dev/null || fail "dunlin run"
on one curl -fsS http://127.0.0.1:8081/ | grep -q '"service":"hello"' || fail "the service does not answer"

echo "--- two more hosts, over ssh"
on one ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id
for other in two three; do
  install -d -m 700 "$work/$other/root/root/.ssh"
  cp "$work/one/root/root/.ssh/id.pub" "$work/$other/root/root/.ssh/authorized_keys"
  mkdir -p "$work/$other/root/run/sshd"
  on "$other" /usr/sbin/sshd
done
add() { on one dunlin add -o IdentityFile=/root/.ssh/id -o StrictHostKeyChecking=accept-new "$@"; }
add root@10.99.0.2 root@10.99.0.3 >"$work/added" || fail "dunlin add: $(cat "$work/added")"
cat "$work/added"
on one dunlin scale hello=6 2>/dev/null || fail "dunlin scale"
for other in two three; do
  on one dunlin ps --node "$other" | grep -q ready || fail "$other runs nothing: $(on one dunlin ps)"
done
if add root@10.99.0.254 2>"$work/refused"; then fail "a host with no sshd was added"; fi
grep -q '10.99.0.254' "$work/refused" || fail "it is not said which host failed: $(cat "$work/refused")"

if [ -n "$long" ]; then
  echo "--- a fourth host, by cloud-init"
  host four 10.99.0.4
  python3 -m http.server --bind 10.99.0.254 --directory "$work/one/root/usr/bin" 8000 >/dev/null 2>&1 &
  seed=$work/four/root/var/lib/cloud/seed/nocloud
  mkdir -p "$seed"
  printf 'datasource_list: [NoCloud]\nnetwork: {config: disabled}\n' >"$work/four/root/etc/cloud/cloud.cfg.d/99.cfg"
  printf 'instance-id: four\nlocal-hostname: four\n' >"$seed/meta-data"
  sed -e "s/TICKET$/$(on one dunlin ticket --ttl 1y --label pool=web)/" -e 's|URL$|http://10.99.0.254:8000/dunlin|' \
    "$top/examples/cloud-init/user-data" >"$seed/user-data"
  on four sh -c 'cloud-init init --local; cloud-init init; cloud-init single --name runcmd; cloud-init single --name scripts_user' \
    >"$work/cloud-init.log" 2>&1 || true
  on one dunlin node inspect four | grep -q '"pool": "web"' || fail "cloud-init: $(tail -n 30 "$work/cloud-init.log")"

  echo "--- an upgrade"
  if on one dunlin upgrade /usr/bin/dunlin >"$work/skipped" 2>&1; then fail "a program has replaced the package's"; fi
  grep -q 'one .*has Dunlin as a package' "$work/skipped" || fail "$(cat "$work/skipped")"
  "$top/scripts/package" --binary "$binary" --out "$work/one/root/root/new" --version 99.0.0 --fast deb >/dev/null
  on one sh -c 'dunlin upgrade --monitor 1s /root/new/*.deb' || fail "dunlin upgrade"
  on one dpkg --list dunlin | grep -q '^ii .* 99.0.0 ' || fail "dpkg has not installed it: $(on one dpkg --list dunlin)"
fi

echo "--- the first host burns"
grep -q 'three may administer (3 of 3)' "$work/added" || fail "the added hosts may not administer"
kill -9 "$(cat "$work/one/pid")"
dunlin=/usr/local/bin/dunlin
on two $dunlin run --name again -- dunlin whoami 2>/dev/null || fail "the second host cannot deploy"
# In the long run, it has made a lasting ticket, which is to end with it.
on three $dunlin remove one ${long:+--force} || fail "the third host cannot remove the first"
on two $dunlin scale hello=2 2>/dev/null || fail "the second host cannot go on"
on three $dunlin scale hello=3 2>/dev/null || fail "the third host cannot go on"
echo "passed after $SECONDS s"
