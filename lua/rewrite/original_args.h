/* Recovers a client's original command from the rewritten one sent to a node, for MONITOR and SLOWLOG. Thread-safe. */
#ifndef KW_LUA_REWRITE_ORIGINAL_ARGS_H
#define KW_LUA_REWRITE_ORIGINAL_ARGS_H

#include <stddef.h>

#include "base/arg.h"
#include "base/str.h"

struct kw_original_args {
    struct kw_arg *argv; /* owned; the bytes point into the command or the fields below */
    size_t argc;
    struct kw_str script, unchecked_script; /* without the keyspace preamble; also without the ACL preamble */
    char *names;                            /* owned; buffer for restored key family names */
    char key_count[24];
};

/* `argv` is the command sent to the node, and `ns_id` the number of its namespace. */
void kw_original_args_init(struct kw_original_args *args, unsigned ns_id, const struct kw_arg *argv, size_t argc);
void kw_original_args_deinit(struct kw_original_args *args);

/*
 * If `argv` is an EVAL that wraps a FENCED command (lua/scripts/fence/), returns the index at which that command
 * starts. It ends before the last argument. Otherwise returns 0.
 */
size_t kw_fence_wrapped_command(const struct kw_arg *argv, size_t argc);

#endif
