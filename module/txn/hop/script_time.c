/* The digest of a script's calls, which is FNV-1a with 64 bits, and the format of the reply to TIME. */
#include "module/txn/hop/script_time.h"

#include "base/hash.h"
#include "module/lib/builder.h"
#include "module/lib/reply.h"

enum { US_PER_SECOND = 1000 * 1000 };

static void add_text(struct kw_script_time *time, struct kw_text text) {
    time->digest = kw_fnv1a64_bytes(kw_fnv1a64_step(time->digest, text.len), text.data, text.len);
}

void kw_script_time_note_call(struct kw_script_time *time, struct kw_text name, struct kw_text_list args) {
    if (time->state == KW_TIME_FIXED) return;
    if (!time->digest) {
        if (kw_text_is(name, "time")) time->digest = KW_FNV1A64_INIT;
        return;
    }
    add_text(time, name);
    if (kw_text_is(name, "echo")) return; /* math.random passes a new number in each run, and gets the first one */
    for (size_t i = 0; i < args.count; i++) add_text(time, args.items[i]);
}

long long kw_script_time_parse(struct kw_arena *arena, struct kw_text reply) {
    struct kw_text_list parts = kw_reply_strings(arena, reply);
    uint64_t seconds, microseconds;
    if (parts.count != 2 || !kw_text_to_number(parts.items[0], UINT32_MAX, &seconds) ||
        !kw_text_to_number(parts.items[1], US_PER_SECOND, &microseconds))
        return 0;
    return (long long)seconds * US_PER_SECOND + (long long)microseconds;
}

struct kw_text kw_script_time_at_least(struct kw_arena *arena, struct kw_text reply, long long min_us) {
    long long time_us = kw_script_time_parse(arena, reply);
    if (time_us == 0 || time_us >= min_us) return reply;
    struct kw_builder later = {.arena = arena};
    kw_builder_header(&later, '*', 2);
    kw_builder_bulk(&later, kw_arena_integer(arena, min_us / US_PER_SECOND));
    kw_builder_bulk(&later, kw_arena_integer(arena, min_us % US_PER_SECOND));
    return kw_builder_contents(&later);
}
