/*
 * Runs a command from its description: selects the action, parses the options and arguments, opens the connections
 * that the command needs, calls it, and closes them. Options may appear anywhere before `--`. A process runs one
 * command, so options are bound to static variables. Main thread.
 *
 * Every command accepts the cluster options, such as --proxy and --meta, without listing them. A command that acts on
 * one specific proxy sets `host` and `port` in its `check`.
 */
#pragma once

#include <jansson.h>
#include <limits.h>

#include "cli/connect/cluster.h"
#include "cli/connect/node_pool.h"
#include "cli/connect/tls.h"
#include "cli/lib/args.h"
#include "cli/lib/change.h"

/* The login and TLS options of a server outside the cluster: the source of an import, or the target of an export. */
struct kw_cli_external_options {
    const char *user, *password_file;
    struct kw_cli_tls_external tls;
};

/* The input of a command. Strings are borrowed from argv, and are NULL if not given. */
struct kw_cli_context {
    char command[32]; /* such as "meta add" */
    char **args;      /* the positional arguments, followed by NULL */
    unsigned arg_count;
    unsigned literal_arg_count; /* how many of them came after `--` */

    /* Options that several commands share. */
    bool json, yes, force, dry_run;
    unsigned timeout_s; /* for each request on `meta` or `proxy` */
    struct kw_cli_target_options meta_options;
    struct kw_cli_login login; /* for the Redis nodes */
    struct kw_cli_external_options external;
    const char *password, *only_proxy;
    const char *host; /* with `port`: the proxy in `proxy`, or else the first one that the user has named */
    unsigned port;

    /* Opened as the command's `needs` specify, and closed when it returns. */
    struct kw_cli_meta_link *meta;
    struct kw_cli_cluster cluster;
    struct kw_cli_node_pool pool;
    redisContext *proxy;
};

/* For option tables. Functions receive it as a parameter. */
extern struct kw_cli_context kw_cli;

#define KW_CLI_OPTION(...)                                                                                             \
    { __VA_ARGS__ }

#define KW_CLI_JSON_OPTION(mask)                                                                                       \
    KW_CLI_OPTION("json", NULL, "Print output as JSON", .flag = &kw_cli.json, .actions = (mask))
#define KW_CLI_YES_OPTION(mask)                                                                                        \
    KW_CLI_OPTION("yes", NULL, "Skip the confirmation prompt", .flag = &kw_cli.yes, .actions = (mask))
#define KW_CLI_LOGIN_OPTION                                                                                            \
    KW_CLI_OPTION("username", "USER", "Log in to the Redis nodes as this ACL user (default: the default user)",        \
                  .string = &kw_cli.login.user)

/* For commands that connect to every Redis node. Their optional argument is the address of one node. */
#define KW_CLI_NODE_POOL_OPTIONS KW_CLI_JSON_OPTION(0), KW_CLI_LOGIN_OPTION
#define KW_CLI_NODE_POOL_ARGS                                                                                          \
    .max_args = 1, .extra_arg_hint = "Pass the address of only one Redis node.", .server = KW_CLI_SERVER_NODE
#define KW_CLI_PROXY_OPTION(mask)                                                                                      \
    KW_CLI_OPTION("only-proxy", "HOST:PORT",                                                                           \
                  "Query only this proxy (default: all proxies known to the metadata service)",                        \
                  .string = &kw_cli.only_proxy, .server = KW_CLI_SERVER_PROXY, .actions = (mask))

/* `role` is "source" or "target", and `variable` is the environment variable with its password. */
#define KW_CLI_EXTERNAL_OPTIONS(role, variable)                                                                        \
    KW_CLI_OPTION(role "-username", "USER", "Log in to the " role " as this ACL user (default: the default user)",     \
                  .string = &kw_cli.external.user),                                                                    \
        KW_CLI_OPTION(role "-password-file", "FILE", "Read the " role "'s password from FILE instead of " variable,    \
                      .string = &kw_cli.external.password_file),                                                       \
        KW_CLI_OPTION(role "-tls", NULL, "Connect to the " role " with TLS, using only the --" role "- options",       \
                      .flag = &kw_cli.external.tls.enabled),                                                           \
        KW_CLI_OPTION(role "-cacert", "FILE", "Trust the CA certificates in FILE instead of the system's",             \
                      .string = &kw_cli.external.tls.cacert),                                                          \
        KW_CLI_OPTION(role "-cert", "FILE", "Present this client certificate to the " role,                            \
                      .string = &kw_cli.external.tls.cert),                                                            \
        KW_CLI_OPTION(role "-key", "FILE", "Use this private key for that certificate",                                \
                      .string = &kw_cli.external.tls.key),                                                             \
        KW_CLI_OPTION(role "-sni", "NAME", "Send this server name instead of the host name",                           \
                      .string = &kw_cli.external.tls.sni),                                                             \
        KW_CLI_OPTION(role "-verify-host", NULL, "Require the " role "'s certificate to match the server name",        \
                      .flag = &kw_cli.external.tls.verify_host),                                                       \
        KW_CLI_OPTION(role "-insecure", NULL, "Skip verification of the " role "'s certificate",                       \
                      .flag = &kw_cli.external.tls.insecure)

/* The members of the context that are set up before a command runs. */
enum kw_cli_need {
    KW_CLI_LOGIN = 1,
    KW_CLI_META = 2,
    KW_CLI_CLUSTER = 4,
    KW_CLI_NODE_POOL = 8,
    KW_CLI_PROXY = 16,
    KW_CLI_DIRECT = 32,           /* with META or CLUSTER: a proxy cannot relay all of the command's requests */
    KW_CLI_SERVICE_OPTIONAL = 64, /* with NODE_POOL: the command also runs while the metadata service is down */
};

enum { KW_CLI_ANY_ARGS = INT_MAX };

/*
 * A command, or one of its actions. Each needs a page in help_pages.c. An action without its own `options` inherits
 * `options`, `needs`, `timeout_s`, `check` and `server` from its command.
 */
struct kw_cli_command {
    const char *name;
    int (*run)(struct kw_cli_context *cli); /* returns an enum kw_exit; with `actions`, the optional default action */
    unsigned bit;                           /* identifies an action in kw_cli_option.actions */
    const struct kw_cli_option *options;
    bool (*check)(struct kw_cli_context *cli); /* optional; runs before connecting, and reports a usage error */
    unsigned needs;                            /* enum kw_cli_need */
    unsigned timeout_s;                        /* default of kw_cli_context.timeout_s; 0 for 5 seconds */

    /*
     * Required if it changes the cluster: the state that Ctrl-C leaves once a change has started, and what to do next.
     * It also gives the command the option --dry-run. See change.h. Actions do not inherit it.
     */
    const char *interrupted;

    bool offline; /* it has no cluster options, and does not read the credentials; actions inherit it */

    enum kw_cli_server server; /* if the arguments are addresses, which may then be URLs */
    unsigned min_args, max_args;
    const char *missing_args;   /* the error for too few arguments */
    const char *extra_arg_hint; /* optional; follows the error for too many */
    const char *synopsis;       /* instead of those two: any wrong count is reported with this usage */

    const struct kw_cli_command *actions; /* optional; ends with a row that has no name */
    bool action_anywhere;                 /* options may precede the action */
};

/* The `interrupted` texts of a change that is a single request, and of one that takes idempotent steps. */
#define KW_CLI_IN_DOUBT(command)                                                                                       \
    "The change may or may not take effect. Run `keyway-cli " command "` to check before you repeat it."
#define KW_CLI_RUN_AGAIN "Run the same command again to finish."

/* Returns true if the command or one of its actions changes the cluster. */
bool kw_cli_command_makes_changes(const struct kw_cli_command *command);

/* The options that select a cluster. */
extern const struct kw_cli_option kw_cli_cluster_options[];

/*
 * Stores the cluster options that start at argv[*at], and advances *at past them. Returns false after reporting an
 * error.
 */
bool kw_cli_command_take_cluster_options(int argc, char **argv, int *at);

/* Runs `command` with the arguments after argv[0], which it reorders. Returns an enum kw_exit. */
int kw_cli_command_run(const struct kw_cli_command *command, int argc, char **argv);

/* Runs another read-only command on the selected cluster, without arguments. Call it in a child process. */
int kw_cli_command_run_instead(const struct kw_cli_command *command);

/*
 * Opens or reopens cli->proxy: one of the proxies that the user has named, or else one that the metadata service knows.
 * Sets cli->host and cli->port. Returns false after reporting an error.
 */
bool kw_cli_command_open_proxy(struct kw_cli_context *cli);

/* Opens or reopens cli->pool. Returns false after reporting an error. */
bool kw_cli_command_open_node_pool(struct kw_cli_context *cli, bool service_optional);

/*
 * Overrides `login`, which comes from credentials.h, with cli->external, and loads its certificates. Call it once,
 * before any connection is opened. Returns false after reporting an error.
 */
bool kw_cli_command_apply_external(const struct kw_cli_context *cli, struct kw_cli_login *login);

/* Checks the result of a call on cli->meta. Returns false after reporting that the call has failed. */
bool kw_cli_command_meta_succeeded(const struct kw_cli_context *cli, const redisReply *reply);
/* The same for KEYWAY RESTORE. Prints the words after OK, which say what was not restored, as a warning. */
bool kw_cli_command_meta_restored(const struct kw_cli_context *cli, const redisReply *reply);

/* Prints `json` if the user has passed --json, and otherwise `text`. Frees both. */
void kw_cli_command_print_result(struct kw_str *text, json_t *json);

/* Sends cli->proxy the KEYWAY subcommand with this command's name, and prints the reply. Returns an enum kw_exit. */
int kw_cli_command_print_proxy_list(const struct kw_cli_context *cli, void (*print)(const redisReply *list));

extern const struct kw_cli_command kw_cli_advice_command, kw_cli_assess_command, kw_cli_attach_command,
    kw_cli_backup_command, kw_cli_create_command, kw_cli_databases_command, kw_cli_debug_bundle_command,
    kw_cli_detach_command, kw_cli_doctor_command, kw_cli_events_command, kw_cli_export_command, kw_cli_failover_command,
    kw_cli_families_command, kw_cli_host_command, kw_cli_hotkeys_command, kw_cli_import_command, kw_cli_library_command,
    kw_cli_local_command, kw_cli_locate_command, kw_cli_lock_command, kw_cli_memory_command,
    kw_cli_meta_members_command, kw_cli_node_command, kw_cli_ops_command, kw_cli_proxy_command,
    kw_cli_rebalance_command, kw_cli_reshard_command, kw_cli_restore_command, kw_cli_shard_command,
    kw_cli_slots_command, kw_cli_snapshot_command, kw_cli_status_command, kw_cli_top_command,
    kw_cli_transactions_command;
