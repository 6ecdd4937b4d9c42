/*
 * Compares keys with their copies. Small keys with the same DUMP payload are equal. All others are compared element by
 * element, with short commands, because encodings differ between servers.
 *
 * A running job reads the source first, applies the stream up to the offset of that read, and then reads the target.
 * Both replies then show the same moment, however often a tracked key changes.
 */
#include "cli/import/sync/compare.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/rebuild/gaps.h"
#include "cli/import/rebuild/rebuild.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/feed.h"
#include "cli/import/sync/throttle.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { DUMP_BYTES = 64 * 1024, DUMP_FOOTER = 10, PART_BYTES = 1024 * 1024, PART = 200, TTL_SLACK_MS = 1000 };
enum { SCAN_PART = 500, OVERLAP_MAX = 10000, SHOWN_ELEMENTS_MIN = 50000 };
enum { PENDING_IDLE = 2, PENDING_DELIVERIES = 3, ID_SIZE = 48, REPEATS_MAX = 10, READS_MAX = 3 * KW_IMPORT_PAGE };

/* ---- Reading both sides */

/* The replies of both sides to the same command. */
struct pair {
    redisReply *source, *copy;
};

/* A type whose elements are scanned, because a change does not make a scan skip other elements. */
struct collection {
    const char *scan, *lookup, *length;
    size_t step; /* reply elements for each element of the value */
};

static const struct collection sets = {"SSCAN", "SMISMEMBER", "SCARD %b", 1}, hashes = {"HSCAN", "HMGET", "HLEN %b", 2},
                               sorted_sets = {"ZSCAN", "ZMSCORE", "ZCARD %b", 2};

struct read {
    struct kw_import_key *key;
    struct kw_str source, copy;       /* the commands in RESP */
    const struct collection *scanned; /* if set, `copy` is built from the source's reply, to look up its elements */
    struct pair replies;
};

/* The first receive() runs all reads. Each must be received before another one is added. */
static struct {
    struct read list[READS_MAX];
    unsigned count, received;
} reads;

static struct read *add_read(struct kw_import_key *key) {
    KW_ASSERT(reads.count < READS_MAX && reads.received == 0);
    reads.list[reads.count] = (struct read){.key = key};
    return &reads.list[reads.count++];
}

/* These take a format whose first value is the key's name. */
#define SEND(key, format, ...)                                                                                         \
    (kw_rebuild_format(&add_read(key)->source, format, (key)->name, (key)->len, __VA_ARGS__),                          \
     kw_rebuild_format(&reads.list[reads.count - 1].copy, format, (key)->copy, (key)->copy_len, __VA_ARGS__))
#define ASK(pair, key, ...) (SEND(key, __VA_ARGS__), receive(pair, key))

static void pair_free(struct pair *pair) {
    freeReplyObject(pair->source);
    freeReplyObject(pair->copy);
    *pair = (struct pair){0};
}

static bool was_changed(const struct kw_import_key *key) {
    const struct kw_import_key *own = kw_import_tracking_find(key);
    return own != NULL && own->was_changed;
}

static bool is_queued(const struct kw_import_key *key) {
    return kw_import_set_find(&key->source->changed, key) != NULL;
}

static bool is_outdated(const struct kw_import_key *key) {
    return kw_import_gaps_find(key) != NULL || (is_queued(key) && kw_import_tracking_find(key) == NULL);
}

static void add_doubt(struct kw_import_key *key, enum kw_import_doubt doubt) {
    if (doubt > key->doubt) key->doubt = doubt;
}

/* Returns false for an error or a missing reply. */
static bool check_reply(struct kw_import_key *key, const redisReply *reply) {
    if (reply != NULL && reply->type != REDIS_REPLY_ERROR) return true;
    if (kw_redis_reply_error_has(reply, KW_NODE_ERROR_REDIRECT))
        add_doubt(key, KW_IMPORT_REDIRECTED);
    else if (kw_redis_reply_is_error(reply, "WRONGTYPE") || kw_redis_reply_is_error(reply, "ERR no such key"))
        add_doubt(key, KW_IMPORT_CHANGING);
    else if (reply == NULL || kw_import_link_error_is_transient(reply->str))
        add_doubt(key, KW_IMPORT_UNAVAILABLE);
    return false;
}

/* Also brings a running job's target to the same moment. Returns false if that has failed. */
static bool read_source(const struct kw_import_key *first) {
    struct kw_import_source *source = first->source;
    struct read *end = reads.list + reads.count;
    bool follows = source->job->started;
    if (follows) kw_import_throttle_wait(source);
    uint64_t begun_us = kw_clock_us();
    if (follows) (void)redisAppendCommand(first->from, "INFO replication");
    for (struct read *read = reads.list; read < end; read++)
        (void)redisAppendFormattedCommand(first->from, read->source.data, read->source.len);
    if (follows) (void)redisAppendCommand(first->from, "INFO replication");
    unsigned long long before = follows ? kw_import_feed_receive_offset(first) : 0;
    for (struct read *read = reads.list; read < end; read++) {
        pair_free(&read->replies);
        read->replies.source = kw_import_source_reply(first);
    }
    if (!follows) return true;
    unsigned long long after = kw_import_feed_receive_offset(first);
    kw_import_throttle_charge(source, begun_us);
    if (!kw_import_feed_advance(source, before)) return false;
    for (struct read *read = reads.list; read < end; read++) {
        struct kw_import_key *own = kw_import_tracking_find(read->key);
        if (own != NULL) own->was_changed = false;
    }
    return kw_import_feed_advance(source, after);
}

static void format_lookup(struct read *read) {
    const redisReply *elements = kw_redis_reply_at(read->replies.source, 1);
    if (kw_redis_reply_len(elements) == 0)
        kw_rebuild_format(&read->copy, "PING");
    else
        kw_rebuild_format_lookup(&read->copy, read->scanned->lookup,
                                 (struct kw_arg){read->key->copy, read->key->copy_len}, elements, read->scanned->step);
}

/* The reads of a single key are repeated if it changes between them, so that a large key need not start again. */
static void run_reads(void) {
    struct read *end = reads.list + reads.count;
    const struct kw_import_key *first = reads.list[0].key;
    unsigned repeats = first == end[-1].key ? REPEATS_MAX : 0;
    do {
        if (kw_import_job_failed(first->source->job) || kw_cli_screen_interrupted() || !read_source(first)) return;
    } while (was_changed(first) && repeats-- > 0);
    for (struct read *read = reads.list; read < end; read++) {
        if (was_changed(read->key) || is_outdated(read->key)) add_doubt(read->key, KW_IMPORT_CHANGING);
        if (read->scanned != NULL) format_lookup(read);
        (void)redisAppendFormattedCommand(read->key->to, read->copy.data, read->copy.len);
    }
    for (struct read *read = reads.list; read < end; read++) read->replies.copy = kw_import_target_reply(read->key);
    kw_import_progress_show(first->source->job);
}

/* Replaces the replies in `pair`. Returns false if one is an error. */
static bool receive(struct pair *pair, struct kw_import_key *key) {
    if (reads.received == 0) run_reads();
    struct read *read = &reads.list[reads.received++];
    KW_ASSERT(read->key == key);
    if (reads.received == reads.count) reads.received = reads.count = 0;
    pair_free(pair);
    *pair = read->replies;
    kw_str_deinit(&read->source);
    kw_str_deinit(&read->copy);
    bool has_source = check_reply(key, pair->source);
    return check_reply(key, pair->copy) && has_source;
}

static bool equal(const redisReply *a, const redisReply *b) {
    if (a == NULL || b == NULL) return false;
    if (a->type != b->type || a->integer != b->integer || a->len != b->len || a->elements != b->elements) return false;
    if (a->str != NULL && memcmp(a->str, b->str, a->len) != 0) return false;
    for (size_t i = 0; i < a->elements; i++) {
        if (!equal(a->element[i], b->element[i])) return false;
    }
    return true;
}

/* ---- Values */

/* A large key takes minutes, during which the count of verified keys does not change. */
static void show_compared(const struct kw_import_key *key, size_t elements) {
    char name[KW_IMPORT_SHOWN];
    if (elements < SHOWN_ELEMENTS_MIN) return;
    kw_import_progress_status(key->source->job, "Key %s: %zu elements compared.", kw_import_key_format(key, name),
                              elements);
}

/* The footer has the server's RDB version. */
static bool payloads_equal(const struct pair *dumps) {
    const redisReply *a = dumps->source, *b = dumps->copy;
    return a->len == b->len && a->len > DUMP_FOOTER && memcmp(a->str, b->str, a->len - DUMP_FOOTER) == 0;
}

/* A HyperLogLog caches its cardinality, so reading it with PFCOUNT changes those bytes. */
static void clear_cached_count(redisReply *value) {
    enum { CACHE_AT = 8, CACHE_BYTES = 8 };
    if (value->len >= CACHE_AT + CACHE_BYTES && memcmp(value->str, "HYLL", 4) == 0)
        memset(value->str + CACHE_AT, 0, CACHE_BYTES);
}

static bool strings_equal(struct kw_import_key *key, struct pair *pair) {
    for (long long at = 0;; at += PART_BYTES) {
        if (!ASK(pair, key, "GETRANGE %b %lld %lld", at, at + PART_BYTES - 1)) return false;
        if (at == 0) clear_cached_count(pair->source);
        if (at == 0) clear_cached_count(pair->copy);
        if (!equal(pair->source, pair->copy)) return false;
        if (pair->source->len < PART_BYTES) return true;
    }
}

/*
 * Each element that is removed between two reads can shift an unread one into the `compared` range, so that range
 * shrinks by as many. The parts overlap to make up for it. A part that leaves a gap does not count.
 */
static bool lists_equal(struct kw_import_key *key, struct pair *pair) {
    enum { OVERLAP_BYTES_MAX = 4 << 20 };
    long long compared = 0, overlap = 0, previous = 0, element_bytes = 0;
    while (overlap <= OVERLAP_MAX && overlap * element_bytes <= OVERLAP_BYTES_MAX) {
        long long first = compared > overlap ? compared - overlap : 0;
        SEND(key, "LLEN %b", 0);
        SEND(key, "LRANGE %b %lld %lld", first, compared + overlap + PART - 1);
        bool same = receive(pair, key) && equal(pair->source, pair->copy);
        long long length = kw_redis_reply_int(pair->source, 0);
        if (!receive(pair, key) || !same || !equal(pair->source, pair->copy) || was_changed(key)) return false;
        const struct kw_import_key *own = kw_import_tracking_find(key);
        long long balance = (own != NULL ? (long long)own->added : 0) - length; /* each removal raises it */
        long long removed = compared > 0 && balance > previous ? balance - previous : 0;
        previous = balance;
        compared = compared > removed ? compared - removed : 0;
        if (first <= compared) compared = first + (long long)kw_redis_reply_len(pair->source);
        if (compared >= length) return true;
        show_compared(key, (size_t)compared);
        if (removed > overlap) overlap = 2 * removed;
        size_t bytes = 0;
        KW_REDIS_REPLY_FOREACH (element, pair->source) {
            bytes += element->len;
        }
        element_bytes = (long long)(bytes / (kw_redis_reply_len(pair->source) + 1));
    }
    add_doubt(key, KW_IMPORT_CHANGING);
    return false;
}

/* A server without field TTLs replies with an error. */
static bool field_ttls_equal(struct kw_import_key *key, struct pair *pair, const redisReply *elements) {
    struct read *read = add_read(key);
    kw_rebuild_format_lookup(&read->source, "HPEXPIRETIME", (struct kw_arg){key->name, key->len}, elements, 2);
    kw_rebuild_format_lookup(&read->copy, "HPEXPIRETIME", (struct kw_arg){key->copy, key->copy_len}, elements, 2);
    (void)receive(pair, key);
    for (size_t i = 0; i < elements->elements / 2; i++) {
        if (kw_redis_reply_int(kw_redis_reply_at(pair->source, i), KW_IMPORT_NO_TTL) !=
            kw_redis_reply_int(kw_redis_reply_at(pair->copy, i), KW_IMPORT_NO_TTL))
            return false;
    }
    return true;
}

/* Compares the `nth` element of a scan with the reply to its lookup. Servers print the same score differently. */
static bool element_equal(const struct collection *type, const struct pair *page, size_t nth) {
    const redisReply *copy = kw_redis_reply_at(page->copy, nth);
    if (type == &sets) return kw_redis_reply_int(copy, 0) == 1;
    const redisReply *value = kw_redis_reply_at(kw_redis_reply_at(page->source, 1), 2 * nth + 1);
    return equal(value, copy) || (type == &sorted_sets && kw_redis_reply_text(copy) != NULL &&
                                  strtod(kw_redis_reply_string(value), NULL) == strtod(copy->str, NULL));
}

/* Returns true if the copy has each of the source's elements, and both then have the same size. */
static bool members_equal(struct kw_import_key *key, struct pair *pair, const struct collection *type) {
    struct pair page = {0};
    const char *cursor = "0";
    size_t compared = 0;
    bool same;
    do {
        struct read *read = add_read(key);
        read->scanned = type;
        kw_rebuild_format(&read->source, "%s %b %s COUNT %d", type->scan, key->name, key->len, cursor,
                          type == &hashes ? PART : SCAN_PART);
        same = receive(&page, key);
        const redisReply *elements = kw_redis_reply_at(page.source, 1);
        for (size_t i = 0; same && i < kw_redis_reply_len(elements) / type->step; i++)
            same = element_equal(type, &page, i);
        if (same && type == &hashes && kw_redis_reply_len(elements) > 0) same = field_ttls_equal(key, pair, elements);
        show_compared(key, compared += kw_redis_reply_len(elements) / type->step);
        cursor = kw_redis_reply_string(kw_redis_reply_at(page.source, 0));
    } while (same && strcmp(cursor, "0") != 0);
    pair_free(&page);
    return same && ASK(pair, key, type->length, 0) && equal(pair->source, pair->copy);
}

/* Ignores the fields that the source's version lacks. `fields` ends with NULL. */
static bool fields_equal(const redisReply *source, const redisReply *copy, const char *const *fields) {
    for (; *fields != NULL; fields++) {
        const redisReply *value = kw_redis_reply_map_get(source, *fields);
        if (value != NULL && !equal(value, kw_redis_reply_map_get(copy, *fields))) return false;
    }
    return true;
}

/* ---- Vector sets. Their DUMP payloads change with each RESTORE. */

/* Redis does not replicate a VADD that replaces an element, but this number in VINFO includes it. */
static long long count_insertions(const redisReply *info) {
    return kw_redis_reply_map_int(info, "hnsw-max-node-uid", 0);
}

static bool vectors_equal(struct kw_import_key *key, struct pair *pair, const redisReply *names) {
    bool same = true;
    for (size_t at = 0; same && at < names->elements;) {
        for (size_t end = at + PART; at < end && at < names->elements; at++) {
            SEND(key, "VEMB %b %b RAW", names->element[at]->str, (size_t)names->element[at]->len);
            SEND(key, "VGETATTR %b %b", names->element[at]->str, (size_t)names->element[at]->len);
        }
        while (reads.count > 0) same = receive(pair, key) && equal(pair->source, pair->copy) && same;
    }
    return same;
}

static bool vector_sets_equal(struct kw_import_key *key, struct pair *pair) {
    static const char *const fields[] = {"quant-type", "hnsw-m", "vector-dim", "projection-input-dim", "size", NULL};
    struct kw_str start = {0};
    bool same = ASK(pair, key, "VINFO %b", 0) && fields_equal(pair->source, pair->copy, fields);
    long long size = kw_redis_reply_map_int(pair->source, "size", 0);
    if (key->insertions != 0 && key->insertions != count_insertions(pair->source)) {
        add_doubt(key, KW_IMPORT_CHANGING);
        key->mismatches = 0;
    }
    key->insertions = count_insertions(pair->source);
    key->is_vector_set = true;
    kw_str_append_text(&start, "-");
    bool more = true;
    for (size_t compared = 0; same && more; compared += PART) {
        show_compared(key, compared);
        const redisReply *names = kw_import_source_ask(key->source, key->from, "VRANGE %b %b + %d", key->name, key->len,
                                                       start.data, start.len, PART);
        more = kw_redis_reply_len(names) == PART;
        if (more) {
            kw_str_clear(&start);
            kw_str_append_text(&start, "(");
            kw_str_append(&start, names->element[PART - 1]->str, names->element[PART - 1]->len);
        } else if (kw_redis_reply_is_error(names, "ERR unknown command")) {
            names = kw_import_source_ask(key->source, key->from, "VRANDMEMBER %b %lld", key->name, key->len, size);
        }
        redisReply *kept = kw_import_link_keep(key->source->job, names);
        same = check_reply(key, kept) && vectors_equal(key, pair, kept);
        freeReplyObject(kept);
    }
    kw_import_set_add(&key->source->unreplicated, key)->insertions = same ? key->insertions : 0;
    kw_str_deinit(&start);
    return same;
}

/* ---- Streams */

/* Ignores the fields of XINFO that a server does not replicate. A queued stream is waiting for its 'entries-read'. */
static bool properties_equal(const struct kw_import_key *key, const redisReply *source, const redisReply *copy) {
    static const char *const fields[] = {"entries-read",  "length", "last-generated-id", "max-deleted-entry-id",
                                         "entries-added", "name",   "last-delivered-id", NULL};
    return fields_equal(source, copy, is_queued(key) ? fields + 1 : fields);
}

/* Compares the entries, or the pending entries of `group` without idle times and unreplicated redeliveries. */
static bool rows_equal(struct kw_import_key *key, struct pair *pair, const redisReply *group) {
    char start[ID_SIZE] = "-";
    for (size_t compared = 0;; compared += PART - 1) {
        show_compared(key, compared);
        bool same = group == NULL
                        ? ASK(pair, key, "XRANGE %b %s + COUNT %d", start, PART)
                        : ASK(pair, key, "XPENDING %b %b %s + %d", group->str, (size_t)group->len, start, PART);
        size_t count = kw_redis_reply_len(pair->source);
        same = same && count == kw_redis_reply_len(pair->copy);
        for (size_t i = 0; same && i < count; i++) {
            const redisReply *a = pair->source->element[i], *b = pair->copy->element[i];
            for (size_t j = 0; same && j < kw_redis_reply_len(a); j++)
                same = j == PENDING_IDLE || equal(a->element[j], kw_redis_reply_at(b, j)) ||
                       (j == PENDING_DELIVERIES &&
                        kw_redis_reply_int(kw_redis_reply_at(b, j), LLONG_MAX) < a->element[j]->integer);
        }
        if (!same || count < PART) return same;
        (void)snprintf(start, sizeof(start), "%s",
                       kw_redis_reply_string(kw_redis_reply_at(pair->source->element[count - 1], 0)));
    }
}

static const char *stream_difference(struct kw_import_key *key, struct pair *pair) {
    struct pair groups = {0};
    if (!ASK(pair, key, "XINFO STREAM %b", 0) || !properties_equal(key, pair->source, pair->copy) ||
        !rows_equal(key, pair, NULL))
        return "its entries differ";
    bool same =
        ASK(&groups, key, "XINFO GROUPS %b", 0) && kw_redis_reply_len(groups.source) == kw_redis_reply_len(groups.copy);
    const char *difference = same ? NULL : "its consumer groups differ";
    for (size_t i = 0; difference == NULL && i < kw_redis_reply_len(groups.source); i++) {
        if (!properties_equal(key, groups.source->element[i], groups.copy->element[i]))
            difference = "its consumer groups differ";
        else if (!rows_equal(key, pair, kw_redis_reply_map_get(groups.source->element[i], "name")))
            difference = "its pending entries differ";
    }
    pair_free(&groups);
    return difference;
}

/* Redis does not replicate XDELEX DELREF of a trimmed entry. That only removes pending entries, so counts reveal it. */
static bool pending_counts_equal(const struct pair *groups) {
    static const char *const fields[] = {"name", "pending", NULL};
    bool same = kw_redis_reply_len(groups->source) == kw_redis_reply_len(groups->copy);
    for (size_t i = 0; same && i < kw_redis_reply_len(groups->source); i++)
        same = fields_equal(groups->source->element[i], groups->copy->element[i], fields);
    return same;
}

/* ---- Keys */

static const char *value_difference(struct kw_import_key *key, struct pair *pair, const char *type) {
    bool same;
    if (strcmp(type, "stream") == 0) return stream_difference(key, pair);
    if (strcmp(type, "string") == 0)
        same = strings_equal(key, pair);
    else if (strcmp(type, "list") == 0)
        same = lists_equal(key, pair);
    else if (strcmp(type, "zset") == 0)
        same = members_equal(key, pair, &sorted_sets);
    else if (strcmp(type, "hash") == 0 || strcmp(type, "set") == 0)
        same = members_equal(key, pair, type[0] == 'h' ? &hashes : &sets);
    else if (strcmp(type, "vectorset") == 0)
        same = vector_sets_equal(key, pair);
    else
        return ASK(pair, key, "DUMP %b", 0) && payloads_equal(pair) ? NULL : "its DUMP payload differs";
    return same ? NULL : "its value differs";
}

/* What the pipelined commands have found out about a key. */
struct finding {
    char type[ID_SIZE];
    const char *difference;
    bool is_small, is_equal;
    bool is_sampled; /* it may only look small */
};

/* Takes the replies to MEMORY USAGE. */
static bool is_small(const struct pair *usage) {
    return kw_redis_reply_int(usage->source, 0) + kw_redis_reply_int(usage->copy, 0) < 2LL * DUMP_BYTES;
}

/* Before Redis 7, TTLs are relative, and are read at different times. */
static void receive_summary(struct kw_import_key *key, struct pair *pair, struct finding *finding) {
    bool readable = receive(pair, key);
    (void)snprintf(finding->type, sizeof(finding->type), "%s", kw_redis_reply_string(pair->source));
    bool is_missing = strcmp(finding->type, "none") == 0;
    if (!readable)
        finding->difference = "it cannot be read on both sides";
    else if (!equal(pair->source, pair->copy))
        finding->difference = is_missing                                   ? "it exists only in the copy"
                              : kw_redis_reply_text_is(pair->copy, "none") ? "it is missing from the copy"
                                                                           : "its type differs";
    finding->is_equal = is_missing;
    (void)receive(pair, key);
    long long a = kw_redis_reply_int(pair->source, 0), b = kw_redis_reply_int(pair->copy, 1);
    bool is_close = !key->source->expires_at && a > 0 && b > 0 && llabs(a - b) < TTL_SLACK_MS;
    long long soon_ms = (key->source->expires_at ? (time(NULL) + 1) * 1000LL : 0) + TTL_SLACK_MS;
    if (a >= 0 && a < soon_ms) add_doubt(key, KW_IMPORT_CHANGING);
    if (a != b && !is_close && finding->difference == NULL) finding->difference = "its TTL differs";
    finding->is_small = receive(pair, key) && finding->difference == NULL && !is_missing &&
                        strcmp(finding->type, "vectorset") != 0 && is_small(pair);
    key->source->job->progress.measured_bytes += (uint64_t)kw_redis_reply_int(pair->source, 0);
    finding->is_sampled = finding->is_small && kw_redis_reply_int(pair->source, 0) >= KW_IMPORT_SAMPLED_BYTES;
}

void kw_import_compare(struct kw_import_key *const *keys, unsigned count) {
    struct finding *findings = kw_calloc(count + 1, sizeof(*findings));
    struct pair pair = {0};
    for (unsigned i = 0; i < count; i++) {
        keys[i]->doubt = KW_IMPORT_CERTAIN;
        SEND(keys[i], "TYPE %b", 0);
        SEND(keys[i], keys[i]->source->expires_at ? "PEXPIRETIME %b" : "PTTL %b", 0);
        SEND(keys[i], "MEMORY USAGE %b", 0);
    }
    for (unsigned i = 0; i < count; i++) receive_summary(keys[i], &pair, &findings[i]);
    for (unsigned i = 0; i < count; i++) {
        if (findings[i].is_sampled) SEND(keys[i], "MEMORY USAGE %b SAMPLES 0", 0);
    }
    for (unsigned i = 0; i < count; i++) {
        if (findings[i].is_sampled) findings[i].is_small = receive(&pair, keys[i]) && is_small(&pair);
    }
    for (unsigned i = 0; i < count; i++) {
        if (findings[i].is_small) SEND(keys[i], "DUMP %b", 0);
    }
    for (unsigned i = 0; i < count; i++) {
        if (findings[i].is_small) findings[i].is_equal = receive(&pair, keys[i]) && payloads_equal(&pair);
    }
    for (unsigned i = 0; i < count; i++) {
        struct kw_import_key *key = keys[i];
        key->mismatch = findings[i].difference;
        if (key->mismatch == NULL && !findings[i].is_equal)
            key->mismatch = value_difference(key, &pair, findings[i].type);
        if (key->source->has_xdelex && strcmp(findings[i].type, "stream") == 0)
            (void)kw_import_set_add(&key->source->unreplicated, key);
    }
    pair_free(&pair);
    kw_free(findings);
}

void kw_import_compare_unreplicated(struct kw_import_key *const *keys, unsigned count) {
    struct kw_import_key *others[KW_IMPORT_PAGE];
    unsigned other_count = 0;
    struct pair pair = {0};
    for (unsigned i = 0; i < count; i++) SEND(keys[i], keys[i]->is_vector_set ? "VINFO %b" : "XINFO GROUPS %b", 0);
    for (unsigned i = 0; i < count; i++) {
        struct kw_import_key *key = keys[i];
        key->mismatch = NULL;
        if (!receive(&pair, key) ||
            (key->is_vector_set && (key->insertions == 0 || key->insertions != count_insertions(pair.source))))
            others[other_count++] = key;
        else if (!key->is_vector_set && !pending_counts_equal(&pair))
            key->mismatch = "its pending entries differ";
        else if (kw_redis_reply_len(pair.source) > 0)
            kw_import_set_add(&key->source->unreplicated, key)->insertions = key->insertions;
        key->insertions = 0;
    }
    pair_free(&pair);
    kw_import_compare(others, other_count);
}

void kw_import_compare_grouped(kw_import_compare_fn *function, struct kw_import_key *const *keys, unsigned count) {
    for (unsigned from = 0, to = 0; from < count; from = to) {
        while (to < count && keys[to]->from == keys[from]->from) to++;
        function(keys + from, to - from);
    }
}
