/*
 * Lets EVALSHA work at a node that does not know the script. Before a link
 * carries a digest for the first time, it sends SCRIPT LOAD with the script's
 * text, so that commands pipelined behind it keep their order. If the node has
 * lost the script since, it answers NOSCRIPT, and redirect.c loads the script
 * again. That retry comes after later commands, so a link also repeats SCRIPT LOAD
 * for a script that has been idle for long enough to be evicted.
 */
#ifndef KW_PROXY_UPSTREAM_SCRIPT_LOAD_H
#define KW_PROXY_UPSTREAM_SCRIPT_LOAD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct kw_link;
struct kw_request;

/*
 * Loads the scripts that `req` calls, as far as they are known, before it is queued on the link. `bytes` is its
 * frame; NULL: req->frame.
 */
void kw_script_ensure(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Queues everything that must precede a request with KW_REQF_RUNS_SCRIPTS, including the above. */
void kw_script_prepare(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len);

/* Sends SCRIPT LOAD for a digest. False: no such script was known at `moment` (scripts.h), or no memory. */
bool kw_script_send(struct kw_link *link, const char *sha1, size_t len, uint32_t moment);

/* The digest that the request's frame names; borrowed. False: the frame does not tell. */
bool kw_script_digest(const struct kw_request *req, const char **sha1, size_t *len);

#endif
