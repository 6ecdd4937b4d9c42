/* `keyway-cli assess`: reads the output of MONITOR from a server or a file, and reports how Keyway would serve it. */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text_file.h"
#include "cli/assess/findings.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/catalog/command.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 5000, POLL_MS = 100, LAG_MAX_MS = 2000 };

static struct {
    const char *file;
    unsigned duration_ms;
    bool has_duration;
    struct kw_cli_login login;
} request = {.duration_ms = 10 * 1000};

/* ---- A saved capture */

static void add_line(void *capture, char *line, size_t len) {
    kw_capture_add_line(capture, line, len);
}

static bool read_file(struct kw_capture *capture, const char *path) {
    char why[KW_TEXT_FILE_WHY_SIZE];
    int fd = strcmp(path, "-") == 0 ? STDIN_FILENO : open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return kw_report_error("Cannot open %s: %s.", path, strerror(errno));
    int rc = kw_text_file_each_line(fd, SIZE_MAX, add_line, capture, why);
    (void)close(fd);
    if (rc != 0) return kw_report_error("Cannot read %s: %s.", path, why);
    if (capture->commands > 0) return true;
    return kw_report_error("%s has no commands. To create a capture, run `timeout 10 redis-cli monitor > FILE`.", path);
}

/* ---- A live server */

/* Both queries are optional, because a user may have only the permission for MONITOR. */
static void query_commands(struct kw_capture *capture, redisContext *link) {
    redisReply *reply = kw_cli_link_command(link, "COMMAND");
    if (kw_redis_reply_is(reply, REDIS_REPLY_ARRAY)) (void)kw_command_registry_learn_reply(reply);
    freeReplyObject(reply);
    reply = kw_cli_link_command(link, "INFO commandstats");
    kw_capture_add_statistics(capture, kw_redis_reply_string(reply));
    freeReplyObject(reply);
}

/* Waits briefly for more lines, and adds them. Returns false if the connection has failed. */
static bool read_lines(struct kw_capture *capture, redisContext *link) {
    bool is_readable = poll(&(struct pollfd){.fd = link->fd, .events = POLLIN}, 1, POLL_MS) > 0;
    if (is_readable) {
        const redisReader *reader = link->reader;
        size_t old_len = reader->len;
        if (redisBufferRead(link) != REDIS_OK) return false;
        /* hiredis rescans an incomplete line after each read, which takes quadratic time for a large value. */
        if (!memchr(reader->buf + old_len, '\n', reader->len - old_len)) return true;
    }
    for (;;) {
        redisReply *reply = NULL;
        if (redisGetReplyFromReader(link, (void **)&reply) != REDIS_OK) return false;
        if (!reply) return true;
        if (kw_redis_reply_text(reply)) kw_capture_add_line(capture, reply->str, reply->len);
        freeReplyObject(reply);
    }
}

/*
 * The server buffers what this process has not read, by default without a limit. On a slow network, that could use up
 * its memory, so the sample ends when the lines arrive late. The fastest ones show the offset between the clocks.
 */
static bool monitor(struct kw_capture *capture, redisContext *link, const char *address) {
    uint64_t deadline_ms = kw_clock_ms() + request.duration_ms;
    int64_t fastest_ms = INT64_MAX;
    while (kw_clock_ms() < deadline_ms && !kw_cli_screen_interrupted()) {
        uint64_t commands = capture->commands;
        if (!read_lines(capture, link))
            return kw_report_error("Lost the connection to %s: %s. Check the server's log, and run the command again.",
                                   address, kw_cli_link_failure(link));
        if (capture->commands == commands) continue;
        int64_t delay_ms = (int64_t)kw_clock_ms() - (int64_t)(capture->last_us / 1000);
        if (delay_ms < fastest_ms) fastest_ms = delay_ms;
        if (delay_ms - fastest_ms > LAG_MAX_MS) {
            kw_report_progress("Stopped early, because the server's output was arriving late and using its memory. For "
                               "a longer sample, use a host that is closer to the server.");
            break;
        }
    }
    return true;
}

static bool read_server(struct kw_capture *capture, const char *address) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    redisContext *link = kw_cli_link_open_at(&request.login, address, TIMEOUT_MS, error, sizeof(error));
    if (!link) return kw_report_error("Cannot connect to %s: %s", address, error);
    query_commands(capture, link);
    kw_cli_screen_catch_signals();
    bool good = kw_cli_link_succeeds(link, error, sizeof(error), "MONITOR");
    if (good) {
        kw_report_progress("Sampling %s for %g second%s. MONITOR can halve a busy server's throughput. To stop early, "
                           "press Ctrl-C.",
                           address, request.duration_ms / 1000.0, request.duration_ms == 1000 ? "" : "s");
        good = monitor(capture, link, address);
    } else {
        kw_report_error("Cannot run MONITOR on %s: %s\nLog in as a user that can, with --source-username and "
                        "--source-password-file, or pass a saved capture with --file.",
                        address, error);
    }
    redisFree(link);
    return good;
}

/* MONITOR has used up the first connection. Without another one, the report says that memory is unknown. */
static void measure_memory(struct kw_capture *capture, const char *address) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    redisContext *link = kw_cli_link_open_at(&request.login, address, TIMEOUT_MS, error, sizeof(error));
    if (link) kw_footprint_measure(&capture->footprint, link, &capture->workload.keys);
    redisFree(link);
}

/* ---- The command */

static int run(struct kw_cli_context *cli) {
    struct kw_capture *capture = kw_capture_new();
    int status = KW_EXIT_FAILED;
    kw_report_reserve_output();
    if (request.file ? read_file(capture, request.file) : read_server(capture, cli->args[0])) {
        struct kw_str text = {0};
        kw_capture_finish(capture);
        if (!request.file) measure_memory(capture, cli->args[0]);
        kw_cli_command_print_result(&text, kw_findings_format(capture, &text));
        bool has_rejections = capture->rejected.table.count > 0 || capture->earlier.table.count > 0;
        status = has_rejections ? KW_EXIT_DEGRADED : KW_EXIT_OK;
    }
    kw_capture_free(capture);
    return status;
}

static bool check(struct kw_cli_context *cli) {
    if ((cli->arg_count > 0) == (request.file != NULL))
        return kw_report_error("Pass either a server's HOST:PORT, or a saved capture with --file.");
    if (request.file) return !request.has_duration || kw_report_error("--duration applies only to a live server.");
    request.login = kw_cli_credentials()->source;
    request.login.role = "source";
    return kw_cli_command_apply_external(cli, &request.login);
}

static const struct kw_cli_option options[] = {
    {"duration", "DURATION", "Sample the server for this long (default: 10s)", .flag = &request.has_duration,
     .duration_ms = &request.duration_ms, .min = 100, .max = 3600 * 1000},
    {"file", "FILE", "Read the output of `redis-cli monitor` from FILE, or from standard input for -",
     .string = &request.file},
    KW_CLI_JSON_OPTION(0),
    KW_CLI_EXTERNAL_OPTIONS("source", "KEYWAY_SOURCE_PASSWORD"),
    {0},
};

const struct kw_cli_command kw_cli_assess_command = {
    .name = "assess",
    .run = run,
    .options = options,
    .check = check,
    .server = KW_CLI_SERVER_SOURCE,
    .max_args = 1,
    .extra_arg_hint = "Assess one server at a time.",
};
