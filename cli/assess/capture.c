/*
 * MONITOR shows a script's calls directly after the command that runs it. It shows MULTI when it arrives, and the
 * queued commands when they run, so other clients' commands can come between the two.
 */
#include "cli/assess/capture.h"

#include <stdlib.h>

#include "base/alloc.h"
#include "cli/lib/format.h"
#include "cluster/catalog/planner.h"
#include "cluster/keyspace/multi_rule.h"
#include "cluster/keyspace/name_rule.h"
#include "cluster/keyspace/namespace.h"

struct client {
    struct kw_table_node node; /* its key is allocated with this struct */
    struct kw_operation transaction;
    bool is_in_multi;
    const struct kw_command *must_be_last; /* among the transaction's commands with keys; or NULL */
};

/* ---- Clients */

static struct client *find_client(const struct kw_capture *capture, struct kw_arg name) {
    struct kw_table_node *node = kw_table_find(&capture->clients, name.data, name.len);
    return node ? KW_CONTAINER_OF(node, struct client, node) : NULL;
}

static struct client *add_client(struct kw_capture *capture, struct kw_arg name) {
    struct client *client = kw_calloc(1, sizeof(*client) + name.len);
    kw_table_add(&capture->clients, &client->node, memcpy(client + 1, name.data, name.len), name.len);
    return client;
}

static void remove_client(struct kw_capture *capture, struct client *client) {
    kw_table_remove(&capture->clients, &client->node);
    kw_operation_clear(&client->transaction);
    kw_free(client);
}

struct kw_capture *kw_capture_new(void) {
    struct kw_capture *capture = kw_calloc(1, sizeof(*capture));
    capture->planner = kw_planner_new();
    return capture;
}

void kw_capture_free(struct kw_capture *capture) {
    for (struct kw_table_node *node = kw_table_next(&capture->clients, NULL), *next; node; node = next) {
        next = kw_table_next(&capture->clients, node);
        remove_client(capture, KW_CONTAINER_OF(node, struct client, node));
    }
    kw_table_deinit(&capture->clients);
    kw_operation_clear(&capture->lone);
    kw_planner_free(capture->planner);
    kw_monitor_line_deinit(&capture->line);
    kw_tally_deinit(&capture->rejected);
    kw_tally_deinit(&capture->earlier);
    kw_tally_deinit(&capture->unknown);
    kw_workload_deinit(&capture->workload);
    kw_footprint_deinit(&capture->footprint);
    kw_free(capture);
}

/* ---- Rejections */

static void reject(struct kw_capture *capture, const char *reason) {
    kw_tally_get(&capture->rejected, kw_arg_of(reason))->count++;
}

/* Clients send CLUSTER to detect the kind of server, and replicas send the others. */
static bool is_infrastructure(const struct kw_command *cmd) {
    static const char *const names[] = {"psync", "replconf", "restore-asking", "sync"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (strcmp(cmd->name, names[i]) == 0) return true;
    }
    return cmd->traits & KW_TRAIT_CLUSTER;
}

/* Counts the calls of a command that Keyway rejects whatever its arguments are. Returns false for any other. */
static bool count_if_unsupported(struct kw_tally *tally, const struct kw_command *cmd, double calls) {
    char reason[KW_CLI_TEXT_SIZE];
    if (cmd->serving->how == KW_SERVE_REJECTED)
        kw_cli_format_text(reason, "'%s' is unsupported: %s.", cmd->name, cmd->serving->why);
    else if (cmd->traits & KW_TRAIT_UNROUTED)
        kw_cli_format_text(reason, "'%s' has no key, so you must add it to 'command-routing'.", cmd->name);
    else
        return false;
    kw_tally_get(tally, kw_arg_of(reason))->count += calls;
    return true;
}

void kw_capture_add_statistics(struct kw_capture *capture, const char *info) {
    for (struct kw_arg rest = kw_arg_of(info); rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n'); /* cmdstat_swapdb:calls=2,...,failed_calls=1 */
        if (!kw_arg_equals(kw_arg_cut(&line, '_'), "cmdstat")) continue;
        struct kw_arg name = kw_arg_cut(&line, ':');
        const struct kw_command *cmd = kw_command_by_full_name(name.data, name.len);
        long long successes = 0;
        while (line.len > 0) {
            struct kw_arg value = kw_arg_cut(&line, ','), field = kw_arg_cut(&value, '=');
            long long number = kw_arg_signed_digits(value.data, value.data + value.len);
            if (kw_arg_equals(field, "calls")) successes += number;
            if (kw_arg_equals(field, "failed_calls")) successes -= number;
        }
        if (cmd && successes > 0 && !is_infrastructure(cmd))
            (void)count_if_unsupported(&capture->earlier, cmd, (double)successes);
    }
}

static void check_command(struct kw_capture *capture, const struct kw_command *cmd, const struct kw_plan *plan) {
    const struct kw_monitor_line *line = &capture->line;
    if (is_infrastructure(cmd) || count_if_unsupported(&capture->rejected, cmd, 1)) return;
    /* The proxy runs MOVE, and COPY to another database, without the planner. */
    bool is_error = plan->kind == KW_PLAN_ERROR && !plan->cross_slot;
    bool leaves_database = cmd->traits & KW_TRAIT_DATABASE && (is_error || plan->kind == KW_PLAN_LOCAL);
    bool selects_other = cmd->serving->handler == KW_HANDLER_select && line->database != capture->script_database;
    if (line->database >= KW_DATABASES_MAX)
        reject(capture,
               KW_CLI_TEXT("Keyway has only databases 0 to 15. Import database %u into one of them with --into.",
                           line->database));
    else if (line->is_from_script && (leaves_database || selects_other))
        reject(capture, KW_CLI_TEXT("A script cannot use another database with '%s'.", cmd->name));
    else if (is_error && !leaves_database && cmd->origin == KW_COMMAND_LEARNED)
        reject(capture, KW_CLI_TEXT("'%s' is unsupported: Keyway cannot find its keys.", cmd->name));
}

static void check_queued(struct kw_capture *capture, struct client *client, const struct kw_command *cmd) {
    const unsigned allowed = KW_TRAIT_MULTI_NOW | KW_TRAIT_MULTI_NODE | KW_TRAIT_DATABASE;
    if (kw_multi_rule_is_non_atomic(cmd)) {
        if (client->transaction.first && kw_multi_rule_is_order_visible(cmd)) client->must_be_last = cmd;
    } else if (cmd->serving->how == KW_SERVE_LOCAL && !(cmd->traits & allowed)) {
        reject(capture, KW_CLI_TEXT("'%s' is unsupported inside MULTI.", cmd->name));
    } else if (client->must_be_last && cmd->key_spec_count > 0) {
        reject(capture, KW_CLI_TEXT("'%s' is unsupported in the middle of a transaction. Queue it last.",
                                    client->must_be_last->name));
        client->must_be_last = NULL;
    }
}

/* ---- Operations */

static unsigned key_uses(const struct kw_command *cmd, bool is_from_script) {
    if (kw_command_runs_script(cmd)) return KW_USE_DECLARED;
    return KW_USE_ACCESSED | (is_from_script ? 0 : KW_USE_DECLARED) | (cmd->flags & KW_CMD_WRITE ? KW_USE_WRITTEN : 0);
}

static void add_command(struct kw_capture *capture, struct kw_operation *operation, const struct kw_command *cmd) {
    const struct kw_monitor_line *line = &capture->line;
    struct kw_plan plan;
    kw_planner_plan(capture->planner, cmd, line->argv, line->argc, &plan);
    check_command(capture, cmd, &plan);
    operation->commands++;
    bool is_alone = operation == &capture->lone && !line->is_from_script;
    operation->is_split = is_alone && plan.kind == KW_PLAN_SPLIT && line->database == 0;

    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    if (plan.serve != KW_SERVE_REJECTED) (void)kw_command_keys(cmd, line->argv, line->argc, &keys);
    for (unsigned i = 0; i < keys.count; i++) {
        struct kw_arg name = line->argv[keys.pos[i]];
        kw_operation_add_key(operation, line->database, name, key_uses(cmd, line->is_from_script));
        if (line->database == 0 && (kw_namespace_is_reserved(name) || kw_namespace_database_of(name.data, name.len)))
            reject(capture, "A key's name is reserved for Keyway. See docs/reference/limitations.md.");
    }
    kw_command_keys_deinit(&keys);
    if (!kw_command_runs_script(cmd)) return;
    capture->script = operation;
    capture->script_database = line->database;
}

static bool abandons_transaction(const struct client *client, const struct kw_command *cmd) {
    if (strcmp(cmd->name, "unwatch") == 0) return !client->is_in_multi;
    return strcmp(cmd->name, "discard") == 0 || strcmp(cmd->name, "reset") == 0 || strcmp(cmd->name, "quit") == 0;
}

static void add_client_command(struct kw_capture *capture, const struct kw_command *cmd) {
    struct kw_arg name = capture->line.client;
    struct client *client = find_client(capture, name);
    bool is_multi = cmd->serving->handler == KW_HANDLER_multi;
    if (is_multi || cmd->serving->how == KW_SERVE_WATCH) {
        if (!client) client = add_client(capture, name);
        client->is_in_multi |= is_multi;
        capture->has_unix_transactions |= kw_starts_with(name.data, name.len, "unix:");
        add_command(capture, &client->transaction, cmd);
    } else if (client && cmd->traits & KW_TRAIT_EXEC) {
        kw_workload_add(&capture->workload, &client->transaction);
        remove_client(capture, client);
    } else if (client && abandons_transaction(client, cmd)) {
        remove_client(capture, client);
    } else if (client && client->is_in_multi) {
        check_queued(capture, client, cmd);
        add_command(capture, &client->transaction, cmd);
    } else {
        add_command(capture, &capture->lone, cmd);
    }
}

void kw_capture_finish(struct kw_capture *capture) {
    kw_workload_add(&capture->workload, &capture->lone);
    kw_operation_clear(&capture->lone);
    capture->script = NULL;
}

/* Returns true for an empty line, and for the reply to MONITOR itself. */
static bool is_filler(const char *text, size_t len) {
    while (len > 0 && (text[len - 1] == ' ' || text[len - 1] == '\t')) len--;
    return len == 0 || kw_starts_with(text, len, "OK") || kw_starts_with(text, len, "+OK");
}

void kw_capture_add_line(struct kw_capture *capture, char *text, size_t len) {
    struct kw_monitor_line *line = &capture->line;
    if (is_filler(text, len)) return;
    if (!kw_monitor_line_parse(line, text, len)) {
        capture->malformed_lines++;
        return;
    }
    if (capture->commands++ == 0 || line->time_us < capture->first_us) capture->first_us = line->time_us;
    if (line->time_us > capture->last_us) capture->last_us = line->time_us;
    capture->script_calls += line->is_from_script;
    if (!line->is_from_script) kw_capture_finish(capture);

    const struct kw_command *cmd = kw_command_resolve(line->argv, line->argc);
    if (!cmd || !kw_command_arity_ok(cmd, line->argc))
        kw_tally_get(&capture->unknown, line->argv[0])->count++;
    else if (!line->is_from_script)
        add_client_command(capture, cmd);
    else if (capture->script) /* otherwise, the file starts in the middle of a script */
        add_command(capture, capture->script, cmd);
}
