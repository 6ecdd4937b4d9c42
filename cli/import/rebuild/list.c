/*
 * Copies a large list in parts while clients use it. The copy has the first `position` elements of the original, so
 * each command of the stream is cut down to its effect on those.
 *
 * Commands can shift the elements after a read has been sent. A part therefore overlaps its neighbors, and only its
 * elements from the current position on are written.
 */
#include "cli/import/rebuild/list.h"

#include <sys/param.h>

#include "cli/import/keys/pipeline.h"
#include "cli/import/rebuild/gaps.h"
#include "cli/import/rebuild/rebuild.h"
#include "cluster/redis_reply.h"

enum { OVERLAP_MAX = 65536, EXTRA_PARTS_MAX = 8 };

static long long position_of(const struct kw_rebuild *job) {
    return (long long)job->position;
}

/* Keeps the copy's elements from `first` up to, but not including, `end`. */
static void keep_range(struct kw_rebuild *job, long long first, long long end) {
    const struct kw_import_key *key = job->key;
    end = MIN(end, position_of(job));
    long long count = first < end ? end - first : 0;
    if (count == position_of(job)) return;
    if (count == 0)
        kw_rebuild_write(job, "UNLINK %b", key->copy, key->copy_len);
    else
        kw_rebuild_write(job, "LTRIM %b %lld %lld", key->copy, key->copy_len, first, end - 1);
    job->position = (size_t)count;
}

/* ---- Commands. The stream has only those that have succeeded. */

static void change_length(struct kw_rebuild_list *list, long long change) {
    if (list->length != KW_IMPORT_UNKNOWN) list->length = MAX(list->length + change, 0);
}

static bool follow_push(struct kw_rebuild *job, const struct kw_arg *argv, size_t argc, bool at_head) {
    size_t count = MAX(argc - 2, 1);
    change_length(&job->list, (long long)count);
    if (!at_head) {
        job->list.added += (long long)count;
        return true;
    }
    job->position += count;
    if (argc == 2) return true;
    struct kw_str out = {0};
    kw_rebuild_format_for_copy(&out, job, "LPUSH", argv + 2, count); /* LPUSHX would skip an empty copy */
    kw_import_pipeline_write(job->key, KW_IMPORT_WRITE_COPY, out.data, out.len);
    kw_str_deinit(&out);
    return true;
}

static bool follow_pop(struct kw_rebuild *job, const struct kw_arg *argv, size_t argc, bool at_head) {
    long long count = 1;
    if (argc > 2 && (!kw_arg_int(&argv[2], &count) || count < 0)) return false;
    change_length(&job->list, -count);
    if (at_head)
        keep_range(job, count, LLONG_MAX);
    else
        job->list.has_popped_tail = true;
    return true;
}

/* Counts an index from the head. The result is negative if it precedes the list. */
static bool resolve_index(const struct kw_rebuild_list *list, const struct kw_arg *text, long long *index) {
    if (!kw_arg_int(text, index) || (*index < 0 && list->length == KW_IMPORT_UNKNOWN)) return false;
    *index = *index < 0 ? *index + list->length : MIN(*index, LLONG_MAX - 1);
    return true;
}

static bool follow_trim(struct kw_rebuild *job, const struct kw_arg *argv) {
    struct kw_rebuild_list *list = &job->list;
    long long first, last;
    if (!resolve_index(list, &argv[2], &first) || !resolve_index(list, &argv[3], &last)) return false;
    first = MAX(first, 0);
    long long end = MAX(last + 1, 0);
    if (list->length != KW_IMPORT_UNKNOWN) list->length = MAX(MIN(end, list->length) - first, 0);
    keep_range(job, first, end);
    return true;
}

static bool follow_set(struct kw_rebuild *job, const struct kw_arg *argv) {
    long long index;
    if (!resolve_index(&job->list, &argv[2], &index)) return false;
    if (index < position_of(job))
        kw_rebuild_write(job, "LSET %b %lld %b", job->key->copy, job->key->copy_len, index, argv[3].data, argv[3].len);
    return true;
}

/* A search from the head finds the same elements in the copy. One from the tail may have stopped at an unread one. */
static bool follow_removal(struct kw_rebuild *job, const struct kw_arg *argv) {
    const struct kw_import_key *key = job->key;
    long long count;
    if (!kw_arg_int(&argv[2], &count)) return false;
    long long removed = kw_redis_reply_int(
        kw_rebuild_ask(job, "LREM %b %lld %b", key->copy, key->copy_len, count, argv[3].data, argv[3].len), -1);
    if (removed < 0 || removed > position_of(job) || (count < 0 && removed > 0)) return false;
    job->position -= (size_t)removed;
    if (count == 1 || count == -1)
        change_length(&job->list, -1);
    else
        job->list.length = KW_IMPORT_UNKNOWN;
    return true;
}

static bool follow_insertion(struct kw_rebuild *job, const struct kw_arg *argv) {
    const redisReply *length = kw_rebuild_ask(job, "LINSERT %b %s %b %b", job->key->copy, job->key->copy_len,
                                              argv[2].data, argv[3].data, argv[3].len, argv[4].data, argv[4].len);
    job->position += kw_redis_reply_int(length, 0) > 0;
    job->list.added++;
    change_length(&job->list, 1);
    return kw_redis_reply_is(length, REDIS_REPLY_INTEGER);
}

static bool follow(struct kw_rebuild *job, const struct kw_arg *argv, size_t argc) {
    if (kw_arg_is(argv, "lpush") || kw_arg_is(argv, "lpushx")) return follow_push(job, argv, argc, true);
    if (kw_arg_is(argv, "rpush") || kw_arg_is(argv, "rpushx")) return follow_push(job, argv, argc, false);
    if (kw_arg_is(argv, "lpop") || kw_arg_is(argv, "rpop")) return follow_pop(job, argv, argc, kw_arg_is(argv, "lpop"));
    if (argc == 4 && kw_arg_is(argv, "ltrim")) return follow_trim(job, argv);
    if (argc == 4 && kw_arg_is(argv, "lset")) return follow_set(job, argv);
    if (argc == 4 && kw_arg_is(argv, "lrem")) return follow_removal(job, argv);
    return argc == 5 && kw_arg_is(argv, "linsert") && follow_insertion(job, argv);
}

/* ---- Parts */

/* All indexes and lengths in this file omit the gap at the head, except in the source's commands and replies. */
static long long head_gap(const struct kw_rebuild *job) {
    const struct kw_import_gaps *gaps = kw_import_gaps_find(job->key);
    return gaps != NULL ? gaps->head : 0;
}

/* The earlier reply is the length. */
static void on_part(struct kw_rebuild *job, const redisReply *part) {
    struct kw_rebuild_list *list = &job->list;
    long long gap = head_gap(job);
    long long length = kw_redis_reply_int(job->earlier[0], KW_IMPORT_UNKNOWN) - gap;
    /* A replica hides a list that has expired by its own clock, which no command shows. */
    bool is_expected = length >= 0 && (list->length == KW_IMPORT_UNKNOWN || list->length == length);
    /* If the pops have reached the copied elements, all that follows the remaining ones was added since. */
    if (list->has_popped_tail) keep_range(job, 0, length - list->added);
    if (!is_expected || position_of(job) > length || list->overlap > OVERLAP_MAX) {
        kw_rebuild_spoil(job);
        return;
    }
    kw_rebuild_replace(job);
    long long skipped = gap + position_of(job) - list->first;
    if (skipped >= 0 && (size_t)skipped < kw_redis_reply_len(part)) {
        redisReply rest = *part;
        rest.element += skipped;
        rest.elements -= (size_t)skipped;
        kw_rebuild_adjust_batch(job, kw_rebuild_write_elements(job, &rest) / rest.elements * job->batch);
    } else {
        list->overlap = 2 * list->overlap + 1;
    }
    *list = (struct kw_rebuild_list){.length = length, .overlap = list->overlap};
    job->length = (size_t)length;
    if (position_of(job) == length) kw_rebuild_finish(job);
}

/* A part grows by what clients have appended, so that the copy catches up with them. */
static void read_part(struct kw_rebuild *job) {
    struct kw_rebuild_list *list = &job->list;
    const struct kw_import_key *key = job->key;
    long long batch = (long long)job->batch, count = batch + MIN(list->added, EXTRA_PARTS_MAX * batch);
    long long next = head_gap(job) + position_of(job);
    list->first = MAX(next - list->overlap, 0);
    kw_rebuild_read(job, on_part, "LLEN %b", key->name, key->len);
    kw_rebuild_read(job, on_part, "LRANGE %b %lld %lld", key->name, key->len, list->first,
                    next + count + list->overlap - 1);
}

void kw_rebuild_list_start(struct kw_rebuild *job) {
    job->list.length = KW_IMPORT_UNKNOWN;
    job->is_list = true;
    job->prepare = read_part;
    job->follow = follow;
}
