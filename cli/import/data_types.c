/*
 * The data types that an import or export can copy. DUMP and RESTORE copy any type that the target can read. Otherwise,
 * and for large keys, the table `types` has the commands for each type. Streams, large lists and trimmed sorted sets
 * have their own files.
 */
#include "cli/import/data_types.h"

#include <stdarg.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command_writer.h"
#include "cluster/redis_reply.h"

enum {
    PART_BYTES = 1024 * 1024, /* the target size of one reply or command */
    PART_ELEMENTS = 2048,
    PART_FIELDS = 256,              /* keeps HPEXPIRETIME short enough for the source to read it at once */
    DUMP_BYTES = 400 * 1024 * 1024, /* a larger payload may exceed the default 'proto-max-bulk-len' */
};

/* DUMP types from 22 on are hashes with field TTLs or unknown, except for newer streams and arrays. */
enum { DUMP_OLD_STREAM = 21, DUMP_FIRST_FIELD_TTLS = 22, DUMP_STREAM = 26, DUMP_ARRAY = 28 };

/* A module type, followed by the start of its name, "vectorset", at six bits per character. */
#define DUMP_VECTOR_SET "\x07\x81\xbd\xe7\x2d\xa2\xbb\x1e"

struct kw_rebuild_type {
    const char *name;
    kw_rebuild_handler *handler;
    const char *read_all, *length; /* formats that take the key */
    const char *scan;              /* NULL if parts are ranges */
    const char *add;
    size_t step; /* reply elements for each element of the value */
};

/* ---- Commands */

static void append_command(struct kw_str *out, const char *format, va_list args) {
    char *command = NULL;
    int len = redisvFormatCommand(&command, format, args);
    KW_ASSERT(len > 0);
    kw_str_append(out, command, (size_t)len);
    redisFreeCommand(command);
}

void kw_rebuild_format(struct kw_str *out, const char *format, ...) {
    va_list args;
    va_start(args, format);
    append_command(out, format, args);
    va_end(args);
}

void kw_rebuild_read(struct kw_rebuild *job, kw_rebuild_handler *handler, const char *format, ...) {
    va_list args;
    job->read_count++;
    va_start(args, format);
    append_command(&job->read, format, args);
    va_end(args);
    job->handler = handler;
}

void kw_rebuild_write(struct kw_rebuild *job, const char *format, ...) {
    char *command = NULL;
    va_list args;
    va_start(args, format);
    int len = redisvFormatCommand(&command, format, args);
    va_end(args);
    KW_ASSERT(len > 0);
    kw_import_write(job->key, KW_IMPORT_WRITE_COPY, command, (size_t)len);
    redisFreeCommand(command);
}

const redisReply *kw_rebuild_ask(struct kw_rebuild *job, const char *format, ...) {
    struct kw_import_key *key = job->key;
    va_list args;
    kw_import_flush(key->source->job);
    va_start(args, format);
    (void)redisvAppendCommand(key->to, format, args);
    va_end(args);
    freeReplyObject(job->saved);
    job->saved = kw_import_target_reply(key);
    const char *error = kw_redis_error(job->saved, job->saved == NULL ? "no response" : NULL);
    if (job->saved == NULL || kw_redis_is_error(job->saved, "INDOUBT")) key->source->job->in_doubt = true;
    if (error != NULL && key->reason == NULL) key->reason = kw_strdup(error);
    return error == NULL ? job->saved : NULL;
}

void kw_rebuild_format_for_copy(struct kw_str *out, const struct kw_rebuild *job, const char *command,
                                const struct kw_arg *argv, size_t argc) {
    kw_resp_command_start(out, argc, "%s %.*s", command, (int)job->key->copy_len, job->key->copy);
    kw_resp_args(out, argv, argc);
}

void kw_rebuild_format_lookup(struct kw_str *out, const char *command, struct kw_arg key, const redisReply *elements,
                              size_t step) {
    KW_ASSERT(step == 1 || step == 2);
    size_t count = kw_redis_len(elements) / step;
    if (strcmp(command, "HPEXPIRETIME") == 0)
        kw_resp_command_start(out, count, "%s %.*s FIELDS %zu", command, KW_ARG(key), count);
    else
        kw_resp_command_start(out, count, "%s %.*s", command, KW_ARG(key));
    for (size_t i = 0; i < count; i++)
        kw_str_resp_bulk(out, elements->element[i * step]->str, elements->element[i * step]->len);
}

void kw_rebuild_adjust_batch(struct kw_rebuild *job, size_t bytes) {
    if (bytes > PART_BYTES)
        job->batch = job->batch * PART_BYTES / bytes + 1;
    else if (bytes < PART_BYTES / 2 && 2 * job->batch <= PART_ELEMENTS)
        job->batch *= 2;
}

void kw_rebuild_replace(struct kw_rebuild *job) {
    if (!job->has_written) kw_rebuild_write(job, "UNLINK %b", job->key->copy, job->key->copy_len);
    job->has_written = true;
}

void kw_rebuild_spoil(struct kw_rebuild *job) {
    kw_import_invalidate(job->key, job->key->is_late);
    job->done = job->spoiled = true;
}

void kw_rebuild_finish(struct kw_rebuild *job) {
    const struct kw_import_key *key = job->key;
    job->prepare = NULL;
    if (job->ttl->integer == KW_IMPORT_MISSING)
        kw_rebuild_write(job, "UNLINK %b", key->copy, key->copy_len);
    else if (job->ttl->integer != KW_IMPORT_NO_TTL)
        kw_rebuild_write(job, "%s %b %lld", key->source->expires_at ? "PEXPIREAT" : "PEXPIRE", key->copy, key->copy_len,
                         job->ttl->integer);
}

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
    kw_import_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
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
        kw_rebuild_read(job, on_string, "GETRANGE %b %llu %llu", key->name, key->len, first, first + PART_BYTES - 1);
}

static void on_string(struct kw_rebuild *job, const redisReply *reply) {
    const struct kw_import_key *key = job->key;
    if (!job->has_written) kw_rebuild_write(job, "SET %b %s", key->copy, key->copy_len, "");
    job->has_written = true;
    for (size_t at = 0, len; at < reply->len; at += len, job->position += len) {
        len = reply->len - at < PART_BYTES ? reply->len - at : PART_BYTES;
        kw_rebuild_write(job, "SETRANGE %b %llu %b", key->copy, key->copy_len, (unsigned long long)job->position,
                         reply->str + at, len);
    }
    if (job->in_parts && reply->len == PART_BYTES)
        read_value(job, NULL);
    else
        kw_rebuild_finish(job);
}

/* Scores are passed on as text, which is exact. */
size_t kw_rebuild_write_elements(struct kw_rebuild *job, const redisReply *list) {
    size_t step = job->type->step, count = kw_redis_len(list) / step * step, total = 0;
    size_t swap = strcmp(job->type->add, "ZADD") == 0; /* it takes the score first */
    struct kw_str out = {0};
    for (size_t from = 0, to = 0; from < count; from = to, total += out.len) {
        for (size_t bytes = 0; to < count && (to % step != 0 || (to - from < PART_ELEMENTS && bytes < PART_BYTES));)
            bytes += list->element[to++]->len;
        kw_str_clear(&out);
        kw_resp_command_start(&out, to - from, "%s %.*s", job->type->add, (int)job->key->copy_len, job->key->copy);
        for (size_t i = from; i < to; i++)
            kw_str_resp_bulk(&out, list->element[i ^ swap]->str, list->element[i ^ swap]->len);
        kw_import_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
    }
    kw_str_deinit(&out);
    job->position += count / step;
    return total;
}

static const redisReply *elements_of(const struct kw_rebuild *job, const redisReply *reply) {
    return job->in_parts ? kw_redis_at(reply, 1) : reply;
}

/* Reads the part that follows `reply`, or finishes. */
static void continue_after(struct kw_rebuild *job, const redisReply *reply) {
    const char *cursor = kw_redis_string(kw_redis_at(reply, 0));
    if (job->in_parts && strcmp(cursor, "0") != 0)
        read_value(job, cursor);
    else
        kw_rebuild_finish(job);
}

/* `job->saved` has the fields. */
static void on_field_expiries(struct kw_rebuild *job, const redisReply *reply) {
    const redisReply *pairs = elements_of(job, job->saved);
    for (size_t i = 0; i < kw_redis_len(reply) && i < kw_redis_len(pairs) / 2; i++) {
        const redisReply *field = pairs->element[2 * i];
        long long expires_ms = kw_redis_int(reply->element[i], KW_IMPORT_NO_TTL);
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
    const char *name = kw_redis_string(reply);
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(name, types[i].name) == 0) job->type = &types[i];
    }
    bool is_stream = strcmp(name, "stream") == 0; /* before Redis 7, only DUMP has all of its state */
    job->in_parts = job->in_parts && (job->type != NULL || (is_stream && key->source->expires_at));
    if (job->in_parts && job->type != NULL)
        job->length = (size_t)kw_redis_int(
            kw_import_ask_source(key->source, key->from, job->type->length, key->name, key->len), 0);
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
void kw_rebuild_start(struct kw_rebuild *job) {
    KW_ASSERT(!job->has_written && job->read.len == 0);
    const struct kw_import_key *key = job->key;
    job->key->is_vector_set = false;
    job->batch = 1;
    if (job->only_groups)
        kw_rebuild_read(job, kw_rebuild_group_counters, "XINFO GROUPS %b", key->name, key->len);
    else if (key->source->formats_differ || job->size >= KW_IMPORT_LARGE_BYTES)
        kw_rebuild_read(job, on_type, "TYPE %b", key->name, key->len);
    else
        kw_rebuild_read(job, on_dump, "DUMP %b", key->name, key->len);
}
