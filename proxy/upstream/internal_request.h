/*
 * Internal requests: commands that the proxy sends on its own behalf, such as HELLO, SCRIPT LOAD or INFO. No client
 * gets the reply, which goes to the request's handler. They are never redirected, and have no timeout of their own.
 *
 * Each function that sends one returns 0 or KW_ENOMEM. After 0, the request is link->tail, where the caller may leave
 * data for its handler. After KW_ENOMEM, the handler is not called. Worker thread only.
 */
#pragma once

#include "proxy/core/request.h"

/*
 * One of the two functions is called, once, after the request has left the link. Either may be NULL. A NULL handler
 * stands for one that calls kw_internal_request_check_reply().
 */
struct kw_reply_handler {
    /* `text` is borrowed, and has at least the first KiB of the reply. It is not NUL-terminated. */
    void (*reply)(struct kw_link *link, struct kw_request *req, const char *text, size_t len);
    /* The link was closed first. `sent` is true if the node may have run the command. */
    void (*lost)(struct kw_link *link, struct kw_request *req, bool sent);
    size_t kept_bytes_max; /* limits keeps_reply: req->reply may be incomplete if it is larger; 0: no limit */
    bool keeps_reply;      /* req->reply holds the entire reply */
    bool needs_whole_text; /* `text` does */
    bool may_wait;         /* its link may pause for a slow client: see kw_link_check_pause() */
    bool is_setup;         /* part of the link's setup: the next tick resends it if the node is busy or loading */
    bool opens_bundle; /* takes only the header of an array, or the first error before it: see request/send/bundle.c */
};

extern const struct kw_reply_handler kw_ignore_reply;
extern const struct kw_reply_handler kw_setup_reply; /* like NULL, for a command of the link's setup */

/* Logs and counts an error reply, and ignores any other. */
void kw_internal_request_check_reply(struct kw_link *link, struct kw_request *req, const char *text, size_t len);

/* Queues the command that kw_resp_command() builds from `format`. */
int kw_internal_request_send(struct kw_link *link, const struct kw_reply_handler *handler, const char *format, ...)
    KW_PRINTF(3, 4);

/* A callback to embed in the struct that waits for a reply. */
struct kw_internal_call {
    /* Takes ownership of `text`, the entire reply, which is NULL if the link was lost. Must not use the link. */
    void (*on_reply)(struct kw_internal_call *call, char *text, size_t len);
    bool was_sent; /* set if the link was lost: the node may have run the command */
};

/* Queues a copy of a RESP frame, with a handler that passes the reply to `call`. */
int kw_internal_request_call_frame(struct kw_link *link, const char *bytes, size_t len, struct kw_internal_call *call);
/* Does the same for the command that kw_resp_command() builds from `format`. */
int kw_internal_request_call(struct kw_link *link, struct kw_internal_call *call, const char *format, ...)
    KW_PRINTF(3, 4);
