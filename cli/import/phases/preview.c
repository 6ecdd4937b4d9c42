/* The checks before an import. --dry-run also scans the sources, and prints what an import would copy and need. */
#include "cli/import/phases/preview.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "cli/connect/naming.h"
#include "cli/import/keys/key.h"
#include "cli/import/phases/existing_keys.h"
#include "cli/import/phases/phase.h"
#include "cli/import/phases/queues.h"
#include "cli/import/servers/functions.h"
#include "cli/import/servers/shards.h"
#include "cli/import/servers/source.h"
#include "cli/import/servers/target.h"
#include "cli/inspect/memory.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"

enum { SHOWN = 20, VALUE_SIZE = 64 };

/* Lines of the report, of which only the first SHOWN are kept. */
struct list {
    struct kw_str text;
    unsigned long long count;
};

static struct {
    struct kw_cli_naming naming;
    struct kw_import_shards shards;
    unsigned long long keys, bytes, unmeasured;
    struct {
        unsigned long long keys, bytes;
    } databases[KW_DATABASES_MAX]; /* in Keyway */
    struct list large, problems;
} found;

KW_PRINTF(2, 3) static void list_add(struct list *list, const char *fmt, ...) {
    va_list args;
    if (list->count++ >= SHOWN) return;
    va_start(args, fmt);
    kw_str_append_text(&list->text, "  ");
    kw_str_vprintf(&list->text, fmt, args);
    kw_str_append_text(&list->text, "\n");
    va_end(args);
}

/* Also frees the list. */
static void list_print(struct list *list, const char *title) {
    (void)printf("\n%s:\n%s", title, list->count > 0 ? list->text.data : "  None\n");
    if (list->count > SHOWN) (void)printf("  %llu more\n", list->count - SHOWN);
    kw_str_deinit(&list->text);
}

/* ---- Keys */

static void add_key(const struct kw_import_key *key, const char *type, unsigned long long bytes) {
    static const char *const portable[] = {"string", "list", "set", "zset", "hash", "stream", "none", ""};
    char name[KW_IMPORT_SHOWN], size[KW_CLI_AMOUNT_SIZE];
    struct kw_arg copy = {key->copy, key->copy_len};
    struct kw_str stored = {0};
    bool is_portable = false;
    for (size_t i = 0; i < KW_ARRAY_LEN(portable); i++) is_portable = is_portable || strcmp(type, portable[i]) == 0;
    if (key->into > 0)
        kw_namespace_append_stored(kw_namespace_get(key->into), &copy, &stored);
    else if (kw_namespace_database_of(copy.data, copy.len) != 0 ||
             !kw_cli_naming_store(found.naming.families, copy, &stored))
        list_add(&found.problems, "Key %s: Keyway reserves that name, or a key family rejects it",
                 kw_import_key_format(key, name));
    if (!is_portable && key->source->formats_differ)
        list_add(&found.problems, "Key %s: the shards cannot read the DUMP format of its type '%s'",
                 kw_import_key_format(key, name), type);
    bool in_parts =
        bytes >= KW_IMPORT_LARGE_BYTES && is_portable && (key->source->expires_at || strcmp(type, "stream") != 0);
    if (bytes >= KW_CLI_LARGE_KEY_BYTES)
        list_add(&found.large, "%s: %s, %s%s", kw_import_key_format(key, name), type, kw_cli_format_bytes(size, bytes),
                 in_parts ? "" : ", copied with one command that blocks both servers");
    kw_import_shards_add_key(&found.shards, &stored, (long long)bytes);
    found.databases[key->into].keys++;
    found.databases[key->into].bytes += bytes;
    found.bytes += bytes;
    found.keys++;
    kw_str_deinit(&stored);
}

void kw_import_preview_page(struct kw_import_key *const *keys, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        (void)redisAppendCommand(keys[i]->from, "TYPE %b", keys[i]->name, keys[i]->len);
        (void)redisAppendCommand(keys[i]->from, "MEMORY USAGE %b", keys[i]->name, keys[i]->len);
    }
    for (unsigned i = 0; i < count; i++) {
        redisReply *type = kw_import_source_reply(keys[i]), *bytes = kw_import_source_reply(keys[i]);
        add_key(keys[i], kw_redis_reply_string(type), (unsigned long long)kw_redis_reply_int(bytes, 0));
        found.unmeasured += kw_redis_reply_is(bytes, REDIS_REPLY_ERROR);
        freeReplyObject(type);
        freeReplyObject(bytes);
    }
}

/* ---- Servers */

static void parse_info(struct kw_node_info *node, const char *info) {
    (void)kw_node_info_parse(node, info, strlen(info));
}

static void check_target(struct kw_import_job *job) {
    struct kw_node_info source_info, target;
    struct kw_str library = {0};
    parse_info(&target, kw_redis_reply_string(kw_import_target_ask_control(job, "INFO server")));
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        parse_info(&source_info, kw_import_source_info(source, "server"));
        source->formats_differ = !kw_node_info_reads_dumps(&target, &source_info);
    }
    for (unsigned database = 0; database < KW_DATABASES_MAX; database++) {
        if (!job->options->flushes_target &&
            kw_redis_reply_int(kw_import_target_ask(job, job->targets[database], "DBSIZE"), 0) > 0)
            list_add(&found.problems, "Database %u: it is not empty in Keyway", database);
    }
    if (kw_import_functions_find_different(job, false, &library))
        list_add(&found.problems, "Function library '%s': Keyway has one with that name and other code", library.data);
    kw_str_deinit(&library);
}

/* A source that rejects ACL DRYRUN itself may still allow the import. */
static void check_permissions(struct kw_import_source *source, struct list *denied) {
    static const struct {
        const char *name, *args;
        bool for_cutover;
    } commands[] = {
        {"PSYNC", "? -1", false},           {"REPLCONF", "", false},     {"CONFIG GET", "name", true},
        {"CONFIG SET", "name value", true}, {"CLIENT PAUSE", "0", true}, {"CLIENT UNPAUSE", "", true},
    };
    const struct kw_import_options *options = source->job->options;
    const char *user = options->source_login.user != NULL ? options->source_login.user : "default";
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++) {
        const char *format = KW_CLI_TEXT("ACL DRYRUN %%s %s %s", commands[i].name, commands[i].args);
        const redisReply *reply = kw_import_source_ask(source, source->control, format, user);
        if (kw_redis_reply_is(reply, REDIS_REPLY_STATUS)) continue;
        if (!kw_redis_reply_is(reply, REDIS_REPLY_STRING) && !kw_redis_reply_is_error(reply, "ERR Command '")) {
            list_add(denied, "Unknown on %s: %s", source->address, kw_redis_reply_error(reply, "no response"));
            return;
        }
        list_add(denied, "%s on %s%s", commands[i].name, source->address,
                 commands[i].for_cutover ? ", for an automatic cutover" : "");
        if (!commands[i].for_cutover || options->switches)
            list_add(&found.problems, "Source %s: it does not allow %s", source->address, commands[i].name);
    }
}

static void print_shards(void) {
    (void)puts("\nMemory on each shard:");
    for (unsigned i = 0; i < found.shards.count; i++) {
        const struct kw_import_shard *shard = &found.shards.list[i];
        bool is_limited = shard->max_bytes > 0;
        (void)printf("  %s: needs about %s more, uses %s, limit %s\n", shard->address,
                     KW_CLI_BYTES(shard->needed_bytes), KW_CLI_BYTES(shard->used_bytes),
                     is_limited ? KW_CLI_BYTES(shard->max_bytes) : "none");
        if (is_limited && shard->used_bytes + shard->needed_bytes > shard->max_bytes)
            list_add(&found.problems, "Shard %s: its keys do not fit in its 'maxmemory'", shard->address);
    }
}

/* The choice is open only while the database is empty. */
static void print_databases(struct kw_import_job *job) {
    struct list list = {0};
    const redisReply *rows = kw_import_target_ask_control(job, "KEYWAY DATABASES");
    for (unsigned database = 1; database < KW_DATABASES_MAX; database++) {
        unsigned long long keys = found.databases[database].keys;
        const char *shard = kw_redis_reply_map_string(kw_redis_reply_at(rows, database), "shard");
        if (keys == 0 || strcmp(shard, "all") == 0) continue;
        list_add(&list, "Database %u: %llu key%s, about %s, %s%s", database, keys, KW_CLI_PLURAL(keys),
                 KW_CLI_BYTES(found.databases[database].bytes),
                 shard[0] != '\0' ? "all on " : "unless it is already distributed", shard);
    }
    if (list.count == 0) return;
    list_print(&list, "Databases that will be confined to one shard");
    (void)puts(
        "More shards will give them neither memory nor throughput. To distribute one, list it in 'databases-spread'\n"
        "before the import, because that is possible only while it is empty. See docs/develop/databases.md.");
}

static void copy_setting(const redisReply *reply, char out[VALUE_SIZE]) {
    (void)snprintf(out, VALUE_SIZE, "%s",
                   kw_redis_reply_len(reply) == 2 ? kw_redis_reply_string(reply->element[1]) : "unknown");
}

static void print_source(struct kw_import_source *source) {
    static const char *const names[] = {"maxmemory", "maxmemory-policy",  "appendonly", "notify-keyspace-events",
                                        "timeout",   "proto-max-bulk-len"};
    struct kw_import_job *job = source->job;
    struct list libraries = {0}, users = {0}, settings = {0}, denied = {0};
    char old[VALUE_SIZE], new[VALUE_SIZE];
    const redisReply *reply = kw_import_source_ask(source, source->control, "FUNCTION LIST");
    KW_REDIS_REPLY_FOREACH (library, reply) {
        const char *name = kw_redis_reply_map_string(library, "library_name");
        if (!kw_library_is_internal(name)) list_add(&libraries, "%s", name);
    }
    reply = kw_import_source_ask(source, source->control, "ACL USERS");
    if (kw_redis_reply_len(reply) == 0) list_add(&users, "Unknown: %s", kw_redis_reply_error(reply, "no response"));
    KW_REDIS_REPLY_FOREACH (user, reply) list_add(&users, "%s", kw_redis_reply_string(user));
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        copy_setting(kw_import_source_ask(source, source->control, "CONFIG GET %s", names[i]), old);
        copy_setting(kw_import_target_ask_control(job, "CONFIG GET %s", names[i]), new);
        list_add(&settings, "%s: '%s' on the source, '%s' in Keyway", names[i], old, new);
    }
    list_print(&libraries, "Function libraries");
    list_print(&users, "Users, which are not copied");
    list_print(&settings, "Settings, which are not copied");
    for (unsigned i = 0; i < job->count; i++) check_permissions(&job->sources[i], &denied);
    list_print(&denied, "Missing permissions for replication and the cutover");
    long long backlog = kw_redis_reply_info_number(kw_import_source_info(source, "replication"), "repl_backlog_size");
    (void)printf(
        "\nThe replication backlog holds %s. If more is written while the import is disconnected, it copies all "
        "keys again.\n",
        kw_cli_format_bytes(old, (unsigned long long)backlog));
    if (source->formats_differ)
        (void)puts("The shards cannot read the source's DUMP format. Hash field TTLs and newer stream features are "
                   "copied only if they support them.");
}

static void print_queues(const struct kw_import_queue *queues, unsigned count) {
    char size[KW_CLI_AMOUNT_SIZE];
    struct list list = {0};
    for (const struct kw_import_queue *each = queues; each < queues + count; each++)
        list_add(&list, "%s (%s): about %s%s", each->queue.prefix, kw_queue_library(&each->queue),
                 kw_cli_format_bytes(size, each->bytes), each->fits ? "" : ", too large to learn");
    list_print(&list, "Job queues. If Keyway learns one, its memory is on one shard instead of spread as shown above");
}

static void check_memory(struct kw_import_job *job) {
    char needed[KW_CLI_AMOUNT_SIZE], left[KW_CLI_AMOUNT_SIZE];
    long long bytes = kw_import_source_total_bytes(job), room = 0;
    struct kw_import_shards shards = kw_import_shards_read(job);
    bool is_limited = shards.count > 0;
    for (unsigned i = 0; i < shards.count; i++) {
        const struct kw_import_shard *shard = &shards.list[i];
        if (shard->max_bytes <= 0) is_limited = false;
        if (shard->max_bytes > shard->used_bytes) room += shard->max_bytes - shard->used_bytes;
    }
    kw_free(shards.list);
    if (is_limited && bytes > room)
        kw_report_progress("Warning: the source has about %s of data, but the shards have only %s free. The import "
                           "stops if one fills up. Raise their 'maxmemory'; --dry-run shows what each needs.",
                           kw_cli_format_bytes(needed, (unsigned long long)bytes),
                           kw_cli_format_bytes(left, (unsigned long long)room));
}

void kw_import_preview_warn(struct kw_import_job *job) {
    char size[KW_CLI_AMOUNT_SIZE];
    if (job->options->all_databases) check_memory(job);
    for (struct kw_import_source *source = job->sources; source < job->sources + job->count; source++) {
        const redisReply *reply = kw_import_source_ask(source, source->control, "CONFIG GET repl-backlog-size");
        unsigned long long bytes = strtoull(kw_redis_reply_string(kw_redis_reply_at(reply, 1)), NULL, 10);
        if (kw_redis_reply_is(reply, REDIS_REPLY_ERROR))
            kw_report_progress("Warning: %s rejects CONFIG, so the import cannot make it read-only. Allow that "
                               "command, or cut over manually.",
                               source->address);
        else if (bytes > 0 && bytes >> 20 < KW_IMPORT_BACKLOG_MB)
            kw_report_progress("The import copies all keys again if %s receives more than %s of writes while it is "
                               "disconnected. To allow more, run `CONFIG SET repl-backlog-size %dmb` there.",
                               source->address, kw_cli_format_bytes(size, bytes), KW_IMPORT_BACKLOG_MB);
    }
}

int kw_import_preview_run(struct kw_import_job *job) {
    KW_ASSERT(job->options->inspect == kw_import_preview_page);
    char size[KW_CLI_AMOUNT_SIZE];
    bool good = kw_import_target_control(job) != NULL && kw_cli_naming_read(&found.naming, job->control);
    if (good && job->options->flushes_target)
        good = kw_import_existing_keys_check(job) && kw_import_existing_keys_confirm_deletion(job);
    if (good) check_target(job);
    if (good) found.shards = kw_import_shards_read(job);
    const struct kw_import_queue *queues = NULL;
    unsigned queue_count = good ? kw_import_queues_find(job, &queues) : 0;
    if (good && kw_import_phase_inspect_all(job, KW_IMPORT_COPY)) {
        (void)printf("The import would copy %llu key%s, about %s. Nothing has been changed.\n", found.keys,
                     KW_CLI_PLURAL(found.keys), kw_cli_format_bytes(size, found.bytes));
        if (found.unmeasured > 0)
            (void)printf("Warning: The source rejected MEMORY USAGE for %llu key%s, so all sizes here are too low. "
                         "Allow that command.\n",
                         found.unmeasured, KW_CLI_PLURAL(found.unmeasured));
        print_shards();
        print_databases(job);
        print_queues(queues, queue_count);
        list_print(&found.large, "Large keys");
        print_source(&job->sources[0]);
        list_print(&found.problems, "Cannot be copied");
        (void)printf("\nThis covers only the data. To check the commands, run `keyway-cli assess %s`.\n",
                     job->sources[0].address);
    }
    if (kw_import_job_failed(job)) kw_report_error("%s", job->error);
    kw_cli_naming_deinit(&found.naming);
    kw_free(found.shards.list);
    return !good || kw_import_job_failed(job) ? KW_EXIT_FAILED
           : found.problems.count > 0         ? KW_EXIT_DEGRADED
                                              : KW_EXIT_OK;
}
