/* Writes the requests that the module's KW.STEP commands get. */
#pragma once

#include "cluster/txn/state/types.h"

struct kw_txn_step;

/* Creates the steps of the current phase in txn->unsent. There may be none. */
void kw_txn_step_plan_phase(struct kw_txn *txn);

/* A step that runs no client command. It goes to the shard of its first key. */
struct kw_txn_step_spec {
    const char *name;
    struct kw_arg keys[2];            /* the second can be without data */
    const struct kw_txn_key *missing; /* the node refuses the step if this key exists; or NULL */
    bool is_read_only;                /* otherwise, it waits for the replicas */
};

/* Adds such a step to txn->unsent. The caller appends its other arguments. */
struct kw_txn_step *kw_txn_step_add(struct kw_txn *txn, const struct kw_txn_step_spec *spec);

/* Creates the steps that release the locks that it is known to hold, in any phase. */
void kw_txn_step_plan_release(struct kw_txn *txn);

/* Returns a new step that renews the heartbeat. */
struct kw_txn_step *kw_txn_step_new_renewal(struct kw_txn *txn);

void kw_txn_step_free(struct kw_txn_step *step);

/* ---- Requests without a coordinator */

/* Describes a script that a node runs without a coordinator, unless it turns out to need another shard. */
struct kw_txn_forwarded {
    const char *name; /* see struct kw_txn_options */
    const char *sha1;
    unsigned slot;
    int resp;
    long long max_bytes;
    bool read_only, can_lock, needs_memory;
    bool in_database_0;
    bool is_confined; /* if it cannot finish on its node, it fails instead of asking for a coordinator */
};

/* Appends the two bulk strings that the hop script with this script embedded gets in front of the client's call. */
void kw_txn_step_append_forwarded(struct kw_str *out, const struct kw_txn_forwarded *script);

/* Returns the name in the first of those strings, borrowed. */
struct kw_arg kw_txn_step_forwarded_name(struct kw_arg request);

/* Appends the name of the slot's lock hash. */
void kw_txn_step_append_lock_hash(struct kw_str *out, unsigned slot);

/* Returns the request of a step that samples the locks in `slots`, or visits all of a node's. The caller frees it. */
struct kw_str kw_txn_step_node_request(const char *step, const char *id, const uint16_t *slots, size_t count);
