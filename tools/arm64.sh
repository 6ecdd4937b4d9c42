#!/usr/bin/env bash
#
# Builds for arm64 on a Debian 12 host, and runs the result under QEMU. The arm64 libraries and Redis are only unpacked, in
# build-arm64/root/, so the host's packages do not change.
#
#   arm64.sh build [CMAKE-OPTION ...]     Build in build-arm64/
#   arm64.sh package [CMAKE-OPTION ...]   Also put the archive and the Debian packages in build-arm64/packages/
#   arm64.sh test [CTEST-OPTION ...]      Run the unit tests and the simulators of a build with -DKEYWAY_TESTS=ON
#   arm64.sh run COMMAND ...              Run a command that can execute arm64 programs
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=tools/debian.sh
. tools/debian.sh
# shellcheck source=tools/build.sh
. tools/build.sh

sysroot=$PWD/build-arm64/root

build() {
    packages_ensure portable
    debian_architecture=arm64 debian_unpack bookworm-backports "$sysroot" install --download-only libc6-dev libuv1-dev \
        libhiredis-dev libjemalloc-dev libssl-dev libjansson-dev libxxhash-dev libzstd-dev liblua5.1-0-dev liblz4-dev libcmocka-dev \
        libgcc-12-dev libraft-dev/bookworm-backports redis-server
    build_all build-arm64 --toolchain "$PWD/cmake/arm64.cmake" -DCMAKE_SYSROOT="$sysroot" -DKEYWAY_PORTABLE=ON "$@"
}

preload_aio_shim() {
    local source=tests/tools/aio_shim.c library=$PWD/build-arm64/aio_shim.so
    if [ "$source" -nt "$library" ]; then
        clang-22 --target=aarch64-linux-gnu --sysroot="$sysroot" -D_GNU_SOURCE -O2 -Wall -Wextra -shared -fPIC -o "$library" "$source"
    fi
    export QEMU_SET_ENV=LD_PRELOAD=$library
}

# The programs start each other, so the kernel must hand them to QEMU. Under systemd, qemu-user-static has arranged that.
# Otherwise, register QEMU for this command only, in a user namespace, which requires Linux 6.7.
run() {
    preload_aio_shim
    export QEMU_LD_PREFIX=$sysroot
    [ ! -e /proc/sys/fs/binfmt_misc/qemu-aarch64 ] || exec "$@"
    exec unshare --map-root-user --mount sh -ec '
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
        cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
        exec "$@"' sh "$@"
}

case ${1:-} in
    build) build "${@:2}" ;;
    package)
        build "${@:2}"
        build_pack build-arm64
        ;;
    test) run ctest --test-dir build-arm64 -L '^(unit|sim|corpus)$' --parallel "$(nproc)" --output-on-failure --no-tests=error "${@:2}" ;;
    run) run "${@:2}" ;;
    *) packages_die "usage: arm64.sh build | package | test | run" ;;
esac
