/* What both daemons do as a service: informational options, log setup, signals and the PID file. */
#include "base/daemon/daemon.h"

#include <errno.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "base/log.h"
#include "base/tls/tls.h"
#include "base/version.h"

enum { LOG_LINES_PER_S = 1000 };

bool kw_daemon_print_page(const char *option, const char *program, const char *usage, const struct kw_config *cfg) {
    if (strcmp(option, "--version") == 0 || strcmp(option, "-v") == 0) {
        printf("%s %s\n", program, kw_version);
    } else if (strcmp(option, "--help") == 0 || strcmp(option, "-h") == 0) {
        fputs(usage, stdout);
        kw_config_help_print(cfg, stdout);
    } else {
        return false;
    }
    return true;
}

bool kw_daemon_take_check_option(int *argc, char **argv) {
    for (int i = 1; i < *argc; i++) {
        if (strcmp(argv[i], "--check-config") != 0) continue;
        for (--*argc; i <= *argc; i++) argv[i] = argv[i + 1];
        return true;
    }
    return false;
}

/* Sets errno on failure. */
static bool can_append(const char *path) {
    char directory[PATH_MAX];
    struct stat info;
    if (stat(path, &info) == 0 && S_ISDIR(info.st_mode)) {
        errno = EISDIR;
        return false;
    }
    if (access(path, W_OK) == 0) return true;
    if (errno != ENOENT) return false;
    snprintf(directory, sizeof(directory), "%s", path);
    return access(dirname(directory), W_OK | X_OK) == 0;
}

bool kw_daemon_finish_check(const char *program, const struct kw_daemon_settings *settings) {
    if (settings->logfile[0] && !can_append(settings->logfile)) {
        fprintf(stderr, "%s: Cannot open log file %s: %s.\n", program, settings->logfile, strerror(errno));
        return false;
    }
    puts("The configuration is valid.");
    return true;
}

void kw_daemon_configure_log(const struct kw_daemon_settings *settings) {
    kw_log_set_level((enum kw_log_level)settings->loglevel);
    kw_log_set_format((enum kw_log_format)settings->log_format);
    kw_log_set_rate(LOG_LINES_PER_S);
}

int kw_daemon_open_log(const struct kw_daemon_settings *settings) {
    int err = kw_log_open(settings->logfile, (enum kw_log_level)settings->loglevel);
    if (!err) kw_daemon_configure_log(settings);
    return err;
}

static void on_signal(uv_signal_t *handle, int signum) {
    struct kw_daemon_signals *signals = handle->data;
    if (signum == SIGHUP) {
        kw_log_reopen();
        kw_config_runtime_reload(signals->cfg);
        kw_tls_reload();
    } else {
        signals->stop(signals->ctx, signum == SIGINT ? "SIGINT" : "SIGTERM");
    }
}

void kw_daemon_signals_start(struct kw_daemon_signals *signals, uv_loop_t *loop) {
    KW_ASSERT(signals->cfg && signals->stop);
    static const int numbers[KW_ARRAY_LEN(signals->handles)] = {SIGTERM, SIGINT, SIGHUP};
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        uv_signal_init(loop, &signals->handles[i]);
        signals->handles[i].data = signals;
        uv_signal_start(&signals->handles[i], on_signal, numbers[i]);
    }
}

void kw_daemon_signals_close(struct kw_daemon_signals *signals) {
    for (size_t i = 0; i < KW_ARRAY_LEN(signals->handles); i++) uv_close((uv_handle_t *)&signals->handles[i], NULL);
}

void kw_daemon_write_pidfile(const char *path) {
    if (!path[0]) return;
    FILE *file = fopen(path, "we");
    int failure = file ? 0 : errno;
    if (file && fprintf(file, "%d\n", (int)getpid()) < 0) failure = errno;
    if (file && fclose(file) != 0) failure = errno;
    if (!failure) return;
    kw_log(KW_LOG_WARNING,
           "Cannot write PID file %s: %s. The process keeps running, but tools that read this file will not find it. "
           "Check 'pidfile' and the permissions of its directory.",
           path, strerror(failure));
}

void kw_daemon_remove_pidfile(const char *path) {
    char text[32];
    if (kw_file_read_text(AT_FDCWD, path, text, sizeof(text)) > 0 && strtol(text, NULL, 10) == getpid()) unlink(path);
}
