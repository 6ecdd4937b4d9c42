#!/usr/bin/env bash
#
# check.sh MODEL: verifies a Promela model with spin. Then defines each NO_* switch of the model in turn, which removes
# a rule, and requires a counterexample. Exits with status 77 (skipped) if spin is not installed.
set -euo pipefail
model=$(realpath "$1")
command -v spin >/dev/null || { echo "Skipped: spin is not installed." && exit 77; }
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"

# search OPTIMIZATION [SWITCH]: prints the verifier's report. The search is breadth-first, so it has no depth limit.
search() {
    spin "${@:2}" -a "$model"
    gcc "$1" -w -DSAFETY -DBFS -DNOREDUCE -o pan pan.c
    ./pan -E -w23
}

report=$(search -O1)
echo "$report"
if ! grep -q 'errors: 0$' <<<"$report" || grep -q 'not completed' <<<"$report"; then
    spin -t -p -g "$model"
    exit 1
fi

mapfile -t switches < <(grep -o '\bNO_[A-Z_]\+' "$model" | sort -u)
for switch in "${switches[@]}"; do
    report=$(search -O0 "-D$switch")
    if ! grep -q 'assertion violated' <<<"$report"; then
        echo "$switch: no counterexample"
        exit 1
    fi
    echo "$switch: $(grep 'assertion violated' <<<"$report")"
done
