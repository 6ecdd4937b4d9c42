#!/bin/sh
#
# Usage: archive.sh BUILD_DIRECTORY NAME
# Writes BUILD_DIRECTORY/archive/NAME.tar.gz, whose directory NAME has what `cmake --install` puts in /usr/local,
# and a README.
set -eu
umask 022
build=$1
name=$2
source=$(cd "$(dirname "$0")/../.." && pwd)
rm -rf "$build/archive"
mkdir "$build/archive"
cd "$build/archive"
DESTDIR=$PWD/stage cmake --install "$build" --prefix /usr/local --strip >/dev/null
mv stage/usr/local "$name"
# These are only examples here, so that unpacking an upgrade cannot overwrite the configuration.
mv stage/etc/keyway/proxy.conf "$name/share/keyway-proxy/"
mv stage/etc/keyway/meta.conf "$name/share/keyway-meta/"
install -m 644 "$source/cmake/package/archive-README.md" "$name/README.md"
tar --create --gzip --file "$name.tar.gz" --sort=name --owner=0 --group=0 --numeric-owner \
    --mtime="@${SOURCE_DATE_EPOCH:-$(date +%s)}" "$name"
rm -r stage "$name"
