/*
 * The one rule for what may be repeated after a node has died: reads, writes and the steps of transactions. No I/O.
 * Thread-safe.
 *
 * A command can kill its node, for example by using up the host's memory, or by running until the node is replaced. If
 * it were sent again, it would kill the promoted replica too, and the shard would be gone. Nothing shows which command
 * was the cause, so the rule weighs what the request is against how the node was lost:
 *
 *                   Node is alive   Host was lost   Died suddenly   Stalled first
 *   Ordinary        yes             once            once            once
 *   Fast so far     yes             once            once            no
 *   Unproven        yes             no              no              no
 *
 * A write must also be known not to have survived: see proxy/order/loss.h.
 */
#pragma once

#include "cluster/catalog/command.h"

/* How likely a request is to harm a node, in ascending order. A transaction has the highest risk of its commands. */
enum kw_repeat_risk {
    KW_RISK_ORDINARY,    /* see kw_repeat_rule_is_ordinary() */
    KW_RISK_FAST_SO_FAR, /* any other command or a script, with a record of fast calls */
    KW_RISK_UNPROVEN,
};

/* What became of a node whose connection was lost. */
enum kw_node_loss {
    KW_NODE_LOSS_NONE,    /* it is alive, or had died before it could get the request */
    KW_NODE_LOSS_HOST,    /* its host stopped acknowledging TCP segments, which no command causes */
    KW_NODE_LOSS_SUDDEN,  /* it responded until shortly before the connection ended */
    KW_NODE_LOSS_STALLED, /* it was unresponsive for longer, although its host was up */
};

/* Returns true for EVAL, FCALL and their variants, whose record is that of the script. */
static inline bool kw_repeat_rule_runs_script(const struct kw_command *cmd) {
    return cmd->acl_categories & KW_ACL_SCRIPTING && cmd->key_spec_count > 0;
}

/* Returns true if the command's cost is about linear in its arguments and in the values that it names. */
bool kw_repeat_rule_is_ordinary(const struct kw_command *cmd);

/*
 * Returns true if a queued batch can run the command. A batch is repeated until it has run, so the command must be
 * ordinary. It must also have its keys in fixed places, and need nothing but those keys.
 */
bool kw_repeat_rule_is_batchable(const struct kw_command *cmd);

/* Returns the risk of any other command or of a script, from its successful calls and their typical latency. */
enum kw_repeat_risk kw_repeat_rule_risk_of_record(uint64_t calls, uint64_t typical_us);

/* `silence_us` is how long the node had sent nothing while a reply was due. */
enum kw_node_loss kw_repeat_rule_classify_loss(bool host_is_unreachable, uint64_t silence_us);

/* `has_lost_node` means that the request was already in flight when an earlier node was lost. */
bool kw_repeat_rule_allows(enum kw_repeat_risk risk, enum kw_node_loss loss, bool has_lost_node);
