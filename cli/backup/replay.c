/*
 * The server runs as a replica, and this process poses as its primary. Only a replica applies old commands as they ran
 * at first: it expires nothing by its own clock. A key or a hash field whose TTL was renewed would otherwise vanish at
 * its first deadline. Redis 8.8 does that even while it loads an append-only file.
 *
 * A replica connects only over TCP. It therefore gets a random password, without which the port sends nothing.
 */
#include "cli/backup/replay.h"

#include <errno.h>
#include <netinet/in.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/random.h"
#include "base/resp/request_parser.h"
#include "cli/backup/log/positions.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

#define ANY_REPLID "0123456789012345678901234567890123456789"

enum { START_MS = 60 * 1000, HANDSHAKE_MS = 5000, POLL_MS = 5, HANDSHAKE_BYTES_MAX = 4096, PASSWORD_SIZE = 33 };

struct session {
    struct kw_replay *replay;
    struct kw_replay_job *job;
    const char *shard, *file;
    char password[PASSWORD_SIZE];
    int listener, fd;
};

static bool fail(const struct session *session, const char *why) {
    kw_report_log_tail(KW_CLI_TEXT("%s/%s.log", session->job->directory, session->file));
    return kw_report_error("Cannot replay shard %s with %s: %s. No changes were made. This host needs the memory and "
                           "the space in TMPDIR for one shard. Pass --server with the server version and the modules "
                           "that the cluster had.",
                           KW_CLI_PRINTABLE(session->shard), session->job->program, why);
}

/* ---- The server */

static bool write_config(const struct session *session, const char *path) {
    struct sockaddr_in address = {0};
    if (getsockname(session->listener, (struct sockaddr *)&address, &(socklen_t){sizeof(address)}) != 0) return false;
    const char *file = session->file;
    const char *text = KW_CLI_TEXT("port 0\nunixsocket %s.socket\ndbfilename %s\nsave \"\"\nreplicaof 127.0.0.1 %u\n"
                                   "masterauth %s\nrepl-diskless-load on-empty-db\nrepl-timeout 86400\n"
                                   "repl-backlog-size 16kb\nproto-max-bulk-len 64gb\nclient-query-buffer-limit 64gb\n"
                                   "slowlog-log-slower-than -1\nlatency-tracking no\n",
                                   file, file, (unsigned)ntohs(address.sin_port), session->password);
    const struct kw_file_options options = {.suffix = ".new", .mode = 0600, .sync = KW_FILE_SYNC_NONE};
    return kw_file_replace(AT_FDCWD, path, text, strlen(text), &options) == 0;
}

static bool start_server(struct session *session) {
    const struct kw_replay_job *job = session->job;
    const char *config = KW_CLI_TEXT("%s/%s.conf", job->directory, session->file);
    const char *log = KW_CLI_TEXT("%s/%s.log", job->directory, session->file);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    kw_random_hex(session->password, sizeof(session->password));
    session->listener = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (session->listener < 0 || bind(session->listener, (struct sockaddr *)&address, sizeof(address)) != 0 ||
        listen(session->listener, 8) != 0 || !write_config(session, config))
        return fail(session, strerror(errno));

    const char *const argv[] = {job->program, config, "--dir", job->directory, NULL};
    pid_t parent = getpid(), pid = fork();
    if (pid == 0) {
        int fd = open(log, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
        if (prctl(PR_SET_PDEATHSIG, SIGKILL) == 0 && getppid() == parent && fd >= 0 && dup2(fd, STDOUT_FILENO) >= 0 &&
            dup2(fd, STDERR_FILENO) >= 0)
            (void)execvp(argv[0], (char *const *)argv);
        _exit(127);
    }
    session->replay->pid = pid > 0 ? pid : 0;
    return pid > 0 || fail(session, strerror(errno));
}

static bool has_exited(struct kw_replay *replay) {
    if (replay->pid != 0 && waitpid(replay->pid, NULL, WNOHANG) == replay->pid) replay->pid = 0;
    return replay->pid == 0;
}

void kw_replay_stop(struct kw_replay *replay) {
    redisFree(replay->link);
    if (replay->pid != 0 && kill(replay->pid, SIGKILL) == 0) (void)TEMP_FAILURE_RETRY(waitpid(replay->pid, NULL, 0));
    *replay = (struct kw_replay){0};
}

/* The path of a Unix socket is limited to about 100 bytes, and TMPDIR can be longer. */
static bool connect_to_server(const struct session *session) {
    int dir_fd = open(session->job->directory, O_PATH | O_CLOEXEC);
    redisContext *link = redisConnectUnix(KW_CLI_TEXT("/proc/self/fd/%d/%s.socket", dir_fd, session->file));
    if (dir_fd >= 0) (void)close(dir_fd);
    session->replay->link = link;
    if (link == NULL || link->err != 0) return fail(session, link != NULL ? link->errstr : "cannot connect");
    (void)fcntl(link->fd, F_SETFD, FD_CLOEXEC);
    return true;
}

/* ---- Posing as its primary */

/* Returns true if the peer has sent the password, and then PSYNC. */
static bool shake_hands(const struct session *session) {
    char input[HANDSHAKE_BYTES_MAX];
    struct kw_arg rest = {input, 0}, *argv = NULL;
    bool has_password = false, wants_data = false;
    while (!wants_data) {
        size_t argc = kw_request_parser_next_argv(&rest, &argv);
        if (argc == 0) {
            size_t used = (size_t)(rest.data - input) + rest.len;
            if (poll(&(struct pollfd){session->fd, POLLIN, 0}, 1, HANDSHAKE_MS) <= 0) break;
            ssize_t len = read(session->fd, input + used, sizeof(input) - used);
            if (len <= 0) break;
            rest.len += (size_t)len;
            continue;
        }
        has_password |= kw_arg_is(&argv[0], "auth") && kw_arg_equals(argv[argc - 1], session->password);
        wants_data = kw_arg_is(&argv[0], "psync");
        if (!wants_data) (void)send(session->fd, "+OK\r\n", strlen("+OK\r\n"), MSG_NOSIGNAL);
    }
    kw_free(argv);
    return has_password && wants_data;
}

static bool accept_server(struct session *session) {
    for (uint64_t deadline_ms = kw_clock_ms() + START_MS; kw_clock_ms() < deadline_ms;) {
        if (has_exited(session->replay)) return fail(session, "it is not installed, or has exited");
        if (poll(&(struct pollfd){session->listener, POLLIN, 0}, 1, POLL_MS) <= 0) continue;
        session->fd = accept4(session->listener, NULL, NULL, SOCK_CLOEXEC);
        if (session->fd < 0) continue;
        if (shake_hands(session)) return true;
        (void)close(session->fd);
        session->fd = -1;
    }
    return fail(session, "it has not started");
}

/* Discards its acknowledgments, which it would otherwise buffer. Returns false if it has disconnected. */
static bool drain(const struct session *session) {
    char ignored[16 * 1024];
    ssize_t len;
    while ((len = recv(session->fd, ignored, sizeof(ignored), MSG_DONTWAIT)) > 0) continue;
    return (len < 0 && (errno == EAGAIN || errno == EINTR)) || fail(session, "it has rejected the data, or has exited");
}

static bool send_bytes(const struct session *session, struct kw_arg bytes) {
    KW_ASSERT(session->fd >= 0);
    for (size_t at = 0; at < bytes.len;) {
        ssize_t len = TEMP_FAILURE_RETRY(send(session->fd, bytes.data + at, bytes.len - at, MSG_NOSIGNAL));
        if (len < 0) return fail(session, "it has rejected the data, or has exited");
        at += (size_t)len;
    }
    return drain(session);
}

static bool send_data(void *ctx, struct kw_arg bytes) {
    const struct session *session = ctx;
    struct kw_replay_job *job = session->job;
    job->done_bytes += bytes.len;
    kw_backup_progress_update(&job->progress, job->done_bytes, job->total_bytes);
    return send_bytes(session, bytes);
}

/* ---- The result */

static long long read_number(const struct session *session, const char *section, const char *name) {
    redisReply *info = kw_cli_link_command(session->replay->link, "INFO %s", section);
    const char *text = kw_redis_reply_string(info);
    long long number = kw_redis_reply_info_find(text, name) != NULL ? kw_redis_reply_info_number(text, name) : -1;
    freeReplyObject(info);
    return number;
}

static bool wait_until_applied(const struct session *session, int64_t offset) {
    for (;; kw_process_pause_ms(POLL_MS)) {
        redisReply *info = kw_cli_link_command(session->replay->link, "INFO replication");
        const char *text = kw_redis_reply_string(info);
        bool is_linked = kw_redis_reply_info_is(text, "master_link_status", "up");
        bool is_done = is_linked && kw_redis_reply_info_number(text, "slave_repl_offset") == offset;
        bool has_read_all = is_linked && kw_redis_reply_info_number(text, "slave_read_repl_offset") == offset;
        freeReplyObject(info);
        if (is_done) return true;
        if (has_read_all && read_number(session, "replication", "slave_repl_offset") != offset)
            return fail(session, "the stream ends in the middle of a command or a transaction");
        if (!drain(session)) return false;
    }
}

/* A standalone server rejects these, and they change no key. */
static long long count_harmless_errors(const struct session *session) {
    static const char *const names[] = {"cmdstat_cluster|setslot", "cmdstat_cluster|syncslots"};
    redisReply *info = kw_cli_link_command(session->replay->link, "INFO commandstats");
    long long count = 0;
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        const char *line = kw_redis_reply_info_find(kw_redis_reply_string(info), names[i]);
        const char *field = line != NULL ? strstr(line, "failed_calls=") : NULL;
        if (field != NULL) count += strtoll(field + strlen("failed_calls="), NULL, 10);
    }
    freeReplyObject(info);
    return count;
}

static bool finish(const struct session *session) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    if (read_number(session, "stats", "unexpected_error_replies") != count_harmless_errors(session))
        return fail(session, "it has rejected some of the commands");
    return kw_cli_link_succeeds(session->replay->link, error, sizeof(error), "REPLICAOF NO ONE") ||
           fail(session, error);
}

uint64_t kw_replay_bytes(const struct kw_restore_point *point, const json_t *cut) {
    const json_t *base = kw_positions_base(point->positions, kw_segment_text(cut, "shard"));
    return (uint64_t)(kw_segment_number(base, "size") + kw_segment_number(cut, "offset") -
                      kw_segment_number(base, "offset"));
}

bool kw_replay_run(struct kw_replay *replay, struct kw_replay_job *job, const json_t *cut, const char *file) {
    KW_ASSERT(replay->pid == 0 && replay->link == NULL);
    struct session session = {replay, job, kw_segment_text(cut, "shard"), file, .listener = -1, .fd = -1};
    const json_t *base = kw_positions_base(job->point->positions, session.shard);
    const char *header =
        KW_CLI_TEXT("+FULLRESYNC " ANY_REPLID " %lld\r\n$%lld\r\n", (long long)kw_segment_number(base, "offset"),
                    (long long)kw_segment_number(base, "size"));
    /* The base is checked first, so that its damage is not reported as a failure of the server. */
    bool good = kw_timeline_read_base(job->timeline, base, NULL, NULL) && start_server(&session) &&
                accept_server(&session) && connect_to_server(&session) && send_bytes(&session, kw_arg_of(header)) &&
                kw_timeline_read_base(job->timeline, base, send_data, &session) &&
                wait_until_applied(&session, kw_segment_number(base, "offset")) &&
                kw_timeline_read_stream(job->timeline, job->point, cut, send_data, &session) &&
                wait_until_applied(&session, kw_segment_number(cut, "offset")) && finish(&session);
    if (session.fd >= 0) (void)close(session.fd);
    if (session.listener >= 0) (void)close(session.listener);
    return good;
}
