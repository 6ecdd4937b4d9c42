/* This file knows the internal keys of module/txn/node/stored_keys.h and module/batch/protocol/part_record.h. */
#include "cli/backup/in_flight.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/batch_wire.h"
#include "base/clock.h"
#include "base/file.h"
#include "base/random.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "cli/backup/archive.h"
#include "cli/backup/scratch.h"
#include "cli/connect/link.h"
#include "cli/lib/format.h"
#include "cli/lib/local_state.h"
#include "cli/lib/report.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/locked_slot.h"
#include "cluster/redis_reply.h"

#define UNCHANGED "No changes were made."
#define USER      "keyway"

enum { TAG_END = sizeof("keyway:{@@@@}") - 1, PART_KIND_BYTE = 1, PART_IS_RECORD = 0, POLL_MS = 20 };

void kw_in_flight_deinit(struct kw_in_flight *in_flight) {
    kw_str_deinit(&in_flight->commands);
}

/* ---- Collecting */

static bool is_internal(struct kw_arg key, const char *kind) {
    return key.len > TAG_END && kw_starts_with(key.data, key.len, "keyway:{") &&
           kw_starts_with(key.data + TAG_END, key.len - TAG_END, kind);
}

static void need_replicas(struct kw_in_flight *in_flight, uint64_t count) {
    if (count > in_flight->replicas && count <= KW_CLI_LOCAL_REPLICAS_MAX) in_flight->replicas = (unsigned)count;
}

/* A transaction uses only the slots of its locks, unless it holds the token, or flushes a database. */
static void note_locks(struct kw_in_flight *in_flight, unsigned slot, const redisReply *locks) {
    kw_slot_set_add(&in_flight->slots, slot);
    for (size_t i = 0; i + 1 < kw_redis_reply_len(locks); i += 2) {
        struct kw_arg key = {locks->element[i]->str, locks->element[i]->len};
        if (is_internal(key, "token:") || is_internal(key, "flush:"))
            kw_slot_set_add_range(&in_flight->slots, 0, KW_SLOT_COUNT - 1);
        struct kw_arg holder = kw_arg_of(kw_redis_reply_string(locks->element[i + 1])), id = kw_arg_cut(&holder, ' ');
        (void)kw_arg_cut(&id, '/');
        need_replicas(in_flight, kw_arg_digits(id.data, id.data + id.len));
    }
}

/* Every argument counts as a key. That adds some slots in vain, but needs no table of commands. */
static void note_part(struct kw_in_flight *in_flight, struct kw_arg value) {
    const size_t fields_bytes = KW_RECORD_FIELDS * sizeof(uint64_t);
    if (value.len < fields_bytes || value.data[PART_KIND_BYTE] != PART_IS_RECORD) return;
    need_replicas(in_flight, kw_seal_wire_get(value.data, KW_RECORD_REPLICAS));
    size_t header_bytes =
        fields_bytes + (uint32_t)kw_seal_wire_get(value.data, KW_RECORD_PARTICIPANTS) * sizeof(uint32_t);
    bool is_valid = value.data[0] == KW_BATCH_FORMAT && header_bytes < value.len;
    struct kw_arg *argv = NULL, entries = is_valid
                                              ? (struct kw_arg){value.data + header_bytes, value.len - header_bytes}
                                              : (struct kw_arg){0};
    while (is_valid && entries.len > 0) {
        entries = (struct kw_arg){entries.data + 1, entries.len - 1}; /* the entry's flags */
        size_t argc = kw_request_parser_next_argv(&entries, &argv);
        for (size_t i = 1; i < argc; i++) kw_slot_set_add(&in_flight->slots, kw_slot_of_key(argv[i].data, argv[i].len));
        is_valid = argc > 0;
    }
    if (!is_valid) kw_slot_set_add_range(&in_flight->slots, 0, KW_SLOT_COUNT - 1);
    kw_free(argv);
}

static bool collect_key(struct kw_in_flight *in_flight, redisContext *shard, struct kw_arg key, unsigned slot) {
    bool is_locks = is_internal(key, "locks"), is_part = is_internal(key, "part:");
    if (!is_locks && !is_part && !is_internal(key, "txn:") && !is_internal(key, "large:")) return true;
    redisReply *dump = kw_cli_link_command(shard, "DUMP %b", key.data, key.len), *value = NULL;
    if (is_locks || is_part) value = kw_cli_link_command(shard, is_locks ? "HGETALL %b" : "GET %b", key.data, key.len);
    bool good = shard->err == 0 && !kw_redis_reply_is(dump, REDIS_REPLY_ERROR);
    if (good && kw_redis_reply_is(dump, REDIS_REPLY_STRING)) {
        kw_resp_command(&in_flight->commands, "RESTORE %.*s 0 %.*s REPLACE", KW_ARG(key),
                        KW_ARG(((struct kw_arg){dump->str, dump->len})));
        in_flight->command_count++;
        if (is_locks) note_locks(in_flight, slot, value);
        if (is_part) note_part(in_flight, (struct kw_arg){value->str, value->len});
    }
    freeReplyObject(dump);
    freeReplyObject(value);
    return good;
}

/* The locks go last, because they can cover the copy of a large value. */
bool kw_in_flight_collect(struct kw_in_flight *in_flight, redisContext *shard, const struct kw_slot_set *slots) {
    redisReply *keys = kw_cli_link_command(shard, "KEYS keyway:{????}*");
    bool good = kw_redis_reply_is(keys, REDIS_REPLY_ARRAY);
    for (int takes_locks = 0; takes_locks <= 1; takes_locks++) {
        KW_REDIS_REPLY_FOREACH (name, keys) {
            struct kw_arg key = {name->str, name->len};
            unsigned slot = kw_slot_of_key(key.data, key.len);
            if (kw_slot_set_has(slots, slot) && is_internal(key, "locks") == takes_locks)
                good = good && collect_key(in_flight, shard, key, slot);
        }
    }
    freeReplyObject(keys);
    return good || kw_report_error("Cannot read the transactions of a replayed shard: %s. " UNCHANGED, shard->errstr);
}

/* ---- The temporary cluster */

struct cluster {
    const struct kw_in_flight_options *options;
    char password[33];
    char **environment; /* owned, like its strings */
    size_t variable_count;
    struct kw_cli_local_state state;
    redisContext *node; /* owned */
};

static void add_variable(struct cluster *cluster, const char *text) {
    cluster->environment = kw_realloc(cluster->environment, (cluster->variable_count + 2) * sizeof(char *));
    cluster->environment[cluster->variable_count++] = kw_strdup(text);
    cluster->environment[cluster->variable_count] = NULL;
}

/* The user's addresses, logins and certificates are those of the real cluster. */
static bool build_environment(struct cluster *cluster) {
    const json_t *settings = cluster->options->fixed_settings;
    const char *spread = kw_archive_text(settings, "databases-spread");
    struct kw_scratch_path credentials = kw_scratch_path("credentials");
    for (char **variable = environ; *variable != NULL; variable++) {
        if (!kw_starts_with(*variable, strlen(*variable), "KEYWAY_")) add_variable(cluster, *variable);
    }
    kw_random_hex(cluster->password, sizeof(cluster->password));
    add_variable(cluster, "KEYWAY_CLUSTER_USERNAME=" USER);
    add_variable(cluster, KW_CLI_TEXT("KEYWAY_CLUSTER_PASSWORD=%s", cluster->password));
    add_variable(cluster, KW_CLI_TEXT("KEYWAY_REQUIREPASS=%s", cluster->password));
    add_variable(cluster, KW_CLI_TEXT("KEYWAY_DATABASES=%s", kw_archive_text(settings, "databases")));
    if (spread[0] != '\0') add_variable(cluster, KW_CLI_TEXT("KEYWAY_DATABASES_SPREAD=%s", spread));
    add_variable(cluster, KW_CLI_TEXT("KEYWAY_CREDENTIALS=%s", credentials.text));
    return kw_file_replace(AT_FDCWD, credentials.text, "\n", 1, &(struct kw_file_options){.sync = KW_FILE_SYNC_NONE}) ==
           0;
}

static bool start(struct cluster *cluster, unsigned replicas) {
    const struct kw_in_flight_options *options = cluster->options;
    struct kw_scratch_path directory = kw_scratch_path(KW_SCRATCH_CLUSTER);
    const char *self = kw_scratch_own_program(), *dir = directory.text;
    const char *const up[] = {self,       "local",          "up",       "--dir",      dir,
                              "--port=0", "--shards=1",     "--meta=1", "--replicas", KW_CLI_NUMBER(replicas),
                              "--server", options->program, NULL};
    const char *const restore[] = {self, "restore", options->backup, "--dir", dir, NULL};
    (void)snprintf(cluster->state.dir, sizeof(cluster->state.dir), "%s", dir);
    if (build_environment(cluster) && kw_scratch_run(up, cluster->environment, "up.log") &&
        kw_scratch_run(restore, cluster->environment, "restore.log") && kw_cli_local_state_load(&cluster->state) == 0)
        return true;
    return kw_report_error("Cannot start the temporary cluster that finishes the transactions in flight. " UNCHANGED
                           " This host needs keyway-proxy, keyway-meta, the server module and a Redis server.");
}

static bool fail(const struct cluster *cluster, const char *why) {
    kw_report_log_tail(kw_cli_local_state_path(&cluster->state, "proxy.log"));
    return kw_report_error("Cannot finish the transactions in flight at that time: %s. " UNCHANGED
                           " Try again, or pass a time one second earlier.",
                           why);
}

static bool ask(const struct cluster *cluster, const char *command) {
    char error[KW_CLI_LINK_ERROR_SIZE];
    return kw_cli_link_succeeds(cluster->node, error, sizeof(error), command) || fail(cluster, error);
}

/*
 * A recovery takes a missing record for an abort, and a slot without locks for one that is done. So the proxy is
 * suspended until the node has them all.
 */
static bool load_records(struct cluster *cluster, const struct kw_in_flight *in_flight) {
    cluster->node = redisConnect("127.0.0.1", cluster->state.nodes[0].port);
    if (cluster->node == NULL || cluster->node->err != 0) return fail(cluster, "its node is unreachable");
    if (!ask(cluster, KW_CLI_TEXT("AUTH " USER " %s", cluster->password))) return false;
    if (!kw_process_signal(&cluster->state.proxy, SIGSTOP)) return fail(cluster, "its proxy has exited");

    bool good = true;
    (void)redisAppendFormattedCommand(cluster->node, in_flight->commands.data, in_flight->commands.len);
    for (size_t i = 0; good && i < in_flight->command_count; i++) {
        redisReply *reply = kw_cli_link_reply(cluster->node);
        good = kw_redis_reply_text_is(reply, "OK") || fail(cluster, kw_redis_reply_error(reply, "its node has exited"));
        freeReplyObject(reply);
    }
    return good && (kw_process_signal(&cluster->state.proxy, SIGCONT) || fail(cluster, "its proxy has exited"));
}

static bool report_parked(const struct cluster *cluster) {
    if (!cluster->options->accepts_parked)
        return kw_report_error("A transaction was parked at that time, so only a part of it has run. " UNCHANGED
                               " Pass a time before it was parked or after it was resolved. To restore that part, "
                               "pass --force.");
    kw_report_error("Warning: A transaction was parked at that time. Only a part of it is restored, and the keys that "
                    "it had locked may lack their TTLs.");
    return true;
}

static bool wait_for_recovery(const struct cluster *cluster) {
    uint64_t deadline_ms = kw_clock_ms() + cluster->options->timeout_s * 1000ULL;
    for (;; kw_process_pause_ms(POLL_MS)) {
        /* The node reads a new part's record in the next iteration of its event loop. */
        if (!ask(cluster, "PING")) return false;
        redisReply *slots = kw_cli_link_command(cluster->node, "KW.SLOTS 0");
        bool is_valid = kw_redis_reply_is(slots, REDIS_REPLY_ARRAY);
        size_t parked = 0, count = kw_redis_reply_len(slots);
        KW_REDIS_REPLY_FOREACH (slot, slots) parked += kw_locked_slot_decode(kw_redis_reply_int(slot, 0)).is_parked;
        freeReplyObject(slots);
        if (is_valid && count == 0) return true;
        /* Another transaction can still be running in a parked one's slots. */
        if (kw_clock_ms() < deadline_ms) continue;
        if (is_valid && parked == count) return report_parked(cluster);
        return fail(cluster, KW_CLI_TEXT("they take longer than the --timeout of %us", cluster->options->timeout_s));
    }
}

static bool save(const struct cluster *cluster) {
    if (!ask(cluster, "CONFIG SET appendonly no")) return false; /* SAVE fails during a rewrite */
    if (!ask(cluster, "SAVE")) return false;
    return rename(kw_cli_local_state_node_path(&cluster->state, 0, "dump.rdb"), cluster->options->result) == 0 ||
           fail(cluster, strerror(errno));
}

bool kw_in_flight_finish(const struct kw_in_flight *in_flight, const struct kw_in_flight_options *options) {
    KW_ASSERT(!kw_slot_set_is_empty(&in_flight->slots) && in_flight->command_count > 0);
    struct cluster *cluster = kw_calloc(1, sizeof(*cluster));
    cluster->options = options;
    bool good = start(cluster, in_flight->replicas) && load_records(cluster, in_flight) && wait_for_recovery(cluster) &&
                save(cluster);
    redisFree(cluster->node);
    /* Its memory is needed, and none of its files. scratch.h stops what this misses. */
    (void)kw_process_signal(&cluster->state.proxy, SIGKILL);
    for (unsigned i = 0; i < cluster->state.node_count; i++)
        (void)kw_process_signal(&cluster->state.nodes[i].process, SIGKILL);
    for (size_t i = 0; i < cluster->variable_count; i++) kw_free(cluster->environment[i]);
    kw_free(cluster->environment);
    kw_free(cluster);
    return good;
}
