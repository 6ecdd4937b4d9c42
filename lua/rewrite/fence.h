/*
 * The scripts that enforce FENCED on a node, built from the files in fence/. proxy/request/fence.h describes the
 * protocol. The texts are constant and live as long as the process. Any thread.
 */
#ifndef KW_LUA_REWRITE_FENCE_H
#define KW_LUA_REWRITE_FENCE_H

#include <stddef.h>

#include "base/arg.h"

enum kw_fence_script {
    KW_FENCE_GATE,          /* decides whether the token is accepted, and maintains the record */
    KW_FENCE_CHECK,         /* one line to put in front of a client's script */
    KW_FENCE_COMMAND_RESP2, /* the check, and then the command in ARGV */
    KW_FENCE_COMMAND_RESP3,
    KW_FENCE_SCRIPT_COUNT,
};

struct kw_arg kw_fence_script(enum kw_fence_script script);

/*
 * If `argv` is an EVAL of a KW_FENCE_COMMAND script, returns the index at which the wrapped command starts. It ends
 * before the last argument. Otherwise returns 0.
 */
size_t kw_fence_wrapped_command(const struct kw_arg *argv, size_t argc);

/* The embedded files. */
extern const char kw_fence_record_text[], kw_fence_gate_text[], kw_fence_check_text[];

#endif
