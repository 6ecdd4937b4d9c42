/*
 * Decides what to do with each command of a replication stream. A command is replayed if its key is tracked, and its
 * result depends only on that key's value. Everything else queues the keys that it writes: an extra copy only costs
 * time. Clients do not use the target yet, so transactions are applied one command at a time.
 */
#include "cli/import/sync/replay.h"

#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "cli/import/keys/key.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/keys/set.h"
#include "cli/import/keys/tracking.h"
#include "cli/import/rebuild/gaps.h"
#include "cli/import/rebuild/rebuild.h"
#include "cli/import/servers/link.h"
#include "cli/import/servers/source.h"
#include "cluster/catalog/command.h"
#include "cluster/redis_reply.h"
#include "lua/library/library.h"

/* The nodes load this library again in each phase of a change of the key families. */
#define FAMILIES_CODE "#!lua name=" KW_FAMILIES_LIBRARY "\n"

/* Replaying a command costs about as much as copying this many bytes. A copy also has a fixed cost, in commands. */
enum { COMMAND_COST_BYTES = 1024, COPY_COST_COMMANDS = 64 };

/* `names` is a list of lowercase words, separated by spaces. */
static bool is_one_of(const struct kw_arg *word, const char *names) {
    for (struct kw_arg rest = kw_arg_of(names); rest.len > 0;) {
        struct kw_arg name = kw_arg_cut(&rest, ' ');
        if (name.len == word->len && strncasecmp(name.data, word->data, name.len) == 0) return true;
    }
    return false;
}

static bool is_keyway_command(const struct kw_arg *name) {
    return strncasecmp(name->data, "kw.", strlen("kw.")) == 0;
}

/* ---- Queueing */

static void queue_key(struct kw_import_source *source, unsigned database, struct kw_arg name) {
    struct kw_import_key *key = kw_import_key_new(source, database, name);
    if (key != NULL) kw_import_tracking_invalidate(key, kw_import_source_is_late(source));
    kw_import_key_free(key);
}

/* Queues a changed key in `database`, or in every database of the job if that is KW_IMPORT_UNKNOWN. */
static void queue_change(struct kw_import_source *source, int database, struct kw_arg name) {
    const struct kw_import_options *options = source->job->options;
    if (database != KW_IMPORT_UNKNOWN || !options->all_databases) {
        queue_key(source, options->all_databases ? (unsigned)database : options->database, name);
        return;
    }
    for (unsigned each = 0; each < KW_DATABASES_MAX; each++) {
        if (source->job->claimed >> each & 1) queue_key(source, each, name);
    }
}

/* For a command that may have changed any key. Keyway's module names the keys that it changes. */
static void rescan_after(struct kw_import_source *source, const struct kw_arg *name) {
    if (is_keyway_command(name)) return;
    kw_import_job_rescan(source->job, "%s ran the command '%.40s', which does not name the keys that it changes",
                         source->address, name->data);
}

/* Asks the source for the keys of a command that the command table cannot parse. */
static void queue_unknown(struct kw_import_source *source, int database, const struct kw_arg *argv, size_t argc) {
    struct kw_str query = {0};
    kw_resp_command_start(&query, argc, "COMMAND GETKEYS");
    kw_resp_command_append_args(&query, argv, argc);
    (void)redisAppendFormattedCommand(source->control, query.data, query.len);
    redisReply *reply = kw_import_link_reply(source->job, source->control, source->address);
    const char *error = kw_redis_reply_error(reply, "ERR"); /* a command without keys gets ERR */
    if (strncmp(error, "ERR", 3) != 0)
        kw_import_job_fail(source->job, "Cannot look up the keys of a command on %s: %s", source->address, error);
    else if (reply != NULL && kw_redis_reply_len(reply) == 0)
        rescan_after(source, &argv[0]);
    KW_REDIS_REPLY_FOREACH (key, reply) {
        if (key->type == REDIS_REPLY_STRING) queue_change(source, database, (struct kw_arg){key->str, key->len});
    }
    freeReplyObject(reply);
    kw_str_deinit(&query);
}

/* Skips the inputs of a command such as ZUNIONSTORE, which may be large. */
static void queue_written(struct kw_import_source *source, int database, const struct kw_command *command,
                          const struct kw_key_positions *keys, const struct kw_arg *argv, size_t argc) {
    struct kw_key_positions listed, flags;
    kw_command_keys_init(&listed);
    kw_command_keys_init(&flags);
    bool has_flags = command->origin == KW_COMMAND_REDIS &&
                     kw_command_keys_as_server(command, argv, argc, &listed, &flags) == (int)keys->count;
    for (unsigned i = 0; i < keys->count; i++) {
        if (!has_flags || (flags.pos[i] & KW_KEY_RO) == 0)
            queue_change(source, database, argv[has_flags ? listed.pos[i] : keys->pos[i]]);
    }
    kw_command_keys_deinit(&listed);
    kw_command_keys_deinit(&flags);
}

/* ---- Replaying */

static bool has_option(const struct kw_arg *argv, size_t argc, size_t first, const char *names) {
    for (size_t i = first; i < argc; i++) {
        if (is_one_of(&argv[i], names)) return true;
    }
    return false;
}

/*
 * Servers replicate random and blocking commands as deterministic ones. Before Redis 7, they do not make relative TTLs
 * absolute. Newer commands outside streams may set TTLs in unknown ways. DEL may mean that the key has migrated.
 */
static bool is_replayable(const struct kw_command *command, const struct kw_arg *argv, size_t argc) {
    const uint64_t types = KW_ACL_STRING | KW_ACL_BITMAP | KW_ACL_LIST | KW_ACL_SET | KW_ACL_SORTEDSET | KW_ACL_HASH;
    if (kw_arg_is(&argv[0], "set")) return !has_option(argv, argc, 3, "ex px");
    if (is_one_of(&argv[0], "pexpireat persist")) return true;
    if ((command->flags & (KW_CMD_WRITE | KW_CMD_MODULE | KW_CMD_BLOCKING)) != KW_CMD_WRITE) return false;
    if (is_one_of(&argv[0], "setex psetex getex spop xautoclaim")) return false;
    return (command->acl_categories & (KW_ACL_STREAM | (command->origin == KW_COMMAND_REDIS ? types : 0))) != 0;
}

/* Returns true for an XADD without a limit, to which a key family's 'stream-maxlen' would add one. */
static bool is_unlimited_xadd(const struct kw_arg *argv, size_t argc) {
    size_t id = 2;
    if (!kw_arg_is(&argv[0], "xadd")) return false;
    while (id < argc && kw_arg_digits(argv[id].data, argv[id].data + argv[id].len) == SIZE_MAX) id++;
    return !has_option(argv, id, 2, "maxlen minid");
}

/* The last part has the TTL, a string's end, and a stream's groups, new entries and length. ACKED does not trim only
 * the oldest. */
static bool is_copied_with_last_part(const struct kw_arg *argv, size_t argc) {
    if (is_one_of(&argv[0], "xadd xtrim")) return !has_option(argv, argc, 2, "acked");
    return is_one_of(&argv[0], "pexpireat persist append xgroup xclaim xack");
}

/* Such a command keeps equal elements equal. An increment of BITFIELD can carry over from bytes that are not copied
 * yet. */
static bool is_elementwise(const struct kw_arg *argv, size_t argc) {
    if (kw_arg_is(&argv[0], "bitfield")) return !has_option(argv, argc, 2, "incrby");
    return is_one_of(&argv[0], "zadd zincrby zrem hset hmset hsetnx hincrby hdel sadd srem setbit setrange");
}

/* Sends the command with the copy's name at the positions in the bit mask `keys`. That may free `key`. */
static void send_command(struct kw_import_key *key, enum kw_import_write_kind kind, const struct kw_arg *argv,
                         size_t argc, unsigned keys) {
    struct kw_str out = {0};
    bool adds_limit = is_unlimited_xadd(argv, argc);
    kw_str_resp_array(&out, argc + (adds_limit ? 2 : 0) + (kind == KW_IMPORT_WRITE_PUSH));
    for (size_t i = 0; i < argc; i++) {
        struct kw_arg arg = i < 3 && keys >> i & 1 ? (struct kw_arg){key->copy, key->copy_len} : argv[i];
        kw_str_resp_bulk(&out, arg.data, arg.len);
        if (adds_limit && i == 1) kw_str_append_text(&out, "$5\r\nMINID\r\n$1\r\n0\r\n");
    }
    key->size += out.len;
    if (!is_one_of(&argv[0], "lpop rpop ltrim lrem lset")) key->added += argc - 2 + (kind == KW_IMPORT_WRITE_PUSH);
    kw_import_pipeline_write(key, kind, out.data, out.len);
    kw_str_deinit(&out);
}

/* Replays a command whose only key is at the positions in `keys`, which are 1 or 2. Otherwise, queues the key. */
static void replay_as(enum kw_import_write_kind kind, struct kw_import_source *source, int database,
                      const struct kw_arg *argv, size_t argc, unsigned keys) {
    KW_ASSERT(keys != 0 && database != KW_IMPORT_UNKNOWN);
    struct kw_arg name = argv[__builtin_ctz(keys)];
    struct kw_import_key *key = kw_import_tracking_find_name(source, (unsigned)database, name);
    bool is_set = kw_arg_is(&argv[0], "set");
    bool is_skipped = key != NULL && key->state == KW_IMPORT_PARTIAL && is_copied_with_last_part(argv, argc);
    if (key != NULL && key->gaps.are_open && !is_skipped) {
        enum kw_import_gap_effect effect = kw_import_gaps_follow(&key->gaps, argv, argc);
        key->was_changed = true;
        if (effect == KW_GAP_UNKNOWN) queue_change(source, database, name);
        if (effect != KW_GAP_UNAFFECTED) return;
    }
    if (key != NULL && key->rebuild != NULL && !is_skipped) {
        key->was_changed = true;
        if (!key->rebuild->follow(key->rebuild, argv, argc)) queue_change(source, database, name);
        return;
    }
    if (key == NULL || key->state == KW_IMPORT_UNWRITTEN ||
        (key->state == KW_IMPORT_PARTIAL && !is_skipped && !is_elementwise(argv, argc))) {
        queue_change(source, database, name);
        return;
    }
    key->was_changed = true;
    if (is_skipped) return;
    bool overwrites = is_set && (argc == 3 || (argc == 5 && kw_arg_is(&argv[3], "pxat")));
    if (key->is_volatile && !overwrites)
        send_command(key, KW_IMPORT_WRITE_PROBE, (struct kw_arg[]){kw_arg_of("PTTL"), name}, 2, 1U << 1);
    if (overwrites || kw_arg_is(&argv[0], "persist")) key->is_volatile = false;
    if (kw_arg_is(&argv[0], "pexpireat") || (is_set && has_option(argv, argc, 3, "pxat exat"))) key->is_volatile = true;
    /* Older servers do not replicate a group's 'entries-read', so it is read from the source. */
    if (is_one_of(&argv[0], "xclaim xgroup")) kw_import_tracking_queue(key, kw_import_source_is_late(source));
    send_command(key, kind, argv, argc, keys);
}

static void replay(struct kw_import_source *source, int database, const struct kw_arg *argv, size_t argc,
                   unsigned keys) {
    replay_as(KW_IMPORT_WRITE_REPLAY, source, database, argv, argc, keys);
}

static bool is_exact(struct kw_import_source *source, int database, struct kw_arg name) {
    const struct kw_import_key *key = kw_import_tracking_find_name(source, (unsigned)database, name);
    return key != NULL && key->state == KW_IMPORT_EXACT && !key->gaps.are_open;
}

static bool is_partial_list(const struct kw_import_key *key) {
    return key != NULL && key->rebuild != NULL && key->rebuild->is_list;
}

/* A small list costs less to copy again than to repair. */
static void push_unknown_element(struct kw_import_source *source, int database, struct kw_arg name, bool at_head) {
    struct kw_import_key *list = kw_import_tracking_find_name(source, (unsigned)database, name);
    bool is_large = list != NULL && list->state == KW_IMPORT_EXACT && list->size >= KW_REBUILD_PART_BYTES;
    if (is_large || is_partial_list(list))
        kw_import_gaps_add(list, at_head);
    else
        queue_change(source, database, name);
}

/* See run_round_with_feeder() in copy.c. */
static void note_feeder(struct kw_rebuild *list, int database, struct kw_arg name) {
    struct kw_import_source *source = list->key->source;
    if (list->feeder != NULL) return;
    if (kw_import_tracking_find_name(source, (unsigned)database, name) != NULL) return;
    list->feeder = kw_import_key_new(source, (unsigned)database, name);
}

/* Splits LMOVE or RPOPLPUSH, because the lists may be in different slots. The target's reply supplies the element. */
static void replay_list_move(struct kw_import_source *source, int database, const struct kw_arg *argv, size_t argc) {
    bool from_left = argc == 5 && kw_arg_is(&argv[3], "left"), to_left = argc != 5 || kw_arg_is(&argv[4], "left");
    const struct kw_arg pop[] = {kw_arg_of(from_left ? "LPOP" : "RPOP"), argv[1]};
    const struct kw_arg push[] = {kw_arg_of(to_left ? "LPUSH" : "RPUSH"), argv[2]};
    struct kw_import_key *to = kw_import_tracking_find_name(source, (unsigned)database, argv[2]);
    bool is_partial = is_partial_list(to);
    if (is_partial && !to_left) { /* a later part has the element */
        note_feeder(to->rebuild, database, argv[1]);
        replay(source, database, pop, KW_ARRAY_LEN(pop), 1U << 1);
        replay(source, database, push, KW_ARRAY_LEN(push), 1U << 1);
    } else if (is_partial && !to->gaps.are_open && is_exact(source, database, argv[1])) {
        replay(source, database, push, KW_ARRAY_LEN(push), 1U << 1); /* only counts the element */
        replay_as(KW_IMPORT_WRITE_POP, source, database, pop, KW_ARRAY_LEN(pop), 1U << 1);
        send_command(to, KW_IMPORT_WRITE_PUSH, push, KW_ARRAY_LEN(push), 1U << 1);
        kw_import_pipeline_flush(source->job); /* the next write to the parts would overtake the held push */
    } else if (kw_arg_same(argv[1], argv[2]) && is_exact(source, database, argv[1])) {
        replay(source, database, argv, argc, 1U << 1 | 1U << 2);
    } else if (is_exact(source, database, argv[1]) && is_exact(source, database, argv[2])) {
        replay_as(KW_IMPORT_WRITE_POP, source, database, pop, KW_ARRAY_LEN(pop), 1U << 1);
        replay_as(KW_IMPORT_WRITE_PUSH, source, database, push, KW_ARRAY_LEN(push), 1U << 1);
    } else {
        replay(source, database, pop, KW_ARRAY_LEN(pop), 1U << 1);
        push_unknown_element(source, database, argv[2], to_left);
    }
}

/* The positions of the options of XADD or XTRIM, or 0. */
struct stream_options {
    size_t limit, producer;
    size_t end;        /* for XADD, the position of the ID */
    bool is_automatic; /* IDMPAUTO instead of IDMP */
    bool has_exact_minid, has_acked;
};

static struct stream_options parse_stream_options(const struct kw_arg *argv, size_t argc) {
    struct stream_options found = {0};
    size_t at = 2;
    while (at < argc) {
        if (at + 1 < argc && is_one_of(&argv[at], "maxlen minid")) {
            found.has_exact_minid = kw_arg_is(&argv[at], "minid") && kw_arg_is(&argv[at + 1], "=");
            at += is_one_of(&argv[at + 1], "= ~") ? 3 : 2;
        } else if (kw_arg_is(&argv[at], "limit")) {
            found.limit = at;
            at += 2;
        } else if (is_one_of(&argv[at], "idmp idmpauto")) {
            found.producer = at;
            found.is_automatic = kw_arg_is(&argv[at], "idmpauto");
            at += found.is_automatic ? 2 : 3;
        } else if (is_one_of(&argv[at], "nomkstream keepref delref acked")) {
            found.has_acked |= kw_arg_is(&argv[at], "acked");
            at++;
        } else {
            break;
        }
    }
    found.end = at;
    return found;
}

/* Only the server can compute the ID that IDMPAUTO records, so one later copy brings all such records. */
static void postpone_copy(struct kw_import_source *source, int database, struct kw_arg name) {
    const struct kw_import_key *key = kw_import_tracking_find_name(source, (unsigned)database, name);
    if (key != NULL && kw_import_set_find(&source->postponed, key) == NULL)
        kw_import_set_add(&source->postponed, key)->is_late = kw_import_source_is_late(source);
}

/*
 * Servers replicate XADD and XTRIM in forms that they reject from clients: LIMIT with an exact threshold, which
 * replicas ignore, and an idempotent producer with an explicit ID.
 */
static void replay_add_or_trim(struct kw_import_source *source, int database, const struct kw_arg *argv, size_t argc) {
    struct stream_options at = parse_stream_options(argv, argc);
    /* "MINID ~" is replicated as the first remaining ID, but ACKED may also have removed later entries. */
    if ((at.has_exact_minid && at.has_acked) || (at.producer != 0 && at.end >= argc)) {
        queue_change(source, database, argv[1]);
        return;
    }
    if (at.producer != 0 && kw_arg_is(&argv[at.end], "*")) return; /* a duplicate, which added nothing */
    struct kw_arg *plain = kw_calloc(argc, sizeof(*plain));
    size_t count = 0;
    for (size_t i = 0; i < argc; i++) {
        if (i > 0 && (i == at.limit || i == at.producer))
            i += i == at.limit || at.is_automatic ? 1 : 2;
        else
            plain[count++] = argv[i];
    }
    replay(source, database, plain, count, 1U << 1);
    kw_free(plain);
    if (at.is_automatic) {
        postpone_copy(source, database, argv[1]);
    } else if (at.producer != 0) {
        const struct kw_arg record[] = {kw_arg_of("XIDMPRECORD"), argv[1], argv[at.producer + 1], argv[at.producer + 2],
                                        argv[at.end]};
        replay(source, database, record, KW_ARRAY_LEN(record), 1U << 1);
    }
}

/* Clients can write faster than the target. A copy replaces any number of commands, so it catches up with a hot key. */
static void queue_if_hot(struct kw_import_source *source, int database, struct kw_arg name) {
    struct kw_import_key *key = kw_import_tracking_find_name(source, (unsigned)database, name);
    if (key != NULL && key->state == KW_IMPORT_EXACT && key->size < KW_IMPORT_LARGE_BYTES &&
        ++key->lagging > COPY_COST_COMMANDS + key->size / COMMAND_COST_BYTES)
        kw_import_tracking_invalidate(key, kw_import_source_is_late(source));
}

static bool names_large_key(struct kw_import_source *source, int database, const struct kw_key_positions *keys,
                            const struct kw_arg *argv) {
    for (unsigned i = 0; i < keys->count; i++) {
        const struct kw_import_key *key = kw_import_tracking_find_name(source, (unsigned)database, argv[keys->pos[i]]);
        if (key != NULL && key->size >= KW_IMPORT_LARGE_BYTES) return true;
    }
    return false;
}

/* Returns false if the command cannot be replayed on any key. */
static bool try_replay(struct kw_import_source *source, int database, const struct kw_command *command,
                       const struct kw_key_positions *keys, const struct kw_arg *argv, size_t argc) {
    if (database == KW_IMPORT_UNKNOWN) return false;

    /* If a small list were queued, its next move to a large one would queue that too. */
    if (source->is_behind && !names_large_key(source, database, keys, argv)) {
        for (unsigned i = 0; i < keys->count; i++) queue_if_hot(source, database, argv[keys->pos[i]]);
    }

    if (keys->count == 1 && command->flags & KW_CMD_WRITE &&
        kw_import_tracking_find_name(source, (unsigned)database, argv[keys->pos[0]]) == NULL) {
        queue_change(source, database, argv[keys->pos[0]]);
    } else if (keys->count == 2 && is_one_of(&argv[0], "lmove rpoplpush")) {
        replay_list_move(source, database, argv, argc);
    } else if (is_one_of(&argv[0], "xadd xtrim")) {
        replay_add_or_trim(source, database, argv, argc);
    } else if (argc == 4 && kw_arg_is(&argv[0], "smove") && !kw_arg_same(argv[1], argv[2])) {
        replay(source, database, (struct kw_arg[]){kw_arg_of("SREM"), argv[1], argv[3]}, 3, 1U << 1);
        replay(source, database, (struct kw_arg[]){kw_arg_of("SADD"), argv[2], argv[3]}, 3, 1U << 1);
    } else if (argc == 7 && kw_arg_is(&argv[0], "hsetex") && kw_arg_is(&argv[2], "keepttl") &&
               kw_arg_is(&argv[3], "fields")) {
        /* This is how newer servers replicate HINCRBYFLOAT. A tracked hash has no field TTLs to keep. */
        replay(source, database, (struct kw_arg[]){kw_arg_of("HSET"), argv[1], argv[5], argv[6]}, 4, 1U << 1);
    } else if (keys->count == 1 && keys->pos[0] <= 2 && is_replayable(command, argv, argc)) {
        replay(source, database, argv, argc, 1U << keys->pos[0]);
    } else {
        return false;
    }
    return true;
}

/* ---- Commands */

static void apply_to_keys(struct kw_import_source *source, int database, const struct kw_arg *argv, size_t argc) {
    struct kw_key_positions keys;
    const struct kw_command *command = kw_command_resolve(argv, argc);
    kw_command_keys_init(&keys);
    if (command == NULL || kw_command_keys(command, argv, argc, &keys) < 0)
        queue_unknown(source, database, argv, argc);
    else if (keys.count > 0 && !try_replay(source, database, command, &keys, argv, argc))
        queue_written(source, database, command, &keys, argv, argc);
    kw_command_keys_deinit(&keys);
    /* A command such as SFLUSH deletes keys without naming them. */
    if (command != NULL && !kw_command_keys_possible(command) && command->flags & KW_CMD_WRITE &&
        !kw_arg_is(&argv[0], "function"))
        rescan_after(source, &argv[0]);
}

static void apply(struct kw_import_source *source, const struct kw_arg *argv, size_t argc) {
    const struct kw_import_options *options = source->job->options;
    long long number;
    bool ours =
        options->all_databases || source->selected == KW_IMPORT_UNKNOWN || source->selected == (int)options->database;
    if (kw_arg_is(&argv[0], "select")) {
        source->selected = argc > 1 && kw_arg_int(&argv[1], &number) ? (int)number : KW_IMPORT_UNKNOWN;
    } else if (is_one_of(&argv[0], "flushall swapdb") || (ours && kw_arg_is(&argv[0], "flushdb"))) {
        rescan_after(source, &argv[0]);
    } else if (kw_arg_is(&argv[0], "function") && options->reload_mapping != NULL) {
        source->job->needs_mapping |= kw_starts_with(argv[argc - 1].data, argv[argc - 1].len, FAMILIES_CODE);
    } else if (kw_arg_is(&argv[0], "move") || (kw_arg_is(&argv[0], "copy") && has_option(argv, argc, 3, "db"))) {
        if (options->all_databases) kw_import_source_refresh_databases(source);
        apply_to_keys(source, KW_IMPORT_UNKNOWN, argv, argc);
    } else if (ours) {
        apply_to_keys(source, source->selected, argv, argc);
    }
}

/* The stream has the names that 'rename-command' has assigned. COMMAND INFO returns the original one. */
void kw_import_replay_command(struct kw_import_source *source, const struct kw_arg *argv, size_t argc) {
    KW_ASSERT(argc > 0);
    if (kw_command_resolve(argv, argc) != NULL || is_keyway_command(&argv[0])) {
        apply(source, argv, argc);
        return;
    }
    redisReply *info = kw_import_link_keep(
        source->job, kw_import_source_ask(source, source->control, "COMMAND INFO %b", argv[0].data, argv[0].len));
    struct kw_arg *original = memcpy(kw_calloc(argc, sizeof(*argv)), argv, argc * sizeof(*argv));
    original[0] = kw_arg_of(kw_redis_reply_string(kw_redis_reply_at(kw_redis_reply_at(info, 0), 0)));
    if (original[0].len > 0)
        apply(source, original, argc);
    else if (info != NULL)
        kw_import_job_rescan(
            source->job,
            "%s ran an unknown command, which may have changed any key. To identify such commands, allow COMMAND there",
            source->address);
    kw_free(original);
    freeReplyObject(info);
}
