# shellcheck shell=bash
#
# System dependencies, sourced by ./dev. `packages_ensure GROUP...` installs the missing packages of the given groups,
# and does not run apt if none are missing. Newly installed servers are neither started nor enabled.
#
# On systems without apt, or with KEYWAY_NO_APT=1, it installs nothing and reports what is missing instead.

# Debian's releases of these programs are too old. A group that lists one requires it on the PATH, in at least this version.
declare -gA packages_toolchain=([gcc]='GCC 16' [cmake]='CMake 4.4' [node]='Node.js 26')

# GCC needs make to run link-time optimization in parallel.
packages_run=(gcc cmake binutils libc6-dev make ninja-build ccache pkg-config libuv1-dev libhiredis-dev libjemalloc-dev
    libssl-dev libjansson-dev libxxhash-dev libzstd-dev libraft-dev redis-server redis-tools)
packages_test=("${packages_run[@]}" libcmocka-dev liblua5.1-0-dev python3-pytest python3-pytest-xdist
    python3-pytest-timeout python3-redis python3-prometheus-client openssl)
packages_format=(clang-format)
packages_python=(python3)
# The sanitizers need the symbolizer in llvm-22 for their reports, and to apply suppressions.
packages_lint=("${packages_run[@]}" libcmocka-dev liblua5.1-0-dev clang-22 clang-tidy-22 libclang-rt-22-dev llvm-22 python3)
# CPack uses dpkg-shlibdeps and file to compute the packages' dependencies.
packages_package=("${packages_run[@]}" dpkg-dev file liblz4-dev)
# For arm64, the RPMs and the apt repository.
packages_portable=("${packages_package[@]}" binutils-aarch64-linux-gnu clang-22 gpg gpg-agent qemu-user-static rpm)
packages_charts=(python3-pygal)
packages_docs=(mkdocs mkdocs-material)
packages_release=("${packages_portable[@]}" ansible-core git podman python3 runc)
packages_ci=("${packages_test[@]}" "${packages_format[@]}" "${packages_lint[@]}" git iproute2 lua-check mmdebstrap mypy shellcheck
    chromium rclone valkey-server valkey-tools
    # Client libraries and frameworks, and the load balancer in front of their proxies
    haproxy node php-cli php-illuminate-cache php-illuminate-queue php-illuminate-redis php-redis php-symfony-lock
    php-symfony-redis-messenger python3-celery python3-django python3-django-redis python3-flask python3-flask-session
    python3-kombu python3-rq ruby-redis ruby-sidekiq)
packages_all_tests=("${packages_ci[@]}" "${packages_package[@]}" "${packages_charts[@]}" "${packages_docs[@]}"
    # Checkers and debugging tools
    gdb libnghttp2-dev lintian netcat-openbsd spin strace tcl valgrind
    # Consumers of the metrics
    prometheus prometheus-redis-exporter
    # Playbooks and their test hosts
    ansible-core ansible-mitogen keepalived openssh-client)
packages_containers=("${packages_all_tests[@]}" gpg gpg-agent podman runc
    conntrack containerd containernetworking-plugins iptables)
packages_bench=("${packages_all_tests[@]}" etcd-server nutcracker)

# On Debian 12, these packages come from bookworm-backports.
packages_backported=(libraft-dev valkey-server valkey-tools)
packages_raft_minimum=0.22
# These packages start a service when they are installed.
packages_services=(redis-server valkey-server prometheus prometheus-redis-exporter etcd-server haproxy nutcracker containerd)

packages_os_release=/etc/os-release
packages_backports_file=/etc/apt/sources.list.d/keyway-backports.sources
packages_policy_file=/usr/sbin/policy-rc.d

packages_die() {
    printf 'dev: %s\n' "$*" >&2
    exit 1
}

# ---- The toolchain

# packages_check_toolchain PROGRAM...: fails with one message that lists each program that is missing or too old.
packages_check_toolchain() {
    local program wanted found problems=''
    for program in "$@"; do
        wanted=${packages_toolchain[$program]}
        if [[ ! $("$program" --version 2>/dev/null) =~ [0-9]+(\.[0-9]+)+ ]]; then
            problems+=$'\n'"  $wanted or later: there is no working $program on the PATH"
            continue
        fi
        found=${BASH_REMATCH[0]}
        printf '%s\n' "${wanted##* }" "$found" | sort --version-sort --check=quiet ||
            problems+=$'\n'"  $wanted or later: $(command -v "$program") is version $found"
    done
    [ -z "$problems" ] || packages_die "this command needs tools that ./dev does not install:$problems
Nothing was installed. To get them, see \"Get the toolchain\" in docs/getting-started/install.md."
}

# ---- Systems without apt

# packages_need_program PROGRAM [ALTERNATIVE]: prints PROGRAM unless one of the two is on the PATH.
packages_need_program() {
    command -v "$1" >/dev/null || command -v "${2:-$1}" >/dev/null || echo "$1"
}

# packages_need_library DESCRIPTION MODULE...: prints DESCRIPTION unless pkg-config finds one of the modules.
packages_need_library() {
    local module
    if ! command -v pkg-config >/dev/null; then
        echo "$1 (cannot be checked without pkg-config)"
        return
    fi
    for module in "${@:2}"; do
        pkg-config --exists "$module" && return
    done
    echo "$1 (development files)"
}

packages_need_python() {
    python3 -c "import $2" 2>/dev/null || echo "$1 (Python package)"
}

# Prints the upstream name of a Debian package if the system lacks its contents. Packages that are optional or used
# only by individual tests are not checked. The library versions match cmake/dependencies.cmake.
packages_probe() {
    case $1 in
        make | pkg-config | openssl | clang-22 | clang-format | clang-tidy-22 | file) packages_need_program "$1" ;;
        git | mkdocs | podman | python3) packages_need_program "$1" ;;
        ansible-core) packages_need_program ansible-galaxy ;;
        ninja-build) packages_need_program ninja ;;
        dpkg-dev) packages_need_program dpkg-shlibdeps ;;
        redis-server) packages_need_program redis-server valkey-server ;;
        redis-tools) packages_need_program redis-cli valkey-cli ;;
        libuv1-dev) packages_need_library 'libuv 1.40 or later' 'libuv >= 1.40' ;;
        libhiredis-dev) packages_need_library 'hiredis 0.14 or later' 'hiredis >= 0.14' ;;
        libjansson-dev) packages_need_library 'Jansson 2.13 or later' 'jansson >= 2.13' ;;
        libxxhash-dev) packages_need_library 'xxHash 0.8 or later' 'libxxhash >= 0.8' ;;
        libzstd-dev) packages_need_library 'Zstandard 1.4 or later' 'libzstd >= 1.4' ;;
        libjemalloc-dev) packages_need_library jemalloc jemalloc ;;
        libssl-dev) packages_need_library 'OpenSSL 3.0 or later' 'libssl >= 3.0' ;;
        liblua5.1-0-dev) packages_need_library 'Lua 5.1' lua5.1 lua-5.1 lua51 ;;
        libraft-dev) packages_need_library "libraft $packages_raft_minimum or later" "raft >= $packages_raft_minimum" ;;
        libcmocka-dev) packages_need_library cmocka cmocka ;;
        python3-pytest) packages_need_python pytest pytest ;;
        python3-pytest-xdist) packages_need_python pytest-xdist xdist ;;
        python3-pytest-timeout) packages_need_python pytest-timeout pytest_timeout ;;
        python3-prometheus-client) packages_need_python prometheus-client prometheus_client ;;
        python3-pygal) packages_need_python pygal pygal ;;
        python3-redis) packages_need_python redis redis ;;
    esac
}

packages_report_missing() {
    local package missing
    missing=$(for package in "$@"; do packages_probe "$package"; done | sed 's/^/  /')
    [ -z "$missing" ] || packages_die "the following dependencies are missing:
$missing
Install them with your package manager, then run this command again. Or use the portable archive, which needs no build.
See docs/getting-started/install.md."
}

# ---- Debian and its derivatives

# Prints the name and the version of each package that apt can install. One call can take seconds, so pass them all.
packages_candidates() {
    LC_ALL=C apt-cache policy "$@" | awk '/^[^ ]/ { sub(/:.*/, ""); name = $0 } $1 == "Candidate:" && $2 != "(none)" { print name, $2 }'
}

# Prints the arguments that are not installed or are too old.
packages_missing() {
    local package status version
    local -A installed=()
    # shellcheck disable=SC2016  # dpkg expands these fields.
    while read -r package status version; do
        [ "$status" != installed ] || installed[$package]=$version
    done < <(dpkg-query -W -f='${Package} ${db:Status-Status} ${Version}\n' "$@" 2>/dev/null || true)
    for package in "$@"; do
        version=${installed[$package]:-}
        if [ "$package" = libraft-dev ]; then
            # A libraft that was built from source also counts.
            dpkg --compare-versions "${version:-0}" ge "$packages_raft_minimum" ||
                pkg-config --exists "raft >= $packages_raft_minimum" 2>/dev/null || echo "$package"
        elif [ -z "$version" ]; then
            echo "$package"
        fi
    done
}

# Runs a command as root, and shows its output only if it fails.
packages_root() {
    local sudo=() output
    [ "$(id -u)" -eq 0 ] || sudo=(sudo)
    if ! output=$("${sudo[@]}" env DEBIAN_FRONTEND=noninteractive "$@" 2>&1); then
        tail -n 30 <<<"$output" >&2
        packages_die "command failed: $*"
    fi
}

# packages_write FILE MODE: writes standard input to FILE as root.
packages_write() {
    packages_root tee "$1"
    packages_root chmod "$2" "$1"
}

packages_is_bookworm() {
    grep -Eqs '^(VERSION|DEBIAN)_CODENAME="?bookworm' "$packages_os_release"
}

# With --no-release-info, apt reads only the configured sources, so this also works while the package lists are empty.
packages_has_backports() {
    local sources
    # shellcheck disable=SC2016  # apt expands these fields.
    sources=$(apt-get indextargets --no-release-info --format '$(RELEASE)|$(COMPONENT)' 'Created-By: Packages')
    grep -qx 'bookworm-backports|main' <<<"$sources"
}

# packages_keyring FILE:NUMBER: prints the keyring of that apt source entry, by default the Debian archive keyring.
packages_keyring() {
    local file=${1%:*} number=${1##*:} keyring
    case $file in
        *.sources)
            keyring=$(grep -v '^#' "$file" | awk -v RS= -v n="$number" 'NR == n' |
                sed -n 's/^[Ss]igned-[Bb]y:[[:space:]]*\(\/[^[:space:]]*\)$/\1/p')
            ;;
        *) keyring=$(sed -n "${number}s/.*signed-by=\(\/[^],[:space:]]*\).*/\1/p" "$file") ;;
    esac
    echo "${keyring:-/usr/share/keyrings/debian-archive-keyring.gpg}"
}

# Adds bookworm-backports with the mirror and keyring of the system's Debian source. Requires current package lists.
packages_add_backports() {
    local entry uri source
    # shellcheck disable=SC2016  # apt expands these fields.
    entry=$(apt-get indextargets --format '$(REPO_URI)|$(SOURCESENTRY)' 'Created-By: Packages' 'Origin: Debian' \
        'Codename: bookworm' 'Component: main' | sed '/^cdrom:/d')
    [ -n "$entry" ] || packages_die "cannot add bookworm-backports, because apt has no Debian 12 mirror configured.
Add the bookworm-backports source manually, then run this command again."
    IFS='|' read -r uri source <<<"$entry"
    packages_write "$packages_backports_file" 644 <<TEXT
Types: deb
URIs: $uri
Suites: bookworm-backports
Components: main
Signed-By: $(packages_keyring "$source")
TEXT
}

# Fails with one message that lists every argument that apt cannot provide. Derivatives may lack some packages.
packages_check_available() {
    local package version unavailable=()
    local -A candidates=()
    while read -r package version; do candidates[$package]=$version; done < <(packages_candidates "$@")
    for package in "$@"; do
        version=${candidates[$package]:-}
        if [ "$package" = libraft-dev ]; then
            dpkg --compare-versions "${version:-0}" ge "$packages_raft_minimum" ||
                unavailable+=("$package (>= $packages_raft_minimum)")
        elif [ -z "$version" ]; then
            unavailable+=("$package")
        fi
    done
    [ ${#unavailable[@]} -eq 0 ] || packages_die "this system's apt sources do not provide: ${unavailable[*]}
No packages were installed. Install the dependencies manually and set KEYWAY_NO_APT=1. See docs/getting-started/install.md."
}

# Installs a temporary policy-rc.d that keeps the servers from starting. Other services follow the previous policy.
packages_policy_set() {
    local saved=$packages_policy_file.keyway-saved
    packages_policy_restore # An earlier run may have been killed.
    [ ! -e "$packages_policy_file" ] || packages_root mv "$packages_policy_file" "$saved"
    packages_write "$packages_policy_file" 755 <<TEXT
#!/bin/sh
# Temporary policy, in place only while Keyway's ./dev installs packages.
for word in "\$@"; do
    case \$word in redis* | valkey* | haproxy* | nutcracker* | etcd* | prometheus* | containerd*) exit 101 ;; esac
done
[ -x $saved ] && exec $saved "\$@"
exit 0
TEXT
}

packages_policy_restore() {
    if [ -e "$packages_policy_file.keyway-saved" ]; then
        packages_root mv "$packages_policy_file.keyway-saved" "$packages_policy_file"
    elif grep -qs "Keyway's ./dev" "$packages_policy_file"; then
        packages_root rm -f "$packages_policy_file"
    fi
}

# Installs the given packages. Runs in a subshell so that its trap does not replace the caller's.
packages_install() (
    local package regular=() backported=() add_backports=false
    for package in "$@"; do
        if [[ " ${packages_backported[*]} " == *" $package "* ]] && packages_is_bookworm; then
            backported+=("$package")
        else
            regular+=("$package")
        fi
    done
    [ ${#backported[@]} -eq 0 ] || packages_has_backports || add_backports=true

    {
        echo "Installing these packages and their dependencies with apt:"
        echo "$*" | fold -s -w 100 | sed 's/^/  /; s/ $//'
        if $add_backports; then
            echo "Adding the bookworm-backports source (needed for ${backported[*]}):"
            echo "  $packages_backports_file"
        fi
    } >&2

    packages_root apt-get update
    if $add_backports; then
        packages_add_backports
        packages_root apt-get update
    fi
    packages_check_available "${regular[@]}"

    trap packages_policy_restore EXIT
    packages_policy_set
    local install=(apt-get install -y --no-install-recommends)
    [ ${#regular[@]} -eq 0 ] || packages_root "${install[@]}" "${regular[@]}"
    [ ${#backported[@]} -eq 0 ] || packages_root "${install[@]}" -t bookworm-backports "${backported[@]}"

    command -v systemctl >/dev/null || return 0
    for package in "$@"; do
        [[ " ${packages_services[*]} " == *" $package "* ]] || continue
        packages_root sh -c "systemctl disable ${package/#etcd-server/etcd}.service || true"
    done
)

# packages_list GROUP...: prints the packages of the groups, one per line.
packages_list() {
    local group packages=()
    for group in "$@"; do
        case $group in
            run) packages+=("${packages_run[@]}") ;;
            test) packages+=("${packages_test[@]}") ;;
            format) packages+=("${packages_format[@]}") ;;
            python) packages+=("${packages_python[@]}") ;;
            lint) packages+=("${packages_lint[@]}") ;;
            package) packages+=("${packages_package[@]}") ;;
            portable) packages+=("${packages_portable[@]}") ;;
            ci) packages+=("${packages_ci[@]}") ;;
            all_tests) packages+=("${packages_all_tests[@]}") ;;
            containers) packages+=("${packages_containers[@]}") ;;
            charts) packages+=("${packages_charts[@]}") ;;
            docs) packages+=("${packages_docs[@]}") ;;
            release) packages+=("${packages_release[@]}") ;;
            bench) packages+=("${packages_bench[@]}") ;;
            *) packages_die "unknown package group '$group'" ;;
        esac
    done
    printf '%s\n' "${packages[@]}" | sort -u
}

# packages_ensure GROUP...: installs what the groups need. Exits on failure.
packages_ensure() {
    local list name toolchain=() wanted=() missing
    list=$(packages_list "$@") || exit 1
    for name in $list; do
        if [ -n "${packages_toolchain[$name]:-}" ]; then toolchain+=("$name"); else wanted+=("$name"); fi
    done
    packages_check_toolchain "${toolchain[@]}"
    if [ -n "${KEYWAY_NO_APT:-}" ] || ! command -v dpkg-query >/dev/null || ! command -v apt-get >/dev/null; then
        packages_report_missing "${wanted[@]}"
        return
    fi

    mapfile -t missing < <(packages_missing "${wanted[@]}")
    [ ${#missing[@]} -gt 0 ] || return 0
    [ "$(id -u)" -eq 0 ] || command -v sudo >/dev/null ||
        packages_die "cannot install packages without sudo. Run this command as root, or install: ${missing[*]}"
    packages_install "${missing[@]}" || exit 1
    mapfile -t missing < <(packages_missing "${missing[@]}")
    [ ${#missing[@]} -eq 0 ] || packages_die "these packages are still missing after the installation: ${missing[*]}"
}
