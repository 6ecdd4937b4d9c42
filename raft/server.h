/*
 * The process keyway-meta: one loop that runs the replica, the API for clients
 * and the observer of the Redis nodes; signals, pidfile, shutdown.
 */
#ifndef KW_RAFT_SERVER_H
#define KW_RAFT_SERVER_H

#include "base/config/config.h"

struct kw_meta_settings;

/* Exit codes. */
enum { KW_META_EXIT_CONFIG = 1, KW_META_EXIT_FOLDER = 2, KW_META_EXIT_DISK = 70 };

/* Runs until SIGTERM, SIGINT or SHUTDOWN; answers the exit code. Both are borrowed. */
int kw_meta_server_run(struct kw_config *cfg, struct kw_meta_settings *settings);

/* The NULL-terminated feature list for kw_api_open(). */
extern const struct kw_api_feature *const kw_meta_features[];

#endif
