/*
 * What a client has sent whose keys have other names at the nodes, for people who look at its commands (MONITOR,
 * SLOWLOG), from what its node got. Any thread.
 */
#ifndef KW_LUA_REWRITE_ORIGINAL_ARGS_H
#define KW_LUA_REWRITE_ORIGINAL_ARGS_H

#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_own_words {
    struct kw_arg *argv; /* own; its bytes are borrowed from the command, or in the fields below */
    size_t argc;
    struct kw_str script;
    char *names; /* own; room for names that families have changed */
    char key_count[24];
};

/* `argv` has the command that the node got, `space` the number of its names: see kw_space_of(). */
void kw_own_words_init(struct kw_own_words *own, unsigned space, const struct kw_arg *argv, size_t argc);
void kw_own_words_deinit(struct kw_own_words *own);

/*
 * If `argv` is an EVAL that wraps a FENCED command (lua/scripts/fence/), returns the index at which that command
 * starts. It ends before the last argument. Otherwise returns 0.
 */
size_t kw_fence_wrapped_command(const struct kw_arg *argv, size_t argc);

#endif
