/*
 * Changes the key families, and moves the keys whose stored name changes while clients keep running. The nodes enforce
 * each phase (module/families/families.c), so no proxy has to agree. docs/internals/families.md has the safety
 * argument.
 *
 * A mover exists only on the leader. It also keeps the nodes' copy of the families current. Loop thread only.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_api;
struct kw_families;
struct kw_family_mover;
struct kw_meta_state;
struct kw_probe;

enum kw_family_status {
    KW_FAMILY_CHANGED,
    KW_FAMILY_BUSY,      /* the same change may succeed later */
    KW_FAMILY_TOO_LARGE, /* the keys would pause for too long, or do not fit */
    KW_FAMILY_FAILED,
};

struct kw_family_outcome {
    enum kw_family_status status;
    bool in_doubt;     /* with KW_FAMILY_BUSY: the next leader may complete the change */
    bool needs_force;  /* a request without a pause limit would not fail for this reason */
    uint64_t keys;     /* that have moved */
    const char *error; /* a clause without a period, or NULL on success */
};

/* `outcome` is borrowed for the call. */
typedef void kw_family_done_fn(void *ctx, const struct kw_family_outcome *outcome);

struct kw_family_request {
    /*
     * Runs when it is the request's turn. Returns the list (owned) that follows `from`, and appends a sentence that
     * describes the change to `text`. Otherwise, returns NULL and appends the error.
     */
    struct kw_families *(*edit)(void *ctx, const struct kw_families *from, struct kw_str *text);
    kw_family_done_fn *done;
    void *ctx;
    /*
     * For the last changes, and for keys that cannot be copied while they are in use. 0 forces the change, also if it
     * replaces a key or makes one inaccessible.
     */
    uint64_t max_pause_ms;
    uint64_t min_shard_bytes;    /* that at least one shard must give up */
    unsigned max_memory_percent; /* of the maxmemory of a shard that gains keys; 0 for the default */
};

/* Resumes the recorded change, if there is one. `api` is borrowed until the mover is closed. */
struct kw_family_mover *kw_family_mover_new(struct kw_api *api);
/* Fails the pending requests. The memory is freed from the loop. */
void kw_family_mover_close(struct kw_family_mover *mover);

/* Queues a change. Its `done` runs exactly once, and never inline. */
void kw_family_mover_request(struct kw_family_mover *mover, const struct kw_family_request *request);
/* Abandons all changes, and deletes their copies. Returns false if none is running, or if it is too late. */
bool kw_family_mover_cancel(struct kw_family_mover *mover);
/* Returns why the running move is stalled, or NULL. Valid for this loop iteration. `mover` may be NULL. */
const char *kw_family_mover_alarm(const struct kw_family_mover *mover);
/* Returns true if the running move has waited for a node for several seconds. `mover` may be NULL. */
bool kw_family_mover_is_waiting(const struct kw_family_mover *mover);

/* Returns the families (owned), or NULL if a newer version wrote them. */
struct kw_families *kw_family_mover_record_parse(struct kw_arg lines);

/* Returns true if a node must not receive slots yet, because keys are moving or it lacks the current families. */
bool kw_family_mover_record_delays_slots(const struct kw_meta_state *state, const struct kw_probe *target);
