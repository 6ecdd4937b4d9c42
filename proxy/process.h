/* The main thread: settings, workers, listeners, discovery and signals. Workers see only its struct kw_server. */
#pragma once

#include "base/config/config.h"
#include "proxy/settings/settings.h"

struct kw_takeover;

/*
 * Runs until SIGTERM, SIGINT or a hot restart, and waits for the workers. Returns the exit code. Borrows its arguments.
 * `takeover` is NULL unless this process replaces another.
 */
int kw_proxy_process_run(struct kw_config *cfg, struct kw_settings *settings, struct kw_takeover *takeover);

/* Runs the startup checks that need neither the ports nor other servers. Returns false after printing an error. */
bool kw_proxy_process_check(const struct kw_config *cfg, const struct kw_settings *settings);
