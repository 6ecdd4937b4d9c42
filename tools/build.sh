# shellcheck shell=bash
# shellcheck disable=SC2034,SC2054  # the callers use the arrays, and the commas are part of the sanitizer names
#
# The build directories and their CMake options. Sourced by ./dev and tests/run. Compiler and linker flags belong in cmake/,
# so that a build without these scripts gets them too.

# Let ccache share objects between build directories and between clones, whatever the locale.
export CCACHE_NOHASHDIR=1 CCACHE_BASEDIR=$PWD CCACHE_SLOPPINESS=locale

# The options of build/ must not change a compiler flag, or `./dev test` would compile the programs of `./dev up` again. A
# warning of a new compiler must not stop `./dev up`, so it is CI that rejects warnings in this directory.
build_gcc_options=(-DCMAKE_C_COMPILER=gcc -DKEYWAY_TESTS=ON)
build_optimized_options=("${build_gcc_options[@]}" -DKEYWAY_WERROR=ON)
build_clang_options=(-DCMAKE_C_COMPILER=clang-22 -DKEYWAY_WERROR=ON -DKEYWAY_TESTS=ON)
build_asan_options=("${build_clang_options[@]}" -DKEYWAY_SANITIZE=address,undefined)
build_tsan_options=("${build_clang_options[@]}" -DKEYWAY_SANITIZE=thread)
build_fuzz_options=("${build_asan_options[@]}" -DKEYWAY_TESTS=OFF -DKEYWAY_FUZZ=ON)
build_package_options=(-DCMAKE_C_COMPILER=gcc -DKEYWAY_PORTABLE=ON)

# Versions of clang-format disagree in details. The sources follow the version in Debian 12.
clang_format=clang-format-14

# build_configure DIRECTORY OPTION...: runs CMake, and prints its output only if it fails. A new build/ gets the build type
# that compiles quickly. An existing one keeps its type, so nothing replaces the programs of `./dev build` with slower ones.
build_configure() {
    local directory=$1 defaults=() text
    # Only in depend mode does ccache notice a change in a file that #embed reads. A miss is also faster.
    command -v ccache >/dev/null && defaults+=('-DCMAKE_C_COMPILER_LAUNCHER=env;CCACHE_DEPEND=1;ccache')
    [ "$directory" != build ] || [ -f build/build.ninja ] || defaults+=(-DCMAKE_BUILD_TYPE=Dev)
    if ! text=$(cmake -S . -B "$directory" -G Ninja "${defaults[@]}" "${@:2}" 2>&1); then
        printf '%s\n' "$text" >&2
        return 1
    fi
}

# Filters ninja's output for a log: copies the compiler's messages, and reports progress every few seconds, also during a
# long link.
build_progress() {
    local began=$SECONDS reported=$SECONDS steps='' line='' part status
    while true; do
        IFS= read -r -t 1 part && status=0 || status=$?
        line+=$part # A read that times out can return a part of a line.
        [ "$status" -ne 1 ] || return 0
        if [ "$status" -eq 0 ]; then
            case $line in
                "step "[0-9]*) steps=${line%%:*} ;;
                "ninja: Entering directory"* | "ninja: no work to do.") ;;
                *) printf '%s\n' "$line" ;;
            esac
            line=
        fi
        if [ $((SECONDS - reported)) -ge "${build_progress_seconds:-10}" ]; then
            reported=$SECONDS
            echo "Building${steps:+: $steps} ($((SECONDS - began)) s)"
        fi
    done
}

# build_run DIRECTORY [TARGET ...]: runs ninja, and shows its progress on standard error.
build_run() {
    if [ -t 2 ]; then
        ninja -C "$@" >&2
    else
        NINJA_STATUS='step %f of %t: ' ninja -C "$@" 2>&1 | build_progress >&2
        return "${PIPESTATUS[0]}"
    fi
}

# build_all DIRECTORY OPTION...: configures the directory and builds every target, or those in $build_targets.
build_all() {
    # shellcheck disable=SC2086  # a list of names
    build_configure "$@" && build_run "$1" ${build_targets:-}
}

# build_cpack DIRECTORY FORMAT OUTPUT: adds the packages of a finished build to the directory OUTPUT. FORMAT is DEB or RPM.
build_cpack() {
    local work=$1/cpack
    rm -rf "$work"
    if ! (umask 022 && cd "$1" && cpack -G "$2" -B cpack >cpack.log 2>&1); then
        tail -n 20 "$1/cpack.log" >&2
        return 1
    fi
    mkdir -p "$3" && mv "$work"/*."${2,,}" "$3" && rm -r "$work"
}

# build_pack DIRECTORY: replaces DIRECTORY/packages/ with the Debian packages and the archive of a finished build.
build_pack() {
    local new=$1/packages.new
    rm -rf "$new"
    build_cpack "$1" DEB "$new" || return
    build_run "$1" archive || return
    mv "$1"/archive/*.tar.gz "$new" || return
    rm -rf "$1/packages"
    mv "$new" "$1/packages"
}

# build_packages OPTION...: builds the Debian packages and the archive in build-package/packages/.
build_packages() {
    build_all build-package "${build_package_options[@]}" "$@" && build_pack build-package
}

# build_programs [OPTION ...]: builds only the programs, in build/. The tests use the same objects.
build_programs() {
    if [ $# -gt 0 ] || [ ! -f build/build.ninja ]; then
        build_configure build -DCMAKE_C_COMPILER=gcc -DKEYWAY_META=ON "$@" || return 1
    fi
    build_run build keyway-proxy keyway-meta keyway-cli keyway-module
}
