/* The reads and writes that the handlers of all data types share. */
#include "cli/import/rebuild/rebuild.h"

#include <stdarg.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/servers/target.h"
#include "cluster/redis_reply.h"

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
    kw_import_pipeline_write(job->key, KW_IMPORT_WRITE_COPY, command, (size_t)len);
    redisFreeCommand(command);
}

const redisReply *kw_rebuild_ask(struct kw_rebuild *job, const char *format, ...) {
    struct kw_import_key *key = job->key;
    va_list args;
    kw_import_pipeline_flush(key->source->job);
    va_start(args, format);
    (void)redisvAppendCommand(key->to, format, args);
    va_end(args);
    freeReplyObject(job->saved);
    job->saved = kw_import_target_reply(key);
    const char *error = kw_redis_reply_error(job->saved, job->saved == NULL ? "no response" : NULL);
    if (job->saved == NULL || kw_redis_reply_is_error(job->saved, "INDOUBT")) key->source->job->in_doubt = true;
    if (error != NULL && key->reason == NULL) key->reason = kw_strdup(error);
    return error == NULL ? job->saved : NULL;
}

void kw_rebuild_format_for_copy(struct kw_str *out, const struct kw_rebuild *job, const char *command,
                                const struct kw_arg *argv, size_t argc) {
    kw_resp_command_start(out, argc, "%s %.*s", command, (int)job->key->copy_len, job->key->copy);
    kw_resp_command_append_args(out, argv, argc);
}

void kw_rebuild_format_lookup(struct kw_str *out, const char *command, struct kw_arg key, const redisReply *elements,
                              size_t step) {
    KW_ASSERT(step == 1 || step == 2);
    size_t count = kw_redis_reply_len(elements) / step;
    if (strcmp(command, "HPEXPIRETIME") == 0)
        kw_resp_command_start(out, count, "%s %.*s FIELDS %zu", command, KW_ARG(key), count);
    else
        kw_resp_command_start(out, count, "%s %.*s", command, KW_ARG(key));
    for (size_t i = 0; i < count; i++)
        kw_str_resp_bulk(out, elements->element[i * step]->str, elements->element[i * step]->len);
}

void kw_rebuild_adjust_batch(struct kw_rebuild *job, size_t bytes) {
    if (bytes > KW_REBUILD_PART_BYTES)
        job->batch = job->batch * KW_REBUILD_PART_BYTES / bytes + 1;
    else if (bytes < KW_REBUILD_PART_BYTES / 2 && 2 * job->batch <= KW_REBUILD_PART_ELEMENTS)
        job->batch *= 2;
}

void kw_rebuild_replace(struct kw_rebuild *job) {
    if (!job->has_written) kw_rebuild_write(job, "UNLINK %b", job->key->copy, job->key->copy_len);
    job->has_written = true;
}

void kw_rebuild_spoil(struct kw_rebuild *job) {
    kw_import_tracking_invalidate(job->key, job->key->is_late);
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

/* Scores are passed on as text, which is exact. */
size_t kw_rebuild_write_elements(struct kw_rebuild *job, const redisReply *list) {
    size_t step = job->type->step, count = kw_redis_reply_len(list) / step * step, total = 0;
    size_t swap = strcmp(job->type->add, "ZADD") == 0; /* it takes the score first */
    struct kw_str out = {0};
    for (size_t from = 0, to = 0; from < count; from = to, total += out.len) {
        for (size_t bytes = 0;
             to < count && (to % step != 0 || (to - from < KW_REBUILD_PART_ELEMENTS && bytes < KW_REBUILD_PART_BYTES));)
            bytes += list->element[to++]->len;
        kw_str_clear(&out);
        kw_resp_command_start(&out, to - from, "%s %.*s", job->type->add, (int)job->key->copy_len, job->key->copy);
        for (size_t i = from; i < to; i++)
            kw_str_resp_bulk(&out, list->element[i ^ swap]->str, list->element[i ^ swap]->len);
        kw_import_pipeline_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
    }
    kw_str_deinit(&out);
    job->position += count / step;
    return total;
}
