/*
 * Chooses how each write is undone. A command with a rule saves only what it can change, so its cost does not depend on
 * the size of the value. Any other built-in command saves its keys whole, which works for those of newer servers too,
 * but only for values of a limited size. Another module's command can change more than its keys, and is never undone.
 *
 * A key's expiry time is saved at its first write and restored last, so no rule needs to keep it.
 */
#include "module/txn/undo/undo.h"

#include <string.h>

#include "module/txn/step/command.h"
#include "module/txn/step/notification.h"
#include "module/txn/undo/undo_group.h"
#include "module/txn/undo/undo_list.h"
#include "module/txn/undo/undo_members.h"
#include "module/txn/undo/undo_stream.h"
#include "module/txn/undo/undo_string.h"

enum {
    MAX_WHOLE_LENGTH = 10000, /* elements */
    MAX_WHOLE_BYTES = 8 << 20,
    MIN_SAFE_TTL_MS = 100, /* the clock of Redis 7.0 runs on within a command, which then deletes the key */
};

/* ---- Rules for any type */

static bool save_whole(struct kw_undo_call *call) {
    struct kw_undo *undo = call->undo;
    struct kw_text key = call->key->name;
    bool is_string = call->info.type == KW_TYPE_STRING;
    if (call->info.type == KW_TYPE_MODULE || call->info.length > (is_string ? MAX_WHOLE_BYTES : MAX_WHOLE_LENGTH))
        return false;
    if (!is_string) {
        struct kw_text bytes = kw_undo_log_read(undo, LIST(TEXT("MEMORY"), TEXT("USAGE"), key));
        if (kw_reply_head(bytes).integer > MAX_WHOLE_BYTES) return false;
    }
    struct kw_reply_token value =
        kw_reply_head(kw_undo_log_read(undo, LIST(is_string ? TEXT("GET") : TEXT("DUMP"), key)));
    if (value.type != '$') return false;
    kw_undo_log_add(undo, is_string ? LIST(TEXT("SET"), key, value.text)
                                    : LIST(TEXT("RESTORE"), key, TEXT("0"), value.text, TEXT("REPLACE")));
    call->key->is_whole = true;
    kw_undo_stream_apply_removals(undo, call->key);
    return true;
}

/* EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT delete the key if the time has passed. */
static bool keeps_value(struct kw_undo_call *call) {
    long long time;
    if (!kw_text_to_integer(call->argv.items[2], &time)) return true; /* the command fails */
    double time_ms = (double)time * (kw_undo_log_name_letter(call, 0) == 'p' ? 1 : 1000);
    bool is_absolute = kw_undo_log_name_letter(call, call->argv.items[0].len - 1) == 't';
    if (is_absolute) time_ms -= (double)call->undo->step->server->now_ms();
    return time_ms > (double)MIN_SAFE_TTL_MS;
}

/* These two accept the keys that a command only reads. It writes to its first key, or to those after the first. */
static bool is_not_first_key(struct kw_undo_call *call) {
    return call->index != 0;
}

static bool is_source(struct kw_undo_call *call) {
    return call->index == 0;
}

/* The script needs the count now, and no subscription can change before the step ends. */
static struct kw_text postpone_message(struct kw_undo_call *call, unsigned flags KW_UNUSED) {
    struct kw_undo *undo = call->undo;
    bool is_shard_channel = kw_undo_log_name_letter(call, 0) == 's';
    struct kw_text query = is_shard_channel ? TEXT("SHARDNUMSUB") : TEXT("NUMSUB");
    kw_builder_strings(&undo->messages, call->argv);
    undo->bytes += call->argv.items[1].len + call->argv.items[2].len;
    struct kw_text reply = kw_undo_log_read(undo, LIST(TEXT("PUBSUB"), query, call->argv.items[1]));
    struct kw_text_list pair = kw_reply_elements(&undo->step->scratch, reply);
    const struct kw_step_features *features = &undo->step->server->features;
    long long count = pair.count == 2 ? kw_reply_head(pair.items[1]).integer : 0;
    if (!is_shard_channel && features->count_beyond_numsub) count += features->count_beyond_numsub(call->argv.items[1]);
    struct kw_builder counted = {.arena = &undo->step->scratch};
    kw_builder_header(&counted, ':', count > 0 ? count : 0);
    return kw_builder_contents(&counted);
}

/* ---- The table */

enum {
    MAY_FOLLOW_REMOVAL = 1 << 0, /* it is correct on a stream with postponed removals */
    ONLY_EXPIRY = 1 << 1,        /* if `save` succeeds, it changes only the expiry time */
    MESSAGE = 1 << 2,
    FIELD_EXPIRY = 1 << 3, /* it can set a field's expiry time */
};

struct rule {
    const char *name;
    enum kw_key_type type; /* the command leaves a key of any other type unchanged; KW_TYPE_NONE stands for all */
    unsigned traits;
    kw_undo_save_fn *save; /* NULL if it needs nothing before the call */
    kw_undo_run_fn *run;   /* NULL if it needs nothing else; is skipped unless some key has passed `save` */
};

static const struct rule rules[] = {
    {"expire", KW_TYPE_NONE, ONLY_EXPIRY | MAY_FOLLOW_REMOVAL, keeps_value, NULL},
    {"pexpire", KW_TYPE_NONE, ONLY_EXPIRY | MAY_FOLLOW_REMOVAL, keeps_value, NULL},
    {"expireat", KW_TYPE_NONE, ONLY_EXPIRY | MAY_FOLLOW_REMOVAL, keeps_value, NULL},
    {"pexpireat", KW_TYPE_NONE, ONLY_EXPIRY | MAY_FOLLOW_REMOVAL, keeps_value, NULL},
    {"persist", KW_TYPE_NONE, MAY_FOLLOW_REMOVAL, NULL, NULL},
    {"setnx", KW_TYPE_NONE, 0, NULL, NULL},
    {"msetnx", KW_TYPE_NONE, 0, NULL, NULL},
    {"publish", KW_TYPE_NONE, MESSAGE, NULL, postpone_message},
    {"spublish", KW_TYPE_NONE, MESSAGE, NULL, postpone_message},

    {"bitop", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"geosearchstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"sdiffstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"sinterstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"sunionstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"zdiffstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"zinterstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"zrangestore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"zunionstore", KW_TYPE_NONE, 0, is_not_first_key, NULL},
    {"copy", KW_TYPE_NONE, 0, is_source, NULL},
    {"georadius", KW_TYPE_NONE, 0, is_source, NULL},
    {"georadiusbymember", KW_TYPE_NONE, 0, is_source, NULL},
    {"sort", KW_TYPE_NONE, 0, is_source, NULL},

    {"incr", KW_TYPE_STRING, 0, NULL, kw_undo_string_run_counter},
    {"decr", KW_TYPE_STRING, 0, NULL, kw_undo_string_run_counter},
    {"incrby", KW_TYPE_STRING, 0, NULL, kw_undo_string_run_counter},
    {"decrby", KW_TYPE_STRING, 0, NULL, kw_undo_string_run_counter},
    {"append", KW_TYPE_STRING, 0, kw_undo_string_save_length, NULL},
    {"setrange", KW_TYPE_STRING, 0, kw_undo_string_save_range, NULL},
    {"setbit", KW_TYPE_STRING, 0, kw_undo_string_save_bit, NULL},
    {"bitfield", KW_TYPE_STRING, 0, kw_undo_string_save_bitfield, NULL},

    {"hset", KW_TYPE_HASH, 0, kw_undo_members_save_field_pairs, NULL},
    {"hmset", KW_TYPE_HASH, 0, kw_undo_members_save_field_pairs, NULL},
    {"hsetnx", KW_TYPE_HASH, 0, kw_undo_members_save_field_pairs, NULL},
    {"hincrby", KW_TYPE_HASH, 0, kw_undo_members_save_field_pairs, NULL},
    {"hincrbyfloat", KW_TYPE_HASH, 0, kw_undo_members_save_field_pairs, NULL},
    {"hdel", KW_TYPE_HASH, 0, kw_undo_members_save_removed_fields, NULL},
    {"hexpire", KW_TYPE_HASH, FIELD_EXPIRY, kw_undo_members_save_fields, NULL},
    {"hexpireat", KW_TYPE_HASH, FIELD_EXPIRY, kw_undo_members_save_fields, NULL},
    {"hpexpire", KW_TYPE_HASH, FIELD_EXPIRY, kw_undo_members_save_fields, NULL},
    {"hpexpireat", KW_TYPE_HASH, FIELD_EXPIRY, kw_undo_members_save_fields, NULL},
    {"hpersist", KW_TYPE_HASH, 0, kw_undo_members_save_fields, NULL},
    {"hgetdel", KW_TYPE_HASH, 0, kw_undo_members_save_removed_fields, NULL},
    {"hgetex", KW_TYPE_HASH, FIELD_EXPIRY, kw_undo_members_save_fields, NULL},
    {"hsetex", KW_TYPE_HASH, FIELD_EXPIRY, kw_undo_members_save_fields, NULL},

    {"sadd", KW_TYPE_SET, 0, NULL, kw_undo_members_run_set_change},
    {"srem", KW_TYPE_SET, 0, NULL, kw_undo_members_run_set_change},
    {"spop", KW_TYPE_SET, 0, NULL, kw_undo_members_run_set_pop},
    {"smove", KW_TYPE_SET, 0, kw_undo_members_save_moved, NULL},

    {"zadd", KW_TYPE_ZSET, 0, kw_undo_members_save_score_pairs, NULL},
    {"zincrby", KW_TYPE_ZSET, 0, kw_undo_members_save_score_pairs, NULL},
    {"geoadd", KW_TYPE_ZSET, 0, kw_undo_members_save_positions, NULL},
    {"zrem", KW_TYPE_ZSET, 0, kw_undo_members_save_scores, NULL},
    {"zremrangebyscore", KW_TYPE_ZSET, 0, kw_undo_members_save_score_range, NULL},
    {"zremrangebylex", KW_TYPE_ZSET, 0, kw_undo_members_save_lex_range, NULL},
    {"zremrangebyrank", KW_TYPE_ZSET, 0, kw_undo_members_save_rank_range, NULL},
    {"zpopmin", KW_TYPE_ZSET, 0, kw_undo_members_save_pop, NULL},
    {"zpopmax", KW_TYPE_ZSET, 0, kw_undo_members_save_pop, NULL},
    {"bzpopmin", KW_TYPE_ZSET, 0, kw_undo_members_save_pop, NULL},
    {"bzpopmax", KW_TYPE_ZSET, 0, kw_undo_members_save_pop, NULL},
    {"zmpop", KW_TYPE_ZSET, 0, kw_undo_members_save_multi_pop, NULL},
    {"bzmpop", KW_TYPE_ZSET, 0, kw_undo_members_save_multi_pop, NULL},

    {"lpush", KW_TYPE_LIST, 0, kw_undo_list_save_length, NULL},
    {"rpush", KW_TYPE_LIST, 0, kw_undo_list_save_length, NULL},
    {"lpushx", KW_TYPE_LIST, 0, kw_undo_list_save_length, NULL},
    {"rpushx", KW_TYPE_LIST, 0, kw_undo_list_save_length, NULL},
    {"lset", KW_TYPE_LIST, 0, kw_undo_list_save_element, NULL},
    {"lrem", KW_TYPE_LIST, 0, kw_undo_list_save_removed, NULL},
    {"linsert", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_insert},
    {"ltrim", KW_TYPE_LIST, 0, kw_undo_list_check_trim, kw_undo_list_run_trim},
    {"lpop", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_pop},
    {"rpop", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_pop},
    {"blpop", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_first_pop},
    {"brpop", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_first_pop},
    {"lmpop", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_first_pop},
    {"blmpop", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_first_pop},
    {"lmove", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_move},
    {"blmove", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_move},
    {"rpoplpush", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_move},
    {"brpoplpush", KW_TYPE_LIST, 0, NULL, kw_undo_list_run_move},

    {"xadd", KW_TYPE_STREAM, MAY_FOLLOW_REMOVAL, kw_undo_stream_check_add, kw_undo_stream_run_add},
    {"xtrim", KW_TYPE_STREAM, MAY_FOLLOW_REMOVAL, kw_undo_stream_check_trim, kw_undo_stream_run_trim},
    {"xdel", KW_TYPE_STREAM, MAY_FOLLOW_REMOVAL, kw_undo_stream_check_delete, kw_undo_stream_run_delete},
    {"xlen", KW_TYPE_STREAM, MAY_FOLLOW_REMOVAL, NULL, kw_undo_stream_run_length},
    {"xack", KW_TYPE_STREAM, MAY_FOLLOW_REMOVAL, kw_undo_group_save_acknowledged, NULL},
    {"xreadgroup", KW_TYPE_STREAM, 0, kw_undo_group_save_read, NULL},
    {"xclaim", KW_TYPE_STREAM, 0, kw_undo_group_save_claimed, NULL},
    {"xautoclaim", KW_TYPE_STREAM, 0, kw_undo_group_save_auto_claimed, NULL},
    {"xgroup", KW_TYPE_STREAM, 0, kw_undo_group_save_change, NULL},

    /* These reads do not depend on a stream's entries. */
    {"exists", KW_TYPE_NONE, MAY_FOLLOW_REMOVAL, NULL, NULL},
    {"type", KW_TYPE_NONE, MAY_FOLLOW_REMOVAL, NULL, NULL},
    {"ttl", KW_TYPE_NONE, MAY_FOLLOW_REMOVAL, NULL, NULL},
    {"pttl", KW_TYPE_NONE, MAY_FOLLOW_REMOVAL, NULL, NULL},
};

enum { BUCKETS = 512 };

static size_t bucket_of(const char *name, size_t length) {
    size_t first = name[0] & 31, second = name[1] & 31, last = name[length - 1] & 31;
    return (((first * 31 + second) * 31 + last) * 7 + length) % BUCKETS;
}

/* Returns NULL if the command has no rule. */
static const struct rule *find_rule(struct kw_text_list argv) {
    static const struct rule *index[BUCKETS]; /* open addressing */
    static bool is_indexed;
    for (size_t i = 0; !is_indexed && i < KW_ARRAY_LEN(rules); i++) {
        size_t at = bucket_of(rules[i].name, strlen(rules[i].name));
        while (index[at]) at = (at + 1) % BUCKETS;
        index[at] = &rules[i];
    }
    is_indexed = true;

    if (argv.count < 2 || argv.items[0].len < 2) return NULL;
    size_t at = bucket_of(argv.items[0].data, argv.items[0].len);
    while (index[at] && !kw_text_is(argv.items[0], index[at]->name)) at = (at + 1) % BUCKETS;
    return index[at];
}

/* ---- Before a call */

/* Sets the call's `key` and `info`. Returns false if the log already restores that entire key. */
static bool open_key(struct kw_undo_call *call) {
    struct kw_undo *undo = call->undo;
    size_t known = undo->keys.count;
    struct kw_undo_key *key = call->key =
        kw_arena_map_put(&undo->keys, &undo->step->arena, call->keys.items[call->index], sizeof(*key));
    if (key->is_whole) return false;
    call->info = undo->step->server->inspect(key->name);
    if (undo->keys.count > known) {
        key->expiry_ms = call->info.expiry_ms;
        key->next = undo->first_key;
        undo->first_key = key;
        undo->bytes += sizeof(*key) + key->name.len;
    }
    if (call->info.type != KW_TYPE_NONE) return true;
    kw_undo_log_add(undo, LIST(TEXT("UNLINK"), key->name));
    key->is_whole = true;
    return false;
}

/* Saves one key of the call. `rule` may be NULL. Returns false if it cannot. */
static bool save_key(struct kw_undo_call *call, const struct rule *rule) {
    if (!open_key(call)) return true;
    if (!rule) return save_whole(call);
    if (rule->type != KW_TYPE_NONE && rule->type != call->info.type) return true;
    if (call->key->removals && !(rule->traits & MAY_FOLLOW_REMOVAL)) return save_whole(call);
    if (rule->save && !rule->save(call)) return save_whole(call);
    call->undo->run = rule->run;
    return true;
}

/* A read needs the log only if it uses a stream with postponed removals. */
static bool prepare_read(struct kw_undo_call *call) {
    for (call->index = 0; call->index < call->keys.count; call->index++) {
        const struct kw_undo_key *key = kw_arena_map_get(&call->undo->keys, call->keys.items[call->index]);
        if (key && key->removals && !save_key(call, find_rule(call->argv))) return false;
    }
    return true;
}

static bool is_from_module(const struct kw_undo_call *call) {
    const struct kw_server_command *command = call->argv.count ? call->undo->step->server->describe(call->argv) : NULL;
    return command && command->is_from_module;
}

/* The proxies then hold back the step's keyspace notifications, and drop them if it is rolled back. */
static void mark_start(struct kw_undo *undo) {
    const struct kw_step_server *server = undo->step->server;
    if (undo->first_key || !server->sends_notifications()) return;
    undo->is_marked = kw_txn_notification_mark(server, &undo->step->scratch, TEXT("tentative"));
}

/* Returns true if the call may set an expiry time that has passed. `rule` may be NULL. */
static bool may_expire_at_once(struct kw_undo_call *call, const struct rule *rule) {
    /* Redis reports such a field as deleted, and the call may find others that have really expired. */
    if (rule && rule->traits & FIELD_EXPIRY) return call->undo->step->server->is_valkey();
    if (rule) return rule->traits & ONLY_EXPIRY && !keeps_value(call);
    for (size_t at = 2; at < call->argv.count; at++) {
        struct kw_text option = call->argv.items[at];
        if (kw_text_is(option, "exat") || kw_text_is(option, "pxat") || kw_text_is(option, "absttl")) return true;
    }
    return false;
}

/*
 * The server can report the result of such a call as an expiration, which the proxies would deliver even if the step is
 * rolled back. A real one cannot occur between these markers, because saving the keys has already looked them up.
 */
static struct kw_text run_expiring(struct kw_undo_call *call, unsigned flags) {
    struct kw_step *s = call->undo->step;
    (void)kw_txn_notification_mark(s->server, &s->scratch, TEXT("expirations tentative"));
    struct kw_text reply = kw_step_command_call(s, call->argv, flags);
    /* Redis 7.0 deletes the key only at its next lookup. */
    for (size_t i = 0; i < call->keys.count; i++) (void)s->server->inspect(call->keys.items[i]);
    (void)kw_txn_notification_mark(s->server, &s->scratch, TEXT("expirations real"));
    return reply;
}

static bool prepare_write(struct kw_undo_call *call) {
    struct kw_undo *undo = call->undo;
    const struct rule *rule = find_rule(call->argv);
    if (undo->bytes > KW_UNDO_MAX_BYTES) return false;
    if (rule && rule->traits & MESSAGE) {
        /* A marker belongs between the notifications that it concerns. */
        if (call->argv.count == 3 && !kw_text_equals(call->argv.items[1], KW_NOTIFICATION_CHANNEL))
            undo->run = rule->run;
        return true;
    }
    if (call->keys.count == 0 || (!rule && is_from_module(call))) return false;
    bool has_expiry = rule && rule->traits & ONLY_EXPIRY && kw_arena_map_get(&undo->keys, call->keys.items[0]);
    if (has_expiry && rule->save(call)) return true;

    mark_start(undo);
    for (call->index = 0; call->index < call->keys.count; call->index++) {
        /* An internal key stands for a whole shard, as in a flush. */
        if (kw_key_is_internal(call->keys.items[call->index]) || !save_key(call, rule)) return false;
    }
    if (undo->is_marked && may_expire_at_once(call, rule)) undo->run = run_expiring;
    return true;
}

bool kw_undo_prepare(struct kw_undo *undo, struct kw_text_list argv, struct kw_text_list keys, bool writes) {
    KW_MODULE_ASSERT(undo->is_active);
    undo->run = NULL;
    if (!writes && !undo->has_removals) return true;
    undo->call = (struct kw_undo_call){.undo = undo, .argv = argv, .keys = keys};
    if (writes ? prepare_write(&undo->call) : prepare_read(&undo->call)) return true;
    undo->run = NULL;
    return false;
}

struct kw_text kw_undo_run(struct kw_undo *undo, unsigned flags) {
    kw_undo_run_fn *run = undo->run;
    KW_MODULE_ASSERT(undo->is_active);
    undo->run = NULL;
    return run(&undo->call, flags);
}

/* ---- Ending */

static void end(struct kw_undo *undo, struct kw_text marker, struct kw_text error) {
    undo->is_active = false;
    undo->run = NULL;
    if (undo->is_marked) (void)kw_txn_notification_mark(undo->step->server, &undo->step->scratch, marker);
    if (undo->has_failed) undo->step->error = error;
}

void kw_undo_commit(struct kw_undo *undo) {
    KW_MODULE_ASSERT(undo->is_active);
    for (struct kw_undo_key *key = undo->first_key; key && undo->has_removals; key = key->next)
        kw_undo_stream_apply_removals(undo, key);
    for (struct kw_text frames = kw_builder_contents(&undo->messages); frames.len > 0;)
        kw_undo_log_write(undo, kw_reply_read_strings(&undo->step->scratch, &frames));
    end(undo, TEXT("final"),
        TEXT("-ERR A step of the transaction failed: the node could not trim a stream or publish a message for the "
             "script. Its other writes remain.\r\n"));
}

void kw_undo_roll_back(struct kw_undo *undo) {
    const struct kw_step_server *server = undo->step->server;
    KW_MODULE_ASSERT(undo->is_active);
    kw_undo_log_replay(undo);
    for (const struct kw_undo_key *key = undo->first_key; key; key = key->next) {
        bool has_changed = key->expiry_ms != KW_NO_KEY && server->get_expiry(key->name) != key->expiry_ms;
        if (has_changed && !server->set_expiry(key->name, key->expiry_ms)) undo->has_failed = true;
    }
    end(undo, TEXT("undone"),
        TEXT("-ERR A step of the transaction failed: the node could not undo the writes of a script that had to stop. "
             "Some of them remain.\r\n"));
}
