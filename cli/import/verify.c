/*
 * Compares every key with its copy. Small keys with the same DUMP payload are equal. All others are compared element by
 * element, with short commands, because encodings differ between servers. Keys that differ are collected in their
 * source's `rejected`, and compared again at the end in case a running job was about to copy them.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/import/data_types.h"
#include "cli/import/job.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { DUMP_BYTES = 64 * 1024, DUMP_FOOTER = 10, PART_BYTES = 1024 * 1024, PART = 200, TTL_SLACK_MS = 1000 };
enum {
    RECHECKS = 2,
    RECHECK_MS = 200,
    CONFIRM_MS = 1000,
    DIFFERENCES_MAX = 10000,
    SHOWN = 20,
    PENDING_IDLE = 2,
    ID_SIZE = 48
};

/* The replies of both sides to the same command. */
struct pair {
    redisReply *source, *copy;
};

/* These take a format whose first value is the key's name. */
#define SEND(key, format, ...)                                                                                         \
    ((void)redisAppendCommand((key)->from, format, (key)->name, (key)->len, __VA_ARGS__),                              \
     (void)redisAppendCommand((key)->to, format, (key)->copy, (key)->copy_len, __VA_ARGS__))
#define ASK(pair, key, ...) (SEND(key, __VA_ARGS__), receive(pair, key))

static void pair_free(struct pair *pair) {
    freeReplyObject(pair->source);
    freeReplyObject(pair->copy);
    *pair = (struct pair){0};
}

/* Replaces the replies in `pair`. Returns false if one is an error. */
static bool receive(struct pair *pair, const struct kw_import_key *key) {
    pair_free(pair);
    pair->source = kw_import_source_reply(key);
    pair->copy = kw_import_target_reply(key);
    return pair->source != NULL && pair->source->type != REDIS_REPLY_ERROR && pair->copy != NULL &&
           pair->copy->type != REDIS_REPLY_ERROR;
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

/* ---- Values */

/* The footer has the server's RDB version. */
static bool payloads_equal(const struct pair *dumps) {
    const redisReply *a = dumps->source, *b = dumps->copy;
    return a->len == b->len && a->len > DUMP_FOOTER && memcmp(a->str, b->str, a->len - DUMP_FOOTER) == 0;
}

/* A HyperLogLog caches its cardinality, so reading it with PFCOUNT changes those bytes. */
static void clear_cached_count(redisReply *value) {
    enum { CACHE_AT = 8, CACHE_BYTES = 8 };
    if (value->len >= CACHE_AT + CACHE_BYTES && memcmp(value->str, "HYLL", 4) == 0)
        memset(value->str + CACHE_AT, 0, CACHE_BYTES);
}

/* Compares a string or a list. */
static bool ranges_equal(const struct kw_import_key *key, struct pair *pair, const char *format, long long step) {
    for (long long at = 0;; at += step) {
        if (!ASK(pair, key, format, at, at + step - 1)) return false;
        if (at == 0) clear_cached_count(pair->source);
        if (at == 0) clear_cached_count(pair->copy);
        if (!equal(pair->source, pair->copy)) return false;
        if (pair->source->len + pair->source->elements < (size_t)step) return true;
    }
}

/* Servers print the same score differently. */
static bool sorted_sets_equal(const struct kw_import_key *key, struct pair *pair) {
    for (long long at = 0;; at += PART) {
        if (!ASK(pair, key, "ZRANGE %b %lld %lld WITHSCORES", at, at + PART - 1)) return false;
        size_t count = kw_redis_len(pair->source);
        bool same = count == kw_redis_len(pair->copy);
        for (size_t i = 0; same && i < count; i++) {
            const redisReply *a = pair->source->element[i], *b = pair->copy->element[i];
            same = equal(a, b) || (i % 2 == 1 && strtod(kw_redis_string(a), NULL) == strtod(kw_redis_string(b), NULL));
        }
        if (!same || count == 0) return same;
    }
}

static bool look_up(const struct kw_import_key *key, struct pair *pair, const char *command, const redisReply *elements,
                    size_t step) {
    struct kw_str out = {0};
    kw_rebuild_format_lookup(&out, command, (struct kw_arg){key->name, key->len}, elements, step);
    (void)redisAppendFormattedCommand(key->from, out.data, out.len);
    kw_str_clear(&out);
    kw_rebuild_format_lookup(&out, command, (struct kw_arg){key->copy, key->copy_len}, elements, step);
    (void)redisAppendFormattedCommand(key->to, out.data, out.len);
    kw_str_deinit(&out);
    return receive(pair, key);
}

/* A server without field TTLs replies with an error. */
static bool field_ttls_equal(const struct kw_import_key *key, struct pair *pair, const redisReply *elements) {
    (void)look_up(key, pair, "HPEXPIRETIME", elements, 2);
    for (size_t i = 0; i < elements->elements / 2; i++) {
        if (kw_redis_int(kw_redis_at(pair->source, i), KW_IMPORT_NO_TTL) !=
            kw_redis_int(kw_redis_at(pair->copy, i), KW_IMPORT_NO_TTL))
            return false;
    }
    return true;
}

/* Compares a hash or a set: both have the same size, and the copy has each of the source's elements. */
static bool members_equal(const struct kw_import_key *key, struct pair *pair, bool is_hash) {
    char cursor[ID_SIZE] = "0";
    bool same = ASK(pair, key, is_hash ? "HLEN %b" : "SCARD %b", 0) && equal(pair->source, pair->copy);
    while (same) {
        redisReply *page = kw_import_ask_source(key->source, key->from, "%s %b %s COUNT %d",
                                                is_hash ? "HSCAN" : "SSCAN", key->name, key->len, cursor, PART);
        const redisReply *elements = kw_redis_at(page, 1);
        same = elements != NULL;
        if (kw_redis_len(elements) > 0)
            same = look_up(key, pair, is_hash ? "HMGET" : "SMISMEMBER", elements, is_hash ? 2 : 1) &&
                   equal(pair->source, pair->copy) && (!is_hash || field_ttls_equal(key, pair, elements));
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_redis_string(kw_redis_at(page, 0)));
        freeReplyObject(page);
        if (strcmp(cursor, "0") == 0) break;
    }
    return same;
}

/* ---- Streams */

/* Ignores the fields of XINFO that depend on the server's version, or that it does not replicate. */
static bool properties_equal(const redisReply *source, const redisReply *copy) {
    static const char *const fields[] = {"length", "last-generated-id", "max-deleted-entry-id", "entries-added",
                                         "name",   "last-delivered-id", "entries-read"};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++) {
        const redisReply *value = kw_redis_map_get(source, fields[i]);
        if (value != NULL && !equal(value, kw_redis_map_get(copy, fields[i]))) return false;
    }
    return true;
}

/* Compares the entries, or the pending entries of `group` without their idle times. */
static bool rows_equal(const struct kw_import_key *key, struct pair *pair, const redisReply *group) {
    for (char start[ID_SIZE] = "-";;) {
        bool same = group == NULL
                        ? ASK(pair, key, "XRANGE %b %s + COUNT %d", start, PART)
                        : ASK(pair, key, "XPENDING %b %b %s + %d", group->str, (size_t)group->len, start, PART);
        size_t count = kw_redis_len(pair->source);
        same = same && count == kw_redis_len(pair->copy);
        for (size_t i = 0; same && i < count; i++) {
            const redisReply *a = pair->source->element[i], *b = pair->copy->element[i];
            for (size_t j = 0; same && j < kw_redis_len(a); j++)
                same = j == PENDING_IDLE || equal(a->element[j], kw_redis_at(b, j));
        }
        if (!same || count < PART) return same;
        (void)snprintf(start, sizeof(start), "%s", kw_redis_string(kw_redis_at(pair->source->element[count - 1], 0)));
    }
}

static const char *stream_difference(const struct kw_import_key *key, struct pair *pair) {
    struct pair groups = {0};
    if (!ASK(pair, key, "XINFO STREAM %b", 0) || !properties_equal(pair->source, pair->copy) ||
        !rows_equal(key, pair, NULL))
        return "its entries differ";
    bool same = ASK(&groups, key, "XINFO GROUPS %b", 0) && kw_redis_len(groups.source) == kw_redis_len(groups.copy);
    const char *difference = same ? NULL : "its consumer groups differ";
    for (size_t i = 0; difference == NULL && i < kw_redis_len(groups.source); i++) {
        if (!properties_equal(groups.source->element[i], groups.copy->element[i]))
            difference = "its consumer groups differ";
        else if (!rows_equal(key, pair, kw_redis_map_get(groups.source->element[i], "name")))
            difference = "its pending entries differ";
    }
    pair_free(&groups);
    return difference;
}

/* ---- Keys */

static const char *value_difference(const struct kw_import_key *key, struct pair *pair, const char *type) {
    bool same;
    if (strcmp(type, "stream") == 0) return stream_difference(key, pair);
    if (strcmp(type, "string") == 0)
        same = ranges_equal(key, pair, "GETRANGE %b %lld %lld", PART_BYTES);
    else if (strcmp(type, "list") == 0)
        same = ranges_equal(key, pair, "LRANGE %b %lld %lld", PART);
    else if (strcmp(type, "zset") == 0)
        same = sorted_sets_equal(key, pair);
    else if (strcmp(type, "hash") == 0 || strcmp(type, "set") == 0)
        same = members_equal(key, pair, type[0] == 'h');
    else
        return ASK(pair, key, "DUMP %b", 0) && payloads_equal(pair) ? NULL : "its DUMP payload differs";
    return same ? NULL : "its value differs";
}

/* What the pipelined commands have found out about a key. */
struct finding {
    char type[ID_SIZE];
    const char *difference;
    bool is_small, is_equal;
};

/* Before Redis 7, TTLs are relative, and are read at different times. */
static void receive_summary(const struct kw_import_key *key, struct pair *pair, struct finding *finding) {
    bool readable = receive(pair, key);
    (void)snprintf(finding->type, sizeof(finding->type), "%s", kw_redis_string(pair->source));
    bool is_missing = strcmp(finding->type, "none") == 0;
    if (!readable)
        finding->difference = "it cannot be read on both sides";
    else if (!equal(pair->source, pair->copy))
        finding->difference = is_missing                             ? "it exists only in the copy"
                              : kw_redis_text_is(pair->copy, "none") ? "it is missing from the copy"
                                                                     : "its type differs";
    finding->is_equal = is_missing;
    (void)receive(pair, key);
    long long a = kw_redis_int(pair->source, 0), b = kw_redis_int(pair->copy, 1);
    bool is_close = !key->source->expires_at && a > 0 && b > 0 && llabs(a - b) < TTL_SLACK_MS;
    if (a != b && !is_close && finding->difference == NULL) finding->difference = "its TTL differs";
    finding->is_small = receive(pair, key) && finding->difference == NULL && !is_missing &&
                        kw_redis_int(pair->source, 0) + kw_redis_int(pair->copy, 0) < 2LL * DUMP_BYTES;
}

void kw_import_verify_page(struct kw_import_key *const *keys, unsigned count) {
    struct finding *findings = kw_calloc(count + 1, sizeof(*findings));
    struct pair pair = {0};
    for (unsigned i = 0; i < count; i++) {
        SEND(keys[i], "TYPE %b", 0);
        SEND(keys[i], keys[i]->source->expires_at ? "PEXPIRETIME %b" : "PTTL %b", 0);
        SEND(keys[i], "MEMORY USAGE %b", 0);
    }
    for (unsigned i = 0; i < count; i++) receive_summary(keys[i], &pair, &findings[i]);
    for (unsigned i = 0; i < count; i++) {
        if (findings[i].is_small) SEND(keys[i], "DUMP %b", 0);
    }
    for (unsigned i = 0; i < count; i++) {
        if (findings[i].is_small) findings[i].is_equal = receive(&pair, keys[i]) && payloads_equal(&pair);
    }
    for (unsigned i = 0; i < count; i++) {
        struct kw_import *import = keys[i]->source;
        const char *difference = findings[i].difference;
        if (difference == NULL && !findings[i].is_equal)
            difference = value_difference(keys[i], &pair, findings[i].type);
        if (difference == NULL || kw_import_failed(import->job)) continue;
        struct kw_import_key *different = kw_import_set_add(&import->rejected, keys[i]);
        if (different->reason == NULL) different->reason = kw_strdup(difference);
        if (import->rejected.table.count > DIFFERENCES_MAX)
            kw_import_fail(import->job, "The comparison stopped because more than %d keys differ.", DIFFERENCES_MAX);
    }
    pair_free(&pair);
    kw_free(findings);
}

/* A key that has moved during the comparison is compared again under its new name. */
static void await_mapping(struct kw_import_job *job) {
    while (job->options->reload_mapping != NULL && !kw_import_failed(job) && !job->options->reload_mapping(job))
        kw_process_pause_ms(RECHECK_MS);
}

static void recheck(struct kw_import *import) {
    struct kw_import_set suspects = import->rejected;
    struct kw_import_key *page[KW_IMPORT_PAGE];
    if (suspects.first == NULL || kw_import_failed(import->job)) return;
    import->rejected = (struct kw_import_set){0};
    kw_process_pause_ms(RECHECK_MS);
    for (unsigned count; (count = kw_import_set_take(&suspects, page)) > 0;) {
        kw_import_verify_page(page, count);
        for (unsigned i = 0; i < count; i++) kw_import_key_free(page[i]);
    }
    kw_import_set_clear(&suspects);
}

/* The comparison has read only the primaries. */
static void wait_for_replicas(struct kw_import_job *job) {
    if (!job->options->json) (void)puts("All keys and functions are equal.");
    while (!kw_import_is_replicated(job, CONFIRM_MS) && !kw_import_failed(job)) kw_process_pause_ms(RECHECK_MS);
    kw_import_clear_progress(job);
}

int kw_import_verify(struct kw_import_job *job) {
    KW_ASSERT(job->options->inspect == kw_import_verify_page);
    struct kw_str library = {0};
    char name[KW_IMPORT_SHOWN];
    unsigned long long different = 0;
    await_mapping(job);
    if (kw_import_job_await_target(job)) job->needs_rescan = false; /* from now on, it means a loss of writes */
    if (kw_import_job_scan(job, KW_IMPORT_SWEEP) && kw_import_find_different_library(job, true, &library))
        kw_report_error("The function library '%s' is missing from the copy, or differs.", library.data);
    for (unsigned i = 0; i < RECHECKS; i++) {
        await_mapping(job);
        for (unsigned source = 0; source < job->count; source++) recheck(&job->sources[source]);
    }
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        for (const struct kw_import_key *key = import->rejected.first; key != NULL; key = key->next) {
            if (different++ < SHOWN) kw_report_key_error("Key %s: %s.", kw_import_key_format(key, name), key->reason);
        }
    }
    if (different == 0 && library.len == 0 && !kw_import_failed(job)) wait_for_replicas(job);
    bool same = different == 0 && library.len == 0 && !kw_import_failed(job);
    kw_str_deinit(&library);
    if (kw_import_failed(job)) kw_report_error("%s", job->error);
    if (job->options->json)
        kw_cli_json_print(json_pack("{sI sb}", "different", different, "equal", same));
    else if (different > 0 && !kw_import_failed(job))
        (void)printf(
            "The copy differs in %llu key%s. That is expected for keys that clients are writing on either side.\n",
            different, KW_CLI_PLURAL(different));
    return same ? KW_EXIT_OK : kw_import_failed(job) ? KW_EXIT_FAILED : KW_EXIT_DEGRADED;
}
