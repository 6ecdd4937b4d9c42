/*
 * The keyway-meta process: one event loop that runs the Raft node, the client API and the leader's tasks, and handles
 * signals and shutdown.
 */
#pragma once

#include "base/config/config.h"

struct kw_meta_settings;

/* Exit codes. */
enum { KW_META_EXIT_CONFIG = 1, KW_META_EXIT_DATA_DIR = 2, KW_META_EXIT_DISK = 70 };

/* Runs until SIGTERM, SIGINT or SHUTDOWN, and returns the exit code. The arguments are borrowed. */
int kw_meta_server_run(struct kw_config *cfg, struct kw_meta_settings *settings);

/* Runs the startup checks that need neither the ports nor the data directory. Returns false after printing an error. */
bool kw_meta_server_check(struct kw_config *cfg, struct kw_meta_settings *settings);

/* The NULL-terminated feature list for kw_api_open(). */
extern const struct kw_api_feature *const kw_meta_features[];
