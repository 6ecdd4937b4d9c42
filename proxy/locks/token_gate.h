/*
 * Fenced requests. Each is a transaction in one slot, even if the client sent a single command:
 *
 *   MULTI, EVAL gate, command ..., EXEC
 *
 * The slot has a record of the lock's holders (lua/scripts/fenced/). Every command that writes first checks that the
 * record lists the token. Reads need no check, because their replies are discarded unless the gate accepts the token.
 *
 * If the record neither lists the token nor knows that it is stale, the gate replies with the record's nonce. The
 * request is then parked, which holds back the client's later requests for that slot. The proxy reads the lock's
 * holders from the metadata service, and resends the request with them and the nonce. The gate uses the holders only
 * if the nonce is unchanged. Every successor was then admitted either before the read, which reflects it, or into
 * this same record. So it is safe to lose a record, and for a proxy to stall between any two steps.
 *
 * Worker thread only.
 */
#pragma once

#include "base/arg.h"
#include "base/str.h"

struct kw_link;
struct kw_request;

/* The name of a record is this prefix, the slot's hash tag, "}" and the name of the lock. */
#define KW_TOKEN_GATE_PREFIX "keyway:fence:{"

/* Appends the name of the lock's record in `slot`, unencoded. */
void kw_token_gate_record_name(struct kw_str *out, const struct kw_arg *lock, unsigned slot);

/* Appends MULTI and the call of the gate, in RESP. With `needs_stable_slot`, it waits for a migration. */
void kw_token_gate_begin_frames(struct kw_str *out, const struct kw_arg *record, const struct kw_arg *token,
                                bool needs_stable_slot);

/*
 * Acts on the gate's verdict when req->reply is the complete reply to EXEC. If the token was rejected, the reply
 * becomes an error. Returns false if the request was taken off the link and parked to verify the token.
 */
bool kw_token_gate_check_reply(struct kw_link *link, struct kw_request *req);

/* Turns the reply to EXEC into the client's reply by removing the verdict. Returns false if memory is exhausted. */
bool kw_token_gate_unwrap_reply(struct kw_request *req);
