# shellcheck shell=bash
#
# Unpacks packages of other Debian releases, without installing them. Source it from the top of the repository.

# shellcheck source=tools/packages.sh
. tools/packages.sh

# Prints the URI and the keyring of the Debian mirror that the host's apt uses.
debian_mirror() {
    local entry source uri
    # shellcheck disable=SC2016  # apt's own placeholders
    entry=$(apt-get indextargets --format '$(ORIGIN)|$(COMPONENT)|$(REPO_URI)|$(SOURCESENTRY)' 'Created-By: Packages' |
        grep '^Debian|main|' | grep -v -e '-security' -e '|cdrom:' | head -n 1) || true
    [ -n "$entry" ] || packages_die "apt has no Debian mirror to download from"
    IFS='|' read -r _ _ uri source <<<"$entry"
    printf '%s %s\n' "$uri" "$(packages_keyring "$source")"
}

# debian_unpack RELEASE DIRECTORY APT-ARGUMENT...: unpacks what apt-get downloads, unless the directory exists.
# Pass "install --download-only PACKAGE..." to include all dependencies, or "download PACKAGE..." for none.
# $debian_architecture selects another architecture than the host's. `dpkg-query --root DIRECTORY` shows the versions.
debian_unpack() (
    set -euo pipefail
    local release=$1 root=$2 uri keyring package suite link
    mkdir -p "${root%/*}"
    exec 9>"$root.lock"
    flock 9
    [ ! -d "$root" ] || return 0
    echo "Fetching packages of Debian $release into $root..." >&2
    read -r uri keyring < <(debian_mirror)
    rm -rf "$root.part"
    mkdir -p "$root.part"/apt/{lists/partial,cache/archives/partial,parts}
    for suite in "${release%-backports}" "$release"; do # backports depend on the packages of their base
        printf 'deb [signed-by=%s] %s %s main\n' "$keyring" "$uri" "$suite"
    done | uniq >"$root.part/apt/sources.list"
    : >"$root.part/apt/status" # an empty status file makes apt download every dependency
    local apt=(apt-get -qq -o "Dir::State=$root.part/apt" -o "Dir::State::status=$root.part/apt/status"
        -o "Dir::Cache=$root.part/apt/cache" -o "Dir::Etc::sourcelist=$root.part/apt/sources.list"
        -o "Dir::Etc::sourceparts=$root.part/apt/parts" -o "Dir::Etc::preferencesparts=$root.part/apt/parts"
        -o APT::Install-Recommends=false -o APT::Sandbox::User=)
    [ -z "${debian_architecture:-}" ] || apt+=(-o "APT::Architecture=$debian_architecture" -o "APT::Architectures=$debian_architecture")
    cd "$root.part/apt/cache/archives"
    "${apt[@]}" update
    "${apt[@]}" "${@:3}"
    mkdir -p "$root.part/var/lib/dpkg"
    for package in *.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -x -C "$root.part" --no-same-owner
        printf '%s\nStatus: install ok unpacked\n\n' "$(dpkg-deb --field "$package")" >>"$root.part/var/lib/dpkg/status"
    done
    # An absolute link would lead to the host's file.
    find "$root.part" -type l -lname '/*' | while read -r link; do ln -sfnr "$root.part$(readlink "$link")" "$link"; done
    rm -rf "$root.part/apt"
    mv "$root.part" "$root"
)

# debian_wrap DIRECTORY PROGRAM...: creates DIRECTORY/PROGRAM, which runs with that release's loader and libraries.
debian_wrap() {
    local root=$1 program
    for program in "${@:2}"; do
        [ ! -x "$root/$program" ] || continue
        cat >"$root/$program" <<TEXT
#!/bin/sh
root=\$(dirname "\$(readlink -f "\$0")")
exec "\$(ls "\$root"/lib/*/ld-linux*.so.* "\$root"/usr/lib/*/ld-linux*.so.* 2>/dev/null | head -n 1)" \\
    --library-path "\$(printf %s: "\$root"/lib/*-linux-gnu*)\$(echo "\$root"/usr/lib/*-linux-gnu*)" "\$root/usr/bin/$program" "\$@"
TEXT
        chmod 755 "$root/$program"
    done
}
