/* The first pass sends every key of the slot. Each later one sends those that have changed. */
#include "module/mover/small_keys.h"

#include "module/lib/key.h"
#include "module/lib/reply.h"
#include "module/mover/followed_keys.h"
#include "module/mover/foreign_keys.h"
#include "module/mover/key_changes.h"
#include "module/mover/queued_commands.h"
#include "module/server/argument.h"
#include "module/server/catalog.h"
#include "module/server/key_index.h"
#include "module/server/name_map.h"

enum { KEY_COST = 192, SCAN_COST = 24, LISTING_COST = 4 }; /* of one key, in bytes of a part's budget */
enum { NAME_BYTES_MAX = 1024 };                            /* so that long values are not hashed like names */
enum { LARGE_KEYS_MAX = 64, FEW_KEYS = 100, FUTILE_PASSES_MAX = 3 };
enum { EXPIRY_MARGIN_MS = 1000 }; /* a key that expired while both nodes have it would send two events */
enum { TYPE_STREAM = 7 };

static struct {
    enum { STOPPED, COPYING, MOVING } phase;
    int slot;
    long long large_bytes;
    uint64_t epoch;             /* `changed` may lack the commands of this one */
    struct kw_name_map current; /* the keys that have not changed since they were sent, to their stamp_of() */
    struct kw_name_map changed; /* to the epoch of the last write command that has named the key, or 1 */
    struct kw_arena arena;      /* of the one of the next three that is in use */
    struct kw_text unsent;      /* in the first pass: names, as bulk strings */
    struct kw_text position;    /* afterward: in `changed`, and then in `current`; without data at the start */
    struct kw_text_list batch;  /* the locked keys */
    rm_cursor *cursor;          /* NULL unless the slot is too large to list at once */
    size_t pass_keys, pass_left, futile_passes, large_keys;
    bool is_listed, is_caught_up, is_locking;
} small;

static struct kw_text copy_name(struct kw_arena *arena, int slot, struct kw_text name) {
    return kw_key_internal_name(arena, slot, "copy=", name);
}

/* The caller closes the key. Opening it for reading would count as a miss. */
static rm_key *open_key(rm_context *context, struct kw_text name) {
    rm_string *string = kw_string_new(name);
    rm_key *key = rm.OpenKey(context, string, RM_OPEN_WRITE | RM_OPEN_NO_TOUCH);
    rm.FreeString(NULL, string);
    return key;
}

/* Encodes the expiry time, which a transaction suspends and restores without an event. Returns 0 for a missing key. */
static uintptr_t stamp_of(rm_key *key) {
    return rm.KeyType(key) == RM_TYPE_EMPTY ? 0 : (uintptr_t)(rm.GetAbsExpire(key) - RM_NO_EXPIRY + 1);
}

void kw_small_keys_stop(void) {
    if (small.cursor) rm.ScanCursorDestroy(small.cursor);
    kw_name_map_deinit(&small.current);
    kw_name_map_deinit(&small.changed);
    kw_arena_deinit(&small.arena);
    memset(&small, 0, sizeof(small));
}

void kw_small_keys_start(int slot, long long large_bytes) {
    kw_small_keys_stop();
    small.phase = COPYING;
    small.slot = slot;
    small.large_bytes = large_bytes;
    small.epoch = kw_queued_commands_epoch;
}

bool kw_small_keys_are_copying(void) {
    return small.phase == COPYING;
}

/* ---- Changes */

static bool is_candidate(struct kw_text name) {
    return name.len <= NAME_BYTES_MAX && kw_key_slot(name) == small.slot && !kw_key_is_internal(name);
}

static void note_change(struct kw_text name, uint64_t epoch) {
    if (small.phase == STOPPED || !is_candidate(name)) return;
    (void)kw_name_map_set(&small.current, name, 0);
    if (small.phase == COPYING && kw_name_map_get(&small.changed, name) < epoch)
        (void)kw_name_map_set(&small.changed, name, epoch);
}

void kw_small_keys_note_change(struct kw_text name) {
    note_change(name, 1);
}

/* Some writes send no event. Taking a value for a key costs only another copy. */
void kw_small_keys_note_command(rm_command *command) {
    if (small.phase == STOPPED || small.is_locking) return;
    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    if (!kw_key_changes_may_write(info)) return;

    for (int i = 1; i < rm.CommandFilterArgsCount(command); i++)
        note_change(kw_argument(command, i), kw_queued_commands_epoch);
}

/* ---- Copying */

/* A blocked XREADGROUP with CLAIM, or another module's thread, writes long after its command, and sends no event. */
static bool shows_every_change(struct kw_part *part, struct kw_text name, int type) {
    if (type != TYPE_STREAM) return type >= RM_TYPE_STRING && type <= RM_TYPE_ZSET;
    return kw_text_is(part->call(part->arena, KW_LIST(KW_TEXT("XINFO"), KW_TEXT("GROUPS"), name), 0), "*0\r\n");
}

/* Returns an empty text if the key gets no whole copy. */
static struct kw_text dump(struct kw_part *part, struct kw_text name, int type) {
    if (type == RM_TYPE_EMPTY) return KW_TEXT("");
    long long bytes = kw_part_value_size(part, name, 2 * small.large_bytes);
    if (bytes > small.large_bytes) {
        part->budget -= small.large_bytes / 4;
        if (small.large_keys == LARGE_KEYS_MAX) return KW_TEXT("");
        small.large_keys++;
        kw_followed_keys_add(name, kw_key_internal_name(part->arena, small.slot, "copy+", name), 0, bytes);
        return KW_TEXT("");
    }
    part->budget -= bytes;
    if (!shows_every_change(part, name, type)) return KW_TEXT("");
    struct kw_reply_token payload = kw_reply_head(part->call(part->arena, KW_LIST(KW_TEXT("DUMP"), name), 0));
    return payload.type == '$' ? payload.text : KW_TEXT("");
}

static void send_key(rm_context *context, struct kw_part *part, struct kw_text name) {
    part->budget -= KEY_COST;
    if (!is_candidate(name)) return;

    /* A queued command may write without an event, and the copy would pass for current. A later pass sends the key. */
    bool may_have_queued_write = kw_name_map_get(&small.changed, name) > kw_queued_commands_settled;
    if (may_have_queued_write) return;

    (void)kw_name_map_set(&small.changed, name, 0);
    if (kw_followed_keys_contain(name)) return;

    rm_key *key = open_key(context, name);
    int type = rm.KeyType(key);
    uintptr_t stamp = stamp_of(key);
    long long expiry_ms = stamp ? rm.GetAbsExpire(key) : RM_NO_EXPIRY;
    rm.CloseKey(key);

    /* Without a payload, the entry has no steps, which deletes any earlier copy. */
    struct kw_text payload = dump(part, name, type);
    part->steps.len = 0;
    if (payload.len) {
        struct kw_text expiry = kw_arena_integer(part->arena, expiry_ms < 0 ? 0 : expiry_ms);
        kw_builder_strings(&part->steps,
                           KW_LIST(KW_TEXT("RESTORE"), expiry, payload, KW_TEXT("REPLACE"), KW_TEXT("ABSTTL")));
    }
    kw_transfer_add(0, &(struct kw_transfer_entry){copy_name(part->arena, small.slot, name), KW_TEXT(""), KW_TEXT(""),
                                                   kw_builder_contents(&part->steps)});
    (void)kw_name_map_set(&small.current, name, payload.len ? stamp : 0);
}

static void on_scanned(rm_context *context KW_UNUSED, rm_string *name, rm_key *key KW_UNUSED, void *names) {
    if (is_candidate(kw_text_of(name))) kw_builder_bulk(names, kw_text_of(name));
}

/* A slot has no cursor. If listing it would block the node for too long, all of the node's keys are scanned. */
static void list_keys(rm_context *context, struct kw_part *part) {
    kw_arena_reset(&small.arena);
    if (small.cursor) {
        struct kw_builder names = {.arena = &small.arena};
        small.is_listed = !rm.Scan(context, small.cursor, on_scanned, &names);
        small.unsent = kw_builder_contents(&names);
        part->budget -= SCAN_COST;
        return;
    }
    struct kw_text slot = kw_arena_integer(part->arena, small.slot);
    struct kw_reply_token count =
        kw_reply_head(part->call(part->arena, KW_LIST(KW_TEXT("CLUSTER"), KW_TEXT("COUNTKEYSINSLOT"), slot), 0));
    if (count.type != ':' || count.integer * LISTING_COST > small.large_bytes) {
        small.cursor = rm.ScanCursorCreate();
        return;
    }
    part->budget -= count.integer * LISTING_COST;
    small.unsent = part->call(&small.arena, KW_LIST(KW_TEXT("CLUSTER"), KW_TEXT("GETKEYSINSLOT"), slot, count.text), 0);
    (void)kw_reply_read_token(&small.unsent, &count);
    small.is_listed = true;
}

static void continue_first_pass(rm_context *context, struct kw_part *part) {
    while (part->budget > 0) {
        if (small.unsent.len == 0) {
            if (small.is_listed) return;
            list_keys(context, part);
            continue;
        }

        struct kw_text name;
        if (kw_reply_read_bulk(&small.unsent, &name))
            send_key(context, part, name);
        else
            small.unsent.len = 0;
    }
}

/* A pass has a fixed length, because new names can keep appearing ahead of it. */
static void continue_later_pass(rm_context *context, struct kw_part *part) {
    struct kw_text name = small.position.data ? kw_arena_copy(part->arena, small.position) : small.position;
    if (small.pass_left == 0) small.pass_left = small.pass_keys = small.changed.count;
    for (; small.pass_left > 0 && part->budget > 0; small.pass_left--) {
        if (kw_name_map_next(&small.changed, part->arena, &name))
            send_key(context, part, name);
        else
            name = (struct kw_text){0};
    }
    kw_arena_reset(&small.arena);
    small.position = name.data ? kw_arena_copy(&small.arena, name) : name;
    if (small.pass_left > 0) return;

    bool is_futile = small.changed.count > small.pass_keys / 4 * 3;
    if (is_futile) small.futile_passes++;
    if (small.changed.count <= FEW_KEYS || small.futile_passes >= FUTILE_PASSES_MAX) small.is_caught_up = true;
}

bool kw_small_keys_send(rm_context *context, struct kw_part *part) {
    size_t large_keys = small.large_keys;
    if (small.epoch > kw_queued_commands_settled) return false;
    continue_first_pass(context, part);
    if (part->budget > 0) continue_later_pass(context, part);
    return small.is_caught_up && small.large_keys == large_keys;
}

/* ---- A batch */

static bool can_move(rm_context *context, const struct kw_part *part, struct kw_text name, uintptr_t stamp) {
    rm_key *key = open_key(context, name);
    bool is_current = stamp_of(key) == stamp;
    long long expiry_ms = is_current ? rm.GetAbsExpire(key) : RM_NO_EXPIRY;
    rm.CloseKey(key);

    if (!is_current) return false;
    return expiry_ms == RM_NO_EXPIRY || expiry_ms > part->now_ms + EXPIRY_MARGIN_MS;
}

/* No key is chosen twice, because an interrupted batch may have used up its copy. */
static void choose_batch(rm_context *context, struct kw_part *part, size_t count) {
    struct kw_text name = {0};
    if (small.phase == MOVING && small.position.data) name = kw_arena_copy(part->arena, small.position);
    small.phase = MOVING;
    kw_arena_reset(&small.arena);
    struct kw_builder names = {.arena = &small.arena};
    while (kw_builder_list(&names).count < count) {
        uintptr_t stamp = kw_name_map_next(&small.current, &small.arena, &name);
        if (!stamp) break;
        if (can_move(context, part, name, stamp)) kw_builder_push(&names, name);
    }
    small.position = name.data ? kw_arena_copy(&small.arena, name) : name;
    small.batch = kw_builder_list(&names);
}

/* Unlike a command, the module API can create a key in a migrating slot. */
static void set_field(rm_context *context, const struct kw_part *part, struct kw_text hash, struct kw_text field,
                      struct kw_text value) {
    struct kw_part direct = *part;
    kw_foreign_keys_use_api(context, &direct);
    (void)kw_part_call(&direct, KW_LIST(KW_TEXT("HSET"), hash, field, value));
}

/* Lists the keys that a repair must delete from the target. */
static void write_backup(rm_context *context, const struct kw_part *part, struct kw_text backup,
                         struct kw_text_list names) {
    struct kw_builder list = {.arena = part->arena};
    kw_builder_strings(&list, names);
    set_field(context, part, backup, backup, KW_TEXT("locked"));
    set_field(context, part, backup, kw_key_internal_name(part->arena, small.slot, "batch", KW_TEXT("")),
              kw_builder_contents(&list));
}

struct kw_text_list kw_small_keys_lock(rm_context *context, struct kw_part *part, struct kw_text backup, size_t count) {
    if (small.phase == STOPPED) return (struct kw_text_list){0};
    choose_batch(context, part, count);
    if (small.batch.count == 0) return small.batch;
    write_backup(context, part, backup, small.batch);

    struct kw_text locks = kw_key_internal_name(part->arena, small.slot, "batch", KW_TEXT(""));
    struct kw_builder argv = {.arena = part->arena};
    kw_builder_push(&argv, KW_TEXT("HSET"));
    kw_builder_push(&argv, locks);
    for (size_t i = 0; i < small.batch.count; i++) {
        kw_builder_push(&argv, small.batch.items[i]);
        kw_builder_push(&argv, KW_TEXT("?"));
    }
    small.is_locking = true;
    /* A long value makes the hash a table at once. Filling a listpack first would take most of this step's time. */
    static const char padding[256];
    set_field(context, part, locks, locks, (struct kw_text){padding, sizeof(padding)});
    (void)kw_part_call(part, kw_builder_list(&argv)); /* its event activates the locks */
    small.is_locking = false;
    return small.batch;
}

void kw_small_keys_abandon(void) {
    small.batch = (struct kw_text_list){0};
}

/*
 * A locked key can still expire, be evicted, or be written by a transaction that was queued before the lock. Nothing in
 * here can fail, so the backup always lists exactly the keys that have not left.
 */
size_t kw_small_keys_commit(rm_context *context, struct kw_part *part, struct kw_text backup, struct kw_text installed,
                            struct kw_text_list *kept) {
    if (small.batch.count == 0 || installed.len != small.batch.count) {
        part->error = KW_TEXT("-ERR the batch was interrupted\r\n");
        return 0;
    }
    struct kw_builder others = {.arena = part->arena};
    rm_string **deleted = kw_arena_alloc(part->arena, small.batch.count * sizeof(rm_string *));
    size_t count = 0;
    for (size_t i = 0; i < small.batch.count; i++) {
        struct kw_text name = small.batch.items[i];
        rm_key *key = open_key(context, name);
        uintptr_t stamp = kw_name_map_set(&small.current, name, 0);
        bool is_installed = installed.data[i] == '1';
        bool is_unchanged = stamp && stamp == stamp_of(key);
        if (is_installed && is_unchanged) {
            rm.UnlinkKey(key);
            kw_key_index_remove(name);
            deleted[count] = kw_string_new(name);
            rm.SignalModifiedKey(context, deleted[count++]);
        } else {
            kw_builder_push(&others, name);
        }
        rm.CloseKey(key);
    }
    if (count > 0) rm.Replicate(context, "UNLINK", "v", deleted, count);
    for (size_t i = 0; i < count; i++) rm.FreeString(NULL, deleted[i]);
    *kept = kw_builder_list(&others);
    write_backup(context, part, backup, *kept);
    kw_small_keys_abandon();
    return count;
}

/* In an importing slot, RENAME requires both keys. The replicas do not, so they never see the placeholder. */
static bool rename_copy(rm_context *context, struct kw_part *part, struct kw_text copy, struct kw_text name) {
    rm_key *key = open_key(context, name);
    bool is_placeholder = false;
    if (rm.KeyType(key) == RM_TYPE_EMPTY) is_placeholder = rm.StringTruncate(key, 1) == RM_OK;
    rm.CloseKey(key);
    if (!kw_reply_is_error(part->call(part->arena, KW_LIST(KW_TEXT("RENAME"), copy, name), 0))) return true;
    if (is_placeholder) kw_foreign_keys_unlink(context, name);
    return false;
}

struct kw_text kw_small_keys_install(rm_context *context, struct kw_part *part, int slot, struct kw_text_list names) {
    struct kw_builder installed = {.arena = part->arena}, unlist = {.arena = part->arena};
    kw_builder_push(&unlist, KW_TEXT("HDEL"));
    kw_builder_push(&unlist, kw_key_internal_name(part->arena, slot, "copies", KW_TEXT("")));
    for (size_t i = 0; i < names.count; i++) {
        struct kw_text copy = copy_name(part->arena, slot, names.items[i]);
        bool is_renamed = rename_copy(context, part, copy, names.items[i]);
        kw_builder_append(&installed, is_renamed ? "1" : "0", 1);
        if (is_renamed) kw_builder_push(&unlist, copy);
    }
    if (kw_builder_list(&unlist).count > 2) (void)kw_part_call(part, kw_builder_list(&unlist));
    return kw_builder_contents(&installed);
}
