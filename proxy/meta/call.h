/* Sends KEYWAY commands to the metadata service on behalf of other commands. Worker thread. */
#ifndef KW_PROXY_META_CALL_H
#define KW_PROXY_META_CALL_H

#include "proxy/session/call.h"

/*
 * Forwards the client's KEYWAY command, whose reply comes later. A metadata service must be configured. `changes` marks
 * a write. `checked` tells the service that the proxy has validated the setting in the command.
 */
void kw_keyway_forward(struct kw_command_call *call, bool changes, bool checked);

/* Receives the RESP2 reply or error, borrowed for the call. It must complete the asynchronous request. */
typedef void kw_keyway_reply_fn(struct kw_worker *worker, struct kw_request *req, const struct kw_str *reply,
                                void *ctx);

/*
 * Sends the write `argv` (copied, starting with KEYWAY) with a request ID. A metadata service must be configured.
 * Makes `req` asynchronous. `on_reply` runs once, later, on the same worker.
 */
void kw_keyway_write(struct kw_worker *worker, struct kw_request *req, const struct kw_arg *argv, size_t argc,
                     kw_keyway_reply_fn *on_reply, void *ctx);

#endif
