/*
 * Saves the members that a command names or removes. Each inverse puts one member into its earlier state, so it does no
 * harm if the command has left that member alone. An option can therefore be saved as if it were a member.
 */
#include "module/txn/undo/undo_members.h"

#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "module/txn/step/command.h"

/* ---- Hashes */

/* The servers' defaults of 'hash-max-listpack-entries' and 'hash-max-listpack-value'. */
enum { MAX_COMPACT_FIELDS = 512, MAX_COMPACT_BYTES = 64 };

/* HSET removes a field's TTL, so this inverse must run after that one. */
static void save_field_ttl(struct kw_undo_call *call, struct kw_text field) {
    struct kw_undo *undo = call->undo;
    struct kw_text key = call->key->name;
    struct kw_text reply = kw_undo_log_read(undo, LIST(TEXT("HPEXPIRETIME"), key, TEXT("FIELDS"), TEXT("1"), field));
    struct kw_text_list times = kw_reply_elements(&undo->step->scratch, reply);
    if (times.count != 1) return;
    long long at_ms = kw_reply_head(times.items[0]).integer;
    if (at_ms == KW_NO_EXPIRY) return;
    /* In a field's last millisecond, Redis still returns its value, but reports it as missing here. */
    if (at_ms == KW_NO_KEY) at_ms = undo->step->server->now_ms();
    struct kw_text time = kw_undo_log_number(undo, at_ms);
    kw_undo_log_add(undo, LIST(TEXT("HPEXPIREAT"), key, time, TEXT("FIELDS"), TEXT("1"), field));
}

/*
 * A compact hash lists its fields in the order of their insertion, and applications rely on that. A script that moves
 * them to a list on another shard would start over with the first field at the end. Such a hash is therefore saved
 * whole before a call that removes a field, or has one that is too long for this encoding.
 */
static bool is_ordered(struct kw_undo_call *call) {
    if (call->info.length < 2 || call->info.length > MAX_COMPACT_FIELDS) return false;
    struct kw_text reply = kw_undo_log_read(call->undo, LIST(TEXT("OBJECT"), TEXT("ENCODING"), call->key->name));
    return kw_text_contains(reply, "listpack");
}

static bool has_long_argument(const struct kw_undo_call *call) {
    for (size_t at = 2; at < call->argv.count; at++)
        if (call->argv.items[at].len > MAX_COMPACT_BYTES) return true;
    return false;
}

static bool save_fields(struct kw_undo_call *call, size_t stride, bool may_remove) {
    struct kw_step *s = call->undo->step;
    struct kw_text key = call->key->name;
    if (has_long_argument(call) && is_ordered(call)) return false;
    for (size_t at = 2; at < call->argv.count; at += stride) {
        struct kw_text field = call->argv.items[at], value = s->server->get_field(&s->scratch, key, field);
        if (value.data && may_remove) {
            if (is_ordered(call)) return false;
            may_remove = false; /* one check is enough */
        }
        if (value.data && call->info.may_have_field_ttls) save_field_ttl(call, field);
        kw_undo_log_add(call->undo,
                        value.data ? LIST(TEXT("HSET"), key, field, value) : LIST(TEXT("HDEL"), key, field));
    }
    return true;
}

/* HSET key field value ..., and the commands with one such pair. */
bool kw_undo_members_save_field_pairs(struct kw_undo_call *call) {
    return save_fields(call, 2, false);
}

/* Any argument may be a field. */
bool kw_undo_members_save_fields(struct kw_undo_call *call) {
    return save_fields(call, 1, false);
}

/* HDEL and HGETDEL */
bool kw_undo_members_save_removed_fields(struct kw_undo_call *call) {
    return save_fields(call, 1, true);
}

/* ---- Sets */

static void save_member(struct kw_undo_call *call, struct kw_text member) {
    struct kw_text key = call->key->name;
    bool exists = kw_reply_head(kw_undo_log_read(call->undo, LIST(TEXT("SISMEMBER"), key, member))).integer == 1;
    kw_undo_log_add(call->undo, LIST(exists ? TEXT("SADD") : TEXT("SREM"), key, member));
}

/* SMOVE source destination member */
bool kw_undo_members_save_moved(struct kw_undo_call *call) {
    save_member(call, call->argv.items[3]);
    return true;
}

/* SADD and SREM. With one member, the reply shows what has changed. */
struct kw_text kw_undo_members_run_set_change(struct kw_undo_call *call, unsigned flags) {
    bool has_one_member = call->argv.count == 3;
    for (size_t at = 2; at < call->argv.count && !has_one_member; at++) save_member(call, call->argv.items[at]);
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags);
    if (has_one_member && kw_text_equals(reply, TEXT(":1\r\n"))) {
        struct kw_text inverse = kw_undo_log_name_letter(call, 1) == 'a' ? TEXT("SREM") : TEXT("SADD");
        kw_undo_log_add(call->undo, LIST(inverse, call->key->name, call->argv.items[2]));
    }
    return reply;
}

struct kw_text kw_undo_members_run_set_pop(struct kw_undo_call *call, unsigned flags) {
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags), rest = reply;
    for (struct kw_reply_token token; kw_reply_read_token(&rest, &token);)
        if (token.type == '$') kw_undo_log_add(call->undo, LIST(TEXT("SADD"), call->key->name, token.text));
    return reply;
}

/* ---- Sorted sets */

/* Takes the key, the bytes of a double, and the member. Formatting a score is slow, and most logs never run. */
static void restore_score(struct kw_undo *undo, struct kw_text_list args) {
    double score;
    char text[32];
    KW_MODULE_ASSERT(args.items[1].len == sizeof(score));
    memcpy(&score, args.items[1].data, sizeof(score));
    size_t length = (size_t)snprintf(text, sizeof(text), "%.17g", score);
    kw_undo_log_write(undo, LIST(TEXT("ZADD"), args.items[0], {text, length}, args.items[2]));
}

static void add_score(struct kw_undo_call *call, struct kw_text member, double score) {
    struct kw_text bytes = {(const char *)&score, sizeof(score)};
    kw_undo_log_add_function(call->undo, restore_score, LIST(call->key->name, bytes, member));
}

static void save_score(struct kw_undo_call *call, struct kw_text member) {
    struct kw_text key = call->key->name;
    double score;
    if (call->undo->step->server->get_score(key, member, &score))
        add_score(call, member, score);
    else
        kw_undo_log_add(call->undo, LIST(TEXT("ZREM"), key, member));
}

/* The command ends with groups of this many arguments, of which the last is a member. */
static bool save_last_of_groups(struct kw_undo_call *call, size_t size) {
    for (size_t end = call->argv.count; end >= 2 + size; end -= size) save_score(call, call->argv.items[end - 1]);
    return true;
}

/* ZREM */
bool kw_undo_members_save_scores(struct kw_undo_call *call) {
    return save_last_of_groups(call, 1);
}

/* ZADD and ZINCRBY */
bool kw_undo_members_save_score_pairs(struct kw_undo_call *call) {
    return save_last_of_groups(call, 2);
}

/* GEOADD */
bool kw_undo_members_save_positions(struct kw_undo_call *call) {
    return save_last_of_groups(call, 3);
}

/* Saves the members that a read returns. If their range is invalid, the client's command fails too. */
static bool save_range(struct kw_undo_call *call, struct kw_text_list read) {
    struct kw_text_list members = kw_undo_log_read_strings(call->undo, read);
    if (members.count > KW_UNDO_MAX_RANGE) return false;
    for (size_t i = 0; i < members.count; i++) save_score(call, members.items[i]);
    return true;
}

static bool save_bounded_range(struct kw_undo_call *call, struct kw_text command) {
    const struct kw_text *args = call->argv.items;
    if (call->info.length <= KW_UNDO_MAX_RANGE) return save_range(call, LIST(command, args[1], args[2], args[3]));
    struct kw_text limit = kw_undo_log_number(call->undo, KW_UNDO_MAX_RANGE + 1);
    return save_range(call, LIST(command, args[1], args[2], args[3], TEXT("LIMIT"), TEXT("0"), limit));
}

/* Parses a bound of a range of scores, and ignores whether it is exclusive. */
static bool parse_bound(struct kw_undo_call *call, struct kw_text text, double *bound) {
    long long integer;
    (void)kw_text_skip(&text, "(");
    if (kw_text_to_integer(text, &integer)) {
        *bound = (double)integer;
        return true;
    }
    char *end;
    text = kw_arena_copy(&call->undo->step->scratch, text);
    *bound = strtod(text.data, &end);
    return text.len > 0 && end == text.data + text.len && !isnan(*bound);
}

struct score_range {
    struct kw_undo_call *call;
    size_t count;
};

static bool save_visited(void *data, struct kw_text member, double score) {
    struct score_range *range = data;
    add_score(range->call, member, score);
    return ++range->count <= KW_UNDO_MAX_RANGE;
}

/* ZREMRANGEBYSCORE key min max. Rate limiters call it every time, so it avoids the cost of a command. */
bool kw_undo_members_save_score_range(struct kw_undo_call *call) {
    double min, max;
    if (!parse_bound(call, call->argv.items[2], &min) || !parse_bound(call, call->argv.items[3], &max))
        return save_bounded_range(call, TEXT("ZRANGEBYSCORE"));
    struct score_range range = {.call = call};
    call->undo->step->server->visit_scores(call->key->name, min, max, save_visited, &range);
    return range.count <= KW_UNDO_MAX_RANGE || save_bounded_range(call, TEXT("ZRANGEBYSCORE"));
}

static struct kw_text score_at(struct kw_undo_call *call, struct kw_text rank) {
    struct kw_text_list pair =
        kw_undo_log_read_strings(call->undo, LIST(TEXT("ZRANGE"), call->key->name, rank, rank, TEXT("WITHSCORES")));
    return pair.count == 2 ? pair.items[1] : rank;
}

/* ZREMRANGEBYLEX key min max. Unless all scores are equal, it can remove other members than a read returns. */
bool kw_undo_members_save_lex_range(struct kw_undo_call *call) {
    if (!kw_text_equals(score_at(call, TEXT("0")), score_at(call, TEXT("-1")))) return false;
    return save_bounded_range(call, TEXT("ZRANGEBYLEX"));
}

/* ZREMRANGEBYRANK key first last */
bool kw_undo_members_save_rank_range(struct kw_undo_call *call) {
    const struct kw_text *args = call->argv.items;
    struct kw_undo_range range;
    if (!kw_undo_log_parse_range(args + 2, call->info.length, &range) || range.count > KW_UNDO_MAX_RANGE) return false;
    return range.count == 0 || save_range(call, LIST(TEXT("ZRANGE"), args[1], args[2], args[3]));
}

static bool save_end(struct kw_undo_call *call, bool is_min, struct kw_text count_text) {
    long long count;
    if (!kw_text_to_integer(count_text, &count) || count <= 0) return true; /* it removes nothing */
    if (count > KW_UNDO_MAX_RANGE && call->info.length > KW_UNDO_MAX_RANGE) return false;
    struct kw_text last = kw_undo_log_number(call->undo, count - 1);
    return save_range(call, LIST(is_min ? TEXT("ZRANGE") : TEXT("ZREVRANGE"), call->key->name, TEXT("0"), last));
}

/* ZPOPMIN|ZPOPMAX key [count], and BZPOPMIN|BZPOPMAX key ... timeout */
bool kw_undo_members_save_pop(struct kw_undo_call *call) {
    bool is_min = kw_undo_log_name_letter(call, call->argv.items[0].len - 1) == 'n';
    bool has_count = kw_undo_log_name_letter(call, 0) == 'z' && call->argv.count > 2;
    return save_end(call, is_min, has_count ? call->argv.items[2] : TEXT("1"));
}

/* ZMPOP and BZMPOP, which end with MIN|MAX [COUNT count] */
bool kw_undo_members_save_multi_pop(struct kw_undo_call *call) {
    struct kw_text_list options = kw_undo_log_multi_pop_options(call);
    if (options.count != 1 && options.count != 3) return false;
    return save_end(call, kw_text_is(options.items[0], "min"), options.count == 3 ? options.items[2] : TEXT("1"));
}
