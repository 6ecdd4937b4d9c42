/* The replies and errors that many commands share. Loop thread only. */
#pragma once

#include "meta/api/api.h"

/* Writes an error reply and evaluates to false. */
#define KW_API_REJECT(out, ...) (kw_str_resp_error(out, __VA_ARGS__), false)
/* Writes a syntax error and returns false. */
bool kw_api_reply_syntax_error(struct kw_api_call *call);
/* Writes a redirection to the leader, or NOLEADER. */
void kw_api_reply_not_leader(struct kw_api *api, struct kw_str *out);
/* Writes the error reply for a Raft node error code: the write failed or is in doubt. */
void kw_api_reply_raft_error(struct kw_api *api, struct kw_str *out, int code);
/* The same, with the error codes of LOCK. */
void kw_api_reply_lock_error(struct kw_api *api, struct kw_str *out, int code);
/* Writes the error reply for a record that the state machine rejected. */
void kw_api_reply_result_error(struct kw_str *out, const struct kw_meta_record_result *result);

void kw_api_reply_pair_bulk(struct kw_str *out, const char *name, const void *bytes, size_t len);
kw_api_result_fn kw_api_reply_ok, kw_api_reply_version, kw_api_reply_deleted;
