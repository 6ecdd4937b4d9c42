/*
 * Copies the keys of a migrating slot to hidden names on its target, while clients use them. The leader alternates SEND
 * on the source and APPLY on the target. If either node has lost its part of the session, SEND reports "lost", and the
 * copy starts over. See docs/internals/migration.md.
 *
 * On the source (lua/scripts/migration/send_part.lua):
 *
 *   KW.PARTS START target slot large-bytes [name copy ...]   Without a size, it ends the session.
 *   KW.PARTS SEND target slot mode ack bytes reads-ahead     Returns what the script returns.
 *   KW.PARTS SMALL target slot                               Adds the small keys to a new session.
 *   KW.PARTS DIVIDES name                                    Returns 1 if the key can be copied in parts.
 *   KW.PARTS KEYS                                            Returns the names of the keys and of their copies.
 *
 * On the target, where the hash keyway:{TAG}copies has a field for each copy:
 *
 *   KW.PARTS APPLY source slot mode id                       Returns the acknowledgment, and its microseconds.
 *   KW.PARTS DISCARD source slot [slot ...]                  Deletes some copies, and returns 1 if none is left.
 *
 * For a batch of small keys (small_keys.h). INSTALL runs on the target:
 *
 *   KW.PARTS LOCK target slot backup count                   Returns the last round's ID and lists of names, if any.
 *   KW.PARTS INSTALL source slot id names                    Returns which of them it has installed.
 *   KW.PARTS COMMIT target slot backup installed             Returns the names that stay, and how many have moved.
 *   KW.PARTS ABANDON                                         Makes COMMIT fail.
 */
#include "module/mover/slot_copies.h"

#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/mover/followed_keys.h"
#include "module/mover/foreign_keys.h"
#include "module/mover/small_keys.h"
#include "module/server/argument.h"
#include "module/server/clock.h"

enum { VERB = 1, PEER, SLOT, MODE, ACK, BYTES, READS_AHEAD }; /* the positions of the arguments */

static struct {
    struct kw_follower follower;
    char target[RM_NODE_ID_LEN];
    int slot;
    const char *status; /* of the current round */
    struct kw_followed_keys_mode mode;
    long long copied_bytes;
} sending = {.follower = {.on_drop = kw_small_keys_note_change,
                          .on_command = kw_small_keys_note_command,
                          .on_event = kw_small_keys_note_change,
                          .on_stop = kw_small_keys_stop}};

static struct {
    int slot;
    bool is_foreign;
} applying;

/* ---- On the source */

static int start(rm_context *context, struct kw_text_list args, int slot) {
    enum { LARGE_BYTES = SLOT + 1, FIRST_KEY };
    if (kw_followed_keys_owner == &sending.follower) kw_followed_keys_stop();
    if (args.count <= LARGE_BYTES) return rm.ReplyWithSimpleString(context, "OK");
    if (!kw_text_to_integer(args.items[LARGE_BYTES], &sending.follower.large_bytes) ||
        !kw_followed_keys_start(&sending.follower, (struct kw_text_list){&args.items[PEER], 1}))
        return rm.ReplyWithError(context, "ERR cannot follow the keys");
    memcpy(sending.target, args.items[PEER].data, sizeof(sending.target));
    sending.slot = slot;
    sending.copied_bytes = 0;
    for (size_t i = FIRST_KEY; i + 1 < args.count; i += 2) kw_followed_keys_add(args.items[i], args.items[i + 1], 0, 0);
    return rm.ReplyWithSimpleString(context, "OK");
}

static int reply_with_strings(rm_context *context, struct kw_text_list strings, long more) {
    rm.ReplyWithArray(context, (long)strings.count + more);
    for (size_t i = 0; i < strings.count; i++)
        rm.ReplyWithStringBuffer(context, strings.items[i].data, strings.items[i].len);
    return RM_OK;
}

static bool has_session(struct kw_text target, int slot) {
    if (kw_followed_keys_owner != &sending.follower) return false;
    return sending.slot == slot && kw_text_equals(target, (struct kw_text){sending.target, sizeof(sending.target)});
}

static const char *status_name(const struct kw_followed_keys_status *status, bool has_keys, struct kw_text mode) {
    if (status->has_failed) return "failed";
    if (!has_keys) return "none";
    if (!status->is_ready) return "more";
    if (kw_text_is(mode, "commit") && !kw_transfer_has_entries(0)) return "unchanged";
    return "ready";
}

static struct kw_followed_keys_status send_round(rm_context *context, struct kw_part *part, struct kw_text ack,
                                                 struct kw_text mode) {
    struct kw_followed_keys_status status = kw_followed_keys_read(part, ack, sending.mode);
    bool has_small_keys = kw_small_keys_are_copying() && kw_text_is(mode, "stage");
    if (has_small_keys) status.is_ready &= kw_small_keys_send(context, part);
    bool has_keys = has_small_keys || kw_followed_keys_list(part->arena).count > 0;

    sending.status = status_name(&status, has_keys, mode);
    sending.copied_bytes = status.copied_bytes;
    kw_transfer_send();
    return status;
}

static struct kw_followed_keys_mode parse_mode(struct kw_text name) {
    bool is_foreign = kw_text_is(name, "foreign");
    bool is_in_use = is_foreign || kw_text_is(name, "follow") || kw_text_is(name, "stage");
    return (struct kw_followed_keys_mode){.is_locked = !is_in_use, .is_foreign = is_foreign, .closes_multi = true};
}

static enum kw_transfer_round next_round(struct kw_text ack, bool may_read_ahead) {
    if (may_read_ahead) {
        bool has_begun = kw_transfer_read_ahead(ack);
        if (has_begun) return KW_TRANSFER_ROUND_NEW;
    }
    return kw_transfer_advance(ack);
}

/*
 * A repeated round is "ready" only if it is the latest, and was read in the same mode. For example, a round that was
 * read before the lock lacks the writes between that read and the lock.
 */
static bool is_still_ready(struct kw_followed_keys_mode mode, struct kw_text id) {
    if (strcmp(sending.status, "ready") != 0) return false;
    if (!kw_text_equals(id, kw_transfer_id())) return false;
    return mode.is_locked == sending.mode.is_locked && mode.is_foreign == sending.mode.is_foreign;
}

static int send(rm_context *context, struct kw_arena *arena, struct kw_text_list args, int slot) {
    uint64_t began_us = kw_server_clock_us();
    struct kw_text ack = args.items[ACK];
    long long bytes = 0, change_cost = 0;
    (void)kw_text_to_integer(args.items[BYTES], &bytes);
    struct kw_part part = kw_transfer_part(arena, bytes);
    struct kw_followed_keys_mode mode = parse_mode(args.items[MODE]);

    bool is_current = has_session(args.items[PEER], slot);
    bool may_read_ahead = !mode.is_locked && kw_text_is(args.items[READS_AHEAD], "1");
    enum kw_transfer_round round = KW_TRANSFER_ROUND_LOST;
    if (is_current) round = next_round(ack, may_read_ahead);

    struct kw_text id = kw_transfer_id();
    switch (round) {
    case KW_TRANSFER_ROUND_NEW:
        sending.mode = mode;
        change_cost = send_round(context, &part, ack, args.items[MODE]).change_cost;
        break;
    case KW_TRANSFER_ROUND_PENDING:
        id = kw_transfer_next_id(ack);
        if (!is_still_ready(mode, id)) sending.status = "more";
        break;
    case KW_TRANSFER_ROUND_LOST: sending.status = "lost"; break;
    }

    reply_with_strings(context, KW_LIST({sending.status, strlen(sending.status)}, id), 4);
    rm.ReplyWithLongLong(context, bytes - part.budget);
    rm.ReplyWithLongLong(context, change_cost);
    rm.ReplyWithLongLong(context, is_current ? sending.copied_bytes : 0);
    return rm.ReplyWithLongLong(context, (long long)(kw_server_clock_us() - began_us));
}

/* ---- On the target */

static void collect_name(rm_key *hash KW_UNUSED, rm_string *field, rm_string *value KW_UNUSED, void *names) {
    kw_builder_push(names, kw_arena_copy(((struct kw_builder *)names)->arena, kw_text_of(field)));
}

/* Returns true if no copy is left. The cursor only skips the part of the hash that earlier calls have emptied. */
static bool discard(rm_context *context, struct kw_arena *arena, int slot) {
    enum { FIRST_COPY = 2, COPIES_MAX = 1000 };
    static rm_cursor *cursor;
    struct kw_text copies = kw_key_internal_name(arena, slot, "copies", KW_TEXT(""));
    struct kw_builder argv = {.arena = arena};
    kw_builder_push(&argv, KW_TEXT("HDEL"));
    kw_builder_push(&argv, copies);
    rm_string *name = kw_string_new(copies);
    rm_key *hash = rm.OpenKey(context, name, RM_OPEN_READ | RM_OPEN_WRITE);
    bool has_more = rm.KeyType(hash) == RM_TYPE_HASH;
    if (!cursor) cursor = rm.ScanCursorCreate();
    while (has_more && kw_builder_list(&argv).count < COPIES_MAX)
        has_more = rm.ScanKey(hash, cursor, collect_name, &argv);
    if (!has_more) {
        rm.ScanCursorDestroy(cursor);
        cursor = NULL;
    }
    rm.CloseKey(hash);

    struct kw_text_list unlist = kw_builder_list(&argv);
    struct kw_part index = kw_transfer_part(arena, 0);
    for (size_t i = FIRST_COPY; i < unlist.count; i++) kw_foreign_keys_unlink(context, unlist.items[i]);
    kw_foreign_keys_use_api(context, &index);
    if (unlist.count > FIRST_COPY) (void)kw_part_call(&index, unlist);
    hash = rm.OpenKey(context, name, RM_OPEN_WRITE);
    bool is_empty = rm.KeyType(hash) != RM_TYPE_HASH;
    rm.CloseKey(hash);
    rm.FreeString(NULL, name);
    return is_empty;
}

static void apply_entry(rm_context *context, struct kw_part *part, const struct kw_transfer_entry *entry) {
    struct kw_text copies = kw_key_internal_name(part->arena, applying.slot, "copies", KW_TEXT(""));
    struct kw_part index = *part;
    kw_foreign_keys_use_api(context, &index);
    if (applying.is_foreign) kw_foreign_keys_use_api(context, part);
    if (!kw_key_is_internal(entry->copy)) {
        part->error = KW_TEXT("-ERR invalid part\r\n");
        return;
    }
    kw_part_apply(part, entry->copy, entry->steps);
    /* MIGRATE moves a small key that has no copy, so its failure need not restart all the others. */
    bool is_small = entry->tag.len == 0;
    bool has_no_copy = part->error.len || entry->steps.len == 0;
    if (is_small && has_no_copy) {
        part->error.len = 0;
        kw_foreign_keys_unlink(context, entry->copy);
        (void)kw_part_call(&index, KW_LIST(KW_TEXT("HDEL"), copies, entry->copy));
        return;
    }
    (void)kw_part_call(&index, KW_LIST(KW_TEXT("HSET"), copies, entry->copy, KW_TEXT("")));
}

static int apply_round(rm_context *context, struct kw_arena *arena, struct kw_text_list args, int slot) {
    struct kw_text source = args.items[PEER], id = args.items[ACK];
    applying.slot = slot;
    applying.is_foreign = kw_text_is(args.items[MODE], "foreign");

    /* The leader repeats a first round until the copies of an earlier attempt are gone. An empty ID applies nothing. */
    if (kw_transfer_is_first(source, id)) {
        bool is_clean = discard(context, arena, slot);
        if (!is_clean) id = KW_TEXT("");
    }

    uint64_t began_us = kw_server_clock_us();
    rm.ReplyWithArray(context, 2);
    (void)kw_transfer_apply(context, source, id, apply_entry);
    return rm.ReplyWithLongLong(context, (long long)(kw_server_clock_us() - began_us));
}

static int discard_slots(rm_context *context, struct kw_arena *arena, struct kw_text_list args) {
    kw_transfer_forget(args.items[PEER]);

    bool is_done = true;
    for (size_t i = SLOT; i < args.count; i++) {
        uint64_t slot;
        if (!kw_text_to_number(args.items[i], KW_SLOT_COUNT - 1, &slot)) break;
        is_done &= discard(context, arena, (int)slot);
    }
    return rm.ReplyWithLongLong(context, is_done);
}

/* "}cop" matches the copies and the hash that lists them. */
void kw_slot_copies_on_eviction(struct kw_text name) {
    if (kw_key_is_internal(name) && kw_text_contains(name, "}cop")) kw_transfer_forget(KW_TEXT(""));
}

/* ---- A batch of small keys */

enum { BACKUP = SLOT + 1, COUNT, BATCH_ARGUMENTS, INSTALLED = COUNT, ROUND_ID = BACKUP, NAMES = COUNT };

static struct kw_text encode(struct kw_arena *arena, struct kw_text_list names) {
    struct kw_builder list = {.arena = arena};
    kw_builder_strings(&list, names);
    return kw_builder_contents(&list);
}

static int reply_with_error(rm_context *context, const struct kw_part *part) {
    return rm.ReplyWithError(context, kw_arena_copy(part->arena, kw_reply_head(part->error).text).data);
}

static int lock_batch(rm_context *context, struct kw_part *part, struct kw_text_list args, int slot) {
    enum { LIST_NAMES = 160 };
    uint64_t count;
    if (!kw_text_to_number(args.items[COUNT], INT32_MAX, &count)) return rm.ReplyWithError(context, "ERR syntax error");
    if (!has_session(args.items[PEER], slot)) return rm.ReplyWithArray(context, 0);
    kw_followed_keys_renew();
    struct kw_text_list names = kw_small_keys_lock(context, part, args.items[BACKUP], count);
    if (part->error.len) return reply_with_error(context, part);
    if (names.count == 0) return rm.ReplyWithArray(context, 0);
    struct kw_builder reply = {.arena = part->arena};
    kw_builder_push(&reply, kw_transfer_id());
    for (size_t i = 0; i < names.count; i += LIST_NAMES) {
        size_t left = names.count - i;
        kw_builder_push(
            &reply, encode(part->arena, (struct kw_text_list){names.items + i, left < LIST_NAMES ? left : LIST_NAMES}));
    }
    return reply_with_strings(context, kw_builder_list(&reply), 0);
}

/* A promoted replica, or a restarted node, may have an older copy than the one that the source has sent last. */
static int install_batch(rm_context *context, struct kw_part *part, struct kw_text_list args, int slot) {
    struct kw_text_list names = kw_reply_strings(part->arena, args.items[NAMES]);
    char *none = kw_arena_alloc(part->arena, names.count + 1);
    for (size_t i = 0; i < names.count; i++) none[i] = '0';
    struct kw_text installed = {none, names.count};
    if (kw_transfer_is_applied(args.items[PEER], args.items[ROUND_ID]))
        installed = kw_small_keys_install(context, part, slot, names);
    return rm.ReplyWithStringBuffer(context, installed.data, installed.len);
}

static int commit_batch(rm_context *context, struct kw_part *part, struct kw_text_list args) {
    struct kw_text_list kept;
    size_t moved = kw_small_keys_commit(context, part, args.items[BACKUP], args.items[INSTALLED], &kept);
    if (part->error.len) return reply_with_error(context, part);
    reply_with_strings(context, KW_LIST(encode(part->arena, kept)), 1);
    return rm.ReplyWithLongLong(context, (long long)moved);
}

static int run_small(rm_context *context, struct kw_part *part, struct kw_text_list args, int slot) {
    struct kw_text verb = args.items[VERB];
    if (kw_text_is(verb, "small") && has_session(args.items[PEER], slot)) {
        kw_small_keys_start(slot, sending.follower.large_bytes);
        return rm.ReplyWithSimpleString(context, "OK");
    }
    if (args.count != BATCH_ARGUMENTS) return rm.ReplyWithError(context, "ERR syntax error");
    if (kw_text_is(verb, "lock")) return lock_batch(context, part, args, slot);
    if (kw_text_is(verb, "install")) return install_batch(context, part, args, slot);
    if (kw_text_is(verb, "commit")) return commit_batch(context, part, args);
    return rm.ReplyWithError(context, "ERR syntax error");
}

/* ---- The command */

static int run(rm_context *context, struct kw_arena *arena, struct kw_text_list args) {
    struct kw_text verb = args.items[VERB];
    struct kw_part part = kw_transfer_part(arena, 0);
    if (kw_text_is(verb, "divides") && args.count == VERB + 2)
        return rm.ReplyWithLongLong(context, kw_part_value_type_of(&part, args.items[VERB + 1]) != NULL);
    if (kw_text_is(verb, "keys")) return reply_with_strings(context, kw_followed_keys_list(arena), 0);
    if (kw_text_is(verb, "abandon")) {
        kw_small_keys_abandon();
        return rm.ReplyWithSimpleString(context, "OK");
    }

    /* The other verbs start with a node and a slot. */
    if (args.count <= SLOT || args.items[PEER].len != RM_NODE_ID_LEN)
        return rm.ReplyWithError(context, "ERR syntax error");
    uint64_t slot;
    if (!kw_text_to_number(args.items[SLOT], KW_SLOT_COUNT - 1, &slot))
        return rm.ReplyWithError(context, "ERR syntax error");

    if (kw_text_is(verb, "discard")) return discard_slots(context, arena, args);
    if (kw_text_is(verb, "start")) return start(context, args, (int)slot);
    if (kw_text_is(verb, "send") && args.count == READS_AHEAD + 1) return send(context, arena, args, (int)slot);
    if (kw_text_is(verb, "apply") && args.count == ACK + 1) return apply_round(context, arena, args, (int)slot);
    return run_small(context, &part, args, (int)slot);
}

int kw_slot_copies_command(rm_context *context, rm_string **argv, int argc) {
    return argc <= VERB ? rm.WrongArity(context) : kw_transfer_command(context, argv, argc, run);
}
