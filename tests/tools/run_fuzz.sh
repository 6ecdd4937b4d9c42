#!/usr/bin/env bash
#
# run_fuzz.sh SECONDS TARGET...: runs each libFuzzer target for that long, one per core. The corpus in
# build-fuzz/fuzz/corpus/ starts from the committed cases. If a target crashes, the output names the input: commit it to
# tests/fuzz/cases/ together with the fix.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit

fuzz_one() {
    local seconds=$1
    local target=$2
    local name=${target##*/fuzz_}
    local corpus=build-fuzz/fuzz/corpus/$name
    local log=build-fuzz/fuzz/$name.log
    local cases=()
    local dictionary=()
    mkdir -p "$corpus"
    [ -d "tests/fuzz/cases/$name" ] && cases=("tests/fuzz/cases/$name")
    [ -f "tests/fuzz/$name.dict" ] && dictionary=(-dict="tests/fuzz/$name.dict")
    local seed=${KEYWAY_TEST_SEED:-0} # 0 selects a random seed
    if timeout -k 10 $((seconds + 120)) "$target" -seed="$seed" -max_total_time="$seconds" -timeout=10 \
        -rss_limit_mb=2048 -artifact_prefix="build-fuzz/fuzz/$name-" "${dictionary[@]}" "$corpus" "${cases[@]}" >"$log" 2>&1; then
        printf 'ok      %-20s %s\n' "$name" "$(grep -E '^#[0-9]+.*(DONE|pulse)' "$log" | tail -n 1 | tr -s '\t ' ' ')"
        return 0
    fi
    printf 'FAILED  %s\n' "$name"
    tail -n 40 "$log"
    return 1
}

seconds=$1
shift
results=$(mktemp)
trap 'rm -f "$results"' EXIT
running=0
for target in "$@"; do
    if [ "$running" -ge "$(nproc)" ]; then
        wait -n
        running=$((running - 1))
    fi
    { if fuzz_one "$seconds" "$target"; then echo ok >>"$results"; fi; } &
    running=$((running + 1))
done
wait
passed=$(wc -l <"$results")
echo "$passed passed, $(($# - passed)) failed, 0 skipped"
[ "$passed" -eq $# ]
