/*
 * An event proves a change, and a write command names the elements that may have changed. A log that overflows, or a
 * change that cannot be followed, makes the copy start over.
 */
#include "module/mover/key_changes.h"

#include "module/mover/queued_commands.h"
#include "module/server/argument.h"
#include "module/server/clock.h"
#include "module/server/name_map.h"

enum { LOG_BYTES_MAX = 64 << 20 }; /* for all keys together; one round has to process it */
/* The target repeats a round's LREM and LINSERT commands in one go, so their time is limited too. */
enum { SEARCH_US_MAX = 100 * 1000, SEARCHED_ELEMENTS_PER_US = 20, COST_PER_US = 200 };
enum { OPEN_QUIETLY = RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS };

struct logged_command {
    struct kw_text address; /* the bytes of the pointer to its key argument */
    struct kw_text_list argv;
    uint64_t arrived_us, epoch;
};

size_t kw_key_changes_count;

static struct kw_name_map first_by_name;
static size_t logged_bytes;

static struct kw_key_changes *find_first(struct kw_text name) {
    return (struct kw_key_changes *)kw_name_map_get(&first_by_name, name);
}

/* ---- Recording */

static void clear_log(struct kw_change_log *log) {
    logged_bytes -= log->bytes;
    kw_arena_deinit(&log->arena);
    *log = (struct kw_change_log){0};
}

/* Returns a copy of the text, unless the log is incomplete. */
static struct kw_text keep(struct kw_change_log *log, struct kw_text text) {
    log->items.arena = &log->arena;
    log->is_incomplete |= logged_bytes + text.len > LOG_BYTES_MAX;
    if (log->is_incomplete) return KW_TEXT("");
    log->bytes += text.len + KW_ELEMENT_COST;
    logged_bytes += text.len + KW_ELEMENT_COST;
    return kw_arena_copy(&log->arena, text);
}

/* `key_position` is that of the followed key, whose address find_cause() looks up. */
static void log_command(struct kw_change_log *log, rm_command *command, int argc, int key_position) {
    struct kw_text *argv = kw_arena_alloc(&log->arena, (size_t)argc * sizeof(*argv));
    for (int i = 0; i < argc; i++) argv[i] = keep(log, kw_argument(command, i));
    struct kw_text_list arguments = {argv, (size_t)argc};
    kw_builder_append(&log->items, &arguments, sizeof(arguments));

    uintptr_t address = (uintptr_t)rm.CommandFilterArgGet(command, key_position);
    struct logged_command *logged = kw_arena_map_put(
        &log->by_address, &log->arena, (struct kw_text){(const char *)&address, sizeof(address)}, sizeof(*logged));
    logged->argv = arguments;
    logged->arrived_us = kw_server_clock_us();
    logged->epoch = kw_queued_commands_epoch;
}

void kw_key_changes_note_command(rm_command *command) {
    if (kw_argument_is(command, 0, "multi")) kw_queued_commands_note_multi();
    const struct kw_server_command *info = kw_server_catalog_find_at(command, 0);
    if (!kw_key_changes_may_write(info)) return;

    int argc = rm.CommandFilterArgsCount(command);
    int last_key = kw_server_catalog_last_written_key(kw_argument(command, 0));
    for (int at = 1; at < argc && at <= last_key; at++) {
        for (struct kw_key_changes *changes = find_first(kw_argument(command, at)); changes; changes = changes->next) {
            struct kw_change_log *log = &changes->commands[kw_queued_commands_epoch % 2];
            log->epoch = kw_queued_commands_epoch;
            if (info && info->is_from_module) log->is_incomplete = true; /* it can write without an event */
            if (!log->is_incomplete) log_command(log, command, argc, at);
        }
    }
}

/*
 * Returns the command that is sending an event, or NULL. The order of the log does not tell, because a command may
 * change nothing, or wait inside MULTI while others run. But an event carries the command's own key argument, and no
 * later command can get that address while this one exists.
 */
static const struct logged_command *find_cause(const struct kw_key_changes *changes, const rm_string *key_name) {
    uintptr_t address = (uintptr_t)key_name;
    const struct logged_command *found = NULL;
    for (int i = 0; i < 2; i++) {
        const struct kw_change_log *log = &changes->commands[i];
        if (log->is_incomplete) return NULL;
        const struct logged_command *logged =
            kw_arena_map_get(&log->by_address, (struct kw_text){(const char *)&address, sizeof(address)});
        if (logged && (!found || logged->epoch > found->epoch)) found = logged;
    }
    return found;
}

static struct kw_text_list read_list(struct kw_arena *arena, struct kw_text name, long long first, long long count) {
    struct kw_builder elements = {.arena = arena};
    rm_key *list = rm.OpenKey(kw_context, find_first(name)->name, OPEN_QUIETLY);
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
static void charge_search(struct kw_change_log *events, const struct logged_command *command, long long length) {
    uint64_t began_us = command->arrived_us > events->searched_at_us ? command->arrived_us : events->searched_at_us;
    events->searched_at_us = kw_server_clock_us();
    uint64_t took_us = events->searched_at_us - began_us, max_us = (uint64_t)length / SEARCHED_ELEMENTS_PER_US;
    events->is_incomplete |= events->search_us > SEARCH_US_MAX;
    events->search_us += took_us < max_us ? took_us : max_us;
}

/* Returns the steps for an event of a list. On failure, the log becomes incomplete. */
static struct kw_text record_steps(rm_context *context, struct kw_key_changes *changes, struct kw_text name,
                                   rm_string *key_name) {
    struct kw_part_list_event event = {name, .read = read_list};
    rm_key *list = rm.OpenKey(context, key_name, OPEN_QUIETLY);
    if (list) {
        event.length = (long long)rm.ValueLength(list);
        rm.CloseKey(list);
    }
    const struct logged_command *cause = find_cause(changes, key_name);
    if (cause) {
        event.command = cause->argv;
        bool has_searched = kw_text_is(name, "lrem") || kw_text_is(name, "linsert");
        if (has_searched) charge_search(&changes->events, cause, event.length);
    }

    struct kw_arena arena = {0};
    struct kw_part part = {.arena = &arena, .steps.arena = &arena};
    if (!kw_part_sequence_record(&part, &changes->value, &event)) changes->events.is_incomplete = true;
    struct kw_text steps = keep(&changes->events, kw_builder_contents(&part.steps));
    kw_arena_deinit(&arena);
    return steps;
}

static void log_event(rm_context *context, struct kw_key_changes *changes, int type, const char *name,
                      rm_string *key_name) {
    struct kw_part_event event = {.name = keep(&changes->events, (struct kw_text){name, strlen(name)})};
    if (kw_part_sequence_needs_records(&changes->value)) {
        changes->events.is_incomplete |= type != RM_ON_LIST;
        if (!changes->events.is_incomplete) event.steps = record_steps(context, changes, event.name, key_name);
    }
    if (!changes->events.is_incomplete) kw_builder_append(&changes->events.items, &event, sizeof(event));
    changes->was_deleted |= strcmp(name, "del") == 0;
}

void kw_key_changes_note_event(rm_context *context, int type, const char *name, rm_string *key_name) {
    /* The expiry time is read only at the end, so its changes need no log. */
    if (strcmp(name, "expire") == 0 || strcmp(name, "persist") == 0) return;
    for (struct kw_key_changes *changes = find_first(kw_text_of(key_name)); changes; changes = changes->next)
        log_event(context, changes, type, name, key_name);
}

/* ---- Following */

void kw_key_changes_init(struct kw_key_changes *changes, struct kw_text name) {
    *changes = (struct kw_key_changes){find_first(name), kw_string_new(name), .epoch = kw_queued_commands_epoch};
    changes->value.name = kw_text_of(changes->name);
    (void)kw_name_map_set(&first_by_name, name, (uintptr_t)changes);
    if (kw_key_changes_count++ == 0) kw_queued_commands_note_multi();
}

void kw_key_changes_deinit(struct kw_key_changes *changes) {
    struct kw_key_changes *first = find_first(kw_text_of(changes->name)), **link = &first;
    while (*link != changes) link = &(*link)->next;
    *link = changes->next;
    (void)kw_name_map_set(&first_by_name, kw_text_of(changes->name), (uintptr_t)first);
    kw_key_changes_count--;

    clear_log(&changes->events);
    clear_log(&changes->commands[0]);
    clear_log(&changes->commands[1]);
    kw_arena_deinit(&changes->value.arena);
    rm.FreeString(NULL, changes->name);
}

bool kw_key_changes_are_complete(const struct kw_key_changes *changes) {
    return changes->epoch <= kw_queued_commands_settled;
}

bool kw_key_changes_may_be_queued(const struct kw_key_changes *changes) {
    return changes->commands[0].epoch || changes->commands[1].epoch;
}

long long kw_key_changes_cost(const struct kw_key_changes *changes) {
    size_t bytes = changes->events.bytes + changes->commands[0].bytes + changes->commands[1].bytes;
    return (long long)(bytes / 2) + (long long)changes->events.search_us * COST_PER_US;
}

/* A command that may still be queued is used again in the next round. */
bool kw_key_changes_follow(struct kw_key_changes *changes, struct kw_part *part) {
    struct kw_change_log events = changes->events; /* reading the key can add more */
    struct kw_builder commands = {.arena = part->arena};
    changes->events = (struct kw_change_log){0};
    for (int i = 0; i < 2; i++) {
        kw_builder_text(&commands, kw_builder_contents(&changes->commands[i].items));
        events.is_incomplete |= changes->commands[i].is_incomplete;
    }
    const struct kw_part_changes logged = {
        (const struct kw_part_event *)(void *)events.items.data, events.items.len / sizeof(struct kw_part_event),
        (const struct kw_text_list *)(void *)commands.data, commands.len / sizeof(struct kw_text_list)};

    bool succeeded;
    if (!changes->value.type)
        succeeded = true; /* there is no copy to update yet */
    else if (events.is_incomplete)
        succeeded = false;
    else
        succeeded = kw_part_value_follow(part, &changes->value, &logged);

    clear_log(&events);
    for (int i = 0; i < 2; i++)
        if (changes->commands[i].epoch <= kw_queued_commands_settled) clear_log(&changes->commands[i]);
    return succeeded;
}
