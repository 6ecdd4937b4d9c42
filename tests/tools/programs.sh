# shellcheck shell=bash
# shellcheck disable=SC2154  # root, logs, stage, only_tests and count belong to stages.sh
#
# How stages.sh runs the test programs and reads off how many of their tests passed. A program that dies, hangs or does
# not say is one failure. The bounds on time are for what hangs: several times what a slow machine needs.

export ASAN_OPTIONS=${ASAN_OPTIONS:-detect_stack_use_after_return=1:strict_string_checks=1}
export UBSAN_OPTIONS=${UBSAN_OPTIONS:-print_stacktrace=1:halt_on_error=1}
export TSAN_OPTIONS=${TSAN_OPTIONS:-second_deadlock_stack=1:suppressions=$root/tests/tools/tsan.supp}

# Sanitizer runtimes of this age cannot live with much address randomisation: without, where that can be had.
steady=()
if setarch -R true 2>/dev/null; then steady=(setarch -R); fi

# Files that failed, were run once more alone, and passed: they count as passed and are named at the end.
unsteady=()

show_failure() {
    printf 'FAILED  %s (%s)\n' "$1" "${2#"$root"/}"
    grep -E -A 3 '^not ok |^(FAIL|ERROR): ' "$2" | head -n 20
    grep -E -m 1 -A 12 'Sanitizer|runtime error:' "$2" | cut -c 1-200
    if [ -f "$2.end" ]; then printf 'exit code %s\n' "$(cut -d ' ' -f 1 "$2.end")"; fi
    grep -vE '^(ok [0-9]+|.* \.\.\. ok$)' "$2" | tail -n 60
}

# start_counted NAME SECONDS COMMAND...: runs a command whose last line is "N passed, N failed, N skipped" to its end.
start_counted() {
    local log=$logs/${stage}_$1.log
    local seconds=$2
    local began=$SECONDS
    local code=0
    shift 2
    timeout -k 20 "$seconds" "$@" >"$log" 2>&1 </dev/null || code=$?
    [ "$code" -eq 124 ] && echo "(ended after $seconds s)" >>"$log"
    echo "$code $((SECONDS - began))" >"$log.end"
}

# read_counted NAME: what it said, when it has ended: "CODE SECONDS PASSED FAILED SKIPPED".
read_counted() {
    local log=$logs/${stage}_$1.log
    local line code spent p f s
    read -r code spent <"$log.end"
    line=$(tail -n 1 "$log")
    if [[ $line =~ ^([0-9]+)\ passed,\ ([0-9]+)\ failed,\ ([0-9]+)\ skipped$ ]]; then
        p=${BASH_REMATCH[1]} f=${BASH_REMATCH[2]} s=${BASH_REMATCH[3]}
        [ "$code" -ne 0 ] && [ "$f" -eq 0 ] && f=1
    else
        p=0 f=1 s=0
    fi
    echo "$code $spent $p $f $s"
}

# judge_counted NAME: counts what it said, when it has ended.
judge_counted() {
    local log=$logs/${stage}_$1.log
    local code spent p f s name
    read -r code spent p f s < <(read_counted "$1")
    count "$p" "$f" "$s"
    while read -r name; do unsteady+=("$stage/$name"); done < <(sed -n 's/^unsteady: //p' "$log")
    if [ "$f" -eq 0 ]; then
        printf 'ok      %-28s %4d passed, %d skipped, %d s\n' "$1" "$p" "$s" "$spent"
        grep '^note: ' "$log" || true
    else
        show_failure "$1" "$log"
    fi
    rm -f "$log.end"
}

# may_try_again NAME FILE: it failed, and what it said may be the machine's fault. A crash, a sanitizer's report and the
# verdict of a file that judges ("# judge: yes") are final: what happens once in a hundred runs is what they are for.
may_try_again() {
    local log=$logs/${stage}_$1.log
    local f
    read -r _ _ _ f _ < <(read_counted "$1")
    [ "$f" -gt 0 ] && [ "$(declared judge "$2")" != yes ] &&
        ! grep -qE 'Sanitizer|runtime error:|ended with -?[0-9]|assertion failed' "$log"
}

run_counted() {
    start_counted "$@"
    judge_counted "$1"
}

# start_unit FOLDER NAME: one unit test program to its end; cmocka prints TAP, one line a test case.
start_unit() {
    local log=$logs/${stage}_unit_$2.log
    CMOCKA_MESSAGE_OUTPUT=TAP timeout -k 10 600 "${steady[@]}" "$1/bin/$2" >"$log" 2>&1 </dev/null
    echo $? >"$log.end"
}

# read_unit NAME: what it said, when it has ended: "CODE PASSED FAILED SKIPPED". One that says of no failure and ends as
# if there were one, or says nothing, is a failure.
read_unit() {
    local log=$logs/${stage}_unit_$1.log
    local code p f s
    code=$(cat "$log.end")
    s=$(grep -cE '^(not )?ok [0-9]+ # SKIP' "$log")
    f=$(grep -cE '^not ok [0-9]+ - ' "$log")
    p=$(grep -cE '^ok [0-9]+ - ' "$log")
    [ "$code" -ne 0 ] && [ "$f" -eq 0 ] && f=1
    [ $((p + f + s)) -eq 0 ] && f=1
    echo "$code $p $f $s"
}

# unit_may_try_again NAME: as may_try_again. cmocka's exit code is the number of test cases that failed; any other is that
# of a process that something ended.
unit_may_try_again() {
    local code f
    read -r code _ f _ < <(read_unit "$1")
    [ "$f" -gt 0 ] && [ "$code" -eq "$f" ] &&
        grep -qE '^not ok [0-9]+ - ' "$logs/${stage}_unit_$1.log" &&
        ! grep -qE 'Sanitizer|runtime error:|failed with exception' "$logs/${stage}_unit_$1.log"
}

# run_unit FOLDER [NAME...]: every unit test program in it but those, three at once, for some wait more than they work.
run_unit() {
    local folder=$1
    shift
    local program name log p f s
    local total=0
    local names=()
    for program in "$folder"/bin/test_*; do
        [ -x "$program" ] || continue
        name=${program##*/}
        [ -f "tests/unit/$name.c" ] || continue # left over from a test that is no more
        [[ " $* " != *" $name "* ]] || continue
        while [ "$(jobs -rp | wc -l)" -ge 3 ]; do wait -n; done
        names+=("$name")
        start_unit "$folder" "$name" &
    done
    wait
    for name in "${names[@]}"; do
        log=$logs/${stage}_unit_$name.log
        if unit_may_try_again "$name"; then
            cp "$log" "${log%.log}.first.log"
            start_unit "$folder" "$name"
            [ "$(read_unit "$name" | cut -d ' ' -f 3)" -gt 0 ] || unsteady+=("$stage/$name")
        fi
        read -r _ p f s < <(read_unit "$name")
        count "$p" "$f" "$s"
        total=$((total + p))
        [ "$f" -eq 0 ] || show_failure "$name" "$log"
        rm -f "$log.end"
    done
    printf 'ok      %-28s %4d passed\n' "unit test cases" "$total"
}

# run_cases FOLDER: the committed fuzz cases, through the replay programs.
run_cases() {
    local program name log
    local total=0
    for program in "$1"/bin/replay_*; do
        [ -x "$program" ] || continue
        name=${program##*/replay_}
        [ -f "tests/fuzz/fuzz_$name.c" ] || continue
        log=$logs/${stage}_cases_$name.log
        if timeout -k 10 600 "${steady[@]}" "$program" "tests/fuzz/cases/$name" >"$log" 2>&1 </dev/null; then
            count 1 0 0
            total=$((total + 1))
        else
            count 0 1 0
            show_failure "fuzz cases of $name" "$log"
        fi
    done
    printf 'ok      %-28s %4d passed\n' "fuzz case folders" "$total"
}

# A value that a test file declares in its first lines: "# NAME: VALUE".
declared() {
    head -n 20 "$2" | sed -n "s/^# $1:[[:space:]]*//p" | head -n 1
}

# integration_files FACTOR [NAME...]: the names of the test files, or of those, that are to run. Behind the others come those
# that would be disturbed by them: "# alone: in pairs" for what waits for timeouts, "# alone: yes" for what measures.
integration_files() {
    local factor=$1
    shift
    local file name
    local pairs=() last=()
    for file in tests/integration/test_*.py; do
        name=$(basename "$file" .py)
        [ $# -eq 0 ] || [[ " $* " == *" $name "* ]] || continue
        [ ${#only_tests[@]} -eq 0 ] || [[ " ${only_tests[*]} " == *" $name "* ]] || continue
        [ "$factor" -eq 1 ] || [ "$(declared sanitizers "$file")" != no ] || continue
        case $(declared alone "$file") in
            yes) last+=("$name") ;;
            "in pairs") pairs+=("$name") ;;
            *) echo "$name" ;;
        esac
    done
    [ ${#pairs[@]} -eq 0 ] || printf '%s\n' "${pairs[@]}"
    [ ${#last[@]} -eq 0 ] || printf '%s\n' "${last[@]}"
}

# How many test files run at once beside that one, itself among them.
at_once() {
    case $(declared alone "tests/integration/$1.py") in
        yes) echo 1 ;;
        "in pairs") echo 2 ;;
        *) echo 4 ;;
    esac
}

# run_integration FOLDER FACTOR [NAME...]: the test files, or those, with the programs of a build folder; four at once,
# but those that want it otherwise. FACTOR stretches the time that a file may take. Where it is more than 1 time is
# no object: five at once, and those that declare "# sanitizers: no" do not run. Most of the time they wait: for elections,
# timeouts, processes to start.
run_integration() {
    local folder=$1
    local factor=$2
    shift 2
    local name most
    local names=()
    mapfile -t names < <(integration_files "$factor" "$@")
    for name in "${names[@]}"; do
        most=5
        [ "$factor" -gt 1 ] || most=$(at_once "$name")
        while [ "$(jobs -rp | wc -l)" -ge "$most" ]; do wait -n; done
        start_integration "$folder" "$factor" "$name" &
        [ "$most" -gt 1 ] || wait
    done
    wait
    for name in "${names[@]}"; do
        if may_try_again "$name" "tests/integration/$name.py"; then
            mv "$logs/${stage}_$name.log" "$logs/${stage}_$name.first.log"
            start_integration "$folder" "$factor" "$name"
            [ "$(read_counted "$name" | cut -d ' ' -f 4)" -gt 0 ] || unsteady+=("$stage/$name")
        fi
        judge_counted "$name"
    done
}

# start_integration FOLDER FACTOR NAME: runs one of the files to its end.
start_integration() {
    local file=tests/integration/$3.py
    local seconds
    seconds=$(declared timeout "$file")
    start_counted "$3" $((${seconds:-600} * $2)) \
        env KEYWAY_BIN_DIR="$root/$1/bin" "${steady[@]}" /usr/bin/python3 "$file"
}

# npm_install FOLDER: its packages, exactly those of the lock file where there is one; nothing when they are there.
npm_install() (
    cd "$1" || exit 1
    if [ -f package-lock.json ]; then
        [ node_modules/.package-lock.json -nt package-lock.json ] || npm ci --silent --no-audit --no-fund
    else
        [ node_modules/.package-lock.json -nt package.json ] || npm install --silent --no-audit --no-fund
    fi
)
