/* Counts a user's connections, requests and bytes against its limits, with compare-and-swap. */
#include "cluster/acl/quota.h"

#include <stdatomic.h>

#include "base/alloc.h"

#define SECOND_NS UINT64_C(1000000000)

const char *const kw_quota_names[KW_QUOTA_KINDS] = {"max-connections", "max-requests", "max-bytes"};

struct kw_quota {
    _Atomic unsigned refs;
    _Atomic uint64_t connections;
    _Atomic uint64_t spent_until_ns[KW_QUOTA_KINDS];
};

struct kw_quota *kw_quota_new(void) {
    return kw_quota_ref(kw_calloc(1, sizeof(struct kw_quota)));
}

struct kw_quota *kw_quota_ref(struct kw_quota *quota) {
    atomic_fetch_add(&quota->refs, 1);
    return quota;
}

void kw_quota_unref(struct kw_quota *quota) {
    unsigned refs = atomic_fetch_sub(&quota->refs, 1);
    KW_ASSERT(refs > 0);
    if (refs == 1) kw_free(quota);
}

bool kw_quota_add_connection(struct kw_quota *quota, uint64_t limit) {
    uint64_t count = atomic_load(&quota->connections);
    do {
        if (limit && count >= limit) return false;
    } while (!atomic_compare_exchange_weak(&quota->connections, &count, count + 1));
    return true;
}

void kw_quota_remove_connection(struct kw_quota *quota) {
    atomic_fetch_sub(&quota->connections, 1);
}

void kw_quota_spend(struct kw_quota *quota, enum kw_quota_kind kind, uint64_t limit, uint64_t amount, uint64_t now_us) {
    if (!limit) return;
    uint64_t now_ns = now_us * 1000, cost_ns = (amount * SECOND_NS + limit - 1) / limit;
    uint64_t until_ns = atomic_load(&quota->spent_until_ns[kind]), next_ns;
    do {
        next_ns = (until_ns > now_ns ? until_ns : now_ns) + cost_ns;
    } while (!atomic_compare_exchange_weak(&quota->spent_until_ns[kind], &until_ns, next_ns));
}

uint64_t kw_quota_wait_ms(const struct kw_quota *quota, enum kw_quota_kind kind, uint64_t now_us) {
    uint64_t until_ns = atomic_load(&quota->spent_until_ns[kind]), allowed_ns = now_us * 1000 + SECOND_NS;
    return until_ns < allowed_ns ? 0 : (until_ns - allowed_ns) / 1000000 + 1;
}

void kw_quota_reset(struct kw_quota *quota, enum kw_quota_kind kind) {
    atomic_store(&quota->spent_until_ns[kind], 0);
}
