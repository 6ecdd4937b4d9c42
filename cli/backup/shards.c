/*
 * The metadata service names the primaries. Their slots come from the nodes themselves, because the service learns of a
 * change by another tool only after a moment, and a wrong slot would lose keys.
 */
#include "cli/backup/shards.h"

#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/clock.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/family.h"
#include "cluster/redis_reply.h"

enum { FIRST_DELAY_MS = 100, LONGEST_DELAY_MS = 5000, FIELDS_BEFORE_SLOTS = 8 };

static const char moving[] = "a slot migration or failover is in progress";

bool kw_backup_postpone(struct kw_backup_shards *shards, const char *obstacle) {
    shards->obstacle = obstacle;
    return false;
}

/* An attempt can delay clients, so the attempts become rarer. */
bool kw_backup_retry(struct kw_backup_shards *shards, bool (*attempt)(struct kw_backup_shards *shards, void *ctx),
                     void *ctx) {
    uint64_t deadline_ms = kw_clock_ms() + shards->timeout_s * 1000ULL;
    const char *shown = NULL;
    for (unsigned delay_ms = FIRST_DELAY_MS;; delay_ms = delay_ms < LONGEST_DELAY_MS / 2 ? 2 * delay_ms : delay_ms) {
        shards->obstacle = NULL;
        if (attempt(shards, ctx)) return true;
        if (shards->obstacle == NULL) return false;
        if (kw_clock_ms() >= deadline_ms) break;
        if (shards->obstacle != shown) kw_report_progress("Waiting, because %s.", shards->obstacle);
        shown = shards->obstacle;
        kw_process_pause_ms(delay_ms);
    }
    kw_report_error("Command '%s' timed out after %us, because %s. Check `keyway-cli status`, then run the command "
                    "again. To wait longer, pass --timeout.",
                    shards->cli->command, shards->timeout_s, shards->obstacle);
    return false;
}

/* ---- Commands */

bool kw_backup_ask(struct kw_backup_shards *shards, const char *command) {
    bool good = true;
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        (void)redisAppendCommand(shard->node.link, command);
        for (int done = 0; !done && redisBufferWrite(shard->node.link, &done) == REDIS_OK;) continue;
    }
    for (struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        freeReplyObject(shard->reply);
        shard->reply = NULL;
        if (redisGetReply(shard->node.link, (void **)&shard->reply) == REDIS_OK) continue;
        kw_report_error("Node %s did not respond to %s: %s", shard->node.name, command, shard->node.link->errstr);
        good = false;
    }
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
    if (reply == NULL) {
        (void)kw_cli_meta_failed(cli->meta, cli->command);
        return false;
    }
    freeReplyObject(reply);
    return true;
}

/* ---- Slots */

/* Reads a node's own slots from its reply to CLUSTER NODES. Returns false if it is migrating a slot. */
static bool parse_slots(const redisReply *reply, struct kw_slot_set *slots) {
    *slots = (struct kw_slot_set){0};
    if (strstr(kw_redis_error(reply, ""), "cluster support disabled") != NULL) memset(slots, 0xff, sizeof(*slots));
    for (struct kw_arg text = kw_arg_of(kw_redis_string(reply)); text.len > 0;) {
        struct kw_arg line = kw_arg_cut(&text, '\n');
        if (memmem(line.data, line.len, " myself,master", strlen(" myself,master")) == NULL) continue;
        for (unsigned i = 0; line.len > 0; i++) {
            struct kw_slot_set range = {0};
            struct kw_arg field = kw_arg_cut(&line, ' ');
            if (i < FIELDS_BEFORE_SLOTS) continue;
            if (kw_slot_set_parse(&range, field.data, field.data + field.len) == NULL) return false;
            for (size_t word = 0; word < KW_ARRAY_LEN(range.bits); word++) slots->bits[word] |= range.bits[word];
        }
    }
    return true;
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
