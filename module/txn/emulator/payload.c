/* A small value travels in the journal. A large one is copied in parts, between two hops (large_value.c). */
#include "module/txn/emulator/payload.h"

#include "module/txn/emulator/large_value.h"
#include "module/txn/locks/step_lock.h"

enum { SMALL_BYTES = 16 << 10 }; /* the limit for a whole value, once a hop has copied a large one's worth */

struct kw_text_list kw_emulator_payload_parse_large(struct kw_emulator *e, struct kw_text payload) {
    struct kw_text_list fields = kw_reply_strings(e->arena, payload);
    return fields.count == 3 ? fields : (struct kw_text_list){0};
}

bool kw_emulator_payload_can_use_parts(const struct kw_emulator *e) {
    return kw_hop_can_continue_later(e->hop) && !e->hop->step->flags.read_only;
}

/* Returns the payload of a large value. A temporary key must outlast this hop, which then can no longer give up. */
static struct kw_text describe_large(struct kw_emulator *e, struct kw_text key, struct kw_text size) {
    struct kw_hop *h = e->hop;
    if (!kw_hop_leave_undo(h)) return KW_SUSPENDED;
    struct kw_text token =
        kw_arena_join(e->arena, LIST(h->number, TEXT("."), kw_arena_integer(e->arena, (long long)h->finished),
                                     TEXT("."), kw_arena_integer(e->arena, (long long)h->journal.position)));
    h->large.is_needed = true;
    if (!kw_key_is_internal(key)) return kw_emulator_array_reply(e, LIST(key, token, size));
    if (h->kind != KW_HOP_LATER && !kw_hop_key_prepare_write(h, (struct kw_text_list){0})) return KW_SUSPENDED;
    struct kw_text kept =
        kw_large_value_name(h->step, kw_key_slot(key), kw_arena_join(e->arena, LIST(token, TEXT(".result"))));
    struct kw_text reply = kw_emulator_send(e, LIST(TEXT("RENAME"), key, kept), 0);
    kw_step_lock_set(h->step, kept, TEXT(""));
    return kw_reply_is_error(reply) ? reply : kw_emulator_array_reply(e, LIST(kept, token, size));
}

/* Parts need locks, so a command that only reads avoids them up to 'cross-slot-max-bytes'. */
static bool needs_parts(const struct kw_emulator *e, long long size) {
    long long limit = 0;
    (void)kw_text_to_integer(e->hop->max_bytes, &limit);
    if (size > limit) return true;
    long long write_limit = e->hop->large.dumped_bytes > KW_LARGE_VALUE_BYTES ? SMALL_BYTES : KW_LARGE_VALUE_BYTES;
    return e->writes && size > write_limit;
}

/* Returns the status that makes the proxy run the command again with locks, or NULL if it could take none either. */
static const char *status_for_locks(const struct kw_hop *h) {
    if (h->kind != KW_HOP_WATCHED) return h->step->flags.read_only ? "RESTART" : NULL;
    return h->step->flags.can_lock || h->step->flags.read_only ? "WRITE" : NULL;
}

/* `command` reads a value that is not large. */
static struct kw_text read_payload(struct kw_emulator *e, struct kw_text key, struct kw_text command) {
    struct kw_hop *h = e->hop;
    struct kw_part part = kw_large_value_part(h->step, KW_CALL_READ);
    long long size = kw_part_value_size(&part, key, KW_LARGE_VALUE_BYTES);
    bool is_large = needs_parts(e, size) && kw_part_value_type_of(&part, key);
    if (is_large) {
        if (kw_emulator_payload_can_use_parts(e)) return describe_large(e, key, kw_arena_integer(e->arena, size));
        const char *status = status_for_locks(h);
        if (status) {
            kw_hop_refuse(h, status);
            return KW_SUSPENDED;
        }
    }
    h->large.dumped_bytes += size;
    if (!is_large || e->writes) return kw_emulator_send(e, LIST(command, key), 0);
    return kw_reply_error_about(
        e->arena, TEXT("-CROSSSLOT The size of '"), key,
        TEXT("' exceeds 'cross-slot-max-bytes', and copying it in parts needs cross-slot locks, which are "
             "unavailable. Run `keyway-cli doctor`, or give the keys a common hash tag.\r\n"));
}

struct kw_text kw_emulator_payload_dump(struct kw_emulator *e, struct kw_text key) {
    return read_payload(e, key, TEXT("DUMP"));
}

/* DUMP compresses a string and adds a checksum, which takes far longer than BITOP itself. */
struct kw_text kw_emulator_payload_read_input(struct kw_emulator *e, struct kw_text key) {
    const struct kw_step *s = e->hop->step;
    bool is_string = s->flags.is_current && s->server->inspect(key).type == KW_TYPE_STRING;
    return read_payload(e, key, is_string ? TEXT("MGET") : TEXT("DUMP"));
}

static struct kw_text do_nothing(struct kw_emulator *e, struct kw_text key, size_t index, const void *data) {
    (void)e, (void)key, (void)index, (void)data;
    return KW_OK_REPLY;
}

/*
 * Before a long copy, a hop uses each key of this and the next commands, which lets clients read it. Returns any error.
 */
static struct kw_text visit_keys(struct kw_emulator *e) {
    struct kw_text upcoming;
    if (e->has_visited_keys) return TEXT("");
    e->has_visited_keys = true;
    if (kw_journal_call_start(e->hop, &(struct kw_journal_call){.name = e->name}, &upcoming))
        upcoming = kw_journal_record(e->hop, kw_emulator_array_reply(e, kw_hop_key_declare_upcoming(e->hop)));
    struct kw_text_list keys =
        kw_emulator_concat(e, (struct kw_text_list){e->keys, e->key_count}, kw_reply_strings(e->arena, upcoming));
    return kw_emulator_each(e, keys, false, do_nothing, NULL, NULL);
}

struct kw_text kw_emulator_payload_deliver(struct kw_emulator *e, struct kw_text payload,
                                           const struct kw_text *neighbor) {
    struct kw_text_list large = kw_emulator_payload_parse_large(e, payload);
    if (!large.count) return payload;
    e->hop->large.is_needed = true;
    struct kw_text reply = visit_keys(e);
    if (!reply.len && kw_emulator_start_on(e, neighbor, false, &reply)) {
        struct kw_text copy = kw_large_value_name(e->hop->step, kw_key_slot(*neighbor), large.items[1]);
        long long bytes = 0;
        (void)kw_text_to_integer(large.items[2], &bytes);
        reply = kw_large_value_await(e->hop, large.items[0], bytes, copy, *neighbor);
        if (!e->hop->is_suspended) (void)kw_journal_record(e->hop, reply);
    }
    return kw_reply_is_error(reply) ? reply : payload;
}
