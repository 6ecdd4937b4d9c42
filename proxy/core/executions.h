/*
 * The slow commands that the nodes have run in the last minute.
 *
 * A proxy cannot tell a slow command from one that waited behind it, and a node does not know the ACL user or a
 * script's name. So the workers note who sent each kind of slow request, the main thread reads the slow logs of the
 * affected nodes (admin/node_slowlogs.h), and this file joins the two. Requests that are not slow cost nothing, and no
 * values are kept. Thread-safe unless noted.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_executions;
struct kw_request;
struct kw_worker;

enum { KW_EXECUTION_MIN_US = 5000, KW_EXECUTION_ARGS = 31, KW_EXECUTION_ARG_BYTES = 128 };

/* Hashes that identify a request in the nodes' slow logs. Each is 0 if it is unknown. */
struct kw_execution_id {
    uint64_t operation, key;
    uint64_t node; /* only for a single command on a single node */
};

struct kw_executions *kw_executions_new(unsigned worker_count);
void kw_executions_free(struct kw_executions *all);
void kw_executions_reset(struct kw_executions *all);

/* Returns the position of a command's first key, or 0. The last arguments may be missing. */
size_t kw_executions_first_key(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Notes the sender of a slow request, and marks its slots. Runs on the worker's thread. */
struct kw_execution_id kw_executions_note(struct kw_worker *worker, const struct kw_request *req);
/* Calls `fn` for each marked slot, and clears the marks. KW_SLOT_COUNT stands for all slots. */
void kw_executions_take_slots(struct kw_executions *all, void (*fn)(void *ctx, unsigned slot), void *ctx);
/*
 * Adds an entry of a node's slow log. Each argument has its full length, but only KW_EXECUTION_ARG_BYTES of its data.
 * `is_nested` means that a script or a module has called the command.
 */
void kw_executions_add(struct kw_executions *all, const char *node, uint64_t wall_s, uint64_t us,
                       const struct kw_arg *argv, size_t argc, bool is_nested);

/* Looks for missing senders again, because a log entry can arrive before its request has completed. */
void kw_executions_recheck(struct kw_executions *all);

/*
 * Returns how long a request that ended at `wall_s` ran on its node, or 0 if no node has logged it. If it has spent
 * most of its time waiting for another command instead, appends that command's description to `blocker`.
 */
uint64_t kw_executions_explain(struct kw_executions *all, const struct kw_execution_id *id, uint64_t wall_s,
                               uint64_t total_us, struct kw_str *blocker);
/* Returns the total time of the script with this digest or function name, and counts its calls of 100 ms or more. */
uint64_t kw_executions_of_script(struct kw_executions *all, const char *name, uint64_t *slow_calls);
/* Writes the reply to KEYWAY CULPRITS. */
void kw_executions_print(struct kw_executions *all, size_t limit, int resp, struct kw_str *out);
/* Writes the same without Keyway's own commands, for the status page. */
void kw_executions_print_clients(struct kw_executions *all, size_t limit, int resp, struct kw_str *out);
/* If a command keeps blocking a node, appends a warning and returns its priority among such warnings. Otherwise returns
 * 0. */
unsigned kw_executions_warning(struct kw_executions *all, struct kw_str *out);
