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
#include "cli/lib/keys.h"
#include "cli/lib/reply.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/lock_module.h"

enum { UNKNOWN_BYTES = 1024 * 1024, TTL_SLACK_MS = 1000 };

/* ---- Key sets */

struct kw_import_key *kw_import_key_new(const char *name, size_t len) {
    struct kw_import_key *key = kw_calloc(1, sizeof(*key) + len + 1);
    memcpy(key->name, name, len);
    key->len = len;
    return key;
}

void kw_import_set_add(struct kw_import_set *set, const char *name, size_t len) {
    if (kw_module_is_record(name, len) || kw_table_find(&set->table, name, len) != NULL) return;
    struct kw_import_key *key = kw_import_key_new(name, len);
    kw_table_add(&set->table, &key->node, key->name, len);
    if (set->last != NULL)
        set->last->next = key;
    else
        set->first = key;
    set->last = key;
}

unsigned kw_import_set_take(struct kw_import_set *set, struct kw_import_key *page[KW_IMPORT_PAGE]) {
    unsigned count = 0;
    for (; set->first != NULL && count < KW_IMPORT_PAGE; count++) {
        page[count] = set->first;
        set->first = page[count]->next;
        kw_table_remove(&set->table, &page[count]->node);
    }
    if (set->first == NULL) set->last = NULL;
    return count;
}

bool kw_import_set_has(const struct kw_import_set *set, const struct kw_import_key *key) {
    return kw_table_find(&set->table, key->name, key->len) != NULL;
}

static void set_remove(struct kw_import_set *set, const struct kw_import_key *key) {
    const struct kw_table_node *node = kw_table_find(&set->table, key->name, key->len);
    struct kw_import_key *previous = NULL, **link = &set->first;
    if (node == NULL) return;
    for (; &(*link)->node != node; link = &previous->next) previous = *link;
    struct kw_import_key *found = *link;
    *link = found->next;
    if (set->last == found) set->last = previous;
    kw_table_remove(&set->table, &found->node);
    kw_free(found->reason);
    kw_free(found);
}

void kw_import_set_clear(struct kw_import_set *set) {
    for (struct kw_import_key *key = set->first, *next; key != NULL; key = next) {
        next = key->next;
        kw_free(key->reason);
        kw_free(key);
    }
    kw_table_deinit(&set->table);
    *set = (struct kw_import_set){0};
}

void kw_import_requeue(struct kw_import *import, const struct kw_import_key *key) {
    kw_import_set_add(&import->changed, key->name, key->len);
    import->has_requeued = true;
}

const char *kw_import_key_format(const struct kw_import_key *key, char out[KW_IMPORT_SHOWN]) {
    struct kw_str text = {0};
    kw_cli_keys_format(&text, key->name, key->len, KW_IMPORT_SHOWN / 5);
    (void)snprintf(out, KW_IMPORT_SHOWN, "%s", text.len > 0 ? text.data : "''");
    kw_str_deinit(&text);
    return out;
}

/* ---- Pipelines */

static void append(redisContext *link, const char *command, const struct kw_import_key *key) {
    (void)redisAppendCommand(link, command, key->name, key->len);
}

redisReply *kw_import_next_reply(struct kw_import *import, redisContext *link) {
    void *reply = NULL;
    if (link->err == 0 && redisGetReply(link, &reply) == REDIS_OK && reply != NULL) return reply;
    if (import->error[0] == '\0')
        (void)snprintf(import->error, sizeof(import->error),
                       "Lost the connection to %s (%.128s). Run the same command again to resume.",
                       link == import->source ? import->options->source : import->options->proxy, link->errstr);
    return NULL;
}

/*
 * Returns true if `reply` redirects to another primary of the source cluster, whose replication stream also reports the
 * key. Sets `error` if that primary is not one of the sources. Running the command again adds it.
 */
static bool is_redirected(struct kw_import *import, const redisReply *reply) {
    if (!kw_redis_is(reply, REDIS_REPLY_ERROR)) return false;
    if (strncmp(reply->str, "MOVED ", 6) != 0 && strncmp(reply->str, "ASK ", 4) != 0) return false;
    const char *address = strrchr(reply->str, ' ') + 1;
    for (unsigned i = 0; i < import->options->source_count; i++) {
        if (strcmp(import->options->sources[i], address) == 0) return true;
    }
    if (import->error[0] == '\0')
        (void)snprintf(import->error, sizeof(import->error),
                       "The source cluster has changed: %.100s now serves slots that were on %.100s. Run the same "
                       "command again to resume.",
                       address, import->options->source);
    return true;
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

static bool has_code(const char *error, const char *code) {
    return strncmp(error, code, strlen(code)) == 0;
}

void kw_import_record_result(struct kw_import *import, const struct kw_import_key *key, const char *error) {
    if (error == NULL && import->error[0] == '\0') {
        import->copied++;
        set_remove(&import->rejected, key);
    } else if (error == NULL || is_transient(error) || has_code(error, "NOGROUP")) {
        kw_import_requeue(import, key);
    } else if (has_code(error, "OOM") || has_code(error, "NO")) {
        kw_import_requeue(import, key);
        (void)snprintf(import->error, sizeof(import->error),
                       "The import stopped because the cluster is rejecting writes: %.200s", error);
    } else if (!kw_import_set_has(&import->rejected, key)) {
        kw_import_set_add(&import->rejected, key->name, key->len);
        import->rejected.last->reason = kw_strdup(error);
    }
}

void kw_import_record_read_error(struct kw_import *import, const struct kw_import_key *key, const redisReply *error) {
    const char *text = kw_redis_is(error, REDIS_REPLY_ERROR) ? error->str : "unexpected reply";
    bool changed = has_code(text, "WRONGTYPE") || has_code(text, "NOGROUP") || has_code(text, "ERR no such key");
    if (is_redirected(import, error)) return;
    if (changed) { /* The replication stream reports the change too, so the saved position can advance. */
        kw_import_set_add(&import->changed, key->name, key->len);
        return;
    }
    kw_import_requeue(import, key);
    if (!is_locked(error) && import->error[0] == '\0')
        (void)snprintf(import->error, sizeof(import->error), "Cannot read keys from %s: %.150s",
                       import->options->source, text);
}

/* Queues RESTORE with an absolute expiry time, or with a relative TTL if the source is older than Redis 7. */
static void restore_append(const struct kw_import *import, const struct kw_import_key *key, const redisReply *value,
                           long long ttl_ms) {
    char ttl[24];
    (void)snprintf(ttl, sizeof(ttl), "%lld", ttl_ms > 0 ? ttl_ms : 0);
    const char *argv[] = {"RESTORE", key->name, ttl, value->str, "REPLACE", "ABSTTL"};
    const size_t lens[] = {7, key->len, strlen(ttl), value->len, 7, 6};
    (void)redisAppendCommandArgv(import->proxy, import->expires_at && ttl_ms > 0 ? 6 : 5, argv, lens);
}

/* Queues one command that restores or deletes the key. After a read error, queues PING and leaves the key unchanged. */
static void queue_write(struct kw_import *import, const struct kw_import_key *key, const redisReply *value,
                        const redisReply *ttl) {
    bool valid = kw_redis_is(ttl, REDIS_REPLY_INTEGER) &&
                 (kw_redis_is(value, REDIS_REPLY_STRING) || kw_redis_is(value, REDIS_REPLY_NIL));
    if (!valid) kw_import_record_read_error(import, key, kw_redis_is(value, REDIS_REPLY_ERROR) ? value : ttl);
    if (!valid)
        (void)redisAppendCommand(import->proxy, "PING");
    else if (value->type == REDIS_REPLY_STRING && ttl->integer != KW_IMPORT_MISSING)
        restore_append(import, key, value, ttl->integer);
    else
        append(import->proxy, "UNLINK %b", key);
}

/* Copies keys with DUMP and RESTORE. Returns the number of keys in `unreadable`, whose payload the cluster rejected. */
static unsigned restore_batch(struct kw_import *import, struct kw_import_key *const *keys, unsigned count,
                              struct kw_import_key **unreadable) {
    unsigned unreadable_count = 0;
    for (unsigned i = 0; i < count; i++) {
        append(import->source, "DUMP %b", keys[i]);
        append(import->source, import->expires_at ? "PEXPIRETIME %b" : "PTTL %b", keys[i]);
    }
    for (unsigned i = 0; i < count; i++) {
        redisReply *value = kw_import_next_reply(import, import->source);
        redisReply *ttl = kw_import_next_reply(import, import->source);
        queue_write(import, keys[i], value, ttl);
        freeReplyObject(value);
        freeReplyObject(ttl);
    }
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_next_reply(import, import->proxy);
        const char *error = kw_redis_is(reply, REDIS_REPLY_ERROR) ? reply->str : NULL;
        if (error != NULL && strstr(error, "payload version") != NULL) {
            import->formats_differ = true;
            unreadable[unreadable_count++] = keys[i];
        } else if (strcmp(kw_cli_reply_text(reply), "PONG") != 0) { /* PONG: nothing was copied */
            kw_import_record_result(import, keys[i], error);
        }
        freeReplyObject(reply);
    }
    return unreadable_count;
}

/* A partial or outdated copy of a rejected key could pass the comparison after a restart, so it is removed. */
static void remove_rejected(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    for (unsigned i = 0; i < count && import->error[0] == '\0'; i++) {
        if (!kw_import_set_has(&import->rejected, keys[i])) continue;
        append(import->proxy, "UNLINK %b", keys[i]);
        redisReply *reply = kw_import_next_reply(import, import->proxy);
        if (reply == NULL || (reply->type == REDIS_REPLY_ERROR && is_transient(reply->str)))
            kw_import_requeue(import, keys[i]);
        freeReplyObject(reply);
    }
}

static void batch_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, long long bytes) {
    if (import->formats_differ) {
        kw_import_rebuild(import, keys, count, bytes);
    } else {
        struct kw_import_key *unreadable[KW_IMPORT_PAGE];
        unsigned unreadable_count = restore_batch(import, keys, count, unreadable);
        if (unreadable_count > 0) kw_import_rebuild(import, unreadable, unreadable_count, bytes);
    }
    remove_rejected(import, keys, count);
}

bool kw_import_copy(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    long long sizes[KW_IMPORT_PAGE];
    for (unsigned i = 0; i < count; i++) append(import->source, "MEMORY USAGE %b", keys[i]);
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_next_reply(import, import->source);
        sizes[i] = kw_cli_reply_int(reply, kw_redis_is(reply, REDIS_REPLY_NIL) ? 0 : UNKNOWN_BYTES);
        freeReplyObject(reply);
    }
    for (unsigned from = 0, to; from < count && import->error[0] == '\0'; from = to) {
        long long bytes = sizes[from];
        for (to = from + 1; to < count && bytes + sizes[to] <= KW_IMPORT_BATCH_BYTES; to++) bytes += sizes[to];
        batch_copy(import, keys + from, to - from, bytes);
    }
    return import->error[0] == '\0';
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

static void request_properties(const struct kw_import *import, redisContext *link, const struct kw_import_key *key,
                               const redisReply *type) {
    append(link, "TYPE %b", key);
    append(link, import->expires_at ? "PEXPIRETIME %b" : "PTTL %b", key);
    append(link, length_command(type), key);
    append(link, strcmp(kw_cli_reply_text(type), "stream") == 0 ? "XINFO STREAM %b" : "EXISTS %b", key);
}

static bool properties_equal(struct kw_import *import) {
    bool same = true;
    for (unsigned i = 0; i < 4; i++) {
        redisReply *one = kw_import_next_reply(import, import->source),
                   *other = kw_import_next_reply(import, import->proxy);
        bool equals = i == 1 ? ttl_equal(import, one, other) : property_equal(one, other);
        same = (equals || is_redirected(import, one)) && same;
        freeReplyObject(one);
        freeReplyObject(other);
    }
    return same;
}

void kw_import_compare(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, bool *same) {
    for (unsigned i = 0; i < count; i++) append(import->source, "TYPE %b", keys[i]);
    redisReply *type[KW_IMPORT_PAGE];
    for (unsigned i = 0; i < count; i++) type[i] = kw_import_next_reply(import, import->source);
    for (unsigned i = 0; i < count; i++) {
        request_properties(import, import->source, keys[i], type[i]);
        request_properties(import, import->proxy, keys[i], type[i]);
        freeReplyObject(type[i]);
    }
    for (unsigned i = 0; i < count; i++) same[i] = properties_equal(import);
}

void kw_import_sweep(struct kw_import *import, struct kw_import_key *const *keys, unsigned count) {
    for (unsigned i = 0; i < count; i++) append(import->source, "EXISTS %b", keys[i]);
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_next_reply(import, import->source);
        if (kw_cli_reply_int(reply, 1) == 0 || is_locked(reply)) kw_import_requeue(import, keys[i]);
        freeReplyObject(reply);
    }
}
