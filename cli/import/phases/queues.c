/*
 * Finds the job queues in the sources, and has Keyway learn them before their keys arrive. Learning a queue later would
 * copy its keys once more. An import works without the families, so a refusal is only reported.
 */
#include "cli/import/phases/queues.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/connect/naming.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/shards.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/feed.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/redis_reply.h"

enum { QUEUES_MAX = 256, GROUP_FROM = 33, SCAN_KEYS = 1000, PAUSE_MAX_MS = 1000 };
enum { TINY_BYTES = 1024 * 1024 }; /* such a queue always fits */
enum { FULL_PERCENT = 70 };        /* of maxmemory; above it, Keyway undoes a family */

static struct {
    struct kw_import_queue list[QUEUES_MAX];
    unsigned count;
} found;

/* ---- Searching */

static bool same_queue(const struct kw_queue *a, const struct kw_queue *b) {
    return strcmp(a->prefix, b->prefix) == 0;
}

static bool is_in_group(const struct kw_queue *queue, const struct kw_queue *group) {
    struct kw_queue own;
    return kw_queue_find_group(queue, &own) && same_queue(&own, group);
}

/* A group replaces its queues once they are many. */
static void add_queue(struct kw_queue queue) {
    struct kw_queue group = {0};
    unsigned members = kw_queue_find_group(&queue, &group), kept = 0;
    for (const struct kw_import_queue *each = found.list; each < found.list + found.count; each++) {
        if (same_queue(&each->queue, &queue) || same_queue(&each->queue, &group)) return;
        members += is_in_group(&each->queue, &group);
    }
    for (unsigned i = 0; i < found.count; i++) {
        if (members < GROUP_FROM || !is_in_group(&found.list[i].queue, &group)) found.list[kept++] = found.list[i];
    }
    if (kept < QUEUES_MAX) found.list[kept++] = (struct kw_import_queue){.queue = members < GROUP_FROM ? queue : group};
    found.count = kept;
}

/* Sends the queries for the names that look like markers, or reads their replies. */
static void confirm(struct kw_import_source *source, redisContext *link, const redisReply *names, bool sends) {
    KW_REDIS_REPLY_FOREACH (name, names) {
        for (const struct kw_queue_marker *marker = kw_queue_markers; marker->library != NULL; marker++) {
            struct kw_queue queue;
            if (!kw_queue_of_marker(marker, (struct kw_arg){name->str, name->len}, &queue)) continue;
            if (sends) {
                (void)redisAppendCommand(link, marker->query, name->str, name->len - strlen(marker->suffix));
                continue;
            }
            redisReply *reply = kw_import_link_reply(source->job, link, source->address);
            if (kw_redis_reply_text(reply) != NULL && kw_starts_with(reply->str, reply->len, marker->reply))
                add_queue(queue);
            freeReplyObject(reply);
        }
    }
}

/* Handles a page of key names. Returns false to end the scan. */
typedef bool page_fn(void *ctx, struct kw_import_source *source, redisContext *link, const redisReply *names);

/* Uses only the import's share of the source's time. A source that rejects SCAN fails the job when the copy begins. */
static void scan(struct kw_import_source *source, unsigned database, page_fn *on_page, void *ctx) {
    struct kw_import_job *job = source->job;
    redisContext *link = kw_import_source_link(source, database);
    char cursor[sizeof(source->cursor)] = "0";
    for (uint64_t owed_us = 0; !kw_import_job_failed(job) && !kw_cli_screen_interrupted(); owed_us %= 1000) {
        uint64_t begun_us = kw_clock_us();
        const redisReply *page = kw_import_source_ask(source, link, "SCAN %s COUNT %d", cursor, SCAN_KEYS);
        if (!on_page(ctx, source, link, kw_redis_reply_at(page, 1))) return;
        (void)snprintf(cursor, sizeof(cursor), "%s", kw_redis_reply_string(kw_redis_reply_at(page, 0)));
        if (cursor[0] == '\0' || strcmp(cursor, "0") == 0) return;
        kw_import_progress_status(job, "Looking for job queues.");
        owed_us += (kw_clock_us() - begun_us) * (100 - job->options->share) / job->options->share;
        unsigned pause_ms = owed_us / 1000 < PAUSE_MAX_MS ? (unsigned)(owed_us / 1000) : PAUSE_MAX_MS;
        if (job->started)
            kw_import_feed_follow(job, pause_ms);
        else
            kw_process_pause_ms(pause_ms);
    }
}

static bool search_page(void *ctx KW_UNUSED, struct kw_import_source *source, redisContext *link,
                        const redisReply *names) {
    confirm(source, link, names, true);
    confirm(source, link, names, false);
    return true;
}

/* ---- Sizes. The keys can arrive faster than Keyway undoes a family that is filling its shard. */

static bool has_prefix(const struct kw_queue *queue, const redisReply *name) {
    size_t len = strcspn(queue->prefix, "*");
    if (kw_arg_equals((struct kw_arg){name->str, name->len}, queue->prefix)) return kw_queue_prefix_is_key(queue);
    return name->len > len && memcmp(name->str, queue->prefix, len) == 0 &&
           (kw_queue_is_group(queue->prefix) || name->str[len] == ':');
}

/* Adds to the queues' sizes. A page of SCAN is a random sample, in which a fixed key stands only for itself. */
static void measure(struct kw_import_source *source, unsigned database) {
    redisContext *link = kw_import_source_link(source, database);
    unsigned long long keys = (unsigned long long)kw_cli_link_number(link, "DBSIZE", 0);
    const redisReply *page = kw_import_source_ask(source, link, "SCAN 0 COUNT %d", SCAN_KEYS);
    const redisReply *names = kw_redis_reply_at(page, 1);
    KW_REDIS_REPLY_FOREACH (name, names) (void)redisAppendCommand(link, "MEMORY USAGE %b", name->str, name->len);
    KW_REDIS_REPLY_FOREACH (name, names) {
        redisReply *reply = kw_import_link_reply(source->job, link, source->address);
        unsigned long long bytes = (unsigned long long)kw_redis_reply_int(reply, 0);
        for (struct kw_import_queue *each = found.list; each < found.list + found.count; each++) {
            if (!has_prefix(&each->queue, name)) continue;
            bool is_job = strpbrk(name->str + strcspn(each->queue.prefix, "*"), "0123456789") != NULL;
            each->bytes += is_job ? bytes * keys / names->elements : bytes;
        }
        freeReplyObject(reply);
    }
}

/* Returns the bytes that the fullest shard could still take after an import that spreads all keys evenly. */
static long long find_room(struct kw_import_job *job) {
    struct kw_import_shards shards = kw_import_shards_read(job);
    long long room = LLONG_MAX;
    for (unsigned i = 0; i < shards.count; i++) {
        long long limit = shards.list[i].max_bytes / 100 * FULL_PERCENT;
        if (limit > 0) room = MIN(room, limit - shards.list[i].used_bytes);
    }
    kw_free(shards.list);
    return shards.count > 1 ? room - kw_import_source_total_bytes(job) / shards.count : LLONG_MAX;
}

unsigned kw_import_queues_find(struct kw_import_job *job, const struct kw_import_queue **queues) {
    unsigned database = 0;
    *queues = found.list;
    /* Only database 0 has families. */
    if ((job->claimed & 1) == 0 || !job->options->to_source(&database, kw_arg_of(""), &job->scratch)) return 0;
    for (unsigned i = 0; i < job->count; i++) scan(&job->sources[i], database, search_page, NULL);
    job->progress.status[0] = '\0';
    if (found.count == 0 || kw_import_job_failed(job)) return 0;
    for (unsigned i = 0; i < job->count; i++) measure(&job->sources[i], database);
    long long room = find_room(job); /* all queues may get the same shard */
    for (struct kw_import_queue *each = found.list; each < found.list + found.count; each++) {
        each->fits = each->bytes < TINY_BYTES || (long long)each->bytes <= room;
        if (each->fits) room -= (long long)each->bytes;
    }
    return found.count;
}

/* ---- Placement. The shards are still empty, so only the sources can tell which of them will be the fullest. */

enum { FORECAST_KEYS = 1000000 }; /* measured in each database; the rest is extrapolated */

struct forecast {
    struct kw_import_shards shards;
    struct kw_cli_naming naming;
    unsigned into;       /* the target's database for the keys that are being scanned */
    long long keys_left; /* to measure in this scan */
    double scale;        /* how many keys a small one stands for */
};

static bool is_in_queue(const redisReply *name) {
    for (unsigned i = 0; i < found.count; i++) {
        if (found.list[i].fits && has_prefix(&found.list[i].queue, name)) return true;
    }
    return false;
}

static void forecast_key(struct forecast *forecast, const redisReply *name, long long bytes) {
    struct kw_arg key = {name->str, name->len};
    struct kw_str stored = {0};
    if (forecast->into == 0 && is_in_queue(name)) return;
    if (forecast->into == 0)
        (void)kw_cli_naming_store(forecast->naming.families, key, &stored);
    else
        kw_namespace_append_stored(kw_namespace_get(forecast->into), &key, &stored);
    if (bytes < TINY_BYTES) bytes = (long long)((double)bytes * forecast->scale);
    kw_import_shards_add_key(&forecast->shards, &stored, bytes);
    kw_str_deinit(&stored);
}

static bool forecast_page(void *ctx, struct kw_import_source *source, redisContext *link, const redisReply *names) {
    struct forecast *forecast = ctx;
    KW_REDIS_REPLY_FOREACH (name, names) (void)redisAppendCommand(link, "MEMORY USAGE %b", name->str, name->len);
    KW_REDIS_REPLY_FOREACH (name, names) {
        redisReply *reply = kw_import_link_reply(source->job, link, source->address);
        forecast_key(forecast, name, kw_redis_reply_int(reply, 0));
        freeReplyObject(reply);
        forecast->keys_left--;
    }
    return forecast->keys_left > 0;
}

static void forecast_source(struct forecast *forecast, struct kw_import_source *source) {
    struct kw_import_job *job = source->job;
    for (unsigned into = 0; into < KW_DATABASES_MAX; into++) {
        unsigned database = into;
        if ((job->claimed & (1U << into)) == 0) continue;
        if (!job->options->to_source(&database, kw_arg_of(""), &job->scratch)) continue;
        long long keys = kw_cli_link_number(kw_import_source_link(source, database), "DBSIZE", 0);
        forecast->into = into;
        forecast->keys_left = FORECAST_KEYS / job->count;
        forecast->scale = MAX(1, (double)keys / (double)forecast->keys_left);
        scan(source, database, forecast_page, forecast);
    }
}

/* Returns the shards with the memory that the keys outside the queues will need, or none if that is unknown. */
static struct kw_import_shards forecast_shards(struct kw_import_job *job) {
    struct forecast forecast = {0};
    bool may_see_families =
        kw_redis_reply_is(kw_import_target_ask_control(job, "KEYWAY FAMILY LIST"), REDIS_REPLY_ARRAY);
    if (may_see_families && kw_cli_naming_read(&forecast.naming, job->control))
        forecast.shards = kw_import_shards_read(job);
    for (unsigned i = 0; i < job->count && forecast.shards.count > 1; i++) forecast_source(&forecast, &job->sources[i]);
    job->progress.status[0] = '\0';
    kw_cli_naming_deinit(&forecast.naming);
    return forecast.shards;
}

static bool will_be_emptier(const struct kw_import_shard *one, const struct kw_import_shard *other) {
    double bytes = (double)(one->used_bytes + one->needed_bytes);
    double other_bytes = (double)(other->used_bytes + other->needed_bytes);
    if (one->max_bytes <= 0 || other->max_bytes <= 0) return bytes < other_bytes;
    return bytes / (double)one->max_bytes < other_bytes / (double)other->max_bytes;
}

/* Returns a slot of the emptiest shard, and charges the queue to that shard. */
static unsigned place_queue(struct kw_import_shards *shards, const struct kw_import_queue *queue) {
    enum { STEP = 6311 }; /* an odd step visits all slots */
    struct kw_import_shard *best = &shards->list[0];
    for (unsigned i = 1; i < shards->count; i++) {
        if (will_be_emptier(&shards->list[i], best)) best = &shards->list[i];
    }
    /* Even an empty queue brings load, so shards that are about equally full take turns. */
    long long least_bytes = (best->used_bytes + best->needed_bytes) / 10 + TINY_BYTES;
    best->needed_bytes += MAX((long long)queue->bytes, least_bytes);

    unsigned slot = kw_slot_of_key(queue->queue.prefix, strlen(queue->queue.prefix));
    while (!kw_slot_set_has(&best->slots, slot)) slot = (slot + STEP) % KW_SLOT_COUNT;
    return slot;
}

static int largest_first(const void *a, const void *b) {
    const struct kw_import_queue *one = a, *other = b;
    if (one->bytes != other->bytes) return one->bytes > other->bytes ? -1 : 1;
    return strcmp(one->queue.prefix, other->queue.prefix);
}

/* ---- Learning */

static const redisReply *send_learn(struct kw_import_job *job, struct kw_import_shards *shards,
                                    const struct kw_import_queue *queue) {
    const char *library = kw_queue_library(&queue->queue);
    const char *prefix = queue->queue.prefix;
    /* The queues of a group are spread by their names. */
    if (shards->count == 0 || kw_queue_is_group(prefix))
        return kw_import_target_ask_control(job, "KEYWAY FAMILY LEARN %s %s", library, prefix);
    return kw_import_target_ask_control(job, "KEYWAY FAMILY LEARN %s %s SLOT %u", library, prefix,
                                        place_queue(shards, queue));
}

static bool is_copying(const struct kw_import_job *job) {
    bool copies = false;
    for (unsigned i = 0; i < job->count; i++) copies = copies || job->sources[i].phase == KW_IMPORT_COPY;
    return copies && !kw_import_job_failed(job) && !kw_cli_screen_interrupted();
}

/* Forgets the queues that Keyway refuses, and describes the first refusal in `why`. */
static void learn(struct kw_import_job *job, struct kw_str *why) {
    struct kw_import_shards shards = forecast_shards(job);
    unsigned kept = 0;
    qsort(found.list, found.count, sizeof(*found.list), largest_first);
    for (const struct kw_import_queue *each = found.list; each < found.list + found.count && is_copying(job); each++) {
        if (!each->fits && why->len == 0)
            kw_str_printf(why, " Queue '%s' would take too much of one shard's memory.", each->queue.prefix);
        if (!each->fits) continue;
        const char *error = kw_redis_reply_error(send_learn(job, &shards, each), NULL);
        if (error == NULL)
            found.list[kept++] = *each;
        else if (why->len == 0)
            kw_str_printf(why, " First error: %s", error);
        for (unsigned i = 0; i < job->count; i++) kw_import_source_heartbeat(&job->sources[i]);
    }
    found.count = kept;
    kw_free(shards.list);
}

void kw_import_queues_learn(struct kw_import_job *job) {
    struct kw_str why = {0};
    const struct kw_import_queue *queues;
    unsigned count = is_copying(job) ? kw_import_queues_find(job, &queues) : 0;
    if (count > 0) learn(job, &why);
    kw_import_progress_clear();
    if (count > 0 && is_copying(job))
        kw_report_progress("Key families for job queues: %u of %u created.%s", found.count, count,
                           why.len > 0 ? why.data : "");
    kw_str_deinit(&why);
}
