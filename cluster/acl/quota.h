/*
 * What the clients of one user use of a process, to be held against the user's limits. It outlives changes of the
 * user's rules. Any thread; no lock.
 *
 * A rate is kept by the generic cell rate algorithm (ITU-T I.371): one number says until when the user has spent its
 * allowance. That may be a second ahead, so a second's worth may come at once.
 */
#ifndef KW_CLUSTER_ACL_QUOTA_H
#define KW_CLUSTER_ACL_QUOTA_H

#include <stdbool.h>
#include <stdint.h>

enum kw_quota_kind { KW_QUOTA_CONNECTIONS, KW_QUOTA_REQUESTS, KW_QUOTA_BYTES, KW_QUOTA_KINDS };

/* As in rules: "max-connections". */
extern const char *const kw_quota_names[KW_QUOTA_KINDS];

struct kw_quota;

struct kw_quota *kw_quota_new(void);
struct kw_quota *kw_quota_ref(struct kw_quota *quota);
void kw_quota_unref(struct kw_quota *quota);

/* Counts a connection, unless there are `limit` already. A limit of 0 is none, here and below. */
bool kw_quota_enter(struct kw_quota *quota, uint64_t limit);
void kw_quota_leave(struct kw_quota *quota);

/* Counts requests or bytes, of which `limit` are allowed in a second. `now_us` is monotonic. */
void kw_quota_spend(struct kw_quota *quota, enum kw_quota_kind kind, uint64_t limit, uint64_t amount, uint64_t now_us);
/* In how many milliseconds more may be spent; 0: now. */
uint64_t kw_quota_wait_ms(const struct kw_quota *quota, enum kw_quota_kind kind, uint64_t now_us);
/* Forgets what was spent, because the limit has changed. */
void kw_quota_forgive(struct kw_quota *quota, enum kw_quota_kind kind);

#endif
