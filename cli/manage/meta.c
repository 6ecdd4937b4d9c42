/*
 * `keyway-cli meta`, and its actions list, add, remove and transfer.
 *
 * A change sends one command to the leader and then prints the members. Membership changes have no request ID, so if
 * the reply is lost, the outcome is reported as unknown and the command is not retried.
 */
#include "cli/manage/meta.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/inspect/status.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { ID_SIZE = 24, ADDRESS_SIZE = 288, LIST_TIMEOUT_MS = 2000 };
/* The default exceeds the 30 seconds that raft/store gives a new member, so that the leader's own error is shown. */
enum { DEFAULT_TIMEOUT_S = 45, TIMEOUT_MAX_S = 3600 };
enum { ON_LIST = 1, ON_BACKUP = 2 };

static bool id_parse(const char *text, char id[ID_SIZE]) {
    uint64_t number;
    if (!kw_cli_args_number("ID", text, 1, INT64_MAX, &number)) return false;
    (void)snprintf(id, ID_SIZE, "%llu", (unsigned long long)number);
    return true;
}

/* Validates HOST:PORT[:RAFTPORT], with an IPv6 host in brackets. Returns false after reporting an error. */
static bool address_check(const char *text) {
    char host_port[ADDRESS_SIZE];
    char why[128];
    uint64_t port;
    const char *close = text[0] == '[' ? strchr(text, ']') : NULL;
    const char *first = strchr(close != NULL ? close : text, ':');
    const char *second = first != NULL ? strchr(first + 1, ':') : NULL;
    size_t len = second != NULL ? (size_t)(second - text) : strlen(text);
    if (len >= sizeof(host_port) || strpbrk(text, ", \t\n") != NULL || first == NULL) {
        kw_report_error("Invalid address '%s'. Use HOST:PORT or HOST:PORT:RAFTPORT, and put an IPv6 host in brackets.",
                        text);
        return false;
    }
    (void)snprintf(host_port, sizeof(host_port), "%.*s", (int)len, text);
    if (kw_seeds_parse(NULL, host_port, why, sizeof(why)) < 0) {
        kw_report_error("Invalid address '%s': %s", text, why);
        return false;
    }
    return second == NULL || kw_cli_args_number("RAFTPORT", second + 1, 1, UINT16_MAX, &port);
}

static int list(struct kw_cli_context *cli) {
    struct kw_cli_status status;
    struct kw_str out = {0};
    cli->meta->limit_ms = LIST_TIMEOUT_MS;
    kw_cli_status_read_members(&status, cli->meta);
    if (!status.reached) return kw_cli_meta_failed(cli->meta, "meta list");
    if (cli->json) {
        kw_cli_json_print(kw_cli_status_members_json(&status));
    } else {
        kw_cli_status_members_print(&status, kw_cli_screen_width(), &out);
        if (kw_redis_map_int(status.status, "leader", 0) == 0)
            kw_str_append_text(&out, "\nThe metadata service has no leader.\n");
    }
    kw_cli_output(&out);
    kw_cli_status_deinit(&status);
    return KW_EXIT_OK;
}

/* Prints the members after a successful change. Failing to list them does not affect the exit code. */
static int finish_change(struct kw_cli_context *cli, redisReply *reply) {
    freeReplyObject(reply);
    (void)fflush(stdout);
    (void)list(cli);
    return KW_EXIT_OK;
}

/* In a dry run, checks that there is a leader, and a member `id` unless that is NULL. Otherwise the leader checks. */
static bool is_plausible(struct kw_cli_context *cli, const char *id) {
    if (!cli->dry_run) return true;
    redisReply *status = kw_cli_meta_query(cli->meta, "STATUS", cli->command);
    if (status == NULL) return false;
    bool found = id == NULL;
    KW_REDIS_FOREACH (member, kw_redis_map_get(status, "members"))
        found = found || kw_redis_map_int(member, "id", 0) == strtoll(id, NULL, 10);
    if (!found) kw_report_error("No metadata node has ID %s. Run `keyway-cli meta list` to list them.", id);
    freeReplyObject(status);
    return found;
}

static int add(struct kw_cli_context *cli) {
    char id[ID_SIZE];
    if (!id_parse(cli->args[0], id) || !address_check(cli->args[1])) return KW_EXIT_USAGE;
    if (!is_plausible(cli, NULL)) return KW_EXIT_FAILED;
    if (!kw_cli_change("add metadata node %s (%s)", id, cli->args[1])) return KW_EXIT_OK;
    redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "META", "ADD", id, cli->args[1], NULL);
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    (void)printf("Metadata node %s (%s) is now a voting member.\n\n", id, cli->args[1]);
    return finish_change(cli, reply);
}

static int remove_member(struct kw_cli_context *cli) {
    char id[ID_SIZE];
    if (!id_parse(cli->args[0], id)) return KW_EXIT_USAGE;
    if (!is_plausible(cli, id)) return KW_EXIT_FAILED;
    if (!kw_cli_change("remove metadata node %s permanently", id)) return KW_EXIT_OK;
    redisReply *reply = kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "META", "REMOVE", id, NULL);
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    (void)printf("Removed metadata node %s. You can stop its process. Its ID cannot be reused.\n\n", id);
    return finish_change(cli, reply);
}

static int transfer(struct kw_cli_context *cli) {
    char id[ID_SIZE];
    bool named = cli->arg_count > 0;
    if (named && !id_parse(cli->args[0], id)) return KW_EXIT_USAGE;
    if (!is_plausible(cli, named ? id : NULL)) return KW_EXIT_FAILED;
    if (!kw_cli_change("make %s%s the leader", named ? "metadata node " : "another metadata node", named ? id : ""))
        return KW_EXIT_OK;
    redisReply *reply =
        kw_cli_meta_call(cli->meta, KW_CLI_META_ONCE, "META", "TRANSFER", named ? id : (const char *)NULL, NULL);
    if (reply == NULL) return kw_cli_meta_failed(cli->meta, cli->command);
    if (named)
        (void)printf("Metadata node %s is now the leader.\n\n", id);
    else
        (void)printf("Transferred leadership to another metadata node.\n\n");
    return finish_change(cli, reply);
}

static const struct kw_cli_option options[] = {
    {"timeout", "SECONDS", "Fail if the action takes longer than this (default: 45)", .number = &kw_cli.timeout_s,
     .min = 1, .max = TIMEOUT_MAX_S},
    {"force", NULL, "Overwrite FILE if it exists", .flag = &kw_cli.force, .actions = ON_BACKUP},
    KW_CLI_JSON_OPTION(ON_LIST),
    {0},
};

static const struct kw_cli_command actions[] = {
    {"list", list, ON_LIST, .synopsis = ""},
    {"add", add, .server = KW_CLI_SERVER_META, .min_args = 2, .max_args = 2, .synopsis = "ID HOST:PORT[:RAFTPORT]",
     .interrupted = KW_CLI_IN_DOUBT("meta list")},
    {"remove", remove_member, .min_args = 1, .max_args = 1, .synopsis = "ID",
     .interrupted = KW_CLI_IN_DOUBT("meta list")},
    {"transfer", transfer, .max_args = 1, .synopsis = "[ID]", .interrupted = KW_CLI_IN_DOUBT("meta list")},
    {"backup", kw_cli_meta_backup, ON_BACKUP, .min_args = 1, .max_args = 1, .synopsis = "FILE"},
    {"restore", kw_cli_meta_restore, .min_args = 1, .max_args = 1, .synopsis = "FILE",
     .interrupted = KW_CLI_IN_DOUBT("status")},
    {0},
};

const struct kw_cli_command kw_cli_command_meta = {
    .name = "meta",
    .options = options,
    .needs = KW_CLI_META,
    .timeout_s = DEFAULT_TIMEOUT_S,
    .actions = actions,
    .count_args_early = true,
};
