/* Runs the jobs of rebuild.h, and has the handlers for every type except streams. */
#include "cli/import/rebuild.h"

#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cli/lib/reply.h"

enum { READ_BYTES = 1024 * 1024 }; /* the target size of one reply */

/* ---- Queues */

static void queue_formatted(struct kw_rebuild_queue *queue, const char *format, va_list args) {
    char *command = NULL;
    int len = redisvFormatCommand(&command, format, args);
    KW_ASSERT(len > 0);
    kw_str_append(&queue->bytes, command, (size_t)len);
    queue->count++;
    redisFreeCommand(command);
}

void kw_rebuild_read(struct kw_rebuild *job, kw_rebuild_handler *handler, const char *format, ...) {
    va_list args;
    va_start(args, format);
    queue_formatted(&job->reads, format, args);
    va_end(args);
    job->handler = handler;
}

void kw_rebuild_write(struct kw_rebuild *job, const char *format, ...) {
    va_list args;
    va_start(args, format);
    queue_formatted(&job->writes, format, args);
    va_end(args);
}

void kw_rebuild_begin_command(const struct kw_rebuild *job, struct kw_rebuild_queue *queue, const char *name,
                              size_t arguments) {
    kw_str_resp_array(&queue->bytes, 2 + arguments);
    kw_str_resp_text(&queue->bytes, name);
    if (queue == &job->reads)
        kw_str_resp_bulk(&queue->bytes, job->key->name, job->key->len);
    else
        kw_str_resp_bulk(&queue->bytes, job->key->copy, job->key->copy_len);
    queue->count++;
}

static void append_bulk(struct kw_rebuild_queue *queue, const redisReply *value) {
    kw_str_resp_bulk(&queue->bytes, value->str, value->len);
}

void kw_rebuild_append_all(struct kw_rebuild_queue *queue, const redisReply *list) {
    for (size_t i = 0; i < kw_cli_list_len(list); i++) append_bulk(queue, list->element[i]);
}

/* Writes `name key element...`, unless there are no elements. */
static void write_all(struct kw_rebuild *job, const char *name, const redisReply *elements) {
    if (kw_cli_list_len(elements) == 0) return;
    kw_rebuild_begin_command(job, &job->writes, name, elements->elements);
    kw_rebuild_append_all(&job->writes, elements);
}

void kw_rebuild_save_reply(struct kw_rebuild *job) {
    freeReplyObject(job->saved);
    job->saved = job->reply;
    job->reply = NULL;
}

/* ---- Handlers */

static void on_expiry(struct kw_rebuild *job, const redisReply *reply) {
    long long expires_ms = kw_cli_reply_int(reply, KW_IMPORT_NO_TTL);
    if (expires_ms == KW_IMPORT_MISSING)
        kw_rebuild_write(job, "UNLINK %b", job->key->copy, job->key->copy_len);
    else if (expires_ms != KW_IMPORT_NO_TTL)
        kw_rebuild_write(job, "PEXPIREAT %b %lld", job->key->copy, job->key->copy_len, expires_ms);
}

void kw_rebuild_finish(struct kw_rebuild *job) {
    kw_rebuild_read(job, on_expiry, "PEXPIRETIME %b", job->key->name, job->key->len);
}

static kw_rebuild_handler on_string, on_list, on_sorted_set, on_set, on_hash;

static void read_string(struct kw_rebuild *job) {
    kw_rebuild_read(job, on_string, "GETRANGE %b %llu %llu", job->key->name, job->key->len,
                    (unsigned long long)job->position, (unsigned long long)job->position + READ_BYTES - 1);
}

static void on_string(struct kw_rebuild *job, const redisReply *reply) {
    kw_rebuild_begin_command(job, &job->writes, job->position == 0 ? "SET" : "APPEND", 1);
    append_bulk(&job->writes, reply);
    job->position += reply->len;
    if (reply->len == READ_BYTES)
        read_string(job);
    else
        kw_rebuild_finish(job);
}

static void read_range(struct kw_rebuild *job, kw_rebuild_handler *handler, const char *format) {
    kw_rebuild_read(job, handler, format, job->key->name, job->key->len, (unsigned long long)job->position,
                    (unsigned long long)job->position + job->batch - 1);
}

static void read_list(struct kw_rebuild *job) {
    read_range(job, on_list, "LRANGE %b %llu %llu");
}

static void on_list(struct kw_rebuild *job, const redisReply *reply) {
    write_all(job, "RPUSH", reply);
    job->position += kw_cli_list_len(reply);
    if (kw_cli_list_len(reply) > 0)
        read_list(job);
    else
        kw_rebuild_finish(job);
}

static void read_sorted_set(struct kw_rebuild *job) {
    read_range(job, on_sorted_set, "ZRANGE %b %llu %llu WITHSCORES");
}

/* Scores are passed on as text, which has enough digits to identify the double. */
static void on_sorted_set(struct kw_rebuild *job, const redisReply *reply) {
    size_t members = kw_cli_list_len(reply) / 2;
    if (members == 0) {
        kw_rebuild_finish(job);
        return;
    }
    kw_rebuild_begin_command(job, &job->writes, "ZADD", 2 * members);
    for (size_t i = 0; i < members; i++) {
        append_bulk(&job->writes, reply->element[2 * i + 1]);
        append_bulk(&job->writes, reply->element[2 * i]);
    }
    job->position += members;
    read_sorted_set(job);
}

/* Continues a scan after `page`, which is the previous reply, or NULL to start. */
static void scan(struct kw_rebuild *job, kw_rebuild_handler *handler, const char *command, const redisReply *page) {
    const char *cursor = page != NULL ? kw_cli_reply_text(kw_cli_list_at(page, 0)) : "0";
    if (page != NULL && strcmp(cursor, "0") == 0)
        kw_rebuild_finish(job);
    else
        kw_rebuild_read(job, handler, "%s %b %s COUNT %d", command, job->key->name, job->key->len, cursor,
                        (int)job->batch);
}

static void read_set(struct kw_rebuild *job) {
    scan(job, on_set, "SSCAN", NULL);
}

static void on_set(struct kw_rebuild *job, const redisReply *reply) {
    write_all(job, "SADD", kw_cli_list_at(reply, 1));
    scan(job, on_set, "SSCAN", reply);
}

static void read_hash(struct kw_rebuild *job) {
    scan(job, on_hash, "HSCAN", NULL);
}

/* `job->saved` is the page of HSCAN that has the fields. */
static void on_field_expiries(struct kw_rebuild *job, const redisReply *reply) {
    const struct kw_import_key *key = job->key;
    const redisReply *pairs = kw_cli_list_at(job->saved, 1);
    for (size_t i = 0; i < kw_cli_list_len(reply) && i < kw_cli_list_len(pairs) / 2; i++) {
        const redisReply *field = pairs->element[2 * i];
        long long expires_ms = kw_cli_reply_int(reply->element[i], KW_IMPORT_NO_TTL);
        if (expires_ms == KW_IMPORT_MISSING)
            kw_rebuild_write(job, "HDEL %b %b", key->copy, key->copy_len, field->str, (size_t)field->len);
        else if (expires_ms != KW_IMPORT_NO_TTL)
            kw_rebuild_write(job, "HPEXPIREAT %b %lld FIELDS 1 %b", key->copy, key->copy_len, expires_ms, field->str,
                             (size_t)field->len);
    }
    scan(job, on_hash, "HSCAN", job->saved);
}

static void on_hash(struct kw_rebuild *job, const redisReply *reply) {
    const redisReply *pairs = kw_cli_list_at(reply, 1);
    size_t fields = kw_cli_list_len(pairs) / 2;
    write_all(job, "HSET", pairs);
    if (fields == 0 || !job->has_field_ttls) {
        scan(job, on_hash, "HSCAN", reply);
        return;
    }
    kw_rebuild_begin_command(job, &job->reads, "HPEXPIRETIME", 2 + fields);
    kw_str_resp_text(&job->reads.bytes, "FIELDS");
    kw_str_resp_count(&job->reads.bytes, fields);
    for (size_t i = 0; i < fields; i++) append_bulk(&job->reads, pairs->element[2 * i]);
    job->handler = on_field_expiries;
    kw_rebuild_save_reply(job);
}

static void on_type(struct kw_rebuild *job, const redisReply *reply) {
    static const struct {
        const char *name;
        void (*start)(struct kw_rebuild *job);
    } types[] = {
        {"string", read_string}, {"list", read_list}, {"zset", read_sorted_set},
        {"set", read_set},       {"hash", read_hash}, {"stream", kw_rebuild_stream_start},
    };
    const char *type = kw_cli_reply_text(reply);
    kw_rebuild_write(job, "UNLINK %b", job->key->copy, job->key->copy_len);
    if (strcmp(type, "none") == 0) return;
    for (size_t i = 0; i < KW_ARRAY_LEN(types); i++) {
        if (strcmp(type, types[i].name) != 0) continue;
        types[i].start(job);
        return;
    }
    (void)snprintf(
        job->error, sizeof(job->error),
        "its type '%.40s' can only be copied to a server that has the type and reads the source's DUMP format", type);
}

/* ---- Rounds */

static bool is_active(const struct kw_rebuild *job) {
    return job->reads.count > 0 && !job->abandoned && job->error[0] == '\0';
}

/* Returns the number of replies to expect. */
static unsigned send_queue(struct kw_rebuild_queue *queue, redisContext *link) {
    unsigned count = queue->count;
    if (count > 0) (void)redisAppendFormattedCommand(link, queue->bytes.data, queue->bytes.len);
    kw_str_deinit(&queue->bytes);
    queue->count = 0;
    return count;
}

/* Returns the error in a reply, or in the reply to EXEC, or NULL. */
static const redisReply *find_error(const redisReply *reply) {
    for (size_t i = 0; i < kw_cli_list_len(reply); i++) {
        if (reply->element[i]->type == REDIS_REPLY_ERROR) return reply->element[i];
    }
    return reply->type == REDIS_REPLY_ERROR ? reply : NULL;
}

static void receive_reads(struct kw_import *import, struct kw_rebuild *job, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        job->reply = kw_import_source_reply(import, job->key);
        const redisReply *error = job->reply != NULL ? find_error(job->reply) : NULL;
        if (error != NULL && !job->abandoned) kw_import_record_read_error(import, job->key, error);
        job->abandoned = job->abandoned || job->reply == NULL || error != NULL;
        if (!job->abandoned && i == count - 1) job->handler(job, job->reply);
        freeReplyObject(job->reply);
        job->reply = NULL;
    }
}

static const char *explain_write_error(const char *error) {
    static const struct {
        const char *command, *reason;
    } features[] = {
        {"HPEXPIREAT", "it has hash field TTLs, which the destination's server version does not support"},
        {"XNACK", "it has entries released with XNACK, which the destination's server version does not support"},
    };
    for (size_t i = 0; strstr(error, "unknown command") != NULL && i < KW_ARRAY_LEN(features); i++) {
        if (strcasestr(error, features[i].command) != NULL) return features[i].reason;
    }
    return error;
}

static void receive_writes(struct kw_import *import, struct kw_rebuild *job, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        redisReply *reply = kw_import_target_reply(import, job->key);
        if (reply != NULL && reply->type == REDIS_REPLY_ERROR && job->error[0] == '\0')
            (void)snprintf(job->error, sizeof(job->error), "%s", explain_write_error(reply->str));
        freeReplyObject(reply);
    }
}

/* Adjusts the number of elements per read to their size, which shows in the writes that the last read produced. */
static void adjust_batch(struct kw_rebuild *job) {
    size_t bytes = job->writes.bytes.len;
    if (bytes > READ_BYTES)
        job->batch = job->batch * READ_BYTES / bytes + 1;
    else if (bytes > 0 && bytes < READ_BYTES / 2)
        job->batch = job->batch < KW_REBUILD_BATCH / 2 ? 2 * job->batch : KW_REBUILD_BATCH;
}

/* Returns false if no job had anything left to do. */
static bool run_round(struct kw_import *import, struct kw_rebuild *jobs, unsigned count) {
    unsigned expected[KW_IMPORT_PAGE];
    bool active = false;
    for (unsigned i = 0; i < count; i++) {
        expected[i] = is_active(&jobs[i]) ? send_queue(&jobs[i].reads, jobs[i].key->from) : 0;
        active = active || expected[i] > 0;
    }
    for (unsigned i = 0; i < count; i++) {
        receive_reads(import, &jobs[i], expected[i]);
        adjust_batch(&jobs[i]);
        expected[i] = send_queue(&jobs[i].writes, jobs[i].key->to);
    }
    for (unsigned i = 0; i < count; i++) receive_writes(import, &jobs[i], expected[i]);
    return active;
}

void kw_import_rebuild(struct kw_import *import, struct kw_import_key *const *keys, unsigned count, long long bytes) {
    struct kw_rebuild *jobs = kw_calloc(count + 1, sizeof(*jobs));
    for (unsigned i = 0; i < count; i++) {
        jobs[i].key = keys[i];
        jobs[i].has_field_ttls = import->has_field_ttls;
        jobs[i].batch = bytes > KW_IMPORT_BATCH_BYTES ? 1 : KW_REBUILD_BATCH;
        kw_rebuild_read(&jobs[i], on_type, "TYPE %b", keys[i]->name, keys[i]->len);
    }
    /* A large key takes many rounds, and the source disconnects a replica that stops reading. */
    for (unsigned round = 1; !kw_import_failed(import->job) && run_round(import, jobs, count); round++) {
        if (bytes > KW_IMPORT_BATCH_BYTES && round % (KW_IMPORT_BATCH_BYTES / READ_BYTES) == 0)
            kw_import_feed_keep_up(import->job);
        else if (import->feed != NULL)
            kw_import_feed_read(import, 0);
    }
    for (unsigned i = 0; i < count; i++) {
        struct kw_rebuild *job = &jobs[i];
        if (kw_import_failed(import->job))
            kw_import_requeue(import, job->key);
        else if (!job->abandoned)
            kw_import_record_result(import, job->key, job->error[0] != '\0' ? job->error : NULL);
        kw_str_deinit(&job->reads.bytes);
        freeReplyObject(job->saved);
        kw_rebuild_stream_free(job->stream);
    }
    kw_free(jobs);
}
