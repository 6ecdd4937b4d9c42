/*
 * `keyway-cli restore`: loads a backup into a running cluster of any size. With --match, live_restore.c runs instead.
 * With --until, point_backup.c first builds the backup from a log.
 *
 *   1. Verify the files and check the cluster.
 *   2. Record that a restore is in progress, and wait until every proxy replies LOADING (restore_notice.h).
 *   3. Merge the metadata, which also raises the fencing tokens. Wait until the nodes have the backup's key families.
 *   4. Empty the shards, and send each key to the primary of its slot. A lock or a missing lease repeats the current
 *      segment of the backup.
 *   5. Check that nothing was lost on the way, and remove the record.
 *
 * After an interruption, the same command starts over. The record lets it replace the partial data. --abandon
 * removes the record instead.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/file.h"
#include "base/resp/command.h"
#include "cli/backup/archive.h"
#include "cli/backup/live_restore.h"
#include "cli/backup/point_backup.h"
#include "cli/backup/record.h"
#include "cli/backup/remote.h"
#include "cli/backup/restore_key.h"
#include "cli/backup/restore_notice.h"
#include "cli/backup/restore_sender.h"
#include "cli/backup/shards.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"
#include "lua/library/library.h"

/* ---- Checking the cluster */

/* These checks take open shards and write nothing. Each ends its error message with what to change. */

#define UNCHANGED      "No changes were made."
#define ABANDON_ADVICE "To serve the incomplete data instead, run `keyway-cli restore --abandon`."

enum { DUMP_TRAILER_BYTES = 10 /* the RDB version and a checksum */ };

/* `keyway-cli local up` and the playbooks install the bundled library in every new cluster. */
static bool is_keyway_library(const char *name) {
    return kw_library_is_internal(name) || strcmp(name, KW_LIBRARY_NAME) == 0;
}

static bool count_libraries(struct kw_backup_shards *shards, size_t *most) {
    if (!kw_backup_shards_broadcast(shards, "FUNCTION LIST")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        size_t count = 0;
        KW_REDIS_REPLY_FOREACH (library, shards->at[i].reply)
            count += !is_keyway_library(kw_redis_reply_map_string(library, "library_name"));
        if (count > *most) *most = count;
    }
    return true;
}

/* Scans until it finds a key that clients can see. Returns the number of internal keys that it saw until then. */
static long long count_internal_keys(redisContext *link) {
    char cursor[24] = "0";
    long long internal = 0;
    for (long long seen = 0; seen == internal;) {
        redisReply *page = kw_cli_link_command(link, "SCAN %s COUNT 1000", cursor);
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_redis_reply_string(kw_redis_reply_at(page, 0)));
        KW_REDIS_REPLY_FOREACH (key, kw_redis_reply_at(page, 1)) {
            internal += kw_namespace_is_internal(key->str, (size_t)key->len);
            seen++;
        }
        freeReplyObject(page);
        if (cursor[0] == '\0' || strcmp(cursor, "0") == 0) break;
    }
    return internal;
}

/* Requires that the cluster has no keys or function libraries, other than Keyway's own. */
static bool check_empty(struct kw_backup_shards *shards, const struct kw_archive *archive) {
    size_t libraries = 0;
    long long keys = 0;
    if (!count_libraries(shards, &libraries) || !kw_backup_shards_broadcast(shards, "DBSIZE")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        long long visible = kw_redis_reply_int(shard->reply, 0) - count_internal_keys(shard->node.link);
        if (visible > 0) keys += visible;
    }
    if (keys == 0 && libraries == 0) return true;
    const char *restored = kw_backup_record_read(shards->cli, "families", KW_RESTORED_KEY);
    bool repeats = restored != NULL && strcmp(restored, kw_archive_text(archive->manifest, "id")) == 0;
    return kw_report_error("The cluster is not empty: it has %lld key%s and %zu function librar%s. " UNCHANGED " %s",
                           keys, KW_CLI_PLURAL(keys), libraries, libraries == 1 ? "y" : "ies",
                           repeats
                               ? "This backup has already been restored here. Restoring it again with --replace would "
                                 "delete every write since then."
                               : "To delete them and restore the backup, pass --replace.");
}

/* A proxy that starts later compares these settings itself. A running one would exit or use the wrong key names. */
static bool check_fixed_settings(struct kw_cli_context *cli, const struct kw_archive *archive) {
    const redisReply *status = kw_cli_meta_query(cli->meta, "STATUS", cli->command);
    if (kw_redis_reply_map_int(status, "proxies", 0) <= 0) return status != NULL;
    for (size_t i = 0; i < KW_ARCHIVE_FIXED_SETTINGS; i++) {
        const struct kw_archive_setting *setting = &kw_archive_fixed_settings[i];
        const char *saved = kw_archive_text(json_object_get(archive->manifest, "fixed_settings"), setting->name);
        const char *current = kw_backup_record_read(cli, "config", setting->name);
        if (current == NULL) return false;
        if (current[0] == '\0') current = setting->fallback;
        if (kw_archive_is_same_setting(saved, current)) continue;
        return kw_report_error(
            "The setting '%s' is '%s' in the backup but '%s' in the cluster, and running proxies cannot "
            "change it. " UNCHANGED " Stop the proxies, restore the backup, and start them with its value.",
            setting->name, saved, current);
    }
    return true;
}

/* FUNCTION DUMP is the only command that reveals a server's RDB version without needing a key. */
static bool check_types(struct kw_backup_shards *shards, const struct kw_archive_contents *contents) {
    if (!kw_backup_shards_broadcast(shards, "FUNCTION DUMP")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        const redisReply *dump = shard->reply;
        unsigned version =
            dump->len >= DUMP_TRAILER_BYTES ? (unsigned char)dump->str[dump->len - DUMP_TRAILER_BYTES] : 0;
        for (size_t code = 0; code < KW_ARRAY_LEN(contents->types); code++) {
            const struct kw_rdb_type *type = contents->types[code];
            if (type == NULL || kw_rdb_type_is_readable(type, version)) continue;
            return kw_report_error(
                "Node %s cannot load the %s in this backup: they need RDB version %u, and the node has "
                "version %u. " UNCHANGED " Restore into the server version that the backup was taken from, "
                "then copy the data with `keyway-cli import`.",
                shard->node.name, type->name, type->version, version);
        }
    }
    return true;
}

/* The limits are not checked on a node that denies CONFIG GET. */
static bool check_limits(struct kw_backup_shards *shards, uint64_t largest_bytes) {
    static const char *const names[] = {"proto-max-bulk-len", "client-query-buffer-limit"};
    if (!kw_backup_shards_ask(shards, "CONFIG GET proto-max-bulk-len client-query-buffer-limit")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
            unsigned long long limit = strtoull(kw_redis_reply_map_string(shard->reply, names[i]), NULL, 10);
            if (limit == 0 || limit >= largest_bytes) continue;
            return kw_report_error("The backup has a value of %llu bytes, but '%s' is %llu on node %s. " UNCHANGED
                                   " Raise that setting on all Redis nodes.",
                                   (unsigned long long)largest_bytes, names[i], limit, shard->node.name);
        }
    }
    return true;
}

/* Requires that the 'maxmemory' limits of the primaries add up to at least the memory that the data used. */
static bool check_capacity(struct kw_backup_shards *shards, const struct kw_archive *archive) {
    char needed[KW_CLI_AMOUNT_SIZE], available[KW_CLI_AMOUNT_SIZE];
    uint64_t total_bytes = 0;
    if (!kw_backup_shards_broadcast(shards, "INFO memory")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        long long limit = kw_redis_reply_info_number(kw_redis_reply_string(shards->at[i].reply), "maxmemory");
        if (limit == 0) return true;
        total_bytes += (uint64_t)limit;
    }
    if (total_bytes >= archive->contents.memory_bytes) return true;
    return kw_report_error(
        "The data used %s of memory, but 'maxmemory' allows only %s on all primaries together. " UNCHANGED
        " Raise 'maxmemory' or add shards. To try anyway, pass --force.",
        kw_cli_format_bytes(needed, archive->contents.memory_bytes), kw_cli_format_bytes(available, total_bytes));
}

/* ---- The state of a restore */

enum { MERGE_TIMEOUT_MS = 120000 };

static struct kw_live_restore_options request = {.timeout_s = KW_BACKUP_TIMEOUT_S};
static bool abandons, reads_log;
static struct kw_point_backup point;

struct destination {
    struct kw_restore_sender sender;
    long long evicted_keys;            /* the node's counter before the keys were sent */
    unsigned long long permanent_keys; /* sent, and cannot have expired */
};

struct restore {
    struct kw_archive archive;
    struct kw_backup_shards shards;
    struct destination *destinations; /* owned; one per shard */
    unsigned long long keys, expired_keys, unreachable_keys;
    struct kw_archive_cursor cursor; /* the nodes have accepted everything before it */
    bool repeats_segment;            /* its keys have already been counted */
    struct kw_families *families;    /* owned; those of the backup */
    bool was_interrupted;            /* an earlier restore has not finished */
};

static bool open_target(struct kw_backup_shards *shards, void *ctx) {
    struct restore *restore = ctx;
    const char *unfinished = kw_backup_record_read(shards->cli, "families", KW_RESTORE_KEY); /* a backup ID */
    if (unfinished == NULL) return false;
    restore->was_interrupted = unfinished[0] != '\0';
    bool repeats = strcmp(unfinished, kw_archive_text(restore->archive.manifest, "id")) == 0;
    return kw_backup_shards_open(shards) && (request.replace || repeats || check_empty(shards, &restore->archive));
}

/* The cluster is checked twice, because verifying a large backup takes minutes. */
static bool check(struct restore *restore) {
    struct kw_backup_shards *shards = &restore->shards;
    struct kw_archive *archive = &restore->archive;
    return kw_archive_open(archive) && kw_backup_shards_retry(shards, open_target, restore) &&
           kw_archive_verify(archive) && kw_backup_shards_retry(shards, open_target, restore) &&
           check_fixed_settings(shards->cli, archive) && check_types(shards, &archive->contents) &&
           check_limits(shards, archive->contents.largest_bytes) &&
           (shards->cli->force || check_capacity(shards, archive));
}

/* ---- Metadata */

static bool merge_metadata(struct kw_cli_context *cli, const struct kw_archive *archive) {
    size_t size = (size_t)json_integer_value(json_object_get(json_object_get(archive->manifest, "metadata"), "bytes"));
    int fd = openat(archive->dir_fd, KW_ARCHIVE_METADATA, O_RDONLY | O_CLOEXEC);
    char *image = kw_malloc(size + 1);
    bool good = fd >= 0 && kw_file_read_fd(fd, image, size) == (ssize_t)size;
    if (good) {
        const char *argv[] = {"RESTORE", image, "MERGE"};
        const size_t lens[] = {strlen(argv[0]), size, strlen(argv[2])};
        unsigned limit_ms = cli->meta->limit_ms;
        cli->meta->limit_ms = MERGE_TIMEOUT_MS;
        good = kw_cli_command_meta_restored(
            cli, kw_cli_meta_call_argv(cli->meta, KW_CLI_META_WRITE, argv, lens, KW_ARRAY_LEN(argv)));
        cli->meta->limit_ms = limit_ms;
    } else {
        kw_report_error("Cannot read '%s/" KW_ARCHIVE_METADATA "': %s.", archive->path, strerror(errno));
    }
    if (fd >= 0) (void)close(fd);
    kw_free(image);
    return good;
}

static bool record_restored(struct kw_cli_context *cli, const char *id) {
    return kw_cli_command_meta_succeeded(
        cli, kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "PUT", "families", KW_RESTORED_KEY, id, NULL));
}

/* The nodes reject the names that other families produce, also those of a proxy that has not switched yet. */
static bool have_families(struct kw_backup_shards *shards, void *ctx KW_UNUSED) {
    const redisReply *reply =
        kw_cli_meta_call(shards->cli->meta, KW_CLI_META_LEADER, "FAMILY", "STATE", "keyway-cli", NULL);
    long long version = kw_redis_reply_int(kw_redis_reply_at(reply, 0), 0);
    bool has_any = kw_redis_reply_string(kw_redis_reply_at(reply, 1))[0] != '\0';
    if (!kw_cli_command_meta_succeeded(shards->cli, reply)) return false;
    const char *change = kw_backup_record_read(shards->cli, "families", KW_FAMILIES_CHANGE);
    if (change == NULL) return false;
    bool good = kw_backup_shards_broadcast(shards, "INFO keyway") && change[0] == '\0';
    if (change[0] != '\0') kw_report_error("The key families are being changed.");
    for (size_t i = 0; good && i < shards->count; i++) {
        const char *info = kw_redis_reply_string(shards->at[i].reply);
        long long serial = kw_redis_reply_info_number(info, "keyway_families_serial");
        if (strstr(info, "keyway_lease") != NULL && (has_any || serial != 0) && serial != version)
            good = kw_backup_shards_postpone(shards, "the primaries are receiving the key families");
    }
    return good;
}

static bool load_families(struct restore *restore) {
    char why[160];
    if (!kw_backup_shards_retry(&restore->shards, have_families, NULL)) return false;
    const char *lines = kw_backup_record_read(restore->shards.cli, "families", KW_FAMILIES_ROW);
    if (lines == NULL) return false;
    restore->families = kw_families_new(lines, why, sizeof(why));
    if (restore->families != NULL) kw_namespace_set_families(restore->families);
    return true;
}

/* Sets a Redis setting on every reachable node. Returns false after printing why a node rejected it. */
static bool set_on_nodes(struct kw_cli_context *cli, const char *name, const char *value) {
    char error[200];
    KW_REDIS_REPLY_FOREACH (node, cli->cluster.nodes) {
        const char *address = kw_redis_reply_map_string(node, "address");
        if (kw_redis_reply_map_int(node, "reachable", 1) == 0) continue;
        redisContext *link = kw_cli_link_open_at(&cli->login, address, KW_BACKUP_REPLY_MS, error, sizeof(error));
        bool good = link == NULL || kw_cli_link_succeeds(link, error, sizeof(error), "CONFIG SET %s %s", name, value);
        redisFree(link);
        if (good) continue;
        kw_report_progress("Skipped the Redis setting '%s', because node %s rejected it: %s", name, address, error);
        return false;
    }
    return true;
}

/* Repeats the CONFIG SET commands that clients had sent. 'maxmemory' depends on the hosts and the number of shards. */
static bool apply_redis_settings(struct kw_cli_context *cli, const struct kw_archive *archive) {
    json_t *settings = json_object_get(archive->manifest, "redis_settings");
    for (void *at = json_object_iter(settings); at != NULL; at = json_object_iter_next(settings, at)) {
        const char *name = json_object_iter_key(at), *value = kw_archive_text(settings, name);
        if (strcmp(name, "maxmemory") == 0 || !set_on_nodes(cli, name, value)) continue;
        if (!kw_cli_command_meta_succeeded(
                cli, kw_cli_meta_call(cli->meta, KW_CLI_META_WRITE, "NODECONFIG", "SET", name, value, NULL)))
            return false;
    }
    return true;
}

/* ---- Data */

/*
 * The metadata leader maintains the key families, and the users marker must not disappear while the default user has
 * rules (lua/library/library.h). The restore's marker stays too. The other libraries belong to the data.
 */
static bool delete_libraries(struct kw_backup_shards *shards) {
    char error[200];
    if (!kw_backup_shards_broadcast(shards, "FUNCTION LIST")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        KW_REDIS_REPLY_FOREACH (library, shard->reply) {
            const char *name = kw_redis_reply_map_string(library, "library_name");
            if (strcmp(name, KW_FAMILIES_LIBRARY) == 0 || strcmp(name, KW_USERS_LIBRARY) == 0 ||
                strcmp(name, KW_RESTORE_LIBRARY) == 0 ||
                kw_cli_link_succeeds(shard->node.link, error, sizeof(error), "FUNCTION DELETE %s", name))
                continue;
            return kw_report_error("Cannot delete the function library '%s' on node %s: %s", name, shard->node.name,
                                   error);
        }
    }
    return true;
}

/* The old data counts toward 'maxmemory' until it has been freed. */
static bool wait_freed(struct kw_backup_shards *shards, void *ctx KW_UNUSED) {
    if (!kw_backup_shards_broadcast(shards, "INFO memory stats")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        if (kw_redis_reply_info_number(kw_redis_reply_string(shards->at[i].reply), "lazyfree_pending_objects") > 0)
            return kw_backup_shards_postpone(shards, "the primaries are freeing the previous data");
    }
    return true;
}

static bool prepare_shards(struct kw_backup_shards *shards, void *ctx) {
    struct restore *restore = ctx;
    KW_ASSERT(restore->destinations == NULL);
    KW_ASSERT(!kw_cli_change_is_dry_run());
    if (!kw_backup_shards_open(shards) || !kw_backup_shards_broadcast(shards, "FLUSHALL ASYNC") ||
        !delete_libraries(shards) || !kw_backup_shards_retry(shards, wait_freed, NULL) ||
        !kw_restore_notice_mark(shards, false))
        return false;
    restore->destinations = kw_calloc(shards->count, sizeof(*restore->destinations));
    for (size_t i = 0; i < shards->count; i++) {
        const struct kw_backup_shard *shard = &shards->at[i];
        restore->destinations[i].sender = (struct kw_restore_sender){.shards = shards, .node = &shard->node};
        restore->destinations[i].evicted_keys =
            kw_redis_reply_info_number(kw_redis_reply_string(shard->reply), "evicted_keys");
    }
    return true;
}

/* Every primary needs every library, including one that only some shards of the backup had. */
static bool load_library(struct restore *restore, const struct kw_str *code) {
    struct kw_arg first_line = {code->data, strcspn(code->data, "\r\n")};
    if (kw_arg_equals(first_line, "#!lua name=" KW_FAMILIES_LIBRARY)) return true; /* they come from the metadata */
    if (kw_arg_equals(first_line, "#!lua name=" KW_RESTORE_LIBRARY)) return true;
    if (kw_starts_with(code->data, code->len, "#!lua name=" KW_RUNNER_PREFIX)) return true;
    for (size_t i = 0; i < restore->shards.count; i++) {
        struct kw_restore_sender *sender = &restore->destinations[i].sender;
        kw_resp_command(&sender->out, "FUNCTION LOAD REPLACE %.*s", KW_ARG(*code));
        kw_restore_sender_end_command(sender, first_line);
        if (sender->failed) return false;
    }
    return true;
}

static bool load_entry(void *ctx, struct kw_rdb *rdb) {
    struct restore *restore = ctx;
    const struct kw_rdb_entry *entry = &rdb->entry;
    if (entry->type == NULL) return load_library(restore, &entry->name);
    if (kw_namespace_is_outdated((struct kw_arg){entry->name.data, entry->name.len})) {
        restore->unreachable_keys += !restore->repeats_segment; /* the node would reject it */
        return true;
    }
    unsigned slot = kw_slot_of_key(entry->name.data, entry->name.len);
    struct destination *to = &restore->destinations[restore->shards.owners[slot]];
    /* The node's clock decides whether a key has expired. This one is only for the summary. */
    bool expired = kw_restore_key_expiry_ms(rdb) <= kw_clock_wall_us() / 1000;
    if (!restore->repeats_segment) {
        restore->expired_keys += expired;
        restore->keys += !expired;
        to->permanent_keys += entry->expires_ms == 0 && !entry->type->has_field_ttls;
    }
    if (restore->shards.obstacle == NULL) kw_restore_key_send(rdb, &to->sender);
    return !to->sender.failed;
}

/*
 * The commands after a rejected one may have run, so the whole segment is repeated, which replaces each of its keys.
 * The connections stay the same. A node that has restarted or was replaced therefore fails the restore, as it must,
 * because its shard may have lost earlier segments.
 */
static bool load_segment(struct kw_backup_shards *shards, void *ctx) {
    struct restore *restore = ctx;
    struct kw_archive_cursor cursor = restore->cursor;
    bool good = kw_archive_read(&restore->archive, &cursor, load_entry, restore);
    /* The first round sends the last batches, and the second one waits for their replies. */
    for (size_t i = 0; good && i < 2 * shards->count; i++) {
        struct kw_restore_sender *sender = &restore->destinations[i % shards->count].sender;
        kw_restore_sender_flush(sender);
        sender->rejected = false;
        good = !sender->failed;
    }
    if (!good) shards->obstacle = NULL;
    restore->repeats_segment = shards->obstacle != NULL;
    if (!good || restore->repeats_segment) return false;
    restore->cursor = cursor;
    return true;
}

static bool finish_loading(struct restore *restore) {
    for (size_t i = 0; i < restore->shards.count; i++) {
        if (!kw_restore_sender_confirm(&restore->destinations[i].sender)) return false;
    }
    return true;
}

/* Adds up how often the primaries have lost their leases. */
static bool count_fences(struct kw_backup_shards *shards, long long *fences) {
    if (!kw_backup_shards_broadcast(shards, "INFO keyway")) return false;
    for (size_t i = 0; i < shards->count; i++)
        *fences += kw_redis_reply_info_number(kw_redis_reply_string(shards->at[i].reply), "keyway_lease_fences");
    return true;
}

/* A node can accept a key and lose it again, through eviction, a failover or a client. */
static bool check_loaded(struct kw_backup_shards *shards, void *ctx) {
    const struct restore *restore = ctx;
    long long before = 0, after = 0;
    /* A primary without a lease rejects DBSIZE. It may have dropped its slots, and may or may not get them back. */
    if (!count_fences(shards, &before) || !kw_backup_shards_ask(shards, "DBSIZE")) return false;
    if (!kw_backup_shards_are_unchanged(shards)) {
        if (shards->obstacle == NULL) return false;
        shards->obstacle = NULL;
        if (!count_fences(shards, &after)) return false;
        return after != before ? kw_backup_shards_postpone(shards, "a primary has lost its lease")
                               : kw_report_error("A slot migration or failover started during the restore.");
    }
    if (!kw_backup_shards_broadcast(shards, "INFO stats keyspace")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        const struct destination *to = &restore->destinations[i];
        const char *info = kw_redis_reply_string(shards->at[i].reply), *name = shards->at[i].node.name;
        long long evicted = kw_redis_reply_info_number(info, "evicted_keys") - to->evicted_keys;
        if (evicted > 0)
            return kw_report_error("Node %s evicted %lld key%s during the restore. Raise 'maxmemory' or add shards.",
                                   name, evicted, KW_CLI_PLURAL(evicted));
        if (kw_redis_reply_info_keys(info) < to->permanent_keys) {
            return kw_report_error(
                "Node %s has fewer keys than it received. Stop the applications that use the cluster.", name);
        }
    }
    return true;
}

/* Each segment has its own timeout, so a long restore survives any number of short outages. */
static bool load_data(struct restore *restore) {
    struct kw_backup_shards *shards = &restore->shards;
    restore->cursor.progress.step = "Restoring";
    bool good = kw_backup_shards_retry(shards, prepare_shards, restore);
    while (good && kw_archive_has_more(&restore->archive, &restore->cursor))
        good = kw_backup_shards_retry(shards, load_segment, restore);
    good = good && finish_loading(restore) && kw_backup_shards_retry(shards, check_loaded, restore);
    for (size_t i = 0; restore->destinations != NULL && i < shards->count; i++)
        kw_restore_sender_deinit(&restore->destinations[i].sender);
    kw_free(restore->destinations);
    restore->destinations = NULL;
    return good;
}

/* ---- The command */

/*
 * A merge keeps the cluster's key families while they are changing. No change starts once the restore is recorded, and
 * writing the record again commits any that has just started.
 */
static bool has_settled(struct kw_backup_shards *shards, void *ctx) {
    const struct restore *restore = ctx;
    return kw_restore_notice_record(shards->cli, kw_archive_text(restore->archive.manifest, "id")) &&
           kw_backup_shards_open(shards);
}

/* The restored backup is the cluster's last one, unless the cluster has taken a later one. */
static bool record_backup_time(struct kw_cli_context *cli, const struct kw_archive *archive) {
    /* A restore point is no backup. Its time would silence the alert about backups that are failing. */
    if (request.restored_to != NULL) return true;
    const char *last = kw_backup_record_read(cli, "families", KW_BACKUP_TIME_KEY);
    if (last == NULL) return false;
    uint64_t taken_s = kw_archive_created_s(archive);
    if (strtoull(last, NULL, 10) < taken_s) kw_backup_record_set_time(cli, taken_s);
    return true;
}

static void report_unfinished(void) {
    kw_report_error("The restore did not finish, so clients get LOADING. Fix the cause, then run the same command "
                    "again. " ABANDON_ADVICE);
}

static bool replace_everything(struct restore *restore) {
    struct kw_cli_context *cli = restore->shards.cli;
    const struct kw_archive *archive = &restore->archive;
    const char *id = kw_archive_text(archive->manifest, "id");
    if (!kw_restore_notice_record(cli, id)) return false;
    if (!kw_backup_shards_retry(&restore->shards, has_settled, restore) ||
        !kw_restore_notice_post(&restore->shards, id) || !merge_metadata(cli, archive)) {
        bool unchanged = !restore->was_interrupted && cli->meta->code != KW_EINDOUBT;
        if (!unchanged || !kw_restore_notice_withdraw(&restore->shards)) report_unfinished();
        return false;
    }
    bool good = load_families(restore) && load_data(restore) && apply_redis_settings(cli, archive) &&
                record_backup_time(cli, archive) && record_restored(cli, id) &&
                kw_restore_notice_withdraw(&restore->shards);
    if (!good) report_unfinished();
    return good;
}

static void print_result(const struct restore *restore) {
    size_t shards = restore->shards.count;
    if (restore->shards.cli->json) {
        kw_cli_json_print(json_pack("{so ss* sb sI so so}", "backup", kw_archive_summary(&restore->archive),
                                    "restored_to", request.restored_to, "dry_run", restore->shards.cli->dry_run,
                                    "shards", (json_int_t)shards, "keys", kw_json_uint(restore->keys), "expired_keys",
                                    kw_json_uint(restore->expired_keys)));
    } else if (!restore->shards.cli->dry_run) {
        (void)printf("Restored the metadata and %llu key%s into %zu shard%s.", restore->keys,
                     KW_CLI_PLURAL(restore->keys), shards, KW_CLI_PLURAL(shards));
        if (restore->expired_keys > 0) (void)printf(" Another %llu had expired.", restore->expired_keys);
        (void)printf("\n");
    }
    if (restore->unreachable_keys > 0)
        kw_report_progress("Skipped %llu key%s that the key families make inaccessible.", restore->unreachable_keys,
                           KW_CLI_PLURAL(restore->unreachable_keys));
}

static bool open_shards(struct kw_backup_shards *shards, void *ctx KW_UNUSED) {
    return kw_backup_shards_open(shards);
}

/* A marker can outlive its record if the metadata was lost, so both are removed in any case. */
static bool abandon(struct kw_cli_context *cli) {
    struct kw_backup_shards shards = {.cli = cli, .timeout_s = request.timeout_s};
    const char *id = kw_backup_record_read(cli, "families", KW_RESTORE_KEY);
    bool was_unfinished = id != NULL && id[0] != '\0';
    bool good = id != NULL && kw_backup_shards_retry(&shards, open_shards, NULL);
    if (good && kw_cli_change("let the proxies serve the data as it is")) {
        good = kw_restore_notice_withdraw(&shards);
        if (good && cli->json)
            kw_cli_json_print(json_pack("{sb}", "abandoned", was_unfinished));
        else if (good)
            (void)puts(was_unfinished ? "Abandoned the restore. The proxies serve the data, which may be incomplete."
                                      : "No restore is unfinished.");
    }
    kw_backup_shards_close(&shards);
    return good;
}

/* Ignoring --db or --prefix would let --replace delete the entire cluster. */
static bool check_options(struct kw_cli_context *cli) {
    bool selects_keys = request.has_database || request.prefix != NULL;
    if (point.server != NULL && !reads_log) return kw_report_error("--server requires --until.");
    if (abandons && (cli->arg_count > 0 || request.pattern != NULL || request.replace || reads_log))
        return kw_report_error("--abandon restores nothing, so it takes no DIRECTORY, --match or --replace.");
    if (!abandons && cli->arg_count == 0)
        return kw_report_error("Wrong number of arguments. Usage: `keyway-cli restore DIRECTORY`.");
    if (request.pattern != NULL || !selects_keys) return true;
    return kw_report_error("--db and --prefix require --match. To select every key, pass --match '*'.");
}

static int restore_backup(struct kw_cli_context *cli) {
    if (request.pattern != NULL) return kw_live_restore_run(cli, &request);
    struct restore restore = {.archive = KW_ARCHIVE_INIT(request.directory),
                              .shards = {.cli = cli, .timeout_s = request.timeout_s}};
    bool good = check(&restore);
    if (good) {
        kw_report_progress("Verified the backup: %s.", kw_archive_describe(&restore.archive));
        good = !kw_cli_change("replace the keys, functions, users and settings with those of the backup") ||
               replace_everything(&restore);
    }
    if (good) print_result(&restore);
    kw_backup_shards_close(&restore.shards);
    kw_archive_close(&restore.archive);
    kw_namespace_set_families(&kw_families_none);
    kw_families_free(restore.families);
    return good ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* A replay can take long, so a cluster that is not empty is refused before it. */
static bool check_target(struct kw_cli_context *cli) {
    struct restore restore = {.archive = KW_ARCHIVE_INIT(""), .shards = {.cli = cli, .timeout_s = request.timeout_s}};
    restore.archive.manifest = json_pack("{ss}", "id", point.id);
    bool good = request.pattern != NULL || kw_backup_shards_retry(&restore.shards, open_target, &restore);
    kw_backup_shards_close(&restore.shards);
    kw_archive_close(&restore.archive);
    return good;
}

static void note_segment(void *has_segment, const char *file) {
    *(bool *)has_segment |= strstr(file, ".seg") != NULL || strstr(file, ".open") != NULL;
}

static bool is_log(const char *directory) {
    bool has_segment = false;
    int fd = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) return false;
    if (faccessat(fd, "manifest.json", F_OK, 0) != 0) (void)kw_segment_visit_files(fd, note_segment, &has_segment);
    (void)close(fd);
    return has_segment;
}

static bool find_backup(struct kw_cli_context *cli) {
    const char *source = cli->args[0];
    if (!reads_log && is_log(source))
        return kw_report_error("'%s' is a log. " UNCHANGED " Pass --until with a time or 'latest'.", source);
    if (!reads_log) return (request.directory = kw_backup_remote_fetch(source, KW_REMOTE_BACKUP)) != NULL;
    point.timeout_s = request.timeout_s;
    request.directory = point.directory.text;
    request.restored_to = point.time.text;
    return kw_point_backup_find(&point, source) && check_target(cli) && kw_point_backup_build(&point, cli);
}

static int run(struct kw_cli_context *cli) {
    if (abandons) return abandon(cli) ? KW_EXIT_OK : KW_EXIT_FAILED;
    int code = find_backup(cli) ? restore_backup(cli) : KW_EXIT_FAILED;
    kw_point_backup_close(&point);
    kw_scratch_remove();
    return code;
}

static bool parse_until(const char *text) {
    point.until_ms = -1;
    return strcmp(text, "latest") == 0 || kw_moment_parse_option("--until", text, &point.until_ms);
}

static const struct kw_cli_option options[] = {
    {"until", "TIME", "Restore a log of `backup follow` to this time, such as 2027-01-31T14:05:09Z, or to 'latest'",
     .flag = &reads_log, .parse = parse_until},
    {"server", "PROGRAM", "Replay the log with this Redis or Valkey server (default: redis-server or valkey-server)",
     .string = &point.server},
    {"match", "PATTERN", "Restore only the keys that match this glob pattern, and leave everything else unchanged",
     .string = &request.pattern},
    {"db", "N", "Match only the keys of this database (default: all databases)", .flag = &request.has_database,
     .number = &request.database, .min = 0, .max = KW_DATABASES_MAX - 1},
    {"prefix", "TEXT", "Put TEXT before the name of each matching key (default: keep the names)",
     .string = &request.prefix},
    {"replace", NULL,
     "Overwrite the matching keys that exist. Without --match, delete ALL keys and functions in the cluster first.",
     .flag = &request.replace},
    {"abandon", NULL, "Give up an interrupted restore, and let the proxies serve the incomplete data",
     .flag = &abandons},
    {"force", NULL,
     "Continue even if the data seems too large for 'maxmemory', or a transaction was parked at that time",
     .flag = &kw_cli.force},
    KW_BACKUP_TIMEOUT_OPTION(request.timeout_s),
    KW_CLI_JSON_OPTION(0),
    KW_CLI_LOGIN_OPTION,
    {0},
};

const struct kw_cli_command kw_cli_restore_command = {
    .name = "restore",
    .run = run,
    .options = options,
    .check = check_options,
    .needs = KW_CLI_LOGIN | KW_CLI_META | KW_CLI_DIRECT,
    .max_args = 1,
    .synopsis = "DIRECTORY",
    .interrupted = "Clients get LOADING until the restore has finished. " KW_CLI_RUN_AGAIN " " ABANDON_ADVICE,
};
