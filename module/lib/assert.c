/* Counts failed assertions. One that fails for every command must neither fill the disk nor hide another one. */
#include "module/lib/assert.h"

long long kw_module_assert_failures;

static bool is_power_of_ten(long long number) {
    while (number % 10 == 0) number /= 10;
    return number == 1;
}

void kw_module_assert_record(long long *failures, const char *file, int line, const char *condition) {
    kw_module_assert_failures++;
    (*failures)++;
    if (is_power_of_ten(*failures)) rm.Log(NULL, "warning", KW_ASSERTION_FAILED, file, line, condition, *failures);
}
