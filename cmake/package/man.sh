#!/bin/sh
#
# man.sh BIN FOLDER: writes the manual pages from what the programs in BIN say of themselves. That of keyway-cli has the
# help of each of its commands.
set -eu
bin=$1
folder=$2
mkdir -p "$folder/man1" "$folder/man8"

page() {
    help2man --no-info --section="$2" --name="$3" --include="$4" "$bin/$1" | gzip -9n >"$folder/man$2/$1.$2.gz"
}

commands() {
    "$bin/keyway-cli" --help | awk '/^  [a-z]/ { print $1 }' | while read -r command; do
        case $command in help | completion) continue ;; esac
        printf '[%s]\n.nf\n' "$command"
        # A line that begins with a dot or a quote would be taken for a request to the formatter.
        "$bin/keyway-cli" "$command" --help | sed 's/\\/\\e/g; s/-/\\-/g; s/^[.'"'"']/\\\&&/'
        printf '.fi\n'
    done
}

more=$(mktemp)
trap 'rm -f "$more"' EXIT
printf '[FILES]\n.I /etc/keyway/proxy.conf\n' >"$more"
page keyway-proxy 8 'one Redis endpoint in front of many shards' "$more"
printf '[FILES]\n.I /etc/keyway/meta.conf\n\n.I /var/lib/keyway\n' >"$more"
page keyway-meta 8 'a node of the metadata service of Keyway' "$more"
commands >"$more"
page keyway-cli 1 'runs a Keyway cluster and looks into it' "$more"
