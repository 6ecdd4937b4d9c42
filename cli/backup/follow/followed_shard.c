/*
 * The stream comes first, and the base second, so no write between the two has to fit in the backlog. A PSYNC that
 * cannot continue would make the primary fork, so INFO decides beforehand where the stream resumes.
 */
#include "cli/backup/follow/followed_shard.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/random.h"
#include "cli/backup/log/moment.h"
#include "cli/backup/log/positions.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { CONTROL_TIMEOUT_MS = 1000, BACKLOG_RETRY_MS = 5000, DOWNLOADS_MAX = 4 };
/* Each base is a fork. Those that gaps or failures cause come at doubling intervals. */
enum { BASE_FIRST_DELAY_MS = 1000, BASE_LONGEST_DELAY_MS = 10 * 60 * 1000 };
/* A restore replays the stream since the base. */
static const int64_t stream_bytes_max = INT64_C(10) << 30;

/* One call of kw_followed_shard_tend. */
struct visit {
    struct kw_followed_shard *shard;
    struct kw_followed_shard_context *context;
    const char *info;
    char replid[41], valkey_version[32];
    int64_t migrations;
};

static bool block(struct kw_followed_shard *shard, const char *what, const char *why) {
    (void)kw_cli_format_text(shard->obstacle, "shard %s (%s) %s%s%s", shard->number, shard->address, what,
                             why[0] != '\0' ? ": " : "", KW_CLI_PRINTABLE(why));
    return false;
}

static bool append(const struct visit *visit, json_t *head) {
    struct kw_log_writer *writer = visit->context->writer;
    json_object_set_new(head, "shard", json_string(visit->shard->number));
    return kw_log_writer_append(writer, head, (struct kw_arg){0}) ||
           block(visit->shard, "cannot be written to the log", strerror(kw_log_writer_error(writer)));
}

static void end_download(struct kw_followed_shard *shard, struct kw_followed_shard_context *context, bool keeps_file) {
    context->downloads -= shard->download != NULL;
    kw_base_download_free(shard->download, keeps_file);
    json_decref(shard->base);
    shard->download = NULL;
    shard->base = NULL;
}

static void stop_feed(struct kw_followed_shard *shard) {
    kw_backup_feed_stop(shard->feed);
    shard->feed = NULL;
}

void kw_followed_shard_close(struct kw_followed_shard *shard, struct kw_followed_shard_context *context) {
    stop_feed(shard);
    end_download(shard, context, false);
    redisFree(shard->control);
    shard->control = NULL;
}

void kw_followed_shard_set_address(struct kw_followed_shard *shard, struct kw_followed_shard_context *context,
                                   const char *address) {
    if (strcmp(shard->address, address) == 0) return;
    kw_followed_shard_close(shard, context);
    (void)snprintf(shard->address, sizeof(shard->address), "%s", address);
}

/* ---- The primary */

static bool refuse(const struct visit *visit, const char *reason) {
    kw_report_error("Cannot follow node %s, so the log gets no restore points. %s", visit->shard->address, reason);
    visit->context->must_exit = true;
    return false;
}

/* Returns the reply, or NULL after setting the obstacle. */
static redisReply *ask(const struct visit *visit, const char *command) {
    struct kw_followed_shard *shard = visit->shard;
    redisReply *reply = kw_cli_link_command(shard->control, command);
    if (reply == NULL) {
        (void)block(shard, "is unreachable", kw_cli_link_failure(shard->control));
        redisFree(shard->control);
        shard->control = NULL;
    } else if (reply->type == REDIS_REPLY_ERROR) {
        if (kw_redis_reply_is_error(reply, "NOAUTH") || kw_redis_reply_is_error(reply, "NOPERM"))
            (void)refuse(visit, KW_CLI_TEXT("It has denied `%s` (%s). Log in as a user with administrative commands.",
                                            command, KW_CLI_PRINTABLE(reply->str)));
        else if (kw_redis_reply_is_error(reply, "ERR unknown command"))
            (void)block(shard, "needs the server module of Keyway 0.3 or later", "");
        else
            (void)block(shard, "is not ready", reply->str);
        freeReplyObject(reply);
        reply = NULL;
    }
    return reply;
}

static bool check_primary(struct visit *visit) {
    const char *info = visit->info;
    if (kw_redis_reply_info_find(info, "min_slaves_good_slaves") != NULL)
        return refuse(visit, "It has 'min-replicas-to-write', and would count this command as a replica that has the "
                             "writes. Set that to 0 on all nodes, and use `durable N` on the proxies instead.");
    /* A server that shuts down waits until every replica has acknowledged its last write. */
    bool is_stopping = kw_redis_reply_info_find(info, "shutdown_in_milliseconds") != NULL;
    if (is_stopping || !kw_redis_reply_info_is(info, "role", "master")) {
        stop_feed(visit->shard);
        end_download(visit->shard, visit->context, false);
        return block(visit->shard, is_stopping ? "is shutting down" : "is failing over", "");
    }
    kw_redis_reply_info_text(info, "master_replid", visit->replid, sizeof(visit->replid));
    kw_redis_reply_info_text(info, "valkey_version", visit->valkey_version, sizeof(visit->valkey_version));
    if (strspn(visit->replid, "0123456789abcdef") != sizeof(visit->replid) - 1)
        return block(visit->shard, "reports no replication ID", "");

    redisReply *probe = ask(visit, "KW.CUT"); /* fails without a lease */
    visit->migrations = kw_redis_reply_int(kw_redis_reply_at(probe, 1), 0);
    freeReplyObject(probe);
    return probe != NULL;
}

/* Without a limit, a stalled follower would make the primary buffer writes until it runs out of memory. */
static bool check_output_limit(const struct visit *visit) {
    redisReply *reply = ask(visit, "CONFIG GET client-output-buffer-limit");
    if (reply == NULL) return false;
    const char *limits = kw_redis_reply_string(kw_redis_reply_at(reply, 1));
    bool is_unlimited = strstr(limits, "slave 0 0 ") != NULL || strstr(limits, "replica 0 0 ") != NULL;
    freeReplyObject(reply);
    return !is_unlimited ||
           refuse(visit, "It has no limit for the output to a replica, so a stalled follower could "
                         "exhaust its memory. Set 'client-output-buffer-limit replica 256mb 64mb 60'.");
}

static redisContext *open_sync_link(const struct visit *visit, const char *options, const char *position) {
    char error[KW_SYNC_LINK_TEXT_SIZE];
    /* Valkey's CLUSTER SETSLOT waits for every replica that has announced a version, so only a base may do that. */
    const char *version = position[0] == '?' ? visit->valkey_version : "";
    redisContext *link =
        kw_sync_link_open(visit->context->login, visit->shard->address, version, options, position, error);
    if (link == NULL) (void)block(visit->shard, "has refused to replicate", error);
    return link;
}

/* ---- The stream */

/* A primary that has never had a replica gets its backlog at the first PSYNC. The filter leaves out all keys. */
static bool create_backlog(const struct visit *visit) {
    struct kw_followed_shard *shard = visit->shard;
    if (kw_clock_ms() - shard->backlog_requested_ms >= BACKLOG_RETRY_MS) {
        shard->backlog_requested_ms = kw_clock_ms();
        char line[KW_SYNC_LINK_TEXT_SIZE];
        redisContext *link = open_sync_link(visit, "capa eof rdb-only 1 rdb-filter-only functions", "? -1");
        if (link == NULL) return false;
        kw_cli_link_set_timeout(link, CONTROL_TIMEOUT_MS / 2); /* shorter than the interval of its newlines */
        bool is_refused = kw_sync_link_read_line(link, line) && line[0] == '-';
        redisFree(link);
        if (is_refused) return block(shard, "has refused to replicate", line + 1);
    }
    return block(shard, "is creating its replication backlog", "");
}

bool kw_followed_shard_has_history(const char *info, const char *replid) {
    return kw_redis_reply_info_is(info, "master_replid", replid) ||
           kw_redis_reply_info_is(info, "master_replid2", replid);
}

/* Returns why the stream cannot continue from the log's position. Otherwise returns NULL, and sets `offset`. */
static const char *find_gap(const struct visit *visit, const json_t *position, int64_t *offset) {
    const char *info = visit->info, *replid = kw_segment_text(position, "replid");
    *offset = kw_segment_number(position, "end");
    if (!kw_followed_shard_has_history(info, replid)) return "its primary has another replication history";
    if (strcmp(replid, visit->replid) != 0) {
        int64_t shared = kw_redis_reply_info_number(info, "second_repl_offset") - 1;
        if (shared < *offset) *offset = shared;
    } else if (kw_segment_number(position, "migrations") != visit->migrations) {
        return "another tool has migrated slots atomically";
    }
    if (*offset > kw_redis_reply_info_number(info, "master_repl_offset")) return "its primary has lost writes";
    if (*offset + 1 >= kw_redis_reply_info_number(info, "repl_backlog_first_byte_offset")) return NULL;
    return "the missed writes exceed its 'repl-backlog-size'";
}

/* Records a failover or a gap, if there is one. Sets the offset at which the stream resumes. */
static bool choose_offset(const struct visit *visit, const json_t *position, int64_t *offset) {
    const char *gap = position != NULL ? find_gap(visit, position, offset) : "";
    const char *parent = kw_segment_text(position, "replid");
    if (gap == NULL && strcmp(parent, visit->replid) == 0) return true;

    end_download(visit->shard, visit->context, false);
    if (gap != NULL) *offset = kw_redis_reply_info_number(visit->info, "master_repl_offset");
    json_t *head = json_pack("{ss ss sI sI sI}", "type", gap != NULL ? "start" : "branch", "replid", visit->replid,
                             "offset", (json_int_t)*offset, "migrations", (json_int_t)visit->migrations, "time",
                             (json_int_t)kw_moment_now_ms());
    if (gap == NULL) json_object_set_new(head, "parent", json_string(parent));
    if (!append(visit, head)) return false;
    if (gap == NULL)
        kw_report_progress("Shard %s continues on %s after a failover.", visit->shard->number, visit->shard->address);
    else if (position != NULL)
        kw_report_error(
            "Warning: The log has a gap in shard %s, because %s. Restore points resume after its next base.",
            visit->shard->number, gap);
    return true;
}

static bool start_feed(const struct visit *visit) {
    struct kw_followed_shard *shard = visit->shard;
    struct kw_log_writer *writer = visit->context->writer;
    if (!check_output_limit(visit)) return false;
    if (!kw_redis_reply_info_is(visit->info, "repl_backlog_active", "1")) return create_backlog(visit);

    int64_t offset = 0;
    json_t *positions = kw_log_writer_positions(writer);
    bool good = choose_offset(visit, kw_positions_shard(positions, shard->number), &offset);
    json_decref(positions);
    if (!good) return false;

    char line[KW_SYNC_LINK_TEXT_SIZE];
    redisContext *link = open_sync_link(visit, "capa psync2", KW_CLI_TEXT("%s %" PRId64, visit->replid, offset + 1));
    if (link == NULL) return false;
    if (!kw_sync_link_read_line(link, line) || strcmp(line, KW_CLI_TEXT("+CONTINUE %s", visit->replid)) != 0) {
        redisFree(link);
        return block(shard, "has not resumed its stream", line);
    }
    memcpy(shard->replid, visit->replid, sizeof(shard->replid));
    shard->migrations = visit->migrations;
    shard->feed = kw_backup_feed_start(writer, link, shard->number, shard->replid, offset);
    return true;
}

/* ---- The base */

static void start_download(const struct visit *visit) {
    struct kw_followed_shard *shard = visit->shard;
    struct kw_log_writer *writer = visit->context->writer;
    uint64_t since_ms = kw_clock_ms() - shard->base_requested_ms;
    shard->base_delay_ms =
        since_ms > 2 * shard->base_delay_ms + 60 * 1000 ? BASE_FIRST_DELAY_MS : 2 * shard->base_delay_ms;
    if (shard->base_delay_ms > BASE_LONGEST_DELAY_MS) shard->base_delay_ms = BASE_LONGEST_DELAY_MS;
    shard->base_requested_ms = kw_clock_ms();

    /* Everything after this offset will be in the current segment or a later one. */
    struct kw_segment_name segment = kw_log_writer_segment(writer);
    shard->base_min_offset = kw_backup_feed_flush(shard->feed, 0);
    redisContext *link = open_sync_link(visit, "rdb-only 1", "? -1");
    if (link == NULL) return;
    struct kw_segment_file file = kw_segment_base_file(segment, shard->number, (uint32_t)kw_random_u64());
    shard->download = kw_base_download_start(link, writer->dir_fd, file);
    shard->base =
        json_pack("{ss ss sI sI sb}", "type", "base", "file", file.text, "segment", (json_int_t)segment.number, "time",
                  (json_int_t)kw_moment_now_ms(), "is_valkey", visit->valkey_version[0] != '\0');
    visit->context->downloads++;
}

static void finish_download(const struct visit *visit, bool is_renewal) {
    struct kw_followed_shard *shard = visit->shard;
    const struct kw_base_download *download = shard->download;
    const char *error = download->error;
    /* The primary shares a snapshot that it has already started for a replica. */
    if (error[0] == '\0' && (strcmp(download->replid, shard->replid) != 0 || download->offset < shard->base_min_offset))
        error = "the snapshot is older than the stream";
    if (error[0] != '\0') {
        kw_report_error("Warning: Cannot save a base of shard %s (%s): %s. Check the free disk space there and here. "
                        "Trying again.",
                        shard->number, shard->address, KW_CLI_PRINTABLE(error));
        end_download(shard, visit->context, false);
        return;
    }
    json_t *head = json_pack("{ss sI sI sI}", "replid", download->replid, "offset", (json_int_t)download->offset,
                             "size", (json_int_t)download->plain_bytes, "bytes", (json_int_t)download->stored_bytes);
    json_object_update(head, shard->base);
    bool is_recorded = append(visit, head);
    if (is_recorded) {
        kw_upload_add_base(visit->context->upload, download->file.text, is_renewal);
        kw_report_progress("Saved a base of shard %s: %s.", shard->number, KW_CLI_BYTES(download->stored_bytes));
        if (is_renewal) shard->base_delay_ms = BASE_FIRST_DELAY_MS / 2;
    }
    end_download(shard, visit->context, is_recorded);
}

static bool is_due(const struct visit *visit, const json_t *base) {
    int64_t stream_bytes = kw_backup_feed_received(visit->shard->feed) - kw_segment_number(base, "offset");
    bool is_long = stream_bytes > stream_bytes_max && stream_bytes > kw_segment_number(base, "size");
    return is_long || kw_moment_now_ms() - kw_segment_number(base, "time") >= visit->context->base_every_ms;
}

static void tend_base(const struct visit *visit) {
    struct kw_followed_shard *shard = visit->shard;
    json_t *positions = kw_log_writer_positions(visit->context->writer);
    const json_t *base = kw_positions_base(positions, shard->number);
    if (base == NULL) (void)block(shard, "has no base yet", "");

    /* Renewals take turns, because several primaries may share the memory of one host. */
    unsigned downloads = visit->context->downloads;
    bool wants_base = base == NULL ? downloads < DOWNLOADS_MAX : downloads == 0 && is_due(visit, base);
    if (shard->download != NULL && shard->download->is_done)
        finish_download(visit, base != NULL);
    else if (shard->download == NULL && wants_base && kw_clock_ms() - shard->base_requested_ms >= shard->base_delay_ms)
        start_download(visit);
    json_decref(positions);
}

void kw_followed_shard_tend(struct kw_followed_shard *shard, struct kw_followed_shard_context *context) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    struct visit visit = {.shard = shard, .context = context};
    shard->obstacle[0] = '\0';
    if (shard->feed != NULL && kw_backup_feed_has_failed(shard->feed)) stop_feed(shard);
    if (shard->control != NULL && shard->control->err != 0) {
        redisFree(shard->control);
        shard->control = NULL;
    }
    if (shard->control == NULL)
        shard->control = kw_cli_link_open_at(context->login, shard->address, CONTROL_TIMEOUT_MS, error, sizeof(error));
    if (shard->control == NULL) {
        (void)block(shard, "is unreachable", error);
        return;
    }

    redisReply *info = ask(&visit, "INFO server replication");
    visit.info = kw_redis_reply_string(info);
    if (info != NULL && check_primary(&visit)) {
        if (strcmp(shard->replid, visit.replid) != 0 || shard->migrations != visit.migrations) stop_feed(shard);
        if (shard->feed != NULL || start_feed(&visit)) tend_base(&visit);
    }
    freeReplyObject(info);
}
