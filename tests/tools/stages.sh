#!/usr/bin/env bash
#
# stages.sh [all [--fresh] | STAGE ...] [test_FILE ...]: what `./dev test` runs.
#
#   without a word   every stage, for a push: what is slow to check takes the files that the change touches, and a share of
#                    the others that differs from commit to commit (tests/tools/touched.sh)
#   all              every stage whole, and those that a push leaves out. Stages that passed on this very tree are not run
#                    again, so that a run which was cut short goes on where it stopped; --fresh begins anew
#   STAGE ...        these, whole; test_FILE narrows the integration tests to those files
#
# Each stage prints its own part, keeps its full output in build/test-logs/ and adds to the total; a stage that fails
# does not stop the others. At the end a table, then one plain line: N passed, N failed, N skipped. Exit code 1 when
# anything failed, or when three test files passed only at their second try.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
root=$PWD
# shellcheck source=tests/tools/build.sh
. tests/tools/build.sh
# shellcheck source=tests/tools/programs.sh
. tests/tools/programs.sh
# shellcheck source=tests/tools/touched.sh
. tests/tools/touched.sh

logs=$root/build/test-logs
all_stages=(build clang check lint unit sim asan tsan fuzz integration compat chaos ansible)
# The sanitizers' build is clang's too, with the same warnings as errors; failures under load want many minutes.
push_leaves_out=(clang chaos)
tier=push
unsteady_most=2

# With the address sanitizer every integration test is run, with the thread sanitizer those where threads meet.
tsan_tests=(test_tls test_order test_random test_redirects test_failover test_connections test_split test_slow_reader test_pubsub test_tracking
    test_monitor test_metrics test_client test_meta_follow test_meta_failover)
# Pure functions on large inputs, which this sanitizer makes ten times as slow.
tsan_left_out=(test_meta_state test_disk_scan test_ptable)

passed=0
failed=0
skipped=0
rows=()

# count PASSED FAILED SKIPPED: adds to the stage that runs.
count() {
    stage_passed=$((stage_passed + $1))
    stage_failed=$((stage_failed + $2))
    stage_skipped=$((stage_skipped + $3))
}

# step NAME COMMAND...: one thing that passes or fails as a whole. Its output is shown only if it fails.
step() {
    local name=$1
    shift
    local log=$logs/${stage}_${name//[^A-Za-z0-9._-]/_}.log
    if "$@" >"$log" 2>&1; then
        printf 'ok      %s\n' "$name"
        count 1 0 0
        return 0
    fi
    printf 'FAILED  %s (%s)\n' "$name" "${log#"$root"/}"
    tail -n 40 "$log"
    count 0 1 0
    return 1
}

# folder_ready FOLDER OPTION...: built, or one failure counted. Silent when there is nothing to do.
folder_ready() {
    local log=$logs/${stage}_make_$1.log
    build_all "$@" >"$log" 2>&1 && return 0
    printf 'FAILED  build of %s (%s)\n' "$1" "${log#"$root"/}"
    tail -n 40 "$log"
    count 0 1 0
    return 1
}

stage_build() { step "gcc, release, warnings are errors" build_all build "${build_gcc_options[@]}"; }
stage_clang() { step "clang, release, warnings are errors" build_all build-clang "${build_clang_options[@]}"; }

# As one text, the way it is loaded: the files share what base.lua has.
check_library() { cat lua/library/*.lua | luacheck --std lua51 --globals redis --max-line-length 150 -; }

stage_check() {
    step "includes point one way" tests/tools/check_includes.sh
    step "what pages name is there" tests/tools/check_pages.py
    if [ "$(format_version)" = "$format_judge" ]; then
        step "sources are formatted" ./dev fmt --check
    else
        echo "skipped sources are formatted: clang-format $format_judge (Debian 12) judges, not $(format_version)"
        count 0 0 1
    fi
    if command -v luacheck >/dev/null; then
        step "the library of functions" check_library
    else
        echo "skipped the library of functions: no luacheck"
        count 0 0 1
    fi
    if command -v shellcheck >/dev/null; then
        step "shell scripts" shellcheck -x dev .ci/run tests/servers/run tests/tools/*.sh
    else
        echo "skipped shell scripts: no shellcheck"
        count 0 0 1
    fi
}

stage_lint() {
    local files=()
    if [ $tier = push ]; then
        mapfile -t files < <(touched_sources 8 | at_most 60)
        [ ${#files[@]} -gt 0 ] || return
    fi
    step "clang-tidy" ./dev lint "${files[@]}"
}

stage_unit() {
    folder_ready build "${build_gcc_options[@]}" || return
    run_unit build
    run_cases build
}

# Consensus under a fake clock, network and disk; then each rule that guards it is left out, which must be noticed.
stage_sim() {
    folder_ready build "${build_gcc_options[@]}" || return
    local seeds=400
    [ $tier = push ] || seeds=4000
    run_counted sim_raft 900 build/bin/sim_raft --seeds "${KEYWAY_SIM_SEEDS:-$seeds}"
    run_counted sim_raft_mutations 300 build/bin/sim_raft --mutations
}

# The sanitizers need fewer random commands than the run that only compares replies.
fewer_random=(KEYWAY_RANDOM_COMMANDS=40000 KEYWAY_EVERY_COMMANDS=40000)

stage_asan() {
    local -x "${fewer_random[@]}"
    folder_ready build-asan "${build_asan_options[@]}" || return
    run_unit build-asan
    run_cases build-asan
    run_sanitized build-asan 3 5 6
}

stage_tsan() {
    local -x "${fewer_random[@]}"
    folder_ready build-tsan "${build_tsan_options[@]}" || return
    run_unit build-tsan "${tsan_left_out[@]}"
    run_sanitized build-tsan 5 4 3 "${tsan_tests[@]}"
}

# run_sanitized FOLDER FACTOR SHARE MOST [NAME...]: run_integration with all of those files, or for a push with the touched
# ones and each SHARE-th of the others, MOST in all.
run_sanitized() {
    local folder=$1
    local factor=$2
    local share=$3
    local most=$4
    shift 4
    local names=("$@")
    [ $# -gt 0 ] || mapfile -t names < <(integration_files "$factor")
    [ $tier = push ] && mapfile -t names < <(printf '%s\n' "${names[@]}" | touched_tests "$share" | at_most "$most")
    [ ${#names[@]} -eq 0 ] || run_integration "$folder" "$factor" "${names[@]}"
}

# Every file; but those that declare "# turn: N" are for a push when the change touches their subject, and each N-th time.
stage_integration() {
    folder_ready build "${build_gcc_options[@]}" || return
    local names=()
    local name turn
    if [ $tier = push ]; then
        while read -r name; do
            turn=$(declared turn "tests/integration/$name.py")
            [ -n "$turn" ] && [ -z "$(touched_tests "$turn" <<<"$name")" ] || names+=("$name")
        done < <(integration_files 1)
    fi
    run_integration build 1 "${names[@]}"
}

stage_compat() {
    if [ ! -x tests/compat/run ]; then
        echo "skipped: there is no tests/compat/run"
        count 0 0 1
        return
    fi
    folder_ready build "${build_gcc_options[@]}" || return
    if [ -f tests/compat/package.json ]; then
        step "npm packages" npm_install tests/compat || return
    fi
    run_counted compat 900 env KEYWAY_BIN_DIR="$root/build/bin" tests/compat/run
}

stage_fuzz() {
    folder_ready build-asan "${build_asan_options[@]}" || return
    local targets=()
    local target
    for target in build-asan/bin/fuzz_*; do
        [ -x "$target" ] && targets+=("$target")
    done
    if [ ${#targets[@]} -eq 0 ]; then
        echo "skipped: there are no fuzz targets"
        count 0 0 1
        return
    fi
    local seconds=5
    [ $tier = push ] || seconds=60
    seconds=${KEYWAY_FUZZ_SECONDS:-$seconds}
    run_counted fuzz $((seconds * ${#targets[@]} + 300)) tests/tools/run_fuzz.sh "$seconds" "${targets[@]}"
}

# The playbooks, on hosts with systemd of their own.
stage_ansible() {
    step "ansible-lint" ansible-lint --offline --nocolor ansible
    if [ "$(id -u)" -ne 0 ] || ! unshare --net --mount --cgroup true 2>/dev/null; then
        echo "skipped: hosts need root, and namespaces"
        count 0 0 1
        return
    fi
    build_configure build-package "${build_package_options[@]}" -DKEYWAY_WERROR=ON # as the release, whose objects are cached
    step "packages" ./dev package || return
    local quick=(--quick)
    [ $tier != all ] || quick=()
    run_counted hosts 2400 tests/hosts/run "${quick[@]}"
}

# Bounded runs of the failures under load; `./dev chaos` has the long ones.
stage_chaos() {
    folder_ready build "${build_gcc_options[@]}" || return
    step "metadata nodes under failures" ./dev chaos meta --seconds 240
    step "locks under failures" ./dev chaos locks --seconds 240
    step "data under failovers and drains" ./dev chaos data --seconds 240
    step "slots that move while nodes die" ./dev chaos moves --seconds 240
    step "a fault after each step of a move" ./dev chaos steps
    local cuts=()
    if ! unshare --user --net true 2>/dev/null; then
        echo "skipped partitions: no network namespaces may be made here"
        count 0 0 1
        cuts=(--no-cuts)
    fi
    step "data while nodes die" ./dev chaos failover --seconds 240 "${cuts[@]}"
    step "work over several slots while nodes die" ./dev chaos transactions --seconds 240 "${cuts[@]}"
}

# A stage that passed on this very tree is known by a file that holds its row of the table.
passed_before() { [ $tier = all ] && [ -f "$logs/passed/$tree.$1" ]; }

run_stage() {
    local began=$SECONDS
    stage=$1
    stage_passed=0
    stage_failed=0
    stage_skipped=0
    if passed_before "$stage"; then
        read -r stage_passed stage_skipped <"$logs/passed/$tree.$stage"
        printf '\n== %s: passed before on this tree\n' "$stage"
    else
        printf '\n== %s\n' "$stage"
        "stage_$stage"
    fi
    local spent=$((SECONDS - began))
    rows+=("$(printf '%-12s %8d %8d %8d %7d s' "$stage" "$stage_passed" "$stage_failed" "$stage_skipped" $spent)")
    passed=$((passed + stage_passed))
    failed=$((failed + stage_failed))
    skipped=$((skipped + stage_skipped))
    if [ $tier = all ] && [ "$stage_failed" -eq 0 ]; then
        mkdir -p "$logs/passed"
        echo "$stage_passed $stage_skipped" >"$logs/passed/$tree.$stage"
    fi
}

stages=()
only_tests=()
fresh=no
for word in "$@"; do
    case $word in
        test_*) only_tests+=("$(basename "$word" .py)") ;;
        all) tier=all ;;
        --fresh) fresh=yes ;;
        *) stages+=("$word") ;;
    esac
done
[ ${#only_tests[@]} -eq 0 ] || [ ${#stages[@]} -gt 0 ] || stages=(integration)
if [ ${#stages[@]} -gt 0 ]; then
    tier=named
elif [ $tier = all ]; then
    stages=("${all_stages[@]}")
    tree=$(tree_name)
    [ $fresh = no ] || rm -rf "$logs/passed"
else
    for stage in "${all_stages[@]}"; do
        [[ " ${push_leaves_out[*]} " == *" $stage "* ]] || stages+=("$stage")
    done
fi
for stage in "${stages[@]}"; do
    case " ${all_stages[*]} " in
        *" $stage "*) ;;
        *)
            echo "dev: there is no stage '$stage'; there are: ${all_stages[*]}" >&2
            exit 2
            ;;
    esac
done

mkdir -p "$logs"
for stage in "${stages[@]}"; do run_stage "$stage"; done

printf '\n%-12s %8s %8s %8s %9s\n' stage passed failed skipped time
printf '%s\n' "${rows[@]}"
if [ ${#unsteady[@]} -gt 0 ]; then
    printf '\nunsteady (passed at the second try, alone): %s\n' "${unsteady[*]}"
    # Of a run in CI nothing is left but the end of what it has printed.
    for name in "${unsteady[@]}"; do
        grep -hsE '^not ok |^(FAIL|ERROR): |^[A-Za-z.]*(Error|Timeout)' "$logs/${name%/*}"_{,unit_}"${name#*/}.first.log" |
            head -n 2 | cut -c 1-200
    done
    if [ ${#unsteady[@]} -gt "$unsteady_most" ]; then
        echo "FAILED  more than $unsteady_most of them"
        failed=$((failed + 1))
    fi
fi
printf '\n%d passed, %d failed, %d skipped\n' "$passed" "$failed" "$skipped"
[ "$failed" -eq 0 ]
