/*
 * The commands that use one value, or one member of a collection. A single read, its probe, determines the reply of
 * such a write. The field of a hash counts as a member.
 */
#pragma once

#include "module/lib/arena.h"

enum kw_point_scope { KW_WHOLE_KEY, KW_SET_MEMBER, KW_HASH_MEMBER, KW_ZSET_MEMBER };

struct kw_point_command {
    const char *name;
    size_t argc;               /* 0: any, as long as it has the member */
    enum kw_point_scope scope; /* what a read depends on, or a write changes */
    size_t member;             /* the index of that argument, or 0 */
    const char *probe;         /* NULL for a read */
    enum { KW_IF_PRESENT, KW_IF_ABSENT, KW_ALWAYS_OK, KW_SUM } reply;
    size_t number; /* an argument that must be a small integer, or 0. A sum adds it, and otherwise 1. */
};

/* Returns a static description, or NULL for any other call. `argv` must not be empty. */
const struct kw_point_command *kw_point_command_find(struct kw_text_list argv);
/* Returns the reply of a write, or an empty text if it may fail. */
struct kw_text kw_point_command_predict(struct kw_arena *arena, const struct kw_point_command *write,
                                        struct kw_text_list argv, struct kw_text probe_reply);
