/*
 * KEYWAY. The proxy handles some subcommands itself, such as SLOWLOG and CLIENTS. It forwards the others, which query
 * or change cluster-wide state, to the metadata service.
 */
#include "base/alloc.h"
#include "base/config/removed.h"
#include "base/log_tail.h"
#include "base/secret.h"
#include "proxy/clients/cmd.h"
#include "proxy/commands/commands.h"
#include "proxy/core/consistency.h"
#include "proxy/core/order_costs.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/drain/drain.h"
#include "proxy/families/cmd.h"
#include "proxy/families/counters.h"
#include "proxy/keyspace/keyspace.h"
#include "proxy/meta/service_call.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"
#include "proxy/scripting/scripting.h"
#include "proxy/session/handler.h"
#include "proxy/txn/placement/advice.h"

enum { NAME_SHOWN_BYTES = 64 };

static kw_command_handler consistency, metrics, print_help, print_log, print_order_costs, upgrade;

/* The subcommands, in HELP order. */
static const struct subcommand {
    const char *name, *subname;
    kw_command_handler *run; /* NULL: forwarded to the metadata service */
    bool mutates;            /* modifies the metadata service's state */
    size_t max_args;         /* arguments that `run` accepts */
    const char *args, *help;
} subcommands[] = {
    {"advice", NULL, kw_txn_advice_cmd, false, 1, "[RESET]",
     "Return the last minute's cross-slot operations by key prefix, and what Keyway has done about them."},
    {"clients", NULL, kw_client_cmd_keyway_clients, false, SIZE_MAX / 2, "[<filter> <value> ...]",
     "Return the clients of this proxy and their pending requests. Accepts the filters of CLIENT LIST."},
    {"consistency", NULL, consistency, false, 1, "[(PER-SLOT | DEFAULT)]",
     "Return this connection's contract. PER-SLOT gives up order and atomicity across slots, and DEFAULT undoes that."},
    {"culprits", NULL, kw_slowlog_cmd_culprits, false, 1, "[(<count> | WARNING)]",
     "Rank the last minute's slow commands by execution time (default: 10), or describe one that keeps blocking."},
    {"databases", NULL, kw_keyspace_database_cmd_list, false, 0, "",
     "Return each database with its key count and its share of the keys on its shard."},
    {"drain", "start", kw_drain_cmd_start, false, 4, "[DELAY <seconds>] [REDIRECT <host>[:<port>]]",
     "Report this proxy as not ready, and after the delay, redirect or close its other clients."},
    {"drain", "status", kw_drain_cmd_status, false, 0, "",
     "Return the state of the drain and the number of other clients."},
    {"drain", "cancel", kw_drain_cmd_cancel, false, 0, "", "Report this proxy as ready again."},
    {"family", "set", kw_family_cmd_change, false, SIZE_MAX / 2, "<name> <pattern> [<option> <value> ...] [FORCE]",
     "Define a key family, and move its keys while clients keep running. FORCE accepts a long pause."},
    {"family", "learn", kw_family_cmd_change, false, 6, "<library> <prefix> [PAUSE <milliseconds>] [SLOT <slot>]",
     "Learn the family of a job queue now. PAUSE overrides 'family-learning', and limits how long its keys pause."},
    {"family", "del", kw_family_cmd_change, false, 2, "<name> [FORCE]", "Delete a key family, and move its keys back."},
    {"family", "release", kw_family_cmd_change, false, 1, "<name>",
     "Let clients use the stored names of a deleted key family."},
    {"family", "cancel", kw_family_cmd_change, false, 0, "", "Stop all pending changes, and delete their copies."},
    {"family", "list", kw_family_cmd_list, false, 0, "", "Return the active key families in matching order."},
    {"family", "stats", kw_family_counters_cmd_stats, false, 1, "[<family>]",
     "Return counters and examples for each family: calls, untagged keys, long members and slow scripts."},
    {"hotkeys", NULL, kw_hot_keys_cmd_rank_keys, false, 1, "[<count>]",
     "Return the most used keys of the last minute, estimated by sampling (default: 10, -1 means all)."},
    {"hotslots", NULL, kw_hot_keys_cmd_rank_slots, false, 1, "[<count>]",
     "Return the most used slots of the last minute, estimated by sampling (default: 10, -1 means all)."},
    {"log", NULL, print_log, false, 0, "", "Return this proxy's latest log lines."},
    {"metrics", NULL, metrics, false, 0, "", "Return this proxy's metrics in the Prometheus text format."},
    {"ordercosts", NULL, print_order_costs, false, 0, "",
     "Return the commands and keys that strict order has delayed in the last minute, estimated by sampling."},
    {"scripts", NULL, kw_scripting_stats_cmd, false, 1, "[<count>]",
     "Return call statistics for scripts and functions, by execution time (default: 50, -1 means all)."},
    {"slowlog", "get", kw_slowlog_cmd_get_detailed, false, 1, "[<count>]",
     "Return the newest slow log entries, with node time and proxy time (default: 10, -1 means all)."},
    {"slowlog", "len", kw_slowlog_cmd_len, false, 0, "", "Return the length of the slow log."},
    {"slowlog", "reset", kw_slowlog_cmd_reset, false, 0, "", "Clear the slow log."},
    {"upgrade", NULL, upgrade, false, 0, "",
     "Hand this proxy's ports and clients over to a new process of the installed binary."},
    {"status", NULL, NULL, false, 0, "", "Return the status of the metadata node that this proxy is connected to."},
    {"shards", NULL, NULL, false, 0, "", "Return the shards and their slots."},
    {"slots", NULL, NULL, false, 0, "", "Return the slot map in the format of CLUSTER SLOTS."},
    {"nodes", NULL, NULL, false, 0, "", "Return the Redis nodes with their role, replication offset and lag."},
    {"hosts", NULL, NULL, false, 0, "", "Return the hosts and their processes."},
    {"proxies", NULL, NULL, false, 0, "", "Return the registered proxies."},
    {"ops", NULL, NULL, false, 0, "[ENDED]",
     "Return the running operations. With ENDED, return the result of the last slot migration."},
    {"problems", NULL, NULL, false, 0, "", "Return the maintenance steps that Redis nodes keep rejecting."},
    {"get", "operations", NULL, false, 0, "<key>", "Return the stored record of an operation, for keyway-cli."},
    {"get", "families", NULL, false, 0, "<key>", "Return a stored record of the key families, for keyway-cli."},
    {"get", "cluster", NULL, false, 0, "<key>", "Return the stored shard IDs, for keyway-cli."},
    {"memoryscan", NULL, NULL, true, 0, "<json>", "Store the result of a memory scan, for keyway-cli."},
    {"history", NULL, NULL, false, 0, "[AFTER <id>] [COUNT <n>]",
     "Return the latest events, such as failovers, slot migrations and setting changes."},
    {"rebalance", NULL, NULL, true, 0, "[WITHOUT <node> ...] [WEIGHT <node> <weight> ...] [AVOID <ranges>] [DRYRUN]",
     "Distribute the slots evenly or by weight. Shards listed after WITHOUT get no slots."},
    {"reshard", NULL, NULL, true, 0,
     "(<number> | SLOTS <ranges>) FROM <node> TO <node> [SLOTS <ranges> FROM <node> TO <node> ...] [AVOID <ranges>] "
     "[DRYRUN]",
     "Migrate slots from one shard to another."},
    {"cancel", NULL, NULL, true, 0, "move", "Cancel the running slot migration."},
    {"pause", NULL, NULL, true, 0, "move", "Pause the running slot migration."},
    {"resume", NULL, NULL, true, 0, "move", "Resume a paused slot migration."},
    {"failover", "pause", NULL, true, 0, "[<milliseconds>]",
     "Stop replacing failed primaries automatically, for this long or until FAILOVER RESUME."},
    {"failover", "resume", NULL, true, 0, "", "Resume automatic failover."},
    {"config", "get", NULL, false, 0, "<pattern> [<pattern> ...]",
     "Return cluster-wide settings and which proxies have applied them."},
    {"config", "set", NULL, true, 0, "<key> <value>", "Change a cluster-wide setting on every proxy."},
    {"config", "del", NULL, true, 0, "<key> [<key> ...]", "Remove cluster-wide settings."},
    {"nodeconfig", "list", NULL, false, 0, "",
     "Return the Redis settings that are reapplied to nodes that restart or join."},
    {"nodeconfig", "del", NULL, true, 0, "<name> [<name> ...]",
     "Forget stored Redis settings. The nodes keep their current values."},
    {"help", NULL, print_help, false, 0, "", "Print this help."},
};

static void run_on_main_thread(struct kw_command_call *call, kw_thread_fn *run) {
    struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
    kw_async_job_submit(kw_calloc(1, sizeof(struct kw_async_job)), call->session->worker, req, NULL, 0, run);
}

/* KEYWAY CONSISTENCY [PER-SLOT | DEFAULT] */
static void consistency(struct kw_command_call *call) {
    struct kw_pipeline *pipeline = &call->session->pipeline;
    if (call->argc == 2) {
        kw_str_resp_text(call->out, kw_consistency_is_strict(pipeline) ? "strict" : "per-slot");
    } else if (kw_arg_is(&call->argv[2], "per-slot") || kw_arg_is(&call->argv[2], "default")) {
        pipeline->opts_out_of_order = kw_arg_is(&call->argv[2], "per-slot");
        kw_str_resp_simple(call->out, "OK");
    } else {
        kw_str_resp_error(call->out, "ERR syntax error");
    }
}

static void print_order_costs(struct kw_command_call *call) {
    kw_order_costs_print(kw_worker_now_us(call->session->worker), call->resp, call->out);
}

static void metrics(struct kw_command_call *call) {
    run_on_main_thread(call, call->session->worker->server->jobs.metrics);
}

static void print_log(struct kw_command_call *call) {
    kw_log_tail_reply(call->out, call->resp);
}

static void upgrade(struct kw_command_call *call) {
    run_on_main_thread(call, call->session->worker->server->jobs.upgrade);
}

static void append_upper(struct kw_str *out, const char *before, const char *name) {
    kw_str_append_text(out, before);
    for (; *name; name++) kw_str_printf(out, "%c", *name >= 'a' && *name <= 'z' ? *name - 'a' + 'A' : *name);
}

static void print_help(struct kw_command_call *call) {
    static const char *const first[] = {
        "KEYWAY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "LINEAR <subcommand> [<arg> ...]",
        "    Run a read-only metadata subcommand, such as STATUS or NODES, as a linearizable read.",
    };
    kw_str_resp_array(call->out, KW_ARRAY_LEN(first) + KW_ARRAY_LEN(subcommands) * 2);
    for (size_t i = 0; i < KW_ARRAY_LEN(first); i++) kw_str_resp_simple(call->out, first[i]);
    for (size_t i = 0; i < KW_ARRAY_LEN(subcommands); i++) {
        append_upper(call->out, "+", subcommands[i].name);
        if (subcommands[i].subname) append_upper(call->out, " ", subcommands[i].subname);
        if (subcommands[i].args[0]) kw_str_printf(call->out, " %s", subcommands[i].args);
        kw_str_printf(call->out, "\r\n+    %s\r\n", subcommands[i].help);
    }
}

/* Returns the matching subcommand, or NULL. It also matches if the second name is missing; the handler reports that. */
static const struct subcommand *find_subcommand(const struct kw_arg *argv, size_t argc) {
    for (size_t i = 0; i < KW_ARRAY_LEN(subcommands); i++) {
        if (!kw_arg_is(&argv[0], subcommands[i].name)) continue;
        if (subcommands[i].subname && argc > 1 && !kw_arg_is(&argv[1], subcommands[i].subname)) continue;
        return &subcommands[i];
    }
    return NULL;
}

static int shown_len(const struct kw_arg *arg) {
    return arg->len > NAME_SHOWN_BYTES ? NAME_SHOWN_BYTES : (int)arg->len;
}

/* Checks the argument count and runs a subcommand that the proxy handles itself. */
static void run_subcommand(struct kw_command_call *call, const struct subcommand *subcommand) {
    size_t min_argc = subcommand->subname ? 3 : 2;
    if (call->argc >= min_argc && call->argc <= min_argc + subcommand->max_args) {
        subcommand->run(call);
    } else {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'keyway|%s%s%s' command", subcommand->name,
                          subcommand->subname && call->argc >= min_argc ? "|" : "",
                          subcommand->subname && call->argc >= min_argc ? subcommand->subname : "");
    }
}

/* Validates CONFIG SET name value, since the metadata service does not. Returns false after writing an error. */
static bool check_setting(struct kw_command_call *call) {
    const struct kw_arg *name = &call->argv[3];
    struct kw_config_error err;
    if (kw_config_removed_reject("CONFIG SET failed", name, &err)) {
        kw_str_resp_error(call->out, "ERR %s", err.text);
    } else if (kw_secret_name(name->data, name->len)) {
        kw_str_resp_error(
            call->out, "ERR '%.*s' is a secret and cannot be stored in the metadata service. Use CONFIG SET instead.",
            shown_len(name), name->data);
    } else if (kw_settings_validate(name, 2, &err)) {
        kw_str_resp_error(call->out, "ERR %s", err.text);
    } else {
        return true;
    }
    return false;
}

void kw_keyway_cmd(struct kw_command_call *call) {
    bool linear = kw_arg_is(&call->argv[1], "linear") && call->argc > 2;
    const struct kw_arg *argv = call->argv + (linear ? 2 : 1);
    const struct subcommand *subcommand = find_subcommand(argv, (size_t)(call->argv + call->argc - argv));
    if (subcommand && subcommand->run && !linear) {
        run_subcommand(call, subcommand);
    } else if (!call->session->worker->server->meta_sync) {
        kw_str_resp_error(call->out, "ERR No metadata service is configured. Set 'meta-nodes'.");
    } else if (!subcommand || subcommand->run || (linear && subcommand->mutates)) {
        kw_str_resp_error(call->out,
                          "ERR KEYWAY %.*s is not available through the proxy. See KEYWAY HELP, or use keyway-cli.",
                          shown_len(&argv[0]), argv[0].data);
    } else {
        bool is_set = call->argc == 5 && kw_arg_is(&argv[0], "config") && kw_arg_is(&argv[1], "set");
        if (is_set && !check_setting(call)) return;
        unsigned flags = (subcommand->mutates ? KW_KEYWAY_WRITE : 0U) | (is_set ? KW_KEYWAY_CHECKED : 0U);
        struct kw_request *req = kw_request_enqueue_async(&call->session->pipeline, call->cmd);
        kw_service_call_keyway(call->session->worker, req, call->argv, call->argc, flags, NULL);
    }
}
