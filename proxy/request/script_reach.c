/* See script_reach.h. */
#include "proxy/request/script_reach.h"

#include <string.h>

#include "cluster/keyspace/rules.h"
#include "lua/registry/functions.h"
#include "lua/registry/scripts.h"
#include "lua/registry/stats.h"
#include "lua/rewrite/analysis.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

unsigned kw_script_texts_reach(struct kw_worker *worker) {
    struct kw_scripts *scripts = worker->server->scripts;
    struct kw_script_use *use =
        worker->scripts.uses ? kw_script_use_at(worker->scripts.uses, worker->scripts.use) : NULL;
    struct kw_str text = {0};
    if (!use) return KW_REACH_UNKNOWN;
    if (use->function)
        return KW_REACH_UNKNOWN |
               kw_functions_reach(worker->scripts.functions, &(struct kw_arg){use->name, strlen(use->name)});
    if (!use->reach && kw_scripts_find(scripts, use->name, KW_SHA1_HEX, kw_scripts_moment(scripts), &text)) {
        const char *source = text.data ? text.data : "";
        use->reach = (uint8_t)(kw_script_reach(source, text.len) | kw_script_side_effects(source, text.len));
    }
    kw_str_deinit(&text);
    return use->reach ? use->reach : KW_REACH_UNKNOWN;
}

unsigned kw_script_texts_effects(struct kw_worker *worker, const struct kw_command *cmd, const struct kw_arg *argv) {
    if (!(cmd->flags & KW_CMD_NOSCRIPT) || !kw_name_rule_runs_script(kw_name_rule(cmd))) return 0;
    if (!worker->scripts.use && cmd->traits & KW_TRAIT_SCRIPT_TEXT && argv[1].data)
        return kw_script_side_effects(argv[1].data, argv[1].len); /* a queued text is not registered yet */
    return kw_script_texts_reach(worker) & (KW_REACH_NODE | KW_REACH_SEEDS);
}
