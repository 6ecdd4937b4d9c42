# shellcheck shell=bash
#
# Locates the tested releases of Redis and Valkey, and those of ansible-lint, arq, Docket, Go and ruff that Debian lacks.
# Sourced by ./dev and the tests.

servers_root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
servers_dir=$servers_root/build-servers

# Prints "NAME VERSION SOURCE" for each tested release, such as "redis-8.8 8.8.0 conda-forge".
server_releases() {
    local line row='^RELEASE\("([a-z]+)", ([0-9]+), ([0-9]+), ([0-9]+), "([a-z-]+)"'
    while read -r line; do
        [[ $line =~ $row ]] || continue
        set -- "${BASH_REMATCH[@]:1}"
        echo "$1-$2.$3 $2.$3.$4 $5"
    done <"$servers_root/cluster/nodes/releases.inc"
}

# server_has_version BINARY NAME: succeeds if BINARY is the product and release that NAME (such as redis-8.8) specifies.
server_has_version() {
    local banner
    if [[ $2 == go-* ]]; then
        [[ $("$1" version 2>/dev/null) == "go version go${2#*-}."* ]]
        return
    fi
    if [[ $2 == arq-* ]]; then
        [[ $("$1" --version 2>/dev/null) == "arq, version ${2#*-}."* ]]
        return
    fi
    if [[ $2 == docket-* ]]; then
        [[ $("$1" version 2>/dev/null) == "${2#*-}."* ]]
        return
    fi
    [ -f "$1" ] && banner=$(NO_COLOR=1 PATH=${1%/*}:$PATH "$1" --version 2>/dev/null) &&
        [[ ${banner,,} == "${2%-*} server v=${2##*-}."* || $banner == "${2%-*} ${2##*-}."* ]]
}

# server_install NAME PROGRAM VERSION PACKAGE: installs the conda-forge package into build-servers/NAME.
# A conda environment cannot be renamed into place, so a marker file exists until the installation is complete.
server_install() (
    local dir=$servers_dir/$1 output
    mkdir -p "$servers_dir" && exec 9>"$dir.lock" && flock 9 || return 1
    server_is_installed "$1" "$2" && return 0 # Another process installed it while this one waited for the lock.
    echo "Installing $2 $3 from conda-forge into build-servers/$1..." >&2
    touch "$dir.incomplete" && rm -rf "$dir" || return 1
    if ! output=$(micromamba create -y -q -p "$dir" --override-channels -c conda-forge "$4=$3" 2>&1); then
        printf '%s\n' "$output" >&2
        return 1
    fi
    server_has_version "$dir/bin/$2" "$1" && rm "$dir.incomplete"
)

server_is_installed() {
    [ -x "$servers_dir/$1/bin/$2" ] && [ ! -e "$servers_dir/$1.incomplete" ]
}

# server_from_debian NAME PROGRAM SUITE: prints the host's own server if it is that release, or else unpacks the suite's.
server_from_debian() (
    local path
    if ! path=$(command -v "$2") || ! server_has_version "$path" "$1"; then
        cd "$servers_root" || return 2
        # shellcheck source=/dev/null
        . tools/debian.sh
        # In a condition, bash would ignore the errors inside this function.
        debian_unpack "$3" "$servers_dir/$1" install --download-only "$2" >&2 &
        wait $! && debian_wrap "$servers_dir/$1" "$2" "${2%-*}-check-aof"
        path=$servers_dir/$1/$2
    fi
    server_has_version "$path" "$1" && echo "$path" && return
    echo "Failed to get $1 from Debian $3. Try again, or check that this suite still has that release." >&2
    return 2
)

# server_path NAME: prints the absolute path of a tested release, ansible-lint-26.3, arq-0.26, docket-0.18, go-1.26
# or ruff-0.16. Installs it if needed.
# Returns 1 if the program is unavailable, and 2 if it is misconfigured or the installation fails.
server_path() {
    local name=$1 variable program version package='' source=conda-forge row
    case $name in
        ansible-lint-26.3) variable=KEYWAY_ANSIBLE_LINT program=ansible-lint version=26.3.0 ;;
        arq-0.26) variable=KEYWAY_TEST_ARQ program=arq version=0.26.1 ;;
        docket-0.18) variable=KEYWAY_TEST_DOCKET program=docket version=0.18.2 package=pydocket ;;
        go-1.26) variable=KEYWAY_TEST_GO program=go version=1.26.3 package=go-nocgo ;;
        ruff-0.16) variable=KEYWAY_TEST_RUFF program=ruff version=0.16.9 ;;
        *)
            variable=KEYWAY_${name//[-.]/_} variable=${variable^^} program=${name%-*}-server
            while read -r row version source && [ "$row" != "$name" ]; do :; done <<<"$(server_releases)"
            if [ "$row" != "$name" ]; then
                echo "Unknown server '$name'. Use one that docs/reference/servers.md lists, such as redis-8.8." >&2
                return 2
            fi
            ;;
    esac

    local path=${!variable:-}
    if [ -n "$path" ]; then
        [[ $path == /* ]] || path=$PWD/$path
        if ! server_has_version "$path" "$name"; then
            echo "$variable is set to '${!variable}', which is not a $program ${name##*-} executable." >&2
            return 2
        fi
        echo "$path"
        return 0
    fi

    if [ "$source" != conda-forge ]; then
        server_from_debian "$name" "$program" "$source"
        return
    fi
    if ! server_is_installed "$name" "$program"; then
        if ! command -v micromamba >/dev/null; then
            echo "$name is not available. Set $variable to its $program binary, or add micromamba to the PATH." >&2
            return 1
        fi
        if ! server_install "$name" "$program" "$version" "${package:-$program}"; then
            echo "Failed to install $program $version. Try again, or set $variable to an existing binary." >&2
            return 2
        fi
    fi
    echo "$servers_dir/$name/bin/$program"
}

# Prints the path of helm. If it is not on the PATH, installs it from conda-forge into build-servers/helm.
helm_path() {
    local dir=$servers_dir/helm
    command -v helm && return
    if [ ! -x "$dir/bin/helm" ]; then
        if ! command -v micromamba >/dev/null; then
            echo "Helm is not available. Add helm or micromamba to the PATH." >&2
            return 1
        fi
        echo "Installing Helm from conda-forge into build-servers/helm..." >&2
        micromamba create -y -q -p "$dir" --override-channels -c conda-forge kubernetes-helm >&2 || return 2
    fi
    echo "$dir/bin/helm"
}

# Prints the path of ESLint. Installs the packages in the lock file of tests/lint, unless they are up to date.
eslint_path() (
    cd "$servers_root/tests/lint" && exec 9<package-lock.json && flock 9 || return 2
    [ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --no-audit --no-fund >&2 || return 2
    echo "$PWD/node_modules/.bin/eslint"
)

# Prints the library directory of glibc 2.34 for x86-64. Installs it from conda-forge into build-servers/glibc-2.34.
oldest_glibc_path() {
    local dir=$servers_dir/glibc-2.34
    local libraries=$dir/x86_64-conda-linux-gnu/sysroot/lib64
    if [ ! -e "$libraries/libc.so.6" ]; then
        micromamba create -y -q -p "$dir" --override-channels -c conda-forge sysroot_linux-64=2.34 >&2 || return 2
    fi
    echo "$libraries"
}
