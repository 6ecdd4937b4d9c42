/*
 * Lets the nodes decide whether a request's key names are current (module/families/families.c). The proxy never decides
 * that. It only adds what a node cannot see in the command itself, and reports the nodes that have rejected something,
 * so that families/switch.c asks them for their families. Worker thread only.
 */
#pragma once

#include "base/str.h"
#include "proxy/core/request.h"

/*
 * Like kw_link_request_send(). Adds the worker's families to a listing, and the watched keys to EXEC. Every request
 * without a slot and every transaction is sent this way. Any other names all the keys that it depends on.
 */
int kw_family_check_send(struct kw_link *link, struct kw_request *req, const char *bytes, size_t len);

/* Returns false until it is known whether the node has the module. EXEC after WATCH must not be sent before that. */
bool kw_family_check_may_exec(const struct kw_link *link);
/* Appends an EXEC that the node rejects if a watched key has been renamed. `watched` has their names as bulk strings.
 */
void kw_family_check_append_exec(const struct kw_link *link, const struct kw_str *watched, struct kw_str *out);

/* Returns true if the replica is known to have the worker's families. Otherwise, it starts to find out. */
bool kw_family_check_replica(struct kw_link *link);

/* Returns true if the error means that a listing must be sent again, because the node has no module to check it. */
bool kw_family_check_is_unsupported(struct kw_link *link, const struct kw_request *req, const char *text, size_t len);

/* Call it for each reply that may be a rejection. `text` is its start. */
void kw_family_check_note_reply(struct kw_link *link, const char *text, size_t len);
