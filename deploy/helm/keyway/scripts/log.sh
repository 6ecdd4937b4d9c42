#!/bin/sh
#
# Keeps the backup log: log.sh DIRECTORY [OPTION ...]
set -eu

# A restore that has died with its pod leaves its temporary files.
rm -rf "$TMPDIR"
mkdir -m 700 "$TMPDIR"

sh /etc/keyway/versions.sh wait
# The setup Job creates the cluster only once this pod is running.
until keyway-cli shard list >/dev/null; do sleep 2; done
exec keyway-cli backup follow "$@"
