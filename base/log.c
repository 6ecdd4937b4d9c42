/*
 * Formats each line on the stack, as text, JSON or a journal entry, and writes it with one system call. Journal entries
 * follow https://systemd.io/JOURNAL_NATIVE_PROTOCOL/.
 */
#include "base/log.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <syslog.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/json.h"
#include "base/log_tail.h"
#include "base/printable.h"
#include "base/version.h"
#include "base/warning.h"

enum { TIME_SIZE = 48, SUBJECT_SIZE = 128 };
enum { TEXT_SIZE = 980, LINE_SIZE = 4096 }; /* 4096 is PIPE_BUF, so pipe writes are atomic */

struct line {
    enum kw_log_level level;
    const char *subject; /* optional; like `text`, it has no control characters */
    const char *text;
};

/* ---- formats; each writes a line with its newline, and returns its length ---- */

static const struct level_row {
    const char *name;
    int priority;
    char mark; /* as in Redis */
} levels[] = {
    [KW_LOG_DEBUG] = {"debug", LOG_DEBUG, '.'},
    [KW_LOG_VERBOSE] = {"verbose", LOG_INFO, '-'},
    [KW_LOG_NOTICE] = {"notice", LOG_NOTICE, '*'},
    [KW_LOG_WARNING] = {"warning", LOG_WARNING, '#'},
};

/* RFC 3339, in UTC. */
static const char *time_now(char out[TIME_SIZE]) {
    struct timespec now;
    struct tm parts;
    clock_gettime(CLOCK_REALTIME, &now);
    gmtime_r(&now.tv_sec, &parts);
    size_t len = strftime(out, TIME_SIZE, "%Y-%m-%dT%H:%M:%S", &parts);
    snprintf(out + len, TIME_SIZE - len, ".%03ldZ", now.tv_nsec / 1000000L);
    return out;
}

/* Does not allocate, so it can report out of memory. */
static int as_text(char *out, const struct line *line) {
    char now[TIME_SIZE];
    return snprintf(out, LINE_SIZE, "%s %d %c %s\n", time_now(now), (int)getpid(), levels[line->level].mark,
                    line->text);
}

static int as_json(char *out, const struct line *line) {
    char now[TIME_SIZE];
    struct kw_str json = {0};
    json_t *program = kw_json_bytes(program_invocation_short_name, strnlen(program_invocation_short_name, 64));
    json_t *object = json_pack("{s:s, s:s, s:i, s:o}", "time", time_now(now), "level", levels[line->level].name, "pid",
                               (int)getpid(), "program", program);
    if (line->subject) json_object_set_new(object, "subject", kw_json_text(line->subject));
    /* Escaping can make the message up to six times as long. Truncate it until the line fits. */
    for (size_t len = strlen(line->text);; len /= 2) {
        json_object_set_new(object, "message", kw_json_bytes(line->text, len));
        kw_str_clear(&json);
        kw_json_append(&json, json_incref(object));
        if (json.len + sizeof("\n") <= LINE_SIZE) break;
    }
    int len = snprintf(out, LINE_SIZE, "%s\n", json.data);
    json_decref(object);
    kw_str_deinit(&json);
    return len;
}

static int as_journal(char *out, const struct line *line) {
    return snprintf(out, LINE_SIZE, "MESSAGE=%s\nPRIORITY=%d\nSYSLOG_IDENTIFIER=%.64s\nKEYWAY_VERSION=%s%s%s\n",
                    line->text, levels[line->level].priority, program_invocation_short_name, kw_version,
                    line->subject ? "\nKEYWAY_SUBJECT=" : "", line->subject ? line->subject : "");
}

/* ---- output ---- */

const char *const kw_log_format_names[] = {"auto", "text", "json", "journald", NULL};

static _Atomic int log_fd = STDOUT_FILENO; /* reopening a file keeps this number: other threads may be writing to it */
static _Atomic int log_level = KW_LOG_NOTICE;
static _Atomic bool log_may_block = true; /* the log is a pipe or a terminal, and its reader may stop reading */
static _Atomic uint64_t log_lost;         /* lines lost since the last one that was written */
static _Atomic int log_lost_errno;
static pthread_mutex_t blocking_lock = PTHREAD_MUTEX_INITIALIZER;
static char log_path[PATH_MAX];
static _Atomic int log_format = KW_LOG_TEXT;
static _Atomic int journal_fd = -1;
static struct sockaddr_un journal = {.sun_family = AF_UNIX};
static _Atomic uint64_t warnings, dropped;

/* Each level is rate-limited separately, so that a flood of notices cannot hide a warning. */
static _Atomic unsigned rate_limit;
static _Atomic uint64_t over_rate; /* lines suppressed since the last report */
static struct {
    _Atomic uint64_t second;
    _Atomic unsigned lines;
} rates[KW_LOG_WARNING + 1];

/*
 * Opens the standard descriptors that are closed. Otherwise the next files and sockets would get their numbers, and
 * whatever a library prints would end up in them.
 */
static void open_standard_fds(void) {
    int fd;
    do {
        fd = open("/dev/null", O_RDWR);
    } while (fd >= 0 && fd <= STDERR_FILENO);
    if (fd >= 0) close(fd);
    signal(SIGPIPE, SIG_IGN);
}

static void detect_blocking(int fd) {
    struct stat info;
    atomic_store(&log_may_block, fstat(fd, &info) != 0 || !(S_ISREG(info.st_mode)));
}

int kw_log_open(const char *path, enum kw_log_level level) {
    int fd = STDOUT_FILENO;
    open_standard_fds();
    if (path && *path) {
        fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
        if (fd < 0) return KW_EIO;
    }
    snprintf(log_path, sizeof(log_path), "%s", path ? path : "");
    detect_blocking(fd);
    int old = atomic_exchange(&log_fd, fd);
    if (old > STDERR_FILENO) close(old);
    kw_log_set_level(level);
    return 0;
}

void kw_log_reopen(void) {
    if (!log_path[0]) {
        kw_log(KW_LOG_NOTICE,
               "Received SIGHUP. There is no log file to reopen, because the log goes to standard output.");
        return;
    }
    int fd = open(log_path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
    if (fd < 0 || dup3(fd, atomic_load(&log_fd), O_CLOEXEC) < 0) {
        kw_log(KW_LOG_WARNING,
               "Cannot reopen log file %s: %s. Logging continues in the previous file. Fix the problem, then send "
               "SIGHUP again.",
               log_path, strerror(errno));
    } else {
        detect_blocking(fd);
        kw_log(KW_LOG_NOTICE, "Received SIGHUP. Reopened the log file.");
    }
    if (fd >= 0) close(fd);
}

void kw_log_set_level(enum kw_log_level level) {
    atomic_store(&log_level, (int)level);
}

/* Returns true if the log is the journal's stream. See $JOURNAL_STREAM in systemd.exec(5). */
static bool goes_to_journal(void) {
    const char *stream = getenv("JOURNAL_STREAM");
    struct stat info;
    char log_id[48];
    if (!stream || fstat(atomic_load(&log_fd), &info) != 0) return false;
    snprintf(log_id, sizeof(log_id), "%llu:%llu", (unsigned long long)info.st_dev, (unsigned long long)info.st_ino);
    return strcmp(stream, log_id) == 0;
}

void kw_log_set_format(enum kw_log_format format) {
    if (format == KW_LOG_AUTO) format = goes_to_journal() ? KW_LOG_JOURNALD : KW_LOG_TEXT;
    if (format == KW_LOG_JOURNALD && !journal.sun_path[0]) {
        const char *path = getenv("KEYWAY_JOURNAL_SOCKET"); /* for tests */
        snprintf(journal.sun_path, sizeof(journal.sun_path), "%s", path ? path : "/run/systemd/journal/socket");
        /* libsystemd's sd_journal_send would block a worker while the journal is slow. */
        atomic_store(&journal_fd, socket(AF_UNIX, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0));
    }
    atomic_store(&log_format, (int)format);
}

void kw_log_set_rate(unsigned lines_per_s) {
    atomic_store(&rate_limit, lines_per_s);
}

struct kw_log_counts kw_log_counts(void) {
    return (struct kw_log_counts){.warnings = atomic_load(&warnings), .dropped = atomic_load(&dropped)};
}

bool kw_log_enabled(enum kw_log_level level) {
    return (int)level >= atomic_load_explicit(&log_level, memory_order_relaxed);
}

/* Writes a line, or returns false if it is lost. Never blocks, because a writable pipe accepts PIPE_BUF bytes. */
static bool write_nonblocking(const char *line, size_t len) {
    int fd = atomic_load(&log_fd);
    if (!atomic_load(&log_may_block)) return write(fd, line, len) == (ssize_t)len;
    struct pollfd ready = {.fd = fd, .events = POLLOUT};
    pthread_mutex_lock(&blocking_lock);
    errno = EAGAIN;
    bool written = poll(&ready, 1, 0) == 1 && write(fd, line, len) == (ssize_t)len;
    int saved = errno;
    pthread_mutex_unlock(&blocking_lock);
    errno = saved;
    return written;
}

/* Formats and writes a line. `after_loss` prepends a newline, because the previous line may be incomplete. */
static bool emit(const struct line *line, bool after_loss) {
    char bytes[1 + LINE_SIZE];
    if (!after_loss) kw_log_tail_add(bytes, (size_t)as_text(bytes, line)); /* the tail has lost nothing */
    enum kw_log_format format = (enum kw_log_format)atomic_load(&log_format);
    if (format == KW_LOG_JOURNALD) {
        size_t len = (size_t)as_journal(bytes, line);
        if (sendto(atomic_load(&journal_fd), bytes, len, 0, (struct sockaddr *)&journal, sizeof(journal)) >= 0)
            return true;
    }
    bytes[0] = '\n';
    int len = format == KW_LOG_JSON ? as_json(bytes + after_loss, line) : as_text(bytes + after_loss, line);
    return write_nonblocking(bytes, after_loss + (size_t)len);
}

/* Reports lost lines before the next line is written. */
static void report_lost(void) {
    uint64_t lost = atomic_exchange(&log_lost, 0);
    char text[TEXT_SIZE];
    if (!lost) return;
    snprintf(text, sizeof(text),
             "Lost %llu log line%s: %s. Free up disk space, or check the process that reads the log.",
             (unsigned long long)lost, lost == 1 ? "" : "s", strerror(atomic_load(&log_lost_errno)));
    if (!emit(&(struct line){.level = KW_LOG_WARNING, .text = text}, true)) atomic_fetch_add(&log_lost, lost);
}

void kw_log_tick(void) {
    uint64_t suppressed = atomic_exchange(&over_rate, 0);
    char text[TEXT_SIZE];
    if (!suppressed) return;
    snprintf(text, sizeof(text), KW_WARNING_TEXT("Suppressed %llu log line%s because of the rate limit."),
             (unsigned long long)suppressed, suppressed == 1 ? "" : "s");
    emit(&(struct line){.level = KW_LOG_WARNING, .text = text}, false);
}

/* Applies the rate limit. Debug and verbose lines are exempt, because they are enabled on purpose. */
static bool within_rate(enum kw_log_level level) {
    unsigned limit = atomic_load(&rate_limit);
    if (limit == 0 || level < KW_LOG_NOTICE) return true;
    uint64_t second = kw_clock_ms() / 1000;
    if (atomic_exchange(&rates[level].second, second) != second) atomic_store(&rates[level].lines, 0);
    return atomic_fetch_add(&rates[level].lines, 1) < limit;
}

KW_PRINTF(3, 0) static void write_line(const char *subject, enum kw_log_level level, const char *fmt, va_list args) {
    char raw[TEXT_SIZE], text[TEXT_SIZE], about[SUBJECT_SIZE];
    atomic_fetch_add(&warnings, level == KW_LOG_WARNING);
    if (!within_rate(level)) {
        atomic_fetch_add(&over_rate, 1);
        atomic_fetch_add(&dropped, 1);
        return;
    }
    kw_printable_copy(about, sizeof(about), kw_arg_of(subject ? subject : ""));
    size_t len = subject ? (size_t)snprintf(raw, sizeof(raw), "%s: ", about) : 0;
    vsnprintf(raw + len, sizeof(raw) - len, fmt, args);
    kw_printable_copy(text, sizeof(text), kw_arg_of(raw)); /* a client's text must not forge a line or a field */
    report_lost();
    if (emit(&(struct line){level, subject ? about : NULL, text}, false)) return;
    atomic_store(&log_lost_errno, errno);
    atomic_fetch_add(&log_lost, 1);
    atomic_fetch_add(&dropped, 1);
}

void kw_log_about(const char *subject, enum kw_log_level level, const char *fmt, ...) {
    if (!kw_log_enabled(level)) return;
    va_list args;
    va_start(args, fmt);
    write_line(subject, level, fmt, args);
    va_end(args);
}

void kw_log_and_exit(const char *fmt, ...) {
    char raw[TEXT_SIZE], text[TEXT_SIZE];
    va_list args;
    va_start(args, fmt);
    vsnprintf(raw, sizeof(raw), fmt, args);
    va_end(args);
    kw_log(KW_LOG_WARNING, "%s", raw);

    struct stat log, errors;
    bool is_same_file = fstat(atomic_load(&log_fd), &log) == 0 && fstat(STDERR_FILENO, &errors) == 0 &&
                        log.st_dev == errors.st_dev && log.st_ino == errors.st_ino;
    kw_printable_copy(text, sizeof(text), kw_arg_of(raw));
    if (!is_same_file) fprintf(stderr, "%s\n", text);
    _exit(1);
}

void kw_log(enum kw_log_level level, const char *fmt, ...) {
    if (!kw_log_enabled(level)) return;
    va_list args;
    va_start(args, fmt);
    write_line(NULL, level, fmt, args);
    va_end(args);
}

void kw_log_limited(struct kw_log_limit *limit, enum kw_log_level level, const char *fmt, ...) {
    if (!kw_log_enabled(level)) return;
    uint64_t now = kw_clock_ms();
    uint64_t last = atomic_load(&limit->last_ms);
    if ((last != 0 && now - last < 1000) || !atomic_compare_exchange_strong(&limit->last_ms, &last, now)) {
        atomic_fetch_add(&limit->suppressed, 1);
        return;
    }
    uint64_t suppressed = atomic_exchange(&limit->suppressed, 0);
    va_list args;
    va_start(args, fmt);
    write_line(NULL, level, fmt, args);
    va_end(args);
    if (suppressed)
        kw_log(level, "Suppressed %llu similar log line%s.", (unsigned long long)suppressed,
               suppressed == 1 ? "" : "s");
}
