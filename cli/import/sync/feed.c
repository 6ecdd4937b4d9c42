/*
 * Reads a source's replication stream. PSYNC starts at the current offset, so the source sends no snapshot. A source
 * that has never had a replica has no backlog. Requesting a full sync creates one, and that connection is closed right
 * away.
 *
 * The source takes the job for a replica, although it can never be promoted. The job therefore acknowledges no write,
 * hides from Sentinel, and disconnects when the source would wait for it or rely on it.
 *
 * If the backlog overflows, changes are missed, and `needs_rescan` restarts the job.
 */
#include "cli/import/sync/feed.h"

#include <poll.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/replay.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/node_info.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 5000, BACKLOG_WAIT_MS = 5000, POLL_MS = 20, ARGS_INLINE = 64, READ_MS = 100 };
enum { BEHIND_MS = 100, WATCH_MS = 200 };

/* ---- Stream position */

static void feed_close(struct kw_import_source *source) {
    redisFree(source->feed);
    source->feed = NULL;
}

/* The copy stays valid, so the job continues. The operator must not find out only at the cutover. */
static void report_demotion(const struct kw_import_source *source, const char *info) {
    char host[KW_TOPO_ADDR_SIZE];
    kw_redis_reply_info_text(info, "master_host", host, sizeof(host));
    kw_import_progress_clear();
    kw_report_error("%s has become a replica of %s:%lld. The import keeps copying from it, but cannot cut over. Fail "
                    "back, or start over with the new primary's address and --flush-target.",
                    source->address, host, kw_redis_reply_info_number(info, "master_port"));
}

static bool parse_offset(struct kw_import_source *source, const redisReply *info) {
    const char *text = kw_redis_reply_string(info);
    source->end_offset = (unsigned long long)kw_redis_reply_info_number(text, "master_repl_offset");
    bool is_demoted = source->is_primary && kw_redis_reply_info_is(text, "role", "slave");
    if (is_demoted && source->job->topology == NULL) report_demotion(source, text);
    if (text[0] != '\0') source->is_primary = kw_redis_reply_info_is(text, "role", "master");
    /* The offset belongs to another history. PSYNC finds out whether that continues the stream. */
    if (!kw_redis_reply_info_is(text, "master_replid", source->replid)) feed_close(source);
    if (text[0] != '\0' && !source->is_primary && source->job->topology != NULL)
        return kw_import_job_fail(source->job, "The %s stopped because %s is no longer a primary.",
                                  source->job->options->noun, source->address);
    if (text[0] != '\0') return true;
    return kw_import_job_fail(source->job, "Cannot read the replication offset of %s (%s).", source->address,
                              kw_redis_reply_error(info, "no response"));
}

bool kw_import_feed_read_offset(struct kw_import_source *source) {
    return parse_offset(source, kw_import_source_ask(source, source->control, "INFO replication"));
}

unsigned long long kw_import_feed_receive_offset(const struct kw_import_key *key) {
    redisReply *info = kw_import_source_reply(key);
    (void)parse_offset(key->source, info);
    freeReplyObject(info);
    return key->source->end_offset;
}

/* Reads the source's replication ID and offset. Returns false if it has no backlog. */
static bool read_position(struct kw_import_source *source) {
    const char *info = kw_import_source_info(source, "replication");
    kw_redis_reply_info_text(info, "master_replid", source->replid, sizeof(source->replid));
    source->offset = (unsigned long long)kw_redis_reply_info_number(info, "master_repl_offset");
    return kw_redis_reply_info_is(info, "repl_backlog_active", "1") && source->replid[0] != '\0';
}

bool kw_import_feed_has_other_reader(struct kw_import_source *source) {
    KW_ASSERT(source->feed == NULL);
    struct kw_node_info node = {0};
    const char *info = kw_import_source_info(source, "replication");
    (void)kw_node_info_parse(&node, info, strlen(info));
    return node.followers > 0;
}

/* Sentinel remembers every replica forever, unless its port is invalid. */
static void hide_from_sentinel(redisContext *link) {
    redisReply *sentinels = kw_cli_link_command(link, "PUBSUB NUMSUB __sentinel__:hello");
    if (kw_redis_reply_int(kw_redis_reply_at(sentinels, 1), 1) > 0)
        freeReplyObject(kw_cli_link_command(link, "REPLCONF listening-port -1"));
    freeReplyObject(sentinels);
}

/* With "eof", a source waits for 'repl-diskless-sync-delay' before it forks, and the connection is closed by then. */
static redisContext *link_open(const struct kw_import_source *source) {
    char error[128];
    const struct kw_cli_login *login = &source->job->options->source_login;
    redisContext *link = kw_cli_link_open_at(login, source->address, TIMEOUT_MS, error, sizeof(error));
    if (link == NULL) return NULL;
    if (source->job->owners == NULL) hide_from_sentinel(link);
    freeReplyObject(kw_cli_link_command(link, "REPLCONF capa eof capa psync2"));
    return link;
}

/* A source without that delay forks at once. Since Redis 7, the filter keeps it from saving or sending any key. */
static bool create_backlog(struct kw_import_source *source) {
    uint64_t deadline_ms = kw_clock_ms() + BACKLOG_WAIT_MS;
    redisContext *link = link_open(source);
    if (link == NULL) return false;
    freeReplyObject(kw_cli_link_command(link, "REPLCONF rdb-only 1 rdb-filter-only functions"));
    (void)redisAppendCommand(link, "PSYNC ? -1");
    (void)kw_cli_link_flush(link);
    bool active = read_position(source);
    for (; !active && kw_clock_ms() < deadline_ms; active = read_position(source)) kw_process_pause_ms(POLL_MS);
    redisFree(link);
    return active;
}

/* ---- Connecting */

/*
 * The stream names its database only when that changes, and no command can be replayed until it does. Publishing in two
 * databases makes it do so without writing a key.
 */
static void reveal_database(struct kw_import_source *source, redisContext *link) {
    static const char *const commands[] = {"SELECT 1", "PUBLISH __keyway__:import 1", "SELECT 0",
                                           "PUBLISH __keyway__:import 0"};
    char error[128] = "";
    for (size_t i = 0; i < KW_ARRAY_LEN(commands) && error[0] == '\0'; i++)
        (void)kw_cli_link_succeeds(link, error, sizeof(error), commands[i]);
    if (strstr(error, "out of range") != NULL || strstr(error, "cluster mode") != NULL) source->selected = 0;
}

static bool start_psync(struct kw_import_source *source, redisContext *link) {
    if (source->selected == KW_IMPORT_UNKNOWN) reveal_database(source, link);
    redisReply *reply = kw_cli_link_command(link, "PSYNC %s %llu", source->replid, source->offset + 1);
    if (kw_module_is_rejection(kw_redis_reply_error(reply, ""))) { /* wait for the primary's lease */
        freeReplyObject(reply);
        reply = kw_import_link_keep(
            source->job, kw_import_source_ask(source, link, "PSYNC %s %llu", source->replid, source->offset + 1));
    }
    const char *text = kw_redis_reply_string(reply);
    bool good = strncmp(text, "CONTINUE", 8) == 0;
    /* After a failover, the new replication ID follows. */
    if (good && strlen(text) == 9 + KW_IMPORT_REPLID) memcpy(source->replid, text + 9, sizeof(source->replid));
    if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR))
        kw_import_job_fail(source->job,
                           "Cannot replicate from %s (%s). The %s requires permission to run PSYNC and REPLCONF there.",
                           source->address, reply->str, source->job->options->noun);
    freeReplyObject(reply);
    if (good)
        source->feed = link;
    else
        redisFree(link);
    return good;
}

static void report_overflow(const struct kw_import_source *source, const char *info) {
    char missed[KW_CLI_AMOUNT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    unsigned long long bytes =
        (unsigned long long)kw_redis_reply_info_number(info, "master_repl_offset") - source->offset;
    unsigned long long wanted_mb = KW_IMPORT_BACKLOG_MB;
    while (wanted_mb < 2 * (bytes >> 20)) wanted_mb *= 2;
    kw_import_job_rescan(
        source->job,
        "%s received %s of writes while the %s was disconnected, and its replication backlog holds only %s. To prevent "
        "this, run `CONFIG SET repl-backlog-size %llumb` there",
        source->address, kw_cli_format_bytes(missed, bytes), source->job->options->noun,
        kw_cli_format_bytes(size, (unsigned long long)kw_redis_reply_info_number(info, "repl_backlog_size")),
        wanted_mb);
}

/* A PSYNC that cannot continue starts a full sync, so this checks first. Returns false after restarting the job. */
static bool backlog_has_offset(struct kw_import_source *source) {
    const char *info = kw_import_source_info(source, "replication");
    long long next = (long long)source->offset + 1;
    if (kw_import_job_failed(source->job)) return false;
    if (!kw_redis_reply_info_is(info, "repl_backlog_active", "1"))
        kw_import_job_rescan(
            source->job,
            "%s has released its replication backlog. To prevent this, run `CONFIG SET repl-backlog-ttl 0` there",
            source->address);
    else if (!kw_redis_reply_info_is(info, "master_replid", source->replid) &&
             !(kw_redis_reply_info_is(info, "master_replid2", source->replid) &&
               next <= kw_redis_reply_info_number(info, "second_repl_offset")))
        kw_import_job_rescan(source->job,
                             "%s has a new replication history, and may lack writes that were already copied",
                             source->address);
    else if (next < kw_redis_reply_info_number(info, "repl_backlog_first_byte_offset"))
        report_overflow(source, info);
    else
        return true;
    return false;
}

bool kw_import_feed_open(struct kw_import_source *source) {
    KW_ASSERT(source->feed == NULL);
    redisContext *link = kw_import_feed_read_offset(source) ? link_open(source) : NULL;
    if (link == NULL) return false;
    if (source->replid[0] != '\0' && backlog_has_offset(source)) {
        if (start_psync(source, link)) return true;
        if (kw_import_job_failed(source->job)) return false;
        (void)backlog_has_offset(source); /* it may have overflowed just now */
        link = link_open(source);
    }
    if (kw_import_job_failed(source->job)) {
        redisFree(link);
        return false;
    }
    kw_import_job_rescan(source->job, "%s could not resume its replication stream", source->address);
    source->selected = KW_IMPORT_UNKNOWN;
    bool has_backlog = link != NULL && (read_position(source) || create_backlog(source));
    if (!has_backlog) redisFree(link);
    bool good = has_backlog && start_psync(source, link);
    if (!good) source->replid[0] = '\0';
    return good;
}

/* ---- Protecting the source */

/* A server waits for its replicas before it saves and exits. */
static bool check_shutdown(struct kw_import_source *source) {
    return kw_redis_reply_info_find(kw_import_source_info(source, "server"), "shutdown_in_milliseconds") == NULL ||
           kw_import_job_fail(source->job, "The %s stopped because %s is shutting down.", source->job->options->noun,
                              source->address);
}

/* 'min-replicas-to-write' counts every connection that sends heartbeats, whatever their offset. */
static bool check_min_replicas(struct kw_import_source *source) {
    struct kw_node_info node = {0};
    const char *info = kw_import_source_info(source, "replication");
    long long good = kw_redis_reply_info_number(info, "min_slaves_good_slaves");
    (void)kw_node_info_parse(&node, info, strlen(info));
    if (good <= 0 || kw_node_info_is_replica(&node)) return true;
    const redisReply *reply = kw_import_source_ask(source, source->control, "CONFIG GET min-replicas-to-write");
    long long required =
        kw_redis_reply_len(reply) == 2 ? strtoll(kw_redis_reply_string(reply->element[1]), NULL, 10) : 1;
    if (good < required || good - node.followers >= required) return true;
    return kw_import_job_fail(
        source->job,
        "The %s stopped because %s has too few replicas for its 'min-replicas-to-write', and would "
        "accept writes by counting this command as one. Restore its replicas or lower the setting.",
        source->job->options->noun, source->address);
}

static void watch_source(struct kw_import_source *source) {
    if (kw_clock_ms() - source->watched_ms < WATCH_MS) return;
    if (!check_shutdown(source) || !check_min_replicas(source) || source->control->err != 0) feed_close(source);
    source->watched_ms = kw_clock_ms();
}

void kw_import_feed_watch_sources(struct kw_import_job *job) {
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        kw_import_source_heartbeat(source);
        if (source->feed != NULL) watch_source(source);
    }
}

/* ---- Reading */

static unsigned long long digits(size_t number) {
    unsigned long long count = 1;
    for (; number >= 10; number /= 10) count++;
    return count;
}

/* Advances the offset by the command's size in RESP, and applies it. */
static void consume_command(struct kw_import_source *source, const redisReply *command) {
    struct kw_arg inline_argv[ARGS_INLINE];
    size_t argc = kw_redis_reply_len(command);
    struct kw_arg *argv = argc <= ARGS_INLINE ? inline_argv : kw_calloc(argc, sizeof(*argv));
    source->offset += 3 + digits(argc);
    for (size_t i = 0; i < argc; i++) {
        argv[i] = (struct kw_arg){command->element[i]->str, command->element[i]->len};
        source->offset += 5 + digits(argv[i].len) + argv[i].len;
    }
    if (argc > 0) kw_import_replay_command(source, argv, argc);
    if (kw_import_job_failed(source->job))
        kw_import_job_rescan(source->job, "a change on %s could not be applied", source->address);
    if (argv != inline_argv) kw_free(argv);
}

/*
 * Applies the commands that have been received, up to `limit`. While the stream's database is unknown, a change may be
 * in any database that has keys after it was received, or that the job has claimed before.
 */
static void drain(struct kw_import_source *source, unsigned long long limit) {
    void *reply = NULL;
    bool refresh = source->job->options->all_databases && source->selected == KW_IMPORT_UNKNOWN;
    source->is_behind = kw_clock_ms() - source->caught_up_ms > BEHIND_MS;
    while (source->offset < limit && !kw_import_job_failed(source->job) &&
           redisGetReplyFromReader(source->feed, &reply) == REDIS_OK && reply != NULL) {
        if (refresh) kw_import_source_refresh_databases(source);
        refresh = false;
        consume_command(source, reply);
        freeReplyObject(reply);
        reply = NULL;
    }
    kw_import_source_heartbeat(source);
    if (source->feed->err != 0) feed_close(source);
    if (!kw_import_job_failed(source->job)) watch_source(source);
}

static void receive(struct kw_import_source *source, unsigned long long limit) {
    if (redisBufferRead(source->feed) == REDIS_OK)
        drain(source, limit);
    else
        feed_close(source);
}

/* Connects if necessary, and applies what was received earlier. Fails the job if the source is gone. */
static bool resume(struct kw_import_source *source, unsigned long long limit) {
    if (source->feed != NULL || kw_import_feed_open(source)) {
        drain(source, limit);
    } else if (kw_import_feed_read_offset(source)) {
        kw_import_progress_status(source->job, "Waiting for %s to accept a replication connection.", source->address);
        kw_process_pause_ms(POLL_MS);
    }
    return source->feed != NULL;
}

static void read_available(struct kw_import_source *source, unsigned wait_ms) {
    if (!resume(source, ULLONG_MAX)) return;
    struct pollfd poller = {.fd = source->feed->fd, .events = POLLIN};
    uint64_t deadline_ms = kw_clock_ms() + wait_ms + READ_MS;
    for (; source->feed != NULL && kw_clock_ms() < deadline_ms && poll(&poller, 1, (int)wait_ms) > 0; wait_ms = 0)
        receive(source, ULLONG_MAX);
    if (kw_clock_ms() < deadline_ms) source->caught_up_ms = kw_clock_ms();
}

void kw_import_feed_follow(struct kw_import_job *job, unsigned ms) {
    uint64_t now_ms = kw_clock_ms(), end_ms = now_ms + ms;
    do {
        unsigned wait_ms = ((unsigned)(end_ms - now_ms) + job->count - 1) / job->count;
        for (unsigned i = 0; i < job->count && !kw_import_job_failed(job); i++)
            read_available(&job->sources[i], wait_ms);
        kw_import_pipeline_flush(job);
        now_ms = kw_clock_ms();
    } while (now_ms < end_ms && !kw_import_job_failed(job));
}

bool kw_import_feed_advance(struct kw_import_source *source, unsigned long long offset) {
    struct kw_import_job *job = source->job;
    while ((source->feed == NULL || source->offset < offset) && !kw_import_job_failed(job) && !job->needs_rescan) {
        if (!resume(source, offset)) {
            if (kw_cli_screen_interrupted()) kw_import_job_fail(job, "Cannot replicate from %s.", source->address);
        } else if (source->offset < offset && kw_import_link_wait(job, source->feed, source->address)) {
            receive(source, offset);
        }
    }
    kw_import_pipeline_flush(job);
    source->caught_up_ms = kw_clock_ms();
    return !kw_import_job_failed(job) && !job->needs_rescan;
}

bool kw_import_feed_catch_up(struct kw_import_job *job) {
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        if (!kw_import_feed_read_offset(source) || !kw_import_feed_advance(source, source->end_offset)) return false;
    }
    return true;
}
