/*
 * Work over several slots that only reads locks nothing. It watches the keys of other shards, each shard's on a private
 * link, reads their values, does the work, and asks whether any key was touched since. Worker's thread.
 */
#ifndef KW_PROXY_ACROSS_WATCHED_H
#define KW_PROXY_ACROSS_WATCHED_H

#include <stdbool.h>
#include <stddef.h>

#include "lua/across/plan.h"

struct kw_link;
struct kw_node;
struct kw_own_call;

/* The link to one shard. */
struct kw_watched {
    struct kw_watched *next;
    struct kw_node *node; /* borrowed */
    struct kw_link *link; /* borrowed from the node's private links; NULL: it was lost */
    bool refused;         /* the node watches not all of them */
};

/*
 * Sends PEEK (`frame`) behind WATCH, or CHECK, which has no frame. `own` gets the reply to PEEK, or to EXEC: see
 * kw_watched_untouched(). False: nothing was sent.
 */
bool kw_watched_send(struct kw_watched **list, struct kw_node *node, const struct kw_across *plan,
                     const struct kw_across_call *call, const struct kw_str *frame, struct kw_own_call *own);

/* Whether the reply to CHECK says that all keys are as they were read. `text` may be NULL. */
bool kw_watched_untouched(const char *text);

/* Gives the links back. Nothing may be under way on them but what was sent without an `own`. */
void kw_watched_release(struct kw_watched **list);

#endif
