/* Reduces a primary's list of replicas to the offsets up to which its writes have each durability. */
#include "cluster/failover/acks.h"

#include <sys/param.h>

#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { UNLISTED_US = 3 * 1000 * 1000 }; /* the leader removes a disconnected member sooner */

/* Without a current set, any replica may be a member, unless it has failed: the leader removes one much sooner. */
bool kw_acks_is_awaited(enum kw_sync sync, bool failed) {
    return sync == KW_SYNC_UNKNOWN ? !failed : sync != KW_SYNC_OUT;
}

static bool is_awaited(const struct kw_acks_replica *replica) {
    return kw_acks_is_awaited(replica->sync, replica->failed);
}

/* ---- The replicas in INFO */

static bool is_same(const struct kw_online_replica *online, const struct kw_acks_replica *replica) {
    return online->port == replica->port && kw_arg_equals(online->host, replica->host);
}

static bool find_online(struct kw_arg info, const struct kw_acks_replica *replica, struct kw_online_replica *online) {
    while (kw_node_info_next_replica(&info, online)) {
        if (is_same(online, replica)) return true;
    }
    return false;
}

/* Returns how many replicas have reached the offset, under an address that the topology does not have. */
static unsigned count_unidentified(const struct kw_acks_input *input, uint64_t offset) {
    unsigned count = kw_node_info_replicas_at(input->info, offset);
    for (unsigned i = 0; i < input->replica_count; i++) {
        struct kw_online_replica online;
        if (count > 0 && find_online(input->info, &input->replicas[i], &online) && online.offset >= offset) count--;
    }
    return count;
}

static unsigned count_online(const struct kw_acks_input *input, uint64_t offset) {
    return kw_node_info_replicas_at(input->info, offset);
}

/* Returns the highest offset for which `count_at` finds that many replicas, or 0. */
static uint64_t reached_by(const struct kw_acks_input *input, unsigned replicas,
                           unsigned (*count_at)(const struct kw_acks_input *, uint64_t)) {
    struct kw_arg rest = input->info;
    uint64_t offset = 0;
    for (struct kw_online_replica online; kw_node_info_next_replica(&rest, &online);) {
        if (online.offset > offset && count_at(input, online.offset) >= replicas) offset = online.offset;
    }
    return offset;
}

/* ---- The in-sync set */

/*
 * Returns the offset that every member has reached. Behind NAT, a primary lists its replicas under other addresses than
 * the cluster does. Such a member is known to have a write only if there is an unidentified acknowledgment for every
 * such replica. One that was just listed under its own address has more likely disconnected.
 */
static uint64_t reached_by_members(const struct kw_acks_input *input) {
    uint64_t offset = UINT64_MAX;
    unsigned unlisted = 0;
    bool member_is_unlisted = false;
    for (unsigned i = 0; i < input->replica_count; i++) {
        struct kw_acks_replica *replica = &input->replicas[i];
        struct kw_online_replica online;
        bool is_listed = find_online(input->info, replica, &online);
        if (is_listed) {
            replica->identified_until_us = UINT64_MAX;
        } else if (replica->identified_until_us == UINT64_MAX) {
            replica->identified_until_us = input->now_us + UNLISTED_US;
        }

        if (input->now_us >= replica->identified_until_us) {
            member_is_unlisted |= is_awaited(replica);
            unlisted += is_awaited(replica) || !replica->failed;
        } else if (is_awaited(replica)) {
            offset = is_listed ? MIN(offset, online.offset) : 0;
        }
    }
    if (!member_is_unlisted) return offset;

    uint64_t unidentified = reached_by(input, unlisted, count_unidentified);
    return MIN(offset, unidentified);
}

static bool has_awaited(const struct kw_acks_input *input) {
    for (unsigned i = 0; i < input->replica_count; i++) {
        if (is_awaited(&input->replicas[i])) return true;
    }
    return false;
}

/* Returns the offset without which a lagging last member is not promoted (module/lease/rule.h), or 0. */
static uint64_t covered_offset(const struct kw_acks_input *input) {
    if (!input->has_lease_section) return 0;
    long long covered = kw_redis_reply_info_number(input->info.data, "keyway_covered_offset");
    return covered > 0 ? (uint64_t)covered : 0;
}

/*
 * The topology's empty set is not enough:
 *
 *   1. A replica joins the set, and the proxy has not received that slot map yet.
 *   2. The proxy acknowledges a write that only the primary has.
 *   3. The primary fails, and the replica is promoted without the write.
 *
 * The primary's lease lists a new member before it can be promoted.
 */
static bool has_no_member(const struct kw_acks_input *input) {
    if (!input->has_lease_section) return false;
    return kw_redis_reply_info_number(input->info.data, "keyway_lease_members") <= 0;
}

static uint64_t safe_offset(const struct kw_acks_input *input) {
    /* Such a node may have been replaced. Its set then seems empty, because its replicas have a new primary. */
    if (input->is_suspect) return 0;
    if (!input->owns_keys && input->count == 0) return 0;

    uint64_t covered = covered_offset(input);
    if (!has_awaited(input)) return has_no_member(input) ? UINT64_MAX : covered;

    uint64_t reached = reached_by_members(input);
    return MAX(reached, covered);
}

/* ---- The decision */

/*
 * The primary's current offset includes later writes of other connections, which the replicas may lack. But WAIT has
 * counted the replicas with the highest offsets, so the last of those has the earlier writes too.
 */
static uint64_t written_offset(const struct kw_acks_input *input) {
    uint64_t current = MAX(input->stream_offset, 1); /* 0 stands for a missing replica */
    if (!input->count_is_valid || input->count == 0) return current;

    uint64_t counted = reached_by(input, input->count, count_online);
    return counted > 0 && counted < current ? counted : current;
}

struct kw_acks kw_acks_read(const struct kw_acks_input *input) {
    struct kw_acks acks = {.written = written_offset(input), .in_sync = safe_offset(input)};
    unsigned online = count_online(input, 0);
    for (unsigned i = 0; i < online && i < KW_DURABLE_MAX; i++)
        acks.replicated[i] = reached_by(input, i + 1, count_online);
    return acks;
}

void kw_acks_locate(const struct kw_acks *acks, uint64_t *offset) {
    if (acks->written < *offset) *offset = acks->written;
}

unsigned kw_acks_count(const struct kw_acks *acks, uint64_t offset) {
    KW_ASSERT(offset > 0);
    unsigned count = 0;
    while (count < KW_DURABLE_MAX && acks->replicated[count] >= offset) count++;
    return count;
}

bool kw_acks_satisfy(const struct kw_acks *acks, uint64_t offset, struct kw_durability durability) {
    if (kw_acks_count(acks, offset) < durability.replicas) return false;
    return !durability.in_sync || acks->in_sync >= offset;
}
