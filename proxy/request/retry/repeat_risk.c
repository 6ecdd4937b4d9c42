/* The records are those of KEYWAY SCRIPTS and INFO commandstats. They include the network and any queuing on the node.
 */
#include "proxy/request/retry/repeat_risk.h"

#include <sys/param.h>

#include "base/alloc.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/client_command.h"
#include "proxy/core/worker.h"

enum { FENCED_ARGS = 3 }; /* FENCED lock token */

/* Not the slowest call, because any call can wait behind another client's slow one. */
static const double TYPICAL_QUANTILE = 0.9;

static enum kw_repeat_risk risk_of_script(const struct kw_script *script) {
    if (!script) return KW_RISK_UNPROVEN;
    const struct kw_script_stats *stats = &script->stats;
    return kw_repeat_rule_risk_of_record(stats->calls - stats->errors,
                                         kw_script_stats_quantile(stats, TYPICAL_QUANTILE));
}

static enum kw_repeat_risk risk_of_command(const struct kw_worker *worker, const struct kw_command *cmd) {
    if (kw_repeat_rule_is_ordinary(cmd)) return KW_RISK_ORDINARY;
    if (cmd->id >= worker->stats.command_count) return KW_RISK_UNPROVEN;
    const struct kw_command_stats *stats = &worker->stats.commands[cmd->id];
    return kw_repeat_rule_risk_of_record(stats->calls - stats->failed, stats->total_us / MAX(stats->calls, 1));
}

/* `name` is the script's text or digest, or the function's name. */
static const struct kw_script *find_script(struct kw_worker *worker, const struct kw_command *cmd, struct kw_arg name) {
    struct kw_script_cache *cache = worker->scripts.cache;
    if (cmd->traits & KW_TRAIT_SCRIPT_TEXT) return kw_script_of_text(cache, kw_script_original(cache, name, false));
    if (cmd->traits & KW_TRAIT_SCRIPT_DIGEST) return kw_script_of_digest(cache, kw_script_original(cache, name, true));
    return kw_script_of_function(cache, name);
}

static enum kw_repeat_risk risk_of_call(struct kw_worker *worker, const struct kw_arg *argv, size_t argc) {
    size_t first = argc > FENCED_ARGS && kw_arg_is(&argv[0], "fenced") ? FENCED_ARGS : 0;
    const struct kw_command *cmd = kw_command_resolve(argv + first, argc - first);
    if (!cmd) return KW_RISK_UNPROVEN;
    if (!kw_repeat_rule_runs_script(cmd)) return risk_of_command(worker, cmd);
    return risk_of_script(argc > first + 1 ? find_script(worker, cmd, argv[first + 1]) : NULL);
}

enum kw_repeat_risk kw_repeat_risk_of_commands(struct kw_worker *worker, struct kw_arg commands) {
    enum kw_repeat_risk highest = KW_RISK_ORDINARY;
    struct kw_arg *argv = NULL;
    unsigned database = 0;
    for (size_t argc; (argc = kw_client_command_next(&commands, &database, &argv));) {
        enum kw_repeat_risk risk = risk_of_call(worker, argv, argc);
        if (risk > highest) highest = risk;
    }
    kw_free(argv);
    return highest;
}

enum kw_repeat_risk kw_repeat_risk_of_request(struct kw_worker *worker, const struct kw_request *req) {
    const struct kw_command *cmd = req->plan.cmd;
    if (!cmd) return KW_RISK_ORDINARY; /* the proxy has composed it */
    if (req->plan.skipped_replies == 0)
        return kw_repeat_rule_runs_script(cmd) ? risk_of_script(req->plan.script) : risk_of_command(worker, cmd);
    struct kw_str commands = {0};
    kw_client_command_copy(req, &commands);
    enum kw_repeat_risk risk = kw_repeat_risk_of_commands(worker, (struct kw_arg){commands.data, commands.len});
    kw_str_deinit(&commands);
    return risk;
}
