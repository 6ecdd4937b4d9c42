/*
 * One worker's profiles of the scripts that run in the cross-slot runtime.
 *
 * A new script is on probation. The runtime compiles it on every call, and it takes the token in case it needs an
 * undeclared key on another shard. Once it has run, it is embedded in its own copy of the runtime, which the nodes
 * compile once. After several runs on one shard, it is forwarded without a coordinator. A script that does need
 * another shard takes a token until it has not done so for a while. At first, the token covers all keys.
 * After several such calls, it covers as wide a prefix as they have needed. Calls with a hash tag are profiled
 * separately.
 *
 * If a script declares keys on several shards, the profile also learns which key it uses first, and whether it often
 * finishes after reading on that key's shard.
 *
 * Not thread-safe.
 */
#ifndef KW_LUA_REGISTRY_PROFILE_H
#define KW_LUA_REGISTRY_PROFILE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/arg.h"
#include "base/str.h"
#include "base/table.h"
#include "cluster/txn/scripts.h"

struct kw_scripts;
struct kw_txn_summary;

/* Which undeclared keys a script's calls have used. */
struct kw_script_reach {
    uint64_t remote_us;   /* when one last needed an undeclared key on another shard; 0: never */
    unsigned runs;        /* completed runs, saturating at a small limit */
    unsigned remote_runs; /* those that needed such a key, likewise */
    unsigned levels;      /* the highest of their kw_txn_summary.levels */
};

struct kw_script_profile {
    struct kw_table_node node;
    char sha1[KW_SHA1_HEX + 1];
    struct kw_str source;          /* owned */
    struct kw_txn_script *runtime; /* a reference; NULL until it is first needed */
    uint64_t source_known;         /* kw_scripts_changes() when the registry last had the source */
    uint64_t runtime_known;        /* likewise for the runtime */
    struct kw_script_reach untagged, tagged;
    unsigned home_key;    /* the index of the declared key that it is expected to use first */
    unsigned home_score;  /* rises with calls that only read on the home shard, and falls with others */
    unsigned analysis;    /* flags from analysis.h */
    bool mentions_writes; /* it contains the name of a write command */
};

/* An empty cache is all zeros. It is emptied when it outgrows its memory limit. */
struct kw_script_profiles {
    struct kw_table table;
    size_t bytes;
};

void kw_script_profiles_deinit(struct kw_script_profiles *profiles);

/*
 * These return a script's profile, valid until the next call to either. The first returns NULL if `scripts` does not
 * have the script. The second registers it there.
 */
struct kw_script_profile *kw_script_profile_of_digest(struct kw_script_profiles *profiles, struct kw_scripts *scripts,
                                                      const struct kw_arg *sha1);
struct kw_script_profile *kw_script_profile_of_text(struct kw_script_profiles *profiles, struct kw_scripts *scripts,
                                                    const struct kw_arg *text);

/* Returns the profile if it is cached, even after SCRIPT FLUSH. Otherwise returns NULL. `sha1` is in lowercase. */
struct kw_script_profile *kw_script_profile_find(const struct kw_script_profiles *profiles, const char *sha1);

/*
 * Returns the runtime with the script embedded, borrowed, and makes sure that `scripts` has it. Returns NULL if the
 * script has not run yet: only a text that compiles by itself cannot break out of the function that it is embedded in.
 */
struct kw_txn_script *kw_script_profile_runtime(struct kw_script_profiles *profiles, struct kw_script_profile *profile,
                                                struct kw_scripts *scripts);

/* Returns the part of the profile for a call with this first key, which is empty if there is none. */
struct kw_script_reach *kw_script_profile_reach(struct kw_script_profile *profile, struct kw_arg first_key);

/* Returns true if the script is on probation, or has recently needed an undeclared key on another shard. */
bool kw_script_reach_needs_token(const struct kw_script_reach *reach, uint64_t now_us);

/* Returns the token_levels for the next call. See struct kw_txn_options. */
unsigned kw_script_reach_token_levels(const struct kw_script_reach *reach);

/* Records a call. It counts as completed if the script compiled and either finished or raised its own error. */
void kw_script_reach_record(struct kw_script_reach *reach, const struct kw_txn_summary *summary, uint64_t now_us);

/* Returns true if a call with keys on several shards is likely enough to only read on its home shard. */
bool kw_script_profile_expects_home(const struct kw_script_profile *profile);

/* Records whether a completed call with keys on several shards only read on its home shard. */
void kw_script_profile_record_home(struct kw_script_profile *profile, bool read_at_home);

#endif
