/*
 * `keyway-cli debug-bundle`: writes what each process reports into a temporary directory, and has tar archive it. It
 * matters most during an outage, so a failure only adds a line to errors.txt.
 *
 * The logs are saved last, when the secrets of all processes are known and can be masked.
 */
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

#include "base/file.h"
#include "base/glob.h"
#include "base/secret.h"
#include "cli/command/command.h"
#include "cli/connect/link.h"
#include "cli/connect/options.h"
#include "cli/inspect/log_excerpt.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/lib/screen.h"
#include "cluster/redis_reply.h"

enum { QUERY_MS = 5000, REPORT_S = 100, EXTRA_LOGS_MAX = 64 };
enum { META = 1, PROXY = 2, NODE = 4, ALL = META | PROXY | NODE };

#define LOG_FILE "log.txt"

static const char *output;
static const char *extra_logs[EXTRA_LOGS_MAX];
static unsigned extra_log_count;

static bool parse_log(const char *path) {
    if (extra_log_count == EXTRA_LOGS_MAX) return kw_report_error("Pass --log at most %d times.", EXTRA_LOGS_MAX);
    extra_logs[extra_log_count++] = path;
    return true;
}

static const struct kw_cli_option options[] = {
    {"output", "FILE", "Write to FILE (default: keyway-debug-TIME.tar.gz)", .string = &output},
    {"log", "FILE", "Redact and add the end of this log file. Can be repeated.", .parse = parse_log},
    KW_CLI_LOGIN_OPTION,
    {0},
};

struct bundle {
    char parent[PATH_MAX], name[40]; /* the files are in PARENT/NAME */
    struct kw_str errors;            /* owned; one per line */
    struct kw_str visited;           /* owned; the directory of each process, and a slash */
    json_t *logs;                    /* owned; maps a path in the archive to a log that is not redacted yet */
    json_t *secrets;                 /* owned; an object whose keys are the secrets */
    unsigned reached;
    int write_errno;
};

/* A process that is being queried. Everything is borrowed. */
struct process {
    unsigned kind;
    const char *address, *directory;
    const redisContext *link;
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

static void remember_secret(struct bundle *bundle, const char *secret) {
    enum { MIN_BYTES = 4 }; /* some settings only have the name of a secret, and a value such as "no" */
    if (secret == NULL || strlen(secret) < MIN_BYTES) return;
    json_object_set_new_nocheck(bundle->secrets, secret, json_null());
}

static void remember_own_secrets(struct bundle *bundle, const struct kw_cli_context *cli) {
    remember_secret(bundle, cli->login.password);
    remember_secret(bundle, kw_cli_credentials()->proxy.password);
    remember_secret(bundle, kw_connect_options_get(KW_CONNECT_KEY_PASSPHRASE));
    if (cli->meta != NULL) remember_secret(bundle, cli->meta->target.secret);
}

static void remember_secret_settings(struct bundle *bundle, const redisReply *settings) {
    for (size_t i = 0; i + 1 < kw_redis_reply_len(settings); i += 2) {
        if (is_secret(kw_redis_reply_string(settings->element[i])))
            remember_secret(bundle, kw_redis_reply_string(settings->element[i + 1]));
    }
}

static json_t *redact_settings(const redisReply *reply) {
    json_t *settings = kw_cli_json_map(reply);
    for (void *at = json_object_iter(settings); at != NULL; at = json_object_iter_next(settings, at)) {
        if (is_secret(json_object_iter_key(at)) && json_string_length(json_object_iter_value(at)) > 0)
            json_object_iter_set_new(settings, at, json_string(KW_SECRET_REDACTED));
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

/* ---- Logs */

static void add_log(struct bundle *bundle, const char *name, const char *text) {
    json_object_set_new_nocheck(bundle->logs, name, json_string_nocheck(text));
}

/* Returns false and sets errno on failure. */
static bool add_open_log(struct bundle *bundle, const char *name, int fd) {
    struct kw_str text = {0};
    if (!kw_cli_log_excerpt_read(fd, &text)) return false;
    if (text.len > 0) add_log(bundle, name, text.data);
    kw_str_deinit(&text);
    return true;
}

static void add_log_file(struct bundle *bundle, const char *name, const char *path) {
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
    if (fd < 0 || !add_open_log(bundle, name, fd))
        kw_cli_format_line(&bundle->errors, "log %s: %s", path, strerror(errno));
    if (fd >= 0) (void)close(fd);
}

static bool is_on_this_host(const redisContext *link) {
    char peer[INET6_ADDRSTRLEN], own[INET6_ADDRSTRLEN];
    if (!kw_cli_link_peer_host(link, peer, sizeof(peer))) return false;
    if (kw_starts_with(peer, strlen(peer), "127.")) return true;
    uv_interface_address_t *interfaces;
    int count;
    if (uv_interface_addresses(&interfaces, &count) != 0) return false;
    bool found = false;
    for (int i = 0; i < count && !found; i++) {
        if (uv_ip_name((const struct sockaddr *)&interfaces[i].address, own, sizeof(own)) == 0)
            found = strcmp(own, peer) == 0;
    }
    uv_free_interface_addresses(interfaces, count);
    return found;
}

/* Redis has no command that returns its log. For a node on another host, the local file at its path is another node's.
 */
static void add_node_log(struct bundle *bundle, const struct process *node, const redisReply *settings) {
    const char *file = kw_redis_reply_map_string(settings, "logfile");
    const char *path = file[0] == '/' ? file : KW_CLI_TEXT("%s/%s", kw_redis_reply_map_string(settings, "dir"), file);
    if (file[0] == '\0') {
        kw_cli_format_line(&bundle->errors,
                           "node %s: its log goes to standard output. Save it, and pass it with --log.", node->address);
    } else if (!is_on_this_host(node->link)) {
        kw_cli_format_line(&bundle->errors, "node %s: its log is on another host. Copy %s, and pass it with --log.",
                           node->address, path);
    } else {
        add_log_file(bundle, KW_CLI_TEXT("%s" LOG_FILE, node->directory), path);
    }
}

/* ---- Collecting */

static const struct query {
    unsigned kinds;
    const char *file, *command;
    json_t *(*to_json)(const redisReply *reply); /* NULL for a text */
} queries[] = {
    {ALL, "settings.json", "CONFIG GET *", redact_settings},
    {META | PROXY, LOG_FILE, "KEYWAY LOG", NULL},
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
    kw_str_printf(&path, "%s/%s/%s%s", bundle->parent, bundle->name, directory, name);
    char *last_slash = strrchr(path.data, '/');
    *last_slash = '\0';
    (void)kw_file_create_directories(path.data, 0700);
    *last_slash = '/';
    FILE *file = fopen(path.data, "we");
    if (file == NULL) bundle->write_errno = errno;
    kw_str_deinit(&path);
    return file;
}

/* Writes `json`, which it consumes, or else `text`. */
static void save(struct bundle *bundle, const char *directory, const char *name, json_t *json, const char *text) {
    FILE *file = create_file(bundle, directory, name);
    if (file != NULL) {
        bool ok = (json == NULL || json_dumpf(json, file, JSON_INDENT(1) | JSON_ENSURE_ASCII | JSON_SORT_KEYS) == 0) &&
                  fputs(json != NULL ? "\n" : text, file) >= 0;
        if (fclose(file) != 0 || !ok) bundle->write_errno = errno;
    }
    json_decref(json);
}

static void save_logs(struct bundle *bundle) {
    for (void *at = json_object_iter(bundle->logs); at != NULL; at = json_object_iter_next(bundle->logs, at)) {
        struct kw_str text = {0};
        kw_cli_log_excerpt_redact(json_string_value(json_object_iter_value(at)), bundle->secrets, &text);
        save(bundle, "", json_object_iter_key(at), NULL, text.len > 0 ? text.data : "");
        kw_str_deinit(&text);
    }
}

static void take_reply(struct bundle *bundle, const struct process *process, const struct query *query,
                       const redisReply *reply) {
    if (strcmp(query->file, LOG_FILE) == 0) {
        add_log(bundle, KW_CLI_TEXT("%s" LOG_FILE, process->directory), kw_redis_reply_string(reply));
        return;
    }
    if (query->to_json == redact_settings) {
        remember_secret_settings(bundle, reply);
        if (process->kind == NODE) add_node_log(bundle, process, reply);
    }
    json_t *json = query->to_json != NULL ? query->to_json(reply) : NULL;
    save(bundle, process->directory, query->file, json, kw_redis_reply_string(reply));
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
            take_reply(bundle, &(struct process){kind, address, directory, link}, query, reply);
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

/* Runs a program with `fd` as its standard output. Returns true if it has succeeded. No other child may be running. */
static bool run_program(const char *const argv[], int fd) {
    posix_spawn_file_actions_t actions;
    pid_t pid;
    (void)posix_spawn_file_actions_init(&actions);
    (void)posix_spawn_file_actions_adddup2(&actions, fd, STDOUT_FILENO);
    (void)posix_spawn_file_actions_addopen(&actions, STDERR_FILENO, "/dev/null", O_WRONLY, 0);
    int err = posix_spawnp(&pid, argv[0], &actions, NULL, (char *const *)argv, environ);
    (void)posix_spawn_file_actions_destroy(&actions);
    return err == 0 && wait_for_children();
}

/* The journal also has the last lines of a process that has crashed. Many hosts have none, which is not an error. */
static void collect_journal(struct bundle *bundle) {
    static const char *const argv[] = {
        "journalctl",         "--quiet", "--utc", "--output=short-iso-precise", "--lines=5000", "--unit=keyway-proxy",
        "--unit=keyway-meta", NULL};
    int fd = memfd_create("journal", MFD_CLOEXEC);
    if (fd < 0) return;
    if (run_program(argv, fd)) (void)add_open_log(bundle, "journal.txt", fd);
    (void)close(fd);
}

static bool archive(const struct bundle *bundle, int fd) {
    const char *const argv[] = {"tar", "-czf", "-", "-C", bundle->parent, bundle->name, NULL};
    return run_program(argv, fd);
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
    collect_journal(bundle);
    for (unsigned i = 0; i < extra_log_count; i++)
        add_log_file(bundle, KW_CLI_TEXT("logs/%u-%s", i + 1, basename(extra_logs[i])), extra_logs[i]);
    remember_own_secrets(bundle, cli);
    save_logs(bundle);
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
    struct bundle bundle = {.logs = json_object(), .secrets = json_object()};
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
    json_decref(bundle.logs);
    json_decref(bundle.secrets);
    return ok ? KW_EXIT_OK : KW_EXIT_FAILED;
}

const struct kw_cli_command kw_cli_debug_bundle_command = {
    .name = "debug-bundle",
    .run = run,
    .options = options,
    .needs = KW_CLI_LOGIN,
    .extra_arg_hint = "To name the archive, pass --output.",
};
