/*
 * `keyway-cli import`: copies a running Redis server, or all primaries of a Redis Cluster, through a proxy. Keys keep
 * their names, and their databases unless --into is given. runner.c has an overview of this directory.
 */
#include <stdio.h>
#include <string.h>

#include "cli/connect/options.h"
#include "cli/connect/redis_node.h"
#include "cli/import/export.h"
#include "cli/import/outcome.h"
#include "cli/import/phases/cutover.h"
#include "cli/import/phases/preview.h"
#include "cli/import/phases/queues.h"
#include "cli/import/phases/verify.h"
#include "cli/import/requests.h"
#include "cli/import/runner.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/job.h"
#include "cli/import/sync/suspects.h"
#include "cli/lib/report.h"
#include "cluster/nodes/server_module.h"

enum { TIMEOUT_MS = 30000, SCOPE_SIZE = 64 };
enum { COPY = 1, VERIFY = 2 }; /* actions */

static unsigned only_database = UINT_MAX, into = UINT_MAX;
static bool is_cluster, was_prompted, has_switched;
static struct kw_import_options options = {
    .noun = "import", .source_name = "the source", .share = KW_IMPORT_DEFAULT_SHARE};

/* ---- Names */

/* The source may be the Redis Cluster behind another Keyway, whose locks must not be copied. */
static bool to_target(unsigned *database, struct kw_arg name, struct kw_str *out) {
    if (!options.all_databases) *database = into;
    kw_str_append(out, name.data, name.len);
    return !kw_module_is_record(name.data, name.len);
}

static bool to_source(unsigned *database, struct kw_arg name, struct kw_str *out) {
    if (!options.all_databases) *database = options.database;
    kw_str_append(out, name.data, name.len);
    return true;
}

/* ---- The cutover */

/* Making the source read-only affects all of its databases. This also counts the keys for the report. */
static void check_other_databases(struct kw_import_job *job) {
    for (unsigned i = 0; i < job->count; i++) {
        kw_import_source_read_databases(&job->sources[i]);
        unsigned highest = job->sources[i].highest, others = job->sources[i].databases;
        if (options.all_databases || kw_cli.force || job->request.force) continue;
        if (options.database < KW_DATABASES_MAX) others &= ~(1U << options.database);
        if (others == 0 && (highest < KW_DATABASES_MAX || highest == options.database)) continue;
        kw_import_job_fail_request(
            job,
            "Cannot cut over only database %u: database %u of %s also has keys, and --switch would make it "
            "read-only without copying it. Omit --db and --into to import all databases, or add --force if "
            "you import or abandon the others separately.",
            options.database, others != 0 ? (unsigned)__builtin_ctz(others) : highest, job->sources[i].address);
    }
}

static bool cut_over(struct kw_import_job *job) {
    return kw_import_cutover_run(job, check_other_databases);
}

/* ---- Running */

/* Returns false after reporting an error. */
static bool is_standalone(const char *address) {
    struct kw_cli_redis_node node;
    enum kw_cli_redis_kind kind;
    if (kw_cli_redis_node_open_at(&node, address, &options.source_login, TIMEOUT_MS) != 0) return false;
    bool known = kw_cli_redis_node_kind(&node, &kind) == 0;
    if (known && kind == KW_CLI_REDIS_KEYWAY) (void)kw_cli_redis_node_reject_keyway(&node);
    if (known && kind == KW_CLI_REDIS_CLUSTERED)
        kw_report_error("The source %s is a Redis Cluster node. Pass --cluster to copy that cluster's keys, or run "
                        "`keyway-cli attach %s` to use it without copying.",
                        address, address);
    kw_cli_redis_node_close(&node);
    return known && kind == KW_CLI_REDIS_SINGLE;
}

static void prepare(struct kw_import_job *job) {
    kw_import_preview_warn(job);
    kw_import_queues_learn(job);
}

/* Repeats the connection options, with the source as the target. None of them is a secret. */
static void print_reverse_command(const struct kw_cli_context *cli, const char *introduction) {
    struct kw_str text = {0};
    kw_str_printf(&text, "keyway-cli export %s --proxy %s%s --reverse", cli->args[0],
                  kw_cli_url(KW_CLI_SERVER_PROXY)->tls ? "rediss://" : "", options.target);
    for (enum kw_connect_option option = KW_CONNECT_TLS; option < KW_CONNECT_OPTIONS; option++) {
        const char *name = kw_connect_options[option].name, *value = kw_connect_options_values.given[option];
        if (kw_connect_options[option].value != NULL)
            kw_connect_options_append(&text, "", name, value);
        else if (value != NULL)
            kw_str_printf(&text, " --%s%s", name, strcmp(value, "yes") == 0 ? "" : "=no");
    }
    kw_connect_options_append(&text, "target-", "username", options.source_login.user);
    kw_connect_options_append(&text, "target-", "password-file", cli->external.password_file);
    kw_cli_tls_append_options(&text, options.source_login.peer, true);
    kw_report_progress("%s: %s", introduction, text.data);
    kw_str_deinit(&text);
}

/* Copying back makes the old server writable, so only the operator knows when that is safe. */
static int offer_way_back(struct kw_cli_context *cli) {
    const char *old = cli->args[0];
    if (is_cluster || !options.all_databases || cli->json) return KW_EXIT_OK;
    kw_report_progress("To be able to go back without losing writes, copy Keyway's data to %s. That overwrites it and "
                       "makes it writable, so move all applications first.",
                       old);
    print_reverse_command(cli, was_prompted ? "Then type 'reverse' and press Enter, or press Ctrl-C and run this later"
                                            : "Then run");
    if (!was_prompted || !kw_import_requests_await_word("reverse")) return KW_EXIT_OK;
    kw_report_progress("The import is complete. Keyway is now the source, and another cutover goes back to %s.", old);
    return kw_cli_export_reverse(cli, &options.source_login, options.share);
}

static int run_job(struct kw_import_job *job) {
    if (options.switches && !options.dry_run) check_other_databases(job);
    if (kw_import_job_request_failed(job)) return KW_FAIL(KW_EXIT_FAILED, "%s", job->request_error);
    if (!options.all_databases) (void)kw_import_target_link(job, into);
    if (options.inspect != NULL) return options.dry_run ? kw_import_preview_run(job) : kw_import_verify_run(job);
    kw_import_runner_loop(job);
    for (unsigned i = 0; i < job->count; i++) {
        if (!kw_import_job_failed(job) && !job->switched) kw_import_source_read_databases(&job->sources[i]);
        job->keys += job->sources[i].keys;
    }
    has_switched = job->switched;
    was_prompted = job->is_prompting;
    return kw_import_outcome_report(job);
}

static void select_databases(void) {
    static char scope[SCOPE_SIZE];
    options.all_databases = only_database == UINT_MAX && into == UINT_MAX;
    options.database = only_database != UINT_MAX ? only_database : 0;
    if (into == UINT_MAX) into = options.database;
    (void)snprintf(scope, sizeof(scope), "import-%u-into-%u", options.database, into);
    options.scope = options.all_databases ? "import" : scope;
}

static int run_import(struct kw_cli_context *cli) {
    static char proxy[KW_CLI_ADDRESS_SIZE];
    if ((!is_cluster && !is_standalone(cli->args[0])) || !kw_cli_command_open_proxy(cli)) return KW_EXIT_FAILED;
    options.target = kw_cli_target_format_address(proxy, cli->host, cli->port);
    options.target_login = kw_cli_credentials()->proxy;
    options.target_is_proxy = true;
    options.not_empty_hint = "Otherwise, choose an empty database with --db and --into.";
    if (options.dry_run) options.inspect = kw_import_preview_page;
    options.prepare = prepare;
    options.to_target = to_target;
    options.to_source = to_source;
    options.cut_over = cut_over;
    int code = KW_EXIT_FAILED;
    if (!kw_import_requests_delegate(&options, &code)) { /* a running job may have outlived the node at this address */
        struct kw_topology *topology =
            is_cluster ? kw_cli_redis_node_read_topology(&options.source_login, cli->args[0], TIMEOUT_MS) : NULL;
        if (!is_cluster || topology != NULL) code = kw_import_runner_execute(&options, topology, cli->args[0], run_job);
        kw_topology_unref(topology);
    }
    return code == KW_EXIT_OK && (has_switched || (options.switches && !options.dry_run)) ? offer_way_back(cli) : code;
}

static int run_verify(struct kw_cli_context *cli) {
    options.inspect = kw_import_suspects_find;
    return run_import(cli);
}

/* ---- Command line */

static bool check(struct kw_cli_context *cli) {
    (void)cli;
    select_databases();
    if (into >= KW_DATABASES_MAX)
        return kw_report_error("Keyway has only databases 0 to 15. Choose one for database %u with --into.", into);
    options.source_login = kw_cli_credentials()->source;
    options.source_login.role = "source";
    return kw_import_runner_check_options(&options, &options.source_login);
}

static const struct kw_cli_option options_table[] = {
    {"db", "N", "Import only this database of the source (default: all databases)", .number = &only_database,
     .max = INT32_MAX},
    {"into", "N", "Write database 0, or the one in --db, to this database (default: the same number)", .number = &into,
     .max = KW_DATABASES_MAX - 1},
    {"cluster", NULL, "Import the entire Redis Cluster that SOURCE belongs to", .flag = &is_cluster},
    {"switch", NULL, "Once verified, pause writes, copy the last changes and make the source read-only",
     .flag = &options.switches, .actions = COPY},
    {"dry-run", NULL, "Show what would be copied and how much memory it needs, without changing anything",
     .flag = &options.dry_run, .actions = COPY},
    {"force", NULL,
     "Allow --switch with --db or --into, although other databases become read-only without being copied. Allow "
     "--flush-target while another import reads from the source.",
     .flag = &kw_cli.force, .actions = COPY},
    {"no-follow", NULL, "Copy and verify once, then exit. Later changes are not copied.", .flag = &options.no_follow,
     .actions = COPY},
    {"flush-target", NULL, "Delete all keys in the destination databases first, to start over after a stopped import",
     .flag = &options.flushes_target, .actions = COPY},
    KW_CLI_YES_OPTION(COPY),
    {"skip-offline", NULL, "Do not wait for a replica that is offline", .flag = &options.skips_offline},
    {"skip-verify", NULL, "Finish without comparing both sides", .flag = &options.skips_verify, .actions = COPY},
    {"share", "PERCENT", "Use at most this percentage of the source's time (default: 30)", .number = &options.share,
     .min = 1, .max = 100},
    KW_CLI_JSON_OPTION(0),
    KW_CLI_EXTERNAL_OPTIONS("source", "KEYWAY_SOURCE_PASSWORD"),
    {"username", "USER", "Same as --source-username", .string = &kw_cli.external.user},
    {0},
};

static const struct kw_cli_command actions[] = {
    {"verify", run_verify, VERIFY, .min_args = 1, .max_args = 1, .synopsis = "SOURCE"}, {0}};

const struct kw_cli_command kw_cli_import_command = {
    .name = "import",
    .server = KW_CLI_SERVER_SOURCE,
    .run = run_import,
    .bit = COPY,
    .actions = actions,
    .options = options_table,
    .check = check,
    .min_args = 1,
    .max_args = 1,
    .missing_args = "Missing source address. Run `keyway-cli import HOST:PORT`.",
    .extra_arg_hint = "Run `keyway-cli import --help` for usage.",
};
