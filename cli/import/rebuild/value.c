/*
 * The data types that an import or export can copy. DUMP and RESTORE copy any type that the target can read. Otherwise,
 * and for large keys, the table `types` has the commands for each type. Streams, large lists and trimmed sorted sets
 * have their own files.
 */
#include "cli/import/rebuild/value.h"

#include <string.h>

#include "base/resp/command.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/rebuild/board.h"
#include "cli/import/rebuild/gaps.h"
#include "cli/import/rebuild/list.h"
#include "cli/import/rebuild/rebuild.h"
#include "cli/import/rebuild/stream.h"
#include "cli/import/servers/source.h"
#include "cluster/redis_reply.h"

enum {
    PART_FIELDS = 256,              /* keeps HPEXPIRETIME short enough for the source to read it at once */
    DUMP_BYTES = 400 * 1024 * 1024, /* a larger payload may exceed the default 'proto-max-bulk-len' */
};

/* DUMP types from 22 on are hashes with field TTLs or unknown, except for newer streams and arrays. */
enum { DUMP_OLD_STREAM = 21, DUMP_FIRST_FIELD_TTLS = 22, DUMP_STREAM = 26, DUMP_ARRAY = 28 };

/* A module type, followed by the start of its name, "vectorset", at six bits per character. */
#define DUMP_VECTOR_SET "\x07\x81\xbd\xe7\x2d\xa2\xbb\x1e"

/* ---- DUMP */

/* The expiry time is absolute, unless the source is older than Redis 7. */
static void on_dump(struct kw_rebuild *job, const redisReply *payload) {
    const struct kw_import_key *key = job->key;
    long long ttl_ms = job->ttl->integer;
    if (payload->type != REDIS_REPLY_STRING || ttl_ms == KW_IMPORT_MISSING) {
        kw_rebuild_replace(job);
        return;
    }
    unsigned type = (unsigned char)payload->str[0];
    struct kw_str out = {0};
    bool is_absolute = key->source->expires_at && ttl_ms > 0;
    job->key->is_vector_set = kw_starts_with(payload->str, payload->len, DUMP_VECTOR_SET);
    job->is_stream = type == DUMP_OLD_STREAM || type >= DUMP_STREAM;
    job->has_field_ttls = type >= DUMP_FIRST_FIELD_TTLS && (type < DUMP_STREAM || type > DUMP_ARRAY);
    job->has_written = true;
    kw_resp_command_start(&out, is_absolute ? 4 : 3, "RESTORE %.*s", (int)key->copy_len, key->copy);
    kw_str_resp_count(&out, ttl_ms == KW_IMPORT_NO_TTL ? 0 : ttl_ms > 0 ? (unsigned long long)ttl_ms : 1);
    kw_str_resp_bulk(&out, payload->str, payload->len);
    kw_str_resp_text(&out, "REPLACE");
    if (is_absolute) kw_str_resp_text(&out, "ABSTTL");
    kw_import_pipeline_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
    kw_str_deinit(&out);
}

/* ---- Values */

static kw_rebuild_handler on_string, on_elements;

/* Reads the entire value, or the part at `cursor` or `position`. */
static void read_value(struct kw_rebuild *job, const char *cursor) {
    const struct kw_rebuild_type *type = job->type;
    const struct kw_import_key *key = job->key;
    unsigned long long first = job->position;
    if (!job->in_parts)
        kw_rebuild_read(job, type->handler, type->read_all, key->name, key->len);
    else if (type->scan != NULL)
        kw_rebuild_read(job, on_elements, "%s %b %s COUNT %d", type->scan, key->name, key->len, cursor,
                        (int)job->batch);
    else
        kw_rebuild_read(job, on_string, "GETRANGE %b %llu %llu", key->name, key->len, first,
                        first + KW_REBUILD_PART_BYTES - 1);
}

static void on_string(struct kw_rebuild *job, const redisReply *reply) {
    const struct kw_import_key *key = job->key;
    if (!job->has_written) kw_rebuild_write(job, "SET %b %s", key->copy, key->copy_len, "");
    job->has_written = true;
    for (size_t at = 0, len; at < reply->len; at += len, job->position += len) {
        len = reply->len - at < KW_REBUILD_PART_BYTES ? reply->len - at : KW_REBUILD_PART_BYTES;
        kw_rebuild_write(job, "SETRANGE %b %llu %b", key->copy, key->copy_len, (unsigned long long)job->position,
                         reply->str + at, len);
    }
    if (job->in_parts && reply->len == KW_REBUILD_PART_BYTES)
        read_value(job, NULL);
    else
        kw_rebuild_finish(job);
}

static const redisReply *elements_of(const struct kw_rebuild *job, const redisReply *reply) {
    return job->in_parts ? kw_redis_reply_at(reply, 1) : reply;
}

/* Reads the part that follows `reply`, or finishes. */
static void continue_after(struct kw_rebuild *job, const redisReply *reply) {
    const char *cursor = kw_redis_reply_string(kw_redis_reply_at(reply, 0));
    if (job->in_parts && strcmp(cursor, "0") != 0)
        read_value(job, cursor);
    else
        kw_rebuild_finish(job);
}

/* `job->saved` has the fields. */
static void on_field_expiries(struct kw_rebuild *job, const redisReply *reply) {
    const redisReply *pairs = elements_of(job, job->saved);
    for (size_t i = 0; i < kw_redis_reply_len(reply) && i < kw_redis_reply_len(pairs) / 2; i++) {
        const redisReply *field = pairs->element[2 * i];
        long long expires_ms = kw_redis_reply_int(reply->element[i], KW_IMPORT_NO_TTL);
        if (expires_ms == KW_IMPORT_MISSING)
            kw_rebuild_write(job, "HDEL %b %b", job->key->copy, job->key->copy_len, field->str, (size_t)field->len);
        if (expires_ms < 0) continue;
        job->has_field_ttls = true;
        kw_rebuild_write(job, "HPEXPIREAT %b %lld FIELDS 1 %b", job->key->copy, job->key->copy_len, expires_ms,
                         field->str, (size_t)field->len);
    }
    continue_after(job, job->saved);
}

static void on_elements(struct kw_rebuild *job, const redisReply *reply) {
    const struct kw_import_key *key = job->key;
    const redisReply *elements = elements_of(job, reply);
    bool reads_ttls = key->source->has_field_ttls && strcmp(job->type->name, "hash") == 0;
    kw_rebuild_replace(job);
    size_t bytes = kw_rebuild_write_elements(job, elements);
    kw_rebuild_adjust_batch(job, bytes);
    if (reads_ttls && job->batch > PART_FIELDS) job->batch = PART_FIELDS;
    if (!reads_ttls || bytes == 0) {
        continue_after(job, reply);
        return;
    }
    kw_rebuild_format_lookup(&job->read, "HPEXPIRETIME", (struct kw_arg){key->name, key->len}, elements, 2);
    job->read_count = 1;
    job->handler = on_field_expiries;
    freeReplyObject(job->saved);
    job->saved = job->reply;
    job->reply = NULL;
}

/* Sorted sets are scanned, because a change shifts the ranks of other members. */
static const struct kw_rebuild_type types[] = {
    {"string", on_string, "GETRANGE %b 0 -1", "STRLEN %b", NULL, NULL, 1},
    {"list", on_elements, "LRANGE %b 0 -1", "LLEN %b", NULL, "RPUSH", 1},
    {"set", on_elements, "SMEMBERS %b", "SCARD %b", "SSCAN", "SADD", 1},
    {"hash", on_elements, "HGETALL %b", "HLEN %b", "HSCAN", "HSET", 2},
    {"zset", on_elements, "ZRANGE %b 0 -1 WITHSCORES", "ZCARD %b", "ZSCAN", "ZADD", 2},
};

static void on_type(struct kw_rebuild *job, const redisReply *reply) {
    struct kw_import_key *key = job->key;
    const char *name = kw_redis_reply_string(reply);
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(name, types[i].name) == 0) job->type = &types[i];
    }
    bool is_stream = strcmp(name, "stream") == 0; /* before Redis 7, only DUMP has all of its state */
    job->in_parts = job->in_parts && (job->type != NULL || (is_stream && key->source->expires_at));
    if (job->in_parts && job->type != NULL)
        job->length = (size_t)kw_redis_reply_int(
            kw_import_source_ask(key->source, key->from, job->type->length, key->name, key->len), 0);
    if (job->in_parts && strcmp(name, "list") == 0) {
        kw_rebuild_list_start(job);
    } else if (job->in_parts && job->is_retry && strcmp(name, "zset") == 0) {
        kw_rebuild_board_start(job); /* it costs the source a read for each write, which most sorted sets do not need */
    } else if (job->type != NULL) {
        read_value(job, "0");
    } else if (strcmp(name, "none") == 0) {
        kw_rebuild_replace(job);
    } else if (is_stream && (job->in_parts || key->source->formats_differ || job->size >= DUMP_BYTES)) {
        kw_rebuild_stream_start(job);
    } else if (!key->source->formats_differ) {
        kw_rebuild_read(job, on_dump, "DUMP %b", key->name, key->len);
    } else {
        struct kw_str reason = {0};
        kw_str_printf(
            &reason,
            "its type '%.40s' can only be copied to a server that has the type and reads the source's DUMP format",
            name);
        key->reason = reason.data;
    }
}

/* RESTORE blocks the target for the entire value, which can cause a failover if that is large. */
void kw_rebuild_value_start(struct kw_rebuild *job) {
    KW_ASSERT(!job->has_written && job->read.len == 0);
    const struct kw_import_key *key = job->key;
    job->key->is_vector_set = false;
    job->batch = 1;
    if (kw_import_gaps_find(key) != NULL)
        kw_import_gaps_start_repair(job);
    else if (job->is_repair)
        kw_rebuild_read(job, kw_rebuild_stream_on_groups, "XINFO GROUPS %b", key->name, key->len);
    else if (key->source->formats_differ || job->size >= KW_IMPORT_LARGE_BYTES)
        kw_rebuild_read(job, on_type, "TYPE %b", key->name, key->len);
    else
        kw_rebuild_read(job, on_dump, "DUMP %b", key->name, key->len);
}
