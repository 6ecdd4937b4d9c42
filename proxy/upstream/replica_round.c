/* Chooses the arguments of WAIT, and passes the replies and the proxy's view of the shard to cluster/failover/acks.c.
 */
#include "proxy/upstream/replica_round.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/str.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

enum {
    ROUND_MS = 200,
    LAGGING_ROUND_MS = 20, /* the leader may remove or cover the replica at any time, which WAIT does not notice */
    POLL_GROWTH = 2,
    FEW_REPLICAS = 8,
};

/* The payload is what FUNCTION DUMP returns on Redis 7.0 without functions: the RDB version and a checksum. */
static const char barrier[] =
    "*3\r\n$8\r\nFUNCTION\r\n$7\r\nRESTORE\r\n$10\r\n\x0a\x00\x5d\x9b\x5c\x40\x0f\x7f\xa2\xda\r\n";

void kw_replica_round_append_barrier(struct kw_str *frame) {
    kw_str_append(frame, barrier, sizeof(barrier) - 1);
}

unsigned kw_replica_round_count_awaited(const struct kw_node *node) {
    unsigned count = 0;
    for (unsigned i = 0; i < node->replica_count; i++)
        count += kw_acks_is_awaited(node->replicas[i]->sync, node->replicas[i]->failed);
    return count;
}

/* ---- Sending */

static int send_wait(struct kw_link *link, const struct kw_replica_round_request *request, unsigned replicas,
                     unsigned limit_ms) {
    struct kw_str frame = {0};
    if (request->needs_barrier) kw_replica_round_append_barrier(&frame);
    kw_resp_command(&frame, "WAIT %u %u", replicas, limit_ms);
    int err = kw_link_send_internal(link, request->count, frame.data, frame.len);
    kw_str_deinit(&frame);
    if (err) return err;
    link->tail->attempt.skip = request->needs_barrier;
    link->tail->internal.context = request->context;
    return 0;
}

int kw_replica_round_send(struct kw_replica_round *round, struct kw_link *link,
                          const struct kw_replica_round_request *request) {
    struct kw_durability durability = request->durability;
    unsigned members = durability.in_sync ? kw_replica_round_count_awaited(link->node) : 0;
    bool lags = round->is_repeated || link->node->acks.lags;
    unsigned limit_ms = lags ? LAGGING_ROUND_MS : ROUND_MS;
    round->wanted = MAX(members, durability.replicas);
    round->reads_lease = durability.in_sync && (lags || members == 0);

    /* The same WAIT would return at once again. One that blocks makes the replicas report their offsets. */
    if (round->is_repeated && round->wanted <= round->count) {
        round->wanted = round->count + 1;
        round->poll_ms = round->poll_ms ? MIN(round->poll_ms * POLL_GROWTH, limit_ms) : 1;
        limit_ms = round->poll_ms;
    }
    round->is_repeated = true;

    int err = send_wait(link, request, round->wanted, limit_ms);
    if (!err)
        err = kw_internal_request_send(link, request->status,
                                       round->reads_lease ? "INFO replication keyway" : "INFO replication");
    if (!err) link->tail->internal.context = request->context;
    return err;
}

/* ---- Replies */

bool kw_replica_round_take_count(struct kw_replica_round *round, struct kw_link *link, const struct kw_request *wait,
                                 const char *text, size_t len) {
    bool is_count = text[0] == ':';
    round->count = is_count ? (unsigned)kw_arg_digits(text + 1, text + len) : 0;
    round->count_is_valid = !wait->attempt.has_queue_error;
    link->node->acks.lags = round->count < round->wanted;
    link->confirm.demoted |= kw_starts_with(text, len, "-UNBLOCKED force unblock");

    /* A CLIENT UNBLOCK for the link's blocking command may arrive late. That is like a timeout without any replica. */
    return is_count || kw_starts_with(text, len, "-UNBLOCKED client unblocked");
}

static struct kw_acks read_acks(const struct kw_replica_round *round, const struct kw_node *node, struct kw_arg text,
                                const struct kw_node_info *info) {
    struct kw_acks_replica few[FEW_REPLICAS];
    unsigned count = node->replica_count;
    struct kw_acks_replica *replicas = count <= FEW_REPLICAS ? few : kw_calloc(count, sizeof(*replicas));
    for (unsigned i = 0; i < count; i++) {
        const struct kw_node *replica = node->replicas[i];
        replicas[i] = (struct kw_acks_replica){.host = replica->host,
                                               .port = replica->port,
                                               .sync = replica->sync,
                                               .failed = replica->failed,
                                               .identified_until_us = replica->acks.identified_until_us};
    }

    struct kw_acks acks = kw_acks_read(&(struct kw_acks_input){
        .now_us = kw_worker_now_us(node->worker),
        .info = text,
        .stream_offset = info->stream_offset > 0 ? (uint64_t)info->stream_offset : 0,
        .has_lease_section = round->reads_lease,
        .owns_keys = node->serves_slots || node->imports,
        .is_suspect = node->failed || node->history.role != KW_HISTORY_PRIMARY,
        .count = round->count,
        .count_is_valid = round->count_is_valid,
        .replicas = replicas,
        .replica_count = count,
    });

    for (unsigned i = 0; i < count; i++) node->replicas[i]->acks.identified_until_us = replicas[i].identified_until_us;
    if (replicas != few) kw_free(replicas);
    return acks;
}

enum kw_replica_round_status kw_replica_round_take_status(const struct kw_replica_round *round, struct kw_link *link,
                                                          const struct kw_request *info, struct kw_acks *acks) {
    struct kw_node_info parsed;
    char *text = kw_request_copy_reply(info);
    enum kw_replica_round_status status = KW_ROUND_VALID;
    if (!kw_node_info_parse(&parsed, text, info->reply.bytes)) {
        status = KW_ROUND_UNREADABLE;
    } else if (!kw_node_history_verify(link, &parsed)) {
        status = KW_ROUND_DEMOTED;
    } else {
        *acks = read_acks(round, link->node, (struct kw_arg){text, info->reply.bytes}, &parsed);
    }
    kw_free(text);
    return status;
}
