/* Parses and runs a command. The entire command line is validated before any connection is opened. */
#include "cli/command/command.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/command/help.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { DEFAULT_TIMEOUT_S = 5, DEFAULT_PROXY_PORT = 7379, CONTINUE = -1 /* instead of an exit code */ };

struct kw_cli_context kw_cli;

/* Each help page lists the first KW_CLI_MAIN_CLUSTER_OPTIONS. */
const struct kw_cli_option kw_cli_cluster_options[] = {
    {"proxy", "HOST:PORT,...", "Use the cluster of these proxies (KEYWAY_PROXY)",
     .string = &kw_cli.meta_options.proxies, .server = KW_CLI_SERVER_PROXY},
    {"meta", "HOST:PORT,...", "Use the cluster of these metadata nodes (KEYWAY_META)",
     .string = &kw_cli.meta_options.meta, .server = KW_CLI_SERVER_META},
    {"dir", "DIR", "Use the local cluster in DIR", .string = &kw_cli.meta_options.dir},
    {"host", "HOST", "Use the proxy on this host (default: 127.0.0.1)", .string = &kw_cli.host},
    {"port", "PORT", "Use the proxy on this port (default: 7379)", .number = &kw_cli.port, .min = 1, .max = UINT16_MAX},
    {"secret-file", "FILE", "Read the metadata secret from FILE instead of KEYWAY_META_SECRET",
     .string = &kw_cli.meta_options.secret_file},
    {"password", "PASSWORD",
     "Log in to the proxies with this password. Other users can see it in the process list, so prefer "
     "KEYWAY_REQUIREPASS.",
     .string = &kw_cli.password},
    {0},
};

static const struct kw_cli_option change_options[] = {{"dry-run", .flag = &kw_cli.dry_run}, {0}};

static struct kw_seed proxy_seed; /* holds kw_cli.host */

struct parser {
    const struct kw_cli_command *root;
    struct kw_cli_command selected; /* `root` or its action, with the inherited members */
    const char *error_name;         /* the command in errors about options */
    bool has_database;              /* --db was passed */
};

bool kw_cli_command_makes_changes(const struct kw_cli_command *command) {
    for (const struct kw_cli_command *action = command->actions; action != NULL && action->name != NULL; action++) {
        if (action->interrupted != NULL) return true;
    }
    return command->interrupted != NULL;
}

static bool is_help(const char *word) {
    return strcmp(word, "--help") == 0 || strcmp(word, "-h") == 0;
}

static int print_help(const struct parser *parser, int code) {
    kw_cli_help_print(code == KW_EXIT_OK ? stdout : stderr, kw_cli.command, &parser->selected);
    return code;
}

static void report_unknown_action(const struct kw_cli_command *root, const char *word) {
    struct kw_str list = {0};
    const char *near = NULL, *name = root->name;
    for (const struct kw_cli_command *action = root->actions; action->name != NULL; action++) {
        kw_str_printf(&list, "%s%s", list.len == 0 ? "" : action[1].name != NULL ? ", " : " or ", action->name);
        near = kw_cli_args_closer(word, near, action->name);
    }
    kw_report_error("Unknown action `%s %s`. Use %s.%s", name, word, list.data,
                    near != NULL ? KW_CLI_TEXT(" Did you mean `%s %s`?", name, near) : "");
    kw_str_deinit(&list);
}

static const struct kw_cli_command *find_action(const struct kw_cli_command *root, const char *word) {
    for (const struct kw_cli_command *action = root->actions; action != NULL && action->name != NULL; action++) {
        if (strcmp(action->name, word) == 0) return action;
    }
    return NULL;
}

static bool select_action(struct parser *parser, const char *word) {
    const struct kw_cli_command *root = parser->root, *action = find_action(root, word);
    if (action == NULL) {
        report_unknown_action(root, word);
        return false;
    }
    (void)snprintf(kw_cli.command, sizeof(kw_cli.command), "%s %s", root->name, action->name);
    KW_ASSERT(action->run != NULL);
    parser->selected = *action;
    parser->selected.offline |= root->offline;
    if (action->timeout_s != 0) kw_cli.timeout_s = action->timeout_s;
    if (action->options != NULL || (root->run == NULL && !root->action_anywhere)) parser->error_name = kw_cli.command;
    if (action->options != NULL) return true;
    parser->selected.options = root->options;
    parser->selected.needs |= root->needs;
    if (action->server == KW_CLI_SERVER_NONE) parser->selected.server = root->server;
    if (action->check == NULL) parser->selected.check = root->check;
    return true;
}

static int report_arg_count(const struct kw_cli_command *command) {
    KW_ASSERT(command->synopsis != NULL || command->missing_args != NULL);
    if (command->synopsis == NULL) return KW_FAIL(KW_EXIT_USAGE, "%s", command->missing_args);
    return KW_FAIL(KW_EXIT_USAGE, "Wrong number of arguments. Usage: `keyway-cli %s%s%s`.", kw_cli.command,
                   command->synopsis[0] != '\0' ? " " : "", command->synopsis);
}

/*
 * A command with a default action accepts several actions, and runs the last. If the default action has arguments, only
 * the first word can be an action.
 */
static bool is_action(const struct parser *parser, const char *word) {
    const struct kw_cli_command *root = parser->root;
    if (!root->action_anywhere) return false;
    if (root->run == NULL) return parser->selected.run == NULL;
    return root->max_args == 0 ||
           (parser->selected.run == root->run && kw_cli.arg_count == 0 && find_action(root, word) != NULL);
}

/* Handles a word that is not an option. */
static bool add_arg(struct parser *parser, char *word) {
    const struct kw_cli_command *root = parser->root, *command = &parser->selected;
    if (is_action(parser, word)) return select_action(parser, word);
    if (kw_cli.arg_count < command->max_args || command->synopsis != NULL) {
        const char *resolved = kw_cli_url_resolve(word, command->server);
        kw_cli.args[kw_cli.arg_count++] = (char *)resolved;
        return resolved != NULL;
    }
    if (command->extra_arg_hint != NULL)
        return kw_report_error("Unexpected argument '%s'. %s", word, command->extra_arg_hint);
    return kw_report_error("Unexpected argument '%s'. See `keyway-cli %s --help`.", word, root->name);
}

/* Turns --host and --port into --proxy. */
static bool merge_proxy_options(struct kw_cli_context *cli) {
    static char address[KW_CLI_ADDRESS_SIZE];
    bool named = cli->host != NULL || cli->port != 0;
    if (named && cli->meta_options.proxies != NULL)
        return kw_report_error("Pass either --proxy, or --host and --port, not both.");
    if (cli->host == NULL) cli->host = "127.0.0.1";
    if (strstr(cli->host, "://") != NULL)
        return kw_report_error("Option --host takes only a host name or IP address. Pass a URL with --proxy.");
    if (cli->port == 0) cli->port = DEFAULT_PROXY_PORT;
    if (named) cli->meta_options.proxies = kw_cli_target_format_address(address, cli->host, cli->port);
    return true;
}

static void set_proxy(struct kw_cli_context *cli, const char *addresses) {
    if (addresses == NULL || !kw_seeds_parse_one(addresses, strcspn(addresses, ", "), &proxy_seed)) return;
    cli->host = proxy_seed.host;
    cli->port = proxy_seed.port;
}

/* Selects the cluster, and loads the credentials and certificates. Returns false after reporting an error. */
static bool select_cluster(struct kw_cli_context *cli) {
    struct kw_cli_target_options *options = &cli->meta_options;
    if (!merge_proxy_options(cli)) return false;
    /* If something else names the cluster, --proxy selects a proxy within it. */
    if (cli->only_proxy == NULL && (options->meta != NULL || options->dir != NULL || cli->arg_count > 0))
        cli->only_proxy = options->proxies;
    if (!kw_cli_target_select(options)) return false;
    kw_cli_credentials_override(cli->password);
    set_proxy(cli, options->proxies);
    return kw_cli_tls_start();
}

/* --dry-run may precede the action, so only the caller can tell whether it applies. */
static bool parse_option(struct parser *parser, int argc, char **argv, int *at) {
    const struct kw_cli_command *command = &parser->selected;
    bool is_dry_run = kw_cli_command_makes_changes(parser->root) && kw_cli_args_find(change_options, argv[*at]) != NULL;
    parser->has_database |= strcmp(argv[*at], "--db") == 0 || strncmp(argv[*at], "--db=", 5) == 0;
    return kw_cli_args_option(is_dry_run ? change_options : command->options,
                              command->offline ? NULL : kw_cli_cluster_options, command->bit, parser->error_name, argc,
                              argv, at);
}

/* Sets an option as if it were on the command line. */
static bool imply_option(struct parser *parser, char *name, char *value) {
    int at = 0;
    return parse_option(parser, value != NULL ? 2 : 1, (char *[]){name, value}, &at);
}

/* The source of an import and the target of an export have options for what their URLs can specify. */
static bool apply_external_urls(struct parser *parser) {
    const struct kw_cli_url *source = kw_cli_url(KW_CLI_SERVER_SOURCE);
    if (source->database != NULL && parser->has_database)
        return kw_report_error("Pass either --db or a database in the URL, not both.");
    return (source->database == NULL || imply_option(parser, "--db", source->database)) &&
           (!source->tls || imply_option(parser, "--source-tls", NULL)) &&
           (!kw_cli_url(KW_CLI_SERVER_TARGET)->tls || imply_option(parser, "--target-tls", NULL));
}

bool kw_cli_command_apply_external(const struct kw_cli_context *cli, struct kw_cli_login *login) {
    KW_ASSERT(login->role != NULL && cli->proxy == NULL);
    static char password[KW_CLI_SECRET_MAX];
    const struct kw_cli_tls_external *tls = &cli->external.tls;
    const char *role = login->role;
    if (cli->external.user != NULL) login->user = cli->external.user;
    if (cli->external.password_file != NULL) {
        if (kw_cli_target_read_secret(cli->external.password_file, password) != 0) return false;
        login->password = password;
    }
    if (login->user != NULL && login->password == NULL)
        return kw_report_error(
            "The %s's user requires a password. Set '%s-password' in the credentials file, or pass --%s-password-file.",
            role, role, role);
    if (tls->enabled) {
        login->peer = KW_TLS_EXTERNAL;
        return kw_cli_tls_start_external(tls);
    }
    bool unused = tls->cacert || tls->cert || tls->key || tls->sni || tls->verify_host || tls->insecure;
    if (unused) kw_report_error("The %s's TLS options require --%s-tls.", role, role);
    return !unused;
}

static bool run_check(const struct kw_cli_command *command, struct kw_cli_context *cli) {
    static char address[KW_CLI_ADDRESS_SIZE];
    const char *host = cli->host;
    if (!command->check(cli)) return false;
    if (cli->host != host) cli->meta_options.proxies = kw_cli_target_format_address(address, cli->host, cli->port);
    return true;
}

bool kw_cli_command_take_cluster_options(int argc, char **argv, int *at) {
    for (; *at < argc && kw_cli_args_find(kw_cli_cluster_options, argv[*at]) != NULL; ++*at) {
        if (!kw_cli_args_option(kw_cli_cluster_options, NULL, 0, "help", argc, argv, at)) return false;
    }
    return true;
}

/* Parses the arguments from argv[at] on. Returns CONTINUE or an exit code. */
static int parse_args(struct parser *parser, int argc, char **argv, int at) {
    const struct kw_cli_command *command = &parser->selected;
    for (bool options_ended = false; at < argc; at++) {
        if (options_ended || argv[at][0] != '-' || argv[at][1] == '\0') {
            if (!add_arg(parser, argv[at])) return KW_EXIT_USAGE;
            kw_cli.literal_arg_count += options_ended;
        } else if (strcmp(argv[at], "--") == 0) {
            options_ended = true;
        } else if (is_help(argv[at])) {
            return print_help(parser, KW_EXIT_OK);
        } else if (!parse_option(parser, argc, argv, &at)) {
            return KW_EXIT_USAGE;
        }
    }
    kw_cli.args[kw_cli.arg_count] = NULL;
    if (command->run == NULL) return print_help(parser, KW_EXIT_USAGE);
    if (kw_cli.dry_run && command->interrupted == NULL)
        return KW_FAIL(KW_EXIT_USAGE, "The command `keyway-cli %s` has no option --dry-run.", kw_cli.command);
    if (kw_cli.arg_count < command->min_args || kw_cli.arg_count > command->max_args) return report_arg_count(command);
    if (!command->offline && !(apply_external_urls(parser) && select_cluster(&kw_cli))) return KW_EXIT_USAGE;
    if (command->check != NULL && !run_check(command, &kw_cli)) return KW_EXIT_USAGE;
    return (command->needs & KW_CLI_LOGIN) == 0 || kw_cli_redis_node_complete_login(&kw_cli.login) ? CONTINUE
                                                                                                   : KW_EXIT_USAGE;
}

/* Returns CONTINUE or an exit code. */
static int parse(struct parser *parser, int argc, char **argv) {
    const struct kw_cli_command *root = parser->root;
    int at = 1;
    if (root->actions != NULL && !root->offline && !kw_cli_command_take_cluster_options(argc, argv, &at))
        return KW_EXIT_USAGE;
    const char *first = at < argc ? argv[at] : "";
    bool is_argument = root->min_args > 0 && find_action(root, first) == NULL;
    bool uses_default = root->run != NULL && (at == argc || first[0] == '-' || is_argument);
    if (root->actions == NULL || root->action_anywhere || uses_default) return parse_args(parser, argc, argv, at);
    if (at == argc) return print_help(parser, KW_EXIT_USAGE);
    if (root->run == NULL && (is_help(first) || strcmp(first, "help") == 0)) return print_help(parser, KW_EXIT_OK);
    return select_action(parser, first) ? parse_args(parser, argc, argv, at + 1) : KW_EXIT_USAGE;
}

/* Adds the registered proxies to a target that has none. Returns false after reporting an error. */
static bool find_proxies(struct kw_cli_meta_link *link, const char *command) {
    struct kw_cli_target *target = &link->target;
    const redisReply *list = kw_cli_meta_query(link, "PROXIES", command);
    if (list == NULL) return false;
    target->proxies = kw_calloc(kw_redis_reply_len(list) + 1, sizeof(*target->proxies));
    KW_REDIS_REPLY_FOREACH (proxy, list) {
        const char *address = kw_redis_reply_map_string(proxy, "address");
        target->proxy_count += kw_seeds_parse_one(address, strlen(address), &target->proxies[target->proxy_count]);
    }
    if (target->proxy_count == 0)
        kw_report_error("Command '%s' failed: the metadata service knows no proxy. Start one, or pass --proxy.",
                        command);
    return target->proxy_count > 0;
}

bool kw_cli_command_open_proxy(struct kw_cli_context *cli) {
    char error[256], address[KW_CLI_ADDRESS_SIZE];
    redisFree(cli->proxy);
    cli->proxy = NULL;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&cli->meta_options, DEFAULT_TIMEOUT_S * 1000);
    if (link != NULL && (link->target.proxy_count > 0 || find_proxies(link, cli->command))) {
        cli->proxy = kw_cli_link_open_any_proxy(link->target.proxies, link->target.proxy_count, cli->timeout_s * 1000,
                                                address, error, sizeof(error));
        set_proxy(cli, address);
        if (cli->proxy == NULL) kw_report_error("Cannot connect to the proxy at %s: %s", address, error);
    }
    kw_cli_meta_close(link);
    return cli->proxy != NULL;
}

bool kw_cli_command_open_node_pool(struct kw_cli_context *cli, bool service_optional) {
    kw_cli_node_pool_close(&cli->pool);
    return kw_cli_redis_node_complete_login(&cli->login) &&
           kw_cli_node_pool_open(&cli->pool, &cli->meta_options, &cli->login, cli->args[0], service_optional,
                                 cli->command);
}

bool kw_cli_command_meta_succeeded(const struct kw_cli_context *cli, const redisReply *reply) {
    if (reply == NULL) (void)kw_cli_meta_failed(cli->meta, cli->command);
    return reply != NULL;
}

bool kw_cli_command_meta_restored(const struct kw_cli_context *cli, const redisReply *reply) {
    if (!kw_cli_command_meta_succeeded(cli, reply)) return false;
    const char *warning = strchr(kw_redis_reply_string(reply), ' ');
    if (warning != NULL) kw_report_error("Warning:%s", warning);
    return true;
}

void kw_cli_command_print_result(struct kw_str *text, json_t *json) {
    if (kw_cli.json) {
        kw_cli_json_print(json);
        kw_str_deinit(text);
    } else {
        kw_report_output(text);
        json_decref(json);
    }
}

int kw_cli_command_print_proxy_list(const struct kw_cli_context *cli, void (*print)(const redisReply *list)) {
    redisReply *reply = kw_cli_link_command(cli->proxy, "KEYWAY %s", cli->command);
    bool ok = kw_redis_reply_is(reply, REDIS_REPLY_ARRAY);
    if (!ok)
        kw_report_error("The proxy at %s:%u did not return its %s: %s", cli->host, cli->port, cli->command,
                        kw_cli_link_explain_proxy_error(kw_redis_reply_error(reply, "no response")));
    else if (cli->json)
        kw_cli_json_print(kw_cli_json_maps(reply));
    else
        print(reply);
    freeReplyObject(reply);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

static bool open_connections(struct kw_cli_context *cli, const struct kw_cli_command *command) {
    unsigned needs = command->needs;
    KW_ASSERT((needs & KW_CLI_DIRECT) == 0 || (needs & (KW_CLI_META | KW_CLI_CLUSTER)) != 0);
    KW_ASSERT((needs & KW_CLI_SERVICE_OPTIONAL) == 0 || (needs & KW_CLI_NODE_POOL) != 0);
    if (needs & KW_CLI_NODE_POOL) return kw_cli_command_open_node_pool(cli, (needs & KW_CLI_SERVICE_OPTIONAL) != 0);
    if ((needs & KW_CLI_PROXY) != 0 && !kw_cli_command_open_proxy(cli)) return false;
    if ((needs & (KW_CLI_META | KW_CLI_CLUSTER)) == 0) return true;
    cli->meta = kw_cli_meta_open(&cli->meta_options, cli->timeout_s * 1000);
    if (cli->meta == NULL) return false;
    /* A slow election must not leave a change half done. A command with a time limit of its own keeps to that. */
    bool has_own_limit = command->timeout_s != 0 || cli->timeout_s != DEFAULT_TIMEOUT_S;
    cli->meta->is_patient = command->interrupted != NULL && !has_own_limit;
    if ((needs & KW_CLI_DIRECT) != 0 && !kw_cli_meta_require_direct(cli->meta, cli->command)) return false;
    return (needs & KW_CLI_CLUSTER) == 0 || kw_cli_cluster_read(&cli->cluster, cli->meta, cli->command);
}

int kw_cli_command_run_instead(const struct kw_cli_command *command) {
    KW_ASSERT(command->interrupted == NULL && kw_cli.arg_count == 0);
    (void)snprintf(kw_cli.command, sizeof(kw_cli.command), "%s", command->name);
    if (command->check != NULL && !run_check(command, &kw_cli)) return KW_EXIT_USAGE;
    return open_connections(&kw_cli, command) ? command->run(&kw_cli) : KW_EXIT_FAILED;
}

int kw_cli_command_run(const struct kw_cli_command *command, int argc, char **argv) {
    KW_ASSERT(kw_cli.command[0] == '\0'); /* a process runs one command */
    KW_ASSERT(command->run != NULL || command->actions != NULL);
    struct parser parser = {.root = command, .selected = *command, .error_name = command->name};
    (void)snprintf(kw_cli.command, sizeof(kw_cli.command), "%s", command->name);
    kw_cli.args = argv + 1;
    kw_cli.timeout_s = command->timeout_s != 0 ? command->timeout_s : DEFAULT_TIMEOUT_S;
    int code = parse(&parser, argc, argv);
    if (code != CONTINUE) return code;
    if (kw_cli.json) kw_report_reserve_output();
    const char *interrupted = parser.selected.interrupted;
    if (interrupted != NULL) kw_cli_change_begin_command(interrupted, kw_cli.dry_run, kw_cli.json);
    code = open_connections(&kw_cli, &parser.selected) ? parser.selected.run(&kw_cli) : KW_EXIT_FAILED;
    kw_cli_change_end_command(code == KW_EXIT_OK);
    kw_cli_cluster_deinit(&kw_cli.cluster);
    kw_cli_meta_close(kw_cli.meta);
    kw_cli_node_pool_close(&kw_cli.pool);
    redisFree(kw_cli.proxy);
    return code;
}
