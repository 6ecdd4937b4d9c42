#!/usr/bin/env bash
#
# The implementation of `./dev release`. It builds in a temporary clone, so ignored files such as an Ansible inventory
# cannot end up in a release. build-release/ is replaced only after every step has succeeded.
set -euo pipefail
caller_dir=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD
# shellcheck source=tools/packages.sh
. tools/packages.sh
# shellcheck source=tests/tools/servers.sh
. tests/tools/servers.sh

usage() {
    cat <<'TEXT'
Usage: ./dev release [--base IMAGE] [--podman PROGRAM] [--sign KEY] [--untested]

Build a release from a clean clone of HEAD, in build-release/:

  - For x86-64 and arm64: the archive, the Debian packages, the RPMs and the list of components
  - An apt repository, the container image, the Helm chart, the Ansible collection and SHA256SUMS

Run it on Debian 12 on x86-64. The gate must have passed on these sources (see
`./dev gate --help`). Until CHANGELOG.md has a release date for the version, the packages are
versioned as a prerelease.

  --base IMAGE      Build on this Debian 12 or 13 image (default: BASE in deploy/Containerfile)
  --podman PROGRAM  Run this program to build and save the image (default: podman)
  --sign KEY        Sign the apt repository and SHA256SUMS with this GnuPG key (default: unsigned)
  --untested        Build even if the gate has not passed. Do not publish the result
TEXT
}

# expect_version FILE PREFIX: fails unless the first line that starts with PREFIX continues with the release's version.
expect_version() {
    local found
    found=$(sed -n "/^$2/{s/^$2\([^ ]*\).*/\1/p;q}" "$1")
    [ "$found" = "$version" ] || packages_die "$1 has version '$found', but CMakeLists.txt has $version. Set the same version in both."
}

# collect DIRECTORY OUTPUT: checks the programs of one architecture, and adds its files to OUTPUT.
collect() {
    local name
    tests/tools/check_symbols.py "$1/bin"
    cp "$1"/packages/* "$2"
    build_cpack "$1" RPM "$2"
    name=$(basename "$1"/packages/*.tar.gz .tar.gz)
    cp "$1/components.cdx.json" "$2/$name.cdx.json"
}

podman=podman
key=
untested=false
image_options=(--file deploy/Containerfile)
while [ $# -gt 0 ]; do
    case $1 in
        help | -h | --help) usage && exit ;;
        --base=* | --podman=* | --sign=*) set -- "${1%%=*}" "${1#*=}" "${@:2}" && continue ;;
        --untested) untested=true && shift && continue ;;
        --base) image_options+=(--build-arg "BASE=${2:-}") ;;
        --podman) podman=${2:-} ;;
        --sign) key=${2:-} ;;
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

if ! packages_is_bookworm || [ "$(uname -m)" != x86_64 ]; then
    packages_die "a release must be built on Debian 12 on x86-64. Programs built on a later version need a newer glibc than 2.34."
fi
packages_ensure release
if [ -n "$key" ] && ! gpg --list-secret-keys "$key" >/dev/null 2>&1; then
    packages_die "GnuPG has no secret key '$key'. Pass one that 'gpg --list-secret-keys' shows."
fi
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
# shellcheck source=tools/build.sh
. tools/build.sh
commit_time=$(git log -1 --format=%ct)
SOURCE_DATE_EPOCH=$commit_time build_packages -DKEYWAY_RELEASE=ON
collect build-package "$output"
SOURCE_DATE_EPOCH=$commit_time tools/arm64.sh package -DKEYWAY_RELEASE=ON
collect build-arm64 "$output"
"$podman" build "${image_options[@]}" --tag "keyway:$version" .
"$podman" save --output "$output/keyway-image_${version}_$(dpkg --print-architecture).tar" "keyway:$version"

cd "$output"
checksums=$(sha256sum -- *)
echo "$checksums" >SHA256SUMS
[ -z "$key" ] || gpg --local-user "$key" --armor --detach-sign SHA256SUMS
"$work/source/tools/apt_repository.sh" apt "$key" ./*.deb
cd "$root"
rm -rf build-release
mv "$output" build-release
echo "Built:"
ls -1d build-release/*
