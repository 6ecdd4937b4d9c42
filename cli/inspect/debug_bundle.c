/*
 * `keyway-cli debug-bundle`: writes what each process reports into a temporary directory, and has tar archive it. It
 * matters most during an outage, so a failure only adds a line to errors.txt.
 */
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/file.h"
#include "base/glob.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { QUERY_MS = 5000, REPORT_S = 100 };
enum { META = 1, PROXY = 2, NODE = 4, ALL = META | PROXY | NODE };

static const char *output;

static const struct kw_cli_option options[] = {
    {"output", "FILE", "Write to FILE (default: keyway-debug-TIME.tar.gz)", .string = &output},
    KW_CLI_LOGIN_OPTION,
    {0},
};

struct bundle {
    char parent[PATH_MAX], name[40]; /* the files are in PARENT/NAME */
    struct kw_str errors;            /* owned; one per line */
    struct kw_str visited;           /* owned; the directory of each process, and a slash */
    unsigned reached;
    int write_errno;
};

/* ---- Redaction */

/* The nodes and their other modules return their secrets like any setting. */
static bool is_secret(const char *name) {
    static const char *const patterns[] = {"*pass*", "*secret*", "*token*", "*credential*", "*auth", "*key", "user"};
    for (size_t i = 0; i < KW_ARRAY_LEN(patterns); i++) {
        if (kw_glob_match(patterns[i], strlen(patterns[i]), name, strlen(name), true)) return true;
    }
    return false;
}

static json_t *redact_settings(const redisReply *reply) {
    json_t *settings = kw_cli_json_map(reply);
    for (void *at = json_object_iter(settings); at != NULL; at = json_object_iter_next(settings, at)) {
        if (is_secret(json_object_iter_key(at)) && json_string_length(json_object_iter_value(at)) > 0)
            json_object_iter_set_new(settings, at, json_string("(redacted)"));
    }
    return settings;
}

static json_t *redact_proxy_slowlog(const redisReply *reply) {
    json_t *entries = kw_cli_json_maps(reply);
    for (size_t i = 0; i < json_array_size(entries); i++) {
        json_t *entry = json_array_get(entries, i);
        json_object_set(entry, "command", json_array_get(json_object_get(entry, "arguments"), 0));
        json_object_del(entry, "arguments");
    }
    return entries;
}

static json_t *redact_node_slowlog(const redisReply *reply) {
    json_t *entries = json_array();
    KW_REDIS_REPLY_FOREACH (entry, reply) {
        json_t *command = kw_json_text(kw_redis_reply_string(kw_redis_reply_at(kw_redis_reply_at(entry, 3), 0)));
        json_array_append_new(
            entries, json_pack("{sI sI so}", "timestamp", kw_redis_reply_int(kw_redis_reply_at(entry, 1), 0),
                               "microseconds", kw_redis_reply_int(kw_redis_reply_at(entry, 2), 0), "command", command));
    }
    return entries;
}

/* ---- Collecting */

static const struct query {
    unsigned kinds;
    const char *file, *command;
    json_t *(*to_json)(const redisReply *reply); /* NULL for a text */
} queries[] = {
    {ALL, "settings.json", "CONFIG GET *", redact_settings},
    {META | PROXY, "metrics.txt", "KEYWAY METRICS", NULL},
    {META, "status.json", "KEYWAY STATUS", kw_cli_json_map},
    {META, "nodes.json", "KEYWAY NODES", kw_cli_json_maps},
    {META, "operations.json", "KEYWAY OPS", kw_cli_json_maps},
    {META, "events.json", "KEYWAY HISTORY COUNT 5000", kw_cli_json_maps},
    {PROXY, "slowlog.json", "KEYWAY SLOWLOG GET 1000", redact_proxy_slowlog},
    {PROXY, "culprits.json", "KEYWAY CULPRITS -1", kw_cli_json_maps},
    {PROXY, "families.json", "KEYWAY FAMILY LIST", kw_cli_json_maps},
    {NODE, "slowlog.json", "SLOWLOG GET 1000", redact_node_slowlog},
    {NODE, "cluster-nodes.txt", "CLUSTER NODES", NULL},
    {ALL, "info.txt", "INFO everything", NULL},
};

/* Returns NULL after recording the error. `directory` is "", or ends with a slash. */
static FILE *create_file(struct bundle *bundle, const char *directory, const char *name) {
    struct kw_str path = {0};
    kw_str_printf(&path, "%s/%s/%s", bundle->parent, bundle->name, directory);
    (void)kw_file_create_directories(path.data, 0700);
    kw_str_append_text(&path, name);
    FILE *file = fopen(path.data, "we");
    if (file == NULL) bundle->write_errno = errno;
    kw_str_deinit(&path);
    return file;
}

/* Writes `json`, which it consumes, or else `text`. */
static void save(struct bundle *bundle, const char *directory, const char *name, json_t *json, const char *text) {
    FILE *file = create_file(bundle, directory, name);
    if (file != NULL) {
        bool ok = (json == NULL || json_dumpf(json, file, JSON_INDENT(1) | JSON_SORT_KEYS) == 0) &&
                  fputs(json != NULL ? "\n" : text, file) >= 0;
        if (fclose(file) != 0 || !ok) bundle->write_errno = errno;
    }
    json_decref(json);
}

static void collect(struct bundle *bundle, unsigned kind, const char *address, const struct kw_cli_login *login) {
    const char *label = kind == META ? "meta" : kind == PROXY ? "proxy" : "node";
    char directory[KW_CLI_ADDRESS_SIZE + 8], error[KW_CLI_LINK_ERROR_SIZE];
    (void)snprintf(directory, sizeof(directory), "%s-%s/", label, address);
    for (char *at = directory; (at = strpbrk(at, ":/[]")) != NULL && at[1] != '\0';) *at = '_';
    if (kw_cli_screen_interrupted() || (bundle->visited.len && strstr(bundle->visited.data, directory))) return;
    kw_str_append_text(&bundle->visited, directory);
    redisContext *link = kw_cli_link_open_at(login, address, QUERY_MS, error, sizeof(error));
    if (link == NULL) kw_cli_format_line(&bundle->errors, "%s %s: %s", label, address, error);
    bool is_usable = link != NULL, has_replied = false;
    for (const struct query *query = queries; is_usable && query < queries + KW_ARRAY_LEN(queries); query++) {
        if (!(query->kinds & kind)) continue;
        redisReply *reply = kw_cli_link_command(link, query->command);
        is_usable = reply != NULL && !kw_redis_reply_is_error(reply, "NOAUTH");
        if (reply == NULL || reply->type == REDIS_REPLY_ERROR) {
            kw_cli_format_line(&bundle->errors, "%s %s: %s failed: %s", label, address, query->command,
                               reply != NULL ? reply->str : kw_cli_link_failure(link));
        } else {
            save(bundle, directory, query->file, query->to_json ? query->to_json(reply) : NULL,
                 kw_redis_reply_string(reply));
            has_replied = true;
        }
        freeReplyObject(reply);
    }
    bundle->reached += has_replied;
    redisFree(link);
}

/* Uses the addresses that the service lists, or else those that the user has passed. */
static void collect_listed(struct bundle *bundle, unsigned kind, const redisReply *list,
                           const struct kw_cli_target *target) {
    const struct kw_cli_login meta = {.password = target->secret, .peer = KW_TLS_META};
    const struct kw_cli_login *login = kind == META ? &meta : &kw_cli_credentials()->proxy;
    const struct kw_seed *seeds = kind == META ? target->nodes : target->proxies;
    char address[KW_CLI_ADDRESS_SIZE];
    KW_REDIS_REPLY_FOREACH (entry, list) collect(bundle, kind, kw_redis_reply_map_string(entry, "address"), login);
    for (unsigned i = 0; list == NULL && i < (kind == META ? target->node_count : target->proxy_count); i++)
        collect(bundle, kind, kw_cli_target_format_address(address, seeds[i].host, seeds[i].port), login);
}

static void collect_processes(struct bundle *bundle, struct kw_cli_context *cli) {
    struct kw_cli_meta_link *link = cli->meta = kw_cli_meta_open(&cli->meta_options, QUERY_MS);
    if (link == NULL) return;
    const redisReply *status = kw_cli_meta_call(link, KW_CLI_META_ANY, "STATUS", NULL);
    bool has_service = status != NULL;
    if (!has_service && !link->absent) kw_cli_format_line(&bundle->errors, "metadata service: %s", link->error);
    collect_listed(bundle, META, kw_redis_reply_map_get(status, "members"), &link->target);
    collect_listed(bundle, PROXY, has_service ? kw_cli_meta_call(link, KW_CLI_META_ANY, "PROXIES", NULL) : NULL,
                   &link->target);
    const redisReply *nodes = has_service ? kw_cli_meta_call(link, KW_CLI_META_ANY, "NODES", NULL) : NULL;
    KW_REDIS_REPLY_FOREACH (node, nodes) collect(bundle, NODE, kw_redis_reply_map_string(node, "address"), &cli->login);
    if (nodes != NULL || bundle->reached == 0) return;
    if (!kw_cli_command_open_node_pool(cli, true)) kw_cli_format_line(&bundle->errors, "nodes: cannot list them");
    for (unsigned i = 0; i < cli->pool.count; i++) collect(bundle, NODE, cli->pool.nodes[i].topo->addr, &cli->login);
}

/* ---- Child processes */

/* Starts a command whose output goes to COMMAND.txt. This process must not have any threads or connections yet. */
static void start_report(struct bundle *bundle, const struct kw_cli_command *command) {
    FILE *file = create_file(bundle, "", KW_CLI_TEXT("%s.txt", command->name));
    if (file == NULL) return;
    if (fork() == 0) {
        (void)dup2(fileno(file), STDOUT_FILENO);
        (void)dup2(fileno(file), STDERR_FILENO);
        (void)alarm(REPORT_S);
        (void)kw_cli_command_run_instead(command);
        (void)fflush(stdout);
        _exit(0);
    }
    (void)fclose(file);
}

/* Waits for all children. Returns true if they have succeeded. */
static bool wait_for_children(void) {
    bool ok = true;
    for (int status = 0; wait(&status) > 0 || errno == EINTR;) ok &= status == 0;
    return ok;
}

static bool archive(const struct bundle *bundle, int fd) {
    pid_t pid = fork();
    if (pid == 0) {
        (void)dup2(fd, STDOUT_FILENO);
        (void)execlp("tar", "tar", "-czf", "-", "-C", bundle->parent, bundle->name, (char *)NULL);
        _exit(KW_EXIT_FAILED);
    }
    return pid > 0 && wait_for_children();
}

static int remove_entry(const char *path, const struct stat *info KW_UNUSED, int type KW_UNUSED,
                        struct FTW *position KW_UNUSED) {
    return remove(path);
}

/* ---- Command */

/* Returns false after reporting an error. */
static bool write_bundle(struct bundle *bundle, struct kw_cli_context *cli, int fd) {
    start_report(bundle, &kw_cli_status_command);
    start_report(bundle, &kw_cli_doctor_command);
    start_report(bundle, &kw_cli_events_command);
    kw_cli_screen_catch_signals();
    collect_processes(bundle, cli);
    if (!wait_for_children()) kw_cli_format_line(&bundle->errors, "status, doctor or events did not finish");
    if (kw_cli_screen_interrupted()) kw_cli_format_line(&bundle->errors, "interrupted by a signal");
    if (bundle->errors.len > 0) {
        save(bundle, "", "errors.txt", NULL, bundle->errors.data);
        (void)fprintf(stderr, "Some data is missing:\n%s\n", bundle->errors.data);
    }
    if (bundle->reached == 0)
        return kw_report_error("No process has responded. Check the cluster's address and the credentials.");
    if (bundle->write_errno != 0)
        return kw_report_error("Cannot write to %s: %s.", bundle->parent, strerror(bundle->write_errno));
    if (archive(bundle, fd)) return true;
    return kw_report_error("Cannot write the archive. Check the free disk space, and that tar and gzip are installed.");
}

static int run(struct kw_cli_context *cli) {
    struct bundle bundle = {0};
    struct tm utc;
    (void)strftime(bundle.name, sizeof(bundle.name), "keyway-debug-%Y%m%dT%H%M%SZ",
                   gmtime_r(&(time_t){time(NULL)}, &utc));
    const char *path = output != NULL ? output : KW_CLI_TEXT("%s.tar.gz", bundle.name);
    (void)snprintf(bundle.parent, sizeof(bundle.parent), "%s.XXXXXX", path);
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    bool ok = fd >= 0 && mkdtemp(bundle.parent) != NULL;
    if (ok) {
        ok = write_bundle(&bundle, cli, fd);
        (void)nftw(bundle.parent, remove_entry, 4, FTW_DEPTH | FTW_PHYS);
    } else {
        kw_report_error("Cannot create %s: %s. Pass another file with --output.", path, strerror(errno));
    }
    if (fd >= 0) (void)close(fd);
    if (fd >= 0 && !ok) (void)unlink(path);
    if (ok)
        (void)printf("Wrote %s, with data from %u process%s.\n", path, bundle.reached, bundle.reached > 1 ? "es" : "");
    kw_str_deinit(&bundle.errors);
    kw_str_deinit(&bundle.visited);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

const struct kw_cli_command kw_cli_debug_bundle_command = {
    .name = "debug-bundle",
    .run = run,
    .options = options,
    .needs = KW_CLI_LOGIN,
    .extra_arg_hint = "To name the archive, pass --output.",
};
