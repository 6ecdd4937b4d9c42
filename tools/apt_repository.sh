#!/usr/bin/env bash
#
# Usage: apt_repository.sh DIRECTORY KEY PACKAGE...
# Creates an apt repository with the suite "stable" and the component "main". Signs it with the GnuPG key KEY, unless that
# is empty.
set -euo pipefail
directory=$1
key=$2
architectures=(amd64 arm64)

mkdir -p "$directory/pool/main"
cp "${@:3}" "$directory/pool/main"
cd "$directory"
for architecture in "${architectures[@]}"; do
    index=dists/stable/main/binary-$architecture/Packages
    mkdir -p "${index%/*}"
    dpkg-scanpackages --multiversion --arch "$architecture" pool >"$index"
    gzip -9nkf "$index"
done

cd dists/stable
cat >Release <<TEXT
Origin: Keyway
Label: Keyway
Suite: stable
Codename: stable
Date: $(date --utc --rfc-email)
Architectures: ${architectures[*]}
Components: main
SHA256:
TEXT
for index in main/*/Packages*; do
    checksum=$(sha256sum "$index")
    echo " ${checksum%% *} $(stat --format=%s "$index") $index" >>Release
done

if [ -n "$key" ]; then
    gpg --yes --local-user "$key" --digest-algo SHA512 --clearsign --output InRelease Release
    gpg --yes --export --output ../../keyway.gpg "$key"
fi
