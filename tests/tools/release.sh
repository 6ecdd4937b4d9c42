#!/usr/bin/env bash
#
# The implementation of `./dev release`. It builds in a temporary clone, so ignored files such as an Ansible inventory
# cannot end up in a release. build-release/ is replaced only after every step has succeeded.
set -euo pipefail
caller_dir=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
root=$PWD
# shellcheck source=tests/tools/packages.sh
. tests/tools/packages.sh
# shellcheck source=tests/tools/servers.sh
. tests/tools/servers.sh

usage() {
    cat <<'TEXT'
Usage: ./dev release [--base IMAGE] [--podman PROGRAM] [--untested]

Build the Debian packages, the container image, the Helm chart, the Ansible collection
and SHA256SUMS from a clean clone of HEAD, in build-release/. The gate must have passed on
these sources (see `./dev gate --help`). Until CHANGELOG.md has a release date for the version,
the packages are versioned as a prerelease.

  --base IMAGE      Build on this Debian 12 or 13 image (default: BASE in the Containerfile)
  --podman PROGRAM  Run this program to build and save the image (default: podman)
  --untested        Build even if the gate has not passed. Do not publish the result
TEXT
}

# expect_version FILE PREFIX: fails unless the first line that starts with PREFIX continues with the release's version.
expect_version() {
    local found
    found=$(sed -n "/^$2/{s/^$2\([^ ]*\).*/\1/p;q}" "$1")
    [ "$found" = "$version" ] || packages_die "$1 has version '$found', but CMakeLists.txt has $version. Set the same version in both."
}

podman=podman
untested=false
image_options=(--build-arg PACKAGES=prebuilt)
while [ $# -gt 0 ]; do
    case $1 in
        help | -h | --help) usage && exit ;;
        --base=* | --podman=*) set -- "${1%%=*}" "${1#*=}" "${@:2}" && continue ;;
        --untested) untested=true && shift && continue ;;
        --base) image_options+=(--build-arg "BASE=${2:-}") ;;
        --podman) podman=${2:-} ;;
        *) packages_die "unknown option '$1'. See ./dev release --help." ;;
    esac
    [ -n "${2:-}" ] || packages_die "$1 requires a value"
    shift 2
done
[[ $podman != [!/]*/* ]] || podman=$caller_dir/$podman

command -v git >/dev/null || packages_ensure release
changes=$(git status --porcelain)
[ -z "$changes" ] || packages_die "a release is built from HEAD, but there are uncommitted changes. Commit or remove them:
$changes"

version=$(sed -n 's/^project(keyway VERSION \([^ ]*\).*/\1/p' CMakeLists.txt)
expect_version deploy/helm/keyway/Chart.yaml 'version: '
expect_version deploy/helm/keyway/Chart.yaml 'appVersion: '
expect_version ansible/galaxy.yml 'version: '
expect_version CHANGELOG.md '## '

command -v python3 >/dev/null || packages_ensure release
$untested || tests/gate/run --check

packages_ensure release
helm=$(helm_path)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
output=$work/release
mkdir "$output"
git -c advice.detachedHead=false clone --quiet "$root" "$work/source"
cd "$work/source"

echo "Building Keyway $version from commit $(git rev-parse --short HEAD)..."
"$helm" package deploy/helm/keyway --destination "$output" >/dev/null
# Ansible requires a UTF-8 locale and blocking standard streams.
LC_ALL=C.UTF-8 ansible-galaxy collection build ansible --output-path "$output" </dev/null 2>&1 | cat
# shellcheck source=tests/tools/build.sh
. tests/tools/build.sh
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) build_packages -DKEYWAY_RELEASE=ON
cp build-package/packages/*.deb "$output"
"$podman" build "${image_options[@]}" --tag "keyway:$version" .
"$podman" save --output "$output/keyway-image_${version}_$(dpkg --print-architecture).tar" "keyway:$version"

cd "$output"
checksums=$(sha256sum -- *)
echo "$checksums" >SHA256SUMS
cd "$root"
rm -rf build-release
mv "$output" build-release
echo "Built:"
ls -1 build-release/*
