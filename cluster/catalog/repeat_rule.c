/* The thresholds of the rule, and the commands that are not ordinary. */
#include "cluster/catalog/repeat_rule.h"

#include "cluster/catalog/serving.h"

enum { FAST_US = 100 * 1000, MIN_CALLS = 3 };

/*
 * The server calls all of these @slow, like HGETALL or DEL. But a short call can take far more time or memory than the
 * values have: a negative count repeats members, LCS is quadratic, and the others can read one value many times.
 */
static const char *const unbounded[] = {
    "hrandfield", "srandmember", "zrandmember", "lcs",         "bitop",  "sdiff",       "sdiffstore",
    "sinter",     "sintercard",  "sinterstore", "sunion",      "zdiff",  "sunionstore", "zdiffstore",
    "zinter",     "zintercard",  "zinterstore", "zunionstore", "zunion",
};

bool kw_repeat_rule_is_ordinary(const struct kw_command *cmd) {
    if (cmd->flags & KW_CMD_FAST) return true;
    if (kw_repeat_rule_runs_script(cmd)) return false;
    if (!(cmd->flags & (KW_CMD_READONLY | KW_CMD_WRITE))) return true; /* it uses no data, like INFO */
    /* Nothing is known about a module's command. The dangerous ones include KEYS and SORT. */
    if (cmd->origin == KW_COMMAND_LEARNED || cmd->acl_categories & KW_ACL_DANGEROUS) return false;
    for (size_t i = 0; i < KW_ARRAY_LEN(unbounded); i++) {
        if (strcmp(cmd->name, unbounded[i]) == 0) return false;
    }
    return true;
}

bool kw_repeat_rule_is_batchable(const struct kw_command *cmd) {
    const uint64_t flags = KW_CMD_MODULE | KW_CMD_BLOCKING | KW_CMD_NOSCRIPT | KW_CMD_MOVABLEKEYS;
    const unsigned traits = KW_TRAIT_SCRIPT_WRAP | KW_TRAIT_CURSOR | KW_TRAIT_DATABASE | KW_TRAIT_SUSPENDS;
    if (!cmd->keys_simple || cmd->first_key <= 0 || cmd->flags & flags || cmd->traits & traits) return false;
    bool only_reads = cmd->flags & KW_CMD_READONLY && !(cmd->flags & KW_CMD_MAY_REPLICATE);
    return (only_reads || cmd->flags & KW_CMD_WRITE) && kw_repeat_rule_is_ordinary(cmd);
}

enum kw_repeat_risk kw_repeat_rule_risk_of_record(uint64_t calls, uint64_t typical_us) {
    return calls >= MIN_CALLS && typical_us < FAST_US ? KW_RISK_FAST_SO_FAR : KW_RISK_UNPROVEN;
}

enum kw_node_loss kw_repeat_rule_classify_loss(bool host_is_unreachable, uint64_t silence_us) {
    if (host_is_unreachable) return KW_NODE_LOSS_HOST;
    return silence_us <= FAST_US ? KW_NODE_LOSS_SUDDEN : KW_NODE_LOSS_STALLED;
}

bool kw_repeat_rule_allows(enum kw_repeat_risk risk, enum kw_node_loss loss, bool has_lost_node) {
    if (loss == KW_NODE_LOSS_NONE) return true;
    if (has_lost_node) return false;
    if (risk == KW_RISK_FAST_SO_FAR) return loss != KW_NODE_LOSS_STALLED;
    return risk == KW_RISK_ORDINARY;
}
