/*
 * Commands inside MULTI that no single node can run, because the proxy handles them or sends them to all shards (INFO,
 * CLIENT SETNAME, DBSIZE, FLUSHDB). At EXEC they run one at a time, outside the atomic step that runs the commands with
 * keys: before it if they were queued first and nothing is watched, otherwise after it. All replies are merged into one
 * array in queue order. Use only on the worker's thread.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_non_atomic;
struct kw_command;
struct kw_session;

/* Queues a copy after `queued` commands of the atomic step. Allocates `*queue` if it is NULL; the caller owns it. */
void kw_non_atomic_add(struct kw_non_atomic **queue, struct kw_session *session, unsigned queued,
                       const struct kw_arg *argv, size_t argc);
void kw_non_atomic_free(struct kw_non_atomic *queue);
size_t kw_non_atomic_bytes(const struct kw_non_atomic *queue);

/* Returns false and writes an error if adding the command to the atomic step would visibly reorder the queue. */
bool kw_non_atomic_check_order(const struct kw_non_atomic *queue, const struct kw_command *cmd, struct kw_str *error);

enum kw_non_atomic_status {
    KW_NON_ATOMIC_WAIT,       /* retry EXEC later */
    KW_NON_ATOMIC_RUN_ATOMIC, /* the caller starts the atomic step, then calls again */
    KW_NON_ATOMIC_DONE,       /* the reply has been written */
    KW_NON_ATOMIC_ABORTED,    /* the reply has been written, but the atomic step did not run */
};

enum kw_non_atomic_status kw_non_atomic_resume(struct kw_non_atomic *queue);
