/*
 * KEYWAY. Some subcommands are answered by this proxy (SLOWLOG, CLIENTS). Others ask the metadata service or change its
 * cluster-wide settings.
 */

#include "base/base.h"
#include "base/secret.h"
#include "cluster/txn/advice.h"
#include "proxy/clients/handlers.h"
#include "proxy/commands/handlers.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/keyspace/handlers.h"
#include "proxy/meta/call.h"
#include "proxy/scripting/handlers.h"

enum { NAME_SHOWN_BYTES = 64 };

static kw_command_handler print_help, print_advice;

/* The subcommands, in the order of HELP. */
static const struct row {
    const char *word, *second;
    kw_command_handler *run; /* NULL: the metadata service replies */
    bool changes;            /* changes something in the metadata service */
    size_t most;             /* how many arguments `run` accepts */
    const char *args, *help;
} rows[] = {
    {"advice", NULL, print_advice, false, 1, "[RESET]",
     "Return frequent cross-slot operations, their cost, and a key family or database that avoids it."},
    {"clients", NULL, kw_cmd_keyway_clients, false, SIZE_MAX / 2, "[<filter> <value> ...]",
     "Return the clients of this proxy and their pending requests. Accepts the filters of CLIENT LIST."},
    {"databases", NULL, kw_cmd_keyway_databases, false, 0, "",
     "Return each database with its key count and its share of the keys on its shard."},
    {"family", "set", kw_cmd_keyway_family_change, false, SIZE_MAX / 2,
     "<name> <pattern> [<option> <value> ...] [FORCE]",
     "Define a key family on all proxies. Fails if existing keys would become inaccessible, unless FORCE is given."},
    {"family", "del", kw_cmd_keyway_family_change, false, 2, "<name> [FORCE]",
     "Remove a key family from all proxies, with the same check as FAMILY SET."},
    {"family", "list", kw_cmd_keyway_family_list, false, 0, "", "Return the active key families in matching order."},
    {"family", "stats", kw_cmd_keyway_family_stats, false, 1, "[<family>]",
     "Return counters and examples for each family: calls, untagged keys, long members and slow scripts."},
    {"hotkeys", NULL, kw_cmd_keyway_hotkeys, false, 1, "[<count>]",
     "Return the most used keys of the last minute, estimated by sampling (default: 10, -1 means all)."},
    {"hotslots", NULL, kw_cmd_keyway_hotslots, false, 1, "[<count>]",
     "Return the most used slots of the last minute, estimated by sampling (default: 10, -1 means all)."},
    {"scripts", NULL, kw_cmd_keyway_scripts, false, 1, "[<count>]",
     "Return call statistics for scripts and functions, by total time (default: 50, -1 means all)."},
    {"slowlog", "get", kw_cmd_keyway_slowlog_get, false, 1, "[<count>]",
     "Return the newest slow log entries, with node time and proxy time (default: 10, -1 means all)."},
    {"slowlog", "len", kw_cmd_slowlog_len, false, 0, "", "Return the length of the slow log."},
    {"slowlog", "reset", kw_cmd_slowlog_reset, false, 0, "", "Clear the slow log."},
    {"status", NULL, NULL, false, 0, "", "Return the status of the metadata node that this proxy is connected to."},
    {"shards", NULL, NULL, false, 0, "", "Return the shards and their slots."},
    {"slots", NULL, NULL, false, 0, "", "Return the slot map in the format of CLUSTER SLOTS."},
    {"nodes", NULL, NULL, false, 0, "", "Return the Redis nodes with their role, replication offset and lag."},
    {"proxies", NULL, NULL, false, 0, "", "Return the registered proxies."},
    {"ops", NULL, NULL, false, 0, "[ENDED]",
     "Return the running operations. With ENDED, return the result of the last slot migration."},
    {"rebalance", NULL, NULL, true, 0, "[WITHOUT <node> ...] [WEIGHT <node> <weight> ...] [LARGE] [DRYRUN]",
     "Distribute the slots evenly or by weight. Shards listed after WITHOUT get no slots."},
    {"reshard", NULL, NULL, true, 0,
     "(<number> | SLOTS <ranges>) FROM <node> TO <node> [SLOTS <ranges> FROM <node> TO <node> ...] [LARGE] [DRYRUN]",
     "Migrate slots from one shard to another."},
    {"cancel", NULL, NULL, true, 0, "move", "Cancel the running slot migration."},
    {"pause", NULL, NULL, true, 0, "move", "Pause the running slot migration."},
    {"resume", NULL, NULL, true, 0, "move", "Resume a paused slot migration."},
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

static void print_advice(struct kw_command_call *call) {
    struct kw_advice *advice = call->session->worker->server->advice;
    if (call->argc == 2) {
        kw_advice_print(advice, call->resp, call->out);
    } else if (kw_arg_is(&call->argv[2], "reset")) {
        kw_advice_reset(advice);
        kw_str_resp_simple(call->out, "OK");
    } else {
        kw_str_resp_error(call->out, "ERR syntax error");
    }
}

static void put_upper(struct kw_str *out, const char *word) {
    for (; *word; word++) kw_str_printf(out, "%c", *word >= 'a' && *word <= 'z' ? *word - 'a' + 'A' : *word);
}

static void print_help(struct kw_command_call *call) {
    static const char *const first[] = {
        "KEYWAY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "LINEAR <subcommand> [<arg> ...]",
        "    Run a read-only metadata subcommand, such as STATUS or NODES, as a linearizable read.",
    };
    struct kw_str line = {0};
    kw_str_resp_array(call->out, KW_ARRAY_LEN(first) + KW_ARRAY_LEN(rows) * 2);
    for (size_t i = 0; i < KW_ARRAY_LEN(first); i++) kw_str_resp_simple(call->out, first[i]);
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        kw_str_clear(&line);
        put_upper(&line, rows[i].word);
        if (rows[i].second) kw_str_append(&line, " ", 1);
        if (rows[i].second) put_upper(&line, rows[i].second);
        if (rows[i].args[0]) kw_str_printf(&line, " %s", rows[i].args);
        kw_str_resp_simple(call->out, line.data);
        kw_str_clear(&line);
        kw_str_printf(&line, "    %s", rows[i].help);
        kw_str_resp_simple(call->out, line.data);
    }
    kw_str_deinit(&line);
}

/*
 * The row for these words; NULL when there is none. Also finds a row whose second word is missing: whoever runs it
 * reports that.
 */
static const struct row *find_row(const struct kw_arg *words, size_t count) {
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (!kw_arg_is(&words[0], rows[i].word)) continue;
        if (rows[i].second && count > 1 && !kw_arg_is(&words[1], rows[i].second)) continue;
        return &rows[i];
    }
    return NULL;
}

static int shown_len(const struct kw_arg *arg) {
    return arg->len > NAME_SHOWN_BYTES ? NAME_SHOWN_BYTES : (int)arg->len;
}

/* Runs a subcommand that the proxy answers itself, after checking the number of its arguments. */
static void run_row(struct kw_command_call *call, const struct row *row) {
    size_t words = row->second ? 3 : 2;
    if (call->argc >= words && call->argc <= words + row->most) {
        row->run(call);
    } else {
        kw_str_resp_error(call->out, "ERR wrong number of arguments for 'keyway|%s%s%s' command", row->word,
                          row->second && call->argc >= words ? "|" : "",
                          row->second && call->argc >= words ? row->second : "");
    }
}

/*
 * Checks CONFIG SET name value, because the service relies on the proxy for that. False when an error has been written.
 */
static bool check_setting(struct kw_command_call *call) {
    const struct kw_arg *name = &call->argv[3];
    struct kw_config_error err;
    if (kw_secret_name(name->data, name->len)) {
        kw_str_resp_error(
            call->out,
            "ERR '%.*s' is a secret and cannot be stored in the metadata service. Use CONFIG SET on each proxy.",
            shown_len(name), name->data);
    } else if (kw_settings_judge(name, 2, &err)) {
        kw_str_resp_error(call->out, "ERR %s", err.text);
    } else {
        return true;
    }
    return false;
}

void kw_cmd_keyway(struct kw_command_call *call) {
    bool linear = kw_arg_is(&call->argv[1], "linear") && call->argc > 2;
    const struct kw_arg *words = call->argv + (linear ? 2 : 1);
    const struct row *row = find_row(words, (size_t)(call->argv + call->argc - words));
    if (row && row->run && !linear) {
        run_row(call, row);
    } else if (!call->session->worker->server->follow) {
        kw_str_resp_error(call->out, "ERR No metadata service is configured. Set 'meta-nodes'.");
    } else if (!row || row->run || (linear && row->changes)) {
        kw_str_resp_error(call->out,
                          "ERR KEYWAY %.*s is not available through the proxy. See KEYWAY HELP, or use keyway-cli.",
                          shown_len(&words[0]), words[0].data);
    } else {
        bool sets = call->argc == 5 && kw_arg_is(&words[0], "config") && kw_arg_is(&words[1], "set");
        if (!sets || check_setting(call)) kw_keyway_forward(call, row->changes, sets);
    }
}
