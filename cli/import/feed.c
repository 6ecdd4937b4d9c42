/*
 * The replication stream of the source, of which only the names of keys are taken.
 *
 * Happy path: PSYNC with the source's own history and offset, so that it sends no snapshot but goes on from there. A
 * source that never had a replica keeps no history yet: asking for a snapshot makes it begin one, and the connection is
 * closed before it is sent. The command catalog, which has learned the source's commands, finds the keys.
 *
 * What can fail: the source has forgotten the place (its backlog is too small, or it was restarted). Then changes were
 * missed, and `again` has all keys gone over once more.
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

enum { LINK_MS = 5000, HISTORY_MS = 5000, LOOK_MS = 20, ACK_MS = 1000, ARGS_INLINE = 64 };

/* ---- the place in the stream */

/* Where the source is now; false: it keeps no history. */
static bool place_ask(struct kw_import *import) {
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
    return kw_cli_link_open_address(KW_TLS_NODES, import->options->source, &import->options->login, LINK_MS, error,
                                    sizeof(error));
}

static bool history_begin(struct kw_import *import) {
    uint64_t deadline_ms = kw_clock_ms() + HISTORY_MS;
    redisContext *link = link_open(import);
    int done = 0;
    if (link == NULL) return false;
    (void)redisAppendCommand(link, "PSYNC ? -1");
    while (done == 0 && redisBufferWrite(link, &done) == REDIS_OK) continue;
    bool active = place_ask(import);
    for (; !active && kw_clock_ms() < deadline_ms; active = place_ask(import)) kw_process_pause_ms(LOOK_MS);
    redisFree(link);
    return active;
}

/* ---- connecting */

/* "CONTINUE", and the name of the history where it has got a new one by a failover. */
static bool answer_take(struct kw_import *import, const redisReply *reply) {
    const char *text = kw_cli_reply_text(reply);
    if (strncmp(text, "CONTINUE", 8) != 0) return false;
    if (strlen(text) == 9 + KW_IMPORT_REPLID) memcpy(import->replid, text + 9, sizeof(import->replid));
    return true;
}

static bool place_take(struct kw_import *import, redisContext *link) {
    redisReply *known = kw_cli_link_command(link, "REPLCONF capa psync2");
    redisReply *reply = kw_cli_link_command(link, "PSYNC %s %llu", import->replid, import->offset + 1);
    bool good = answer_take(import, reply);
    if (!good && reply != NULL && reply->type == REDIS_REPLY_ERROR)
        (void)snprintf(import->trouble, sizeof(import->trouble),
                       "Cannot replicate from %s (%.150s). The import requires permission to run PSYNC and REPLCONF on "
                       "the source.",
                       import->options->source, reply->str);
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
        if (place_take(import, link)) return true;
        if (import->trouble[0] != '\0') return false;
        link = link_open(import); /* it would send a snapshot on the last one */
    }
    import->again = true;
    bool good = link != NULL && (place_ask(import) || history_begin(import)) && place_take(import, link);
    import->safe_offset = import->round_offset = import->offset;
    if (!good) import->replid[0] = '\0';
    return good;
}

/* ---- what has changed */

static void keys_ask(struct kw_import *import, const struct kw_arg *argv, size_t argc) {
    const char **words = (const char **)kw_calloc(argc + 2, sizeof(*words));
    size_t *lens = kw_calloc(argc + 2, sizeof(*lens));
    words[0] = "COMMAND";
    words[1] = "GETKEYS";
    lens[0] = lens[1] = 7;
    for (size_t i = 0; i < argc; i++) {
        words[i + 2] = argv[i].data;
        lens[i + 2] = argv[i].len;
    }
    redisReply *reply = redisCommandArgv(import->source, (int)argc + 2, words, lens);
    KW_CLI_FOREACH (key, reply) {
        if (key->type == REDIS_REPLY_STRING) kw_import_set_add(&import->changed, key->str, key->len);
    }
    freeReplyObject(reply);
    kw_free((void *)words);
    kw_free(lens);
}

static void keys_take(struct kw_import *import, const struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    const struct kw_command *command = kw_command_resolve(argv, argc);
    kw_key_positions_init(&keys);
    int count = command != NULL ? kw_command_keys(command, argv, argc, &keys) : -1;
    for (int i = 0; i < count; i++) kw_import_set_add(&import->changed, argv[keys.pos[i]].data, argv[keys.pos[i]].len);
    kw_key_positions_deinit(&keys);
    if (count < 0) keys_ask(import, argv, argc);
    /* A command such as SFLUSH deletes keys without naming them. */
    if (command != NULL && !kw_command_has_keys(command) && command->flags & KW_CMD_WRITE &&
        command->acl_categories & KW_ACL_KEYSPACE)
        import->again = true;
}

/* A key too many is copied for nothing; one too few would be lost. */
static void event_take(struct kw_import *import, const struct kw_arg *argv, size_t argc) {
    long long database;
    bool ours = import->selected == KW_IMPORT_UNKNOWN || import->selected == (int)import->options->database;
    if (kw_arg_is(&argv[0], "select")) {
        import->selected = argc > 1 && kw_arg_int(&argv[1], &database) ? (int)database : KW_IMPORT_UNKNOWN;
    } else if (kw_arg_is(&argv[0], "flushall") || kw_arg_is(&argv[0], "swapdb") ||
               (ours && kw_arg_is(&argv[0], "flushdb"))) {
        import->again = true;
    } else if (ours || kw_arg_is(&argv[0], "move") || kw_arg_is(&argv[0], "copy")) {
        keys_take(import, argv, argc);
    }
}

static unsigned long long digits(size_t number) {
    unsigned long long count = 1;
    for (; number >= 10; number /= 10) count++;
    return count;
}

/* Offsets count the bytes of the stream, which are those of the command in RESP. */
static void command_take(struct kw_import *import, const redisReply *command) {
    struct kw_arg some[ARGS_INLINE];
    size_t argc = kw_cli_list_len(command);
    struct kw_arg *argv = argc <= ARGS_INLINE ? some : kw_calloc(argc, sizeof(*argv));
    import->offset += 3 + digits(argc);
    for (size_t i = 0; i < argc; i++) {
        argv[i] = (struct kw_arg){command->element[i]->str, command->element[i]->len};
        import->offset += 5 + digits(argv[i].len) + argv[i].len;
    }
    if (argc > 0) event_take(import, argv, argc);
    if (argv != some) kw_free(argv);
}

/* Without these signs of life the source closes the connection. An offset of 0 never counts for its WAIT. */
static void acknowledge(struct kw_import *import) {
    int done = 0;
    if (kw_clock_ms() - import->heard_ms < ACK_MS) return;
    import->heard_ms = kw_clock_ms();
    (void)redisAppendCommand(import->feed, "REPLCONF ACK 0");
    while (done == 0 && redisBufferWrite(import->feed, &done) == REDIS_OK) continue;
}

static bool drain(struct kw_import *import) {
    void *reply = NULL;
    while (redisGetReplyFromReader(import->feed, &reply) == REDIS_OK && reply != NULL) {
        command_take(import, reply);
        freeReplyObject(reply);
        reply = NULL;
    }
    return import->feed->err == 0;
}

void kw_import_feed_read(struct kw_import *import, unsigned wait_ms) {
    if (import->feed == NULL && !kw_import_feed_open(import)) {
        kw_process_pause_ms(LOOK_MS);
        return;
    }
    struct pollfd poller = {.fd = import->feed->fd, .events = POLLIN};
    acknowledge(import);
    bool good = drain(import);
    while (good && poll(&poller, 1, (int)wait_ms) > 0) {
        good = redisBufferRead(import->feed) == REDIS_OK && drain(import);
        wait_ms = 0;
    }
    if (good) return;
    redisFree(import->feed);
    import->feed = NULL;
}
