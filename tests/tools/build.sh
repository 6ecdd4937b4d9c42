# shellcheck shell=bash
# shellcheck disable=SC2034,SC2054  # the lists are for those who source this; commas belong to sanitizer names
#
# The build folders, sourced by ./dev and stages.sh: which compiler and options each has, and how it is made.

# Folders with the same options share their objects: those of the packages are the release's. Sources are named by whole paths.
export CCACHE_NOHASHDIR=1

build_gcc_options=(-DCMAKE_C_COMPILER=gcc -DKEYWAY_WERROR=ON -DKEYWAY_TESTS=ON)
build_clang_options=(-DCMAKE_C_COMPILER=clang -DKEYWAY_WERROR=ON -DKEYWAY_TESTS=ON)
# The fuzz targets are in the folder of the address sanitizer, whose objects count coverage for them: the libraries too,
# or the fuzzer would search blindly.
build_asan_options=("${build_clang_options[@]}" -DKEYWAY_SANITIZE=address,undefined -DKEYWAY_FUZZ=ON
    -DCMAKE_C_FLAGS=-fsanitize=fuzzer-no-link)
build_tsan_options=("${build_clang_options[@]}" -DKEYWAY_SANITIZE=thread)

# For ./dev package.
build_package_options=(-DCMAKE_C_COMPILER=gcc -DKEYWAY_TESTS=OFF -DKEYWAY_PORTABLE=ON)

# Versions of clang-format differ in small things. That of Debian 12 judges; another one neither checks nor changes.
format_judge=14
format_version() { clang-format --version | sed 's/.*version \([0-9]*\).*/\1/'; }

# build_configure FOLDER OPTION...: runs CMake; one line of output unless it fails.
build_configure() {
    local folder=$1
    shift
    local launcher=()
    local text
    command -v ccache >/dev/null && launcher=(-DCMAKE_C_COMPILER_LAUNCHER=ccache)
    if ! text=$(cmake -S . -B "$folder" -G Ninja "${launcher[@]}" "$@" 2>&1); then
        printf '%s\n' "$text" >&2
        return 1
    fi
}

# build_all FOLDER OPTION...: configures and builds everything in it.
build_all() {
    build_configure "$@" && ninja -C "$1" --quiet >&2
}

# The release programs alone, in build/. Unit tests are configured where their library is there, so that `./dev test`
# finds a folder that it need not make anew.
build_programs() {
    local programs
    if [ ! -f build/build.ninja ]; then
        local tests=OFF
        pkg-config --exists cmocka && tests=ON
        build_configure build -DCMAKE_C_COMPILER=gcc -DKEYWAY_TESTS=$tests || return 1
    fi
    mapfile -t programs < <(ninja -C build -t targets all | sed -n 's/^\(keyway-[a-z]*\): phony$/\1/p')
    ninja -C build --quiet "${programs[@]}" >&2
}
