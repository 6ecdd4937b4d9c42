/* The replies that a hop knows without the key's shard. Main thread only. */
#pragma once

#include "module/txn/hop/hop.h"
#include "module/txn/hop/point_command.h"

/* The read that determines a call's reply. Its ID in the journal is its kind, followed by its frame. */
struct kw_prediction_probe {
    struct kw_text id;                      /* empty if there is no such read, as for SRANDMEMBER or XADD */
    struct kw_text member;                  /* without data unless `command` has one */
    const struct kw_point_command *command; /* of the call, or NULL */
};

/* The result is valid for the current call. */
struct kw_prediction_probe kw_prediction_probe_for(struct kw_hop *h, const struct kw_journal_call *call);
/* Returns the read's arguments, in `scratch`. */
struct kw_text_list kw_prediction_probe_argv(struct kw_hop *h, const struct kw_prediction_probe *probe);
/* Returns the same probe with other arguments, in `scratch`. */
struct kw_prediction_probe kw_prediction_vary_probe(struct kw_hop *h, const struct kw_prediction_probe *model,
                                                    struct kw_text_list argv);

/* Runs a probe on a key that the hop has acquired, and journals its reply. Returns the number of bytes added. */
size_t kw_prediction_prefetch(struct kw_hop *h, const struct kw_prediction_probe *probe, struct kw_text_list argv);
/* Returns the reply that an earlier hop has prefetched, or NULL if there is none or a write may have changed it. */
const struct kw_journal_entry *kw_prediction_find_prefetched(struct kw_hop *h, const struct kw_prediction_probe *probe,
                                                             const struct kw_hop_key *key);

/*
 * Must see every call, including those that the journal has. Returns true, and sets `*reply`, if it has handled the
 * call. A write has then either run or been deferred.
 */
bool kw_prediction_intercept(struct kw_hop *h, const struct kw_journal_call *call,
                             const struct kw_prediction_probe *probe, struct kw_text *reply);
