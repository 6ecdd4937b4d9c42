#!/bin/sh
#
# Usage: man.sh PROGRAM OUTPUT [EMULATOR ...]
# Generates a man page from the program's --help output. Needs only POSIX tools.
set -eu
program=$1
output=$2
name=${program##*/}
shift 2
emulator=$*

run() {
    # shellcheck disable=SC2086  # a command and its options
    $emulator "$program" "$@"
}

# Escapes backslashes, hyphens, and leading characters that roff would interpret as a request.
escape() {
    sed "s/\\\\/\\\\e/g; s/-/\\\\-/g; s/^[.']/\\\\\\&&/"
}

# header SECTION SUMMARY
header() {
    version=$(run --version)
    printf '.TH %s %s "" "%s" "Keyway Manual"\n' "$(echo "$name" | tr '[:lower:]' '[:upper:]')" "$1" "$version"
    printf '.ad l\n.nh\n.SH NAME\n%s \\- %s\n' "$name" "$2"
}

# The help of a service has free-form text with headings such as "Usage:", and then the options, each followed by an
# indented description.
service_help() {
    help=$(run --help)
    printf '%s\n' "$help" | escape | awk '
        BEGIN { print ".SH DESCRIPTION" }
        /^Options:$/ { next }
        /^[A-Z][a-z]*:$/ { sub(/:/, ""); print ".SH " toupper($0); next }
        /^$/ { print ".PP"; next }
        /^  \\-/ { if (!options++) print ".SH OPTIONS"; print ".TP"; print "\\fB" substr($0, 3) "\\fR"; next }
        !options { print; print ".br"; next }
        { sub(/^ +/, "\\\\\\&"); print }'
}

# Prints the help of keyway-cli or one of its commands, keeping the line breaks and columns.
cli_help() {
    help=$(run "$@" --help)
    printf '%s\n' "$help" | escape | awk '/^$/ { print ".PP"; next } { print; print ".br" }'
}

page() {
    case $name in
        keyway-proxy)
            header 8 'proxy that presents a Redis Cluster as a single server'
            service_help
            printf '.SH FILES\n.TP\n.I /etc/keyway/proxy.conf\nConfiguration file of the systemd service.\n'
            printf '.SH SEE ALSO\n.BR keyway\\-cli (1),\n.BR keyway\\-meta (8)\n'
            ;;
        keyway-meta)
            header 8 'metadata service for Keyway clusters'
            service_help
            printf '.SH FILES\n.TP\n.I /etc/keyway/meta.conf\nConfiguration file of the systemd service.\n'
            printf '.TP\n.I /var/lib/keyway\nData directory of the systemd service.\n'
            printf '.SH SEE ALSO\n.BR keyway\\-cli (1),\n.BR keyway\\-proxy (8)\n'
            ;;
        keyway-cli)
            header 1 'manage and inspect a Keyway cluster'
            echo '.SH DESCRIPTION'
            cli_help
            echo '.SH COMMANDS'
            for command in $(run --help | awk '/^Credentials file/ { exit } /^  [a-z][a-z]*  / && $1 != "help" { print $1 }'); do
                echo ".SS $command"
                cli_help "$command"
                for action in $(run "$command" --help | sed -n '/^Actions:$/,/^$/s/^  \([a-z][a-z]*\) .*/\1/p'); do
                    echo ".SS $command $action"
                    cli_help "$command" "$action"
                done
            done
            printf '.SH SEE ALSO\n.BR keyway\\-meta (8),\n.BR keyway\\-proxy (8)\n'
            ;;
    esac
}

mkdir -p "$(dirname "$output")"
page >"$output.tmp"
mv "$output.tmp" "$output"
