/*
 * Decides how a cross-slot script runs: on which home shard, whether on copies of its other keys, and whether in a
 * batch with other scripts (jobs/batch.c). The decisions follow the script's profile, which each call updates. A
 * wrong one only costs steps.
 */
#include "proxy/txn/scripts/script_strategy.h"

#include "cluster/txn/shortcuts.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/features.h"
#include "proxy/core/worker.h"
#include "proxy/txn/load/hot_key.h"
#include "proxy/txn/load/load.h"

static bool may_copy(const struct kw_txn_job *job) {
    if (job->client->plan.flags & KW_REQF_TRACKING) return false; /* a node tracks no reads of a copy */
    if (!kw_shortcuts_allow(KW_SHORTCUT_COPIES)) return false;
    return !job->takes_token && job->program.key_count <= KW_TXN_MAX_COPIED_KEYS;
}

static bool starts_on_copies(const struct kw_txn_job *job) {
    return may_copy(job) && job->program.script_writes && !job->expects_reads;
}

static struct kw_script_profile *profile_of(struct kw_worker *worker, const struct kw_txn_source *source) {
    return &kw_script_of_digest(worker->scripts.cache, (struct kw_arg){source->sha1, KW_SHA1_HEX})->profile;
}

static void use_learned_home(struct kw_txn_program *program, const struct kw_script_profile *profile) {
    if (profile->home_key < program->key_count) program->home_key = profile->home_key;
}

bool kw_script_strategy_choose(struct kw_worker *worker, struct kw_txn_job *job, struct kw_txn_options *options) {
    struct kw_txn_program *program = &job->program;
    struct kw_script_profile *profile = profile_of(worker, program->sources);
    size_t hottest = kw_txn_hot_key_find(worker, program);
    options->prefetch_delay_hops = profile->prefetch_delay_hops;
    options->expects_conflicts = kw_script_profile_expects_conflicts(profile);
    options->may_copy = may_copy(job);
    options->copies_keys = starts_on_copies(job) && kw_script_profile_tries_copies(profile);
    if (options->copies_keys && hottest != SIZE_MAX) {
        program->home_key = hottest;
    } else {
        use_learned_home(program, profile);
        options->expects_home = kw_script_profile_expects_home(profile);
    }
    return options->copies_keys && kw_script_profile_trusts_copies(profile);
}

/*
 * Returns true if the call has hopped to the key at which the next one is going to start. Many calls can start before a
 * large leaderboard is known to be their home, and their failures must not turn copies off for the script.
 */
static bool had_outdated_home(struct kw_worker *worker, const struct kw_txn_program *program,
                              const struct kw_script_profile *profile, const struct kw_txn_summary *summary) {
    if (!summary->tried_copies || !summary->left_home) return false;
    size_t hottest = kw_txn_hot_key_find(worker, program);
    return summary->better_home == (hottest == SIZE_MAX ? profile->home_key : hottest);
}

void kw_script_strategy_learn(struct kw_worker *worker, const struct kw_txn_program *program,
                              const struct kw_txn_summary *summary) {
    for (size_t i = 0; i < program->source_count; i++) {
        const struct kw_txn_source *source = &program->sources[i];
        if (summary->invalid_script && program->source_count == 1)
            kw_features.forget_script(worker, (struct kw_arg){source->text.data, source->text.len});
        struct kw_script_profile *profile = profile_of(worker, source);
        kw_script_profile_record_reach(kw_script_profile_reach(profile, kw_txn_program_first_key(program)), summary);
        if (!summary->ran || !summary->distributed || program->is_multi) continue;
        if (!had_outdated_home(worker, program, profile, summary)) kw_script_profile_record(profile, summary);
    }
}

/* ---- Batches */

bool kw_script_strategy_try_merge(struct kw_worker *worker, struct kw_txn_job *job) {
    /* The scripts of a batch run inside one outer script, whose state these could change for the others. */
    const unsigned shares_state =
        KW_SCRIPT_SETS_MODE | KW_SCRIPT_RANDOMSEED | KW_SCRIPT_GLOBALS | KW_SCRIPT_ENVIRONMENTS | KW_SCRIPT_UNKNOWN_API;
    struct kw_txn_program *program = &job->program;
    if (!kw_txn_program_is_lone_script(program) || !starts_on_copies(job)) return false;
    if (program->has_undeclared || kw_script_get_facts(job->embedded)->flags & shares_state) return false;
    const struct kw_script_profile *profile = profile_of(worker, program->sources);
    use_learned_home(program, profile);
    if (!kw_txn_load_spans_shards(worker, program)) return true;
    bool avoids_locks = kw_script_profile_expects_home(profile) && kw_txn_hot_key_find(worker, program) == SIZE_MAX;
    return kw_script_profile_trusts_copies(profile) && !avoids_locks;
}

/* One client's pipeline causes no conflicts, so the key that its calls share does not count as contended. */
size_t kw_script_strategy_batch_home(const struct kw_txn_batch *batch) {
    const struct kw_txn_program *first = &batch->first->job.program, *last = &batch->last->job.program;
    for (size_t i = 0; i < first->key_count; i++) {
        size_t index = (first->home_key + i) % first->key_count;
        if (kw_txn_program_find_key(last, first->keys[index]->name)) return index;
    }
    return first->home_key;
}

/* A member's own runtime belongs to its client's worker, which can free it while the batch is still running. */
struct kw_script *kw_script_strategy_embed(struct kw_worker *worker, struct kw_txn_program *program) {
    const struct kw_str *text = &program->sources[0].text;
    struct kw_script *script = kw_script_of_text(worker->scripts.cache, (struct kw_arg){text->data, text->len});
    program->runtime = kw_script_runtime(worker->scripts.cache, script);
    return kw_script_retain(script);
}

void kw_script_strategy_narrow_summary(const struct kw_txn *batch, struct kw_queued_txn *member) {
    struct kw_txn_summary *summary = &member->summary;
    summary->invalid_script = kw_starts_with(member->reply.data, member->reply.len, "-ERR Error compiling");
    summary->ran &= !summary->invalid_script;
    summary->left_home &= kw_txn_has_skipped(batch, member->first_command + 1); /* only the last one can hop */
    if (!summary->left_home) {
        summary->better_home = SIZE_MAX;
        summary->script_hops = 0;
        summary->list_prefetch_hop = 0;
        summary->used_list = false;
    }
    if (summary->better_home == SIZE_MAX) return;
    struct kw_arg home = kw_txn_get_program(batch)->keys[summary->better_home]->name;
    summary->better_home = kw_txn_program_index_of(&member->job.program, home);
}
