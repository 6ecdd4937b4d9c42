/*
 * Storage quotas on the lock prefix. Each key is charged to the ACL user who created it or last enlarged it. The usage
 * per user is derived from the keys: it is not part of a snapshot, and is rebuilt when one is loaded.
 *
 * The leader puts its quotas into each record, so members with different settings still reach the same result. A
 * command is checked after it has run, by its net effect. A command that frees as much as it stores always succeeds.
 */
#include "raft/state/bytes.h"
#include "raft/state/emulation/internal.h"

enum { KEY_OVERHEAD = 64 }; /* bytes; more than a table adds to a record in a backup */

static uint64_t user_bytes(const struct kw_meta_state *state, const struct kw_arg *user) {
    struct kw_ptable_item item;
    return user->len > 0 && kw_ptable_get(state->emulation_usage, user->data, user->len, &item) ? kw_get64(item.value)
                                                                                                : 0;
}

void kw_emulation_usage_update(struct kw_meta_state *state, const struct kw_arg *user, size_t record_bytes, bool add) {
    unsigned char value[8];
    if (user->len == 0) return;
    uint64_t before = user_bytes(state, user), change = record_bytes + KEY_OVERHEAD;
    uint64_t after = add ? before + change : before - change;
    kw_put64(value, after);
    if (after > 0)
        kw_ptable_put(state->emulation_usage, user->data, user->len, value, sizeof(value), 0);
    else
        kw_ptable_delete(state->emulation_usage, user->data, user->len);
}

uint64_t kw_emulation_total_bytes(const struct kw_meta_state *state, const struct kw_emulation_header *head) {
    return head->key_bytes + kw_ptable_count(state->tables[KW_META_EMULATION_KEYS]) * KEY_OVERHEAD;
}

uint64_t kw_emulation_largest_user(const struct kw_meta_state *state, struct kw_arg *user) {
    struct kw_ptable_item item;
    uint64_t largest = 0;
    *user = (struct kw_arg){"", 0};
    for (uint64_t cursor = 0; kw_ptable_next(state->emulation_usage, &cursor, &item);) {
        if (kw_get64(item.value) <= largest) continue;
        largest = kw_get64(item.value);
        *user = (struct kw_arg){item.key, item.key_len};
    }
    return largest;
}

struct kw_emulation_usage kw_emulation_usage_of(const struct kw_emulation_run *run) {
    return (struct kw_emulation_usage){kw_emulation_total_bytes(run->state, &run->head),
                                       user_bytes(run->state, &run->user)};
}

/* Some libraries, such as Redisson, write a marker key when they release a lock. Releases may use a reserve for it. */
static bool exceeds(const struct kw_emulation_run *run, uint64_t before, uint64_t after, uint64_t quota) {
    uint64_t reserve = run->releases ? quota / KW_EMULATION_RESERVE_DIVISOR : 0;
    return after > before && after > quota + reserve;
}

void kw_emulation_quota_check(struct kw_emulation_run *run, const struct kw_emulation_usage *before,
                              const struct kw_emulation_usage *quota) {
    if (run->user.len == 0) return;
    struct kw_emulation_usage after = kw_emulation_usage_of(run);
    if (exceeds(run, before->user_bytes, after.user_bytes, quota->user_bytes)) {
        kw_emulation_reject(run,
                            "OOM this user's quota of %llu bytes on the lock prefix is used up. No changes were made. "
                            "Delete keys, or raise 'lock-prefix-user-quota' on the metadata nodes",
                            (unsigned long long)quota->user_bytes);
    } else if (exceeds(run, before->total_bytes, after.total_bytes, quota->total_bytes)) {
        kw_emulation_reject(run,
                            "OOM the total quota of %llu bytes on the lock prefix is used up. No changes were made. "
                            "Delete keys, or raise 'lock-prefix-quota' on the metadata nodes",
                            (unsigned long long)quota->total_bytes);
    }
}
