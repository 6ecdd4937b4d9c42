/* The thresholds at which a script's past calls change how its next one runs. */
#include "lua/client_scripts/script_profile.h"

#include <sys/param.h>

#include "cluster/slot.h"
#include "cluster/txn/txn.h"

enum { MAX_RUNS = 8 };

/* A forwarded call that needs another shard wastes a step, and a coordinator costs a local call about as much. */
enum { REMOTE_PENALTY = 2, REMOTE_THRESHOLD = 8, MAX_REMOTE_SCORE = 16 };

/* A needless token delays other scripts, so a rare need does not count. A steady one doubles the calls that take it. */
enum { TOKEN_THRESHOLD = 3, MAX_TOKEN_SCORE = 9 };

/* A wrong guess costs one step and a right one saves at least two, so guessing pays off at a hit rate of one third. */
enum { HOME_REWARD = 2, HOME_THRESHOLD = 4, MAX_HOME_SCORE = 8 };

/* A call that does not finish with copies locks the contended key, and makes the concurrent ones start over. */
enum { COPY_PENALTY = 4, COPY_THRESHOLD = 8, MAX_COPY_DOUBT = 16, COPY_SKIPS = 64 };

/*
 * A read of many hops rarely fits between the writes to a busy key. It then runs several times, and takes locks anyway.
 * A shorter one keeps trying, because it is cheap to repeat, and its locks would delay the writers.
 */
enum { SLOW_READ_HOPS = 3, LOCKED_READS = 32 };

/* A loop that has ended soon after its prefetch gets enough hops to end without one. */
enum { PREFETCH_DELAY_FACTOR = 4, MAX_PREFETCH_DELAY_HOPS = 256 };

struct kw_script_reach *kw_script_profile_reach(struct kw_script_profile *profile, struct kw_arg first_key) {
    return kw_slot_has_tag(first_key.data, first_key.len) ? &profile->tagged : &profile->untagged;
}

bool kw_script_profile_needs_token(const struct kw_script_reach *reach) {
    return reach->token_calls > 0;
}

static void lower(unsigned *score) {
    if (*score > 0) (*score)--;
}

bool kw_script_profile_tries_forwarding(struct kw_script_reach *reach) {
    if (reach->token_calls > 0 || reach->remote_score >= REMOTE_THRESHOLD) return false;
    lower(&reach->remote_score);
    lower(&reach->token_score);
    return true;
}

void kw_script_profile_record_reach(struct kw_script_reach *reach, const struct kw_txn_summary *summary) {
    if (summary->ran && reach->runs < MAX_RUNS) reach->runs++;
    if (summary->used_remote)
        reach->remote_score = MIN(reach->remote_score + REMOTE_PENALTY, MAX_REMOTE_SCORE);
    else
        lower(&reach->remote_score);

    if (summary->needed_token && summary->held_token) {
        reach->token_score = MIN(reach->token_score + 2, MAX_TOKEN_SCORE); /* forwarding may have lowered it by 1 */
        if (reach->token_score >= TOKEN_THRESHOLD) reach->token_calls = 1U << reach->token_score;
    } else {
        lower(summary->held_token ? &reach->token_calls : &reach->token_score);
    }
}

bool kw_script_profile_expects_home(const struct kw_script_profile *profile) {
    return profile->home_score >= HOME_THRESHOLD;
}

bool kw_script_profile_tries_copies(struct kw_script_profile *profile) {
    if (profile->copy_skips == 0) return true;
    profile->copy_skips--;
    return false;
}

bool kw_script_profile_trusts_copies(const struct kw_script_profile *profile) {
    return profile->copy_doubt < COPY_THRESHOLD;
}

bool kw_script_profile_expects_conflicts(struct kw_script_profile *profile) {
    if (profile->locked_reads == 0) return false;
    profile->locked_reads--;
    return true;
}

static void record_loop(struct kw_script_profile *profile, const struct kw_txn_summary *summary) {
    if (summary->gave_up_reading && summary->script_hops >= SLOW_READ_HOPS) profile->locked_reads = LOCKED_READS;
    if (summary->used_list) {
        profile->prefetch_delay_hops = 0;
    } else if (summary->list_prefetch_hop > 0) {
        profile->prefetch_delay_hops = MIN(PREFETCH_DELAY_FACTOR * summary->list_prefetch_hop, MAX_PREFETCH_DELAY_HOPS);
    }
}

void kw_script_profile_record(struct kw_script_profile *profile, const struct kw_txn_summary *summary) {
    record_loop(profile, summary);
    if (summary->tried_copies) {
        if (!summary->left_home && profile->copy_doubt > 0) profile->copy_doubt--;
        if (summary->left_home && profile->copy_doubt < MAX_COPY_DOUBT) profile->copy_doubt += COPY_PENALTY;
        profile->copy_skips = !summary->left_home || kw_script_profile_trusts_copies(profile) ? 0 : COPY_SKIPS;
    }
    if (summary->read_at_home && profile->home_score < MAX_HOME_SCORE) profile->home_score += HOME_REWARD;
    if (!summary->read_at_home && profile->home_score > 0) profile->home_score--;
    if (summary->better_home != SIZE_MAX) profile->home_key = (unsigned)summary->better_home;
}
