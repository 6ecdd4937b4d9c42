/*
 * Each segment of the backup takes four steps:
 *
 *   1. Select the keys whose names match.
 *   2. Ask the primaries which of them exist. A dry run stops here.
 *   3. Build a hidden copy of each key in that key's slot, with short commands. The copies have a TTL, so those of an
 *      interrupted run disappear by themselves. A small key that does not exist is simply created instead.
 *   4. Rename each complete copy with a script, which checks again whether the key exists.
 *
 * A long lock, a slot migration, a planned failover or a change of the key families repeats steps 2 to 4, but only for
 * the keys that are still pending. Replacing a key twice would lose the writes that it has received in between.
 */
#include "cli/backup/live_restore.h"

#include <stdio.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/glob.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "cli/backup/key_names.h"
#include "cli/backup/restore_key.h"
#include "cli/connect/link.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"
#include "cluster/slot.h"
#include "lua/scripts/embedded.h"

#define COPY_LOST  "a node has evicted or lost a partly restored key (check its free memory)"
#define UNFINISHED "Each key is either fully restored or unchanged."

enum { PIPELINE_KEYS = 128, LISTED_KEYS = 20, NAME_SHOWN_BYTES = 100, REPLICA_LAG_BYTES = 32 * 1024 * 1024 };
enum { REPLICATION_ID_SIZE = 41 };
enum { QUICK_ATTEMPTS = 1000, QUICK_DELAY_MS = 1 };
enum { RESERVE_EVERY = 20, RESERVE_MS = 10, RESERVE_PRIORITY = 1 /* older than any transaction */ };

enum outcome { PENDING, CREATED, REPLACED, EXISTING, EXPIRED, INVALID, OUTCOMES };

static const struct {
    const char *name;   /* in JSON, and in the replies of lua/scripts/restore/publish.lua */
    const char *action; /* in the list of keys */
    const char *reason; /* why such keys are skipped */
} outcomes[OUTCOMES] = {
    [PENDING] = {"pending", NULL, NULL},
    [CREATED] = {"created", "create", NULL},
    [REPLACED] = {"replaced", "replace", NULL},
    [EXISTING] = {"existing", "skip",
                  "that the cluster already has. Pass --replace to overwrite, or --prefix to keep both"},
    [EXPIRED] = {"expired", "skip", "whose TTL has expired"},
    [INVALID] = {"invalid", "skip", "whose name is reserved, or is rejected by a key family. Pass another --prefix"},
};

struct key {
    uint64_t value_at;  /* identifies it within its segment */
    int64_t expires_ms; /* by its own TTL; 0 if it has none */
    uint64_t gone_ms;   /* by that TTL or those of its fields; UINT64_MAX if it stays */
    unsigned database;
    struct kw_str name;         /* owned; the application's, with the prefix */
    struct kw_str stored, copy; /* owned; the names on the node */
    struct kw_str command;      /* owned; until the node has accepted it */
    unsigned slot;
    bool is_simple; /* one command can create it */
    bool is_direct; /* it is also missing, so it gets no copy in this attempt */
    enum outcome outcome;
    char replication_id[REPLICATION_ID_SIZE]; /* the node's, before the first part; empty if there are no parts */
};

struct restore {
    const struct kw_live_restore_options *options;
    struct kw_archive archive;
    struct kw_key_names names;
    struct kw_backup_shards shards;
    bool must_reconnect;
    size_t unconfirmed_bytes; /* sent since the replicas last caught up */
    char id[17];              /* keeps the copies of concurrent runs apart */

    /* The current segment. */
    struct kw_archive_cursor start;
    struct key *keys; /* owned */
    size_t key_count, key_capacity;
    bool has_copies;
    size_t next_key; /* while the copies are built */

    unsigned long long matched, totals[OUTCOMES];
};

/* ---- Selecting keys */

static bool is_selected(const struct kw_live_restore_options *options, unsigned database, struct kw_arg name) {
    if (options->has_database && database != options->database) return false;
    if (strcmp(options->pattern, "*") == 0) return true; /* as in KEYS, this includes the empty name */
    return kw_glob_match(options->pattern, strlen(options->pattern), name.data, name.len, false);
}

static bool has_expired(const struct key *key) {
    return key->gone_ms <= kw_clock_wall_us() / 1000;
}

static bool select_entry(void *ctx, struct kw_rdb *rdb) {
    struct restore *restore = ctx;
    const struct kw_rdb_entry *entry = &rdb->entry;
    if (entry->type == NULL) return kw_key_names_read_library(&restore->names, &entry->name);

    unsigned database = 0;
    struct kw_arg stored = {entry->name.data, entry->name.len};
    struct kw_arg name = kw_key_names_from_backup(&restore->names, stored, &database);
    if (name.data == NULL || !is_selected(restore->options, database, name)) return true;

    if (restore->key_count == restore->key_capacity) {
        restore->key_capacity = 2 * restore->key_capacity + PIPELINE_KEYS;
        restore->keys = kw_realloc(restore->keys, restore->key_capacity * sizeof(*restore->keys));
    }
    struct key *key = &restore->keys[restore->key_count++];
    *key = (struct key){.value_at = entry->value_at,
                        .expires_ms = entry->expires_ms,
                        .gone_ms = kw_restore_key_expiry_ms(rdb),
                        .database = database,
                        .is_simple = kw_restore_key_is_simple(entry)};
    if (restore->options->prefix != NULL) kw_str_append_text(&key->name, restore->options->prefix);
    kw_str_append(&key->name, name.data, name.len);
    if (has_expired(key)) key->outcome = EXPIRED;
    return true;
}

/* Sets the names and slots of the pending keys, by the current key families. */
static void place_keys(struct restore *restore) {
    for (size_t i = 0; i < restore->key_count; i++) {
        struct key *key = &restore->keys[i];
        if (key->outcome != PENDING) continue;
        struct kw_arg name = {key->name.data, key->name.len};
        if (!kw_key_names_to_cluster(&restore->names, key->database, name, &key->stored)) {
            key->outcome = INVALID;
            continue;
        }
        key->slot = kw_slot_of_key(key->stored.data, key->stored.len);
        kw_str_clear(&key->copy);
        kw_str_printf(&key->copy, "keyway:{%.*s}restore:%s:%llu", KW_SLOT_TAG_LEN, kw_slot_tag(key->slot), restore->id,
                      restore->matched + i);
    }
}

/* ---- Replies */

enum verdict {
    ACCEPTED,
    REJECTED, /* it has not run, and the obstacle says why */
    STOPPED,  /* an error was reported, or the attempt was postponed */
};

static const struct kw_cli_redis_node *node_of(const struct restore *restore, const struct key *key) {
    return &restore->shards.at[restore->shards.owners[key->slot]].node;
}

/* `reply` is NULL if the connection was lost. */
static enum verdict judge_reply(struct restore *restore, const struct key *key, const redisReply *reply) {
    const struct kw_cli_redis_node *node = node_of(restore, key);
    if (reply != NULL && reply->type != REDIS_REPLY_ERROR) return ACCEPTED;
    if (key->is_direct && kw_redis_reply_is_error(reply, "BUSYKEY")) return ACCEPTED;
    restore->shards.obstacle = NULL;
    if (reply == NULL)
        return KW_FAIL(STOPPED, "Lost the connection to node %s: %s.", node->name, kw_cli_link_failure(node->link));

    if (strcmp(reply->str, "ERR no such key") == 0) {
        kw_backup_shards_postpone(&restore->shards, COPY_LOST);
        return STOPPED;
    }
    if (!kw_backup_shards_accept(&restore->shards, reply->str)) return REJECTED;

    struct kw_str name = {0};
    kw_cli_naming_shorten(&name, key->name.data, key->name.len, NAME_SHOWN_BYTES);
    kw_report_key_error("Cannot restore '%s' on node %s: %s", name.len > 0 ? name.data : "", node->name, reply->str);
    kw_str_deinit(&name);
    return STOPPED;
}

/*
 * Cross-slot transactions lock a busy slot briefly, but can follow each other without a gap. After some rejections, a
 * short reservation therefore holds back the next ones.
 */
static void pause_after_rejection(struct restore *restore, const struct key *key, unsigned attempt) {
    if (attempt % RESERVE_EVERY == 0) {
        redisContext *link = node_of(restore, key)->link;
        freeReplyObject(kw_cli_link_command(link, "KW.RESERVE %u %d %d", key->slot, RESERVE_PRIORITY, RESERVE_MS));
    }
    kw_process_pause_ms(QUICK_DELAY_MS);
}

/* ---- Rounds, which send at most one command for each pending key */

struct round {
    void (*write)(const struct restore *restore, const struct key *key, struct kw_str *command);
    enum outcome (*read)(const struct restore *restore, struct key *key, const redisReply *reply); /* or NULL */
};

/* Sends the keys' commands, and removes those that are accepted. Sets `*rejected` to one of the other keys. */
static bool run_pipeline(struct restore *restore, const struct round *round, struct key *keys, size_t count,
                         const struct key **rejected) {
    for (const struct key *key = keys; key < keys + count; key++) {
        if (key->command.len == 0) continue;
        (void)redisAppendFormattedCommand(node_of(restore, key)->link, key->command.data, key->command.len);
    }
    for (struct key *key = keys; key < keys + count; key++) {
        if (key->command.len == 0) continue;
        redisReply *reply = kw_cli_link_reply(node_of(restore, key)->link);
        enum verdict verdict = judge_reply(restore, key, reply);
        if (verdict == ACCEPTED) {
            kw_str_deinit(&key->command);
            if (round->read != NULL) key->outcome = round->read(restore, key, reply);
        }
        freeReplyObject(reply);
        if (verdict == REJECTED) *rejected = key;
        if (verdict == STOPPED) return false;
    }
    return true;
}

static bool run_until_accepted(struct restore *restore, const struct round *round, struct key *keys, size_t count) {
    for (struct key *key = keys; round->write != NULL && key < keys + count; key++) {
        kw_str_deinit(&key->command);
        if (key->outcome == PENDING) round->write(restore, key, &key->command);
    }
    for (unsigned attempt = 1; attempt <= QUICK_ATTEMPTS; attempt++) {
        const struct key *rejected = NULL;
        restore->shards.obstacle = NULL;
        if (!run_pipeline(restore, round, keys, count, &rejected)) return false;
        if (rejected == NULL) return true;
        pause_after_rejection(restore, rejected, attempt);
    }
    return false;
}

/*
 * Without `write`, sends the commands that the keys already have. Returns false after reporting an error or postponing
 * the attempt.
 */
static bool run_round(struct restore *restore, struct round round) {
    for (size_t first = 0; first < restore->key_count; first += PIPELINE_KEYS) {
        size_t count = restore->key_count - first;
        if (count > PIPELINE_KEYS) count = PIPELINE_KEYS;
        if (!run_until_accepted(restore, &round, restore->keys + first, count)) return false;
    }
    return true;
}

static void write_exists(const struct restore *restore KW_UNUSED, const struct key *key, struct kw_str *command) {
    kw_resp_command(command, "EXISTS %.*s", KW_ARG(key->stored));
}

static enum outcome read_exists(const struct restore *restore, struct key *key, const redisReply *reply) {
    bool exists = kw_redis_reply_int(reply, 0) > 0;
    key->is_direct = key->is_simple && !exists;
    if (exists && !restore->options->replace) return EXISTING;
    if (!kw_cli_change_is_dry_run()) return PENDING;
    return exists ? REPLACED : CREATED;
}

/* A client may have created the key since the check. Replacing it then takes another attempt, with a copy. */
static enum outcome read_built(const struct restore *restore, struct key *key, const redisReply *reply) {
    if (!key->is_direct) return PENDING;
    if (reply->type == REDIS_REPLY_ERROR) return restore->options->replace ? PENDING : EXISTING;
    return has_expired(key) ? EXPIRED : CREATED;
}

static void write_publish(const struct restore *restore, const struct key *key, struct kw_str *command) {
    if (key->is_direct) return;
    kw_resp_command(command, "EVAL %s 2 %.*s %.*s %llu %d %s", kw_lua_restore_publish, KW_ARG(key->copy),
                    KW_ARG(key->stored), (unsigned long long)key->expires_ms, restore->options->replace,
                    key->replication_id);
}

static enum outcome read_publish(const struct restore *restore KW_UNUSED, struct key *key, const redisReply *reply) {
    for (enum outcome outcome = CREATED; outcome < OUTCOMES; outcome++) {
        if (strcmp(kw_redis_reply_string(reply), outcomes[outcome].name) == 0) return outcome;
    }
    /* The copy is gone. Either it was lost, or it was a hash whose last field has just expired. */
    return has_expired(key) ? EXPIRED : PENDING;
}

static void write_discard(const struct restore *restore KW_UNUSED, const struct key *key, struct kw_str *command) {
    kw_resp_command(command, "UNLINK %.*s", KW_ARG(key->copy));
}

/* ---- Building the copies */

static bool wait_for_replicas(struct kw_backup_shards *shards) {
    bool good = true;
    for (size_t i = 0; good && i < shards->count; i++) {
        struct kw_restore_sender sender = {.shards = shards, .node = &shards->at[i].node};
        good = kw_restore_sender_confirm(&sender);
        kw_restore_sender_deinit(&sender);
    }
    return good;
}

/* A replica that falls too far behind is disconnected, and needs a full synchronization. */
static bool pace(struct restore *restore, size_t bytes) {
    restore->unconfirmed_bytes += bytes;
    if (restore->unconfirmed_bytes < REPLICA_LAG_BYTES) return true;
    restore->unconfirmed_bytes = 0;
    return wait_for_replicas(&restore->shards);
}

/* Reads the replies to a part. The first error decides, because it makes the node discard the transaction. */
static enum verdict read_part(struct restore *restore, const struct key *key, unsigned count) {
    enum verdict verdict = ACCEPTED;
    for (unsigned i = 0; i < count && verdict != STOPPED; i++) {
        redisReply *reply = kw_cli_link_reply(node_of(restore, key)->link);
        if (verdict == ACCEPTED) verdict = judge_reply(restore, key, reply);
        /* EXEC has run. Repeating it after any error could add the elements of a list twice. */
        KW_REDIS_REPLY_FOREACH (result, reply) {
            if (verdict != ACCEPTED || judge_reply(restore, key, result) != ACCEPTED) verdict = STOPPED;
        }
        freeReplyObject(reply);
    }
    return verdict;
}

/*
 * While this process is suspended, the node can be failed over, lose the latest parts and become the primary again. The
 * connection survives that, and the remaining parts succeed. Every promotion changes the replication ID, so the script
 * that renames the copy requires the ID from before the first part.
 */
static bool read_replication_id(const struct restore *restore, struct key *key) {
    const struct kw_cli_redis_node *node = node_of(restore, key);
    redisReply *info = kw_cli_link_command(node->link, "INFO replication");
    (void)kw_redis_reply_info_text(kw_redis_reply_string(info), "master_replid", key->replication_id,
                                   sizeof(key->replication_id));
    bool is_known = key->replication_id[0] != '\0';
    if (!is_known) {
        const char *reason =
            info ? kw_redis_reply_error(info, "INFO does not report it") : kw_cli_link_failure(node->link);
        kw_report_error("Cannot read the replication ID of node %s: %s", node->name, reason);
    }
    freeReplyObject(info);
    return is_known;
}

/* Parts are not pipelined, so that a rejected one can be repeated in its place. */
static bool run_part(void *ctx, unsigned count) {
    struct restore *restore = ctx;
    struct key *key = &restore->keys[restore->next_key];
    if (key->replication_id[0] == '\0' && !read_replication_id(restore, key)) return false;
    for (unsigned attempt = 1; attempt <= QUICK_ATTEMPTS; attempt++) {
        restore->shards.obstacle = NULL;
        (void)redisAppendFormattedCommand(node_of(restore, key)->link, key->command.data, key->command.len);
        enum verdict verdict = read_part(restore, key, count);
        if (verdict == ACCEPTED) return pace(restore, key->command.len);
        if (verdict == STOPPED) return false;
        pause_after_rejection(restore, key, attempt);
    }
    return false;
}

static bool copy_entry(void *ctx, struct kw_rdb *rdb) {
    struct restore *restore = ctx;
    if (restore->next_key == restore->key_count) return true;
    struct key *key = &restore->keys[restore->next_key];
    if (key->value_at != rdb->entry.value_at) return true;

    if (key->outcome == PENDING) {
        key->replication_id[0] = '\0';
        const struct kw_str *name = key->is_direct ? &key->stored : &key->copy;
        struct kw_restore_key_copy copy = {
            {name->len > 0 ? name->data : "", name->len}, &key->command, run_part, restore, key->is_direct};
        if (!kw_restore_key_copy(rdb, &copy) || !pace(restore, key->command.len)) return false;
    }
    restore->next_key++;
    return true;
}

/* Returns true only if the nodes have accepted every command, because a copy could otherwise lack a part. */
static bool build_copies(struct restore *restore) {
    KW_ASSERT(!kw_cli_change_is_dry_run());
    struct kw_archive_cursor cursor = restore->start;
    cursor.progress.step = NULL;
    restore->next_key = 0;
    restore->has_copies = true;
    return kw_archive_read(&restore->archive, &cursor, copy_entry, restore) &&
           run_round(restore, (struct round){NULL, read_built});
}

/* The copies would expire, but a node that they have filled up would reject the applications' writes until then. */
static void discard_copies(struct restore *restore) {
    if (restore->has_copies && kw_backup_shards_open(&restore->shards))
        (void)run_round(restore, (struct round){write_discard, NULL});
}

/* ---- Segments */

static bool open_cluster(struct kw_backup_shards *shards, void *ctx) {
    struct restore *restore = ctx;
    return kw_backup_shards_open(shards) && kw_key_names_read_cluster(&restore->names, shards->cli, &restore->archive);
}

static bool has_pending_keys(const struct restore *restore) {
    for (size_t i = 0; i < restore->key_count; i++) {
        if (restore->keys[i].outcome == PENDING) return true;
    }
    return false;
}

static bool restore_pending_keys(struct restore *restore) {
    place_keys(restore);
    if (!run_round(restore, (struct round){write_exists, read_exists})) return false;
    if (!has_pending_keys(restore)) return true;
    if (!build_copies(restore)) return false;
    if (!run_round(restore, (struct round){write_publish, read_publish})) return false;
    for (const struct key *key = restore->keys; key < restore->keys + restore->key_count; key++) {
        if (key->outcome != PENDING) continue;
        return kw_backup_shards_postpone(&restore->shards,
                                         key->is_direct ? "a client has just created a key" : COPY_LOST);
    }
    return true;
}

static bool attempt_segment(struct kw_backup_shards *shards, void *ctx) {
    struct restore *restore = ctx;
    if (restore->must_reconnect && !open_cluster(shards, restore)) return false;
    bool is_done = restore_pending_keys(restore);
    restore->must_reconnect = !is_done;
    return is_done;
}

static void list_key(const struct key *key) {
    struct kw_str text = {0};
    kw_str_printf(&text, "  %-7s  ", outcomes[key->outcome].action);
    kw_cli_naming_shorten(&text, key->name.data, key->name.len, NAME_SHOWN_BYTES);
    if (key->database > 0) kw_str_printf(&text, " (database %u)", key->database);
    kw_report_progress("%s", text.data);
    kw_str_deinit(&text);
}

static void end_segment(struct restore *restore) {
    for (size_t i = 0; i < restore->key_count; i++) {
        struct key *key = &restore->keys[i];
        if (restore->matched < LISTED_KEYS && key->outcome != PENDING) list_key(key);
        if (restore->matched == LISTED_KEYS) kw_report_progress("  ...");
        restore->matched++;
        restore->totals[key->outcome]++;
        kw_str_deinit(&key->name);
        kw_str_deinit(&key->stored);
        kw_str_deinit(&key->copy);
        kw_str_deinit(&key->command);
    }
    restore->key_count = 0;
    restore->has_copies = false;
}

static bool restore_segments(struct restore *restore) {
    struct kw_archive_cursor cursor = {.progress.step = "Reading the backup"};
    bool good = true;
    while (good && kw_archive_has_more(&restore->archive, &cursor)) {
        restore->start = cursor;
        good = kw_archive_read(&restore->archive, &cursor, select_entry, restore) &&
               kw_backup_shards_retry(&restore->shards, attempt_segment, restore);
        if (!good) discard_copies(restore);
        end_segment(restore);
    }
    return good;
}

/* ---- The command */

static void print_json(const struct restore *restore) {
    json_t *result = json_pack("{so ss* sb so}", "backup", kw_archive_summary(&restore->archive), "restored_to",
                               restore->options->restored_to, "dry_run", kw_cli_change_is_dry_run(), "matched",
                               kw_json_uint(restore->matched));
    for (enum outcome outcome = CREATED; outcome < OUTCOMES; outcome++)
        json_object_set_new(result, outcomes[outcome].name, kw_json_uint(restore->totals[outcome]));
    kw_cli_json_print(result);
}

static void print_totals(const struct restore *restore) {
    bool is_dry_run = kw_cli_change_is_dry_run();
    unsigned long long replaced = restore->totals[REPLACED];
    unsigned long long restored = restore->totals[CREATED] + replaced;
    (void)printf("%s %llu key%s", is_dry_run ? "Would restore" : "Restored", restored, KW_CLI_PLURAL(restored));
    if (replaced > 0) (void)printf(", replacing %llu", replaced);
    (void)printf(".\n");
    for (enum outcome outcome = EXISTING; outcome < OUTCOMES; outcome++) {
        unsigned long long count = restore->totals[outcome];
        if (count == 0) continue;
        kw_report_progress("%s %llu key%s %s.", is_dry_run ? "Would skip" : "Skipped", count, KW_CLI_PLURAL(count),
                           outcomes[outcome].reason);
    }
}

static bool run(struct restore *restore) {
    struct kw_backup_shards *shards = &restore->shards;
    if (!kw_archive_open_verified(&restore->archive)) return false;
    kw_report_progress("Verified the backup: %s.", kw_archive_describe(&restore->archive));
    if (!kw_backup_shards_retry(shards, open_cluster, restore)) return false;

    if (kw_cli_change_is_dry_run()) {
        if (!restore_segments(restore)) return false;
    } else {
        kw_cli_change_on_interrupt("Interrupted. " UNFINISHED " Run the same command again to restore the rest.");
        if (!restore_segments(restore) || !wait_for_replicas(shards))
            return kw_report_error("The restore did not finish. " UNFINISHED
                                   " Fix the cause, then run the same command again.");
    }

    if (shards->cli->json) print_json(restore);
    if (restore->matched == 0)
        return kw_report_error("No key in the backup matches the pattern. No changes were made. Use the name that "
                               "your application uses, or try another backup.");
    if (!shards->cli->json) print_totals(restore);
    return restore->totals[INVALID] == 0;
}

int kw_live_restore_run(struct kw_cli_context *cli, const struct kw_live_restore_options *options) {
    struct restore restore = {.options = options,
                              .archive = KW_ARCHIVE_INIT(options->directory),
                              .shards = {.cli = cli, .timeout_s = options->timeout_s, .is_live = true}};
    kw_random_hex(restore.id, sizeof(restore.id));
    bool good = run(&restore);
    kw_free(restore.keys);
    kw_key_names_deinit(&restore.names);
    kw_backup_shards_close(&restore.shards);
    kw_archive_close(&restore.archive);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}
