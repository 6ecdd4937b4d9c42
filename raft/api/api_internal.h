/* The functions that only the files in raft/api share. */
#ifndef KW_RAFT_API_API_INTERNAL_H
#define KW_RAFT_API_API_INTERNAL_H

#include "raft/api/call.h"

/* ---- api.c */
void kw_api_unref(struct kw_api *api);

/* ---- session.c */
void kw_api_accept(struct kw_api *api, uv_stream_t *listener, bool tls);
void kw_api_close_session(struct kw_api_session *session);
/* Reads requests again, unless something still forbids it. */
void kw_api_resume(struct kw_api_session *session);
/* Once a second: resumes sessions that were slowed for a wrong secret, when their time is over. */
void kw_api_unslow(struct kw_api *api);
/* Describes a session for the log, in a static buffer: "client id=7 addr=10.0.0.9:40112". */
const char *kw_api_who(const struct kw_api_session *session);

/* ---- dispatch.c */
/* Runs a request. False: it must wait until all earlier ones are answered. */
bool kw_api_run(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* Sets call->row and the arguments that follow its name. */
void kw_api_call_bind(struct kw_api_call *call, const struct kw_api_row *row);

/* ---- pending.c */
/* Sends the complete replies at the head of the queue. */
void kw_api_pending_advance(struct kw_api_session *session);
/* Sends a reply that is complete, or queues it behind pending ones. */
void kw_api_reply(struct kw_api_session *session, const struct kw_str *reply);
/* The client has gone: its pending replies will be dropped. */
void kw_api_pending_forget(struct kw_api_session *session);

/* ---- tagged.c */
/* Reads the tag of a request. False: there is nothing to run. */
bool kw_api_tag_take(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);
/* What stands before a reply. */
void kw_api_tag_send(struct kw_api_session *session, uint64_t tag);
/* Confirms that the client of that tag has left. This is the last reply for the tag. */
void kw_api_tag_send_left(struct kw_api_session *session, uint64_t tag);

/* ---- output.c */
/* Returns the bytes that only wait for the socket. */
size_t kw_api_unsent_bytes(const struct kw_api_session *session);
/* Appends to what is written at the end of the turn. False: the connection is closed (no memory, or too much). */
bool kw_api_send(struct kw_api_session *session, const void *bytes, size_t len);
bool kw_api_send_chunk(struct kw_api_session *session, struct kw_chunk *chunk);
void kw_api_mark(struct kw_api_session *session);
void kw_api_flush(struct kw_api *api);
/* Queues as much of the first reply's image as the output limit allows. True when all of it has been queued. */
bool kw_api_stream(struct kw_api_session *session);

/* ---- call.c */
/* Asks the Raft node for confirmation where this node leads, then runs the row. */
void kw_api_call_read(struct kw_api_call *call, bool insist);
/* Runs the read of a pending reply whose turn has come. */
void kw_api_read_due(struct kw_api_pending *pending);

/* ---- watch.c */
struct kw_api_watchers *kw_api_watchers_new(void);
void kw_api_watchers_free(struct kw_api_watchers *watchers);
void kw_api_watch_alive(struct kw_api *api);              /* sends a heartbeat to all watchers */
void kw_api_watch_role(struct kw_api *api);               /* sends one if the leader has changed */
void kw_api_watch_resume(struct kw_api_session *session); /* after a long reply */
void kw_api_watch_leader(struct kw_api_session *session); /* tells it who leads, now and after each change */
kw_lock_event_fn kw_api_lock_event;

#endif
