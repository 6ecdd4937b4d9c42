/*
 * Pauses writes on all primaries, and has them fork.
 *
 * While all primaries are paused, nothing changes anywhere, so their forks see the same point in time. If no primary
 * has a key lock at that point, no cross-slot transaction is partly applied. A busy cluster is never in that state by
 * chance. Each node is therefore reserved first (docs/internals/module.md), which holds back new transactions while the
 * running ones finish.
 *
 * Pauses and reservations expire, in case this process dies. An attempt that outlasts its pause is repeated.
 *
 * A planned failover shares the node's pause, and would lose writes if it ended early. Only the module can rule that
 * out, so a node without it gets a short pause, which is left to expire.
 */
#include "cli/backup/pause.h"

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "cli/backup/shards.h"
#include "cli/connect/link.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

#define PAUSE   "KW.PAUSE 3000"
#define RESERVE "KW.RESERVE NODE 2 " /* the priority: after committed transactions and flushes, before all others */

enum { PAUSE_MS = 3000, SHORT_PAUSE_MS = 250, DRAIN_MS = 500, DRAIN_POLL_MS = 1, META_REPLY_MS = 1000 };

bool kw_backup_pause_can_fork(const char *info) {
    return kw_redis_reply_info_number(info, "rdb_bgsave_in_progress") == 0 &&
           kw_redis_reply_info_number(info, "aof_rewrite_in_progress") == 0 &&
           kw_redis_reply_info_number(info, "module_fork_in_progress") == 0;
}

static bool are_idle(struct kw_backup_shards *shards) {
    if (!kw_backup_shards_broadcast(shards, "INFO persistence modules")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        if (!kw_backup_pause_can_fork(kw_redis_reply_string(shards->at[i].reply)))
            return kw_backup_shards_postpone(shards, "a primary is running a background save or an AOF rewrite");
    }
    return true;
}

/* A node without the module has no locks, and rejects the command as unknown. */
static bool have_no_locks(struct kw_backup_shards *shards) {
    shards->obstacle = NULL;
    if (!kw_backup_shards_ask(shards, "KW.SLOTS 0")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        const redisReply *reply = shards->at[i].reply;
        if (kw_redis_reply_int(kw_redis_reply_at(reply, kw_redis_reply_len(reply) - 1), 0) >= KW_SLOT_COUNT)
            return kw_backup_shards_postpone(shards, "a transaction is parked (run `keyway-cli transactions list`)");
        if (kw_redis_reply_len(reply) > 0) return kw_backup_shards_postpone(shards, KW_BACKUP_UNFINISHED);
        if (reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "unknown command") == NULL)
            return kw_backup_shards_postpone(shards,
                                             "a primary rejects KW.SLOTS (it is busy, or the user lacks permission)");
    }
    return true;
}

/* A key family move may have started since the metadata was read. Its keys would be saved under both kinds of names. */
static bool have_settled_families(struct kw_backup_shards *shards) {
    if (!kw_backup_shards_ask(shards, "KW.FAMILIES 0")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        const redisReply *reply = shards->at[i].reply;
        if (kw_redis_reply_string(kw_redis_reply_at(reply, 2))[0] != '\0')
            return kw_backup_shards_postpone(shards, "the keys of a family are moving");
        if (reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "unknown command") == NULL)
            return kw_backup_shards_postpone(
                shards, "a primary rejects KW.FAMILIES (it is busy, or the user lacks permission)");
    }
    return true;
}

static bool drain_transactions(struct kw_backup_shards *shards) {
    uint64_t deadline_ms = kw_clock_ms() + DRAIN_MS;
    if (!kw_backup_shards_ask(shards, RESERVE "1000")) return false;
    while (!have_no_locks(shards)) {
        if (shards->obstacle == NULL || kw_clock_ms() >= deadline_ms) return false;
        kw_process_pause_ms(DRAIN_POLL_MS);
    }
    return true;
}

/* CLUSTER NODES does not show an atomic slot migration. */
static bool have_no_new_operation(struct kw_backup_shards *shards) {
    struct kw_cli_meta_link *meta = shards->cli->meta;
    unsigned limit_ms = meta->limit_ms;
    bool was_patient = meta->is_patient;
    meta->is_patient = false; /* clients are waiting */
    meta->limit_ms = META_REPLY_MS;
    const redisReply *ops = kw_cli_meta_call(meta, KW_CLI_META_LEADER, "OPS", NULL);
    meta->limit_ms = limit_ms;
    meta->is_patient = was_patient;
    return (ops != NULL && kw_redis_reply_len(ops) == 0) ||
           kw_backup_shards_postpone(shards, "a slot migration or failover may have started");
}

/* Adds the primaries' calls of CLIENT UNPAUSE to `sum`. A canceled failover sends it, and so may an operator. */
static bool count_unpauses(struct kw_backup_shards *shards, long long *sum) {
    if (!kw_backup_shards_broadcast(shards, "INFO commandstats")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        const char *stats =
            kw_redis_reply_info_find(kw_redis_reply_string(shards->at[i].reply), "cmdstat_client|unpause");
        if (stats != NULL) *sum += strtoll(stats + strcspn(stats, "0123456789"), NULL, 10);
    }
    return true;
}

/* If a primary lacks the module, sets `expiry_ms` to the length of its pause, which grows with `last_ms`. */
static bool pause_writes(struct kw_backup_shards *shards, uint64_t last_ms, unsigned *expiry_ms) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (!kw_backup_shards_ask(shards, PAUSE)) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        if (kw_redis_reply_int(shard->reply, 1) == 0)
            return kw_backup_shards_postpone(shards, "a primary is already paused");
        if (shard->reply->type != REDIS_REPLY_ERROR) continue;
        *expiry_ms = (unsigned)MIN(SHORT_PAUSE_MS + 2 * last_ms, PAUSE_MS);
        if (!kw_cli_link_succeeds(shard->node.link, error, sizeof(error), "CLIENT PAUSE %u WRITE", *expiry_ms))
            return kw_report_error("CLIENT PAUSE failed on node %s: %s", shard->node.name, error);
    }
    return true;
}

static bool fork_during_pause(struct kw_backup_shards *shards, struct kw_backup_pause *pause) {
    long long before = 0, after = 0;
    unsigned expiry_ms = 0;
    if (!count_unpauses(shards, &before)) return false;
    uint64_t began_ms = kw_clock_ms();
    bool good = pause_writes(shards, pause->held_ms, &expiry_ms) && are_idle(shards) &&
                kw_backup_shards_are_unchanged(shards) && have_settled_families(shards) &&
                (!pause->between_transactions || have_no_locks(shards)) && pause->fork(shards, pause->ctx) &&
                count_unpauses(shards, &after);
    if (good && after != before) good = kw_backup_shards_postpone(shards, "another client has ended the write pause");
    if (good && kw_clock_ms() - began_ms >= (expiry_ms > 0 ? expiry_ms : PAUSE_MS))
        good = kw_backup_shards_postpone(shards, "the write pause expired before all primaries had forked");
    good = good && have_no_new_operation(shards);
    (void)kw_backup_shards_ask(shards, "KW.PAUSE 0");
    pause->held_ms = kw_clock_ms() - began_ms;
    if (good) pause->held_ms = MAX(pause->held_ms, expiry_ms);
    return good;
}

bool kw_backup_pause_and_fork(struct kw_backup_shards *shards, struct kw_backup_pause *pause) {
    KW_ASSERT(shards->count > 0 && pause->fork != NULL);
    KW_ASSERT(!kw_cli_change_is_dry_run());
    sigset_t deferred, previous;
    if (!are_idle(shards)) return false;
    /* Ctrl-C must not leave the cluster paused. */
    (void)sigemptyset(&deferred);
    (void)sigaddset(&deferred, SIGINT);
    (void)sigaddset(&deferred, SIGTERM);
    (void)pthread_sigmask(SIG_BLOCK, &deferred, &previous);
    bool good = (!pause->between_transactions || drain_transactions(shards)) && fork_during_pause(shards, pause);
    if (pause->between_transactions) (void)kw_backup_shards_ask(shards, RESERVE "0");
    (void)pthread_sigmask(SIG_SETMASK, &previous, NULL);
    return good;
}
