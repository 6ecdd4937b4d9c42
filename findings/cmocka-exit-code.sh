#!/usr/bin/env bash
# A cmocka test program can fail and still exit with status 0.
#
# Versions: cmocka 1.1.5.
# Expected: A program that ends with `return cmocka_run_group_tests(...)` exits with a nonzero status on any failure.
# Observed: The function returns the number of failed tests, and the exit status keeps only 8 bits. 255 failures give
#           255, and 256 give 0. A failed group teardown is reported but also gives 0.
# Impact:   CI passes when 256 generated cases fail together, or when a leak check in the teardown fails. Return `failed
#           != 0`, and put checks in tests.
set -eu
dir=$(mktemp -d) && cd "$dir"
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
apt-cache show redis-tools >/dev/null 2>&1 || apt-get -qq update
apt-get -qq -o APT::Sandbox::User=root download libcmocka{0,-dev}=1.1.5*
for deb in *.deb; do dpkg-deb -x "$deb" .; done
libs=$(echo "$dir"/usr/lib/*-linux-gnu)
export PATH="$dir/usr/bin:$PATH" LD_LIBRARY_PATH="$libs"

cat >program.c <<'C'
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <setjmp.h>
#include <cmocka.h>

static void fails(void **state) { (void)state; fail(); }
static void passes(void **state) { (void)state; }
static int teardown_fails(void **state) { (void)state; return -1; }

int main(int argc, char **argv) {
    struct CMUnitTest tests[256];
    for (int i = 0; i < 256; i++) tests[i] = (struct CMUnitTest){"fails", fails, NULL, NULL, NULL};
    const struct CMUnitTest one[] = {cmocka_unit_test(passes)};
    if (argc == 1) return cmocka_run_group_tests(one, NULL, teardown_fails);
    if (atoi(argv[1]) == 255) return _cmocka_run_group_tests("255", tests, 255, NULL, NULL);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
C
cc -I usr/include program.c -o program -L "$libs" -lcmocka
code() { ./program "$@" >"out$*" 2>&1 && echo 0 || echo $?; }
seen="$(code 255) $(code 256) $(code)"
grep 'GROUP TEARDOWN' out
echo "exit codes: 255 failures, 256 failures, a teardown that fails: $seen"
[ "$seen" = '255 0 0' ]
