/*
 * Lets the operator verify or cut over without stopping a job: on its terminal, or with a second command on its host.
 *
 * The job listens on an abstract Unix socket that is named after its addresses and scope. A second command sends a
 * struct kw_import_request, and receives output, a NUL and an exit code. Disconnecting withdraws the request. Each side
 * trusts only its own user. Any user can bind any abstract name, so the name ends with random digits, and the second
 * command finds it in /proc/net/unix.
 */
#include "cli/import/requests.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <termios.h>
#include <unistd.h>

#include "base/digest.h"
#include "base/random.h"
#include "cli/import/state/progress.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"

enum { REQUEST_MS = 1000, POLL_MS = 200, WAITING_MAX = 8, NAME_LEN = KW_SHA1_HEX + 16 };

static int listener = -1, requester = -1;

static bool is_readable(int fd, int wait_ms) {
    return poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, wait_ms) > 0;
}

static void close_fd(int *fd) {
    if (*fd >= 0) (void)close(*fd);
    *fd = -1;
}

/* ---- The terminal */

/* A background process that reads its terminal is stopped. */
static bool has_terminal(void) {
    return !kw_cli.json && tcgetpgrp(STDIN_FILENO) == getpgrp();
}

/* `now` is optional, and reports whether " now" followed the word. */
static bool was_typed(const char *word, uint8_t *now, int wait_ms) {
    char line[128] = "";
    if (!has_terminal() || !is_readable(STDIN_FILENO, wait_ms) || read(STDIN_FILENO, line, sizeof(line) - 1) <= 0)
        return false;
    struct kw_arg rest = {line, strcspn(line, "\r\n")}, first = kw_arg_cut(&rest, ' ');
    if (now != NULL) *now = kw_arg_equals(rest, "now");
    if (kw_arg_equals(first, word) && (rest.len == 0 || (now != NULL && *now))) return true;
    kw_report_progress("Type '%s' and press Enter, or press Ctrl-C to exit.", word);
    return false;
}

bool kw_import_requests_await_word(const char *word) {
    while (has_terminal() && !kw_cli_screen_interrupted()) {
        if (was_typed(word, NULL, POLL_MS)) return true;
    }
    return false;
}

void kw_import_requests_prompt(struct kw_import_job *job) {
    job->is_prompting = has_terminal();
    if (job->is_prompting) (void)tcflush(STDIN_FILENO, TCIFLUSH);
    kw_import_progress_clear();
    kw_report_progress("Ready to cut over, and still copying changes. To make %s read-only, %s.",
                       job->options->source_name,
                       job->is_prompting ? "type 'switch' and press Enter"
                                         : "leave this command running, and run it again on this host with --switch");
    if (!job->options->skips_verify)
        kw_report_progress("That first compares both sides again, which takes about %llus. To skip the comparison, %s.",
                           (unsigned long long)job->verification.took_ms / 1000 + 1,
                           job->is_prompting ? "type 'switch now'" : "add --skip-verify");
}

/* ---- Other processes */

/* Writes the part of the socket's name that identifies the job. */
static void format_name(const struct kw_import_options *options, char name[KW_SHA1_HEX + 1]) {
    struct kw_str text = {0};
    kw_str_printf(&text, "keyway %s %s:%u %s", kw_cli.args[0], kw_cli.host, kw_cli.port, options->scope);
    kw_digest_sha1_hex(text.data, text.len, name);
    kw_str_deinit(&text);
}

/* Calls bind() or connect() for the first NAME_LEN bytes of `name`. Returns a non-blocking socket, or -1. */
static int open_socket(const char *name, bool listens) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    socklen_t len = offsetof(struct sockaddr_un, sun_path) + 1 + NAME_LEN;
    memcpy(address.sun_path + 1, name, strnlen(name, NAME_LEN));
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) return -1;
    if (listens ? bind(fd, (struct sockaddr *)&address, len) != 0 || listen(fd, WAITING_MAX) != 0
                : connect(fd, (struct sockaddr *)&address, len) != 0)
        close_fd(&fd);
    return fd;
}

static bool is_trusted(int fd) {
    struct ucred peer;
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &(socklen_t){sizeof(peer)}) == 0 && peer.uid == geteuid();
}

/* Returns a blocking connection to this user's running job, or -1. */
static int connect_to_job(const struct kw_import_options *options) {
    char prefix[KW_SHA1_HEX + 1], line[256];
    int fd = -1;
    FILE *sockets = fopen("/proc/net/unix", "re");
    if (sockets == NULL) return -1;
    format_name(options, prefix);
    while (fd < 0 && fgets(line, sizeof(line), sockets) != NULL) {
        const char *name = strstr(line, prefix);
        if (name != NULL) fd = open_socket(name, false);
        if (fd >= 0 && (!is_trusted(fd) || fcntl(fd, F_SETFL, 0) != 0)) close_fd(&fd);
    }
    (void)fclose(sockets);
    return fd;
}

bool kw_import_requests_delegate(const struct kw_import_options *options, int *exit_code) {
    bool verifies = options->inspect != NULL;
    struct kw_import_request request = {verifies ? KW_IMPORT_VERIFY : KW_IMPORT_SWITCH, kw_cli.json, kw_cli.force,
                                        options->skips_offline, options->skips_verify};
    int fd = options->dry_run ? -1 : connect_to_job(options);
    if (fd >= 0 && !verifies && !options->switches) {
        /* Two jobs would replay each command twice. */
        close_fd(&fd);
        kw_report_error("The same %s is already running on this host, so nothing was changed. To cut over, add "
                        "--switch. To start over, stop it first.",
                        options->noun);
        *exit_code = KW_EXIT_FAILED;
        return true;
    }
    if (fd < 0 || send(fd, &request, sizeof(request), MSG_NOSIGNAL) != sizeof(request)) {
        close_fd(&fd);
        return false;
    }
    kw_report_progress("Waiting for the running %s to %s. Its output shows the progress.", options->noun,
                       verifies ? "compare both sides" : "cut over");
    struct kw_str output = {0};
    char part[BUFSIZ];
    for (ssize_t len; (len = read(fd, part, sizeof(part))) > 0;) kw_str_append(&output, part, (size_t)len);
    close_fd(&fd);
    bool is_complete = output.len >= 2 && output.data[output.len - 2] == '\0';
    *exit_code = is_complete ? (unsigned char)output.data[output.len - 1] : KW_EXIT_FAILED;
    if (is_complete)
        (void)fputs(output.data, stdout);
    else
        kw_report_error("The running %s exited without a result. Check its output.", options->noun);
    kw_str_deinit(&output);
    return true;
}

void kw_import_requests_open(struct kw_import_job *job) {
    KW_ASSERT(listener < 0);
    const struct kw_import_options *options = job->options;
    job->began_on_terminal = has_terminal();
    if (options->switches || options->no_follow)
        job->request = (struct kw_import_request){.action = options->switches ? KW_IMPORT_SWITCH : KW_IMPORT_FINISH,
                                                  .skips_verify = options->skips_verify};
    char name[NAME_LEN + 1];
    format_name(options, name);
    kw_random_hex(name + KW_SHA1_HEX, sizeof(name) - KW_SHA1_HEX);
    listener = open_socket(name, true);
    if (listener < 0)
        kw_report_error(
            "Warning: Cannot listen for requests (%s). Another command cannot ask this one to verify or cut over.",
            strerror(errno));
}

void kw_import_requests_close(void) {
    close_fd(&listener);
    close_fd(&requester);
}

/* Sets `requester` and returns true if another process is waiting for a request. */
static bool accept_request(struct kw_import_request *request) {
    if (listener >= 0) requester = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    if (requester >= 0 && is_trusted(requester) && is_readable(requester, REQUEST_MS) &&
        read(requester, request, sizeof(*request)) == sizeof(*request) && !is_readable(requester, 0))
        return true;
    close_fd(&requester);
    return false;
}

static int report_unattended(const struct kw_import_job *job, bool json) {
    if (json) kw_cli_json_print(json_pack("{ss}", "error", "The running command accepts no requests."));
    return KW_FAIL(KW_EXIT_FAILED,
                   "The running %s was started with %s, so it accepts no requests. Wait for it to finish.",
                   job->options->noun, job->options->switches ? "--switch" : "--no-follow");
}

static void refuse_request(struct kw_import_job *job) {
    struct kw_import_request own = job->request;
    if (accept_request(&job->request)) kw_import_requests_respond(job, report_unattended);
    job->request = own;
}

bool kw_import_requests_poll(struct kw_import_job *job) {
    struct kw_import_request request = {.action = KW_IMPORT_SWITCH};
    if (kw_import_job_is_unattended(job)) {
        refuse_request(job);
        return false;
    }
    if (requester >= 0 && is_readable(requester, 0)) {
        kw_import_progress_clear();
        kw_report_progress("The request was canceled. Still copying changes.");
        if (job->verification.verdict == KW_IMPORT_VERIFYING && job->verification.repairs)
            job->verification.verdict = KW_IMPORT_UNVERIFIED; /* the next comparison only reports differences */
        close_fd(&requester);
        job->request = (struct kw_import_request){0};
    }
    if (job->request.action != KW_IMPORT_NO_ACTION) return false;
    bool is_typed = job->is_prompting && was_typed("switch", &request.skips_verify, 0);
    if (!is_typed && !accept_request(&request)) return false;
    job->request = request;
    return true;
}

/* With JSON, errors stay in this process's output. */
void kw_import_requests_respond(struct kw_import_job *job, int (*report)(const struct kw_import_job *job, bool json)) {
    if (requester < 0) return;
    (void)fflush(stdout);
    int out = dup(STDOUT_FILENO), errors = dup(STDERR_FILENO);
    if (out >= 0 && errors >= 0) {
        (void)dup2(requester, STDOUT_FILENO);
        if (!job->request.json) (void)dup2(requester, STDERR_FILENO);
        char end[] = {'\0', (char)report(job, job->request.json)};
        (void)fflush(stdout);
        (void)send(requester, end, sizeof(end), MSG_NOSIGNAL);
        (void)dup2(out, STDOUT_FILENO);
        (void)dup2(errors, STDERR_FILENO);
    }
    close_fd(&out);
    close_fd(&errors);
    close_fd(&requester);
    job->request = (struct kw_import_request){0};
}
