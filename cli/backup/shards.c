/*
 * The metadata service names the primaries. Their slots come from the nodes themselves, because the service learns of a
 * change by another tool only after a moment, and a wrong slot would lose keys.
 */
#include "cli/backup/shards.h"

#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/backup/record.h"
#include "cli/connect/link.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/families.h"
#include "cluster/node_error.h"
#include "cluster/node_list.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { FIRST_DELAY_MS = 100, LONGEST_DELAY_MS = 5000 };

static const char moving[] = "a slot migration or failover is in progress";
/* The module rejects an EXEC by adding an argument. */
static const char rejected_exec[] =
    "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";

bool kw_backup_shards_postpone(struct kw_backup_shards *shards, const char *obstacle) {
    KW_ASSERT(obstacle != NULL);
    shards->obstacle = obstacle;
    return false;
}

static bool is_redirection(const char *error) {
    unsigned flags = kw_node_error_find_text(error)->flags;
    return flags & KW_NODE_ERROR_RETRY && !(flags & KW_NODE_ERROR_STALLED);
}

/* A primary without a lease drops its slots, so the server itself can reject a command with CLUSTERDOWN. */
bool kw_backup_shards_accept(struct kw_backup_shards *shards, const char *error) {
    if (kw_starts_with(error, strlen(error), "CLUSTERDOWN "))
        return kw_backup_shards_postpone(shards, "a primary is not serving its slots");
    if (shards->is_live && is_redirection(error)) return kw_backup_shards_postpone(shards, moving);
    if (strcmp(error, rejected_exec) == 0) return kw_backup_shards_postpone(shards, KW_BACKUP_UNFINISHED);
    if (!kw_module_is_rejection(error)) return true;
    return kw_backup_shards_postpone(shards, kw_module_lacks_lease(error, strlen(error)) ? "a primary has no lease"
                                                                                         : KW_BACKUP_UNFINISHED);
}

/* An attempt can delay clients, so the attempts become rarer. The first one may be long, and does not count. */
bool kw_backup_shards_retry(struct kw_backup_shards *shards,
                            bool (*attempt)(struct kw_backup_shards *shards, void *ctx), void *ctx) {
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

bool kw_backup_shards_ask(struct kw_backup_shards *shards, const char *command) {
    bool good = true;
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        (void)redisAppendCommand(shard->node.link, command);
        (void)kw_cli_link_flush(shard->node.link);
    }
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        freeReplyObject(shard->reply);
        shard->reply = kw_cli_link_reply(shard->node.link);
        if (shard->reply != NULL) continue;
        kw_report_error("Node %s did not respond to %s: %s", shard->node.name, command, shard->node.link->errstr);
        good = false;
    }
    for (size_t i = 0; good && i < shards->count; i++)
        good = kw_backup_shards_accept(shards, kw_redis_reply_error(shards->at[i].reply, ""));
    return good;
}

bool kw_backup_shards_broadcast(struct kw_backup_shards *shards, const char *command) {
    if (!kw_backup_shards_ask(shards, command)) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        if (shard->reply->type != REDIS_REPLY_ERROR) continue;
        return kw_report_error("%s failed on node %s: %s", command, shard->node.name, shard->reply->str);
    }
    return true;
}

/* ---- Slots */

static bool read_slots(struct kw_backup_shards *shards) {
    struct kw_slot_set missing;
    unsigned owned = 0;
    memset(&missing, 0xff, sizeof(missing));
    if (!kw_backup_shards_ask(shards, "CLUSTER NODES")) return false;
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        /* Waiting does not fix a denied command. The repetition reports it, with advice. */
        bool denied =
            kw_redis_reply_is_error(shard->reply, "NOAUTH") || kw_redis_reply_is_error(shard->reply, "NOPERM");
        if (denied && kw_cli_redis_node_text(&shard->node, "CLUSTER NODES") == NULL) return false;
        if (!kw_node_list_read_stable(kw_arg_of(kw_redis_reply_string(shard->reply)), &shard->slots))
            return kw_backup_shards_postpone(shards, moving);
        for (unsigned slot = 0; slot < KW_SLOT_COUNT; slot++) {
            if (kw_slot_set_has(&shard->slots, slot)) shards->owners[slot] = (uint16_t)(shard - shards->at);
        }
        owned += kw_slot_set_count(&shard->slots);
        kw_slot_set_subtract(&missing, &shard->slots);
    }
    return (owned == KW_SLOT_COUNT && kw_slot_set_count(&missing) == 0) ||
           kw_backup_shards_postpone(shards, "the primaries do not agree on one owner for every slot");
}

bool kw_backup_shards_are_unchanged(struct kw_backup_shards *shards) {
    if (!kw_backup_shards_ask(shards, "CLUSTER NODES")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        struct kw_slot_set slots;
        if (!kw_node_list_read_stable(kw_arg_of(kw_redis_reply_string(shard->reply)), &slots) ||
            memcmp(&slots, &shard->slots, sizeof(slots)) != 0)
            return kw_backup_shards_postpone(shards, moving);
    }
    return true;
}

/* ---- Connections */

static bool has_no_operations(struct kw_backup_shards *shards) {
    const redisReply *ops = kw_cli_meta_query(shards->cli->meta, "OPS", shards->cli->command);
    if (ops == NULL) return false;
    if (kw_redis_reply_len(ops) > 0) return kw_backup_shards_postpone(shards, moving);
    const char *change = kw_backup_record_read(shards->cli, "families", KW_FAMILIES_CHANGE);
    return change != NULL &&
           (change[0] == '\0' || kw_backup_shards_postpone(shards, "the key families are being changed"));
}

bool kw_backup_shards_open(struct kw_backup_shards *shards) {
    struct kw_cli_context *cli = shards->cli;
    kw_backup_shards_close(shards);
    if (!has_no_operations(shards) || !kw_cli_cluster_read(&cli->cluster, cli->meta, cli->command)) return false;
    shards->at = kw_calloc(kw_redis_reply_len(cli->cluster.shards) + 1, sizeof(*shards->at));
    KW_REDIS_REPLY_FOREACH (description, cli->cluster.shards) {
        struct kw_backup_shard *shard = &shards->at[shards->count];
        if (kw_cli_cluster_shard_first_slot(description) == KW_SLOT_COUNT) continue;
        const char *address = kw_redis_reply_map_string(description, "address");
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
