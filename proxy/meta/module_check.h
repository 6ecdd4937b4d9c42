/* Stops a proxy at its start if a primary's module cannot serve it, and waiting would do harm. Main thread only. */
#pragma once

#include <uv.h>

struct kw_primaries;
struct kw_settings;
struct kw_topology;

struct kw_module_check {
    bool refuses_missing;       /* the configuration has a number for 'durable', and only the module counts replicas */
    bool refuses_older;         /* in a hot restart, whose old process can go on using that module */
    struct kw_primaries *round; /* owned; set while the check runs */
    void (*done)(void *ctx);
    void *ctx;
};

/*
 * Queries all primaries, and skips those that do not reply. Exits with status 1, or calls `done` later. Does nothing
 * if there is nothing to refuse, or after the first check.
 */
void kw_module_check_start(struct kw_module_check *check, uv_loop_t *loop, const struct kw_topology *topology,
                           const struct kw_settings *settings);

/* Cancels the check if it is running. */
void kw_module_check_deinit(struct kw_module_check *check);
