#!/usr/bin/env bash
# Makes a Debian package of a binary, and prints its path. Needs dpkg-dev.
# usage: packaging/build-deb.sh [BINARY [DIRECTORY [REVISION]]]     default: target/dist/prkdb target/debian 1
set -euo pipefail
umask 022
here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath -m "${1:-$here/../target/dist/prkdb}")
[ -x "$binary" ] || { echo "there is no $binary: run cargo build --profile dist --package prkdb" >&2; exit 2; }
out=$(realpath -m "${2:-$here/../target/debian}")
version=$("$binary" --version | awk '{ print $2; exit }')-${3:-1}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -r "$here/debian" "$work"
cd "$work"
root=debian/tmp
put() { install -D -m 644 /dev/stdin "$root/$1"; }

install -D "$binary" $root/usr/bin/prkdb
# The names of functions stay: the backtrace of a panic needs them.
strip --strip-debug $root/usr/bin/prkdb
for unit in prkdb.service prkdb-backup.{service,timer}; do put "lib/systemd/system/$unit" < "$here/$unit"; done
put usr/lib/sysusers.d/prkdb.conf < "$here/prkdb.sysusers"
for file in server.toml backup.env; do put "etc/prkdb/$file" < "$here/$file"; done
"$binary" completions bash | put usr/share/bash-completion/completions/prkdb
"$binary" completions zsh | put usr/share/zsh/vendor-completions/_prkdb
"$binary" completions fish | put usr/share/fish/vendor_completions.d/prkdb.fish
"$binary" man --dir man > /dev/null
for page in man/*; do gzip -9n < "$page" | put "usr/share/man/man${page##*.}/${page#man/}.gz"; done

cat > debian/changelog <<END
prkdb ($version) unstable; urgency=medium

  * See changelog.gz.

 -- $(sed -n 's/^Maintainer: //p' debian/control)  $(date -R -r "$binary")
END
gzip -9n < debian/changelog | put usr/share/doc/prkdb/changelog.Debian.gz
gzip -9n < debian/NEWS | put usr/share/doc/prkdb/NEWS.Debian.gz
gzip -9n < "$here/../CHANGELOG.md" | put usr/share/doc/prkdb/changelog.gz
printf '%s\n\n%s\n' "PrkDB is licensed under /usr/share/common-licenses/Apache-2.0 or, at your option:" \
  "$(< "$here/../LICENSE-MIT")" | put usr/share/doc/prkdb/copyright

echo 'prkdb: unstripped-binary-or-object [usr/bin/prkdb]' | put usr/share/lintian/overrides/prkdb

(cd $root && find lib usr -type f -exec md5sum {} +) | put DEBIAN/md5sums
printf '%s\n' /etc/prkdb/{server.toml,backup.env} | put DEBIAN/conffiles
install debian/{postinst,prerm,postrm} $root/DEBIAN
# Debian's libraries come first, because a compiler that no package has installed may bring its own.
dpkg-shlibdeps -l"/lib/$(dpkg-architecture --query DEB_BUILD_MULTIARCH)" $root/usr/bin/prkdb
dpkg-gencontrol
mkdir -p "$out"
package=$out/prkdb_${version}_$(dpkg --print-architecture).deb
dpkg-deb --root-owner-group -Zgzip -z6 --build $root "$package" > /dev/null
echo "$package"
