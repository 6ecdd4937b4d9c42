/*
 * Watches the scripts and functions that this proxy has in flight. A long one blocks its link, may be killed by
 * `script-kill-after`, and may make commands without keys fail with BUSY. Worker thread only, unless noted.
 *
 * A script's time is measured on the proxy, so it includes the round trip and any wait on the node.
 */
#pragma once

#include "proxy/core/request.h"

struct kw_server;

/* A script is overdue after `busy-reply-threshold`, but only if the user has changed that setting. */
enum kw_long_script {
    KW_LONG_OVERDUE_SCRIPT = 1 << 0,
    KW_LONG_OVERDUE_FUNCTION = 1 << 1,
    KW_LONG_OVERDUE = KW_LONG_OVERDUE_SCRIPT | KW_LONG_OVERDUE_FUNCTION, /* raises KW_ALERT_BUSY */
    KW_LONG_FUNCTION_AS_SCRIPT = 1 << 2,                                 /* the node stops it only on SCRIPT KILL */
};

/* Updates link->held, and kills the link's script if it exceeds `script-kill-after`. Call it on every tick. */
void kw_long_scripts_check_link(struct kw_link *link, uint64_t now_us);

/* Updates worker->scripts.long_scripts. Call it on every tick, and before replies are sent while that is not 0. */
void kw_long_scripts_publish(struct kw_worker *worker);

/* Returns the flags of all workers. Thread-safe. */
unsigned kw_long_scripts_get(const struct kw_server *server);
