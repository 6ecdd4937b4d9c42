/*
 * What one worker has learned from the cross-slot calls of a script.
 *
 * Once a script has run, it is embedded in its own copy of the hop script, which the nodes compile once. It is then
 * forwarded without a coordinator, unless it often needs an undeclared key on another shard. If its calls keep being
 * undone because they need the token, the next ones take that at once. Calls with a hash tag are profiled separately.
 *
 * If a script declares keys on several shards, the profile also learns which key it uses first, and whether it often
 * finishes after reading on that key's shard. It also learns whether the script can finish on one shard with copies of
 * its other keys, and which key cannot be copied.
 *
 * For a script that loops, it learns whether prefetching a whole list pays off, and whether reading without locks does.
 *
 * Not thread-safe.
 */
#pragma once

#include "base/arg.h"

struct kw_txn_summary;

/* Which undeclared keys a script's calls have used. */
struct kw_script_reach {
    unsigned runs;         /* completed runs, saturating at a small limit */
    unsigned remote_score; /* rises with calls that need one on another shard, and falls with others */
    unsigned token_score;  /* rises with calls that turn out to need the token, and falls with those that do not */
    unsigned token_calls;  /* the calls to run with the token before the next try without it */
};

struct kw_script_profile {
    struct kw_script_reach untagged, tagged;
    unsigned home_key;   /* the index of the declared key that it is expected to use first, or cannot copy */
    unsigned home_score; /* rises with calls that only read on the home shard, and falls with others */
    unsigned copy_doubt; /* rises with calls that cannot finish with copies of their keys, and falls with others */
    unsigned copy_skips; /* the calls to run without copies before the next try */

    unsigned locked_reads;        /* the calls to run with locks before the next try without them */
    unsigned prefetch_delay_hops; /* see struct kw_txn_options */
};

/* Returns the part of the profile for a call with this first key, which is empty if there is none. */
struct kw_script_reach *kw_script_profile_reach(struct kw_script_profile *profile, struct kw_arg first_key);

/* Returns true if the next call should start with the token. */
bool kw_script_profile_needs_token(const struct kw_script_reach *reach);

/* Returns true if the next call should run without a coordinator. It then counts as one that needs none. */
bool kw_script_profile_tries_forwarding(struct kw_script_reach *reach);

/* Records a call with a coordinator. It is completed if the script compiled, and finished or raised its own error. */
void kw_script_profile_record_reach(struct kw_script_reach *reach, const struct kw_txn_summary *summary);

/* Returns true if a call with keys on several shards is likely enough to only read on its home shard. */
bool kw_script_profile_expects_home(const struct kw_script_profile *profile);

/* Returns true if the next call should try to finish with copies of its other keys. */
bool kw_script_profile_tries_copies(struct kw_script_profile *profile);

/* Returns true if such a call is likely enough to finish that calls need not take turns on the contended key. */
bool kw_script_profile_trusts_copies(const struct kw_script_profile *profile);

/* Returns true if the next call should take locks even if it only reads. */
bool kw_script_profile_expects_conflicts(struct kw_script_profile *profile);

/* Records a completed call with keys on several shards, which was the only command of its transaction. */
void kw_script_profile_record(struct kw_script_profile *profile, const struct kw_txn_summary *summary);
