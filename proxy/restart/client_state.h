/*
 * Converts a client's session to a record of fields and values, and back. A session can move when it has no requests in
 * flight and no state on a backend connection. Worker thread only.
 */
#pragma once

#include "base/args.h"
#include "base/record.h"

struct kw_session;
struct kw_worker;

/* Returns false for a session that must be drained instead, such as a TLS connection. */
bool kw_client_state_can_move(const struct kw_session *session);

struct kw_settle_options {
    bool repeat_unblock; /* resend CLIENT UNBLOCK, which may have overtaken its command */
    bool impatient;      /* give up the link of a WATCH, and requeue a wait for a lock */
};

/*
 * Returns true if a session that is marked as `departing` can move now. Cancels a blocked command and returns it to the
 * input, with the rest of its timeout. Call it repeatedly.
 */
bool kw_client_state_settle(struct kw_session *session, const struct kw_settle_options *options);

/* Append the fields for kw_client_state_restore() and for kw_client_state_attach(), respectively. */
void kw_client_state_save(const struct kw_session *session, struct kw_args *record);
void kw_client_state_save_connection(const struct kw_session *session, struct kw_args *record);

/*
 * Creates a session without a socket. Returns NULL, after logging the reason, if the current configuration does not
 * allow its user, database or subscriptions.
 */
struct kw_session *kw_client_state_restore(struct kw_worker *worker, struct kw_record record);
/* Gives a restored session its socket, and starts serving it. Takes ownership of `fd`. */
void kw_client_state_attach(struct kw_session *session, int fd, struct kw_record record);
