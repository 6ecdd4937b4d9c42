/* The state of a client's MULTI. proxy/dispatch/exec.h queues its commands and runs them. Worker's thread. */
#ifndef KW_PROXY_TXN_MULTI_H
#define KW_PROXY_TXN_MULTI_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/resp/request.h"
#include "base/str.h"
#include "cluster/catalog/command.h"

struct kw_session;

/* The lock and the token that protect a transaction. Both strings are owned, and empty if it is not fenced. */
struct kw_fence {
    struct kw_str lock, token;
};

struct kw_transaction {
    struct kw_str frames; /* own; MULTI and the queued commands, as they are sent to the node */
    unsigned count;
    int slot; /* -1 while no command has a key */
    bool spoiled;
    bool spread;              /* its keys are in several slots: see cross_slot.h */
    bool may_leave_slot;      /* it has a script that may use undeclared keys */
    struct kw_str unfit;      /* own; the error that says why a queued command cannot be in such a one */
    struct kw_asides *asides; /* own; NULL: none */
    bool publishes;
    uint8_t replicas;   /* the most that a family of its keys asks for: see request/durable.h */
    bool calls_scripts; /* some command calls a script by its SHA-1 */
    bool brings_scripts;
    bool calls_functions;
    bool sets_seed;   /* one of its scripts may call math.randomseed */
    bool needs_guard; /* one of its scripts may call FLUSHDB or a similar command, and relies on cross-slot execution */
    uint16_t *commands; /* own; ids of the queued commands, for the statistics */
    unsigned commands_cap;
    bool spans_databases;
    unsigned idle_selects; /* asides that select the database that is already selected */
    unsigned aside_count;
    bool executing;          /* EXEC has started to run the asides */
    uint8_t exit_database;   /* the client's database after the transaction; until it has run, the one at MULTI */
    uint8_t mapped_database; /* of the last command in `frames` that was queued outside database 0, or 0 */
    struct kw_fence fence;
    bool implicit; /* it consists of one FENCED command outside MULTI, and ignores WATCH */
};

/* Starts a transaction. False when there is one already. */
bool kw_transaction_begin(struct kw_session *session);
/* Records an error of a queued command. EXEC will be refused. */
void kw_transaction_spoil(struct kw_session *session);
/*
 * Refuses MULTI or WATCH inside a transaction. `text` is Redis's error. Valkey has its own text, and then refuses EXEC
 * too.
 */
void kw_transaction_refuse(struct kw_session *session, const struct kw_command *cmd, const char *text,
                           struct kw_str *out);
/* Writes the error for a command that is not allowed inside a transaction. */
void kw_transaction_not_allowed(const struct kw_session *session, const struct kw_command *cmd, struct kw_str *out);
void kw_transaction_discard(struct kw_session *session);
/* Whether it has keys in several slots: EXEC waits for what is before it then. */
bool kw_transaction_is_spread(const struct kw_session *session);
/*
 * Returns true if the transaction has a SELECT, a MOVE or a COPY to another database. After a queued SELECT, the
 * session is in the selected database, so that later commands are mapped for it. Discarding the transaction undoes
 * that.
 */
bool kw_transaction_spans_databases(const struct kw_session *session);
/* The number of queued commands; -1 outside a transaction. */
int kw_transaction_length(const struct kw_session *session);

/* MULTI and the queued commands, as nodes get them. Borrowed; NULL outside a transaction. */
const struct kw_str *kw_transaction_frames(const struct kw_session *session);

/* Returns true if the session is in a transaction that FENCED protects. */
bool kw_transaction_is_fenced(const struct kw_session *session);

/* Returns true if the session is in a transaction that has queued a script or a function. */
bool kw_transaction_runs_scripts(const struct kw_session *session);

#endif
