/*
 * The process: settings, workers, listeners, discovery, signals. It runs on the
 * main thread's loop. Workers see only its struct kw_server (core/server.h).
 */
#ifndef KW_PROXY_PROCESS_H
#define KW_PROXY_PROCESS_H

#include "base/config/config.h"
#include "proxy/settings.h"

/*
 * Runs until SIGTERM or SIGINT, and then until the workers have ended. Returns the process's exit code. `cfg` and
 * `settings` are borrowed.
 */
int kw_process_run(struct kw_config *cfg, struct kw_settings *settings);

#endif
