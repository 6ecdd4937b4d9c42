/* The state and functions that the files in meta/migration share. migration.c has the overview. Loop thread only. */
#pragma once

#include <hiredis/hiredis.h>

#include "base/args.h"
#include "cluster/migration/plan.h"
#include "lua/scripts/embedded.h"
#include "meta/failover/failover.h"
#include "meta/history/state/history.h"
#include "meta/leader/node_command.h"
#include "meta/leader/task.h"
#include "meta/migration/migrator.h"
#include "meta/state/operations.h"
#include "raft/node.h"

#define KW_MIGRATION_NO_ROOM "a slot's keys would leave the target with less than 10% of its maxmemory free"

#define KW_MIGRATION_QUORUM_REASON "the metadata leader keeps stalling, or the other metadata nodes respond too slowly"

#define KW_MIGRATION_LOCKED_REASON                                                                                     \
    "a cross-slot operation holds a lock in one of the slots (see `keyway-cli transactions list`)"

enum { KW_MIGRATION_SETSLOT_CONNECTIONS = 32 };

typedef void kw_migration_step_fn(struct kw_migration *mig);

/* The source or target primary. */
struct kw_migration_peer {
    struct kw_migration *migration;
    char id[KW_TOPO_ID_LEN + 1];
    struct kw_control_link *link; /* owned; may be NULL */
    /* Owned; all or none are NULL. Valkey blocks each SETSLOT until its replicas have it, so these wait together. */
    struct kw_control_link *setslot_connections[KW_MIGRATION_SETSLOT_CONNECTIONS];
    char address[KW_TOPO_ADDR_SIZE]; /* of `link` */
    long long offset;                /* CONFIRM: what its replicas must have; 0 until the first attempt has read it */
    char replid[KW_RUN_ID_LEN + 1];  /* CONFIRM: the replication ID of `offset` */
    long long replicas;              /* CONFIRM: how many are connected */
    long long strangers;             /* CONFIRM: how many replication tools and removed replicas WAIT also counts */
    uint64_t lagging_ms;             /* CONFIRM: since when too few of its connected replicas keep up; or 0 */
    struct kw_str traffic;           /* owned; "<ID BYTES>" for each replica's connection, as of `listed_ms` */
    uint64_t listed_ms;
    bool is_listing;
};

/* The steps that had to be repeated since the migration last made progress. */
struct kw_migration_stall {
    uint64_t first_ms, last_ms; /* 0: none */
    bool rejected;              /* the last one failed with an error that needs an operator */
    char reason[KW_TOPO_HOST_MAX + 256];
};

/* Each slot costs a round trip in SEND. A batch of many slots takes up to this many SENDs, which share one CONFIRM. */
enum { KW_MIGRATION_BATCH_SENDS = 4 };

/* What SEND keeps between batches (batch.c). */
struct kw_migration_sending {
    unsigned next_slot;     /* earlier slots of the window have no keys left on the source */
    unsigned max_slots;     /* per SEND; 0 before the first */
    bool stops_compression; /* on the source, around each batch */
    bool target_holds;      /* proxies hold back the target's notifications until they learn the keys of this batch */
    bool shares_target;     /* no proxy did at the last batch, so other sources may send at the same time */
    bool awaits_target;     /* it needs the target to itself, and waits for the other sources' batches */
    long long ticket;       /* from ACCEPT: what the target's module expects as the database of MIGRATE, or 0 */
    long long bytes, largest_bytes; /* of the batch in flight, without slots whose keys are all small */
    /* Owned; the arguments of each SEND of that batch: for each slot, the number of keys and their names. */
    struct kw_node_command sends[KW_MIGRATION_BATCH_SENDS];
    unsigned send_count, sends_done;
    /* Owned; each key of the batch whose expiry time has yet to be corrected, and that time. */
    struct kw_node_command expiries;
    long long max_shift_ms;   /* by how much MIGRATE may have changed those times */
    struct kw_slot_set small; /* from MEASURE: slots whose keys are all at most KW_MIGRATION_KEY_BYTES */
    struct kw_slot_set batch; /* the slots of the batch in flight */
    struct kw_str unreleased; /* owned; the keys of a failed batch whose notifications are still held back */
    /* For rename_batch.c. */
    struct kw_args locked;   /* owned; the reply to LOCK */
    struct kw_str installed; /* owned; the replies to INSTALL */
    bool has_renamed;        /* this window has had such a batch */
};

/* A part that the source has sent. */
struct kw_migration_part {
    char id[48];                /* empty: none */
    bool is_ready;              /* it completes the copies */
    unsigned cost, change_cost; /* in bytes, of the new elements and of the changes */
    uint64_t source_us;
};

/* The copy of one slot's large keys (parts.c). */
struct kw_migration_parts {
    int slot;          /* -1: none */
    struct kw_str ack; /* owned; the target's latest reply, if `has_ack` */
    bool has_ack;
    bool has_failed;               /* the window's remaining keys are sent whole */
    bool lacks_memory;             /* the copies were discarded because the target was full */
    struct kw_migration_part next; /* the next step applies it, while the source reads another */
    unsigned unconfirmed;          /* parts since the last wait for the target's replicas */
    /* Of the step in progress. */
    bool is_active, reads_ahead;
    enum kw_migration_copy outcome;
    struct kw_migration_part applying;
    unsigned misses; /* how often the target did not have that part yet */
};

/* Migrates the windows of one transfer at a time. */
struct kw_migration {
    struct kw_task task;
    struct kw_migrator *migrator; /* the owner */
    struct kw_migration_options options;
    struct kw_migration_op op;         /* owned; the record with this transfer in front, or ENDED if it has none */
    bool failover;                     /* one is running, and does not wait for us */
    struct kw_migration_peer from, to; /* of the first transfer */
    struct kw_migration_progress progress;
    uint64_t phase_started_ms; /* when the record entered its current phase, `op.step` */

    /* The step in progress (step.c). */
    struct kw_migration_next step;
    bool busy;                           /* it has yet to end */
    bool step_ok;                        /* all of its replies so far were successful */
    bool step_achieved;                  /* no reply so far requires it to be repeated */
    bool step_rejected;                  /* a node has replied to it with an error */
    bool step_halted;                    /* the leader has lacked its authority, so the step sends nothing more */
    bool is_late;                        /* the latest reply was from a command that missed its deadline */
    unsigned timely_replies;             /* to native commands; only changes of this count matter */
    unsigned waiting;                    /* outstanding replies */
    kw_migration_step_fn *after_replies; /* continues the step if all of them succeed; may be NULL */
    kw_migration_step_fn *on_step_end;
    uint64_t step_started_us;

    unsigned expire_ms;      /* the time until a script's deadline; never shrinks during an operation */
    unsigned long long keys; /* migrated so far in this window */
    unsigned slot_us;        /* how long TAKE blocks the target per slot, as a moving average; 0: unknown */
    unsigned timely_slots;   /* how many slots a window can have and still close in time; 0: unknown */
    struct kw_pace pace;
    struct kw_migration_sending sending;
    struct kw_migration_parts parts;
    struct {
        unsigned long long committed, pending;
    } copied_bytes;                                /* of this window's large keys */
    char backup_key[KW_MIGRATION_BACKUP_KEY_SIZE]; /* the name of this window's backup key; "" until it is used */
    struct kw_node_command repairs;                /* owned; from BEGIN: the arguments of repair.lua */
    bool has_failed_batch;                         /* from BEGIN: a batch was interrupted */
    struct kw_slot_set next_window, skipped;       /* from MEASURE: the next window, and the slots to skip */
    unsigned measure_cursor, window_keys;          /* from MEASURE: next slot to measure; keys in the window */
    char why[KW_MIGRATION_WHY_SIZE];
    bool reconnected;                  /* a primary may have restarted since the last evaluation */
    uint64_t epoch;                    /* from SETTLE: the target's epoch */
    const char *alarm;                 /* static, `hold` or stall.reason; NULL: none */
    char hold[KW_MIGRATION_HOLD_SIZE]; /* see kw_migration_input */
    struct kw_migration_stall stall;
    struct kw_migration_peer *replying; /* the sender of the latest reply */
    bool is_leader;
};

/* Distributes the transfers of the recorded operation among its migrations (migrator.c). */
struct kw_migrator {
    struct kw_migration sources[KW_MIGRATION_SOURCES_MAX];
    struct kw_migration_op op;        /* owned; as recorded, or ENDED */
    uint64_t op_version;              /* of its record; 0: none */
    bool op_unsupported;              /* a newer version has written the record, so `op` is ENDED */
    struct kw_mark_sweep *mark_sweep; /* owned */
    unsigned open_tasks;
};

enum { KW_MIGRATION_KEY_BYTES = 1024 }; /* the pacer counts this many bytes as one key */

static inline const struct kw_meta_state *kw_migration_state(const struct kw_migration *mig) {
    return kw_raft_node_state(mig->options.raft_node);
}

static inline struct kw_map *kw_migration_map(const struct kw_migration *mig) {
    return kw_meta_state_map(kw_migration_state(mig));
}

static inline const struct kw_authority *kw_migration_authority(const struct kw_migration *mig) {
    return kw_failover_node_authority(mig->options.failover);
}

/* Returns true if a failover is replacing this primary. */
static inline bool kw_migration_is_replaced(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    return kw_operations_read_failover(kw_migration_state(mig), peer->id, &(struct kw_failover_op){0});
}

/* Returns the bytes that a node may migrate at once. */
static inline long long kw_migration_max_bytes(const struct kw_migration *mig) {
    return mig->options.settings->migration.max_block_ms * KW_MIGRATION_BYTES_PER_MS;
}

/* Returns how many keys of a slot are measured. They cannot be paged, so that takes one call. */
static inline long long kw_migration_max_measured(const struct kw_migration *mig) {
    return mig->options.settings->migration.max_block_ms * 500;
}

static inline const struct kw_probe *kw_migration_probe(const struct kw_migration *mig,
                                                        const struct kw_migration_peer *peer) {
    return kw_failover_node_probe(mig->options.failover, peer->id);
}

static inline bool kw_migration_is_valkey(const struct kw_migration *mig, const struct kw_migration_peer *peer) {
    const struct kw_probe *probe = kw_migration_probe(mig, peer);
    return probe && probe->info.valkey[0];
}

/* Checks memory in advance, because a replica enforces maxmemory only after promotion, and then evicts keys. */
static inline bool kw_migration_is_full(const struct kw_node_info *info) {
    return info->maxmemory && info->used_memory > info->maxmemory / 10 * 9;
}

/* Returns for how long steps have been repeated without progress, or 0. */
static inline uint64_t kw_migration_stalled_ms(const struct kw_migration *mig) {
    return mig->stall.first_ms ? mig->stall.last_ms - mig->stall.first_ms : 0;
}

/* ---- migration.c */

void kw_migration_init(struct kw_migration *mig, uv_loop_t *loop, struct kw_migrator *migrator,
                       const struct kw_migration_options *options);
/* Loads the migrator's record. `transfer` is the index of the one to work on, or -1 for none. */
void kw_migration_load(struct kw_migration *mig, int transfer);
/* Notes the role and any failover, and schedules an evaluation. */
void kw_migration_refresh(struct kw_migration *mig, bool is_leader);
/* The last source to finish its reply handlers frees the migrator. */
void kw_migration_stop(struct kw_migration *mig);

/* Finishes the current step and schedules the next evaluation after `pause_ms`. */
void kw_migration_finish_step(struct kw_migration *mig, unsigned pause_ms);
/* Discards the progress. The window restarts once the commands in flight have expired. */
void kw_migration_reset_progress(struct kw_migration *mig);

/* ---- dispatch.c */

/* Sends the commands of `mig->step`. After all replies, records the progress and schedules the next evaluation. */
void kw_migration_dispatch_step(struct kw_migration *mig);

/* ---- step.c */

/* Calls `send`, and then `on_end` after the last reply, which may be at once. A shutdown omits `on_end`. */
void kw_migration_step_run(struct kw_migration *mig, kw_migration_step_fn *send, kw_migration_step_fn *on_end);
/* Makes the step wait for a query on another connection. Its handler must end with kw_migration_step_reply_done(). */
void kw_migration_step_expect_reply(struct kw_migration *mig);
/* Counts a reply, and fails the step unless `ok` is set. During a shutdown, this may free `mig`. */
void kw_migration_step_reply_done(struct kw_migration *mig, bool ok);

/* Handles a reply, which is NULL if the connection was lost. Returns false to fail the step. */
typedef bool kw_migration_reply_fn(struct kw_migration *mig, const redisReply *reply);

/*
 * Starts an EVAL with a script of lua/scripts/migration/ and its deadline, which `extra_ms` postpones. The caller
 * appends the other arguments.
 */
struct kw_node_command kw_migration_step_script(struct kw_migration *mig, struct kw_migration_peer *peer,
                                                const char *script, unsigned extra_ms);
/* Starts a script call whose first argument is the name of the backup key. */
struct kw_node_command kw_migration_step_backup_script(struct kw_migration *mig, struct kw_migration_peer *peer,
                                                       const char *script);
void kw_migration_step_append_slots(struct kw_node_command *call, const struct kw_slot_set *slots);
/* Sends a command as part of the step. */
void kw_migration_step_send(struct kw_migration *mig, struct kw_migration_peer *peer, struct kw_node_command *call,
                            kw_migration_reply_fn *fn);
/* The same with a deadline, for a change that is not a script. Later commands can overtake it if it is late. */
void kw_migration_step_send_native(struct kw_migration *mig, struct kw_migration_peer *peer,
                                   struct kw_node_command *call, kw_migration_reply_fn *fn);
/* Sends a short command. Single spaces separate its arguments, which must not contain any. */
void kw_migration_step_command(struct kw_migration *mig, struct kw_migration_peer *peer, kw_migration_reply_fn *fn,
                               const char *format, ...) KW_PRINTF(4, 5);
/* As kw_migration_step_send(), but after ASKING, for a script on the target that uses keys of the window. */
void kw_migration_step_send_asking(struct kw_migration *mig, struct kw_node_command *call, kw_migration_reply_fn *fn);
/* Returns false if the reply is missing or an error, and records the error. */
kw_migration_reply_fn kw_migration_step_check_reply;
/* These two also require a hiredis reply type, or an array of `count` elements. */
bool kw_migration_step_check_type(struct kw_migration *mig, const redisReply *reply, int type);
bool kw_migration_step_check_fields(struct kw_migration *mig, const redisReply *reply, size_t count);
/* Returns false only if the reply is missing. */
kw_migration_reply_fn kw_migration_step_ignore_error;
/* Returns true if a reply handler may send another command to this node. */
bool kw_migration_step_can_continue(const struct kw_migration *mig, const struct kw_migration_peer *peer);
bool kw_migration_step_can_continue_both(const struct kw_migration *mig);
/* As kw_migration_step_can_continue(), but also fails the step if it returns false. */
bool kw_migration_step_require_peer(struct kw_migration *mig, const struct kw_migration_peer *peer);
/* Doubles `expire_ms`, up to KW_MIGRATION_EXPIRE_MAX_MS. */
void kw_migration_step_extend_deadlines(struct kw_migration *mig);
/* Reports to the pacer that the source was busy until now and sent `keys` keys. */
void kw_migration_step_record_work(struct kw_migration *mig, unsigned keys);
/* Notes why the step has to be repeated. `rejected` means that waiting will not help. */
void kw_migration_step_record_stall(struct kw_migration *mig, bool rejected, const char *reason);
/* Sends CLUSTER SETSLOT for each of the slots. On Valkey, later commands can overtake these. */
void kw_migration_step_set_slots(struct kw_migration *mig, struct kw_migration_peer *peer,
                                 const struct kw_slot_set *slots, const char *state, const char *id);
/* The same, with a handler for each reply. */
void kw_migration_step_set_slots_with(struct kw_migration *mig, struct kw_migration_peer *peer,
                                      const struct kw_slot_set *slots, const char *state, const char *id,
                                      kw_migration_reply_fn *fn);
/* Sends CLUSTER SETSLOT STABLE. */
void kw_migration_step_unmark(struct kw_migration *mig, struct kw_migration_peer *peer, unsigned slot);
/* Parses a CLUSTER NODES reply. The caller frees the view. Returns NULL if the reply is invalid. */
struct kw_topology_view *kw_migration_step_parse_view(const redisReply *reply);

/* ---- window.c */

/* MEASURE: sets `next_window` and `skipped`, over several steps. */
void kw_migration_window_measure(struct kw_migration *mig);
/* Sizes the next window by how long this one took. Call it when the last key has left the source. */
void kw_migration_window_adapt(struct kw_migration *mig);
/* Returns the number of keys from which a slot's small keys are copied before it opens, or 0 if they never are. */
long long kw_migration_window_crowded_keys(const struct kw_migration *mig);
/* Returns true if the open window must not slow down for the clients' latency, because they are waiting for it. */
bool kw_migration_window_must_hurry(const struct kw_migration *mig);

/* ---- repair.c and mark.c: BEGIN, MARK and ACCEPT */

void kw_migration_repair_begin_window(struct kw_migration *mig);
void kw_migration_mark_window(struct kw_migration *mig);
void kw_migration_repair_accept_window(struct kw_migration *mig);
/*
 * ACCEPT and CONFIRM: keeps an earlier atomic migration from deleting the imported keys when a replica of the target is
 * promoted (module/server/atomic_migration.c). A replica that has needed a full synchronization misses the first call.
 */
void kw_migration_repair_keep_imports(struct kw_migration *mig);
/* Tells the target who owns the window's slots, if it does not know. */
void kw_migration_repair_unknown_slots(struct kw_migration *mig);
/* Starts a call of repair.lua on the target, with `extra_ms` added to its deadline. The caller appends the fields. */
struct kw_node_command kw_migration_repair_script(struct kw_migration *mig, unsigned extra_ms);

/* ---- batch.c: LOCK, SEND, FORGET, UNLOCK and CLEAR */

void kw_migration_batch_lock(struct kw_migration *mig);
void kw_migration_batch_send(struct kw_migration *mig);
void kw_migration_batch_forget(struct kw_migration *mig);
void kw_migration_batch_unlock(struct kw_migration *mig);
void kw_migration_batch_clear(struct kw_migration *mig);
/* BEGIN: starts over at the window's first slot, and checks whether the source compresses its dumps. */
void kw_migration_batch_prepare(struct kw_migration *mig);
/* CONFIRM: restores the exact expiry times of the batch on the target. */
void kw_migration_batch_fix_expiries(struct kw_migration *mig);
/* ACCEPT: ends the hold on the target's notifications that a failed batch has left, if there is one. */
void kw_migration_batch_release_failed(struct kw_migration *mig);

/* ---- rename_batch.c: LOCK, INSTALL and SEND while `progress.has_small_copies` is set */

void kw_migration_rename_batch_lock(struct kw_migration *mig);
void kw_migration_rename_batch_install(struct kw_migration *mig);
void kw_migration_rename_batch_commit(struct kw_migration *mig);

/* ---- replicas.c: CONFIRM */

void kw_migration_replicas_confirm(struct kw_migration *mig);
/* Returns the number of replicas that a failover may promote, now or soon. */
long long kw_migration_replicas_count_in_sync(const struct kw_migration *mig, const struct kw_migration_peer *peer);
/* Call the first before SETSLOT, and the second if that fails with NOREPLICAS. They do nothing on Redis. */
void kw_migration_replicas_sample_traffic(struct kw_migration *mig, struct kw_migration_peer *peer);
void kw_migration_replicas_disconnect_lost(struct kw_migration *mig, struct kw_migration_peer *peer);

/* ---- claim.c: TAKE, NOTIFY and SETTLE. The target must have all of the window's keys. */

void kw_migration_claim_take(struct kw_migration *mig);
void kw_migration_claim_notify(struct kw_migration *mig);
void kw_migration_claim_settle(struct kw_migration *mig);

/* ---- libraries.c */

/*
 * BEGIN: gives a target without slots the source's function libraries. The proxies send FUNCTION commands only to
 * primaries that own or import slots.
 */
void kw_migration_libraries_copy(struct kw_migration *mig);

/* ---- parts.c */

void kw_migration_parts_stage(struct kw_migration *mig);
void kw_migration_parts_unstage(struct kw_migration *mig);
void kw_migration_parts_discard(struct kw_migration *mig);
/* Runs COPY, LOCK or SEND, which sets `parts.outcome`. */
void kw_migration_parts_send(struct kw_migration *mig);
/* Deletes what interrupted copies have left in the window. Clears `step_achieved` if that takes another call. */
void kw_migration_parts_delete_copies(struct kw_migration *mig);
/* Deletes some of those before a batch of MIGRATE. No copy may be in use, and no earlier batch may be locked. */
void kw_migration_parts_make_room(struct kw_migration *mig);
