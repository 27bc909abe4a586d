#!/bin/bash
# Runs scripts/release and scripts/publish on a copy of this tree: what they refuse, and then a whole version.
#
#   release.sh PROGRAM
#
# The copy has a commit of its own, which is written into a copy of the program. `gh` is a script that keeps what it gets.
set -euo pipefail
binary=$(realpath "${1:?"which program?"}")
cd "$(dirname "$0")/../../.."
work=$(mktemp -d --tmpdir=/var/tmp)
trap 'rm -rf "$work"' EXIT
fail() { echo "error: $*" >&2; exit 1; }
refused() { # WORDS COMMAND…
  if "${@:2}" >"$work/said" 2>&1; then fail "${*:2} was not refused"; fi
  grep -qF -- "$1" "$work/said" || fail "${*:2} does not say '$1': $(cat "$work/said")"
  [ ! -e "$work/out" ] || fail "${*:2} has left files"
}

mkdir "$work"/{tree,bin,uploaded}
git ls-files -z --cached --others --exclude-standard | tar --null --ignore-failed-read -cT - | tar -xC "$work/tree"
cd "$work/tree"
export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_NAME=test GIT_{AUTHOR,COMMITTER}_EMAIL=test@example.org
git init --quiet --initial-branch main
git add --all
git commit --quiet --message first
strip -o "$work/other" "$binary"
read -r _ version _ built <<<"$("$work/other" --version)"
python3 - "$work" "${built%)}" "$(git rev-parse HEAD)" <<'PYTHON'
import pathlib, sys
work, built, commit = pathlib.Path(sys.argv[1]), sys.argv[2].encode(), sys.argv[3].encode()
program = (work / "other").read_bytes().replace(b"(commit " + built, b"(commit " + commit[: len(built)])
(work / "dunlin").write_bytes(program)
PYTHON
release=(scripts/release --fast --out "$work/out")
command -v mdbook >/dev/null || release+=(--no-manual)

echo "--- refusals"
touch stray
refused 'changes that are in no commit' "${release[@]}" "$work/dunlin"
rm stray
refused "Cargo.toml has version $version" "${release[@]}" --tag v99.0.0 "$work/dunlin"
refused "there is no tag v$version" "${release[@]}" --tag "v$version" "$work/dunlin"
git tag v99.0.0
refused 'the tag is v99.0.0' "${release[@]}" "$work/dunlin"
git tag --delete v99.0.0 >/dev/null
git tag "v$version"
git commit --quiet --allow-empty --message second
refused "the tag v$version names another commit" "${release[@]}" "$work/dunlin"
git reset --quiet --hard "v$version"
refused 'build the program from this commit' "${release[@]}" "$work/other"
refused 'is no program for Linux' "${release[@]}" LICENSE
refused 'is the second program' "${release[@]}" "$work/dunlin" "$work/dunlin"

echo "--- a program whose demo fails"
gcc -x c -o "$work/broken" - <<C
#include <stdio.h>
#include <string.h>
#include <unistd.h>
int main(int count, char **words) {
  if (count > 1 && !strcmp(words[1], "demo")) return puts("no demo today"), 1;
  return execv("$work/dunlin", words);
}
C
chmod +x "$work/dunlin"
refused 'no demo today' "${release[@]}" "$work/broken"
chmod -x "$work/dunlin"

echo "--- version $version"
"${release[@]}" --tag "v$version" "$work/dunlin"
mv "$work/out" "$work/linux"
for kind in _\*.deb -\*-linux-\*.tar.gz -\*.image.tar; do
  compgen -G "$work/linux/dunlin${kind:0:1}$version$kind" >/dev/null || fail "there is no file $kind"
done
scripts/release --client --tag "v$version" --out "$work/client" "$work/dunlin"

echo "--- publishing"
cat >"$work/bin/gh" <<GH
#!/bin/sh
echo "\$*" >"$work/asked"
while [ "\$1" != -- ]; do shift; done
cp -t "$work/uploaded" "\$@"
GH
chmod +x "$work/bin/gh"
PATH=$work/bin:$PATH
touch "$work/linux/untried.deb"
refused 'is not of version 99.0.0' scripts/publish v99.0.0 "$work/linux"
refused 'two folders have' scripts/publish "v$version" "$work/client" "$work/client"
[ ! -e "$work/asked" ] || fail "a refused release was uploaded"
scripts/publish "v$version" "$work/linux" "$work/client"
grep -q "^release create v$version --draft" "$work/asked" || fail "gh was asked: $(cat "$work/asked")"
(cd "$work/uploaded" && sha256sum -- dunlin* | sort) | diff - <(sort "$work"/{linux,client}/SHA256SUMS) \
  || fail "other files were uploaded than were made"
(cd "$work/uploaded" && sha256sum --check --quiet SHA256SUMS && [ ! -e untried.deb ]) || fail "the upload is wrong"
echo more >>"$(compgen -G "$work/client/*.tar.gz")"
refused 'is not as scripts/release has made it' scripts/publish "v$version" "$work/client"
echo "passed after $SECONDS s"
