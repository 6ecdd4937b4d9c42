/* A client's MULTI state. proxy/multi/ queues and runs the commands. Use only on the worker's thread. */
#pragma once

#include "base/arg.h"
#include "base/outq.h"
#include "base/resp/request_parser.h"
#include "base/str.h"
#include "cluster/catalog/command.h"
#include "cluster/durability.h"
#include "cluster/flush_report.h"

struct kw_request;
struct kw_session;

/* The lock and the token that protect a transaction. Both strings are owned, and empty if it is not fenced. */
struct kw_fencing_token {
    struct kw_str lock, number;
};

struct kw_transaction {
    struct kw_str frames;  /* owned; MULTI and the queued commands, as sent to the node */
    struct kw_str digests; /* owned; of the scripts whose text has been queued, one after the other */
    /* Owned; the client's own form of each command in `frames`. Empty while they are the same and in database 0. */
    struct kw_outq kept;
    uint8_t kept_database; /* of the last command in `kept` */
    unsigned count;
    int slot; /* -1 while no command has a key */
    bool dirty;
    bool is_outdated;                 /* the key families have changed since MULTI */
    bool cross_slot;                  /* the keys span several slots; see txn/cross_slot.h */
    bool may_use_missing_key;         /* a queued script could fail halfway in a migrating slot */
    bool may_leave_slot;              /* a queued script may use undeclared keys */
    struct kw_str cross_slot_error;   /* owned; error for a command that cannot run across slots */
    struct kw_non_atomic *non_atomic; /* owned; may be NULL */
    uint32_t push_flags;              /* of all queued commands: see kw_order_push_flags() */
    bool publishes;
    struct kw_durability durability; /* that its key families require; see request/durable/durable.h */
    bool calls_scripts;              /* some command calls a script by its SHA-1 */
    bool has_script_source;
    bool calls_functions;
    uint64_t functions_version; /* of the list with which its calls were queued, or 0: see scripting/function_list.h */
    bool sets_seed;             /* one of its scripts may call math.randomseed */
    bool needs_guard;           /* a script may call FLUSHDB or similar, and relies on cross-slot execution */
    uint16_t *commands;         /* owned; IDs of the queued commands, for statistics */
    unsigned commands_cap;
    bool spans_databases;
    unsigned noop_selects; /* queued SELECTs of the current database */
    unsigned non_atomic_count;
    bool executing;          /* EXEC has started the non-atomic commands */
    uint8_t exit_database;   /* database to select afterward; until EXEC, the one at MULTI */
    uint8_t mapped_database; /* last nonzero database of a command in `frames`, or 0 */
    struct kw_fencing_token fencing_token;
    unsigned flushed_databases[KW_FLUSH_KINDS]; /* bit masks; see flush_event.h */
    bool implicit;                              /* a single FENCED command outside MULTI; ignores WATCH */
};

/* Records that a command failed to queue, so that EXEC fails with EXECABORT. */
void kw_transaction_mark_dirty(struct kw_session *session);
void kw_transaction_discard(struct kw_session *session);
/* Returns true if the transaction needs cross-slot execution. */
bool kw_transaction_is_cross_slot(const struct kw_session *session);
/* Returns true if it also follows WATCH or runs in steps. EXEC then waits for all earlier requests. */
bool kw_transaction_runs_alone(const struct kw_session *session);
/*
 * Returns true if the transaction has a SELECT, a MOVE or a COPY to another database. After a queued SELECT, the
 * session is in the selected database, so that later commands are mapped for it. Discarding the transaction undoes
 * that.
 */
bool kw_transaction_spans_databases(const struct kw_session *session);
/* Returns the number of queued commands, or -1 outside a transaction. */
int kw_transaction_length(const struct kw_session *session);

/* Returns the memory that the queued commands use, or 0 outside a transaction. */
size_t kw_transaction_bytes(const struct kw_session *session);

/* Returns true if the session is in a transaction that FENCED protects. */
bool kw_transaction_is_fenced(const struct kw_session *session);

/* Returns true if EXEC must run in steps, because commands are queued that no single node can run. */
bool kw_transaction_has_non_atomic(const struct kw_session *session);

/*
 * Returns the queue to which the caller must append the client's form of the next command (core/client_command.h).
 * Call it before adding that command to `frames`.
 */
struct kw_outq *kw_transaction_keep_next(struct kw_session *session);
/* Ends the kept commands, if there are any, and moves them to the request that runs the transaction. */
void kw_transaction_move_kept(struct kw_session *session, struct kw_request *req);
