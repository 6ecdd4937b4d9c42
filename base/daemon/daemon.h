/* Process setup shared by keyway-proxy and keyway-meta: help options, logging, signals, PID file. Main thread only. */
#pragma once

#include <uv.h>

#include "base/config/config.h"

struct kw_daemon_settings {
    int loglevel;
    int log_format;
    char *logfile, *pidfile;
};

/* Handles --version or --help. Returns false for any other option. */
bool kw_daemon_print_page(const char *option, const char *program, const char *usage, const struct kw_config *cfg);

/* Removes --check-config from main's arguments. Returns true if it was there. */
bool kw_daemon_take_check_option(int *argc, char **argv);

/*
 * Finishes --check-config after the program's own checks have passed: checks that the log file could be opened, without
 * creating it, and prints the verdict. Returns false if it could not.
 */
bool kw_daemon_finish_check(const char *program, const struct kw_daemon_settings *settings);

/* Opens and configures the log. Returns 0, or KW_EIO with errno set. */
int kw_daemon_open_log(const struct kw_daemon_settings *settings);
/* Applies the log settings that can change at run time. */
void kw_daemon_configure_log(const struct kw_daemon_settings *settings);

/* SIGHUP reopens the log, and reloads `cfg` and the certificates. SIGTERM and SIGINT call `stop`. */
struct kw_daemon_signals {
    struct kw_config *cfg; /* borrowed */
    void (*stop)(void *ctx, const char *signal_name);
    void *ctx;
    uv_signal_t handles[3];
};

/* Starts handling the signals. The caller has set all fields but `handles`. */
void kw_daemon_signals_start(struct kw_daemon_signals *signals, uv_loop_t *loop);
void kw_daemon_signals_close(struct kw_daemon_signals *signals);

/* Writes the process ID to `path`, unless that is "". A failure is only logged. */
void kw_daemon_write_pidfile(const char *path);
/* Removes the file, unless it has the ID of another process that started while this one was exiting. */
void kw_daemon_remove_pidfile(const char *path);
