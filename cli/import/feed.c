/*
 * Follows the source's replication stream and collects the names of changed keys, using the command catalog.
 *
 * PSYNC is sent with the source's own replication ID and offset, so the source sends no snapshot. A source that has
 * never had a replica has no backlog. Requesting a full sync creates one, and that connection is closed right away.
 *
 * If the backlog overflows or the source restarts, changes are missed, and `needs_rescan` restarts the job.
 */
#include <poll.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "cli/import/import.h"
#include "cli/lib/link.h"
#include "cli/lib/process.h"
#include "cli/lib/reply.h"
#include "cluster/catalog/command.h"

enum { TIMEOUT_MS = 5000, BACKLOG_WAIT_MS = 5000, POLL_MS = 20, ACK_MS = 1000, ARGS_INLINE = 64, READ_MS = 100 };

/* ---- Stream position */

/* Reads the source's replication ID and offset. Returns false if it has no backlog. */
static bool read_position(struct kw_import *import) {
    redisReply *reply = kw_cli_link_command(import->source, "INFO replication");
    const char *info = kw_cli_reply_text(reply);
    bool active = kw_cli_info_is(info, "repl_backlog_active", "1");
    kw_cli_info_text(info, "master_replid", import->replid, sizeof(import->replid));
    import->offset = (unsigned long long)kw_cli_info_number(info, "master_repl_offset");
    freeReplyObject(reply);
    return active && import->replid[0] != '\0';
}

static redisContext *link_open(const struct kw_import *import) {
    char error[128];
    const struct kw_cli_login *login = &import->job->options->source_login;
    return kw_cli_link_open_address(login->peer, import->address, login, TIMEOUT_MS, error, sizeof(error));
}

static bool create_backlog(struct kw_import *import) {
    uint64_t deadline_ms = kw_clock_ms() + BACKLOG_WAIT_MS;
    redisContext *link = link_open(import);
    int done = 0;
    if (link == NULL) return false;
    (void)redisAppendCommand(link, "PSYNC ? -1");
    while (done == 0 && redisBufferWrite(link, &done) == REDIS_OK) continue;
    bool active = read_position(import);
    for (; !active && kw_clock_ms() < deadline_ms; active = read_position(import)) kw_process_pause_ms(POLL_MS);
    redisFree(link);
    return active;
}

/* ---- Connecting */

/* Returns true for "CONTINUE". Stores the new replication ID that follows it after a failover. */
static bool parse_psync_reply(struct kw_import *import, const redisReply *reply) {
    const char *text = kw_cli_reply_text(reply);
    if (strncmp(text, "CONTINUE", 8) != 0) return false;
    if (strlen(text) == 9 + KW_IMPORT_REPLID) memcpy(import->replid, text + 9, sizeof(import->replid));
    return true;
}

static bool start_psync(struct kw_import *import, redisContext *link) {
    redisReply *known = kw_cli_link_command(link, "REPLCONF capa psync2");
    redisReply *reply = kw_cli_link_command(link, "PSYNC %s %llu", import->replid, import->offset + 1);
    bool good = parse_psync_reply(import, reply);
    if (!good && reply != NULL && reply->type == REDIS_REPLY_ERROR)
        kw_import_fail(import->job,
                       "Cannot replicate from %s (%s). The %s requires permission to run PSYNC and REPLCONF there.",
                       import->address, reply->str, import->job->options->noun);
    freeReplyObject(known);
    freeReplyObject(reply);
    if (good)
        import->feed = link;
    else
        redisFree(link);
    return good;
}

bool kw_import_feed_open(struct kw_import *import) {
    redisContext *link = link_open(import);
    import->selected = KW_IMPORT_UNKNOWN;
    if (link == NULL) return false;
    if (import->replid[0] != '\0') {
        if (start_psync(import, link)) return true;
        if (kw_import_failed(import->job)) return false;
        link = link_open(import); /* the source is sending a snapshot on the old connection */
    }
    import->job->needs_rescan = true;
    bool good = link != NULL && (read_position(import) || create_backlog(import)) && start_psync(import, link);
    import->safe_offset = import->round_offset = import->offset;
    if (!good) import->replid[0] = '\0';
    return good;
}

/* ---- Changes */

static void record_key(struct kw_import *import, unsigned database, struct kw_arg name) {
    struct kw_import_key *key = kw_import_key_new(import, database, name);
    if (key != NULL) kw_import_set_add(&import->changed, key);
    kw_free(key);
}

/* Records a changed key in `database`, or in every database of the job if that is KW_IMPORT_UNKNOWN. */
static void record_change(struct kw_import *import, int database, struct kw_arg name) {
    if (database != KW_IMPORT_UNKNOWN) record_key(import, (unsigned)database, name);
    for (unsigned each = 0; database == KW_IMPORT_UNKNOWN && each < KW_DATABASES_MAX; each++) {
        if (import->job->claimed >> each & 1) record_key(import, each, name);
    }
}

static void query_keys(struct kw_import *import, int database, const struct kw_arg *argv, size_t argc) {
    const char **getkeys = (const char **)kw_calloc(argc + 2, sizeof(*getkeys));
    size_t *lens = kw_calloc(argc + 2, sizeof(*lens));
    getkeys[0] = "COMMAND";
    getkeys[1] = "GETKEYS";
    lens[0] = lens[1] = 7;
    for (size_t i = 0; i < argc; i++) {
        getkeys[i + 2] = argv[i].data;
        lens[i + 2] = argv[i].len;
    }
    redisReply *reply = redisCommandArgv(import->source, (int)argc + 2, getkeys, lens);
    KW_CLI_FOREACH (key, reply) {
        if (key->type == REDIS_REPLY_STRING) record_change(import, database, (struct kw_arg){key->str, key->len});
    }
    freeReplyObject(reply);
    kw_free((void *)getkeys);
    kw_free(lens);
}

static void record_keys(struct kw_import *import, int database, const struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    const struct kw_command *command = kw_command_resolve(argv, argc);
    kw_key_positions_init(&keys);
    int count = command != NULL ? kw_command_keys(command, argv, argc, &keys) : -1;
    for (int i = 0; i < count; i++) record_change(import, database, argv[keys.pos[i]]);
    kw_key_positions_deinit(&keys);
    if (count < 0) query_keys(import, database, argv, argc);
    /* A command such as SFLUSH deletes keys without naming them. */
    if (command != NULL && !kw_command_has_keys(command) && command->flags & KW_CMD_WRITE &&
        command->acl_categories & KW_ACL_KEYSPACE)
        import->job->needs_rescan = true;
}

/* Errs toward copying: an extra key only costs time, but a missed key is lost. */
static void record_changes(struct kw_import *import, const struct kw_arg *argv, size_t argc) {
    const struct kw_import_options *options = import->job->options;
    long long number;
    bool ours =
        options->all_databases || import->selected == KW_IMPORT_UNKNOWN || import->selected == (int)options->database;
    int database = options->all_databases ? import->selected : (int)options->database;
    if (kw_arg_is(&argv[0], "select")) {
        import->selected = argc > 1 && kw_arg_int(&argv[1], &number) ? (int)number : KW_IMPORT_UNKNOWN;
    } else if (kw_arg_is(&argv[0], "flushall") || kw_arg_is(&argv[0], "swapdb") ||
               (ours && kw_arg_is(&argv[0], "flushdb"))) {
        import->job->needs_rescan = true;
    } else if (kw_arg_is(&argv[0], "move") || kw_arg_is(&argv[0], "copy")) { /* may write to any database */
        if (options->all_databases) kw_import_refresh_databases(import);
        record_keys(import, options->all_databases ? KW_IMPORT_UNKNOWN : database, argv, argc);
    } else if (ours) {
        record_keys(import, database, argv, argc);
    }
}

static unsigned long long digits(size_t number) {
    unsigned long long count = 1;
    for (; number >= 10; number /= 10) count++;
    return count;
}

/* Advances the offset by the command's size in RESP, and records its keys. */
static void consume_command(struct kw_import *import, const redisReply *command) {
    struct kw_arg inline_argv[ARGS_INLINE];
    size_t argc = kw_cli_list_len(command);
    struct kw_arg *argv = argc <= ARGS_INLINE ? inline_argv : kw_calloc(argc, sizeof(*argv));
    import->offset += 3 + digits(argc);
    for (size_t i = 0; i < argc; i++) {
        argv[i] = (struct kw_arg){command->element[i]->str, command->element[i]->len};
        import->offset += 5 + digits(argv[i].len) + argv[i].len;
    }
    if (argc > 0) record_changes(import, argv, argc);
    if (argv != inline_argv) kw_free(argv);
}

/* Sends a heartbeat so that the source keeps the connection open. Offset 0 never counts toward a client's WAIT. */
static void acknowledge(struct kw_import *import) {
    int done = 0;
    if (kw_clock_ms() - import->acked_ms < ACK_MS) return;
    import->acked_ms = kw_clock_ms();
    (void)redisAppendCommand(import->feed, "REPLCONF ACK 0");
    while (done == 0 && redisBufferWrite(import->feed, &done) == REDIS_OK) continue;
}

/*
 * A resumed stream names its database only when that changes. Until then, a change may be in any database that has
 * keys after it was received, or that the job has claimed before.
 */
static bool drain(struct kw_import *import) {
    void *reply = NULL;
    bool refresh = import->job->options->all_databases && import->selected == KW_IMPORT_UNKNOWN;
    while (redisGetReplyFromReader(import->feed, &reply) == REDIS_OK && reply != NULL) {
        if (refresh) kw_import_refresh_databases(import);
        refresh = false;
        consume_command(import, reply);
        freeReplyObject(reply);
        reply = NULL;
    }
    return import->feed->err == 0;
}

void kw_import_feed_read(struct kw_import *import, unsigned wait_ms) {
    if (import->feed == NULL && !kw_import_feed_open(import)) {
        bool primary;
        if (kw_import_read_offset(import, &primary))
            kw_process_pause_ms(POLL_MS); /* fails the job if the source is gone */
        return;
    }
    struct pollfd poller = {.fd = import->feed->fd, .events = POLLIN};
    acknowledge(import);
    bool good = drain(import);
    uint64_t deadline_ms = kw_clock_ms() + wait_ms + READ_MS;
    while (good && kw_clock_ms() < deadline_ms && poll(&poller, 1, (int)wait_ms) > 0) {
        good = redisBufferRead(import->feed) == REDIS_OK && drain(import);
        wait_ms = 0;
    }
    if (good) return;
    redisFree(import->feed);
    import->feed = NULL;
}

void kw_import_feed_keep_up(struct kw_import_job *job) {
    for (struct kw_import *import = job->sources; import < job->sources + job->count; import++) {
        redisReply *info = kw_cli_link_command(import->source, "INFO replication");
        unsigned long long end = (unsigned long long)kw_cli_info_number(kw_cli_reply_text(info), "master_repl_offset");
        freeReplyObject(info);
        uint64_t deadline_ms = kw_clock_ms() + TIMEOUT_MS;
        while (import->feed != NULL && import->offset < end && kw_clock_ms() < deadline_ms)
            kw_import_feed_read(import, POLL_MS);
    }
}
