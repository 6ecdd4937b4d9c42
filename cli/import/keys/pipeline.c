/*
 * Writes to the target.
 *
 * Writes are pipelined. The push of a list move is held until its pop has returned the element, and so are later writes
 * to that list. Moves in one direction therefore share one extra round trip.
 */
#include "cli/import/keys/pipeline.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cluster/redis_reply.h"

enum { PIPELINE_BYTES = 1024 * 1024, EXPIRY_MARGIN_MS = 100 };
enum { WRITES_PER_MOVE = 4 }; /* a pop and a push, each with a probe */

void kw_import_pipeline_write(struct kw_import_key *key, enum kw_import_write_kind kind, const char *command,
                              size_t len) {
    struct kw_import_pipeline *pipeline = &key->source->job->pipeline;
    KW_ASSERT(pipeline->count < KW_IMPORT_PIPELINE && len > 0);
    if (pipeline->count == 0) pipeline->begun_ms = kw_clock_ms();
    struct kw_import_write *write = &pipeline->writes[pipeline->count++];
    *write = (struct kw_import_write){.key = key,
                                      .kind = kind,
                                      .ttl_ms = KW_IMPORT_NO_TTL,
                                      .lacks_element = kind == KW_IMPORT_WRITE_PUSH,
                                      .is_late = kw_import_source_is_late(key->source)};
    key->writes++;
    key->is_blocked = key->is_blocked || write->lacks_element;
    if (key->is_blocked)
        kw_str_append(&write->held, command, len);
    else
        (void)redisAppendFormattedCommand(key->to, command, len);
    pipeline->bytes += len;
    if (kind != KW_IMPORT_WRITE_PROBE && kind != KW_IMPORT_WRITE_POP &&
        (pipeline->count + WRITES_PER_MOVE > KW_IMPORT_PIPELINE || pipeline->bytes >= PIPELINE_BYTES))
        kw_import_pipeline_flush(key->source->job);
}

static void finish_write(struct kw_import_write *write, bool invalidates) {
    if (invalidates) {
        write->key->state = KW_IMPORT_UNWRITTEN; /* its later pops may return the wrong elements */
        kw_import_tracking_invalidate(write->key, write->is_late);
    }
    kw_import_key_free(write->key);
    kw_str_deinit(&write->held);
    write->key = NULL;
}

/* Completes the push that follows `pop`. Without an element, that list is copied again. */
static void pass_element(struct kw_import_write *pop, const redisReply *element) {
    struct kw_import_write *push = pop + (pop[1].kind == KW_IMPORT_WRITE_PROBE ? 2 : 1);
    KW_ASSERT(push->lacks_element);
    push->lacks_element = false;
    if (kw_redis_reply_is(element, REDIS_REPLY_STRING))
        kw_str_resp_bulk(&push->held, element->str, element->len);
    else
        finish_write(push, true);
}

/*
 * A probe ran after the pipeline began, and the next command ran before its reply arrived. If the TTL is longer than
 * that interval, the command saw the key, whatever the target's clock shows.
 */
static void receive_reply(const struct kw_import_pipeline *pipeline, struct kw_import_write *write) {
    struct kw_import_key *key = write->key;
    redisReply *reply = kw_import_target_reply(key);
    const char *error = kw_redis_reply_error(reply, reply == NULL ? "no response" : NULL);
    bool expired = write->ttl_ms != KW_IMPORT_NO_TTL &&
                   write->ttl_ms < (long long)(kw_clock_ms() - pipeline->begun_ms) + EXPIRY_MARGIN_MS;
    bool is_replayed = write->kind != KW_IMPORT_WRITE_COPY && write->kind != KW_IMPORT_WRITE_PROBE;
    if (reply == NULL || kw_redis_reply_is_error(reply, "INDOUBT")) key->source->job->in_doubt = true;
    if (write->kind == KW_IMPORT_WRITE_COPY && error != NULL && key->reason == NULL) key->reason = kw_strdup(error);
    if (write->kind == KW_IMPORT_WRITE_PROBE) write[1].ttl_ms = kw_redis_reply_int(reply, KW_IMPORT_MISSING);
    if (write->kind == KW_IMPORT_WRITE_POP)
        pass_element(write, key->state == KW_IMPORT_EXACT && !expired ? reply : NULL);
    finish_write(write, is_replayed && (error != NULL || expired));
    freeReplyObject(reply);
}

/* Sends each list's held writes, up to a push that still lacks its element. Returns false if none were held. */
static bool send_held(struct kw_import_pipeline *pipeline) {
    bool found = false;
    for (struct kw_import_write *write = pipeline->writes; write < pipeline->writes + pipeline->count; write++) {
        if (write->key != NULL) write->key->is_blocked = false;
    }
    for (struct kw_import_write *write = pipeline->writes; write < pipeline->writes + pipeline->count; write++) {
        if (write->key == NULL) continue;
        found = true;
        write->key->is_blocked = write->key->is_blocked || write->lacks_element;
        if (write->key->is_blocked) continue;
        (void)redisAppendFormattedCommand(write->key->to, write->held.data, write->held.len);
        kw_str_deinit(&write->held);
    }
    return found;
}

void kw_import_pipeline_flush(struct kw_import_job *job) {
    struct kw_import_pipeline *pipeline = &job->pipeline;
    if (pipeline->count == 0) return;
    do {
        for (struct kw_import_write *write = pipeline->writes; write < pipeline->writes + pipeline->count; write++) {
            if (write->key != NULL && write->held.len == 0) receive_reply(pipeline, write);
        }
    } while (send_held(pipeline));
    pipeline->count = 0;
    pipeline->bytes = 0;
    for (unsigned i = 0; i < job->count; i++) kw_import_source_heartbeat(&job->sources[i]);
}
