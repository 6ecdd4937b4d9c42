/* See keyspace/family_stats.h. */
#include "cluster/keyspace/family_stats.h"

#include <ctype.h>
#include <string.h>

#include "base/alloc.h"

struct kw_family_uses *kw_family_uses_new(size_t count) {
    struct kw_family_uses *uses = kw_calloc(1, sizeof(*uses) + count * sizeof(uses->rows[0]));
    uses->count = count;
    return uses;
}

void kw_family_use_note(struct kw_family_use *use, enum kw_family_event event, const struct kw_arg *example) {
    use->counts[event]++;
    if (!example || !example->data) return;
    char *to = use->examples[event];
    size_t len = example->len < KW_FAMILY_EXAMPLE ? example->len : KW_FAMILY_EXAMPLE - 1;
    for (size_t i = 0; i < len; i++) {
        unsigned char byte = (unsigned char)example->data[i];
        to[i] = (char)(isprint(byte) ? byte : '?');
    }
    to[len] = '\0';
}

void kw_family_use_add(struct kw_family_use *sum, const struct kw_family_use *from) {
    for (int event = 0; event < KW_FAMILY_EVENTS; event++) {
        sum->counts[event] += from->counts[event];
        if (from->examples[event][0]) memcpy(sum->examples[event], from->examples[event], KW_FAMILY_EXAMPLE);
    }
}
