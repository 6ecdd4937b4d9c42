/*
 * `keyway-cli import`: brings the keys of a live Redis, or of all primaries of a Redis Cluster, into a cluster, through
 * a proxy.
 *
 * Happy path: each source goes through its phases (import.c), a page of each in turn. With --switch: have writes wait
 * at the source, copy what is left, have the source refuse writes, and say where the clients have to go. Any end before
 * that is one to go on from (import/state.c).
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
    ANSWER_MS = 30000,
    IDLE_MS = 50,
    SAVE_MS = 1000,
    TELL_MS = 200,
    SAY_MS = 5000,
    AGAIN_MS = 10000,
    DOUBTS_MAX = 50,
    REJECTED_SHOWN = 20,
    DEFAULT_SHARE = 30,
    DATABASES = 16
};

/* All sources together. */
struct imports {
    const struct kw_import_options *options; /* ref */
    struct kw_import_options *each;          /* own; of one source */
    struct kw_import **all;                  /* own */
    unsigned count;
    enum kw_import_phase phase; /* of the slowest; since when, and how many keys it had seen then */
    uint64_t phase_ms, told_ms;
    unsigned long long phase_seen;
};

/* ---- telling */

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
    static const char *const words[] = {[KW_IMPORT_COPY] = "Copying",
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
        (void)printf("%s: %llu of %llu %s", words[all.phase], all.seen, all.keys, keys_noun(all.keys));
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
    if (imports->options->json || now_ms - imports->told_ms < (terminal ? TELL_MS : SAY_MS)) return;
    imports->told_ms = now_ms;
    progress_print(imports, terminal);
}

/* What is wrong with one source. False: nothing is. */
static bool complain(const struct kw_import *import, bool switched) {
    char shown[KW_IMPORT_SHOWN];
    if (import->trouble[0] != '\0') kw_report_error("%s", import->trouble);
    const struct kw_import_key *key = import->rejected.first;
    for (unsigned i = 0; key != NULL && i < REJECTED_SHOWN; i++, key = key->next)
        kw_report_error("Cannot import key %s: %s", kw_import_key_show(key, shown), key->reason);
    if (import->rejected.first != NULL)
        kw_report_error(
            "%zu %s of %s could not be imported. Change or delete each of them on the source, or use a server "
            "version that supports it. Then run the same command again.",
            import->rejected.table.count, keys_noun(import->rejected.table.count), import->options->source);
    if (!switched && import->doubts > 0 && import->suspects.first != NULL)
        kw_report_error("The source and the cluster still differ in %zu %s, including %s.",
                        import->suspects.table.count, keys_noun(import->suspects.table.count),
                        kw_import_key_show(import->suspects.first, shown));
    return import->trouble[0] != '\0' || import->rejected.first != NULL;
}

static unsigned long long count_rejected(const struct imports *imports) {
    unsigned long long count = 0;
    for (unsigned i = 0; i < imports->count; i++) count += imports->all[i]->rejected.table.count;
    return count;
}

static int tell(struct imports *imports, bool level, bool switched) {
    const struct kw_import_options *options = imports->options;
    struct kw_import all;
    size_t changed;
    bool stuck = false, wrong = false;
    if (!options->json && isatty(STDOUT_FILENO) == 1) (void)fputs("\r\033[K", stdout);
    for (unsigned i = 0; i < imports->count; i++) {
        wrong = complain(imports->all[i], switched) || wrong;
        stuck = stuck || imports->all[i]->trouble[0] != '\0';
    }
    sum(imports, &all, &changed);
    if (options->json)
        kw_cli_json_print(json_pack("{sI sI sI sb sb}", "keys", all.keys, "copied", all.copied, "refused",
                                    count_rejected(imports), "complete", level, "switched", switched));
    else if (switched)
        (void)printf("Imported %llu %s. Point your clients at a proxy, such as %s.\n", all.keys, keys_noun(all.keys),
                     options->proxy);
    else if (!stuck && !wrong)
        (void)puts(level ? "All keys have been copied. Run the same command again to copy later changes, or add "
                           "--switch to cut over."
                         : "The import is incomplete. Run the same command again to resume.");
    for (unsigned i = 0; switched && !options->json && i < imports->count; i++) kw_import_switch_tell(imports->all[i]);
    return level && !wrong && (switched || !options->finish) ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* ---- the work */

static bool is_stuck(const struct imports *imports) {
    for (unsigned i = 0; i < imports->count; i++) {
        if (imports->all[i]->trouble[0] != '\0') return true;
    }
    return false;
}

/*
 * A page of each source in turn, and then all are left to their clients, so that none is busy for more than its share.
 * Not while more keys change than are copied: that would never end. Whether all is there.
 */
static bool round_go(struct imports *imports) {
    uint64_t begun_us = kw_clock_us(), longest_us = 0;
    bool complete = true, idle = true, behind = false;
    for (unsigned i = 0; i < imports->count && !is_stuck(imports); i++) {
        struct kw_import *import = imports->all[i];
        uint64_t at_us = kw_clock_us();
        idle = kw_import_is_level(import) && idle;
        kw_import_step(import, IDLE_MS / imports->count);
        complete = kw_import_is_complete(import) && complete;
        behind = behind || import->changed.table.count + import->round.table.count >= KW_IMPORT_PAGE;
        if (kw_clock_us() - at_us > longest_us) longest_us = kw_clock_us() - at_us;
    }
    uint64_t took_us = kw_clock_us() - begun_us, due_us = longest_us * 100 / imports->options->share;
    if (!idle && !behind && due_us > took_us) kw_process_pause_ms((unsigned)((due_us - took_us) / 1000));
    return complete && !is_stuck(imports);
}

/* Whether it is time to end writing at the source. A try that came to nothing is repeated after a while. */
static bool may_switch(const struct imports *imports, uint64_t tried_ms) {
    for (unsigned i = 0; i < imports->count; i++) {
        if (imports->all[i]->changed.table.count > KW_IMPORT_PAGE) return false;
    }
    return imports->options->finish && kw_clock_ms() - tried_ms >= AGAIN_MS;
}

/* All sources or none: where one cannot end, those before it take writes again. */
static bool switch_all(struct imports *imports) {
    unsigned done = 0;
    while (done < imports->count && kw_import_switch(imports->all[done])) done++;
    if (done == imports->count) return true;
    while (done-- > 0) kw_import_switch_back(imports->all[done]);
    return false;
}

static bool has_doubts(const struct imports *imports) {
    bool many = false;
    for (unsigned i = 0; i < imports->count; i++) many = many || imports->all[i]->doubts >= DOUBTS_MAX;
    return many;
}

static void save(struct imports *imports) {
    for (unsigned i = 0; i < imports->count; i++) kw_import_state_save(imports->all[i]);
}

static int run(struct imports *imports) {
    const struct kw_import_options *options = imports->options;
    uint64_t saved_ms = 0, tried_ms = 0;
    bool level = false, switched = false;
    kw_cli_screen_watch();
    for (unsigned i = 0; i < imports->count; i++) {
        if (!kw_import_begin(imports->all[i])) return tell(imports, false, false);
    }
    while (!kw_cli_screen_ended() && !is_stuck(imports) && !switched) {
        level = round_go(imports);
        progress(imports);
        if (kw_clock_ms() - saved_ms >= SAVE_MS) {
            save(imports);
            saved_ms = kw_clock_ms();
        }
        if (level && count_rejected(imports) > 0) {
            level = false;
            break;
        }
        if (level && may_switch(imports, tried_ms)) {
            switched = switch_all(imports);
            tried_ms = kw_clock_ms();
        }
        if (options->no_follow && !options->finish && (level || has_doubts(imports))) break;
    }
    save(imports);
    for (unsigned i = 0; i < imports->count; i++) {
        if (switched) (void)unlink(imports->all[i]->state);
        if (level) kw_import_keys_count(imports->all[i]);
    }
    return tell(imports, level || switched, switched);
}

/* ---- the sources */

/* The addresses of the primaries that have slots. Own; NULL, and reported, when the node does not tell. */
static char **primaries_find(const struct kw_import_options *options, unsigned *count) {
    struct kw_cli_redis_node node;
    unsigned self;
    char **found = NULL;
    *count = 0;
    if (kw_cli_redis_node_open_at(&node, options->source, &options->login, ANSWER_MS) != 0) return NULL;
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

/* Goes on where all of them were, or begins with an empty database. */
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

/* ---- the command line */

static struct kw_import_options request = {.proxy = "127.0.0.1:7379", .share = DEFAULT_SHARE, .into = UINT_MAX};

static const struct kw_cli_option options_table[] = {
    {"db", "N", "Import this database of the source (default: 0)", .number = &request.database, .max = INT32_MAX},
    {"into", "N", "Write to this database, which must be empty (default: same as --db)", .number = &request.into,
     .max = DATABASES - 1},
    {"proxy", "HOST:PORT", "Write through this proxy (default: 127.0.0.1:7379)", .string = &request.proxy},
    {"cluster", NULL, "Import the entire Redis Cluster that SOURCE belongs to", .flag = &request.cluster},
    {"switch", NULL,
     "Once in sync, pause writes, copy the last changes and make the source read-only. This blocks writes to ALL "
     "databases on the source, not only the imported one.",
     .flag = &request.finish},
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
    request.source = cli->args[0];
    request.json = cli->json;
    if (!kw_cli_login_complete_source(&request.login)) return KW_EXIT_USAGE;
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
