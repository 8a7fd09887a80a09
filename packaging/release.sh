#!/usr/bin/env bash
# Builds the checked-out commit, and makes an archive of the binary, a Debian package and their checksums. Needs dpkg-dev.
# usage: packaging/release.sh [DIRECTORY [BINARY]]     default: target/packages, and a new build of the profile dist
set -euo pipefail
umask 022
project=$(cd "$(dirname "$0")/.." && pwd)
out=$(realpath -m "${1:-$project/target/packages}")
binary=${2:+$(realpath "$2")}
cd "$project"
fail() { echo "release.sh: $*" >&2; exit 2; }
command -v dpkg-shlibdeps > /dev/null || fail "dpkg-shlibdeps is missing: install dpkg-dev"

if [ -z "$binary" ]; then
  PRKDB_COMMIT=$(git rev-parse --short=8 HEAD)
  PRKDB_COMMIT_DATE=$(git log -1 --format=%cs)
  export PRKDB_COMMIT PRKDB_COMMIT_DATE
  git diff --quiet HEAD || fail "the files differ from commit $PRKDB_COMMIT: commit or stash the changes"
  cargo build --locked --profile dist --package prkdb
  binary=$(realpath "${CARGO_TARGET_DIR:-target}/dist/prkdb")
fi

name=prkdb-$("$binary" --version | awk '{ print $2; exit }')-$(uname -m)-linux
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
install -D "$binary" "$work/$name/prkdb"
cp -r CHANGELOG.md LICENSE-APACHE LICENSE-MIT man "$work/$name"
mkdir -p "$out"
tar --create --gzip --sort=name --owner=0 --group=0 --file "$out/$name.tar.gz" --directory "$work" "$name"
package=$(packaging/build-deb.sh "$binary" "$out")
cd "$out"
sha256sum "$name.tar.gz" "${package##*/}" | tee SHA256SUMS
