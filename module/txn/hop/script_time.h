/*
 * Decides what TIME returns to a script, by the second rule in expiry.h.
 *
 * A token bucket reads TIME, and then needs a key whose name it has computed. Before its next hop locks that key,
 * another client stores a later time there. The script would move that time back, and the next call would be credited
 * twice for the difference.
 *
 * The next hop therefore starts with a dry run: it replays the journal with the current time, and runs no command. If
 * the script makes exactly the same calls, nothing depends on the old time yet, and the current one replaces it.
 * Otherwise, the script has used the old time, and keeps it from then on.
 *
 * These functions use neither the server nor the journal. Main thread only.
 */
#pragma once

#include "module/lib/arena.h"

/* The state of one run of a script. It starts with all zeros. */
struct kw_script_time {
    uint64_t digest; /* of the calls since the first TIME; 0 before that */
    enum {
        KW_TIME_FIXED,     /* the script has all of its keys, or has used the time */
        KW_TIME_TENTATIVE, /* a later hop can replace the time */
        KW_TIME_DRY_RUN,   /* this hop is trying to */
    } state;
};

/*
 * Adds a call to the digest. If the call has suspended the script without running, pass only its keys as `args`,
 * because it can still get another time.
 */
void kw_script_time_note_call(struct kw_script_time *time, struct kw_text name, struct kw_text_list args);

/* Returns the Unix time in a reply to TIME, in microseconds, or 0 for any other reply. */
long long kw_script_time_parse(struct kw_arena *arena, struct kw_text reply);
/* Returns the reply to TIME, or one in the arena with `min_us` if that is later. An error stays as it is. */
struct kw_text kw_script_time_at_least(struct kw_arena *arena, struct kw_text reply, long long min_us);
