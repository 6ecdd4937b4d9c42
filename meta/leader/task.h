/*
 * Shared by the leader's tasks: a timer that runs the next step, writes to the Raft log, and a
 * reference count that keeps the owner alive until its last callback has run. Loop thread.
 */
#pragma once

#include <uv.h>

#include "meta/state/state.h"
#include "raft/node.h"

struct kw_task {
    uv_timer_t timer; /* its data is the owner */
    uv_timer_cb run;
    void (*destroy)(void *owner);
    struct kw_raft_node *raft_node; /* borrowed */
    unsigned refs;                  /* one for the timer, and one for each outstanding callback */
    bool closing;
};

/* `destroy` frees the owner, which embeds the task, after kw_task_close() and the last kw_task_unref(). */
void kw_task_init(struct kw_task *task, uv_loop_t *loop, struct kw_raft_node *raft_node, uv_timer_cb run,
                  void (*destroy)(void *owner), void *owner);

/* Calls `run` within `ms`. Does nothing once the task is closing. */
void kw_task_schedule(struct kw_task *task, uint64_t ms);

/*
 * Submits `record`. Unless `map` is NULL, it atomically replaces the map of version `map_version` too. Returns as
 * kw_raft_node_requests_submit() does. On success, the task holds a reference that `done` must release.
 */
int kw_task_submit(struct kw_task *task, const struct kw_meta_record *record, const struct kw_map *map,
                   uint64_t map_version, kw_raft_node_done *done, void *ctx);

/* Releases a reference, which may destroy the owner. `ctx` is the task. */
void kw_task_unref(void *ctx);

/* Stops the timer. The owner is destroyed later, from the loop. */
void kw_task_close(struct kw_task *task);
