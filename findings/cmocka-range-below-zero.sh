#!/usr/bin/env bash
# cmocka's assert_in_range does not support a negative lower bound.
#
# Versions: cmocka 1.1.5.
# Expected: assert_in_range(3, -5, 5) passes.
# Observed: It fails with "3 is not within the range 18446744073709551611-5", because the arguments become unsigned.
#           assert_not_in_range(3, -5, 5) passes.
# Impact:   With a range that spans zero, the first assertion always fails and the second never does.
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
#include <setjmp.h>
#include <cmocka.h>

static void in_range(void **state) { (void)state; assert_in_range(3, -5, 5); }
static void not_in_range(void **state) { (void)state; assert_not_in_range(3, -5, 5); }
static void equal(void **state) { (void)state; assert_int_equal(-5, -5); }

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(in_range), cmocka_unit_test(not_in_range), cmocka_unit_test(equal)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
C
cc -I usr/include program.c -o program -L "$libs" -lcmocka
./program >seen 2>&1 || true
grep 'within the range\|OK \]' seen
grep -q '3 is not within the range 18446744073709551611-5' seen
grep -q 'OK \] not_in_range' seen && grep -q 'OK \] equal' seen
