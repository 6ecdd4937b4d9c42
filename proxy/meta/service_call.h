/* Sends commands to the metadata service. Worker thread only. */
#pragma once

#include "base/args.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/handler.h"

enum {
    KW_KEYWAY_WRITE = 1,   /* the command gets a request ID */
    KW_KEYWAY_CHECKED = 2, /* the proxy has validated the setting in the command */
};

/*
 * Sends a copy of a KEYWAY command to the metadata service, which must be configured. Makes `req` asynchronous, and
 * completes it with the reply. If `finish` is not NULL, it must do that instead, and gets RESP2 in job->out.
 */
void kw_service_call_keyway(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                            unsigned flags, void (*finish)(struct kw_async_job *job));

/* Does kw_meta_client_call() for a command that has a RESP2 reply and needs no other option. */
typedef bool kw_leader_reply_fn(void *ctx, const char *reply, size_t len);
struct kw_meta_call *kw_service_call_leader(struct kw_meta_client *leader, const struct kw_arg *argv, size_t argc,
                                            unsigned timeout_ms, kw_leader_reply_fn *fn, void *ctx);
