/*
 * Takes a sample of the smallest input, and looks its members up in the others. Each further sample is eight times as
 * large, so the work follows what one server would have read. A sample can only prove that the limit is reached.
 */
#include "module/txn/emulator/sample.h"

enum { MIN_SAMPLE = 32, MAX_SAMPLE = 1 << 16, GROWTH = 8 };
enum { MAX_SHARE = 4 }; /* a sample has at most a quarter of the input, so that all of them cost less than its copy */

long long kw_emulator_sample_limit(const struct kw_emulator *e) {
    if (!kw_text_is(e->name, "sintercard") && !kw_text_is(e->name, "zintercard")) return 0;
    size_t option = 2 + e->key_count;
    long long limit;
    if (e->argv.count != option + 2 || !kw_text_is(e->argv.items[option], "limit")) return 0;
    return kw_text_to_integer(e->argv.items[option + 1], &limit) && limit > 0 ? limit : 0;
}

/* A set's commands return WRONGTYPE for every other type, as the client's command would. */
static bool is_sorted(struct kw_emulator *e, struct kw_text key) {
    return e->name.data[0] == 'z' &&
           kw_text_is(kw_reply_string(kw_emulator_query_node(e, LIST(TEXT("TYPE"), key))), "zset");
}

static struct kw_text take_sample(struct kw_emulator *e, struct kw_text key, size_t index, const void *count) {
    (void)index;
    struct kw_text command = is_sorted(e, key) ? TEXT("ZRANDMEMBER") : TEXT("SRANDMEMBER");
    return kw_emulator_send(e, LIST(command, key, kw_arena_integer(e->arena, *(const long long *)count)), 0);
}

static struct kw_text look_up(struct kw_emulator *e, struct kw_text key, size_t index, const void *members) {
    (void)index;
    struct kw_text_list head = LIST(is_sorted(e, key) ? TEXT("ZMSCORE") : TEXT("SMISMEMBER"), key);
    return kw_emulator_send(e, kw_emulator_concat(e, head, *(const struct kw_text_list *)members), 0);
}

/* Counts the members that each reply has found. */
static long long count_common(struct kw_emulator *e, struct kw_text_list replies, size_t member_count) {
    size_t *finds = kw_arena_alloc(e->arena, member_count * sizeof(*finds));
    for (size_t at = 0; at < member_count; at++) finds[at] = 0;
    long long common = 0;
    for (size_t i = 0; i < replies.count; i++) {
        struct kw_text_list results = kw_reply_elements(e->arena, replies.items[i]);
        for (size_t at = 0; at < results.count && at < member_count; at++) {
            struct kw_reply_token result = kw_reply_head(results.items[at]);
            bool is_found = result.type == '$' || (result.type == ':' && result.integer > 0);
            if (is_found && ++finds[at] == replies.count) common++;
        }
    }
    return common;
}

struct kw_text kw_emulator_sample_reach_limit(struct kw_emulator *e, size_t smallest, long long length) {
    long long limit = kw_emulator_sample_limit(e);
    if (limit > MAX_SAMPLE) return TEXT("");
    struct kw_text_list others =
        kw_emulator_concat(e, (struct kw_text_list){e->keys, smallest},
                           (struct kw_text_list){e->keys + smallest + 1, e->key_count - smallest - 1});

    for (long long count = MIN_SAMPLE + 2 * limit; count <= MAX_SAMPLE && count <= length / MAX_SHARE;
         count *= GROWTH) {
        struct kw_text *sample, *replies;
        struct kw_text error =
            kw_emulator_each(e, (struct kw_text_list){e->keys + smallest, 1}, false, take_sample, &count, &sample);
        if (error.len) return error;
        struct kw_text_list members = kw_reply_strings(e->arena, sample[0]);
        if (members.count == 0) break;
        error = kw_emulator_each(e, others, false, look_up, &members, &replies);
        if (error.len) return error;
        if (count_common(e, (struct kw_text_list){replies, others.count}, members.count) >= limit)
            return kw_emulator_integer_reply(e, limit);
    }
    return TEXT("");
}
