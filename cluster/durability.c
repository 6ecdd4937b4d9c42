/* Converts between the values of `durable` and their text. */
#include "cluster/durability.h"

const char *const kw_durability_names[] = {"0", "1", "2", "3", "4", "5", "in-sync", "auto", "off", NULL};
static_assert(KW_ARRAY_LEN(kw_durability_names) == KW_DURABLE_OFF + 2, "each value has a name");

struct kw_durability kw_durability_of_index(unsigned index) {
    KW_ASSERT(index <= KW_DURABLE_OFF);
    switch (index) {
    case KW_DURABLE_IN_SYNC: return (struct kw_durability){.in_sync = true};
    case KW_DURABLE_AUTO: return (struct kw_durability){.is_auto = true};
    case KW_DURABLE_OFF: return (struct kw_durability){.is_off = true};
    default: return (struct kw_durability){.replicas = index & 7};
    }
}

bool kw_durability_parse(const struct kw_arg *text, struct kw_durability *out) {
    for (unsigned i = 0; kw_durability_names[i]; i++) {
        if (!kw_arg_is(text, kw_durability_names[i])) continue;
        *out = kw_durability_of_index(i);
        return true;
    }
    return false;
}

const char *kw_durability_name(struct kw_durability durability) {
    unsigned index = 0;
    while (!kw_durability_equals(kw_durability_of_index(index), durability)) index++;
    return kw_durability_names[index];
}
