/*
 * The slow log: requests that took longer than slowlog-log-slower-than. An
 * entry has the time at the node and the total. The rest was spent in the
 * proxy: waiting for redirects, a failover, other parts, earlier replies. One
 * ring a worker.
 *
 * When a node stalls, many requests are slow at once. So an entry is recorded
 * as bare facts, and only reading the log makes text of them.
 */
#ifndef KW_PROXY_CORE_SLOWLOG_H
#define KW_PROXY_CORE_SLOWLOG_H

#include <netinet/in.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_command;
struct kw_pipeline;
struct kw_worker;
struct kw_request;
struct kw_slowlog;

union kw_slow_address {
    struct sockaddr any; /* AF_UNSPEC: not known */
    struct sockaddr_in in;
    struct sockaddr_in6 in6;
};

struct kw_slow_entry {
    uint64_t id;
    uint64_t wall_s;
    uint64_t total_us;
    uint64_t node_us;
    uint64_t client_id; /* 0: the client had left */
    size_t argc;
    struct kw_str words; /* own; the client's name and the arguments that are shown, in slowlog.c's own form */
    union kw_slow_address address;
};

struct kw_slowlog *kw_slowlog_new(void);
void kw_slowlog_free(struct kw_slowlog *log);
/* To be called for each completed request: records it if it was slow. */
void kw_slowlog_consider(struct kw_worker *worker, const struct kw_request *req, uint64_t total_us);
/* Likewise for a command that the proxy has answered without a request. */
void kw_slowlog_consider_call(const struct kw_pipeline *pipeline, const struct kw_command *cmd,
                              const struct kw_arg *argv, size_t argc, uint64_t total_us, bool failed);
/*
 * Call after starting a command that the proxy answers later or sends to all shards. Copies the arguments to its
 * request, if it has added one after `previous`, the former tail of the pipeline.
 */
void kw_slowlog_attach_call(struct kw_pipeline *pipeline, const struct kw_request *previous, const struct kw_arg *argv,
                            size_t argc);
/* Removes all entries and frees their memory. */
void kw_slowlog_clear(struct kw_slowlog *log);
size_t kw_slowlog_length(const struct kw_slowlog *log);
/* Copies the newest `max` entries into `out`, newest first; returns how many. The caller deinits each. */
size_t kw_slowlog_copy(const struct kw_slowlog *log, struct kw_slow_entry *out, size_t max);

/* The arguments as an array, shortened as in Redis. */
void kw_slow_entry_print_args(struct kw_str *out, const struct kw_slow_entry *entry);
/* Two strings: the client's address and its name, both empty when it had left. */
void kw_slow_entry_print_client(struct kw_str *out, const struct kw_slow_entry *entry);
/* The whole entry as a map, as KEYWAY SLOWLOG has it. */
void kw_slow_entry_print_named(struct kw_str *out, int resp, const struct kw_slow_entry *entry);
void kw_slow_entry_deinit(struct kw_slow_entry *entry);

/* Entries of several workers, newest first. An empty list is all zeros. */
struct kw_slow_list {
    struct kw_slow_entry *entries; /* own */
    size_t count;
};

/* Adds copies of a log's entries, and keeps the newest `most` of all. On the thread that owns the log. */
void kw_slow_list_add(struct kw_slow_list *list, const struct kw_slowlog *log, size_t most);
void kw_slow_list_deinit(struct kw_slow_list *list);

#endif
