/*
 * The workloads of bench_meta. Each opens its connections, runs to completion, and prints one line of JSON. Any failure
 * exits the process.
 */
#pragma once

#include "bench/load/histogram.h"
#include "bench/load_meta/options.h"

/* Runs put, get or ping in a closed loop, or in an open loop with --rate. */
void meta_work_load(const struct meta_options *options, int epoll);
/* Acquires and releases one private lock per client in a loop. Each pair counts as one request. */
void meta_work_lock(const struct meta_options *options, int epoll);
/* Kills a node, then sends writes or lock requests to the other nodes until one succeeds. */
void meta_work_failover(const struct meta_options *options, int epoll);
/* Changes the slot map and waits until every watcher has received it. */
void meta_work_push(const struct meta_options *options, int epoll);

/* Opens `count` connections, round-robin across the targets. Free them with meta_links_close(). */
struct meta_link *meta_links_open(const struct meta_options *options, const struct meta_callbacks *callbacks, void *ctx,
                                  const struct kw_seed *targets, int target_count, uint64_t count, int epoll);
void meta_links_close(struct meta_link *links, uint64_t count);

/* Appends percentiles to a nonempty JSON object: ,"NAMEp50_us":1.0 ... */
void meta_latency_append(struct kw_str *line, const char *name, const struct load_histogram *latency);
