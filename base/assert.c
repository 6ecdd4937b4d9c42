/* Reports a failed assertion on standard error, without going through the log. */
#include "base/assert.h"

#include <stdio.h>
#include <stdlib.h>

void kw_assert_failed(const char *cond, const char *file, int line) {
    fprintf(stderr, "keyway: assertion failed: %s (%s:%d)\n", cond, file, line);
    abort();
}
