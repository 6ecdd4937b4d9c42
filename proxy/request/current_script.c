/* Runs static analysis on a script's first call, and caches the result in its statistics row. */
#include "proxy/request/current_script.h"

#include "base/base.h"
#include "cluster/keyspace/rules.h"
#include "lua/registry/scripts.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/analysis.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

static KW_NOINLINE unsigned analyze(struct kw_scripts *scripts, struct kw_script_stat *use) {
    struct kw_str text = {0};
    if (kw_scripts_find(scripts, use->name, KW_SHA1_HEX, kw_scripts_sequence(scripts), &text))
        use->analysis = (uint8_t)kw_script_analyze(text.data ? text.data : "", text.len, false);
    kw_str_deinit(&text);
    return use->analysis ? use->analysis : KW_ANALYSIS_UNKNOWN;
}

unsigned kw_current_script_analyze(struct kw_worker *worker) {
    struct kw_script_stat *use =
        worker->scripts.uses ? kw_script_stat_deref(worker->scripts.uses, worker->scripts.use) : NULL;
    if (!use) return KW_ANALYSIS_UNKNOWN;
    if (use->function) return KW_ANALYSIS_UNKNOWN | use->analysis;
    return use->analysis ? use->analysis : analyze(worker->server->scripts, use);
}

unsigned kw_current_script_effects(struct kw_worker *worker, const struct kw_command *cmd, const struct kw_arg *argv) {
    if (!(cmd->flags & KW_CMD_NOSCRIPT) || !kw_name_rule_runs_script(kw_name_rule(cmd))) return 0;
    if (!worker->scripts.use && cmd->traits & KW_TRAIT_SCRIPT_TEXT && argv[1].data)
        return kw_script_analyze(argv[1].data, argv[1].len, false); /* a queued script is not registered yet */
    return kw_current_script_analyze(worker);
}
