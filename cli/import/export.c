/*
 * `keyway-cli export`: copies the cluster to a standalone server, as a job (see runner.c) whose sources are the
 * primaries. Each stored key becomes the application's key in the application's database. Keyway's own keys, and keys
 * that no client can reach, are skipped.
 *
 * The key families can change at any time, so the export's list may be outdated. That is safe for learned families:
 *
 *   - A stored name shows the application's name without any list. Whichever of a key's names a stream has, the export
 *     queues the one that its own list gives. A move therefore queues every key that it moves.
 *   - The nodes reject a read of a name that is moving or outdated, so the key stays queued until the list is reloaded.
 *
 * A change of any other family can give a stored name another meaning. All keys are then copied again.
 */
#include "cli/import/export.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/hash.h"
#include "cli/connect/info.h"
#include "cli/connect/link.h"
#include "cli/connect/naming.h"
#include "cli/connect/redis_node.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/outcome.h"
#include "cli/import/phases/cutover.h"
#include "cli/import/phases/existing_keys.h"
#include "cli/import/phases/verify.h"
#include "cli/import/requests.h"
#include "cli/import/runner.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/target.h"
#include "cli/import/state/progress.h"
#include "cli/import/sync/suspects.h"
#include "cli/lib/process.h"
#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 30000, LOCKS_POLL_MS = 2, RESERVE_MS = 1000 };
enum { COPY = 1, VERIFY = 2 }; /* actions */

static bool reverse;
static struct kw_import_options options = {
    .noun = "export", .source_name = "Keyway", .scope = "export", .share = KW_IMPORT_DEFAULT_SHARE};

static struct {
    struct kw_cli_naming naming;
    bool is_moving;                  /* a change was moving keys when the families were last read */
    bool has_new_names;              /* the job's keys still have those of an earlier list */
    struct kw_cli_redis_node target; /* for commands on the entire server */
} export;

/* ---- Names */

static bool to_target(unsigned *database, struct kw_arg stored, struct kw_str *out) {
    int number = kw_cli_naming_database(&export.naming, stored);
    if (number < 0) return false;
    *database = (unsigned)number;
    char *buffer = kw_malloc(stored.len + 1);
    struct kw_arg name = number == 0 ? kw_families_restore_any(export.naming.families, stored.data, stored.len, buffer)
                                     : kw_namespace_restore(kw_namespace_get(*database), stored.data, stored.len, NULL);
    kw_str_append(out, name.data, name.len);
    kw_free(buffer);
    return true;
}

static bool to_source(unsigned *database, struct kw_arg name, struct kw_str *out) {
    const struct kw_namespace *space = kw_namespace_get(*database);
    *database = 0;
    if (space == NULL) return kw_cli_naming_store(export.naming.families, name, out);
    kw_namespace_append_stored(space, &name, out);
    return true;
}

/* Returns a hash of the patterns that are not learned, which is the same in all processes. */
static uint32_t hash_unlearned(const struct kw_families *families) {
    uint32_t hash = KW_FNV1A_INIT;
    struct kw_family_patterns *patterns = kw_calloc(1, kw_family_patterns_size(kw_families_encoded(families)));
    kw_family_patterns_init(patterns, kw_families_encoded(families));
    for (const struct kw_pattern *each = patterns->list; each < patterns->list + patterns->count; each++) {
        const char *encoded = each->before.data - KW_PATTERN_HEADER;
        for (; !(each->flags & KW_PATTERN_LEARNED) && encoded < each->after.data + each->after.len; encoded++)
            hash = kw_fnv1a_step(hash, (unsigned char)*encoded);
    }
    kw_free(patterns);
    return hash;
}

/* Unlike a proxy's list, the metadata service's is never behind the nodes. Returns NULL, or why it cannot be read. */
static const char *read_families(void) {
    static char why[160];
    struct kw_cli_meta_link *meta = kw_cli.pool.meta;
    if (meta == NULL) return NULL;
    const redisReply *change = kw_cli_meta_call(meta, KW_CLI_META_LEADER, "GET", "families", KW_FAMILIES_CHANGE, NULL);
    if (change == NULL) return meta->error;
    export.is_moving = change->len > 0 && !kw_starts_with(change->str, change->len, "prepare ");
    if (export.is_moving) return NULL;
    const redisReply *lines = kw_cli_meta_call(meta, KW_CLI_META_LEADER, "GET", "families", KW_FAMILIES_ROW, NULL);
    if (lines == NULL) return meta->error;
    struct kw_families *families = kw_families_new(kw_redis_reply_string(lines), why, sizeof(why));
    if (families == NULL) return why;
    export.has_new_names |= !kw_arg_same(kw_families_encoded(families), kw_families_encoded(export.naming.families));
    kw_families_free(export.naming.families);
    export.naming.families = families;
    return NULL;
}

/* While keys move, the streams have them under both names. */
static bool reload_mapping(struct kw_import_job *job) {
    const char *error = read_families();
    uint32_t mapping = hash_unlearned(export.naming.families);
    if (export.has_new_names || mapping != job->mapping) kw_import_tracking_remap(job, mapping);
    export.has_new_names = false;
    if (error != NULL)
        kw_import_progress_status(job, "Waiting for the key families, which cannot be read: %s", error);
    else if (export.is_moving)
        kw_import_progress_status(job, "Waiting for the keys of a family to move.");
    return error == NULL && !export.is_moving;
}

/* ---- The cutover */

/* Keeps new cross-slot transactions from starting for `ms`, as a backup does (cli/backup/pause.c). */
static void reserve_nodes(const struct kw_import_job *job, unsigned ms) {
    for (unsigned i = 0; i < job->count; i++)
        freeReplyObject(kw_cli_link_command(job->sources[i].control, "KW.RESERVE NODE 2 %u", ms));
}

/* A read-only cluster could not finish a change of the families. One that starts after this shows in the streams. */
static bool have_settled_families(struct kw_import_job *job) {
    bool settled = true;
    for (unsigned i = 0; i < job->count && settled; i++) {
        redisReply *state = kw_cli_link_command(job->sources[i].control, "KW.FAMILIES 0");
        settled = kw_redis_reply_string(kw_redis_reply_at(state, 2))[0] == '\0';
        freeReplyObject(state);
    }
    if (!settled) kw_import_progress_status(job, "Waiting for a change of the key families to finish.");
    return settled;
}

#define RESTORE_ERROR                                                                                                  \
    "A restore has not finished, so the cluster's data is incomplete. Run `keyway-cli status`, and export again once " \
    "it has."

/* The export reads the nodes, which do not know of a restore. */
static bool is_restoring(void) {
    redisReply *info = kw_cli_link_command(kw_cli.proxy, "INFO persistence");
    bool is_loading = kw_redis_reply_info_is(kw_redis_reply_string(info), "loading", "1");
    freeReplyObject(info);
    return is_loading;
}

/* Pausing the nodes can catch a cross-slot transaction halfway. Under load that happens every time. */
static bool cut_over(struct kw_import_job *job) {
    if (is_restoring()) {
        kw_import_job_fail(job, RESTORE_ERROR);
        return false;
    }
    job->needs_mapping = !have_settled_families(job);
    if (job->needs_mapping) return false;
    uint64_t begun_ms = kw_clock_ms();
    reserve_nodes(job, RESERVE_MS);
    while (kw_import_cutover_has_locks(job) && kw_clock_ms() - begun_ms < RESERVE_MS / 2)
        kw_process_pause_ms(LOCKS_POLL_MS);
    bool switched = kw_import_cutover_run(job, NULL);
    reserve_nodes(job, 0);
    job->paused_ms = kw_clock_ms() - begun_ms;
    return switched;
}

/* ---- Running */

static bool open_target(void) {
    enum kw_cli_redis_kind kind;
    if (kw_cli_redis_node_open_at(&export.target, options.target, &options.target_login, TIMEOUT_MS) != 0 ||
        kw_cli_redis_node_kind(&export.target, &kind) != 0)
        return false;
    if (kind != KW_CLI_REDIS_SINGLE)
        kw_report_error("The target %s is a %s. Pass the address of a standalone Redis or Valkey server.",
                        options.target, kind == KW_CLI_REDIS_KEYWAY ? "Keyway process" : "Redis Cluster node");
    return kind == KW_CLI_REDIS_SINGLE;
}

static bool load_families(void) {
    const char *error = read_families();
    return error == NULL || kw_report_error("Cannot read the key families: %s", error);
}

/* Claims the databases that have keys, so that one that is missing or not empty on the target is found at once. */
static void claim_databases(struct kw_import_job *job, redisContext *proxy) {
    redisReply *databases = kw_import_link_keep(job, kw_import_link_ask(job, proxy, "the proxy", "KEYWAY DATABASES"));
    if (!kw_redis_reply_is(databases, REDIS_REPLY_ARRAY))
        kw_import_job_fail(job, "Cannot list the databases: %s", kw_redis_reply_error(databases, "no response"));
    for (unsigned i = 0; i < kw_redis_reply_len(databases) && i < KW_DATABASES_MAX; i++) {
        if (kw_redis_reply_map_int(kw_redis_reply_at(databases, i), "keys", 0) > 0) (void)kw_import_target_link(job, i);
    }
    freeReplyObject(databases);
}

/* A database that has keys only on the old server may never have been imported. */
static void claim_old_databases(struct kw_import_job *job) {
    const redisReply *info = kw_import_target_ask_control(job, "INFO keyspace");
    unsigned others = kw_cli_info_databases(kw_redis_reply_string(info)) & ~job->claimed;
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if ((others >> database & 1) == 0) continue;
        if (!kw_cli.force)
            kw_import_job_fail(job,
                               "Cannot keep %s up to date: its database %u has keys, but is empty in Keyway. If that "
                               "database was imported and your applications have emptied it since, add --force, which "
                               "deletes those keys.",
                               options.target, database);
        (void)kw_import_target_link(job, database);
    }
}

static int print_plan(struct kw_import_job *job) {
    if (!kw_import_existing_keys_check(job) || !kw_import_existing_keys_confirm_deletion(job)) {
        kw_report_error("%s", job->error);
        return KW_EXIT_FAILED;
    }
    if (options.overwrites) (void)printf("Would make %s writable.\n", options.target);
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if ((job->claimed >> database & 1) == 0) continue;
        (void)printf("Would copy database %u to %s%s.\n", database, options.target,
                     options.overwrites ? ", replacing its keys there" : "");
    }
    (void)printf("Would copy the function libraries to %s.\n", options.target);
    if (options.switches) (void)puts("Would pause writes briefly, and make the cluster read-only.");
    (void)puts("This was a dry run. No changes were made.");
    return KW_EXIT_OK;
}

static int run_job(struct kw_import_job *job) {
    /* A read-only cluster has been replaced, so the target may have newer data. */
    options.overwrites = reverse && kw_import_cutover_read_only_value(export.target.link) != 0 &&
                         kw_import_cutover_read_only_value(job->sources[0].control) == 0;
    if (options.overwrites) options.flushes_target = false; /* it is still read-only, and is overwritten anyway */
    claim_databases(job, kw_cli.proxy);
    if (options.inspect != NULL) return kw_import_verify_run(job);
    if (options.overwrites) claim_old_databases(job);
    if (options.dry_run) return print_plan(job);
    kw_import_runner_loop(job);
    for (unsigned i = 0; i < KW_DATABASES_MAX; i++)
        job->keys += (unsigned long long)kw_cli_link_number(job->targets[i], "DBSIZE", 0);
    return kw_import_outcome_report(job);
}

static int run_export(struct kw_cli_context *cli) {
    int code = KW_EXIT_FAILED;
    if (is_restoring()) {
        kw_report_error(RESTORE_ERROR);
        return code;
    }
    bool has_naming = kw_cli_naming_read(&export.naming, cli->proxy);
    if (has_naming && !kw_import_requests_delegate(&options, &code) && open_target() &&
        kw_cli_node_pool_open(&cli->pool, &cli->meta_options, &cli->login, NULL, false, cli->command) &&
        load_families()) {
        options.source_login = cli->login;
        options.not_empty_hint = reverse
                                     ? "--reverse overwrites only a server that `import --switch` has made read-only."
                                     : "Otherwise, use an empty server.";
        options.prepare = reverse ? kw_import_cutover_make_target_writable : NULL;
        options.to_target = to_target;
        options.to_source = to_source;
        options.reload_mapping = reload_mapping;
        options.cut_over = cut_over;
        code = kw_import_runner_execute(&options, cli->pool.topology, NULL, run_job);
    }
    kw_cli_naming_deinit(&export.naming);
    kw_cli_redis_node_close(&export.target);
    return code;
}

int kw_cli_export_reverse(struct kw_cli_context *cli, const struct kw_cli_login *login, unsigned share) {
    reverse = true;
    cli->force = false; /* the import's --force does not allow deleting keys */
    options.target = cli->args[0];
    options.target_login = *login;
    options.share = share;
    return kw_cli_redis_node_complete_login(&cli->login) && kw_cli_command_open_proxy(cli) ? run_export(cli)
                                                                                           : KW_EXIT_FAILED;
}

static int run_verify(struct kw_cli_context *cli) {
    options.inspect = kw_import_suspects_find;
    return run_export(cli);
}

/* ---- Command line */

static bool check(struct kw_cli_context *cli) {
    options.target = cli->args[0];
    const struct kw_cli_login *source = &kw_cli_credentials()->source, *target = &kw_cli_credentials()->target;
    bool has_login = target->user != NULL || target->password != NULL || cli->external.password_file != NULL;
    options.target_login = reverse && !has_login ? *source : *target;
    options.target_login.role = "target";
    options.target_login.peer = KW_TLS_EXTERNAL; /* never the cluster's TLS settings */
    return kw_import_runner_check_options(&options, &options.target_login);
}

static const struct kw_cli_option options_table[] = {
    {"switch", NULL, "Once verified, pause writes, copy the last changes and make the cluster read-only",
     .flag = &options.switches, .actions = COPY},
    {"reverse", NULL,
     "Overwrite the server that you have imported from and cut over, using its login. `verify` only uses the login.",
     .flag = &reverse},
    {"dry-run", NULL, "Print the changes without making them", .flag = &options.dry_run, .actions = COPY},
    {"force", NULL,
     "Allow --reverse to empty the databases that are empty in Keyway. Allow --flush-target while another export is "
     "running.",
     .flag = &kw_cli.force, .actions = COPY},
    {"no-follow", NULL, "Copy and verify once, then exit. Later changes are not copied.", .flag = &options.no_follow,
     .actions = COPY},
    {"flush-target", NULL, "Delete all keys in the destination databases first, to start over after a stopped export",
     .flag = &options.flushes_target, .actions = COPY},
    KW_CLI_YES_OPTION(COPY),
    {"skip-verify", NULL, "Finish without comparing both sides", .flag = &options.skips_verify, .actions = COPY},
    {"share", "PERCENT", "Use at most this percentage of each primary's time (default: 30)", .number = &options.share,
     .min = 1, .max = 100},
    KW_CLI_JSON_OPTION(0),
    KW_CLI_LOGIN_OPTION,
    KW_CLI_EXTERNAL_OPTIONS("target", "KEYWAY_TARGET_PASSWORD"),
    {0},
};

static const struct kw_cli_command actions[] = {
    {"verify", run_verify, VERIFY, .min_args = 1, .max_args = 1, .synopsis = "TARGET"}, {0}};

const struct kw_cli_command kw_cli_export_command = {
    .name = "export",
    .server = KW_CLI_SERVER_TARGET,
    .run = run_export,
    .bit = COPY,
    .actions = actions,
    .options = options_table,
    .check = check,
    .needs = KW_CLI_LOGIN | KW_CLI_PROXY,
    .min_args = 1,
    .max_args = 1,
    .missing_args = "Missing target address. Run `keyway-cli export HOST:PORT`.",
    .extra_arg_hint = "Run `keyway-cli export --help` for usage.",
};
