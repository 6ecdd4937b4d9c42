/*
 * Rebuilds a stream with its consumer groups from replies to XINFO STREAM FULL:
 *
 *   1. Add the entries. XCLAIM needs an entry to exist, so add a placeholder for each pending ID that was deleted.
 *   2. Create each group with its consumers and pending entries.
 *   3. Remove the placeholders, and set the counters that the earlier steps have changed.
 *
 * One reply has all of a small stream. The entries of a large one are read with XRANGE, while clients append, trim,
 * delete and consume. The last of them are read in the same round as the reply for steps 2 and 3.
 */
#include "cli/import/rebuild/stream.h"

#include <stdlib.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/rebuild/rebuild.h"
#include "cluster/redis_reply.h"

enum { PENDING_ID, PENDING_CONSUMER, PENDING_TIME, PENDING_COUNT, PENDING_FIELDS }; /* a group's pending entry */

struct entry_id {
    unsigned long long ms, sequence;
    bool has_placeholder;
};

struct kw_rebuild_stream {
    size_t count, next;   /* `next` is the first of `ids` that step 1 has not passed */
    struct entry_id last; /* the highest ID on the target */
    long long limit;      /* the COUNT for XINFO, which applies to entries and to pending entries; 0 means all */
    /* Arrays of struct entry_id: what XDEL has removed after and before step 1 reached it. */
    struct kw_str deleted, missed;
    struct entry_id ids[]; /* those that were pending in any group when the copy began, in order */
};

static struct entry_id parse_id_text(const char *text) {
    char *end;
    struct entry_id id = {.ms = strtoull(text, &end, 10)};
    if (*end == '-') id.sequence = strtoull(end + 1, NULL, 10);
    return id;
}

static struct entry_id parse_id(const redisReply *reply) {
    return parse_id_text(kw_redis_reply_string(reply));
}

static int compare_ids(const void *left, const void *right) {
    const struct entry_id *a = left, *b = right;
    if (a->ms != b->ms) return a->ms < b->ms ? -1 : 1;
    return a->sequence < b->sequence ? -1 : a->sequence > b->sequence;
}

static void collect_pending_ids(struct kw_rebuild *job, const redisReply *groups) {
    size_t total = 0;
    KW_REDIS_REPLY_FOREACH (group, groups) total += kw_redis_reply_len(kw_redis_reply_map_get(group, "pending"));
    struct kw_rebuild_stream *stream = kw_realloc(job->stream, sizeof(*stream) + total * sizeof(*stream->ids));
    job->stream = stream;
    KW_REDIS_REPLY_FOREACH (group, groups) {
        const redisReply *rows = kw_redis_reply_map_get(group, "pending");
        KW_REDIS_REPLY_FOREACH (row, rows) stream->ids[stream->count++] = parse_id(kw_redis_reply_at(row, PENDING_ID));
    }
    qsort(stream->ids, stream->count, sizeof(*stream->ids), compare_ids);
}

/* ---- Entries */

/* The MINID option trims nothing. It keeps a key family's 'stream-maxlen' from trimming the copy. */
static size_t add_entry(struct kw_rebuild *job, const redisReply *id, const redisReply *fields) {
    struct kw_str out = {0};
    kw_resp_command_start(&out, kw_redis_reply_len(fields), "XADD %.*s MINID 0 %s", (int)job->key->copy_len,
                          job->key->copy, kw_redis_reply_string(id));
    KW_REDIS_REPLY_FOREACH (field, fields) kw_str_resp_bulk(&out, field->str, field->len);
    kw_import_pipeline_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
    size_t bytes = out.len;
    kw_str_deinit(&out);
    job->position++;
    return bytes;
}

/* Adds the placeholders that precede the entry `next`, or all remaining ones if it is NULL. */
static void add_placeholders(struct kw_rebuild *job, const struct entry_id *next) {
    struct kw_rebuild_stream *stream = job->stream;
    for (; stream->next < stream->count; stream->next++) {
        struct entry_id *id = &stream->ids[stream->next];
        if (next != NULL && compare_ids(id, next) >= 0) break;
        if (compare_ids(id, &stream->last) <= 0) continue;
        kw_rebuild_write(job, "XADD %b MINID 0 %llu-%llu - -", job->key->copy, job->key->copy_len, id->ms,
                         id->sequence);
        id->has_placeholder = true;
        stream->last = *id;
    }
}

/* Skips entries that the target has. Returns the bytes written. */
static size_t add_entries(struct kw_rebuild *job, const redisReply *entries) {
    size_t bytes = 0;
    KW_REDIS_REPLY_FOREACH (entry, entries) {
        struct entry_id id = parse_id(kw_redis_reply_at(entry, 0));
        if (compare_ids(&id, &job->stream->last) <= 0) continue;
        add_placeholders(job, &id);
        bytes += add_entry(job, kw_redis_reply_at(entry, 0), kw_redis_reply_at(entry, 1));
        job->stream->last = id;
    }
    return bytes;
}

/* A deleted entry may be pending, so it stays as a placeholder until step 3. */
static bool follow_deletion(struct kw_rebuild *job, const struct kw_arg *argv, size_t argc) {
    struct kw_rebuild_stream *stream = job->stream;
    if (!kw_arg_is(&argv[0], "xdel")) return false;
    for (size_t i = 2; i < argc; i++) {
        struct entry_id id = parse_id_text(argv[i].data);
        kw_str_append(compare_ids(&id, &stream->last) <= 0 ? &stream->deleted : &stream->missed, (const char *)&id,
                      sizeof(id));
    }
    return true;
}

/* ---- Groups */

static void add_delivery(struct kw_rebuild *job, const redisReply *group, redisReply *const *row) {
    const struct kw_import_key *key = job->key;
    const redisReply *consumer = row[PENDING_CONSUMER];
    const char *id = kw_redis_reply_string(row[PENDING_ID]);
    long long time_ms = kw_redis_reply_int(row[PENDING_TIME], 0), count = kw_redis_reply_int(row[PENDING_COUNT], 0);
    if (time_ms == 0 && consumer->len == 0) /* released with XNACK, so it has no consumer */
        kw_rebuild_write(job, "XNACK %b %b FAIL IDS 1 %s RETRYCOUNT %lld FORCE", key->copy, key->copy_len, group->str,
                         (size_t)group->len, id, count);
    else
        kw_rebuild_write(job, "XCLAIM %b %b %b 0 %s TIME %lld RETRYCOUNT %lld FORCE JUSTID", key->copy, key->copy_len,
                         group->str, (size_t)group->len, consumer->str, (size_t)consumer->len, id, time_ms, count);
}

static void add_group(struct kw_rebuild *job, const redisReply *info) {
    const struct kw_import_key *key = job->key;
    const redisReply *group = kw_redis_reply_map_get(info, "name"),
                     *consumers = kw_redis_reply_map_get(info, "consumers");
    const redisReply *rows = kw_redis_reply_map_get(info, "pending");
    if (group == NULL) return;
    kw_rebuild_write(job, "XGROUP CREATE %b %b 0", key->copy, key->copy_len, group->str, (size_t)group->len);
    KW_REDIS_REPLY_FOREACH (consumer, consumers) {
        const redisReply *name = kw_redis_reply_map_get(consumer, "name");
        if (name == NULL) continue;
        kw_rebuild_write(job, "XGROUP CREATECONSUMER %b %b %b", key->copy, key->copy_len, group->str,
                         (size_t)group->len, name->str, (size_t)name->len);
    }
    KW_REDIS_REPLY_FOREACH (row, rows) {
        if (kw_redis_reply_len(row) >= PENDING_FIELDS) add_delivery(job, group, row->element);
    }
}

void kw_rebuild_stream_on_groups(struct kw_rebuild *job, const redisReply *reply) {
    KW_REDIS_REPLY_FOREACH (group, reply) {
        const redisReply *name = kw_redis_reply_map_get(group, "name");
        if (name == NULL) continue;
        kw_rebuild_write(job, "XGROUP SETID %b %b %s ENTRIESREAD %lld", job->key->copy, job->key->copy_len, name->str,
                         (size_t)name->len, kw_redis_reply_map_string(group, "last-delivered-id"),
                         kw_redis_reply_map_int(group, "entries-read", -1));
    }
}

/* ---- Streams */

/* Returns true if the entry precedes all that `info` has, so that trimming the copy removes it. */
static bool is_trimmed(const struct entry_id *id, const redisReply *info) {
    const redisReply *entry = kw_redis_reply_at(kw_redis_reply_map_get(info, "entries"), 0);
    struct entry_id first = parse_id(kw_redis_reply_at(entry, 0));
    return entry == NULL || compare_ids(id, &first) < 0;
}

/* Steps 2 and 3. */
static void finish(struct kw_rebuild *job, const redisReply *info) {
    const struct kw_import_key *key = job->key;
    const struct kw_rebuild_stream *stream = job->stream;
    const redisReply *groups = kw_redis_reply_map_get(info, "groups");
    add_placeholders(job, NULL);
    KW_REDIS_REPLY_FOREACH (group, groups) add_group(job, group);
    for (const struct entry_id *id = stream->ids; id < stream->ids + stream->count; id++) {
        if (id->has_placeholder && !is_trimmed(id, info))
            kw_rebuild_write(job, "XDEL %b %llu-%llu", key->copy, key->copy_len, id->ms, id->sequence);
    }
    const struct entry_id *deleted = (const void *)stream->deleted.data;
    for (size_t i = 0; i < stream->deleted.len / sizeof(*deleted); i++)
        kw_rebuild_write(job, "XDEL %b %llu-%llu", key->copy, key->copy_len, deleted[i].ms, deleted[i].sequence);
    /* Unlike XDEL, trimming does not raise the highest deleted ID, which XSETID cannot reset to 0-0. */
    kw_rebuild_write(job, "XTRIM %b MAXLEN %lld", key->copy, key->copy_len, kw_redis_reply_map_int(info, "length", 0));
    kw_rebuild_write(job, "XSETID %b %s ENTRIESADDED %lld MAXDELETEDID %s", key->copy, key->copy_len,
                     kw_redis_reply_map_string(info, "last-generated-id"),
                     kw_redis_reply_map_int(info, "entries-added", 0),
                     kw_redis_reply_map_string(info, "max-deleted-entry-id"));
    /* This follows XSETID because some servers limit ENTRIESREAD to the number of entries added. */
    kw_rebuild_stream_on_groups(job, groups);
    kw_rebuild_finish(job);
}

static void read_info(struct kw_rebuild *job, kw_rebuild_handler *handler) {
    kw_rebuild_read(job, handler, "XINFO STREAM %b FULL COUNT %lld", job->key->name, job->key->len, job->stream->limit);
}

/* Returns true, and raises the limit, if `info` lacks some pending entries. */
static bool is_truncated(struct kw_rebuild_stream *stream, const redisReply *info) {
    const redisReply *groups = kw_redis_reply_map_get(info, "groups");
    long long most = 0;
    KW_REDIS_REPLY_FOREACH (group, groups) {
        long long count = kw_redis_reply_map_int(group, "pel-count", 0);
        if (count > most) most = count;
    }
    if (stream->limit == 0 || most <= stream->limit) return false;
    stream->limit = most + most / 4 + 1;
    return true;
}

/* Returns true if an entry was delivered and removed during the copy, so that the target may never have had it. */
static bool lacks_placeholder(struct kw_rebuild_stream *stream, const redisReply *info) {
    size_t missed = stream->missed.len / sizeof(struct entry_id);
    if (missed > 0) qsort(stream->missed.data, missed, sizeof(struct entry_id), compare_ids);
    const redisReply *groups = kw_redis_reply_map_get(info, "groups");
    KW_REDIS_REPLY_FOREACH (group, groups) {
        const redisReply *rows = kw_redis_reply_map_get(group, "pending");
        KW_REDIS_REPLY_FOREACH (row, rows) {
            struct entry_id id = parse_id(kw_redis_reply_at(row, PENDING_ID));
            bool is_missed = missed > 0 && bsearch(&id, stream->missed.data, missed, sizeof(id), compare_ids) != NULL;
            if (!is_missed && !is_trimmed(&id, info)) continue;
            if (bsearch(&id, stream->ids, stream->count, sizeof(id), compare_ids) == NULL) return true;
        }
    }
    return false;
}

static bool tracks_producers(const redisReply *info) {
    return kw_redis_reply_map_int(info, "iids-tracked", 0) > 0;
}

static kw_rebuild_handler on_part, on_last_part;

/* A range starts with the last entry that was copied, because no ID follows the highest one. */
static void read_part(struct kw_rebuild *job, bool is_last) {
    const struct kw_import_key *key = job->key;
    const struct entry_id *last = &job->stream->last;
    kw_rebuild_read(job, on_part, "XRANGE %b %llu-%llu + COUNT %lld", key->name, key->len, last->ms, last->sequence,
                    is_last ? LLONG_MAX : (long long)job->batch + 1);
    if (is_last) read_info(job, on_last_part);
}

static void on_part(struct kw_rebuild *job, const redisReply *entries) {
    bool is_short = kw_redis_reply_len(entries) <= job->batch;
    kw_rebuild_adjust_batch(job, add_entries(job, entries));
    read_part(job, is_short);
}

/* The earlier reply has the entries. */
static void on_last_part(struct kw_rebuild *job, const redisReply *info) {
    if (tracks_producers(info) || lacks_placeholder(job->stream, info)) {
        kw_rebuild_spoil(job);
        return;
    }
    (void)add_entries(job, job->earlier[0]);
    if (is_truncated(job->stream, info))
        read_part(job, true);
    else
        finish(job, info);
}

static void begin(struct kw_rebuild *job, const redisReply *info) {
    const struct kw_import_key *key = job->key;
    kw_rebuild_replace(job);
    /* This is the only way to create a stream that has never had an entry. */
    kw_rebuild_write(job, "XGROUP CREATE %b import 0 MKSTREAM", key->copy, key->copy_len);
    kw_rebuild_write(job, "XGROUP DESTROY %b import", key->copy, key->copy_len);
    collect_pending_ids(job, kw_redis_reply_map_get(info, "groups"));
    job->length = (size_t)kw_redis_reply_map_int(info, "length", 0);
    (void)add_entries(job, kw_redis_reply_map_get(info, "entries"));
    if (job->in_parts)
        read_part(job, false);
    else
        finish(job, info);
}

static void on_first_info(struct kw_rebuild *job, const redisReply *info) {
    if (tracks_producers(info) && job->in_parts)
        kw_rebuild_spoil(job);
    else if (tracks_producers(info))
        job->key->reason =
            kw_strdup("it tracks idempotent producers (XADD IDMP), whose state cannot be copied without DUMP");
    else if (is_truncated(job->stream, info))
        read_info(job, on_first_info);
    else
        begin(job, info);
}

void kw_rebuild_stream_start(struct kw_rebuild *job) {
    KW_ASSERT(job->stream == NULL);
    job->is_stream = true;
    job->stream = kw_calloc(1, sizeof(*job->stream));
    job->stream->limit = job->in_parts ? 1 : 0;
    job->follow = follow_deletion;
    read_info(job, on_first_info);
}

void kw_rebuild_stream_free(struct kw_rebuild_stream *stream) {
    if (stream == NULL) return;
    kw_str_deinit(&stream->deleted);
    kw_str_deinit(&stream->missed);
    kw_free(stream);
}
