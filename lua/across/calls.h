/* What a plan's calls look like on the wire, and what the answers mean. Pure; any thread. */
#ifndef KW_LUA_ACROSS_CALLS_H
#define KW_LUA_ACROSS_CALLS_H

#include <stdbool.h>
#include <stddef.h>

#include "base/str.h"
#include "lua/across/plan.h"

/*
 * Appends the call in RESP. `other` is the id of another primary that serves slots ("": there is none, and then nothing
 * is ever locked). `whole`: with the script's text, for a node that does not know it.
 */
void kw_across_write(const struct kw_across *plan, const struct kw_across_call *call, const char *other, bool whole,
                     struct kw_str *out);

/* `text` is a node's whole reply, and is the answer's from here on. Free answer->items with kw_free. */
void kw_across_read(char *text, size_t len, struct kw_across_answer *answer);

/* Whether it is the error of a node that runs nothing now, or does not serve the slot any more. */
bool kw_across_is_passing(const char *text, size_t len);

/* Whether the node does not know the script, so that the call has to be sent again with its text. */
bool kw_across_lacks_script(const char *text, size_t len);

/* Appends SWEEP for the slots from..to, as kw_across_write() does. */
void kw_across_write_sweep(unsigned from, unsigned to, const char *other, bool whole, struct kw_str *out);

/* Appends OPEN for a slot. */
void kw_across_write_open(unsigned slot, const char *other, bool whole, struct kw_str *out);

/* What a sweep has found. */
struct kw_across_found {
    /* Its maxmemory-policy may delete locks. */
    void (*evicts)(void *ctx);
    /* A lock, or a commit record: that has no key, and a deadline of 0. */
    void (*old)(void *ctx, const struct kw_across_old *old);
    /* A slot that is shut towards the node with this id although nothing is locked there: it may be moving. */
    void (*shut)(void *ctx, unsigned slot, const struct kw_arg *id);
    void *ctx;
};
void kw_across_read_sweep(const char *text, size_t len, const struct kw_across_found *found);

#endif
