/* What a worker measures about a script: the profile that changes how it runs, and its statistics. */
#include "lua/script/profile.h"

#include <limits.h>

#include "cluster/slot.h"
#include "cluster/txn/coordinator.h"
#include "lua/script/stats.h"

/* ---- the profile ---- */

enum { PROBATION_RUNS = 8 };

/* A wrong guess costs one step and a right one saves at least two, so guessing pays off at a hit rate of one third. */
enum { HOME_REWARD = 2, HOME_THRESHOLD = 4, MAX_HOME_SCORE = 8 };

static const uint64_t REMOTE_MEMORY_US = 600ULL * 1000 * 1000;

struct kw_script_reach *kw_script_profile_reach(struct kw_script_profile *profile, struct kw_arg first_key) {
    return kw_slot_has_tag(first_key.data, first_key.len) ? &profile->tagged : &profile->untagged;
}

bool kw_script_reach_needs_token(const struct kw_script_reach *reach, uint64_t now_us) {
    return reach->runs < PROBATION_RUNS || (reach->remote_us && now_us - reach->remote_us < REMOTE_MEMORY_US);
}

unsigned kw_script_reach_token_levels(const struct kw_script_reach *reach) {
    return reach->remote_runs < PROBATION_RUNS ? UINT_MAX : reach->levels;
}

void kw_script_reach_record(struct kw_script_reach *reach, const struct kw_txn_summary *summary, uint64_t now_us) {
    if (summary->ran && reach->runs < PROBATION_RUNS) reach->runs++;
    if (summary->ran && summary->used_remote && reach->remote_runs < PROBATION_RUNS) reach->remote_runs++;
    if (summary->used_remote) reach->remote_us = now_us;
    if (summary->levels > reach->levels) reach->levels = summary->levels;
}

bool kw_script_profile_expects_home(const struct kw_script_profile *profile) {
    return profile->home_score >= HOME_THRESHOLD;
}

void kw_script_profile_record_home(struct kw_script_profile *profile, bool read_at_home) {
    if (read_at_home && profile->home_score < MAX_HOME_SCORE) profile->home_score += HOME_REWARD;
    if (!read_at_home && profile->home_score > 0) profile->home_score--;
}

/* ---- statistics, in a histogram with four buckets for each power of two ---- */

enum { FIRST_US = 8, STEPS = 4 };

static unsigned bucket_of(uint64_t us) {
    if (us < FIRST_US) return 0;
    unsigned power = 63U - (unsigned)__builtin_clzll(us);
    unsigned bucket = (power - 3) * STEPS + (unsigned)(us >> (power - 2) & 3) + 1;
    return bucket < KW_SCRIPT_BUCKETS ? bucket : KW_SCRIPT_BUCKETS - 1;
}

/* Returns the longest duration that falls into this bucket. */
static uint64_t bucket_max_us(unsigned bucket) {
    KW_ASSERT(bucket < KW_SCRIPT_BUCKETS);
    if (bucket == 0) return FIRST_US - 1;
    unsigned power = (bucket - 1) / STEPS + 3, step = (bucket - 1) % STEPS;
    return (UINT64_C(1) << power) + ((uint64_t)(step + 1) << (power - 2)) - 1;
}

void kw_script_stats_record(struct kw_script_stats *stats, uint64_t us, bool failed) {
    stats->calls++;
    stats->errors += failed;
    stats->total_us += us;
    if (us > stats->max_us) stats->max_us = us;
    stats->buckets[bucket_of(us)]++;
}

void kw_script_stats_add(struct kw_script_stats *sum, const struct kw_script_stats *from) {
    sum->calls += from->calls;
    sum->errors += from->errors;
    sum->slow += from->slow;
    sum->total_us += from->total_us;
    if (from->max_us > sum->max_us) sum->max_us = from->max_us;
    for (unsigned i = 0; i < KW_SCRIPT_BUCKETS; i++) sum->buckets[i] += from->buckets[i];
}

uint64_t kw_script_stats_quantile(const struct kw_script_stats *stats, double quantile) {
    KW_ASSERT(quantile >= 0 && quantile <= 1);
    double cumulative = 0, wanted = quantile * (double)stats->calls;
    for (unsigned i = 0; i < KW_SCRIPT_BUCKETS - 1; i++) {
        cumulative += stats->buckets[i];
        if (stats->buckets[i] && cumulative >= wanted)
            return bucket_max_us(i) < stats->max_us ? bucket_max_us(i) : stats->max_us;
    }
    return stats->max_us;
}
