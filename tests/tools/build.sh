# shellcheck shell=bash
# shellcheck disable=SC2034,SC2054  # the callers use the arrays, and the commas are part of the sanitizer names
#
# The build directories and their CMake options. Sourced by ./dev and tests/run.

# Let ccache share objects between build directories and between clones, whatever the locale.
export CCACHE_NOHASHDIR=1 CCACHE_BASEDIR=$PWD CCACHE_SLOPPINESS=locale

build_gcc_options=(-DCMAKE_C_COMPILER=gcc -DKEYWAY_WERROR=ON -DKEYWAY_TESTS=ON)
build_clang_options=(-DCMAKE_C_COMPILER=clang -DKEYWAY_WERROR=ON -DKEYWAY_TESTS=ON)
build_asan_options=("${build_clang_options[@]}" -DKEYWAY_SANITIZE=address,undefined)
build_tsan_options=("${build_clang_options[@]}" -DKEYWAY_SANITIZE=thread)
# libFuzzer needs coverage instrumentation in the libraries as well as in the fuzz targets.
build_fuzz_options=("${build_asan_options[@]}" -DKEYWAY_TESTS=OFF -DKEYWAY_FUZZ=ON -DCMAKE_C_FLAGS=-fsanitize=fuzzer-no-link)
build_package_options=(-DCMAKE_C_COMPILER=gcc -DKEYWAY_TESTS=OFF -DKEYWAY_PORTABLE=ON)

# Versions of clang-format disagree in details. The sources follow the version in Debian 12.
clang_format=clang-format-14

# build_configure DIRECTORY OPTION...: runs CMake, and prints its output only if it fails.
build_configure() {
    local directory=$1
    shift
    local launcher=()
    local text
    command -v ccache >/dev/null && launcher=(-DCMAKE_C_COMPILER_LAUNCHER=ccache)
    [ "$directory" != build ] || [ -f build/build.ninja ] || set -- -DCMAKE_BUILD_TYPE=Dev "$@"
    if ! text=$(cmake -S . -B "$directory" -G Ninja "${launcher[@]}" "$@" 2>&1); then
        printf '%s\n' "$text" >&2
        return 1
    fi
}

# build_all DIRECTORY OPTION...: configures the directory and builds every target, or those in $build_targets.
build_all() {
    # shellcheck disable=SC2086  # a list of names
    build_configure "$@" && ninja -C "$1" --quiet ${build_targets:-} >&2
}

# Builds only the programs, in build/. A new directory is configured like that of `./dev test` if cmocka is installed, so
# that both commands share their objects.
build_programs() {
    if [ ! -f build/build.ninja ]; then
        local options=(-DCMAKE_C_COMPILER=gcc)
        if pkg-config --exists cmocka; then options+=(-DKEYWAY_TESTS=ON); fi
        build_configure build "${options[@]}" -DKEYWAY_META=ON || return 1
    fi
    ninja -C build --quiet keyway-proxy keyway-meta keyway-cli keyway-module >&2
}
