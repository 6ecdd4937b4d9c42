/*
 * The slow log: one ring buffer per worker of the requests that exceeded slowlog-log-slower-than. An entry has the
 * total time and its parts. The rest was spent in the proxy, waiting for redirects, a failover or earlier requests.
 *
 * A stalled node makes many requests slow at once, so entries are stored raw and formatted only when they are read.
 */
#pragma once

#include "base/arg.h"
#include "base/net/address.h"
#include "base/str.h"
#include "lua/client_scripts/shebang.h"
#include "proxy/core/executions.h"

struct kw_command;
struct kw_pipeline;
struct kw_slowlog;

/* The parts of a request's time, which do not overlap. */
struct kw_slowlog_times {
    uint64_t node_us; /* waiting and running on nodes, including one round trip */
    uint64_t lock_us; /* taking locks, and waiting for other transactions to release theirs */
    uint64_t hop_us;  /* the other round trips of a cross-slot transaction, and its waits for replicas */
};

struct kw_slowlog_entry {
    uint64_t id;
    uint64_t wall_s;
    uint64_t total_us;
    struct kw_slowlog_times times;
    struct kw_execution_id execution;
    uint64_t client_id; /* 0: the client had disconnected */
    size_t argc;
    struct kw_str packed; /* owned; the client's name and the arguments, packed by slowlog.c */
    union kw_address address;
    char script[KW_SCRIPT_TITLE_SIZE]; /* the name of its script or function, or else the digest; may be empty */
};

struct kw_slowlog *kw_slowlog_new(void);
void kw_slowlog_free(struct kw_slowlog *log);
/* Records a completed request if it was slow. */
void kw_slowlog_observe(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us);
/* Does the same for a cross-slot transaction, whose scheduler has measured the parts. */
void kw_slowlog_observe_txn(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us,
                            const struct kw_slowlog_times *times);
/* Does the same for a command that the proxy handled without a request. */
void kw_slowlog_observe_call(const struct kw_pipeline *pipeline, const struct kw_command *cmd,
                             const struct kw_arg *argv, size_t argc, uint64_t total_us, bool failed);
/*
 * Copies the arguments to the request that a deferred or broadcast command has just added, if any. `previous` is the
 * former tail of the pipeline.
 */
void kw_slowlog_attach_call(struct kw_pipeline *pipeline, const struct kw_request *previous, const struct kw_arg *argv,
                            size_t argc);
/* Removes all entries and frees their memory. */
void kw_slowlog_clear(struct kw_slowlog *log);

/* Writes the arguments as an array, truncated as in Redis. */
void kw_slowlog_entry_print_args(struct kw_str *out, const struct kw_slowlog_entry *entry);
/* Writes the client's address and name. Both are empty if it had disconnected. */
void kw_slowlog_entry_print_client(struct kw_str *out, const struct kw_slowlog_entry *entry);
/* Writes the entry as a map, for KEYWAY SLOWLOG. */
void kw_slowlog_entry_print_named(struct kw_str *out, int resp, struct kw_executions *executions,
                                  const struct kw_slowlog_entry *entry);
void kw_slowlog_entry_deinit(struct kw_slowlog_entry *entry);

/* Entries of several workers, newest first. An empty list is all zeros. */
struct kw_slowlog_list {
    struct kw_slowlog_entry *entries; /* owned */
    size_t count;
};

/* Merges in copies of a log's entries and keeps the newest `limit`. Call it on the thread that owns the log. */
void kw_slowlog_list_add(struct kw_slowlog_list *list, const struct kw_slowlog *log, size_t limit);
void kw_slowlog_list_deinit(struct kw_slowlog_list *list);
