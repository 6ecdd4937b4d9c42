/*
 * `keyway-cli import`: copies a running Redis server, or all primaries of a Redis Cluster, through a proxy.
 *
 * The sources advance through their phases (import.c) round-robin, one page at a time. --switch then cuts over
 * (switch.c). An import that stops before the cutover can be resumed (state.c).
 */
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/import.h"
#include "cli/import/switch.h"
#include "cli/lib/args.h"
#include "cli/lib/command.h"
#include "cli/lib/json.h"
#include "cli/lib/process.h"
#include "cli/lib/redis_node.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"

enum {
    TIMEOUT_MS = 30000,
    IDLE_MS = 50,
    SAVE_MS = 1000,
    TERMINAL_PROGRESS_MS = 200,
    LOG_PROGRESS_MS = 5000,
    SWITCH_RETRY_MS = 10000,
    MISMATCH_ROUNDS_MAX = 50,
    REJECTED_SHOWN = 20,
    DEFAULT_SHARE = 30,
    DATABASES = 16
};

/* The imports of all sources. */
struct imports {
    const struct kw_import_options *options; /* borrowed */
    struct kw_import_options *each;          /* owned; one per source */
    struct kw_import **all;                  /* owned */
    unsigned count;
    enum kw_import_phase phase; /* of the slowest source; phase_ms and phase_seen record its start */
    uint64_t phase_ms, reported_ms;
    unsigned long long phase_seen;
};

/* ---- Reporting */

static const char *keys_noun(unsigned long long count) {
    return count == 1 ? "key" : "keys";
}

static void sum(const struct imports *imports, struct kw_import *out, size_t *changed) {
    *out = (struct kw_import){.phase = KW_IMPORT_FOLLOW};
    *changed = 0;
    for (unsigned i = 0; i < imports->count; i++) {
        const struct kw_import *one = imports->all[i];
        if (one->phase < out->phase) out->phase = one->phase;
    }
    for (unsigned i = 0; i < imports->count; i++) {
        const struct kw_import *one = imports->all[i];
        out->keys += one->keys;
        out->seen += one->phase > out->phase ? one->keys : one->seen;
        out->copied += one->copied;
        *changed += one->changed.table.count + one->round.table.count;
    }
}

static void progress_print(struct imports *imports, bool terminal) {
    static const char *const labels[] = {[KW_IMPORT_COPY] = "Copying",
                                         [KW_IMPORT_SWEEP] = "Checking for deleted keys",
                                         [KW_IMPORT_COMPARE] = "Comparing"};
    struct kw_import all;
    size_t changed;
    sum(imports, &all, &changed);
    if (all.phase != imports->phase || imports->phase_ms == 0) {
        imports->phase = all.phase;
        imports->phase_ms = kw_clock_ms();
        imports->phase_seen = all.seen;
    }
    unsigned long long took_ms = kw_clock_ms() - imports->phase_ms, seen = all.seen - imports->phase_seen;
    if (terminal) (void)fputs("\r", stdout);
    if (all.phase == KW_IMPORT_FOLLOW)
        (void)printf("Replicating changes: %llu %s", all.keys, keys_noun(all.keys));
    else
        (void)printf("%s: %llu of %llu %s", labels[all.phase], all.seen, all.keys, keys_noun(all.keys));
    (void)printf(", %zu changed and queued", changed);
    if (all.phase != KW_IMPORT_FOLLOW && took_ms >= SAVE_MS && seen > 0 && all.keys > all.seen)
        (void)printf(" (%llu per second, about %llus left)", seen * 1000 / took_ms,
                     took_ms * (all.keys - all.seen) / seen / 1000 + 1);
    (void)fputs(terminal ? "\033[K" : "\n", stdout);
    (void)fflush(stdout);
}

static void progress(struct imports *imports) {
    bool terminal = isatty(STDOUT_FILENO) == 1;
    uint64_t now_ms = kw_clock_ms();
    if (imports->options->json || now_ms - imports->reported_ms < (terminal ? TERMINAL_PROGRESS_MS : LOG_PROGRESS_MS))
        return;
    imports->reported_ms = now_ms;
    progress_print(imports, terminal);
}

/* Reports the errors of one source. Returns true if it failed or has rejected keys. */
static bool report_errors(const struct kw_import *import, bool switched) {
    char shown[KW_IMPORT_SHOWN];
    if (import->error[0] != '\0') kw_report_error("%s", import->error);
    const struct kw_import_key *key = import->rejected.first;
    for (unsigned i = 0; key != NULL && i < REJECTED_SHOWN; i++, key = key->next)
        kw_report_error("Cannot import key %s: %s", kw_import_key_format(key, shown), key->reason);
    if (import->rejected.first != NULL)
        kw_report_error(
            "%zu %s of %s could not be imported. Change or delete each of them on the source, or use a server "
            "version that supports it. Then run the same command again.",
            import->rejected.table.count, keys_noun(import->rejected.table.count), import->options->source);
    if (!switched && import->failed_rechecks > 0 && import->suspects.first != NULL)
        kw_report_error("The source and the cluster still differ in %zu %s, including %s.",
                        import->suspects.table.count, keys_noun(import->suspects.table.count),
                        kw_import_key_format(import->suspects.first, shown));
    return import->error[0] != '\0' || import->rejected.first != NULL;
}

static unsigned long long count_rejected(const struct imports *imports) {
    unsigned long long count = 0;
    for (unsigned i = 0; i < imports->count; i++) count += imports->all[i]->rejected.table.count;
    return count;
}

static int report_result(struct imports *imports, bool in_sync, bool switched) {
    const struct kw_import_options *options = imports->options;
    struct kw_import all;
    size_t changed;
    bool stuck = false, failed = false;
    if (!options->json && isatty(STDOUT_FILENO) == 1) (void)fputs("\r\033[K", stdout);
    for (unsigned i = 0; i < imports->count; i++) {
        failed = report_errors(imports->all[i], switched) || failed;
        stuck = stuck || imports->all[i]->error[0] != '\0';
    }
    sum(imports, &all, &changed);
    if (options->json)
        kw_cli_json_print(json_pack("{sI sI sI sb sb}", "keys", all.keys, "copied", all.copied, "refused",
                                    count_rejected(imports), "complete", in_sync, "switched", switched));
    else if (switched)
        (void)printf("Imported %llu %s. Point your clients at a proxy, such as %s.\n", all.keys, keys_noun(all.keys),
                     options->proxy);
    else if (!stuck && !failed)
        (void)puts(in_sync ? "All keys have been copied. Run the same command again to copy later changes, or add "
                             "--switch to cut over."
                           : "The import is incomplete. Run the same command again to resume.");
    for (unsigned i = 0; switched && !options->json && i < imports->count; i++)
        kw_import_switch_report(imports->all[i]);
    return in_sync && !failed && (switched || !options->cut_over) ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- Main loop */

static bool is_stuck(const struct imports *imports) {
    for (unsigned i = 0; i < imports->count; i++) {
        if (imports->all[i]->error[0] != '\0') return true;
    }
    return false;
}

/*
 * Copies one page from each source, then sleeps to stay within --share. Does not sleep while changes are piling up,
 * because the import would never finish. Returns true if every source is complete.
 */
static bool run_round(struct imports *imports) {
    uint64_t begun_us = kw_clock_us(), longest_us = 0;
    bool complete = true, idle = true, lagging = false;
    for (unsigned i = 0; i < imports->count && !is_stuck(imports); i++) {
        struct kw_import *import = imports->all[i];
        uint64_t at_us = kw_clock_us();
        idle = kw_import_is_in_sync(import) && idle;
        kw_import_step(import, IDLE_MS / imports->count);
        complete = kw_import_is_complete(import) && complete;
        lagging = lagging || import->changed.table.count + import->round.table.count >= KW_IMPORT_PAGE;
        if (kw_clock_us() - at_us > longest_us) longest_us = kw_clock_us() - at_us;
    }
    uint64_t took_us = kw_clock_us() - begun_us, due_us = longest_us * 100 / imports->options->share;
    if (!idle && !lagging && due_us > took_us) kw_process_pause_ms((unsigned)((due_us - took_us) / 1000));
    return complete && !is_stuck(imports);
}

/* Returns true if it is time to cut over. A failed attempt is retried after SWITCH_RETRY_MS. */
static bool may_switch(const struct imports *imports, uint64_t tried_ms) {
    for (unsigned i = 0; i < imports->count; i++) {
        if (imports->all[i]->changed.table.count > KW_IMPORT_PAGE) return false;
    }
    return imports->options->cut_over && kw_clock_ms() - tried_ms >= SWITCH_RETRY_MS;
}

/* Cuts over all sources. If one fails, rolls back the earlier ones. */
static bool switch_all(struct imports *imports) {
    unsigned done = 0;
    while (done < imports->count && kw_import_switch(imports->all[done])) done++;
    if (done == imports->count) return true;
    while (done-- > 0) kw_import_switch_rollback(imports->all[done]);
    return false;
}

static bool keeps_mismatching(const struct imports *imports) {
    bool many = false;
    for (unsigned i = 0; i < imports->count; i++)
        many = many || imports->all[i]->failed_rechecks >= MISMATCH_ROUNDS_MAX;
    return many;
}

static void save(struct imports *imports) {
    for (unsigned i = 0; i < imports->count; i++) kw_import_state_save(imports->all[i]);
}

static int run(struct imports *imports) {
    const struct kw_import_options *options = imports->options;
    uint64_t saved_ms = 0, tried_ms = 0;
    bool in_sync = false, switched = false;
    kw_cli_screen_catch_signals();
    for (unsigned i = 0; i < imports->count; i++) {
        if (!kw_import_begin(imports->all[i])) return report_result(imports, false, false);
    }
    while (!kw_cli_screen_interrupted() && !is_stuck(imports) && !switched) {
        in_sync = run_round(imports);
        progress(imports);
        if (kw_clock_ms() - saved_ms >= SAVE_MS) {
            save(imports);
            saved_ms = kw_clock_ms();
        }
        if (in_sync && count_rejected(imports) > 0) {
            in_sync = false;
            break;
        }
        if (in_sync && may_switch(imports, tried_ms)) {
            switched = switch_all(imports);
            tried_ms = kw_clock_ms();
        }
        if (options->no_follow && !options->cut_over && (in_sync || keeps_mismatching(imports))) break;
    }
    save(imports);
    for (unsigned i = 0; i < imports->count; i++) {
        if (switched) (void)unlink(imports->all[i]->state);
        if (in_sync) kw_import_keys_count(imports->all[i]);
    }
    return report_result(imports, in_sync || switched, switched);
}

/* ---- Sources */

/* Returns the addresses of the primaries that own slots, which the caller frees, or NULL after reporting an error. */
static char **primaries_find(const struct kw_import_options *options, unsigned *count) {
    struct kw_cli_redis_node node;
    unsigned self;
    char **found = NULL;
    *count = 0;
    if (kw_cli_redis_node_open_at(&node, options->source, &options->login, TIMEOUT_MS) != 0) return NULL;
    struct kw_topology *topology =
        kw_cli_redis_node_check(&node) == 0 ? kw_cli_redis_node_topology(&node, &self, NULL) : NULL;
    if (topology != NULL) found = (char **)kw_calloc(topology->node_count + 1, sizeof(*found));
    for (unsigned i = 0; topology != NULL && i < topology->node_count; i++) {
        if (topology->nodes[i].slot_count > 0) found[(*count)++] = kw_strdup(topology->nodes[i].addr);
    }
    if (topology != NULL && *count == 0)
        kw_report_error("Cannot import from %s: no node in its cluster has any slots.", options->source);
    kw_topology_unref(topology);
    kw_cli_redis_node_close(&node);
    return found;
}

/* Resumes from the state files. If there are none, the destination database must be empty. */
static int import_from(const struct kw_import_options *options, const char *const *sources, unsigned count) {
    struct imports imports = {.options = options,
                              .each = kw_calloc(count + 1, sizeof(*imports.each)),
                              .all = (struct kw_import **)kw_calloc(count + 1, sizeof(*imports.all))};
    bool fresh = true, good = true;
    for (; imports.count < count; imports.count++) {
        imports.each[imports.count] = *options;
        imports.each[imports.count].source = sources[imports.count];
        imports.each[imports.count].sources = sources;
        imports.each[imports.count].source_count = options->cluster ? count : 0;
        imports.all[imports.count] = kw_import_new(&imports.each[imports.count]);
        fresh = !kw_import_state_load(imports.all[imports.count]) && fresh;
    }
    for (unsigned i = 0; good && i < count; i++) good = kw_import_open(imports.all[i], fresh);
    int code = good ? run(&imports) : KW_EXIT_FAILED;
    for (unsigned i = 0; i < count; i++) kw_import_free(imports.all[i]);
    kw_free((void *)imports.all);
    kw_free(imports.each);
    return code;
}

static int import_cluster(const struct kw_import_options *options) {
    unsigned count;
    char **sources = primaries_find(options, &count);
    int code = count > 0 ? import_from(options, (const char *const *)sources, count) : KW_EXIT_FAILED;
    for (unsigned i = 0; i < count; i++) kw_free(sources[i]);
    kw_free((void *)sources);
    return code;
}

/* ---- Command line */

static struct kw_import_options request = {.share = DEFAULT_SHARE, .into = UINT_MAX};

static const struct kw_cli_option options_table[] = {
    {"db", "N", "Import this database of the source (default: 0)", .number = &request.database, .max = INT32_MAX},
    {"into", "N", "Write to this database, which must be empty (default: same as --db)", .number = &request.into,
     .max = DATABASES - 1},
    {"cluster", NULL, "Import the entire Redis Cluster that SOURCE belongs to", .flag = &request.cluster},
    {"switch", NULL,
     "Once in sync, pause writes, copy the last changes and make the source read-only. This blocks writes to ALL "
     "databases on the source, not only the imported one.",
     .flag = &request.cut_over},
    {"no-follow", NULL, "Exit as soon as the data is in sync", .flag = &request.no_follow},
    {"share", "PERCENT", "Use at most this percentage of the source's time (default: 30)", .number = &request.share,
     .min = 1, .max = 100},
    {"state", "FILE", "Save progress to FILE (default: keyway-import-SOURCE-DB in the current directory)",
     .string = &request.state},
    KW_CLI_JSON_OPTION(0),
    {"username", "USER", "Log in to the source as this ACL user (default: the default user)",
     .string = &request.login.user},
    {0},
};

static int run_import(struct kw_cli_context *cli) {
    static char proxy[KW_CLI_ADDRESS_SIZE];
    request.source = cli->args[0];
    request.json = cli->json;
    if (!kw_cli_login_complete_source(&request.login)) return KW_EXIT_USAGE;
    if (!kw_cli_open_proxy(cli)) return KW_EXIT_FAILED;
    request.proxy = kw_cli_address_format(proxy, cli->host, cli->port);
    if (request.into == UINT_MAX) request.into = request.database;
    return request.cluster ? import_cluster(&request) : import_from(&request, &request.source, 1);
}

const struct kw_cli_command kw_cli_command_import = {
    .name = "import",
    .run = run_import,
    .options = options_table,
    .min_args = 1,
    .max_args = 1,
    .missing_args = "Missing source address. Run `keyway-cli import HOST:PORT`.",
    .extra_arg_hint = "Run `keyway-cli import --help` for usage.",
};
