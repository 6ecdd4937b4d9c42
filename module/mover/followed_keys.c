/*
 * Between two rounds, this file logs the events and the write commands of each followed key. A round turns the logs
 * into steps that update the part of the copy that exists (module/parts/), and then reads the key's next elements.
 *
 * An attempt fails if a change cannot be followed, if a log overflows, or if the target reports an error. The copy is
 * then deleted, and the key starts over. After three attempts, the key waits until it is locked. After six, the session
 * reports a failure.
 */
#include "module/mover/followed_keys.h"

#include "module/lib/reply.h"
#include "module/mover/queued_commands.h"
#include "module/server/argument.h"
#include "module/server/catalog.h"
#include "module/server/clock.h"
#include "module/server/info.h"
#include "module/server/name_map.h"

enum { ATTEMPTS = 3, STABLE_US = 1000 * 1000, ABANDONED_US = 60 * 1000 * 1000 };
enum { LOG_BYTES_MAX = 64 << 20 }; /* for all keys together; one round has to process it */
/* The target repeats a round's LREM and LINSERT commands in one go, so their time is limited too. */
enum { SEARCH_US_MAX = 100 * 1000, SEARCHED_ELEMENTS_PER_US = 20, COST_PER_US = 200 };
enum { OPEN_QUIETLY = RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS };

struct logged_command {
    struct kw_text address; /* the bytes of the pointer to its key argument */
    struct kw_text_list argv;
    uint64_t arrived_us;
};

struct change_log {
    struct kw_arena arena;
    struct kw_builder items;            /* an array of kw_part_event, or of kw_text_list for commands */
    struct kw_arena_map by_address;     /* of logged_command */
    uint64_t search_us, searched_at_us; /* how long the commands of its events have searched a list, and until when */
    size_t bytes;
    uint64_t epoch; /* of its commands */
    bool is_incomplete;
};

struct followed_key {
    struct followed_key *next;
    rm_string *name, *copy;
    size_t target;
    long long tag, bytes;
    uint64_t epoch;       /* the log may lack commands of this one */
    uint64_t complete_us; /* when this attempt first reached the end, or 0 */
    int failures;
    bool was_deleted, has_read_expiry, has_expiry, needs_commands;
    struct kw_part_value value;            /* without a type until an attempt starts */
    struct change_log events, commands[2]; /* by the parity of their epoch */
};

const struct kw_follower *kw_followed_keys_owner;

static rm_key_event_fn *other_listener;
static struct followed_key *keys;
static struct kw_name_map index_by_name;
static size_t logged_bytes;
static uint64_t used_us;

static struct followed_key *find_key(struct kw_text name) {
    return (struct followed_key *)kw_name_map_get(&index_by_name, name);
}

/* ---- Recording */

static void clear_log(struct change_log *log) {
    logged_bytes -= log->bytes;
    kw_arena_deinit(&log->arena);
    *log = (struct change_log){0};
}

/* Returns a copy of the text, unless the log is incomplete. */
static struct kw_text keep(struct change_log *log, struct kw_text text) {
    log->items.arena = &log->arena;
    log->is_incomplete |= logged_bytes + text.len > LOG_BYTES_MAX;
    if (log->is_incomplete) return KW_TEXT("");
    log->bytes += text.len + KW_ELEMENT_COST;
    logged_bytes += text.len + KW_ELEMENT_COST;
    return kw_arena_copy(&log->arena, text);
}

/* `key_position` is that of the followed key, whose address find_cause() looks up. */
static void log_command(struct change_log *log, rm_command *command, int argc, int key_position) {
    struct kw_text *argv = kw_arena_alloc(&log->arena, (size_t)argc * sizeof(*argv));
    for (int i = 0; i < argc; i++) argv[i] = keep(log, kw_argument(command, i));
    struct kw_text_list arguments = {argv, (size_t)argc};
    kw_builder_append(&log->items, &arguments, sizeof(arguments));

    uintptr_t address = (uintptr_t)rm.CommandFilterArgGet(command, key_position);
    struct logged_command *logged = kw_arena_map_put(
        &log->by_address, &log->arena, (struct kw_text){(const char *)&address, sizeof(address)}, sizeof(*logged));
    logged->argv = arguments;
    logged->arrived_us = kw_server_clock_us();
}

void kw_followed_keys_note_command(rm_command *command) {
    if (kw_argument_is(command, 0, "multi")) kw_queued_commands_note_multi();
    if (kw_followed_keys_owner->on_command) kw_followed_keys_owner->on_command(command);
    if (!keys) return;

    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    if (!kw_followed_keys_may_write(info)) return;

    int argc = rm.CommandFilterArgsCount(command);
    int last_key = kw_server_catalog_last_written_key(kw_argument(command, 0));
    for (int at = 1; at < argc && at <= last_key; at++) {
        struct followed_key *key = find_key(kw_argument(command, at));
        if (!key) continue;

        struct change_log *log = &key->commands[kw_queued_commands_epoch % 2];
        log->epoch = kw_queued_commands_epoch;
        if (info && info->is_from_module) log->is_incomplete = true; /* it can write without an event */
        if (!log->is_incomplete) log_command(log, command, argc, at);
    }
}

/*
 * Returns the command that is sending an event, or NULL. The order of the log does not tell, because a command may
 * change nothing, or wait inside MULTI while others run. But an event carries the command's own key argument, and no
 * later command can get that address while this one exists.
 */
static const struct logged_command *find_cause(const struct followed_key *key, const rm_string *key_name) {
    uintptr_t address = (uintptr_t)key_name;
    const struct logged_command *found = NULL;
    for (uint64_t age = 0; age < 2 && !found; age++) {
        const struct change_log *log = &key->commands[(kw_queued_commands_epoch - age) % 2];
        if (log->is_incomplete) return NULL;
        found = kw_arena_map_get(&log->by_address, (struct kw_text){(const char *)&address, sizeof(address)});
    }
    return found;
}

static struct kw_text_list read_list(struct kw_arena *arena, struct kw_text name, long long first, long long count) {
    struct kw_builder elements = {.arena = arena};
    rm_key *list = rm.OpenKey(kw_context, find_key(name)->name, OPEN_QUIETLY);
    if (!list) return (struct kw_text_list){0};
    for (long long i = first; i < first + count; i++) {
        rm_string *element = rm.ListGet(list, i);
        if (!element) break;
        kw_builder_push(&elements, kw_arena_copy(arena, kw_text_of(element)));
        rm.FreeString(NULL, element);
    }
    rm.CloseKey(list);
    return kw_builder_list(&elements);
}

/* The time since the command arrived may include a wait inside MULTI, so the list's length bounds it. */
static void charge_search(struct change_log *events, const struct logged_command *command, long long length) {
    uint64_t began_us = command->arrived_us > events->searched_at_us ? command->arrived_us : events->searched_at_us;
    events->searched_at_us = kw_server_clock_us();
    uint64_t took_us = events->searched_at_us - began_us, max_us = (uint64_t)length / SEARCHED_ELEMENTS_PER_US;
    events->is_incomplete |= events->search_us > SEARCH_US_MAX;
    events->search_us += took_us < max_us ? took_us : max_us;
}

/* Returns the steps for an event of a list. On failure, the log becomes incomplete. */
static struct kw_text record_steps(rm_context *context, struct followed_key *key, struct kw_text name,
                                   rm_string *key_name) {
    struct kw_part_list_event event = {name, .read = read_list};
    rm_key *list = rm.OpenKey(context, key_name, OPEN_QUIETLY);
    if (list) {
        event.length = (long long)rm.ValueLength(list);
        rm.CloseKey(list);
    }
    const struct logged_command *cause = find_cause(key, key_name);
    if (cause) {
        event.command = cause->argv;
        bool has_searched = kw_text_is(name, "lrem") || kw_text_is(name, "linsert");
        if (has_searched) charge_search(&key->events, cause, event.length);
    }

    struct kw_arena arena = {0};
    struct kw_part part = {.arena = &arena, .steps.arena = &arena};
    if (!kw_part_sequence_record(&part, &key->value, &event)) key->events.is_incomplete = true;
    struct kw_text steps = keep(&key->events, kw_builder_contents(&part.steps));
    kw_arena_deinit(&arena);
    return steps;
}

static int on_key_event(rm_context *context, int type, const char *name, rm_string *key_name) {
    if (other_listener) other_listener(context, type, name, key_name);
    if (kw_followed_keys_owner && kw_followed_keys_owner->on_event)
        kw_followed_keys_owner->on_event(kw_text_of(key_name));
    if (!keys) return RM_OK;

    struct followed_key *key = find_key(kw_text_of(key_name));
    if (!key) return RM_OK;

    /* The expiry time is read only at the end, so its changes need no log. */
    if (strcmp(name, "expire") == 0 || strcmp(name, "persist") == 0) return RM_OK;

    struct kw_part_event event = {.name = keep(&key->events, (struct kw_text){name, strlen(name)})};
    if (kw_part_sequence_needs_records(&key->value)) {
        key->events.is_incomplete |= type != RM_ON_LIST;
        if (!key->events.is_incomplete) event.steps = record_steps(context, key, event.name, key_name);
    }
    if (!key->events.is_incomplete) kw_builder_append(&key->events.items, &event, sizeof(event));
    key->was_deleted |= strcmp(name, "del") == 0;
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
    (void)kw_name_map_set(&index_by_name, kw_text_of(key->name), 0);
    clear_log(&key->events);
    clear_log(&key->commands[0]);
    clear_log(&key->commands[1]);
    kw_arena_deinit(&key->value.arena);
    rm.FreeString(NULL, key->name);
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
    *key = (struct followed_key){keys,   kw_string_new(name), kw_string_new(copy),
                                 target, .bytes = bytes,      .epoch = kw_queued_commands_epoch};
    keys = key;
    (void)kw_name_map_set(&index_by_name, name, (uintptr_t)key);
}

bool kw_followed_keys_contain(struct kw_text name) {
    const struct followed_key *key = find_key(name);
    return key && !key->was_deleted;
}

struct kw_text_list kw_followed_keys_list(struct kw_arena *arena) {
    struct kw_builder names = {.arena = arena};
    for (const struct followed_key *key = keys; key; key = key->next) {
        kw_builder_push(&names, kw_text_of(key->name));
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

/* Returns false if the copy must start over. A command that may still be queued is used again in the next round. */
static bool follow(struct followed_key *key, struct kw_part *part) {
    struct change_log events = key->events; /* reading the key can add more */
    struct kw_builder commands = {.arena = part->arena};
    key->events = (struct change_log){0};
    for (int i = 0; i < 2; i++) {
        kw_builder_text(&commands, kw_builder_contents(&key->commands[i].items));
        events.is_incomplete |= key->commands[i].is_incomplete;
    }
    const struct kw_part_changes changes = {
        (const struct kw_part_event *)(void *)events.items.data, events.items.len / sizeof(struct kw_part_event),
        (const struct kw_text_list *)(void *)commands.data, commands.len / sizeof(struct kw_text_list)};

    bool succeeded;
    if (!key->value.type)
        succeeded = true; /* there is no copy to update yet */
    else if (events.is_incomplete)
        succeeded = false;
    else
        succeeded = kw_part_value_follow(part, &key->value, &changes);

    clear_log(&events);
    for (int i = 0; i < 2; i++)
        if (key->commands[i].epoch <= kw_queued_commands_settled) clear_log(&key->commands[i]);
    return succeeded;
}

/* Each attempt has its own tag, because the target may still report a failure of the previous one. */
static void discard_copy(struct followed_key *key, struct kw_part *part) {
    static long long tags;
    key->tag = ++tags;
    kw_arena_deinit(&key->value.arena);
    key->value = (struct kw_part_value){.name = kw_text_of(key->name)};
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
    if (!key->was_deleted && !can_start(key, part, mode)) return true;

    long long large_bytes = kw_followed_keys_owner->large_bytes;
    const struct kw_part_value_type *type = kw_part_value_type_of(part, kw_text_of(key->name));
    key->bytes = kw_part_value_size(part, kw_text_of(key->name), 2 * large_bytes); /* as in key_size.lua */
    key->was_deleted = false;
    if (!type || key->bytes <= large_bytes / 2) return false;

    key->needs_commands |= type->needs_commands;
    if (!can_start(key, part, mode)) return true;

    /* A command that was queued before the key was added is not in the log, so the copy would miss its write. */
    if (key->epoch > kw_queued_commands_settled) return true;

    discard_copy(key, part);
    key->value.type = type;
    return true;
}

/* Gives the copy its key's expiry time, or removes it again if the key was unlocked, because it may then change. */
static void copy_expiry(struct followed_key *key, struct kw_part *part, bool is_wanted) {
    if (is_wanted == key->has_read_expiry) return;
    key->has_read_expiry = is_wanted;

    if (is_wanted) {
        struct kw_reply_token at_ms =
            kw_reply_head(kw_part_call(part, KW_LIST(KW_TEXT("PEXPIRETIME"), key->value.name)));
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
    bool is_followed = follow(key, part);
    bool has_failed_on_target = key->value.type && is_reported(ack, key->tag);
    if (!is_followed || has_failed_on_target) fail_attempt(key, part, mode);

    if (!key->value.type) {
        bool stays = prepare(key, part, mode);
        if (!key->value.type) return stays; /* no attempt has started */
    }

    kw_part_value_read(part, &key->value);
    copy_expiry(key, part, mode.sets_expiry && key->value.is_complete);
    if (key->value.is_complete && !key->complete_us) key->complete_us = used_us;
    key->needs_commands |= key->value.has_expiring_fields;
    if (part->error.len)
        fail_attempt(key, part, mode);
    else if (needs_open_slot(key, mode))
        discard_copy(key, part);
    return true;
}

/* Returns true if more rounds in this mode would not bring the copy any further. */
static bool is_ready(const struct followed_key *key, struct kw_followed_keys_mode mode) {
    if (!key->value.type) return must_wait(key, mode);
    if (!key->value.is_complete) return false;
    if (!mode.is_locked) return true;

    /* The copy is about to replace the key. A command that was queued before the lock could still write to the key. */
    bool may_have_queued_write = key->commands[0].epoch || key->commands[1].epoch;
    return !key->value.is_inexact && !may_have_queued_write;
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
    status->copied_bytes += (long long)((double)key->bytes * kw_part_value_progress(&key->value));
}

struct kw_followed_keys_status kw_followed_keys_read(struct kw_part *part, struct kw_text ack,
                                                     struct kw_followed_keys_mode mode) {
    struct kw_followed_keys_status status = {.is_ready = true, .change_cost = (long long)logged_bytes / 2};
    used_us = kw_server_clock_us();
    kw_queued_commands_update(mode.closes_multi);

    struct followed_key **link = &keys;
    while (*link) {
        struct followed_key *key = *link;
        status.change_cost += (long long)key->events.search_us * COST_PER_US;
        bool stays = read_key(key, part, ack, mode);
        send_steps(key, part);

        if (stays) {
            add_to_status(&status, key, mode);
            link = &key->next;
        } else {
            if (kw_followed_keys_owner->on_drop) kw_followed_keys_owner->on_drop(kw_text_of(key->name));
            remove_key(link);
        }
    }
    return status;
}
