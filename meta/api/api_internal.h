/* Functions that are private to meta/api. */
#pragma once

#include "meta/api/api.h"

/* ---- api.c */
void kw_api_unref(struct kw_api *api);

/* ---- session.c */
void kw_api_session_accept(struct kw_api *api, uv_stream_t *listener, bool tls);
void kw_api_session_close(struct kw_api_session *session);
/* Resumes sessions whose delay after a wrong secret has expired. Runs once per second. */
void kw_api_session_unthrottle_all(struct kw_api *api);
/* Describes a session for the log, in a static buffer: "client id=7 addr=10.0.0.9:40112". */
const char *kw_api_session_describe(const struct kw_api_session *session);

/* Returns the number of bytes that are ready to be written to the socket. */
size_t kw_api_session_unsent_bytes(const struct kw_api_session *session);
bool kw_api_session_send_chunk(struct kw_api_session *session, struct kw_chunk *chunk);
void kw_api_session_mark_dirty(struct kw_api_session *session);
void kw_api_session_flush_all(struct kw_api *api);
/* Queues as much of the first reply's image as the output limit allows. True when all of it has been queued. */
bool kw_api_session_stream_image(struct kw_api_session *session);

/* ---- dispatch.c */
/* Runs a request. Returns false if it must wait for all earlier replies. */
bool kw_api_dispatch_run(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);

/* ---- pending.c */
/* Sends the complete replies at the head of the queue. */
void kw_api_pending_advance(struct kw_api_session *session);
/* Sends a complete reply, or queues it after the pending ones. */
void kw_api_pending_send_or_queue(struct kw_api_session *session, const struct kw_str *reply);
/* Detaches the pending replies of a disconnected client. They are dropped when they complete. */
void kw_api_pending_detach_all(struct kw_api_session *session);

/* Reads the tag of a request. Returns false if there is no command to run. */
bool kw_api_pending_parse_tag(struct kw_api_session *session, const struct kw_arg *argv, size_t argc);

/* ---- call.c */
/* Runs a read command. On the leader, a quorum confirms the read first. */
void kw_api_call_read(struct kw_api_call *call, bool require_linear);
/* Runs the deferred read of a pending reply that is next to be sent. */
void kw_api_call_run_deferred_read(struct kw_api_pending *pending);
/* Runs a KW_API_RERUN command until its record meets no version conflict. */
void kw_api_call_rerunning(struct kw_api_call *call);

/* ---- watch.c */
struct kw_api_watch_state *kw_api_watch_state_new(void);
void kw_api_watch_state_free(struct kw_api_watch_state *watchers);
void kw_api_watch_heartbeat(struct kw_api *api);          /* sends a heartbeat to all watchers */
void kw_api_watch_role(struct kw_api *api);               /* sends one if the leader has changed */
void kw_api_watch_resume(struct kw_api_session *session); /* after a long reply */
void kw_api_watch_leader(struct kw_api_call *call);       /* replies with the node ID, and sends only heartbeats */
