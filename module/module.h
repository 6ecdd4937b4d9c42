/*
 * keyway.so, the server module that enforces the key locks of cross-slot transactions and the primary's lease. See
 * docs/internals/module.md.
 *
 * Everything runs on the server's main thread. A `slot` parameter must be between 0 and KW_SLOTS - 1. The server's
 * allocator aborts when memory runs out, so allocations are not checked.
 */
#ifndef KW_MODULE_MODULE_H
#define KW_MODULE_MODULE_H

#include "module/lease/rule.h"
#include "module/names.h"
#include "module/server/api.h"
#include "module/txn/steps.h"

#include <stdbool.h>

enum { KW_NO_SLOT = -1, KW_SETTING_SIZE = 512 };

/* main.c */

extern rm_context *kw_context; /* for calls outside of a command; has database 0 selected */

/* Frees the result of rm.Call(), which may be NULL. On failure, logs "Cannot <action>" and returns false. */
bool kw_call_succeeded(rm_reply *reply, const char *action);
/* Publishes a marker for the proxies (lua/rewrite/events.h), on a primary in cluster mode. Calls no command. */
void kw_mark_events(rm_context *context, kw_text marker);
/* Copies a server setting to `value`, truncated if necessary, and returns the copy. It is empty on failure. */
kw_text kw_setting_get(const char *name, char value[KW_SETTING_SIZE]);

static inline kw_text kw_text_of(const rm_string *string) {
    kw_text text;
    text.bytes = rm.StringPtrLen(string, &text.length);
    return text;
}

static inline rm_string *kw_string_new(kw_text text) {
    return rm.CreateString(NULL, text.bytes, text.length);
}

static inline bool kw_string_to_number(const rm_string *string, uint64_t max, uint64_t *number) {
    return kw_text_to_number(kw_text_of(string), max, number);
}

/* server.c: the server's commands */

enum { KW_MAX_COMMAND_NAME = 127 };

/* Loads the commands unless it already has. Returns false if COMMAND has failed. Never call it from the filter. */
bool kw_catalog_load(void);
/* Call it when a module is loaded or unloaded. */
void kw_catalog_forget(void);
/* Returns the command or its subcommand, valid until kw_catalog_forget(), or NULL. */
const kw_command_info *kw_catalog_find(kw_list argv);
/*
 * Returns the positions of a command's keys, which the caller frees with rm.Free(), or NULL. `*count` is then 0, or
 * KW_UNKNOWN_KEYS if the command may use any key.
 */
int *kw_catalog_keys(rm_string **argv, int argc, int *count);

/* locks.c: the slots that have a lock hash, and reservations */

extern int kw_locked_slots;      /* how many slots have a lock hash */
extern uint64_t kw_lock_changes; /* counts the changes to all lock hashes */

rm_key_event_fn kw_locks_on_key_event;
/* Requests a check of every known lock hash, because keys may have disappeared without a keyspace event. */
void kw_locks_invalidate(void);
/* Runs the requested check, if any. Call it only from a server event between commands. */
void kw_locks_verify(void);
bool kw_locks_in_slot(int slot);
/* Returns the name of the slot's lock hash, or an empty text if it has none or only that of a migration's batch. */
kw_text kw_locks_transaction_hash(int slot);
/* Returns the lowest slot with locks that is at least `first`, or KW_SLOTS if there is none. */
int kw_locks_next_slot(int first);
/* Returns true if the slot has locks and its hash has changed since kw_lock_changes had the value `changes`. */
bool kw_locks_changed_since(int slot, uint64_t changes);
/* Returns true if the key is locked. The slot must have locks. Reads the hash, so never call it inside a script. */
bool kw_locks_cover_key(int slot, rm_string *key);
/* Returns how long the slot has had locks without interruption. The slot must have locks. */
uint64_t kw_locks_age_ms(int slot);
/* Returns true if a parked transaction had locks in the slot at the last check, which the periodic timer requests. */
bool kw_locks_are_parked(int slot);
int kw_locks_count_parked(void); /* such slots */
/* Returns false if the node only stores the slot, as during an atomic import. */
bool kw_locks_slot_is_served(int slot);
/* Records the start or the end of an atomic import on Valkey. Ignores slots that are out of range. */
void kw_locks_set_importing(int first_slot, int last_slot, bool importing);
/* Returns true while Valkey runs an atomic import. */
bool kw_locks_any_importing(void);

/*
 * Reserves a slot, unless an older reservation holds it. With `ttl_ms` 0, drops the reservation if it has exactly this
 * priority. KW_NO_SLOT stands for the node, and KW_SLOTS plus the hash slot of a key prefix for its token.
 */
void kw_reservation_set(int slot, uint64_t since_ms, uint64_t ttl_ms);
/* Returns true if the slot or the node has a reservation that is older than `since_ms`. */
bool kw_reservation_blocks(int slot, uint64_t since_ms);

/* clients.c: commands that have passed the filter but have not run yet */

/* An open MULTI. */
typedef struct {
    uint64_t lock_changes; /* kw_lock_changes at the time of MULTI */
    int slot;              /* KW_NO_SLOT until a command with a key is queued */
    bool needs_node;       /* conflicts with a lock in any slot */
    int message_slot;      /* of a queued SPUBLISH, or KW_NO_SLOT */
} kw_multi;

/* How many clients have a transaction or a blocking command, in total and by a hash of their ID. */
enum { KW_CLIENT_BUCKETS = 4096 };
extern int kw_tracked_clients;
extern uint32_t kw_client_buckets[KW_CLIENT_BUCKETS];

static inline bool kw_client_may_be_tracked(uint64_t id) {
    return kw_client_buckets[id % KW_CLIENT_BUCKETS] > 0;
}

void kw_clients_init(void);
/* Forgets the client's transaction and blocking command. */
void kw_client_forget(uint64_t id);
/* Returns the client's open transaction, or NULL. It stays valid until kw_client_forget(). */
kw_multi *kw_multi_find(uint64_t id);
void kw_multi_begin(uint64_t id);
/* Replaces the client's blocking command with this one, and copies its keys. With argc 0, only forgets the old one. */
void kw_waiter_set(uint64_t id, rm_string **argv, int argc);
/* Unblocks the clients that wait on the key, or would push to it. Returns their number, or -1 on failure. */
long long kw_waiters_unblock(rm_context *context, kw_text key, bool as_destination);
/* Likewise for all keys that pass the test. */
long long kw_waiters_unblock_all(rm_context *context, bool (*test)(kw_text key));

/* families.c: the key families that the metadata leader has stored on this node */

extern bool kw_has_families;
extern bool kw_families_are_stale;  /* set it when the function libraries may have changed */
extern uint64_t kw_families_stored; /* the serial of the state in the function library, or 0 */

rm_command_fn kw_move_command, kw_families_command;
/* Reads the state if it is stale. Call it only between commands. */
void kw_families_reload(void);
/* Forgets the keys that were found for a move, because the data has been replaced. */
void kw_families_reset_search(void);
/* Returns true if a script or transaction cannot use the key now. One that has started gets updated names instead. */
bool kw_families_block(kw_text key, bool has_started);
/* Adds the INFO fields that tell a flush whether keys are moving between shards, or have moved for a family. */
void kw_families_print_info(rm_info_context *info);
/* Returns true if a script's rule (names.h) gives the same names as the node's families, and no move is in progress. */
bool kw_families_follow(kw_text rule);
/* Like kw_name_store(), with the node's families. It requires kw_has_families, as does the next function. */
kw_name_result kw_families_store(kw_text name, char *buffer, size_t *length);
/* Returns the name that a current proxy would have produced, for work that has started and cannot be rejected. */
kw_text kw_families_update(kw_arena *arena, kw_text key);
/* Updates the outdated names in a script's call. Returns true to reject the command, and then may set `*slot`. */
bool kw_families_filter(rm_command *command, int *slot);

/* queues.c: the order of clients that wait in a proxy. A ticket identifies one of them among those of all proxies. */

/*
 * Appends the ticket to the key's queue unless it is already there, and makes this connection its owner. Its client is
 * going to pop `wanted` elements.
 */
void kw_queue_join(uint64_t client_id, uint64_t ticket, kw_text key, uint32_t wanted);
bool kw_queue_exists(kw_text key);
/* Returns the number of elements that the tickets ahead of this one want. All are ahead of one that has not joined. */
long long kw_queue_ahead(uint64_t ticket, kw_text key);
void kw_queue_leave(uint64_t ticket, kw_text key);
/*
 * Blocks the calling connection until the ticket is first, and then removes the ticket and replies. Joins the queue if
 * necessary. Does not wait for the tickets of an owner that has not joined any queue for two seconds.
 */
int kw_queue_await_turn(rm_context *context, uint64_t ticket, kw_text key);
/* Call from the server's periodic timer. */
void kw_queues_tick(void);
/* Removes all of the client's tickets. */
void kw_queues_forget_client(uint64_t client_id);
/* Returns 0 if the key is missing. Any other key has at least one element, so that a pop reports WRONGTYPE. */
size_t kw_queue_length(rm_context *context, rm_string *name);
/*
 * Returns a version of a key that has this length now, or 0 if it is missing. The version becomes invalid when the key
 * is deleted or replaced, when a step writes to it except with LMPOP or ZMPOP, or after a few seconds without a peek.
 */
uint64_t kw_queue_version(kw_text key, size_t length);
/* Invalidates the versions of the keys that have not been peeked at recently, or of all keys. */
void kw_queues_expire_versions(bool all);
/*
 * Call before a step runs a client's command that may write. If that is LMPOP or ZMPOP and its last argument is
 * KW.VERSION:<version>, removes the argument. It then returns false if the version is invalid, or if the pop needs an
 * element that has been pushed to the list since.
 */
bool kw_queues_admit_call(kw_list *argv);

/* channels.c: the pub/sub subscribers behind the proxies */

extern char kw_channels_spread[4]; /* the cluster-wide 'channels-spread' according to the metadata leader, or "" */

void kw_channels_init(rm_context *context);
rm_command_fn kw_pubsub_command;
/* Removes the weights of the client's subscriptions. */
void kw_channels_forget_client(uint64_t client_id);
/* Tells the other nodes in which slots workers listen, if those may move. Call it before and after each sleep. */
void kw_channels_tick(void);
void kw_channels_on_setslot(int slot, kw_text action);
void kw_channels_on_role_change(void);
/* Returns true if an SPUBLISH, or else a script, must be rejected while the slot's subscribers move. */
bool kw_channels_hold(int slot, bool is_message);
/* Returns false if kw_channels_hold() would accept every script. */
bool kw_channels_may_hold(void);
/* Sends a message to its carriers in the slot. Returns the number of clients, or -1 if it must be sent again later. */
long long kw_channels_publish(rm_context *context, int slot, kw_text channel, kw_text message);

/* lease.c: the primary's lease */

extern kw_node_id kw_own_id;     /* empty outside of a cluster, and until the first server event */
extern kw_node_id kw_primary_id; /* empty unless the node is a replica */

void kw_lease_init(rm_context *context);
rm_command_fn kw_lease_command;
void kw_lease_on_role_change(void);
/* Notes a WAIT. A transaction repeats it until a member that lags is covered, so the leader must then hurry. */
void kw_lease_on_wait(void);
/* Returns true for a cluster node, unless it is a restarted primary that waits for the leader. */
bool kw_lease_has_started(void);
/* Applies or lifts the fence. Call it before the server reads its sockets, and never during a command. */
void kw_lease_enforce(void);
/* Returns true if a replica may synchronize with this node. */
bool kw_lease_allows_copy(void);
/* Makes a replica drop its link and take a new replication ID. Never call it during a command of the primary. */
void kw_lease_leave_history(void);

/* stall.c: which writes a stalled primary had not acknowledged */

void kw_stall_on_loop(bool after_sleep);
void kw_stall_print_info(rm_info_context *info);

/* divergence.c: a replica that has rejected a command of its primary */

/* Looks for new rejections. Returns true if the node is a replica that has diverged. */
bool kw_divergence_check(void);
/* Keeps a diverged replica from replying to its primary's request for an acknowledgment. */
void kw_divergence_on_replconf(rm_command *replconf);
/* Call it from the server's timer, after that has queued its own acknowledgment and before it is sent. */
void kw_divergence_tick(void);
void kw_divergence_on_loading(uint64_t phase);
/* Returns the newest release that a diverged replica may copy now, or 0. The primary checks it with the next one. */
int kw_divergence_newest_source(void);
bool kw_divergence_may_copy(kw_text newest_source);

/* fence.c: whether the append-only file has every write that this node has confirmed */

typedef struct {
    int64_t is_outdated; /* the file has not been rewritten since a full sync, or is not in use */
    int64_t size;        /* in bytes, including writes that the server has postponed */
    int64_t omits_base;  /* a new server does not count its first base file in that size until it restarts */
    int64_t offset;      /* the replication offset at that size; negative once the file was found to be short */
    int64_t boot_id;     /* of the host when this was recorded, or 0 */
} kw_aof_record;

/*
 * After a restart, the replication offset that the loaded file reaches. It is negated if the file lacked confirmed
 * writes, and is then -1 if it is unknown. It is 0 once the node serves or replicates, and for a primary that cannot
 * prove that its file is complete.
 */
extern long long kw_aof_loaded_offset;

/* Call it when the server starts to load data, and when it has finished. */
void kw_aof_on_loading(bool finished);
void kw_aof_on_shutdown(void);
/* Records the writes that a REPLCONF confirms. If that fails on a primary, rewrites it so that it confirms nothing. */
void kw_aof_on_replconf(rm_command *replconf);
/* Requests an update of the record. Call it periodically. */
void kw_aof_invalidate(void);
/* Runs the requested update, if any. Call it before the server sends its replies. */
void kw_aof_update(void);

/* startup.c */

void kw_startup_init(void);
/* Lets a disabled default user replay the append-only file. Call it once the server has loaded its users. */
void kw_startup_allow_replay(void);
/* Returns true if a restart would undo a change of 'appendonly'. Reads the configuration file while that is so. */
bool kw_startup_aof_is_unsaved(void);

/* fence.c: a primary without a lease. The functions that return bool return false if the file cannot be updated. */

extern bool kw_fenced;              /* the filter must reject commands that use keys */
extern long long kw_fence_count;    /* how often this process has rejected clients for lack of a lease */
extern long long kw_fence_restores; /* how often it has taken dropped slots back */

/* Reads the node's lease file. Returns true if there is one, which means that the lease is enabled. */
bool kw_fence_load(void);
/* Enables the lease across restarts. `epoch` is the node's configuration epoch, as the metadata service knows it. */
bool kw_fence_enable(uint64_t epoch);
bool kw_fence_disable(void);
/* Stores the record for the next process. A failed write is repeated with the next call. */
void kw_fence_save_aof(kw_aof_record record);
/* Returns true if the file is out of date, because its last update has failed. */
bool kw_fence_is_unsaved(void);
/* Returns what this process, or else the previous one, has stored. */
kw_aof_record kw_fence_aof(void);
/* Stores and returns whether the replica has diverged. Without a lease file, a restart forgets that. */
void kw_fence_save_diverged(bool is_diverged);
bool kw_fence_is_diverged(void);
/* Disables the lease without restoring any slots, because the node has left its cluster. */
void kw_fence_forget(void);
/* Fences the node, or keeps it fenced. `after_stall` pauses the clients instead of rejecting their commands. */
void kw_fence_apply(bool after_stall, uint64_t now_ms);
/* Fences the node at once if the leader does not know its epoch. A handler of bus messages may call it. */
void kw_fence_apply_if_epoch_is_new(uint64_t now_ms);
/* Lifts the fence, if any. A primary takes back the dropped slots that no other node has claimed. */
void kw_fence_lift(bool replica);
/* Closes the cluster bus links if the fence has asked for it. Never call it while the server handles a bus message. */
void kw_fence_close_links(void);
/* Handles the news that another node has taken its dropped slots back. It must have arrived on an inbound link. */
void kw_fence_on_peer_restore(const kw_node_id *peer);
void kw_fence_on_role_change(void);
/* Makes the next kw_fence_apply() look for new claims. */
void kw_fence_recheck(void);

/* lease.c: which primary a replica expects */

/* Requests kw_identity_announce() to run again, because the role or the configuration has changed. */
void kw_identity_invalidate(void);
/* Adds the primary's ID to the replication handshake, if requested. Call it after kw_lease_enforce(). */
void kw_identity_announce(void);
/* Inspects a REPLCONF, and rewrites it. */
void kw_identity_check(rm_command *replconf);

/* migration.c: the tickets of MIGRATE on the target of a slot migration */

rm_command_fn kw_import_command; /* KW.IMPORT ticket|KEEP */
void kw_imports_revoke(void);
/* Rewrites a SELECT that carries a ticket. A valid one selects database 0, and any other closes the connection. */
void kw_imports_filter_select(rm_command *command);

/* filter.c */

#define KW_LARGE_TAG "KW.LARGE:" /* precedes a command that must be returned if it is rejected */

extern uint64_t kw_rejections; /* the sequence number of the last rejection */

void kw_filter_init(void);
rm_filter_fn kw_filter;
/* Call it once per iteration of the event loop. */
void kw_filter_on_loop(void);
/* Applies the deferred effects of the last command, unless it has failed. Call it before and after each sleep. */
void kw_filter_settle(void);
/* Turns the filter off for the rest of the running script. */
void kw_filter_enter(void);
/* Returns true if commands that a client pause postponed may not have run yet. */
bool kw_filter_has_postponed(void);
/* Counts a rejection in the slot, which may be KW_NO_SLOT. */
void kw_filter_count_rejection(int slot);

/* migration.c: the handover of an atomic slot migration */

typedef enum { KW_JOB_EXPORTING, KW_JOB_IMPORTING, KW_JOB_COMPLETED, KW_JOB_FAILED } kw_job_event;

extern uint64_t kw_taken_window; /* the ID of the last window whose takeover this shard has seen, or 0 */

/* Registers KW.HANDOVER and KW.TAKEN on a cluster node whose filter identifies clients. Returns false on failure. */
bool kw_handover_init(rm_context *context, bool valkey);
/* Inspects a command that is not ordinary, and may rewrite it. */
void kw_handover_filter(rm_command *command);
/* Reports an event of the job `name`. Returns true if the caller must then add each range of the job's slots. */
bool kw_handover_on_job(kw_job_event event, const char *name, int first_slot);
void kw_handover_add_slots(int first_slot, int last_slot);
/* Checks the timeouts and the replicas. Call it before and after each sleep, and from the server's periodic timer. */
void kw_handover_tick(bool is_timer);
/* Forgets the permit and the job. */
void kw_handover_reset(void);

/* commands.c */

enum { KW_PROXY_SECRET_LENGTH = 32 };

#define KW_EVICTION_THRESHOLD 0.9f /* of maxmemory */

rm_command_fn kw_unleased_command;
/* Registers the KW.* commands. Returns false on failure. */
bool kw_commands_register(rm_context *context);
/* Registers a command that the scripts of a restricted user cannot call. `name` must be static. */
bool kw_commands_register_internal(rm_context *context, const char *name, rm_command_fn *run, const char *flags);
/* Returns true if a script may use the module. Otherwise, replies with an error. `secret` may be empty. */
bool kw_commands_admit_script(rm_context *context, kw_text secret);
/* Discards the cached eviction policy. */
void kw_commands_on_config_change(void);
/* Returns why the node cannot take locks now, as a status of KW.ENTER, or NULL. One reason is `reserved`. */
const char *kw_lock_obstacle(bool reserved);

/* server.c: runs the steps of steps.h on this server */

extern bool kw_is_calling;    /* the current command is the module's own call, which the filter ignores */
extern bool kw_script_is_hop; /* the running script is part of a hop, so its calls must pass kw_server_divert() */

void kw_server_init(void);
/* Call it when the role changes, and when data is loaded. */
void kw_server_on_new_term(void);
rm_command_fn kw_step_command; /* KW.STEP, KW.STEP_RO and KW.HOP */
rm_command_fn kw_call_command; /* KW.CALL and KW.CALL_RO */
/* Only the filter calls the next two. The first returns true if it has removed the tag of a call without a result. */
bool kw_server_remove_unused_tag(rm_command *command);
/* Returns true if it has accepted the command as a call of the hop's script, which it may have rewritten. */
bool kw_server_divert(rm_command *command, bool is_unused);
/* Drops the hop if its script has ended without finishing it, as after SCRIPT KILL. */
void kw_server_check_hop(void);

#endif
