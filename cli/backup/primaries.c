/*
 * The metadata service names the primaries. Their slots come from the nodes themselves, because the service learns of a
 * change by another tool only after a moment, and a wrong slot would lose keys.
 */
#include "cli/backup/primaries.h"

#include <signal.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/family.h"
#include "cluster/nodes/lock_module.h"
#include "cluster/redis_reply.h"

enum { FIRST_DELAY_MS = 100, LONGEST_DELAY_MS = 5000 };

static const char moving[] = "a slot migration or failover is in progress";
static const char unfinished[] = "a cross-slot transaction has not finished (that takes a running proxy)";

bool kw_backup_postpone(struct kw_backup_shards *shards, const char *obstacle) {
    KW_ASSERT(obstacle != NULL);
    shards->obstacle = obstacle;
    return false;
}

bool kw_backup_accepts(struct kw_backup_shards *shards, const char *error) {
    if (!kw_module_is_rejection(error)) return true;
    return kw_backup_postpone(shards,
                              kw_module_lacks_lease(error, strlen(error)) ? "a primary has no lease" : unfinished);
}

/* An attempt can delay clients, so the attempts become rarer. The first one may be long, and does not count. */
bool kw_backup_retry(struct kw_backup_shards *shards, bool (*attempt)(struct kw_backup_shards *shards, void *ctx),
                     void *ctx) {
    uint64_t deadline_ms = 0;
    const char *shown = NULL;
    for (unsigned delay_ms = FIRST_DELAY_MS;; delay_ms = delay_ms < LONGEST_DELAY_MS / 2 ? 2 * delay_ms : delay_ms) {
        shards->obstacle = NULL;
        if (attempt(shards, ctx)) return true;
        if (shards->obstacle == NULL) return false;
        if (deadline_ms == 0) deadline_ms = kw_clock_ms() + shards->timeout_s * 1000ULL;
        if (kw_clock_ms() >= deadline_ms) break;
        if (shards->obstacle != shown) kw_report_progress("Waiting, because %s.", shards->obstacle);
        shown = shards->obstacle;
        kw_process_pause_ms(delay_ms);
    }
    kw_report_error("Command '%s' timed out after %us, because %s. Check `keyway-cli status`, then run the command "
                    "again. To wait longer, pass --timeout.",
                    shards->cli->command, shards->timeout_s, shards->obstacle);
    shards->obstacle = NULL;
    return false;
}

/* ---- Commands */

bool kw_backup_ask(struct kw_backup_shards *shards, const char *command) {
    bool good = true;
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        (void)redisAppendCommand(shard->node.link, command);
        (void)kw_cli_link_flush(shard->node.link);
    }
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        freeReplyObject(shard->reply);
        shard->reply = NULL;
        if (redisGetReply(shard->node.link, (void **)&shard->reply) == REDIS_OK) continue;
        kw_report_error("Node %s did not respond to %s: %s", shard->node.name, command, shard->node.link->errstr);
        good = false;
    }
    for (size_t i = 0; good && i < shards->count; i++)
        good = kw_backup_accepts(shards, kw_redis_error(shards->at[i].reply, ""));
    return good;
}

bool kw_backup_broadcast(struct kw_backup_shards *shards, const char *command) {
    if (!kw_backup_ask(shards, command)) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        if (shard->reply->type != REDIS_REPLY_ERROR) continue;
        kw_report_error("%s failed on node %s: %s", command, shard->node.name, shard->reply->str);
        return false;
    }
    return true;
}

bool kw_backup_read_record(struct kw_cli_context *cli, const char *table, const char *key, struct kw_str *value) {
    redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_LEADER, "GET", table, key, NULL);
    kw_str_clear(value);
    kw_str_append_text(value, kw_redis_string(reply));
    return kw_cli_meta_succeeded(cli, reply);
}

/* ---- Slots */

/* Reads a node's own slots from its reply to CLUSTER NODES. Returns false if it is migrating a slot. */
static bool parse_slots(const redisReply *reply, struct kw_slot_set *slots) {
    bool is_settled = kw_cli_cluster_nodes_own_slots(kw_redis_string(reply), slots);
    if (strstr(kw_redis_error(reply, ""), "cluster support disabled") != NULL) memset(slots, 0xff, sizeof(*slots));
    return is_settled;
}

static bool read_slots(struct kw_backup_shards *shards) {
    struct kw_slot_set missing;
    unsigned owned = 0;
    memset(&missing, 0xff, sizeof(missing));
    if (!kw_backup_ask(shards, "CLUSTER NODES")) return false;
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        if (!parse_slots(shard->reply, &shard->slots)) return kw_backup_postpone(shards, moving);
        owned += kw_slot_set_count(&shard->slots);
        kw_slot_set_subtract(&missing, &shard->slots);
    }
    return (owned == KW_SLOT_COUNT && kw_slot_set_count(&missing) == 0) ||
           kw_backup_postpone(shards, "the primaries do not agree on one owner for every slot");
}

bool kw_backup_shards_are_unchanged(struct kw_backup_shards *shards) {
    if (!kw_backup_ask(shards, "CLUSTER NODES")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        struct kw_slot_set slots;
        if (!parse_slots(shard->reply, &slots) || memcmp(&slots, &shard->slots, sizeof(slots)) != 0)
            return kw_backup_postpone(shards, moving);
    }
    return true;
}

/* ---- Connections */

static bool has_no_operations(struct kw_backup_shards *shards) {
    struct kw_str change = {0};
    redisReply *ops = kw_cli_meta_query(shards->cli->meta, "OPS", shards->cli->command);
    bool good = ops != NULL && (kw_redis_len(ops) == 0 || kw_backup_postpone(shards, moving)) &&
                kw_backup_read_record(shards->cli, "families", KW_FAMILIES_CHANGE, &change) &&
                (change.len == 0 || kw_backup_postpone(shards, "the key families are being changed"));
    freeReplyObject(ops);
    kw_str_deinit(&change);
    return good;
}

bool kw_backup_shards_open(struct kw_backup_shards *shards) {
    struct kw_cli_context *cli = shards->cli;
    kw_backup_shards_close(shards);
    if (!has_no_operations(shards) || !kw_cli_cluster_read(&cli->cluster, cli->meta, cli->command)) return false;
    shards->at = kw_calloc(kw_redis_len(cli->cluster.shards) + 1, sizeof(*shards->at));
    KW_REDIS_FOREACH (description, cli->cluster.shards) {
        struct kw_backup_shard *shard = &shards->at[shards->count];
        if (kw_cli_shard_first_slot(description) == KW_SLOT_COUNT) continue;
        const char *address = kw_redis_map_string(description, "address");
        if (kw_cli_redis_node_open_at(&shard->node, address, &cli->login, KW_BACKUP_REPLY_MS) != 0) return false;
        shard->description = description;
        shards->count++;
    }
    return read_slots(shards);
}

void kw_backup_shards_close(struct kw_backup_shards *shards) {
    for (size_t i = 0; i < shards->count; i++) {
        kw_cli_redis_node_close(&shards->at[i].node);
        freeReplyObject(shards->at[i].reply);
    }
    kw_free(shards->at);
    shards->at = NULL;
    shards->count = 0;
}

/* ---- Pausing */

/*
 * While all primaries are paused, nothing changes anywhere, so their forks see the same point in time. If no primary
 * has a key lock at that point, no cross-slot transaction is partly applied. A busy cluster is never in that state by
 * chance. Each node is therefore reserved first (docs/internals/module.md), which holds back new transactions while the
 * running ones finish.
 *
 * Pauses and reservations expire, in case this process dies. An attempt that outlasts its pause is repeated.
 */

#define PAUSE   "CLIENT PAUSE 3000 WRITE"
#define RESERVE "KW.RESERVE NODE 2 " /* the priority: after committed transactions and flushes, before all others */

enum { PAUSE_MS = 3000, DRAIN_MS = 500, DRAIN_POLL_MS = 1, META_REPLY_MS = 1000 };

bool kw_backup_node_is_idle(const char *info) {
    return kw_redis_info_number(info, "rdb_bgsave_in_progress") == 0 &&
           kw_redis_info_number(info, "aof_rewrite_in_progress") == 0 &&
           kw_redis_info_number(info, "module_fork_in_progress") == 0;
}

static bool are_idle(struct kw_backup_shards *shards) {
    if (!kw_backup_broadcast(shards, "INFO persistence modules")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        if (!kw_backup_node_is_idle(kw_redis_string(shards->at[i].reply)))
            return kw_backup_postpone(shards, "a primary is running a background save or an AOF rewrite");
    }
    return true;
}

/* A node without the module has no locks, and rejects the command as unknown. */
static bool have_no_locks(struct kw_backup_shards *shards) {
    shards->obstacle = NULL;
    if (!kw_backup_ask(shards, "KW.SLOTS 0")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        const redisReply *reply = shards->at[i].reply;
        if (kw_redis_int(kw_redis_at(reply, kw_redis_len(reply) - 1), 0) >= KW_SLOT_COUNT)
            return kw_backup_postpone(shards, "a transaction is parked (run `keyway-cli transactions list`)");
        if (kw_redis_len(reply) > 0) return kw_backup_postpone(shards, unfinished);
        if (reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "unknown command") == NULL)
            return kw_backup_postpone(shards, "a primary rejects KW.SLOTS (it is busy, or the user lacks permission)");
    }
    return true;
}

/* A key family move may have started since the metadata was read. Its keys would be saved under both kinds of names. */
static bool have_settled_families(struct kw_backup_shards *shards) {
    if (!kw_backup_ask(shards, "KW.FAMILIES 0")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        const redisReply *reply = shards->at[i].reply;
        if (kw_redis_len(reply) > 1 && !kw_redis_int(kw_redis_at(reply, 1), 0))
            return kw_backup_postpone(shards, "the keys of a family are moving");
        if (reply->type == REDIS_REPLY_ERROR && strstr(reply->str, "unknown command") == NULL)
            return kw_backup_postpone(shards,
                                      "a primary rejects KW.FAMILIES (it is busy, or the user lacks permission)");
    }
    return true;
}

static bool drain_transactions(struct kw_backup_shards *shards) {
    uint64_t deadline_ms = kw_clock_ms() + DRAIN_MS;
    if (!kw_backup_ask(shards, RESERVE "1000")) return false;
    while (!have_no_locks(shards)) {
        if (shards->obstacle == NULL || kw_clock_ms() >= deadline_ms) return false;
        kw_process_pause_ms(DRAIN_POLL_MS);
    }
    return true;
}

/* A planned failover also pauses its primary, and would lose writes if that pause ended early. */
static bool may_unpause(struct kw_cli_meta_link *meta) {
    unsigned limit_ms = meta->limit_ms;
    meta->limit_ms = META_REPLY_MS;
    redisReply *ops = kw_cli_meta_call(meta, KW_CLI_META_LEADER, "OPS", NULL);
    meta->limit_ms = limit_ms;
    bool none = ops != NULL && kw_redis_len(ops) == 0;
    freeReplyObject(ops);
    return none;
}

static bool fork_during_pause(struct kw_backup_shards *shards, struct kw_backup_pause *pause) {
    uint64_t began_ms = kw_clock_ms();
    bool good = kw_backup_broadcast(shards, PAUSE) && are_idle(shards) && kw_backup_shards_are_unchanged(shards) &&
                have_settled_families(shards) && (!pause->between_transactions || have_no_locks(shards)) &&
                pause->fork(shards, pause->ctx);
    if (good && kw_clock_ms() - began_ms >= PAUSE_MS)
        good = kw_backup_postpone(shards, "the primaries took more than 3 seconds to fork");
    if (may_unpause(shards->cli->meta))
        (void)kw_backup_ask(shards, "CLIENT UNPAUSE");
    else if (good)
        good = kw_backup_postpone(shards, "a slot migration or failover may have started");
    pause->held_ms = kw_clock_ms() - began_ms;
    return good;
}

bool kw_backup_pause_and_fork(struct kw_backup_shards *shards, struct kw_backup_pause *pause) {
    KW_ASSERT(shards->count > 0 && pause->fork != NULL);
    KW_ASSERT(!kw_cli_is_dry_run());
    sigset_t deferred, previous;
    if (!are_idle(shards)) return false;
    /* Ctrl-C must not leave the cluster paused. */
    (void)sigemptyset(&deferred);
    (void)sigaddset(&deferred, SIGINT);
    (void)sigaddset(&deferred, SIGTERM);
    (void)pthread_sigmask(SIG_BLOCK, &deferred, &previous);
    bool good = (!pause->between_transactions || drain_transactions(shards)) && fork_during_pause(shards, pause);
    if (pause->between_transactions) (void)kw_backup_ask(shards, RESERVE "0");
    (void)pthread_sigmask(SIG_SETMASK, &previous, NULL);
    return good;
}
