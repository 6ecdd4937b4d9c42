/*
 * MULTI, EXEC and DISCARD, for keys in one slot. The proxy queues the commands, with the checks that Redis makes at
 * that time, and sends MULTI ... EXEC as a whole. So no command of another client comes between them on a shared link,
 * and a transaction that a node refuses can be sent again.
 */
#ifndef KW_PROXY_TXN_MULTI_H
#define KW_PROXY_TXN_MULTI_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "cluster/catalog/command.h"

struct kw_session;
struct kw_str;
struct kw_frame_source;
struct kw_transaction;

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

/* Queues or refuses a command, and sends the reply. False when it must run now. */
bool kw_transaction_queue(struct kw_session *session, const struct kw_command *cmd, const struct kw_arg *argv,
                          size_t argc, const struct kw_frame_source *frame);

/* EXEC: sends the transaction, or replies why it cannot. */
void kw_transaction_exec(struct kw_session *session, const struct kw_command *cmd);

/* Whether commands are queued that no node runs (non_atomic.h). Then EXEC is given again and again, until this is true.
 */
bool kw_transaction_has_asides(const struct kw_session *session);
bool kw_transaction_exec_in_steps(struct kw_session *session, const struct kw_command *cmd);

/* Goes through commands in RESP. `*words` is own, and those of the next one. Returns their number; 0: the end. */
size_t kw_next_words(struct kw_arg *rest, struct kw_arg **words);

/*
 * Protects the whole transaction with a fencing token (see fenced.h). Outside MULTI, this begins an implicit
 * transaction for one command. Writes `error` and returns false if the transaction has a different lock or token.
 */
bool kw_transaction_fence(struct kw_session *session, const struct kw_arg *lock, long long token, struct kw_str *error);
bool kw_transaction_is_fenced(const struct kw_session *session);

/* Ends the implicit transaction, if there is one. If its command was queued, it is sent and counted as `cmd`. */
void kw_transaction_end_implicit(struct kw_session *session, const struct kw_command *cmd);

/* Returns true if the session is in a transaction that has queued a script or a function. */
bool kw_transaction_runs_scripts(const struct kw_session *session);

#endif
