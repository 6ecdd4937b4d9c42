/*
 * A round updates the part of each copy that exists (key_changes.c), and then reads the key's next elements.
 *
 * An attempt fails if a change cannot be followed, if a log overflows, or if the target reports an error. The copy is
 * then deleted, and the key starts over. After three attempts, the key waits until it is locked. After six, the session
 * reports a failure.
 */
#include "module/mover/followed_keys.h"

#include "module/lib/reply.h"
#include "module/mover/key_changes.h"
#include "module/mover/queued_commands.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/name_map.h"

enum { ATTEMPTS = 3, STABLE_US = 1000 * 1000, ABANDONED_US = 60 * 1000 * 1000 };

struct followed_key {
    struct followed_key *next;
    rm_string *copy;
    size_t target;
    long long tag, bytes;
    uint64_t complete_us; /* when this attempt first reached the end, or 0 */
    int failures;
    bool has_read_expiry, has_expiry, needs_commands;
    struct kw_key_changes changes; /* its value has no type until an attempt starts */
};

const struct kw_follower *kw_followed_keys_owner;

static rm_key_event_fn *other_listener;
static struct followed_key *keys;
static struct kw_name_map index_by_name;
static uint64_t used_us;

static struct followed_key *find_key(struct kw_text name) {
    return (struct followed_key *)kw_name_map_get(&index_by_name, name);
}

/* ---- Events */

void kw_followed_keys_note_command(rm_command *command) {
    if (kw_argument_is(command, 0, "multi")) kw_queued_commands_note_multi();
    if (kw_followed_keys_owner->on_command) kw_followed_keys_owner->on_command(command);
}

static int on_key_event(rm_context *context, int type, const char *name, rm_string *key_name) {
    if (other_listener) other_listener(context, type, name, key_name);
    if (kw_followed_keys_owner && kw_followed_keys_owner->on_event)
        kw_followed_keys_owner->on_event(kw_text_of(key_name));
    if (kw_key_changes_count > 0) kw_key_changes_note_event(context, type, name, key_name);
    return RM_OK;
}

/* ---- The session */

/* The events slow down every write, so a node subscribes to them only for its first copy. */
bool kw_followed_keys_subscribe(rm_key_event_fn *listener) {
    static bool is_subscribed;
    if (listener) other_listener = listener;
    if (!is_subscribed)
        is_subscribed = rm.SubscribeToKeyspaceEvents(kw_context, kw_server_info_change_events(), on_key_event) == RM_OK;
    return is_subscribed;
}

static void remove_key(struct followed_key **link) {
    struct followed_key *key = *link;
    *link = key->next;
    (void)kw_name_map_set(&index_by_name, kw_text_of(key->changes.name), 0);
    kw_key_changes_deinit(&key->changes);
    rm.FreeString(NULL, key->copy);
    rm.Free(key);
}

void kw_followed_keys_stop(void) {
    while (keys) remove_key(&keys);
    kw_transfer_start((struct kw_text_list){0});
    if (kw_followed_keys_owner && kw_followed_keys_owner->on_stop) kw_followed_keys_owner->on_stop();
    kw_followed_keys_owner = NULL;
}

bool kw_followed_keys_start(const struct kw_follower *owner, struct kw_text_list targets) {
    kw_followed_keys_stop();
    if (!kw_followed_keys_subscribe(NULL)) return false;
    kw_transfer_start(targets);
    kw_queued_commands_note_multi();
    kw_followed_keys_owner = owner;
    used_us = kw_server_clock_us();
    return true;
}

void kw_followed_keys_tick(void) {
    if (kw_followed_keys_owner && kw_server_clock_us() - used_us > ABANDONED_US) kw_followed_keys_stop();
}

void kw_followed_keys_renew(void) {
    used_us = kw_server_clock_us();
}

void kw_followed_keys_add(struct kw_text name, struct kw_text copy, size_t target, long long bytes) {
    if (find_key(name)) return;
    struct followed_key *key = rm.Alloc(sizeof(*key));
    *key = (struct followed_key){keys, kw_string_new(copy), target, .bytes = bytes};
    kw_key_changes_init(&key->changes, name);
    keys = key;
    (void)kw_name_map_set(&index_by_name, name, (uintptr_t)key);
}

bool kw_followed_keys_contain(struct kw_text name) {
    const struct followed_key *key = find_key(name);
    return key && !key->changes.was_deleted;
}

struct kw_text_list kw_followed_keys_list(struct kw_arena *arena) {
    struct kw_builder names = {.arena = arena};
    for (const struct followed_key *key = keys; key; key = key->next) {
        kw_builder_push(&names, kw_text_of(key->changes.name));
        kw_builder_push(&names, kw_text_of(key->copy));
    }
    return kw_builder_list(&names);
}

/* ---- A round */

/* Returns true if the acknowledgment lists the tag among those whose steps have failed on the target. */
static bool is_reported(struct kw_text ack, long long tag) {
    uint64_t failed;
    for (const char *space; (space = memchr(ack.data, ' ', ack.len));) {
        ack = kw_text_from(ack, (size_t)(space + 1 - ack.data));
        if (kw_text_read_number(&ack, INT64_MAX, &failed) && (long long)failed == tag) return true;
    }
    return false;
}

/* Each attempt has its own tag, because the target may still report a failure of the previous one. */
static void discard_copy(struct followed_key *key, struct kw_part *part) {
    static long long tags;
    key->tag = ++tags;
    kw_arena_deinit(&key->changes.value.arena);
    key->changes.value = (struct kw_part_value){.name = kw_text_of(key->changes.name)};
    key->complete_us = 0;
    key->has_read_expiry = key->has_expiry = false;
    part->error.len = part->steps.len = 0;
    kw_builder_strings(&part->steps, KW_LIST(KW_TEXT("UNLINK")));
}

static void count_failure(struct followed_key *key, struct kw_followed_keys_mode mode) {
    if (mode.is_locked) {
        key->failures++;
        return;
    }

    /* A key that is replaced only now and then need not wait for its lock. */
    bool was_stable = key->complete_us && used_us - key->complete_us > STABLE_US;
    if (was_stable) key->failures = 0;
    if (key->failures < ATTEMPTS) key->failures++;
}

static void fail_attempt(struct followed_key *key, struct kw_part *part, struct kw_followed_keys_mode mode) {
    enum { LOGGED_BYTES = 256 << 10 };
    count_failure(key, mode);
    rm.Log(kw_context, key->bytes > LOGGED_BYTES ? "notice" : "verbose", "Cannot follow a change to a large key. %s",
           key->failures < ATTEMPTS ? "Starting over." : "Its writers will wait while it is copied.");
    discard_copy(key, part);
}

static bool needs_open_slot(const struct followed_key *key, struct kw_followed_keys_mode mode) {
    return key->needs_commands && mode.is_foreign;
}

/* Returns true if the key cannot be copied in this mode. */
static bool must_wait(const struct followed_key *key, struct kw_followed_keys_mode mode) {
    bool needs_lock = key->failures >= ATTEMPTS && !mode.is_locked;
    return needs_lock || needs_open_slot(key, mode);
}

static bool can_start(const struct followed_key *key, const struct kw_part *part, struct kw_followed_keys_mode mode) {
    return part->budget > 0 && !must_wait(key, mode);
}

/* Starts an attempt if it is time. Returns false if the key no longer needs one. */
static bool prepare(struct followed_key *key, struct kw_part *part, struct kw_followed_keys_mode mode) {
    if (!key->changes.was_deleted && !can_start(key, part, mode)) return true;

    long long large_bytes = kw_followed_keys_owner->large_bytes;
    const struct kw_part_value_type *type = kw_part_value_type_of(part, kw_text_of(key->changes.name));
    key->bytes = kw_part_value_size(part, kw_text_of(key->changes.name), 2 * large_bytes); /* as in key_size.lua */
    key->changes.was_deleted = false;
    if (!type || key->bytes <= large_bytes / 2) return false;

    key->needs_commands |= type->needs_commands;
    if (!can_start(key, part, mode)) return true;

    if (!kw_key_changes_are_complete(&key->changes)) return true;

    discard_copy(key, part);
    key->changes.value.type = type;
    return true;
}

/* Gives the copy its key's expiry time, or removes it again if the key was unlocked, because it may then change. */
static void copy_expiry(struct followed_key *key, struct kw_part *part, bool is_wanted) {
    if (is_wanted == key->has_read_expiry) return;
    key->has_read_expiry = is_wanted;

    if (is_wanted) {
        struct kw_reply_token at_ms =
            kw_reply_head(kw_part_call(part, KW_LIST(KW_TEXT("PEXPIRETIME"), key->changes.value.name)));
        key->has_expiry = at_ms.integer > 0;
        if (key->has_expiry) kw_builder_strings(&part->steps, KW_LIST(KW_TEXT("PEXPIREAT"), at_ms.text));
    } else if (key->has_expiry) {
        kw_builder_strings(&part->steps, KW_LIST(KW_TEXT("PERSIST")));
        key->has_expiry = false;
    }
}

/* Returns false if the key is dropped. */
static bool read_key(struct followed_key *key, struct kw_part *part, struct kw_text ack,
                     struct kw_followed_keys_mode mode) {
    bool is_followed = kw_key_changes_follow(&key->changes, part);
    bool has_failed_on_target = key->changes.value.type && is_reported(ack, key->tag);
    if (!is_followed || has_failed_on_target) fail_attempt(key, part, mode);

    if (!key->changes.value.type) {
        bool stays = prepare(key, part, mode);
        if (!key->changes.value.type) return stays; /* no attempt has started */
    }

    kw_part_value_read(part, &key->changes.value);
    copy_expiry(key, part, mode.sets_expiry && key->changes.value.is_complete);
    if (key->changes.value.is_complete && !key->complete_us) key->complete_us = used_us;
    key->needs_commands |= key->changes.value.has_expiring_fields;
    if (part->error.len)
        fail_attempt(key, part, mode);
    else if (needs_open_slot(key, mode))
        discard_copy(key, part);
    return true;
}

/* Returns true if more rounds in this mode would not bring the copy any further. */
static bool is_ready(const struct followed_key *key, struct kw_followed_keys_mode mode) {
    if (!key->changes.value.type) return must_wait(key, mode);
    if (!key->changes.value.is_complete) return false;
    if (!mode.is_locked) return true;

    /* The copy is about to replace the key. A command that was queued before the lock could still write to the key. */
    return !key->changes.value.is_inexact && !kw_key_changes_may_be_queued(&key->changes);
}

/* Moves the part's steps, if any, to the round, and clears the part for the next key. */
static void send_steps(const struct followed_key *key, struct kw_part *part) {
    if (part->steps.len) {
        struct kw_transfer_entry entry = {
            .copy = kw_text_of(key->copy),
            .tag = kw_arena_integer(part->arena, key->tag),
            .event = key->has_expiry ? KW_TEXT("expired") : KW_TEXT(""),
            .steps = kw_builder_contents(&part->steps),
        };
        kw_transfer_add(key->target, &entry);
    }
    part->error.len = part->steps.len = 0;
}

static void add_to_status(struct kw_followed_keys_status *status, const struct followed_key *key,
                          struct kw_followed_keys_mode mode) {
    if (!is_ready(key, mode)) {
        status->is_ready = false;
        status->unread_bytes += key->bytes;
    }
    if (must_wait(key, mode)) status->waiting_bytes += key->bytes;
    if (key->failures >= 2 * ATTEMPTS) status->has_failed = true;
    status->copied_bytes += (long long)((double)key->bytes * kw_part_value_progress(&key->changes.value));
}

struct kw_followed_keys_status kw_followed_keys_read(struct kw_part *part, struct kw_text ack,
                                                     struct kw_followed_keys_mode mode) {
    struct kw_followed_keys_status status = {.is_ready = true};
    used_us = kw_server_clock_us();
    kw_queued_commands_update(mode.closes_multi);

    struct followed_key **link = &keys;
    while (*link) {
        struct followed_key *key = *link;
        status.change_cost += kw_key_changes_cost(&key->changes);
        bool stays = read_key(key, part, ack, mode);
        send_steps(key, part);

        if (stays) {
            add_to_status(&status, key, mode);
            link = &key->next;
        } else {
            if (kw_followed_keys_owner->on_drop) kw_followed_keys_owner->on_drop(kw_text_of(key->changes.name));
            remove_key(link);
        }
    }
    return status;
}
