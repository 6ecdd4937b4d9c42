/*
 * On the source (lua/scripts/migration/send_part.lua):
 *
 *   KW.PARTS START target slot large-bytes [name copy ...]   Without keys, it ends the session.
 *   KW.PARTS SEND target slot mode ack bytes reads-ahead     Returns what the script returns.
 *   KW.PARTS DIVIDES name                                    Returns 1 if the key can be copied in parts.
 *   KW.PARTS KEYS                                            Returns the names of the keys and of their copies.
 *
 * On the target, where the hash keyway:{TAG}copies has a field for each copy:
 *
 *   KW.PARTS APPLY source slot mode id                       Returns the acknowledgment, and its microseconds.
 *   KW.PARTS DISCARD source slot [slot ...]                  Deletes the copies.
 */
#include "module/mover/slot_copies.h"

#include "module/lib/slots.h"
#include "module/mover/followed_keys.h"
#include "module/mover/foreign_keys.h"
#include "module/server/arguments.h"
#include "module/server/clock.h"

enum { VERB = 1, PEER, SLOT, MODE, ACK, BYTES, READS_AHEAD }; /* the positions of the arguments */

static struct {
    kw_follower follower;
    char target[RM_NODE_ID_LENGTH];
    int slot;
    const char *status; /* of the current round */
    kw_follow_mode mode;
    long long copied_bytes;
} sending;

static struct {
    int slot;
    bool is_foreign;
} applying;

/* ---- On the source */

static int start(rm_context *context, kw_list args, int slot) {
    enum { LARGE_BYTES = SLOT + 1, FIRST_KEY };
    if (kw_followed_by == &sending.follower) kw_followed_stop();
    if (args.count <= FIRST_KEY) return rm.ReplyWithSimpleString(context, "OK");
    if (!kw_text_to_integer(args.items[LARGE_BYTES], &sending.follower.large_bytes) ||
        !kw_followed_start(&sending.follower, (kw_list){&args.items[PEER], 1}))
        return rm.ReplyWithError(context, "ERR cannot follow the keys");
    memcpy(sending.target, args.items[PEER].bytes, sizeof sending.target);
    sending.slot = slot;
    sending.copied_bytes = 0;
    for (size_t i = FIRST_KEY; i + 1 < args.count; i += 2) kw_followed_add(args.items[i], args.items[i + 1], 0, 0);
    return rm.ReplyWithSimpleString(context, "OK");
}

static int reply_with_strings(rm_context *context, kw_list strings, long more) {
    rm.ReplyWithArray(context, (long)strings.count + more);
    for (size_t i = 0; i < strings.count; i++)
        rm.ReplyWithStringBuffer(context, strings.items[i].bytes, strings.items[i].length);
    return RM_OK;
}

static kw_follow_status send_round(kw_part *part, kw_text ack, kw_text mode) {
    kw_follow_status status = kw_followed_read(part, ack, sending.mode);
    bool is_unchanged = kw_text_is(mode, "commit") && !kw_transfer_has_entries(0);
    sending.status = status.has_failed                          ? "failed"
                     : kw_followed_list(part->arena).count == 0 ? "none"
                     : !status.is_ready                         ? "more"
                     : is_unchanged                             ? "unchanged"
                                                                : "ready";
    sending.copied_bytes = status.copied_bytes;
    kw_transfer_send();
    return status;
}

static int send(rm_context *context, kw_arena *arena, kw_list args, int slot) {
    uint64_t began_us = kw_server_clock_us();
    kw_text name = args.items[MODE], ack = args.items[ACK];
    long long bytes = 0, change_cost = 0;
    (void)kw_text_to_integer(args.items[BYTES], &bytes);
    kw_part part = kw_transfer_part(arena, bytes);
    kw_follow_mode mode = {.is_foreign = kw_text_is(name, "foreign"), .closes_multi = true};
    mode.is_locked = !mode.is_foreign && !kw_text_is(name, "follow");
    bool is_current = kw_followed_by == &sending.follower && sending.slot == slot &&
                      kw_text_equals(args.items[PEER], (kw_text){sending.target, sizeof sending.target});
    bool may_read_ahead = !mode.is_locked && kw_text_is(args.items[READS_AHEAD], "1");
    kw_round round = KW_ROUND_LOST;
    if (is_current) round = may_read_ahead && kw_transfer_read_ahead(ack) ? KW_ROUND_NEW : kw_transfer_advance(ack);
    kw_text id = round == KW_ROUND_PENDING ? kw_transfer_next_id(ack) : kw_transfer_id();
    if (round == KW_ROUND_NEW) {
        sending.mode = mode;
        change_cost = send_round(&part, ack, name).change_cost;
    } else if (round == KW_ROUND_LOST) {
        sending.status = "lost";
    } else if (strcmp(sending.status, "ready") != 0 || mode.is_locked != sending.mode.is_locked ||
               mode.is_foreign != sending.mode.is_foreign || !kw_text_equals(id, kw_transfer_id())) {
        sending.status = "more";
    }
    reply_with_strings(context, KW_LIST({sending.status, strlen(sending.status)}, id), 4);
    rm.ReplyWithLongLong(context, bytes - part.budget);
    rm.ReplyWithLongLong(context, change_cost);
    rm.ReplyWithLongLong(context, is_current ? sending.copied_bytes : 0);
    return rm.ReplyWithLongLong(context, (long long)(kw_server_clock_us() - began_us));
}

/* ---- On the target */

static void collect_name(rm_key *hash KW_UNUSED, rm_string *field, rm_string *value KW_UNUSED, void *names) {
    kw_buffer_push(names, kw_arena_copy(((kw_buffer *)names)->arena, kw_text_of(field)));
}

static void discard(rm_context *context, kw_arena *arena, int slot) {
    kw_buffer names = {.arena = arena};
    kw_buffer_push(&names, kw_slot_key(arena, slot, "copies", KW_TEXT("")));
    rm_string *name = kw_string_new(kw_buffer_list(&names).items[0]);
    rm_key *hash = rm.OpenKey(context, name, RM_OPEN_READ | RM_OPEN_WRITE);
    rm_cursor *cursor = rm.ScanCursorCreate();
    while (rm.KeyType(hash) == RM_TYPE_HASH && rm.ScanKey(hash, cursor, collect_name, &names)) continue;
    rm.ScanCursorDestroy(cursor);
    rm.CloseKey(hash);
    rm.FreeString(NULL, name);
    for (size_t i = 0; i < kw_buffer_list(&names).count; i++)
        kw_foreign_unlink(context, kw_buffer_list(&names).items[i]);
}

static void apply_entry(rm_context *context, kw_part *part, const kw_transfer_entry *entry) {
    kw_text copies = kw_slot_key(part->arena, applying.slot, "copies", KW_TEXT(""));
    kw_part index = *part;
    kw_foreign_use(context, &index);
    if (applying.is_foreign) kw_foreign_use(context, part);
    if (!kw_key_is_internal(entry->copy)) {
        part->error = KW_TEXT("-ERR invalid part\r\n");
        return;
    }
    kw_part_apply(part, entry->copy, entry->steps);
    (void)kw_part_call(&index, KW_LIST(KW_TEXT("HSET"), copies, entry->copy, KW_TEXT("")));
}

void kw_parts_on_eviction(kw_text name) {
    if (kw_key_is_internal(name) && kw_text_contains(name, "}cop")) kw_transfer_forget(KW_TEXT(""));
}

/* ---- The command */

static int run(rm_context *context, kw_arena *arena, kw_list args) {
    kw_text verb = args.items[VERB];
    uint64_t slot;
    kw_part part = kw_transfer_part(arena, 0);
    if (kw_text_is(verb, "divides") && args.count == VERB + 2)
        return rm.ReplyWithLongLong(context, kw_value_type_of(&part, args.items[VERB + 1]) != NULL);
    if (kw_text_is(verb, "keys")) return reply_with_strings(context, kw_followed_list(arena), 0);
    if (args.count <= SLOT || args.items[PEER].length != RM_NODE_ID_LENGTH ||
        !kw_text_to_number(args.items[SLOT], KW_SLOTS - 1, &slot))
        return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_text_is(verb, "discard")) {
        kw_transfer_forget(args.items[PEER]);
        for (size_t i = SLOT; i < args.count && kw_text_to_number(args.items[i], KW_SLOTS - 1, &slot); i++)
            discard(context, arena, (int)slot);
        return rm.ReplyWithSimpleString(context, "OK");
    }
    if (kw_text_is(verb, "start")) return start(context, args, (int)slot);
    if (kw_text_is(verb, "send") && args.count == READS_AHEAD + 1) return send(context, arena, args, (int)slot);
    if (!kw_text_is(verb, "apply") || args.count != ACK + 1) return rm.ReplyWithError(context, "ERR syntax error");
    applying.slot = (int)slot;
    applying.is_foreign = kw_text_is(args.items[MODE], "foreign");
    if (kw_transfer_is_first(args.items[PEER], args.items[ACK])) discard(context, arena, (int)slot);
    uint64_t began_us = kw_server_clock_us();
    rm.ReplyWithArray(context, 2);
    (void)kw_transfer_apply(context, args.items[PEER], args.items[ACK], apply_entry);
    return rm.ReplyWithLongLong(context, (long long)(kw_server_clock_us() - began_us));
}

int kw_parts_command(rm_context *context, rm_string **argv, int argc) {
    return argc <= VERB ? rm.WrongArity(context) : kw_transfer_command(context, argv, argc, run);
}
