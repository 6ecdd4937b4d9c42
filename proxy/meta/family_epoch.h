/*
 * The lease epoch is a number on the shards that grows whenever a key family change leaves expired proxies behind. It
 * is how a proxy that cannot reach the metadata service learns of that. See proxy/meta/family_lease.c.
 *
 * It is stored in a function library, keyway_epoch, which is replicated but never evicted or removed by FLUSHALL. A
 * shard without the library has epoch 0. Call on the main thread.
 */
#ifndef KW_PROXY_META_FAMILY_EPOCH_H
#define KW_PROXY_META_FAMILY_EPOCH_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

struct kw_epoch_round;
struct kw_limits;
struct kw_topology;

struct kw_epoch_result {
    unsigned shards, replied, succeeded; /* `replied` includes errors */
    unsigned denied;                     /* shards on which the command is forbidden or disabled */
    uint64_t epoch;                      /* the highest that any shard reported */
    char error[400];                     /* one of the failures, or "" */
};

/* `result` is borrowed for the call. The round has already been freed. */
typedef void kw_epoch_done_fn(void *ctx, const struct kw_epoch_result *result);

/*
 * Reads the epoch from every primary. With `advance`, and if all of them replied, then stores a higher one on each.
 * `done` runs once, within a few seconds and never inline. Returns NULL, without calling it, if `topology` is NULL or
 * has no shards. `limits` has the credentials, and is borrowed until the round ends.
 */
struct kw_epoch_round *kw_epoch_start(uv_loop_t *loop, const struct kw_topology *topology,
                                      const struct kw_limits *limits, bool advance, kw_epoch_done_fn *done, void *ctx);

/* Frees a running round without calling `done`. Accepts NULL. */
void kw_epoch_cancel(struct kw_epoch_round *round);

#endif
