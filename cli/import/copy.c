/*
 * Copies and compares keys. Each page is split into batches by MEMORY USAGE, so that only a few megabytes are in flight
 * unless a single value is larger.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cli/import/import.h"
#include "cli/import/rebuild.h"
#include "cli/lib/reply.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/lock_module.h"

enum { UNKNOWN_BYTES = 1024 * 1024, TTL_SLACK_MS = 1000, PROPERTIES = 4 };
enum { LARGE_BYTES = 32 * 1024 * 1024 };

/* ---- Pipelines */

static void ask_source(const char *command, const struct kw_import_key *key) {
    (void)redisAppendCommand(key->from, command, key->name, key->len);
}

static void ask_target(const char *command, const struct kw_import_key *key) {
    (void)redisAppendCommand(key->to, command, key->copy, key->copy_len);
}

static redisReply *next_reply(struct kw_import_job *job, redisContext *link, const char *address) {
    void *reply = NULL;
    if (link->err == 0 && redisGetReply(link, &reply) == REDIS_OK && reply != NULL) return reply;
    kw_import_fail(job, "Lost the connection to %s (%s). Run the same command again to resume.", address, link->errstr);
    return NULL;
}

redisReply *kw_import_source_reply(struct kw_import *import, const struct kw_import_key *key) {
    return next_reply(import->job, key->from, import->address);
}

redisReply *kw_import_target_reply(struct kw_import *import, const struct kw_import_key *key) {
    return next_reply(import->job, key->to, import->job->options->target);
}

static bool has_code(const char *error, const char *code) {
    return strncmp(error, code, strlen(code)) == 0;
}

static bool is_redirect(const char *error) {
    return has_code(error, "MOVED ") || has_code(error, "ASK ");
}

/*
 * Hands a key to the source that a redirect names. While its slot is migrating, the two sources pass the key back and
 * forth. Fails the job if that primary is not one of the sources. Running the command again adds it.
 */
static void follow_redirect(struct kw_import *import, const struct kw_import_key *key, const char *redirect) {
    struct kw_import_job *job = import->job;
    const char *address = strrchr(redirect, ' ') + 1;
    for (unsigned i = 0; i < job->count; i++) {
        if (strcmp(job->sources[i].address, address) != 0) continue;
        kw_import_hand_over(&job->sources[i], key);
        return;
    }
    kw_import_requeue(import, key);
    kw_import_fail(job,
                   "The %s stopped because the cluster has failed over or is migrating slots (%s). Run the same "
                   "command again to resume.",
                   job->options->noun, redirect);
}

/* Returns true if a cross-slot transaction on the source holds the key. It can be read again within moments. */
static bool is_locked(const redisReply *reply) {
    return kw_redis_is(reply, REDIS_REPLY_ERROR) && kw_module_is_rejection(reply->str);
}

/* ---- Copying */

/* Returns true for an error that a retry can fix, such as one caused by a failover, slot migration or slow script. */
static bool is_transient(const char *error) {
    static const char *const list[] = {"CLUSTERDOWN", "TRYAGAIN",   "LOADING", "INDOUBT", "BUSY",
                                       "MASTERDOWN",  "NOREPLICAS", "TIMEOUT", "MOVED",   "ASK"};
    size_t len = strcspn(error, " ");
    for (size_t i = 0; i < KW_ARRAY_LEN(list); i++) {
        if (strlen(list[i]) == len && strncmp(error, list[i], len) == 0) return true;
    }
    return kw_module_is_rejection(error);
}

void kw_import_record_result(struct kw_import *import, const struct kw_import_key *key, const char *error) {
    struct kw_import_job *job = import->job;
    if (error == NULL && !kw_import_failed(job)) {
        import->copied++;
        kw_import_set_remove(&import->rejected, key);
    } else if (error == NULL || is_transient(error) || has_code(error, "NOGROUP")) {
        kw_import_requeue(import, key);
    } else if (has_code(error, "OOM") || has_code(error, "NO") || has_code(error, "READONLY")) {
        kw_import_requeue(import, key);
        kw_import_fail(job, "The %s stopped because %s is rejecting writes: %s", job->options->noun,
                       job->options->target, error);
    } else if (!kw_import_set_has(&import->rejected, key)) {
        kw_import_set_add(&import->rejected, key);
        import->rejected.last->reason = kw_strdup(error);
    }
}

void kw_import_record_read_error(struct kw_import *import, const struct kw_import_key *key, const redisReply *error) {
    const char *text = kw_cli_reply_error(error, "unexpected reply");
    if (is_redirect(text)) {
        follow_redirect(import, key, text);
    } else if (has_code(text, "WRONGTYPE") || has_code(text, "NOGROUP") || has_code(text, "ERR no such key")) {
        /* The replication stream reports the change too, so the saved position can advance. */
        kw_import_set_add(&import->changed, key);
    } else if (is_locked(error) && import->phase == KW_IMPORT_FOLLOW) {
        /* Retry within the round. Under load, some key is locked in every round, so none would ever be complete. */
        kw_import_set_add(&import->round, key);
    } else {
        kw_import_requeue(import, key);
        if (!is_locked(error)) kw_import_fail(import->job, "Cannot read keys from %s: %s", import->address, text);
    }
}

/* Queues RESTORE with an absolute expiry time, or with a relative TTL if the source is older than Redis 7. */
static void restore_append(const struct kw_import *import, const struct kw_import_key *key, const redisReply *value,
                           long long ttl_ms) {
    char ttl[24];
    (void)snprintf(ttl, sizeof(ttl), "%lld", ttl_ms > 0 ? ttl_ms : 0);
    const char *argv[] = {"RESTORE", key->copy, ttl, value->str, "REPLACE", "ABSTTL"};
    const size_t lens[] = {7, key->copy_len, strlen(ttl), value->len, 7, 6};
    (void)redisAppendCommandArgv(key->to, import->expires_at && ttl_ms > 0 ? 6 : 5, argv, lens);
}

/* Queues one command that restores or deletes the copy. Returns false after a read error, and queues nothing. */
static bool queue_write(struct kw_import *import, const struct kw_import_key *key, const redisReply *value,
                        const redisReply *ttl) {
    bool valid = kw_redis_is(ttl, REDIS_REPLY_INTEGER) &&
                 (kw_redis_is(value, REDIS_REPLY_STRING) || kw_redis_is(value, REDIS_REPLY_NIL));
    if (!valid)
        kw_import_record_read_error(import, key, kw_redis_is(value, REDIS_REPLY_ERROR) ? value : ttl);
    else if (value->type == REDIS_REPLY_STRING && ttl->integer != KW_IMPORT_MISSING)
        restore_append(import, key, value, ttl->integer);
    else
        ask_target("UNLINK %b", key);
    return valid;
}

/* Copies keys with DUMP and RESTORE. Returns the number of keys in `unreadable`, whose payload the target rejected. */
static unsigned restore_batch(struct kw_import *import, struct kw_import_key *const *keys, unsigned count,
                              struct kw_import_key **unreadable) {
    unsigned unreadable_count = 0;
    bool queued[KW_IMPORT_PAGE];
    for (unsigned i = 0; i < count; i++) {
        ask_source("DUMP %b", keys[i]);
        ask_source(import->expires_at ? "PEXPIRETIME %b" : "PTTL %b", keys[i]);
    }
    for (unsigned i = 0; i < count; i++) {
        redisReply *value = kw_import_source_reply(import, keys[i]);
        redisReply *ttl = kw_import_source_reply(import, keys[i]);
        queued[i] = queue_write(import, keys[i], value, ttl);
        freeReplyObject(value);
        freeReplyObject(ttl);
    }
    for (unsigned i = 0; i < count; i++) {
        if (!queued[i]) continue;
        redisReply *reply = kw_import_target_reply(import, keys[i]);
        const char *error = kw_cli_reply_error(reply, NULL);
        if (error != NULL && strstr(error, "payload version") != NULL) {
            import->formats_differ = true;
            unreadable[unreadable_count++] = keys[i];
        } else {
            kw_import_record_result(import, keys[i], error);
        }
        freeReplyObject(reply);
    }
    return unreadable_count;
}

/* A partial or outdated copy of a rejected key could pass the comparison after a restart, so it is removed. */
static void remove_rejected(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    for (unsigned i = 0; i < count && !kw_import_failed(import->job); i++) {
        if (!kw_import_set_has(&import->rejected, keys[i])) continue;
        ask_target("UNLINK %b", keys[i]);
        redisReply *reply = kw_import_target_reply(import, keys[i]);
        if (reply == NULL || (reply->type == REDIS_REPLY_ERROR && is_transient(reply->str)))
            kw_import_requeue(import, keys[i]);
        freeReplyObject(reply);
    }
}

/* DUMP and RESTORE block a server for the entire value, which can cause a failover. These types lose nothing in parts.
 */
static bool copies_in_parts(struct kw_import *import, const struct kw_import_key *key, long long bytes) {
    static const char *const names[] = {"string", "list", "set", "zset", "hash"};
    if (bytes < LARGE_BYTES || !import->expires_at) return false;
    ask_source("TYPE %b", key);
    redisReply *type = kw_import_source_reply(import, key);
    bool found = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) found = found || strcmp(kw_cli_reply_text(type), names[i]) == 0;
    freeReplyObject(type);
    return found;
}

static void batch_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, long long bytes) {
    if (import->formats_differ || copies_in_parts(import, keys[0], bytes)) {
        kw_import_rebuild(import, keys, count, bytes);
    } else {
        struct kw_import_key *unreadable[KW_IMPORT_PAGE];
        unsigned unreadable_count = restore_batch(import, keys, count, unreadable);
        if (unreadable_count > 0) kw_import_rebuild(import, unreadable, unreadable_count, bytes);
    }
    remove_rejected(import, keys, count);
}

void kw_import_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    long long sizes[KW_IMPORT_PAGE];
    for (unsigned i = 0; i < count; i++) ask_source("MEMORY USAGE %b", keys[i]);
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_source_reply(import, keys[i]);
        sizes[i] = kw_cli_reply_int(reply, kw_redis_is(reply, REDIS_REPLY_NIL) ? 0 : UNKNOWN_BYTES);
        freeReplyObject(reply);
    }
    for (unsigned from = 0, to; from < count && !kw_import_failed(import->job); from = to) {
        long long bytes = sizes[from];
        for (to = from + 1; to < count && bytes + sizes[to] <= KW_IMPORT_BATCH_BYTES; to++) bytes += sizes[to];
        batch_copy(import, keys + from, to - from, bytes);
        if (to < count || bytes >= KW_IMPORT_BATCH_BYTES / 2) kw_import_feed_keep_up(import->job);
    }
}

/* ---- Comparing */

static const struct type_row {
    const char *type, *length;
} types[] = {
    {"string", "STRLEN %b"}, {"list", "LLEN %b"},  {"hash", "HLEN %b"},
    {"set", "SCARD %b"},     {"zset", "ZCARD %b"}, {"stream", "XINFO GROUPS %b"},
};

static const char *length_command(const redisReply *type) {
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(kw_cli_reply_text(type), types[i].type) == 0) return types[i].length;
    }
    return "EXISTS %b";
}

static bool equal(const redisReply *a, const redisReply *b) {
    if (a == NULL || b == NULL) return false;
    if (a->type != b->type || a->integer != b->integer || a->len != b->len || a->elements != b->elements) return false;
    if (a->str != NULL && memcmp(a->str, b->str, a->len) != 0) return false;
    for (size_t i = 0; i < a->elements; i++) {
        if (!equal(a->element[i], b->element[i])) return false;
    }
    return true;
}

/*
 * Compares two replies. For XINFO STREAM and XINFO GROUPS, ignores the fields that the source lacks, and those that
 * depend on the server version, such as the lag and the size of the radix tree.
 */
static bool property_equal(const redisReply *source, const redisReply *copy) {
    static const char *const fields[] = {
        "length",    "last-generated-id", "max-deleted-entry-id", "entries-added", "name",
        "consumers", "pending",           "last-delivered-id",    "entries-read"};
    if (!kw_redis_is(source, REDIS_REPLY_ARRAY) || !kw_redis_is(copy, REDIS_REPLY_ARRAY)) return equal(source, copy);
    if (source->elements == 0 || kw_redis_is(source->element[0], REDIS_REPLY_ARRAY)) {
        bool same = source->elements == copy->elements;
        for (size_t i = 0; same && i < source->elements; i++)
            same = property_equal(source->element[i], copy->element[i]);
        return same;
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        const redisReply *value = kw_cli_map_get(source, fields[i]);
        if (value != NULL && !equal(value, kw_cli_map_get(copy, fields[i]))) return false;
    }
    return true;
}

/* Allows some slack before Redis 7, where the two relative TTLs are read at different times. */
static bool ttl_equal(const struct kw_import *import, const redisReply *a, const redisReply *b) {
    long long one = kw_cli_reply_int(a, 0), other = kw_cli_reply_int(b, 0);
    return one == other || (!import->expires_at && one > 0 && other > 0 && llabs(one - other) < TTL_SLACK_MS);
}

static void request_properties(const struct kw_import *import, const struct kw_import_key *key,
                               const redisReply *type) {
    const char *const commands[PROPERTIES] = {
        "TYPE %b", import->expires_at ? "PEXPIRETIME %b" : "PTTL %b", length_command(type),
        strcmp(kw_cli_reply_text(type), "stream") == 0 ? "XINFO STREAM %b" : "EXISTS %b"};
    for (unsigned i = 0; i < PROPERTIES; i++) {
        ask_source(commands[i], key);
        ask_target(commands[i], key);
    }
}

/* A key that has moved to another source counts as equal, because that source's stream reports it. */
static bool properties_equal(struct kw_import *import, const struct kw_import_key *key) {
    bool same = true;
    for (unsigned i = 0; i < PROPERTIES; i++) {
        redisReply *one = kw_import_source_reply(import, key), *other = kw_import_target_reply(import, key);
        bool equals = i == 1 ? ttl_equal(import, one, other) : property_equal(one, other);
        same = (equals || is_redirect(kw_cli_reply_error(one, ""))) && same;
        freeReplyObject(one);
        freeReplyObject(other);
    }
    return same;
}

void kw_import_compare(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, bool *same) {
    for (unsigned i = 0; i < count; i++) ask_source("TYPE %b", keys[i]);
    redisReply *type[KW_IMPORT_PAGE];
    for (unsigned i = 0; i < count; i++) type[i] = kw_import_source_reply(import, keys[i]);
    for (unsigned i = 0; i < count; i++) {
        request_properties(import, keys[i], type[i]);
        freeReplyObject(type[i]);
    }
    for (unsigned i = 0; i < count; i++) same[i] = properties_equal(import, keys[i]);
}

void kw_import_sweep(struct kw_import *const *owners, struct kw_import_key *const *keys, unsigned count) {
    for (unsigned i = 0; i < count; i++) ask_source("EXISTS %b", keys[i]);
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_source_reply(owners[i], keys[i]);
        if (kw_cli_reply_int(reply, 0) == 0) kw_import_hand_over(owners[i], keys[i]);
        freeReplyObject(reply);
    }
}
