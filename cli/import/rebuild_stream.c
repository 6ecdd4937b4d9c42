/*
 * Rebuilds a stream with its consumer groups from one reply to XINFO STREAM FULL:
 *
 *   1. Add the entries. XCLAIM needs an entry to exist, so add a placeholder for each pending ID that was deleted.
 *   2. Create each group with its consumers and pending entries.
 *   3. Remove the placeholders, and set the counters that the earlier steps have changed.
 */
#include <stdio.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "cli/import/rebuild.h"
#include "cli/lib/reply.h"

enum { PENDING_ID, PENDING_CONSUMER, PENDING_TIME, PENDING_COUNT, PENDING_FIELDS }; /* a group's pending entry */

struct entry_id {
    unsigned long long ms, sequence;
    bool is_hole; /* it has a placeholder that follows a real entry */
};

/* The pending IDs of all groups, in order. */
struct id_list {
    struct entry_id *ids; /* owned */
    size_t count, next;   /* `next` is the first that step 1 has not passed */
    struct entry_id last; /* the highest ID on the target */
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

static struct id_list collect_pending_ids(const redisReply *groups) {
    struct id_list list = {0};
    size_t total = 0;
    KW_CLI_FOREACH (group, groups) total += kw_cli_list_len(kw_cli_map_get(group, "pending"));
    list.ids = kw_calloc(total + 1, sizeof(*list.ids));
    KW_CLI_FOREACH (group, groups) {
        const redisReply *rows = kw_cli_map_get(group, "pending");
        KW_CLI_FOREACH (row, rows) list.ids[list.count++] = parse_id(kw_cli_list_at(row, PENDING_ID));
    }
    qsort(list.ids, list.count, sizeof(*list.ids), compare_ids);
    return list;
}

/* ---- Entries */

/* The MINID option trims nothing. It keeps a key family's 'stream-maxlen' from trimming the copy. */
static void add_entry(struct kw_rebuild *job, const redisReply *id, const redisReply *fields) {
    struct kw_str out = {0};
    kw_str_resp_array(&out, 5 + kw_cli_list_len(fields));
    kw_str_resp_text(&out, "XADD");
    kw_str_resp_bulk(&out, job->key->copy, job->key->copy_len);
    kw_str_resp_text(&out, "MINID");
    kw_str_resp_text(&out, "0");
    kw_str_resp_text(&out, kw_cli_reply_text(id));
    KW_CLI_FOREACH (field, fields) kw_str_resp_bulk(&out, field->str, field->len);
    kw_import_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
    kw_str_deinit(&out);
    job->position++;
}

/* Adds the placeholders that precede the entry `next`, or all remaining ones if it is NULL. */
static void add_placeholders(struct kw_rebuild *job, struct id_list *pending, const struct entry_id *next) {
    for (; pending->next < pending->count; pending->next++) {
        struct entry_id *id = &pending->ids[pending->next];
        if (next != NULL && compare_ids(id, next) >= 0) break;
        if (compare_ids(id, &pending->last) <= 0) continue;
        kw_rebuild_write(job, "XADD %b MINID 0 %llu-%llu - -", job->key->copy, job->key->copy_len, id->ms,
                         id->sequence);
        id->is_hole = job->position > 0;
        pending->last = *id;
    }
}

/* ---- Groups */

static void add_delivery(struct kw_rebuild *job, const redisReply *group, redisReply *const *row) {
    const struct kw_import_key *key = job->key;
    const redisReply *consumer = row[PENDING_CONSUMER];
    const char *id = kw_cli_reply_text(row[PENDING_ID]);
    long long time_ms = kw_cli_reply_int(row[PENDING_TIME], 0), count = kw_cli_reply_int(row[PENDING_COUNT], 0);
    if (time_ms == 0 && consumer->len == 0) /* released with XNACK, so it has no consumer */
        kw_rebuild_write(job, "XNACK %b %b FAIL IDS 1 %s RETRYCOUNT %lld FORCE", key->copy, key->copy_len, group->str,
                         (size_t)group->len, id, count);
    else
        kw_rebuild_write(job, "XCLAIM %b %b %b 0 %s TIME %lld RETRYCOUNT %lld FORCE JUSTID", key->copy, key->copy_len,
                         group->str, (size_t)group->len, consumer->str, (size_t)consumer->len, id, time_ms, count);
}

static void add_group(struct kw_rebuild *job, const redisReply *info) {
    const struct kw_import_key *key = job->key;
    const redisReply *group = kw_cli_map_get(info, "name"), *consumers = kw_cli_map_get(info, "consumers");
    const redisReply *rows = kw_cli_map_get(info, "pending");
    if (group == NULL) return;
    kw_rebuild_write(job, "XGROUP CREATE %b %b 0", key->copy, key->copy_len, group->str, (size_t)group->len);
    KW_CLI_FOREACH (consumer, consumers) {
        const redisReply *name = kw_cli_map_get(consumer, "name");
        if (name == NULL) continue;
        kw_rebuild_write(job, "XGROUP CREATECONSUMER %b %b %b", key->copy, key->copy_len, group->str,
                         (size_t)group->len, name->str, (size_t)name->len);
    }
    KW_CLI_FOREACH (row, rows) {
        if (kw_cli_list_len(row) >= PENDING_FIELDS) add_delivery(job, group, row->element);
    }
}

void kw_rebuild_group_counters(struct kw_rebuild *job, const redisReply *reply) {
    KW_CLI_FOREACH (group, reply) {
        const redisReply *name = kw_cli_map_get(group, "name");
        if (name == NULL) continue;
        kw_rebuild_write(job, "XGROUP SETID %b %b %s ENTRIESREAD %lld", job->key->copy, job->key->copy_len, name->str,
                         (size_t)name->len, kw_cli_map_text(group, "last-delivered-id"),
                         kw_cli_map_int(group, "entries-read", -1));
    }
}

/* ---- Streams */

void kw_rebuild_stream(struct kw_rebuild *job, const redisReply *reply) {
    struct kw_import_key *key = job->key;
    const redisReply *entries = kw_cli_map_get(reply, "entries"), *groups = kw_cli_map_get(reply, "groups");
    if (kw_cli_map_int(reply, "iids-tracked", 0) > 0) {
        key->reason =
            kw_strdup("it tracks idempotent producers (XADD IDMP), whose state cannot be copied without DUMP");
        return;
    }
    kw_rebuild_replace(job);
    /* This is the only way to create a stream that has never had an entry. */
    kw_rebuild_write(job, "XGROUP CREATE %b import 0 MKSTREAM", key->copy, key->copy_len);
    kw_rebuild_write(job, "XGROUP DESTROY %b import", key->copy, key->copy_len);
    struct id_list pending = collect_pending_ids(groups);
    KW_CLI_FOREACH (entry, entries) {
        struct entry_id id = parse_id(kw_cli_list_at(entry, 0));
        add_placeholders(job, &pending, &id);
        add_entry(job, kw_cli_list_at(entry, 0), kw_cli_list_at(entry, 1));
        pending.last = id;
    }
    add_placeholders(job, &pending, NULL);
    KW_CLI_FOREACH (group, groups) add_group(job, group);
    for (const struct entry_id *id = pending.ids; id < pending.ids + pending.count; id++) {
        if (id->is_hole) kw_rebuild_write(job, "XDEL %b %llu-%llu", key->copy, key->copy_len, id->ms, id->sequence);
    }
    kw_free(pending.ids);
    /* Unlike XDEL, trimming does not raise the highest deleted ID, which XSETID cannot reset to 0-0. */
    kw_rebuild_write(job, "XTRIM %b MAXLEN %llu", key->copy, key->copy_len, (unsigned long long)job->position);
    kw_rebuild_write(job, "XSETID %b %s ENTRIESADDED %lld MAXDELETEDID %s", key->copy, key->copy_len,
                     kw_cli_map_text(reply, "last-generated-id"), kw_cli_map_int(reply, "entries-added", 0),
                     kw_cli_map_text(reply, "max-deleted-entry-id"));
    /* This follows XSETID because some servers limit ENTRIESREAD to the number of entries added. */
    kw_rebuild_group_counters(job, groups);
    kw_rebuild_finish(job);
}
