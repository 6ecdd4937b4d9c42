#!/bin/sh
#
# Saves a backup under the current time, and then deletes all but the newest ones: backup.sh DIRECTORY COUNT
set -eu
mkdir -p "$1"
cd "$1"

# The CronJob's concurrency policy does not cover a Job that was created by hand.
exec 9>>.lock
flock 9 || echo "Cannot lock $1/.lock. Do not start another backup until this one has finished." >&2
while name=$(date -u +%Y-%m-%dT%H%M%SZ) && [ -e "$name" ]; do sleep 1; done

# A backup gets its name only when it is complete, so a failed one never displaces a good one.
rm -rf incomplete
keyway-cli backup ./incomplete --timeout 600
mv incomplete "$name"
echo "Renamed it to $1/$name."
printf '%s\n' 2???-??-??T??????Z | head -n "-$2" | xargs -r rm -r
