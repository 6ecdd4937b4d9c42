/*
 * Finds the job queues in the sources, and has Keyway learn them before their keys arrive. Learning a queue later would
 * copy its keys once more. An import works without the families, so a refusal is only reported.
 */
#include "cli/import/phases/queues.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/feed.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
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

/* A source that rejects SCAN fails the job when the copy begins. */
static void search(struct kw_import_source *source, unsigned database) {
    struct kw_import_job *job = source->job;
    redisContext *link = kw_import_source_link(source, database);
    char cursor[sizeof(source->cursor)] = "0";
    for (uint64_t owed_us = 0; !kw_import_job_failed(job) && !kw_cli_screen_interrupted(); owed_us %= 1000) {
        uint64_t begun_us = kw_clock_us();
        const redisReply *page = kw_import_source_ask(source, link, "SCAN %s COUNT %d", cursor, SCAN_KEYS);
        confirm(source, link, kw_redis_reply_at(page, 1), true);
        confirm(source, link, kw_redis_reply_at(page, 1), false);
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
    long long total = kw_import_source_total_bytes(job), shards = 0, room = LLONG_MAX;
    const redisReply *info = kw_import_target_ask_control(job, "INFO shards");
    for (const char *at = kw_redis_reply_string(info); (at = strstr(at, "# Shard ")) != NULL; at++, shards++) {
        long long limit = kw_redis_reply_info_number(at, "maxmemory") / 100 * FULL_PERCENT;
        long long left = limit - kw_redis_reply_info_number(at, "used_memory");
        if (limit > 0 && left < room) room = left;
    }
    return shards > 1 ? room - total / shards : LLONG_MAX;
}

unsigned kw_import_queues_find(struct kw_import_job *job, const struct kw_import_queue **queues) {
    unsigned database = 0;
    *queues = found.list;
    /* Only database 0 has families. */
    if ((job->claimed & 1) == 0 || !job->options->to_source(&database, kw_arg_of(""), &job->scratch)) return 0;
    for (unsigned i = 0; i < job->count; i++) search(&job->sources[i], database);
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

/* ---- Learning */

static bool is_copying(const struct kw_import_job *job) {
    bool copies = false;
    for (unsigned i = 0; i < job->count; i++) copies = copies || job->sources[i].phase == KW_IMPORT_COPY;
    return copies && !kw_import_job_failed(job) && !kw_cli_screen_interrupted();
}

/* Forgets the queues that Keyway refuses, and describes the first refusal in `why`. */
static void learn(struct kw_import_job *job, struct kw_str *why) {
    unsigned kept = 0;
    for (const struct kw_import_queue *each = found.list; each < found.list + found.count && is_copying(job); each++) {
        if (!each->fits && why->len == 0)
            kw_str_printf(why, " Queue '%s' would take too much of one shard's memory.", each->queue.prefix);
        if (!each->fits) continue;
        const redisReply *reply = kw_import_target_ask_control(job, "KEYWAY FAMILY LEARN %s %s",
                                                               kw_queue_library(&each->queue), each->queue.prefix);
        const char *error = kw_redis_reply_error(reply, NULL);
        if (error == NULL)
            found.list[kept++] = *each;
        else if (why->len == 0)
            kw_str_printf(why, " First error: %s", error);
        for (unsigned i = 0; i < job->count; i++) kw_import_source_heartbeat(&job->sources[i]);
    }
    found.count = kept;
}

void kw_import_queues_learn(struct kw_import_job *job) {
    struct kw_str why = {0};
    const struct kw_import_queue *queues;
    unsigned count = is_copying(job) ? kw_import_queues_find(job, &queues) : 0;
    learn(job, &why);
    kw_import_progress_clear();
    if (count > 0 && is_copying(job))
        kw_report_progress("Key families for job queues: %u of %u created.%s", found.count, count,
                           why.len > 0 ? why.data : "");
    kw_str_deinit(&why);
}
