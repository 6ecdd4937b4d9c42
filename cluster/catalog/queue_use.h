/*
 * How requests use a list, sorted set or stream on which a client may be blocked.
 *
 * A server serves its blocked clients after each request, but only once after a merged transaction. Suppose that eight
 * workers are blocked, and that eight requests each push a job and cap the list at three. One server delivers all jobs,
 * and the merged transaction would drop five. So requests may not be merged if one of them can wake a client, and a
 * later one can remove or see that data. Only the node knows whether a client is blocked
 * (module/txn/locks/admission.c).
 *
 * Requests that only append stay merged. To the blocked client, that is as if it had arrived just after them.
 *
 * Thread-safe.
 */
#pragma once

#include "base/arg.h"

struct kw_command;

enum kw_queue_effect {
    KW_QUEUE_FEEDS = 1 << 0,   /* can wake a blocked client */
    KW_QUEUE_DEPENDS = 1 << 1, /* can read, overwrite or remove what that client would have taken */
    KW_QUEUE_TRIMS = 1 << 2,   /* can remove elements beyond an unknown length */
    KW_QUEUE_CAPS = 1 << 3,    /* likewise for a known length */
    KW_QUEUE_REMOVES = 1 << 4, /* can remove an element of a list or sorted set; never the only effect */
};

/* What one request, or several merged ones, do to a key. An unused key has all zeros. */
struct kw_queue_use {
    uint32_t appended;     /* the number of elements; a script counts as one */
    uint32_t cap;          /* with KW_QUEUE_CAPS, the lowest such length */
    uint8_t effects;       /* enum kw_queue_effect */
    uint8_t later_effects; /* those of the requests that follow one with KW_QUEUE_FEEDS */
};

#define KW_QUEUE_NEVER_SAFE UINT32_MAX

/* Returns a command's use of each of its keys. `argc` is 0 if the arguments are unknown. */
struct kw_queue_use kw_queue_use_of_command(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc);

/* Returns the effects of a script's call. Of its arguments, at most the sign of the one after the key is known. */
uint8_t kw_queue_use_effects_in_script(const struct kw_command *cmd, bool is_second_arg_positive);

/* Adds another command of the same request. */
void kw_queue_use_add_command(struct kw_queue_use *use, struct kw_queue_use command);

/* Adds later requests. */
void kw_queue_use_merge(struct kw_queue_use *use, struct kw_queue_use later);

/*
 * Returns how many elements the key must have for the requests to stay merged while a client is blocked on it. That is
 * 0 if they always can, and KW_QUEUE_NEVER_SAFE if no length is enough.
 */
uint32_t kw_queue_use_safe_length(struct kw_queue_use use);
