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
#include <poll.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/connect/link.h"
#include "cli/import/job.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/screen.h"
#include "cluster/nodes/node_info.h"
#include "cluster/nodes/server_module.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 5000, BACKLOG_WAIT_MS = 5000, POLL_MS = 20, ACK_MS = 1000, ARGS_INLINE = 64, READ_MS = 100 };
enum { BEHIND_MS = 100, WATCH_MS = 200 };

/* ---- Stream position */

static void feed_close(struct kw_import *import) {
    redisFree(import->feed);
    import->feed = NULL;
}

static bool parse_offset(struct kw_import *import, const redisReply *info) {
    const char *text = kw_redis_string(info);
    import->end_offset = (unsigned long long)kw_redis_info_number(text, "master_repl_offset");
    import->is_primary = kw_redis_info_is(text, "role", "master");
    /* The offset belongs to another history. PSYNC finds out whether that continues the stream. */
    if (!kw_redis_info_is(text, "master_replid", import->replid)) feed_close(import);
    if (text[0] != '\0' && !import->is_primary && import->job->topology != NULL)
        return kw_import_fail(import->job, "The %s stopped because %s is no longer a primary.",
                              import->job->options->noun, import->address);
    if (text[0] != '\0') return true;
    return kw_import_fail(import->job, "Cannot read the replication offset of %s (%s).", import->address,
                          kw_redis_error(info, "no response"));
}

bool kw_import_read_offset(struct kw_import *import) {
    return parse_offset(import, kw_import_ask_source(import, import->source, "INFO replication"));
}

unsigned long long kw_import_receive_offset(const struct kw_import_key *key) {
    redisReply *info = kw_import_source_reply(key);
    (void)parse_offset(key->source, info);
    freeReplyObject(info);
    return key->source->end_offset;
}

/* Reads the source's replication ID and offset. Returns false if it has no backlog. */
static bool read_position(struct kw_import *import) {
    const char *info = kw_import_source_info(import, "replication");
    kw_redis_info_text(info, "master_replid", import->replid, sizeof(import->replid));
    import->offset = (unsigned long long)kw_redis_info_number(info, "master_repl_offset");
    return kw_redis_info_is(info, "repl_backlog_active", "1") && import->replid[0] != '\0';
}

bool kw_import_is_followed(struct kw_import *import) {
    KW_ASSERT(import->feed == NULL);
    struct kw_node_info node = {0};
    const char *info = kw_import_source_info(import, "replication");
    (void)kw_node_info_parse(&node, info, strlen(info));
    return node.followers > 0;
}

/* Sentinel remembers every replica forever, unless its port is invalid. */
static void hide_from_sentinel(redisContext *link) {
    redisReply *sentinels = kw_cli_link_command(link, "PUBSUB NUMSUB __sentinel__:hello");
    if (kw_redis_int(kw_redis_at(sentinels, 1), 1) > 0)
        freeReplyObject(kw_cli_link_command(link, "REPLCONF listening-port -1"));
    freeReplyObject(sentinels);
}

/* With "eof", a source waits for 'repl-diskless-sync-delay' before it forks, and the connection is closed by then. */
static redisContext *link_open(const struct kw_import *import) {
    char error[128];
    const struct kw_cli_login *login = &import->job->options->source_login;
    redisContext *link = kw_cli_link_open_at(login, import->address, TIMEOUT_MS, error, sizeof(error));
    if (link == NULL) return NULL;
    if (import->job->owners == NULL) hide_from_sentinel(link);
    freeReplyObject(kw_cli_link_command(link, "REPLCONF capa eof capa psync2"));
    return link;
}

/* A source without that delay forks at once. Since Redis 7, the filter keeps it from saving or sending any key. */
static bool create_backlog(struct kw_import *import) {
    uint64_t deadline_ms = kw_clock_ms() + BACKLOG_WAIT_MS;
    redisContext *link = link_open(import);
    if (link == NULL) return false;
    freeReplyObject(kw_cli_link_command(link, "REPLCONF rdb-only 1 rdb-filter-only functions"));
    (void)redisAppendCommand(link, "PSYNC ? -1");
    (void)kw_cli_link_flush(link);
    bool active = read_position(import);
    for (; !active && kw_clock_ms() < deadline_ms; active = read_position(import)) kw_process_pause_ms(POLL_MS);
    redisFree(link);
    return active;
}

/* ---- Connecting */

/*
 * The stream names its database only when that changes, and no command can be replayed until it does. Publishing in two
 * databases makes it do so without writing a key.
 */
static void reveal_database(struct kw_import *import, redisContext *link) {
    static const char *const commands[] = {"SELECT 1", "PUBLISH __keyway__:import 1", "SELECT 0",
                                           "PUBLISH __keyway__:import 0"};
    char error[128] = "";
    for (size_t i = 0; i < KW_ARRAY_LEN(commands) && error[0] == '\0'; i++)
        (void)kw_cli_link_succeeds(link, error, sizeof(error), commands[i]);
    if (strstr(error, "out of range") != NULL || strstr(error, "cluster mode") != NULL) import->selected = 0;
}

static bool start_psync(struct kw_import *import, redisContext *link) {
    if (import->selected == KW_IMPORT_UNKNOWN) reveal_database(import, link);
    redisReply *reply = kw_cli_link_command(link, "PSYNC %s %llu", import->replid, import->offset + 1);
    if (kw_module_is_rejection(kw_redis_error(reply, ""))) { /* wait for the primary's lease */
        freeReplyObject(reply);
        reply = kw_import_keep(import->job,
                               kw_import_ask_source(import, link, "PSYNC %s %llu", import->replid, import->offset + 1));
    }
    const char *text = kw_redis_string(reply);
    bool good = strncmp(text, "CONTINUE", 8) == 0;
    /* After a failover, the new replication ID follows. */
    if (good && strlen(text) == 9 + KW_IMPORT_REPLID) memcpy(import->replid, text + 9, sizeof(import->replid));
    if (kw_redis_is(reply, REDIS_REPLY_ERROR))
        kw_import_fail(import->job,
                       "Cannot replicate from %s (%s). The %s requires permission to run PSYNC and REPLCONF there.",
                       import->address, reply->str, import->job->options->noun);
    freeReplyObject(reply);
    if (good)
        import->feed = link;
    else
        redisFree(link);
    return good;
}

static void report_overflow(const struct kw_import *import, const char *info) {
    char missed[KW_CLI_AMOUNT_SIZE], size[KW_CLI_AMOUNT_SIZE];
    unsigned long long bytes = (unsigned long long)kw_redis_info_number(info, "master_repl_offset") - import->offset;
    unsigned long long wanted_mb = KW_IMPORT_BACKLOG_MB;
    while (wanted_mb < 2 * (bytes >> 20)) wanted_mb *= 2;
    kw_import_start_again(
        import->job,
        "%s received %s of writes while the %s was disconnected, and its replication backlog holds only %s. To prevent "
        "this, run `CONFIG SET repl-backlog-size %llumb` there",
        import->address, kw_cli_amount_bytes(missed, bytes), import->job->options->noun,
        kw_cli_amount_bytes(size, (unsigned long long)kw_redis_info_number(info, "repl_backlog_size")), wanted_mb);
}

/* A PSYNC that cannot continue starts a full sync, so this checks first. Returns false after restarting the job. */
static bool backlog_has_offset(struct kw_import *import) {
    const char *info = kw_import_source_info(import, "replication");
    long long next = (long long)import->offset + 1;
    if (kw_import_failed(import->job)) return false;
    if (!kw_redis_info_is(info, "repl_backlog_active", "1"))
        kw_import_start_again(
            import->job,
            "%s has released its replication backlog. To prevent this, run `CONFIG SET repl-backlog-ttl 0` there",
            import->address);
    else if (!kw_redis_info_is(info, "master_replid", import->replid) &&
             !(kw_redis_info_is(info, "master_replid2", import->replid) &&
               next <= kw_redis_info_number(info, "second_repl_offset")))
        kw_import_start_again(import->job,
                              "%s has a new replication history, and may lack writes that were already copied",
                              import->address);
    else if (next < kw_redis_info_number(info, "repl_backlog_first_byte_offset"))
        report_overflow(import, info);
    else
        return true;
    return false;
}

bool kw_import_feed_open(struct kw_import *import) {
    KW_ASSERT(import->feed == NULL);
    redisContext *link = kw_import_read_offset(import) ? link_open(import) : NULL;
    if (link == NULL) return false;
    if (import->replid[0] != '\0' && backlog_has_offset(import)) {
        if (start_psync(import, link)) return true;
        if (kw_import_failed(import->job)) return false;
        (void)backlog_has_offset(import); /* it may have overflowed just now */
        link = link_open(import);
    }
    if (kw_import_failed(import->job)) {
        redisFree(link);
        return false;
    }
    kw_import_start_again(import->job, "%s could not resume its replication stream", import->address);
    import->selected = KW_IMPORT_UNKNOWN;
    bool has_backlog = link != NULL && (read_position(import) || create_backlog(import));
    if (!has_backlog) redisFree(link);
    bool good = has_backlog && start_psync(import, link);
    if (!good) import->replid[0] = '\0';
    return good;
}

/* ---- Protecting the source */

/* A server waits for its replicas before it saves and exits. */
static bool check_shutdown(struct kw_import *import) {
    return kw_redis_info_find(kw_import_source_info(import, "server"), "shutdown_in_milliseconds") == NULL ||
           kw_import_fail(import->job, "The %s stopped because %s is shutting down.", import->job->options->noun,
                          import->address);
}

/* 'min-replicas-to-write' counts every connection that sends heartbeats, whatever their offset. */
static bool check_min_replicas(struct kw_import *import) {
    struct kw_node_info node = {0};
    const char *info = kw_import_source_info(import, "replication");
    long long good = kw_redis_info_number(info, "min_slaves_good_slaves");
    (void)kw_node_info_parse(&node, info, strlen(info));
    if (good <= 0 || kw_node_info_is_replica(&node)) return true;
    const redisReply *reply = kw_import_ask_source(import, import->source, "CONFIG GET min-replicas-to-write");
    long long required = kw_redis_len(reply) == 2 ? strtoll(kw_redis_string(reply->element[1]), NULL, 10) : 1;
    if (good < required || good - node.followers >= required) return true;
    return kw_import_fail(import->job,
                          "The %s stopped because %s has too few replicas for its 'min-replicas-to-write', and would "
                          "accept writes by counting this command as one. Restore its replicas or lower the setting.",
                          import->job->options->noun, import->address);
}

static void watch_source(struct kw_import *import) {
    if (kw_clock_ms() - import->watched_ms < WATCH_MS) return;
    if (!check_shutdown(import) || !check_min_replicas(import) || import->source->err != 0) feed_close(import);
    import->watched_ms = kw_clock_ms();
}

void kw_import_watch_sources(struct kw_import_job *job) {
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        kw_import_feed_acknowledge(import);
        if (import->feed != NULL) watch_source(import);
    }
}

/* ---- Reading */

static unsigned long long digits(size_t number) {
    unsigned long long count = 1;
    for (; number >= 10; number /= 10) count++;
    return count;
}

/* Advances the offset by the command's size in RESP, and applies it. */
static void consume_command(struct kw_import *import, const redisReply *command) {
    struct kw_arg inline_argv[ARGS_INLINE];
    size_t argc = kw_redis_len(command);
    struct kw_arg *argv = argc <= ARGS_INLINE ? inline_argv : kw_calloc(argc, sizeof(*argv));
    import->offset += 3 + digits(argc);
    for (size_t i = 0; i < argc; i++) {
        argv[i] = (struct kw_arg){command->element[i]->str, command->element[i]->len};
        import->offset += 5 + digits(argv[i].len) + argv[i].len;
    }
    if (argc > 0) kw_import_apply(import, argv, argc);
    if (kw_import_failed(import->job))
        kw_import_start_again(import->job, "a change on %s could not be applied", import->address);
    if (argv != inline_argv) kw_free(argv);
}

/* Offset 0 never counts toward a client's WAIT, and keeps FAILOVER from choosing the job as the new primary. */
void kw_import_feed_acknowledge(struct kw_import *import) {
    if (import->feed == NULL || kw_clock_ms() - import->acked_ms < ACK_MS) return;
    import->acked_ms = kw_clock_ms();
    (void)redisAppendCommand(import->feed, "REPLCONF ACK 0");
    (void)kw_cli_link_flush(import->feed);
}

/*
 * Applies the commands that have been received, up to `limit`. While the stream's database is unknown, a change may be
 * in any database that has keys after it was received, or that the job has claimed before.
 */
static void drain(struct kw_import *import, unsigned long long limit) {
    void *reply = NULL;
    bool refresh = import->job->options->all_databases && import->selected == KW_IMPORT_UNKNOWN;
    import->is_behind = kw_clock_ms() - import->caught_up_ms > BEHIND_MS;
    while (import->offset < limit && !kw_import_failed(import->job) &&
           redisGetReplyFromReader(import->feed, &reply) == REDIS_OK && reply != NULL) {
        if (refresh) kw_import_refresh_databases(import);
        refresh = false;
        consume_command(import, reply);
        freeReplyObject(reply);
        reply = NULL;
    }
    kw_import_feed_acknowledge(import);
    if (import->feed->err != 0) feed_close(import);
    if (!kw_import_failed(import->job)) watch_source(import);
}

static void receive(struct kw_import *import, unsigned long long limit) {
    if (redisBufferRead(import->feed) == REDIS_OK)
        drain(import, limit);
    else
        feed_close(import);
}

/* Connects if necessary, and applies what was received earlier. Fails the job if the source is gone. */
static bool resume(struct kw_import *import, unsigned long long limit) {
    if (import->feed != NULL || kw_import_feed_open(import)) {
        drain(import, limit);
    } else if (kw_import_read_offset(import)) {
        kw_import_show_status(import->job, "Waiting for %s to accept a replication connection.", import->address);
        kw_process_pause_ms(POLL_MS);
    }
    return import->feed != NULL;
}

static void read_available(struct kw_import *import, unsigned wait_ms) {
    if (!resume(import, ULLONG_MAX)) return;
    struct pollfd poller = {.fd = import->feed->fd, .events = POLLIN};
    uint64_t deadline_ms = kw_clock_ms() + wait_ms + READ_MS;
    for (; import->feed != NULL && kw_clock_ms() < deadline_ms && poll(&poller, 1, (int)wait_ms) > 0; wait_ms = 0)
        receive(import, ULLONG_MAX);
    if (kw_clock_ms() < deadline_ms) import->caught_up_ms = kw_clock_ms();
}

void kw_import_follow(struct kw_import_job *job, unsigned ms) {
    uint64_t now_ms = kw_clock_ms(), end_ms = now_ms + ms;
    do {
        unsigned wait_ms = ((unsigned)(end_ms - now_ms) + job->count - 1) / job->count;
        for (unsigned i = 0; i < job->count && !kw_import_failed(job); i++) read_available(&job->sources[i], wait_ms);
        kw_import_flush(job);
        now_ms = kw_clock_ms();
    } while (now_ms < end_ms && !kw_import_failed(job));
}

bool kw_import_feed_advance(struct kw_import *import, unsigned long long offset) {
    struct kw_import_job *job = import->job;
    while ((import->feed == NULL || import->offset < offset) && !kw_import_failed(job) && !job->needs_rescan) {
        if (!resume(import, offset)) {
            if (kw_cli_screen_interrupted()) kw_import_fail(job, "Cannot replicate from %s.", import->address);
        } else if (import->offset < offset && kw_import_wait(job, import->feed, import->address)) {
            receive(import, offset);
        }
    }
    kw_import_flush(job);
    import->caught_up_ms = kw_clock_ms();
    return !kw_import_failed(job) && !job->needs_rescan;
}

bool kw_import_catch_up(struct kw_import_job *job) {
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        if (!kw_import_read_offset(import) || !kw_import_feed_advance(import, import->end_offset)) return false;
    }
    return true;
}
