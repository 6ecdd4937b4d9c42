/*
 * What one worker has learned from the cross-slot calls of a script.
 *
 * A new script is on probation. The hop script compiles it on every call, and it takes the token in case it needs an
 * undeclared key on another shard. Once it has run, it is embedded in its own copy of the hop script, which the nodes
 * compile once. After several runs on one shard, it is forwarded without a coordinator. A script that does need
 * another shard takes a token until it has not done so for a while. At first, the token covers all keys.
 * After several such calls, it covers as wide a prefix as they have needed. Calls with a hash tag are profiled
 * separately.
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
    uint64_t remote_us;   /* when one last needed an undeclared key on another shard; 0: never */
    unsigned runs;        /* completed runs, saturating at a small limit */
    unsigned remote_runs; /* those that needed such a key, likewise */
    unsigned levels;      /* the highest of their kw_txn_summary.levels */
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

/* Returns true if the script is on probation, or has recently needed an undeclared key on another shard. */
bool kw_script_profile_needs_token(const struct kw_script_reach *reach, uint64_t now_us);

/* Returns the token_levels for the next call. See struct kw_txn_options. */
unsigned kw_script_profile_token_levels(const struct kw_script_reach *reach);

/* Records a call. It counts as completed if the script compiled and either finished or raised its own error. */
void kw_script_profile_record_reach(struct kw_script_reach *reach, const struct kw_txn_summary *summary,
                                    uint64_t now_us);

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
