/*
 * Per-process resource usage of one user's clients, for enforcing the user's limits. A quota survives changes to the
 * user's rules. Thread-safe and lock-free.
 *
 * Rates use the generic cell rate algorithm (ITU-T I.371): one timestamp records until when the allowance is spent. It
 * may run one second ahead, which allows a burst of one second's worth.
 */
#pragma once

#include "base/base.h"

enum kw_quota_kind { KW_QUOTA_CONNECTIONS, KW_QUOTA_REQUESTS, KW_QUOTA_BYTES, KW_QUOTA_KINDS };

/* Rule names, such as "max-connections". */
extern const char *const kw_quota_names[KW_QUOTA_KINDS];

struct kw_quota;

struct kw_quota *kw_quota_new(void);
struct kw_quota *kw_quota_ref(struct kw_quota *quota);
void kw_quota_unref(struct kw_quota *quota);

/* Counts a connection, or returns false if `limit` is reached. Here and below, a limit of 0 means unlimited. */
bool kw_quota_add_connection(struct kw_quota *quota, uint64_t limit);
void kw_quota_remove_connection(struct kw_quota *quota);

/* Charges `amount` requests or bytes against `limit` per second. `now_us` is monotonic. */
void kw_quota_spend(struct kw_quota *quota, enum kw_quota_kind kind, uint64_t limit, uint64_t amount, uint64_t now_us);
/* Returns the time until more can be spent, or 0 if no wait is needed. */
uint64_t kw_quota_wait_ms(const struct kw_quota *quota, enum kw_quota_kind kind, uint64_t now_us);
/* Clears past usage. Call this when the limit changes. */
void kw_quota_reset(struct kw_quota *quota, enum kw_quota_kind kind);
