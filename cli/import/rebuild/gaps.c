/* Counts the elements that a list's copy lacks at its ends, and pushes them later, from the inside out. */
#include "cli/import/rebuild/gaps.h"

#include <sys/param.h>

#include "cli/import/keys/tracking.h"
#include "cli/import/rebuild/rebuild.h"
#include "cli/import/servers/source.h"
#include "cluster/redis_reply.h"

enum {
    REPAIRED_MAX = 512, /* elements of each gap, in one repair */
    OVERLAP = 64,       /* elements to read beyond a gap, because it can widen before the source runs the read */
};

struct kw_import_gaps *kw_import_gaps_find(const struct kw_import_key *key) {
    struct kw_import_key *own = kw_import_tracking_find(key);
    return own != NULL && own->gaps.are_open ? &own->gaps : NULL;
}

/* ---- Commands */

void kw_import_gaps_add(struct kw_import_key *list, bool at_head) {
    KW_ASSERT(at_head || list->state == KW_IMPORT_EXACT); /* the tail of a partial copy comes with a later part */
    long long *gap = at_head ? &list->gaps.head : &list->gaps.tail;
    (*gap)++;
    list->gaps.are_open = true;
    list->was_changed = true;
    kw_import_tracking_queue(list, kw_import_source_is_late(list->source));
}

static enum kw_import_gap_effect follow_push(long long *gap, size_t argc) {
    if (*gap == 0) return KW_GAP_UNAFFECTED;
    *gap += (long long)MAX(argc - 2, 1);
    return KW_GAP_ABSORBED;
}

static enum kw_import_gap_effect follow_pop(long long *gap, const struct kw_arg *argv, size_t argc) {
    long long count = 1;
    if (*gap == 0) return KW_GAP_UNAFFECTED;
    if (argc > 2 && !kw_arg_int(&argv[2], &count)) return KW_GAP_UNKNOWN;
    if (count > *gap) return KW_GAP_UNKNOWN;
    *gap -= count;
    return KW_GAP_ABSORBED;
}

enum kw_import_gap_effect kw_import_gaps_follow(struct kw_import_gaps *gaps, const struct kw_arg *argv, size_t argc) {
    KW_ASSERT(gaps->are_open);
    if (kw_arg_is(argv, "lpush")) return follow_push(&gaps->head, argc);
    if (kw_arg_is(argv, "rpush")) return follow_push(&gaps->tail, argc);
    if (kw_arg_is(argv, "lpop")) return follow_pop(&gaps->head, argv, argc);
    if (kw_arg_is(argv, "rpop")) return follow_pop(&gaps->tail, argv, argc);
    return KW_GAP_UNKNOWN;
}

/* ---- Repairs */

/* `part` is in list order, and omits the `unread` outermost elements. Returns what is left of the gap. */
static long long fill(struct kw_rebuild *job, bool at_head, long long gap, long long unread, const redisReply *part) {
    long long count = (long long)kw_redis_reply_len(part);
    if (gap - unread > count) return gap;
    for (; gap > unread; gap--) {
        long long depth = gap - unread - 1;
        const redisReply *element = part->element[at_head ? depth : count - 1 - depth];
        kw_rebuild_write(job, "%s %b %b", at_head ? "LPUSHX" : "RPUSHX", job->key->copy, job->key->copy_len,
                         element->str, (size_t)element->len);
    }
    return gap;
}

/* The earlier replies are the length and the head. */
static void on_ends(struct kw_rebuild *job, const redisReply *tail) {
    const struct kw_import_key *key = job->key;
    job->prepare = NULL;
    if (!job->is_exact) {
        kw_import_tracking_queue(key, key->is_late);
        return;
    }
    long long length = kw_redis_reply_int(job->earlier[0], 0);
    long long copied = kw_redis_reply_int(kw_rebuild_ask(job, "LLEN %b", key->copy, key->copy_len), 0);
    struct kw_import_gaps *gaps = kw_import_gaps_find(key);
    /* The lengths differ if pops have emptied the copy, and have then taken elements from the opposite gap. */
    if (gaps == NULL || copied == 0 || gaps->head + copied + gaps->tail != length) {
        kw_import_tracking_invalidate(key, key->is_late);
        return;
    }
    /* The copy has lost its TTL if it was empty for a moment. */
    kw_rebuild_finish(job);
    /* No replayed write is in flight after the query above, so no write here can free `gaps`. */
    gaps->head = fill(job, true, gaps->head, job->unread.head, job->earlier[1]);
    gaps->tail = fill(job, false, gaps->tail, job->unread.tail, tail);
    gaps->are_open = gaps->head > 0 || gaps->tail > 0;
    if (gaps->are_open) kw_import_tracking_queue(key, key->is_late);
}

static void read_ends(struct kw_rebuild *job) {
    const struct kw_import_key *key = job->key;
    const struct kw_import_gaps *found = kw_import_gaps_find(key);
    struct kw_import_gaps gaps = found != NULL ? *found : (struct kw_import_gaps){0};
    job->unread.head = MAX(gaps.head - REPAIRED_MAX, 0);
    job->unread.tail = MAX(gaps.tail - REPAIRED_MAX, 0);
    kw_rebuild_read(job, on_ends, "LLEN %b", key->name, key->len);
    kw_rebuild_read(job, on_ends, "LRANGE %b %lld %lld", key->name, key->len, job->unread.head,
                    gaps.head + OVERLAP - 1);
    kw_rebuild_read(job, on_ends, "LRANGE %b %lld %lld", key->name, key->len, -(gaps.tail + OVERLAP),
                    -job->unread.tail - 1);
}

void kw_import_gaps_start_repair(struct kw_rebuild *job) {
    KW_ASSERT(job->is_repair);
    job->fills_gaps = true;
    job->prepare = read_ends;
}
