/*
 * Sets, hashes and sorted sets. A copy has every element that the cursor has passed, with its current value. It
 * can have others, which a command has removed without naming them. The check of its length reveals those.
 */
#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "module/parts/internal.h"

/* Adds the steps that write elements. Each is followed by its value, except in a set. */
typedef void write_fn(struct kw_part *part, struct kw_part_value *value, struct kw_text_list elements);

static bool scan(struct kw_part *part, struct kw_part_value *value, struct kw_text command, write_fn *write) {
    char cursor[24];
    if (value->has_ended) return true;
    struct kw_text position = {cursor, (size_t)snprintf(cursor, sizeof(cursor), "%" PRIu64, value->cursor.position)};
    struct kw_text count = kw_part_number(part, (long long)kw_part_value_chunk(value));
    struct kw_text_list page = kw_part_elements(part, LIST(command, value->name, position, TEXT("COUNT"), count));
    struct kw_text_list elements = kw_reply_strings(part->arena, kw_text_list_at(page, 1));
    (void)kw_text_to_number(kw_reply_string(kw_text_list_at(page, 0)), UINT64_MAX, &value->cursor.position);
    kw_part_charge(part, value, elements.count / (value->type == &kw_part_set_type ? 1 : 2),
                   kw_text_list_at(page, 1).len);
    write(part, value, elements);
    return value->cursor.position == 0;
}

/* Returns the distinct arguments of the commands, any of which may be an element, and adds them to `named`. */
static struct kw_text_list named_elements(struct kw_part *part, const struct kw_part_changes *changes,
                                          struct kw_arena_map *named) {
    struct kw_builder names = {.arena = part->arena};
    for (size_t i = 0; i < changes->command_count; i++) {
        struct kw_text_list command = changes->commands[i];
        for (size_t at = 2, known = named->count; at < command.count; at++, known = named->count) {
            (void)kw_arena_map_put(named, part->arena, command.items[at], sizeof(struct kw_text));
            if (named->count > known) kw_builder_push(&names, command.items[at]);
        }
    }
    return kw_builder_list(&names);
}

static void reread(struct kw_part *part, struct kw_part_value *value, struct kw_text_list names, struct kw_text lookup,
                   struct kw_text remove, write_fn *write) {
    if (names.count == 0) return;
    struct kw_builder present = {.arena = part->arena}, missing = {.arena = part->arena};
    struct kw_text_list replies = kw_part_elements(part, kw_part_join(part, LIST(lookup, value->name), names));
    for (size_t i = 0; i < names.count; i++) {
        struct kw_reply_token found = kw_reply_head(kw_text_list_at(replies, i));
        kw_builder_push(found.type == '$' || found.integer > 0 ? &present : &missing, names.items[i]);
        if (found.type == '$') kw_builder_push(&present, found.text);
    }
    write(part, value, kw_builder_list(&present));
    kw_part_add_all(part, remove, kw_builder_list(&missing));
}

/* ---- Sets */

static void write_members(struct kw_part *part, struct kw_part_value *value KW_UNUSED, struct kw_text_list members) {
    kw_part_add_all(part, TEXT("SADD"), members);
}

static bool read_set(struct kw_part *part, struct kw_part_value *value) {
    return scan(part, value, TEXT("SSCAN"), write_members);
}

static bool follow_set(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    reread(part, value, named_elements(part, changes, &(struct kw_arena_map){0}), TEXT("SMISMEMBER"), TEXT("SREM"),
           write_members);
    return true;
}

const struct kw_part_value_type kw_part_set_type = {"set", "SCARD",  "sadd srem ", true,
                                                    true,  read_set, follow_set,   NULL};

/* ---- Hashes */

static void write_fields(struct kw_part *part, struct kw_part_value *value, struct kw_text_list pairs) {
    struct kw_builder names = {.arena = part->arena};
    kw_part_add_all(part, TEXT("HSET"), pairs);
    struct kw_text_list commands = kw_part_elements(part, LIST(TEXT("COMMAND"), TEXT("INFO"), TEXT("HPEXPIRETIME")));
    if (pairs.count == 0 || kw_reply_head(kw_text_list_at(commands, 0)).type == '_') return;
    for (size_t i = 0; i < pairs.count; i += 2) kw_builder_push(&names, pairs.items[i]);
    struct kw_text_list fields = kw_builder_list(&names);
    struct kw_text_list query =
        LIST(TEXT("HPEXPIRETIME"), value->name, TEXT("FIELDS"), kw_part_number(part, (long long)fields.count));
    struct kw_text_list times = kw_part_elements(part, kw_part_join(part, query, fields));
    for (size_t i = 0; i < fields.count; i++) {
        long long at_ms = kw_reply_head(kw_text_list_at(times, i)).integer;
        if (at_ms == -1) continue;
        value->has_expiring_fields = true;
        kw_part_add(part, LIST(TEXT("HPEXPIREAT"), kw_part_number(part, at_ms > 0 ? at_ms : 1), TEXT("FIELDS"),
                               TEXT("1"), fields.items[i]));
    }
}

static bool read_hash(struct kw_part *part, struct kw_part_value *value) {
    return scan(part, value, TEXT("HSCAN"), write_fields);
}

static bool follow_hash(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    reread(part, value, named_elements(part, changes, &(struct kw_arena_map){0}), TEXT("HMGET"), TEXT("HDEL"),
           write_fields);
    return true;
}

#define HASH_EVENTS "hset hdel hincrby hincrbyfloat hexpire hexpired hpersist "
const struct kw_part_value_type kw_part_hash_type = {"hash", "HLEN",    HASH_EVENTS, true,
                                                     false,  read_hash, follow_hash, NULL};

/* ---- Sorted sets. They are read from the highest score down, which is the cheapest order in which to insert them. */

static void write_scores(struct kw_part *part, struct kw_part_value *value KW_UNUSED, struct kw_text_list pairs) {
    if (pairs.count < 2) return;
    kw_builder_header(&part->steps, '*', (long long)(pairs.count | 1));
    kw_builder_bulk(&part->steps, TEXT("ZADD"));
    for (size_t i = 0; i < pairs.count / 2 * 2; i++) kw_builder_bulk(&part->steps, pairs.items[i ^ 1]);
}

static struct kw_text read_ranks(struct kw_part *part, const struct kw_part_value *value, bool from_top, uint64_t first,
                                 uint64_t count) {
    return kw_part_call(part, LIST(from_top ? TEXT("ZREVRANGE") : TEXT("ZRANGE"), value->name,
                                   kw_part_number(part, (long long)first),
                                   kw_part_number(part, (long long)(first + count - 1)), TEXT("WITHSCORES")));
}

static double score_of(struct kw_part *part, struct kw_text text) {
    return strtod(kw_arena_copy(part->arena, text).data, NULL);
}

/*
 * Returns a text that parses to exactly this score, several times faster than printf(). From 2^-8 up, a double's
 * fraction fits in 60 bits. Cutting it off after 18 significant digits errs by less than half the gap between doubles.
 */
static struct kw_text format_score(struct kw_part *part, double score) {
    enum { SIZE = 48, POINT_AT = 24, FRACTION_BITS = 60, DIGITS = 18 };
    char *text = kw_arena_alloc(part->arena, SIZE), *end = text + POINT_AT;
    double magnitude = fabs(score);
    if ((magnitude > 0 && magnitude < 0x1p-8) || magnitude >= 0x1p63)
        return (struct kw_text){text, (size_t)snprintf(text, SIZE, "%.17g", score)};
    long long whole = (long long)magnitude;
    uint64_t fraction = (uint64_t)((magnitude - (double)whole) * 0x1p60);
    char *start = kw_text_format_integer(end, whole);
    long digits = whole ? end - start : 0;
    if (signbit(score)) *--start = '-';
    if (fraction) *end++ = '.';
    while (fraction && digits < DIGITS) {
        uint64_t digit = fraction * 10 >> FRACTION_BITS;
        fraction = fraction * 10 - (digit << FRACTION_BITS);
        *end++ = (char)('0' + digit);
        if (digits || digit) digits++;
    }
    return (struct kw_text){start, (size_t)(end - start)};
}

/* Returns the members at the cursor, each followed by its score. */
static struct kw_text_list read_pairs(struct kw_part *part, const struct kw_part_value *value) {
    uint64_t first = value->cursor.position, count = kw_part_value_chunk(value);
    if (part->read_scores) {
        struct kw_text_list query = LIST(TEXT("ZREVRANGE"), value->name, kw_part_number(part, (long long)first),
                                         kw_part_number(part, (long long)(first + count - 1)));
        struct kw_text_list members = kw_reply_strings(part->arena, kw_part_call(part, query));
        double *scores = kw_arena_alloc(part->arena, members.count * sizeof(*scores));
        if (part->read_scores(value->name, members, scores)) {
            struct kw_text *pairs = kw_arena_alloc(part->arena, 2 * members.count * sizeof(*pairs));
            for (size_t i = 0; i < members.count; i++) {
                pairs[2 * i] = members.items[i];
                pairs[2 * i + 1] = format_score(part, scores[i]);
            }
            return (struct kw_text_list){pairs, 2 * members.count};
        }
    }
    return kw_reply_strings(part->arena, read_ranks(part, value, true, first, count));
}

static bool read_zset(struct kw_part *part, struct kw_part_value *value) {
    if (value->has_ended) return true;
    struct kw_text_list pairs = read_pairs(part, value);
    size_t before = part->steps.len;
    write_scores(part, value, pairs);
    kw_part_charge(part, value, pairs.count / 2, part->steps.len - before);
    if (pairs.count < 2) return true;
    value->last_member.arena = &value->arena;
    value->last_member.len = 0;
    kw_builder_text(&value->last_member, pairs.items[pairs.count - 2]);
    value->last_score = score_of(part, pairs.items[pairs.count - 1]);
    value->cursor.position += pairs.count / 2;
    return value->cursor.position >= (uint64_t)value->length;
}

/* Finds the rank that now follows the last member that was read. That member may have moved, or may be gone. */
static void find_position(struct kw_part *part, struct kw_part_value *value) {
    struct kw_text last = kw_builder_contents(&value->last_member);
    long long length = kw_part_integer(part, LIST(TEXT("ZCARD"), value->name)), low = 0;
    for (long long high = length; low < high;) {
        long long middle = (low + high) / 2;
        struct kw_text_list pair = kw_reply_strings(part->arena, read_ranks(part, value, true, (uint64_t)middle, 1));
        struct kw_text member = kw_text_list_at(pair, 0);
        double score = score_of(part, kw_text_list_at(pair, 1));
        int order = (score > value->last_score) - (score < value->last_score);
        if (!order) order = memcmp(member.data, last.data, member.len < last.len ? member.len : last.len);
        if (order < 0 || (order == 0 && member.len < last.len))
            high = middle;
        else
            low = middle + 1;
    }
    value->free_elements = (length - low) - (value->length - (long long)value->cursor.position);
    value->cursor.position = (uint64_t)low;
}

/* Whatever was removed from an end came before the first member there that has not changed. */
static void trim_end(struct kw_part *part, const struct kw_part_value *value, const struct kw_arena_map *named,
                     bool is_top) {
    for (uint64_t count = 1;; count *= 2) {
        struct kw_text_list pairs = kw_reply_strings(part->arena, read_ranks(part, value, is_top, count - 1, count));
        if (pairs.count == 0) break;
        for (size_t i = 0; i + 1 < pairs.count; i += 2) {
            if (kw_arena_map_get(named, pairs.items[i])) continue;
            kw_part_add(part,
                        LIST(is_top ? TEXT("trim-above") : TEXT("trim-below"), pairs.items[i + 1], pairs.items[i]));
            return;
        }
    }
    kw_part_add(part, LIST(TEXT("UNLINK")));
}

/* A member that is still to be read is left out. Otherwise, every later insertion would have to search past it. */
static void write_changed_scores(struct kw_part *part, struct kw_part_value *value, struct kw_text_list pairs) {
    struct kw_builder passed = {.arena = part->arena}, unread = {.arena = part->arena};
    for (size_t i = 0; i + 1 < pairs.count; i += 2) {
        if (!value->has_ended && score_of(part, pairs.items[i + 1]) < value->last_score) {
            kw_builder_push(&unread, pairs.items[i]);
        } else {
            kw_builder_push(&passed, pairs.items[i]);
            kw_builder_push(&passed, pairs.items[i + 1]);
        }
    }
    write_scores(part, value, kw_builder_list(&passed));
    kw_part_add_all(part, TEXT("ZREM"), kw_builder_list(&unread));
}

static bool follow_zset(struct kw_part *part, struct kw_part_value *value, const struct kw_part_changes *changes) {
    struct kw_arena_map named = {0};
    struct kw_text_list names = named_elements(part, changes, &named);
    if (kw_part_changes_have(changes, "zpop") || kw_part_changes_have(changes, "zremrange")) {
        trim_end(part, value, &named, false);
        trim_end(part, value, &named, true);
    }
    reread(part, value, names, TEXT("ZMSCORE"), TEXT("ZREM"), write_changed_scores);
    if (!value->has_ended) find_position(part, value);
    return true;
}

#define ZSET_EVENTS "zadd zincr zrem zpopmin zpopmax zremrangebyrank zremrangebyscore zremrangebylex "
const struct kw_part_value_type kw_part_zset_type = {"zset", "ZCARD",   ZSET_EVENTS, false,
                                                     false,  read_zset, follow_zset, NULL};
