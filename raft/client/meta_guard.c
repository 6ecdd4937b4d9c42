/* See meta_guard.h. */
#include "raft/client/meta_guard.h"

#include <stdatomic.h>

#include "raft/client/meta_frame.h"

static _Atomic enum kw_meta_guard policy = KW_META_GUARD_OFF;

void kw_meta_guard_set(enum kw_meta_guard guard) {
    atomic_store(&policy, guard);
}

enum kw_meta_guard kw_meta_guard_get(void) {
    return atomic_load(&policy);
}

bool kw_meta_guard_rejects(const char *reply, size_t len) {
    return kw_meta_guard_get() != KW_META_GUARD_OFF &&
           (kw_meta_is_error(reply, len, "EMPTY") || kw_meta_is_error(reply, len, "LOADING"));
}
