/*
 * Rebuilds a stream with its consumer groups:
 *
 *   1. Collect the IDs of all pending entries.
 *   2. Copy the entries. XCLAIM needs an entry to exist, so add a placeholder for each pending ID that was deleted.
 *   3. Create each group with its consumers and pending entries.
 *   4. Remove the placeholders, and set the counters that the earlier steps have changed.
 */
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "cli/import/rebuild.h"
#include "cli/lib/reply.h"

enum { PENDING_ID, PENDING_CONSUMER, PENDING_IDLE, PENDING_COUNT, PENDING_FIELDS }; /* a row of XPENDING */

struct entry_id {
    unsigned long long ms, sequence;
};

struct id_list {
    struct entry_id *ids; /* owned */
    size_t count, capacity;
};

/* The reply to XINFO GROUPS is in the job's `saved`, and its `position` counts the entries that were copied. */
struct kw_rebuild_stream {
    size_t group;           /* index of the current group */
    char start[48];         /* where the next range starts: "-" or "(ID" */
    struct id_list pending; /* of all groups; sorted after step 1 */
    size_t next_pending;    /* the first of them that step 2 has not passed */
    struct entry_id last;   /* the highest ID on the destination */
    struct id_list holes;   /* placeholders that follow a real entry */
    size_t removed_holes;
};

static struct entry_id parse_id(const redisReply *reply) {
    char *end;
    struct entry_id id = {.ms = strtoull(kw_cli_reply_text(reply), &end, 10)};
    if (*end == '-') id.sequence = strtoull(end + 1, NULL, 10);
    return id;
}

static int compare_ids(const void *left, const void *right) {
    const struct entry_id *a = left, *b = right;
    if (a->ms != b->ms) return a->ms < b->ms ? -1 : 1;
    return a->sequence < b->sequence ? -1 : a->sequence > b->sequence;
}

static void add_id(struct id_list *list, struct entry_id id) {
    if (list->count == list->capacity) {
        list->capacity = 2 * list->capacity + 16;
        list->ids = kw_realloc(list->ids, list->capacity * sizeof(*list->ids));
    }
    list->ids[list->count++] = id;
}

/* Moves `start` past `rows`, each of which begins with an ID. At the end of the range, resets it and returns false. */
static bool advance(struct kw_rebuild_stream *stream, const redisReply *rows) {
    size_t count = kw_cli_list_len(rows);
    struct entry_id id = parse_id(count > 0 ? kw_cli_list_at(rows->element[count - 1], 0) : NULL);
    bool more = count > 0 && (id.ms != ULLONG_MAX || id.sequence != ULLONG_MAX);
    if (more)
        (void)snprintf(stream->start, sizeof(stream->start), "(%llu-%llu", id.ms, id.sequence);
    else
        (void)snprintf(stream->start, sizeof(stream->start), "-");
    return more;
}

/* Returns the name of the current group, or NULL after the last one. */
static const redisReply *group_name(const struct kw_rebuild *job) {
    return kw_cli_map_get(kw_cli_list_at(job->saved, job->stream->group), "name");
}

static void read_pending(struct kw_rebuild *job, kw_rebuild_handler *handler) {
    const redisReply *group = group_name(job);
    kw_rebuild_read(job, handler, "XPENDING %b %b %s + %d", job->key->name, job->key->len, group->str,
                    (size_t)group->len, job->stream->start, KW_REBUILD_BATCH);
}

/* ---- Step 4: placeholders and counters */

static void on_stream_info(struct kw_rebuild *job, const redisReply *info) {
    const struct kw_import_key *key = job->key;
    if (kw_cli_map_int(info, "iids-tracked", 0) > 0) {
        (void)snprintf(job->error, sizeof(job->error),
                       "it tracks idempotent producers (XADD IDMP), whose state cannot be copied without DUMP");
        return;
    }
    /* Unlike XDEL, trimming does not raise the highest deleted ID, which XSETID cannot reset to 0-0. */
    kw_rebuild_write(job, "XTRIM %b MAXLEN %llu", key->copy, key->copy_len, (unsigned long long)job->position);
    kw_rebuild_write(job, "XSETID %b %s ENTRIESADDED %lld MAXDELETEDID %s", key->copy, key->copy_len,
                     kw_cli_map_text(info, "last-generated-id"), kw_cli_map_int(info, "entries-added", 0),
                     kw_cli_map_text(info, "max-deleted-entry-id"));
    /* This follows XSETID because some servers limit ENTRIESREAD to the number of entries added. */
    for (job->stream->group = 0; group_name(job) != NULL; job->stream->group++) {
        const redisReply *group = job->saved->element[job->stream->group], *name = group_name(job);
        kw_rebuild_write(job, "XGROUP SETID %b %b %s ENTRIESREAD %lld", key->copy, key->copy_len, name->str,
                         (size_t)name->len, kw_cli_map_text(group, "last-delivered-id"),
                         kw_cli_map_int(group, "entries-read", -1));
    }
    kw_rebuild_finish(job);
}

static void remove_holes(struct kw_rebuild *job, const redisReply *unused) {
    struct kw_rebuild_stream *stream = job->stream;
    (void)unused;
    for (size_t i = 0; i < KW_REBUILD_BATCH && stream->removed_holes < stream->holes.count; i++) {
        struct entry_id id = stream->holes.ids[stream->removed_holes++];
        kw_rebuild_write(job, "XDEL %b %llu-%llu", job->key->copy, job->key->copy_len, id.ms, id.sequence);
    }
    if (stream->removed_holes < stream->holes.count)
        kw_rebuild_read(job, remove_holes, "PING"); /* continues in the next round */
    else
        kw_rebuild_read(job, on_stream_info, "XINFO STREAM %b", job->key->name, job->key->len);
}

/* ---- Step 3: groups */

static kw_rebuild_handler on_consumers, on_deliveries;

static void copy_group(struct kw_rebuild *job) {
    const struct kw_import_key *key = job->key;
    const redisReply *group = group_name(job);
    if (group == NULL) {
        remove_holes(job, NULL);
        return;
    }
    kw_rebuild_write(job, "XGROUP CREATE %b %b 0", key->copy, key->copy_len, group->str, (size_t)group->len);
    kw_rebuild_read(job, on_consumers, "XINFO CONSUMERS %b %b", key->name, key->len, group->str, (size_t)group->len);
}

/* XPENDING reports idle times. The clock stands still in a transaction, so TIME converts them exactly. */
static void read_deliveries(struct kw_rebuild *job) {
    kw_rebuild_read(job, NULL, "MULTI");
    kw_rebuild_read(job, NULL, "TIME");
    read_pending(job, NULL);
    kw_rebuild_read(job, on_deliveries, "EXEC");
}

static void on_consumers(struct kw_rebuild *job, const redisReply *consumers) {
    const redisReply *group = group_name(job);
    for (size_t i = 0; i < kw_cli_list_len(consumers); i++) {
        const redisReply *name = kw_cli_map_get(consumers->element[i], "name");
        if (name == NULL) continue;
        kw_rebuild_write(job, "XGROUP CREATECONSUMER %b %b %b", job->key->copy, job->key->copy_len, group->str,
                         (size_t)group->len, name->str, (size_t)name->len);
    }
    read_deliveries(job);
}

static void write_delivery(struct kw_rebuild *job, redisReply *const *row, long long now_ms) {
    const struct kw_import_key *key = job->key;
    const redisReply *group = group_name(job), *consumer = row[PENDING_CONSUMER];
    const char *id = kw_cli_reply_text(row[PENDING_ID]);
    long long idle_ms = kw_cli_reply_int(row[PENDING_IDLE], 0), count = kw_cli_reply_int(row[PENDING_COUNT], 0);
    if (idle_ms < 0 && consumer->len == 0) /* released with XNACK, so it has no consumer */
        kw_rebuild_write(job, "XNACK %b %b FAIL IDS 1 %s RETRYCOUNT %lld FORCE", key->copy, key->copy_len, group->str,
                         (size_t)group->len, id, count);
    else
        kw_rebuild_write(job, "XCLAIM %b %b %b 0 %s TIME %lld RETRYCOUNT %lld FORCE JUSTID", key->copy, key->copy_len,
                         group->str, (size_t)group->len, consumer->str, (size_t)consumer->len, id, now_ms - idle_ms,
                         count);
}

static void on_deliveries(struct kw_rebuild *job, const redisReply *results) {
    const redisReply *time = kw_cli_list_at(results, 0), *rows = kw_cli_list_at(results, 1);
    long long now_ms = strtoll(kw_cli_reply_text(kw_cli_list_at(time, 0)), NULL, 10) * 1000 +
                       strtoll(kw_cli_reply_text(kw_cli_list_at(time, 1)), NULL, 10) / 1000;
    for (size_t i = 0; i < kw_cli_list_len(rows); i++) {
        if (kw_cli_list_len(rows->element[i]) >= PENDING_FIELDS) write_delivery(job, rows->element[i]->element, now_ms);
    }
    if (advance(job->stream, rows)) {
        read_deliveries(job);
    } else {
        job->stream->group++;
        copy_group(job);
    }
}

/* ---- Step 2: entries */

/* The MINID option trims nothing. It keeps a key family's 'stream-maxlen' from trimming the copy. */
static void begin_entry(struct kw_rebuild *job, struct entry_id id, size_t arguments) {
    char text[48];
    (void)snprintf(text, sizeof(text), "%llu-%llu", id.ms, id.sequence);
    kw_rebuild_begin_command(job, &job->writes, "XADD", 3 + arguments);
    kw_str_resp_text(&job->writes.bytes, "MINID");
    kw_str_resp_text(&job->writes.bytes, "0");
    kw_str_resp_text(&job->writes.bytes, text);
    job->stream->last = id;
}

/* Adds the placeholders that precede the entry `next`, or all remaining ones if it is NULL. */
static void add_placeholders(struct kw_rebuild *job, const struct entry_id *next) {
    struct kw_rebuild_stream *stream = job->stream;
    for (; stream->next_pending < stream->pending.count; stream->next_pending++) {
        struct entry_id id = stream->pending.ids[stream->next_pending];
        if (next != NULL && compare_ids(&id, next) >= 0) break;
        if (compare_ids(&id, &stream->last) <= 0) continue;
        begin_entry(job, id, 2);
        kw_str_resp_text(&job->writes.bytes, "");
        kw_str_resp_text(&job->writes.bytes, "");
        if (job->position > 0) add_id(&stream->holes, id);
    }
}

static kw_rebuild_handler on_entries;

static void read_entries(struct kw_rebuild *job) {
    kw_rebuild_read(job, on_entries, "XRANGE %b %s + COUNT %d", job->key->name, job->key->len, job->stream->start,
                    (int)job->batch);
}

static void on_entries(struct kw_rebuild *job, const redisReply *entries) {
    for (size_t i = 0; i < kw_cli_list_len(entries); i++) {
        struct entry_id id = parse_id(kw_cli_list_at(entries->element[i], 0));
        const redisReply *fields = kw_cli_list_at(entries->element[i], 1);
        add_placeholders(job, &id);
        begin_entry(job, id, kw_cli_list_len(fields));
        kw_rebuild_append_all(&job->writes, fields);
        job->position++;
    }
    if (advance(job->stream, entries)) {
        read_entries(job);
        return;
    }
    add_placeholders(job, NULL);
    job->stream->group = 0;
    copy_group(job);
}

/* ---- Step 1: pending IDs */

static kw_rebuild_handler on_pending_ids;

static void collect_pending_ids(struct kw_rebuild *job) {
    struct id_list *pending = &job->stream->pending;
    if (group_name(job) != NULL) {
        read_pending(job, on_pending_ids);
        return;
    }
    if (pending->count > 0) qsort(pending->ids, pending->count, sizeof(*pending->ids), compare_ids);
    read_entries(job);
}

static void on_pending_ids(struct kw_rebuild *job, const redisReply *rows) {
    for (size_t i = 0; i < kw_cli_list_len(rows); i++)
        add_id(&job->stream->pending, parse_id(kw_cli_list_at(rows->element[i], PENDING_ID)));
    if (!advance(job->stream, rows)) job->stream->group++;
    collect_pending_ids(job);
}

static void on_groups(struct kw_rebuild *job, const redisReply *groups) {
    (void)groups;
    kw_rebuild_save_reply(job);
    collect_pending_ids(job);
}

void kw_rebuild_stream_start(struct kw_rebuild *job) {
    const struct kw_import_key *key = job->key;
    job->stream = kw_calloc(1, sizeof(*job->stream));
    job->stream->start[0] = '-';
    /* This is the only way to create a stream that has never had an entry. */
    kw_rebuild_write(job, "XGROUP CREATE %b import 0 MKSTREAM", key->copy, key->copy_len);
    kw_rebuild_write(job, "XGROUP DESTROY %b import", key->copy, key->copy_len);
    kw_rebuild_read(job, on_groups, "XINFO GROUPS %b", key->name, key->len);
}

void kw_rebuild_stream_free(struct kw_rebuild_stream *stream) {
    if (stream == NULL) return;
    kw_free(stream->pending.ids);
    kw_free(stream->holes.ids);
    kw_free(stream);
}
