/* The table of format levels. A row never changes after its release. */
#include "meta/state/format_level.h"

#include <stdio.h>
#include <stdlib.h>

static const uint32_t first_version[] = {
    [1] = 0,        /* every version reads it */
    [2] = 0x000300, /* adds the record USERS, and two values of `durable` */
};
static_assert(KW_ARRAY_LEN(first_version) == KW_FORMAT_LEVEL + 1, "each level has a row");

static unsigned supported_level = KW_FORMAT_LEVEL;

unsigned kw_format_level(void) {
    return supported_level;
}

void kw_format_level_simulate(const char *level) {
    long wanted = level ? strtol(level, NULL, 10) : 0;
    if (wanted >= 1 && wanted <= KW_FORMAT_LEVEL + 1) supported_level = (unsigned)wanted;
}

uint32_t kw_format_level_since(unsigned level) {
    return level < KW_ARRAY_LEN(first_version) ? first_version[level] : 0;
}

void kw_format_level_advice(char *out, size_t size, uint32_t since) {
    if (since == 0) {
        snprintf(out, size, "it was written by a newer version, so this node must be upgraded");
        return;
    }
    snprintf(out, size, "it was written by a newer version and requires Keyway %u.%u.%u or later on this node",
             since >> 16, since >> 8 & 0xff, since & 0xff);
}
