/* The replies that a hop knows without the key's shard. Main thread only. */
#pragma once

#include "module/txn/point_commands.h"
#include "module/txn/steps_internal.h"

/* The read that determines a call's reply. Its ID in the journal is its kind, followed by its frame. */
typedef struct {
    kw_text id;                      /* empty if there is no such read, as for SRANDMEMBER or XADD */
    kw_text member;                  /* without bytes unless `command` has one */
    const kw_point_command *command; /* of the call, or NULL */
} kw_probe;

/* The result is valid for the current call. */
kw_probe kw_prediction_probe(kw_hop *h, const kw_call *call);
/* Returns the read's arguments, in `scratch`. */
kw_list kw_prediction_probe_argv(kw_hop *h, const kw_probe *probe);
/* Returns the same probe with other arguments, in `scratch`. */
kw_probe kw_prediction_vary_probe(kw_hop *h, const kw_probe *model, kw_list argv);

/* Runs a probe on a key that the hop has acquired, and journals its reply. Returns the number of bytes added. */
size_t kw_prediction_prefetch(kw_hop *h, const kw_probe *probe, kw_list argv);
/* Returns the reply that an earlier hop has prefetched, or NULL if there is none or a write may have changed it. */
const kw_entry *kw_prediction_find_prefetched(kw_hop *h, const kw_probe *probe, const kw_key *key);

/*
 * Must see every call, including those that the journal has. Returns true, and sets `*reply`, if it has handled the
 * call. A write has then either run or been deferred.
 */
bool kw_prediction_intercept(kw_hop *h, const kw_call *call, const kw_probe *probe, kw_text *reply);
