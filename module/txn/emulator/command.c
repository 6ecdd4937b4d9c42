/*
 * Runs a command whose keys are in several slots: chooses its handler, and has those for strings, lists, sets and
 * streams. None of these copies a value.
 */
#include <ctype.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/stream_peek.h"
#include "module/txn/emulator/emulator.h"
#include "module/txn/emulator/workspace.h"

#define WRONG_TYPE TEXT("-WRONGTYPE Operation against a key holding the wrong kind of value\r\n")
#define CHANGED    TEXT("-CHANGED\r\n") /* never reaches a client */

static struct kw_text_list keys_of(const struct kw_emulator *e) {
    return (struct kw_text_list){e->keys, e->key_count};
}

/* Makes a call whose reply is the command's. */
static struct kw_text finish_with(struct kw_emulator *e, struct kw_text_list keys, struct kw_text_list argv) {
    return kw_journal_call_run(e->hop, &(struct kw_journal_call){e->name, keys, true, argv},
                               e->is_resp3 ? KW_CALL_RESP3 : 0);
}

/* Returns `first`, followed by the command's arguments from `start` up to `end`. */
static struct kw_text_list with_arguments(const struct kw_emulator *e, struct kw_text_list first, size_t start,
                                          size_t end) {
    return kw_emulator_concat(
        e, first, start < end ? (struct kw_text_list){e->argv.items + start, end - start} : (struct kw_text_list){0});
}

/* ---- Strings and key names */

static struct kw_text count_keys(struct kw_emulator *e) {
    struct kw_text *counts,
        error = kw_emulator_each(e, keys_of(e), e->writes, kw_emulator_run_on_key, e->name.data, &counts);
    return error.len ? error : kw_emulator_integer_reply(e, kw_emulator_sum(counts, e->key_count));
}

static struct kw_text mget(struct kw_emulator *e) {
    struct kw_text *values, error = kw_emulator_each(e, keys_of(e), false, kw_emulator_run_on_key, "MGET", &values);
    if (error.len) return error;
    for (size_t i = 0; i < e->key_count; i++) {
        struct kw_text_list value = kw_reply_strings(e->arena, values[i]);
        values[i] = value.count ? value.items[0] : (struct kw_text){0};
    }
    return kw_emulator_array_reply(e, (struct kw_text_list){values, e->key_count});
}

/* `data` is a list of options. */
static struct kw_text set_key(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    struct kw_text_list set = LIST(TEXT("SET"), key, e->argv.items[e->positions[index] + 1]);
    return kw_emulator_send(e, kw_emulator_concat(e, set, *(const struct kw_text_list *)data), 0);
}

/* SET accepts more options than MSETEX, so the server must check them first. Returns an error or an empty text. */
static struct kw_text check_set_options(struct kw_emulator *e, size_t start) {
    if (start == e->argv.count) return TEXT("");
    struct kw_emulator one_pair = *e;
    one_pair.argv = with_arguments(e, LIST(e->name, TEXT("1"), e->keys[0], TEXT("")), start, e->argv.count);
    one_pair.key_count = 1;
    return kw_workspace_check_arguments(&one_pair, TEXT(""));
}

enum set_condition { SET_ALWAYS, SET_IF_NONE_EXIST, SET_IF_ALL_EXIST };

/* Returns the reply if the keys must not be set, or else an empty text. */
static struct kw_text check_set_condition(struct kw_emulator *e, enum set_condition condition) {
    if (condition == SET_ALWAYS) return TEXT("");
    struct kw_text *exists, error = kw_emulator_each(e, keys_of(e), false, kw_emulator_run_on_key, "EXISTS", &exists);
    if (error.len) return error;
    long long required = condition == SET_IF_ALL_EXIST ? (long long)e->key_count : 0;
    return kw_emulator_sum(exists, e->key_count) == required ? TEXT("") : TEXT(":0\r\n");
}

/* MSET, MSETNX and MSETEX. */
static struct kw_text mset(struct kw_emulator *e) {
    size_t end = e->positions[e->key_count - 1] + 2;
    if (end > e->argv.count)
        return kw_arena_join(e->arena,
                             LIST(TEXT("-ERR wrong number of arguments for '"), e->name, TEXT("' command\r\n")));
    struct kw_text reply = check_set_options(e, end);
    if (reply.len) return reply;

    enum set_condition condition = kw_text_is(e->name, "msetnx") ? SET_IF_NONE_EXIST : SET_ALWAYS;
    struct kw_builder options = {.arena = e->arena};
    for (size_t i = end; i < e->argv.count; i++) {
        struct kw_text word = e->argv.items[i];
        if (kw_text_is(word, "nx"))
            condition = SET_IF_NONE_EXIST;
        else if (kw_text_is(word, "xx"))
            condition = SET_IF_ALL_EXIST;
        else
            kw_builder_push(&options, word);
    }
    reply = check_set_condition(e, condition);
    if (reply.len) return reply;

    struct kw_text_list set_options = kw_builder_list(&options);
    reply = kw_emulator_each(e, keys_of(e), true, set_key, &set_options, NULL);
    if (reply.len) return reply;
    return kw_text_is(e->name, "mset") ? KW_OK_REPLY : TEXT(":1\r\n");
}

/* ---- Lists, sets and sorted sets */

/* Returns the reply if nothing can be moved, or else an empty text. */
static struct kw_text check_move(struct kw_emulator *e, const char *type, struct kw_text if_missing) {
    struct kw_text source, destination, error = kw_emulator_find_types(e, &source, &destination);
    if (error.len) return error;
    if (kw_text_is(source, "none")) return if_missing;
    bool fits = kw_text_is(source, type) && (kw_text_is(destination, type) || kw_text_is(destination, "none"));
    return fits ? TEXT("") : WRONG_TYPE;
}

static bool is_side(struct kw_text word) {
    return kw_text_is(word, "left") || kw_text_is(word, "right");
}

/* LMOVE and RPOPLPUSH. The push comes last, so that clients that are blocked on the destination keep their places. */
static struct kw_text lmove(struct kw_emulator *e) {
    if (kw_key_list_shares_slot(keys_of(e))) return finish_with(e, keys_of(e), e->argv);
    struct kw_text from = TEXT("right"), to = TEXT("left");
    if (e->argv.count > 4) {
        from = e->argv.items[3];
        to = e->argv.items[4];
    }
    if (!is_side(from) || !is_side(to)) return KW_SYNTAX_ERROR;
    struct kw_text reply = check_move(e, "list", kw_emulator_null_reply(e, false));
    if (reply.len) return reply;
    reply = kw_emulator_call(e, true, LIST(kw_text_is(from, "left") ? TEXT("LPOP") : TEXT("RPOP"), e->keys[0]));
    if (kw_reply_is_error(reply)) return reply;
    struct kw_text push = kw_text_is(to, "left") ? TEXT("LPUSH") : TEXT("RPUSH");
    struct kw_text length = kw_emulator_call(e, true, LIST(push, e->keys[1], kw_reply_string(reply)));
    return kw_reply_is_error(length) ? length : reply;
}

static struct kw_text smove(struct kw_emulator *e) {
    struct kw_text reply = check_move(e, "set", TEXT(":0\r\n")), member = e->argv.items[e->argv.count - 1];
    if (reply.len) return reply;
    reply = kw_emulator_call(e, true, LIST(TEXT("SREM"), e->keys[0], member));
    if (kw_reply_head(reply).integer == 0) return reply;
    struct kw_text added = kw_emulator_call(e, true, LIST(TEXT("SADD"), e->keys[1], member));
    return kw_reply_is_error(added) ? added : reply;
}

/* Finds the first key that exists, or else the last one. Returns like kw_emulator_each(). */
static struct kw_text find_first_existing(struct kw_emulator *e, const struct kw_text **key) {
    struct kw_text *exists, error = kw_emulator_each(e, keys_of(e), false, kw_emulator_run_on_key, "EXISTS", &exists);
    size_t index = 0;
    while (index + 1 < e->key_count && kw_reply_head(exists[index]).integer == 0) index++;
    *key = &e->keys[index];
    return error;
}

/* LMPOP and ZMPOP. */
static struct kw_text pop_many(struct kw_emulator *e) {
    const struct kw_text *key;
    long long count;
    if (!kw_text_to_integer(e->argv.items[1], &count)) return TEXT("-ERR numkeys should be greater than 0\r\n");
    struct kw_text error = e->argv.count == 2 + e->key_count ? KW_SYNTAX_ERROR : find_first_existing(e, &key);
    if (error.len) return error;
    struct kw_text_list argv = with_arguments(e, LIST(e->name, TEXT("1"), *key), 2 + e->key_count, e->argv.count);
    return finish_with(e, (struct kw_text_list){key, 1}, argv);
}

static struct kw_text scored_member_reply(struct kw_emulator *e, struct kw_text key, struct kw_text member,
                                          struct kw_text score) {
    struct kw_builder reply = {.arena = e->arena};
    kw_builder_header(&reply, '*', 3);
    kw_builder_bulk(&reply, key);
    kw_builder_bulk(&reply, member);
    if (e->is_resp3) return kw_arena_join(e->arena, LIST(kw_builder_contents(&reply), TEXT(","), score, TEXT("\r\n")));
    kw_builder_bulk(&reply, score);
    return kw_builder_contents(&reply);
}

/* BLPOP, BRPOP, BZPOPMIN and BZPOPMAX, without the "B". */
static struct kw_text pop_first(struct kw_emulator *e) {
    const struct kw_text *key;
    struct kw_text error = find_first_existing(e, &key);
    if (error.len) return error;
    struct kw_text popped = kw_emulator_call(e, true, LIST(e->name, *key));
    if (kw_reply_is_error(popped)) return popped;
    if (kw_reply_head(popped).type == '$') return kw_emulator_array_reply(e, LIST(*key, kw_reply_string(popped)));
    struct kw_text_list pair = kw_reply_strings(e->arena, popped);
    if (pair.count != 2) return kw_emulator_null_reply(e, true);
    return scored_member_reply(e, *key, pair.items[0], pair.items[1]);
}

/* Returns an error or an empty text. */
static struct kw_text check_timeout(struct kw_emulator *e, struct kw_text argument) {
    struct kw_text timeout = kw_arena_copy(e->arena, argument);
    char *end;
    double seconds = strtod(timeout.data, &end);
    bool is_number = timeout.len > 0 && !isspace((unsigned char)timeout.data[0]) && end == timeout.data + timeout.len;
    if (!is_number || isnan(seconds)) return TEXT("-ERR timeout is not a float or out of range\r\n");
    if (seconds > 9e15) return TEXT("-ERR timeout is out of range\r\n");
    if (seconds < 0) return TEXT("-ERR timeout is negative\r\n");
    return TEXT("");
}

/* A blocking command does not block in a transaction or a script. Turns it into the plain one, or returns an error. */
static struct kw_text remove_timeout(struct kw_emulator *e) {
    size_t at = kw_text_contains(e->name, "mpop") ? 1 : e->argv.count - 1;
    struct kw_text error = check_timeout(e, e->argv.items[at]);
    if (error.len) return error;
    e->name = kw_text_from(e->name, 1);
    if (at == 1)
        e->argv = with_arguments(e, LIST(e->name), 2, e->argv.count);
    else
        e->argv = with_arguments(e, LIST(e->name), 1, at);
    return TEXT("");
}

/* ---- Streams */

struct stream_read {
    struct kw_text_list options; /* the command up to and including STREAMS, without BLOCK */
    struct kw_text group;
};

static struct kw_text stream_id(const struct kw_emulator *e, size_t index) {
    return e->argv.items[e->argv.count - e->key_count + index];
}

/* Returns true for the ID `>` with a condition, which cluster/stream_peek.h describes. */
static bool is_conditional(const struct kw_emulator *e, struct kw_text id) {
    return e->writes && kw_text_skip(&id, ">" KW_PEEK_CONDITION);
}

static struct kw_text read_after(struct kw_emulator *e, const struct stream_read *read, struct kw_text key,
                                 struct kw_text id) {
    return kw_emulator_send(e, kw_emulator_concat(e, read->options, LIST(key, id)), e->is_resp3 ? KW_CALL_RESP3 : 0);
}

static struct kw_text read_stream(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    struct kw_text id = stream_id(e, index);
    return read_after(e, data, key, is_conditional(e, id) ? TEXT(">") : id);
}

/* Checks a condition with a read that delivers nothing. That returns nil only if the condition does not hold. */
static struct kw_text check_condition(struct kw_emulator *e, const struct stream_read *read, struct kw_text key,
                                      struct kw_text id) {
    struct kw_text probe = kw_arena_join(e->arena, LIST(TEXT(KW_PEEK_MAX_ID), kw_text_from(id, 1)));
    struct kw_text reply = read_after(e, read, key, probe);
    return kw_text_equals(reply, TEXT("*-1\r\n")) ? CHANGED : reply;
}

/* Accepts MS and MS-SEQUENCE. */
static bool is_stream_id(struct kw_text id) {
    uint64_t part;
    if (!kw_text_read_number(&id, UINT64_MAX, &part)) return false;
    if (id.len == 0) return true;
    return kw_text_skip(&id, "-") && kw_text_to_number(id, UINT64_MAX, &part);
}

/* Returns the error that XREADGROUP would return for the stream, in which case that changes nothing. */
static struct kw_text check_stream(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    const struct stream_read *read = data;
    struct kw_text start = stream_id(e, index);
    if (is_conditional(e, start)) return check_condition(e, read, key, start);
    if (kw_text_is(start, ">"))
        start = TEXT("-");
    else if (!is_stream_id(start))
        return read_stream(e, key, index, data);
    struct kw_text pending =
        kw_emulator_send(e, LIST(TEXT("XPENDING"), key, read->group, start, TEXT("+"), TEXT("1")), 0);
    return kw_reply_is_error(pending) ? read_stream(e, key, index, data) : KW_OK_REPLY;
}

/* Returns the number of arguments of an option of XREAD or XREADGROUP, including its name. */
static size_t option_length(struct kw_text name) {
    if (kw_text_is(name, "group")) return 3;
    return kw_text_is(name, "noack") ? 1 : 2;
}

/* Any other option, such as MAXCOUNT, may limit the entire reply. cluster/catalog/planner.c has the same list. */
static bool applies_to_each_stream(struct kw_text name) {
    return kw_text_is(name, "count") || kw_text_is(name, "block") || kw_text_is(name, "group") ||
           kw_text_is(name, "noack") || kw_text_is(name, "claim");
}

/* Returns an error or an empty text. */
static struct kw_text parse_stream_read(struct kw_emulator *e, struct stream_read *read) {
    struct kw_builder options = {.arena = e->arena};
    size_t end = e->positions[0];
    long long timeout_ms;
    for (size_t at = 1, next; at < end; at = next) {
        struct kw_text word = e->argv.items[at], value = e->argv.items[at + 1];
        next = at + option_length(word);
        if (next > end) next = end;
        bool is_option = at + 1 < end; /* the last word is STREAMS */
        if (is_option && e->key_count > 1 && !applies_to_each_stream(word)) return KW_SYNTAX_ERROR;
        if (kw_text_is(word, "group")) read->group = value;
        if (!kw_text_is(word, "block"))
            kw_builder_append(&options, e->argv.items + at, (next - at) * sizeof(word));
        else if (!kw_text_to_integer(value, &timeout_ms))
            return TEXT("-ERR timeout is not an integer or out of range\r\n");
        else if (timeout_ms < 0)
            return TEXT("-ERR timeout is negative\r\n");
    }
    read->options = kw_emulator_concat(e, LIST(e->name), kw_builder_list(&options));
    return TEXT("");
}

/* XREAD and XREADGROUP. Nothing may be delivered if any stream has an error. */
static struct kw_text xread(struct kw_emulator *e) {
    struct stream_read read = {.group = TEXT("")};
    struct kw_text *replies = NULL, error = parse_stream_read(e, &read);
    if (!error.len && e->writes) error = kw_emulator_each(e, keys_of(e), false, check_stream, &read, NULL);
    if (kw_text_equals(error, CHANGED)) return kw_emulator_null_reply(e, true);
    if (!error.len) error = kw_emulator_each(e, keys_of(e), e->writes, read_stream, &read, &replies);
    if (error.len) return error;
    struct kw_builder streams = {.arena = e->arena}, header = {.arena = e->arena};
    long long count = 0;
    for (size_t i = 0; i < e->key_count; i++) {
        struct kw_reply_token head;
        if (!kw_reply_read_token(&replies[i], &head) || head.children != (e->is_resp3 ? 2 : 1)) continue;
        kw_builder_text(&streams, replies[i]);
        count++;
    }
    kw_builder_header(&header, e->is_resp3 ? '%' : '*', count);
    kw_builder_text(&header, kw_builder_contents(&streams));
    return count ? kw_builder_contents(&header) : kw_emulator_null_reply(e, true);
}

/* ---- Interface */

struct handler {
    const char *name;
    kw_emulator_fn *run;
    size_t min_keys; /* 0 for a command on the entire database */
    bool blocks;
};

static const struct handler handlers[] = {
    {"del", count_keys, 1, false},
    {"unlink", count_keys, 1, false},
    {"exists", count_keys, 1, false},
    {"touch", count_keys, 1, false},
    {"lmove", lmove, 2, false},
    {"rpoplpush", lmove, 2, false},
    {"blmove", lmove, 2, true},
    {"brpoplpush", lmove, 2, true},
    {"mget", mget, 1, false},
    {"mset", mset, 1, false},
    {"msetnx", mset, 1, false},
    {"msetex", mset, 1, false},
    {"smove", smove, 2, false},
    {"lmpop", pop_many, 1, false},
    {"zmpop", pop_many, 1, false},
    {"blmpop", pop_many, 1, true},
    {"bzmpop", pop_many, 1, true},
    {"blpop", pop_first, 1, true},
    {"brpop", pop_first, 1, true},
    {"bzpopmin", pop_first, 1, true},
    {"bzpopmax", pop_first, 1, true},
    {"xread", xread, 1, false},
    {"xreadgroup", xread, 1, false},
    {"rename", kw_emulator_transfer_rename, 2, false},
    {"renamenx", kw_emulator_transfer_rename, 2, false},
    {"copy", kw_emulator_transfer_copy, 2, false},
    {"zrangestore", kw_emulator_combine_store_range, 2, false},
    {"geosearchstore", kw_emulator_combine_store_range, 2, false},
    {"georadius", kw_emulator_combine_store_range, 2, false},
    {"georadiusbymember", kw_emulator_combine_store_range, 2, false},
    {"sort", kw_emulator_sort, 1, false},
    {"sort_ro", kw_emulator_sort, 1, false},
    {"keys", kw_emulator_database_keys, 0, false},
    {"scan", kw_emulator_database_scan, 0, false},
    {"dbsize", kw_emulator_database_dbsize, 0, false},
    {"randomkey", kw_emulator_database_randomkey, 0, false},
    {"flushdb", kw_emulator_flush, 0, false},
    {"flushall", kw_emulator_flush, 0, false},
};

static const struct handler *find_handler(struct kw_text name) {
    for (size_t i = 0; i < KW_ARRAY_LEN(handlers); i++) {
        if (handlers[i].name[0] == (name.data[0] | ' ') && kw_text_is(name, handlers[i].name)) return &handlers[i];
    }
    return NULL;
}

static bool sorts_by_other_keys(struct kw_text_list argv) {
    for (size_t i = 2; i + 1 < argv.count; i++)
        if (kw_text_is(argv.items[i], "by") || kw_text_is(argv.items[i], "get")) return true;
    return false;
}

bool kw_emulator_command_is_needed(struct kw_text_list argv, const struct kw_server_command *command) {
    if (command->first_key != 0 && !command->has_movable_keys) return false;
    const struct handler *found = find_handler(command->name);
    if (!found) return false;
    if (found->run == kw_emulator_sort) return sorts_by_other_keys(argv);
    return found->min_keys == 0;
}

/* The result is null-terminated. */
static struct kw_text to_lowercase(struct kw_arena *arena, struct kw_text text) {
    char *lower = kw_arena_alloc(arena, text.len + 1);
    for (size_t i = 0; i < text.len; i++) lower[i] = (char)tolower((unsigned char)text.data[i]);
    lower[text.len] = '\0';
    return (struct kw_text){lower, text.len};
}

static struct kw_text run_handler(struct kw_emulator *e) {
    const struct handler *found = find_handler(e->name);
    if (!found) return kw_emulator_combine_on_copies(e);
    if (e->key_count < found->min_keys) return KW_SYNTAX_ERROR;
    if (found->blocks) {
        struct kw_text error = remove_timeout(e);
        if (error.len) return error;
    }
    return found->run(e);
}

struct kw_text kw_emulator_command_run(struct kw_hop *h, struct kw_text_list argv, struct kw_step_keys keys,
                                       bool writes, bool is_top_level) {
    struct kw_arena *arena = &h->step->scratch;
    struct kw_emulator e = {.hop = h,
                            .arena = arena,
                            .name = to_lowercase(arena, argv.items[0]),
                            .argv = argv,
                            .keys = keys.names.items,
                            .positions = keys.positions,
                            .key_count = keys.names.count,
                            .writes = writes,
                            .is_top_level = is_top_level,
                            .is_resp3 = (is_top_level ? h->step->resp : h->resp) == 3};
    h->journal.is_emulating = true;
    struct kw_text reply = run_handler(&e);
    h->journal.is_emulating = false;
    return h->is_suspended ? KW_SUSPENDED : reply;
}
