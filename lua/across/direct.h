/*
 * A script whose keys lie in several slots of one shard needs nothing of WORK if it touches only these, one at a time
 * (lua/reach.h). It runs nearly as it is, on a link for clients. Its keys come as arguments, since a node would refuse
 * them, and a line in front sees that all are here and not locked. The answer has the form of WORK's. Any thread.
 */
#ifndef KW_LUA_ACROSS_DIRECT_H
#define KW_LUA_ACROSS_DIRECT_H

#include <stdbool.h>
#include <stddef.h>

#include "base/arg.h"
#include "base/digest.h"
#include "base/str.h"

struct kw_direct {
    struct kw_str text;  /* own; empty: the job is no such script */
    struct kw_str words; /* own; what follows the script in its call, in RESP */
    size_t word_count;
    char sha1[KW_SHA1_HEX + 1], own_sha1[KW_SHA1_HEX + 1]; /* at the node, and for the client */
    bool reads;
};

/* `words` are the keys, and behind them the arguments. `direct` stays empty where the text does not allow it. */
void kw_direct_init(struct kw_direct *direct, const struct kw_arg *text, const char *sha1, const struct kw_arg *words,
                    size_t key_count, size_t count, bool reads);
void kw_direct_deinit(struct kw_direct *direct);

/* Appends the call. `whole`: with the text, for a node that does not know it. */
void kw_direct_write(const struct kw_direct *direct, bool whole, struct kw_str *out);

/* Makes an error of the node name the client's own script. */
void kw_direct_mend_error(const struct kw_direct *direct, char *error, size_t len);

#endif
