/* Each check ends its message with what to change. None of them writes to the cluster. */
#include "cli/backup/target.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/lib/link.h"
#include "cli/lib/report.h"
#include "cli/lib/text.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"
#include "cluster/restore.h"
#include "lua/library/library.h"

#define UNCHANGED "No changes were made."

enum { DUMP_TRAILER_BYTES = 10 /* the RDB version and a checksum */ };

/* `keyway-cli local up` and the playbooks install the bundled library in every new cluster. */
static bool is_keyway_library(const char *name) {
    return kw_library_is_internal(name) || strcmp(name, KW_LIBRARY_NAME) == 0;
}

static bool count_libraries(struct kw_backup_shards *shards, size_t *most) {
    if (!kw_backup_broadcast(shards, "FUNCTION LIST")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        size_t count = 0;
        KW_REDIS_FOREACH (library, shards->at[i].reply)
            count += !is_keyway_library(kw_redis_map_string(library, "library_name"));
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
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_redis_string(kw_redis_at(page, 0)));
        KW_REDIS_FOREACH (key, kw_redis_at(page, 1)) {
            internal += kw_namespace_is_internal(key->str, (size_t)key->len);
            seen++;
        }
        freeReplyObject(page);
        if (cursor[0] == '\0' || strcmp(cursor, "0") == 0) break;
    }
    return internal;
}

bool kw_target_check_empty(struct kw_backup_shards *shards, const struct kw_archive *archive) {
    size_t libraries = 0;
    long long keys = 0;
    if (!count_libraries(shards, &libraries) || !kw_backup_broadcast(shards, "DBSIZE")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        long long visible = kw_redis_int(shard->reply, 0) - count_internal_keys(shard->node.link);
        if (visible > 0) keys += visible;
    }
    if (keys == 0 && libraries == 0) return true;
    struct kw_str restored = {0};
    bool repeats = kw_backup_read_record(shards->cli, "families", KW_RESTORED_KEY, &restored) &&
                   strcmp(restored.data, kw_archive_text(archive->manifest, "id")) == 0;
    kw_report_error("The cluster is not empty: it has %lld key%s and %zu function librar%s. " UNCHANGED " %s", keys,
                    KW_CLI_PLURAL(keys), libraries, libraries == 1 ? "y" : "ies",
                    repeats ? "This backup has already been restored here. Restoring it again with --replace would "
                              "delete every write since then."
                            : "To delete them and restore the backup, pass --replace.");
    kw_str_deinit(&restored);
    return false;
}

/* ---- Compatibility */

static bool is_same_setting(const char *a, const char *b) {
    unsigned a_mask, b_mask;
    return strcmp(a, b) == 0 ||
           (kw_namespace_parse_spread(a, &a_mask) && kw_namespace_parse_spread(b, &b_mask) && a_mask == b_mask);
}

/* A proxy that starts later compares these settings itself. A running one would exit or use the wrong key names. */
static bool check_fixed_settings(struct kw_cli_context *cli, const struct kw_archive *archive) {
    struct kw_str value = {0};
    redisReply *status = kw_cli_meta_query(cli->meta, "STATUS", cli->command);
    bool good = status != NULL, has_proxies = kw_redis_map_int(status, "proxies", 0) > 0;
    freeReplyObject(status);
    for (size_t i = 0; good && has_proxies && i < KW_ARCHIVE_FIXED_SETTINGS; i++) {
        const struct kw_archive_setting *setting = &kw_archive_fixed_settings[i];
        const char *saved = kw_archive_text(json_object_get(archive->manifest, "fixed_settings"), setting->name);
        good = kw_backup_read_record(cli, "config", setting->name, &value);
        const char *current = value.len > 0 ? value.data : setting->fallback;
        if (!good || is_same_setting(saved, current)) continue;
        kw_report_error("The setting '%s' is '%s' in the backup but '%s' in the cluster, and running proxies cannot "
                        "change it. " UNCHANGED " Stop the proxies, restore the backup, and start them with its value.",
                        setting->name, saved, current);
        good = false;
    }
    kw_str_deinit(&value);
    return good;
}

/* FUNCTION DUMP is the only command that reveals a server's RDB version without needing a key. */
static bool check_types(struct kw_backup_shards *shards, const struct kw_archive_contents *contents) {
    if (!kw_backup_broadcast(shards, "FUNCTION DUMP")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        const redisReply *dump = shard->reply;
        unsigned version =
            dump->len >= DUMP_TRAILER_BYTES ? (unsigned char)dump->str[dump->len - DUMP_TRAILER_BYTES] : 0;
        for (size_t code = 0; code < KW_ARRAY_LEN(contents->types); code++) {
            const struct kw_rdb_type *type = contents->types[code];
            if (type == NULL || kw_rdb_type_is_readable(type, version)) continue;
            kw_report_error("Node %s cannot load the %s in this backup: they need RDB version %u, and the node has "
                            "version %u. " UNCHANGED " Restore into the server version that the backup was taken from, "
                            "then copy the data with `keyway-cli import`.",
                            shard->node.name, type->name, type->version, version);
            return false;
        }
    }
    return true;
}

/* The limits are not checked on a node that denies CONFIG GET. */
static bool check_limits(struct kw_backup_shards *shards, uint64_t largest_bytes) {
    static const char *const names[] = {"proto-max-bulk-len", "client-query-buffer-limit"};
    if (!kw_backup_ask(shards, "CONFIG GET proto-max-bulk-len client-query-buffer-limit")) return false;
    for (const struct kw_backup_shard *shard = shards->at; shard < shards->at + shards->count; shard++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
            unsigned long long limit = strtoull(kw_redis_map_string(shard->reply, names[i]), NULL, 10);
            if (limit == 0 || limit >= largest_bytes) continue;
            kw_report_error("The backup has a value of %llu bytes, but '%s' is %llu on node %s. " UNCHANGED
                            " Raise that setting on all Redis nodes.",
                            (unsigned long long)largest_bytes, names[i], limit, shard->node.name);
            return false;
        }
    }
    return true;
}

bool kw_target_check_compatible(struct kw_backup_shards *shards, const struct kw_archive *archive) {
    return check_fixed_settings(shards->cli, archive) && check_types(shards, &archive->contents) &&
           check_limits(shards, archive->contents.largest_bytes);
}

bool kw_target_check_capacity(struct kw_backup_shards *shards, const struct kw_archive *archive) {
    char needed[KW_CLI_AMOUNT_SIZE], available[KW_CLI_AMOUNT_SIZE];
    uint64_t total_bytes = 0;
    if (!kw_backup_broadcast(shards, "INFO memory")) return false;
    for (size_t i = 0; i < shards->count; i++) {
        long long limit = kw_redis_info_number(kw_redis_string(shards->at[i].reply), "maxmemory");
        if (limit == 0) return true;
        total_bytes += (uint64_t)limit;
    }
    if (total_bytes >= kw_archive_memory_bytes(archive)) return true;
    kw_report_error("The data used %s of memory, but 'maxmemory' allows only %s on all primaries together. " UNCHANGED
                    " Raise 'maxmemory' or add shards. To try anyway, pass --force.",
                    kw_cli_amount_bytes(needed, kw_archive_memory_bytes(archive)),
                    kw_cli_amount_bytes(available, total_bytes));
    return false;
}
