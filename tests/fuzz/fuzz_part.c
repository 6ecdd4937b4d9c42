/*
 * Feeds records, steps and stored values to a node's parts (module/batch/protocol/). Each line of the input is one
 * action. In it, ~ stands for CRLF and ^ for a null byte. ID, FLAGS and VERB are one digit each.
 *
 *     P RECORD, S STEP      a request as it is, without the space
 *     p ID FLAGS ENTRIES    a record with a valid header
 *     s ID VERB             a valid step
 *     v ID VALUE            replaces the part's key, and starts a new term
 *     e ID                  evicts that key
 *     t                     lets time pass, and runs the timers
 *
 * Besides memory errors, leaks and assertions, it checks that each request gets exactly one reply, and that an entry
 * runs only after it has been read without an error.
 */
#include <stdio.h>
#include <stdlib.h>

#include "module/batch/protocol/part_execution.h"
#include "module/batch/protocol/part_prepare.h"
#include "module/batch/protocol/part_steps.h"
#include "module/batch/protocol/part_store.h"
#include "module/lib/reply.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { IDS = 8, HEADER_SIZE = KW_RECORD_FIELDS * 8 + KW_SCOPE_SIZE };

struct rm_string {
    size_t len;
    char bytes[];
};

rm_api rm;

static struct kw_part_node node;
static rm_string *stored[IDS]; /* by timestamp; the keys of other parts are dropped */
static uint64_t clock_ms;
static long replies_due;

static void require(bool holds) {
    if (!holds) abort();
}

static rm_string *create_string(rm_context *context KW_UNUSED, const char *bytes, size_t len) {
    rm_string *string = malloc(sizeof(*string) + len);
    string->len = len;
    memcpy(string->bytes, bytes, len);
    return string;
}

static const char *read_string(const rm_string *string, size_t *len) {
    *len = string->len;
    return string->bytes;
}

static void free_string(rm_context *context KW_UNUSED, rm_string *string) {
    free(string);
}

static void abort_on_log(rm_context *context KW_UNUSED, const char *level KW_UNUSED, const char *format, ...) {
    (void)fputs(format, stderr);
    abort();
}

/* ---- The server */

static uint64_t now_ms(void) {
    return clock_ms;
}

static uint64_t wall_us(void) {
    return clock_ms * 1000;
}

static const struct kw_server_command *describe(struct kw_text_list argv) {
    static const struct kw_server_command commands[] = {
        {.name = {"get", 3}, .arity = 2, .first_key = 1, .last_key = 1, .key_step = 1, .has_fixed_keys = true},
        {.name = {"mset", 4}, -3, 1, -1, 2, .may_replicate = true, .denies_oom = true, .has_fixed_keys = true},
        {.name = {"blpop", 5}, -3, 1, -2, 1, .may_replicate = true, .has_fixed_keys = true},
        {.name = {"object", 6}, -2, 2, 2, 1, .has_subcommands = true, .has_fixed_keys = true},
        {.name = {"eval", 4}, .arity = -3},
        {.name = {"evalsha_ro", 10}, .arity = -3},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(commands); i++)
        if (kw_text_is(argv.items[0], commands[i].name.data)) return &commands[i];
    return NULL;
}

static bool is_available(bool writes KW_UNUSED) {
    return true;
}

static bool has_slot(int slot, bool writes KW_UNUSED) {
    require(slot >= 0 && slot < KW_SLOT_COUNT);
    return slot % 16 != 15;
}

static bool is_odd_slot(int slot) {
    return has_slot(slot, false) && slot % 2 == 1;
}

static void check_slot(int slot) {
    (void)has_slot(slot, false);
}

static enum kw_batch_refusal check_key(const struct kw_part_use *use, bool may_change KW_UNUSED) {
    return use->key.len == 0 ? KW_REFUSAL_LOCKED : 0;
}

static void reserve(int slot, uint64_t since_ms KW_UNUSED, uint64_t ttl_ms KW_UNUSED) {
    check_slot(slot);
}

static void touch(uint32_t scope) {
    require(scope >> KW_SCOPE_KEY_SHIFT != 0);
}

static bool is_long(struct kw_text text) {
    return text.len > 1;
}

static rm_string **find_stored(struct kw_text key) {
    struct kw_part_name name;
    require(kw_part_record_parse_key(key, &name));
    return name.id.timestamp_us < IDS && name.id.origin == 0 && name.slot == 0 ? &stored[name.id.timestamp_us] : NULL;
}

static enum kw_part_presence load(struct kw_text key, rm_string **value) {
    rm_string **found = find_stored(key);
    if (!found || !*found) return KW_PART_MISSING;
    *value = kw_string_new(kw_text_of(*found));
    return KW_PART_FOUND;
}

static void store(struct kw_text key, rm_string *value) {
    rm_string **found = find_stored(key);
    if (!found) return;
    free(*found);
    *found = value ? kw_string_new(kw_text_of(value)) : NULL;
}

static void store_state(struct kw_text key, const char state[KW_PART_STATE_SIZE]) {
    rm_string **found = find_stored(key);
    if (!found) return;
    require(*found && (*found)->len >= KW_PART_STATE_SIZE);
    memcpy((*found)->bytes, state, KW_PART_STATE_SIZE);
}

static void remove_key(struct kw_text key) {
    store(key, NULL);
}

static void read_text(struct kw_text text) {
    free(kw_string_new(text));
}

static struct kw_text run(const struct kw_part_entry *entry, bool may_write KW_UNUSED) {
    struct kw_text rest = entry->arguments, argument;
    for (size_t i = 0; i < entry->argument_count; i++) require(kw_reply_read_bulk(&rest, &argument));
    require(rest.len == 0);
    return entry->is_script ? KW_TEXT("-NOSCRIPT\r\n") : entry->arguments;
}

static rm_string *current_user(void) {
    return kw_string_new(KW_TEXT("user"));
}

static bool set_user(rm_string *user) {
    return is_long(kw_text_of(user));
}

static void schedule_stages(void) {
    require(!TAILQ_EMPTY(&node.staged));
}

static void reply(struct kw_text text) {
    require(text.len > 0 && replies_due-- > 0);
    read_text(text);
}

static void *block(bool awaits_turn KW_UNUSED) {
    return &node;
}

static void wake(void *client KW_UNUSED, struct kw_text text) {
    reply(text);
}

static const struct kw_part_server server = {
    .now_ms = now_ms,
    .wall_us = wall_us,
    .describe = describe,
    .is_available = is_available,
    .has_slot = has_slot,
    .is_out_of_memory = is_odd_slot,
    .check_key = check_key,
    .reserve = reserve,
    .on_lock = check_slot,
    .touch = touch,
    .may_have_waiters = is_odd_slot,
    .serves_waiter = is_long,
    .unblock_pushers = is_long,
    .load = load,
    .store = store,
    .store_state = store_state,
    .remove = remove_key,
    .evict = read_text,
    .run = run,
    .has_script = is_long,
    .current_user = current_user,
    .set_user = set_user,
    .schedule_stages = schedule_stages,
    .reply = reply,
    .reply_piece = read_text,
    .block = block,
    .wake = wake,
};

/* ---- Actions */

static void prepare(struct kw_text record) {
    replies_due++;
    if (!kw_part_prepare_run(&node, kw_string_new(record), true)) replies_due--;
}

static void run_step(struct kw_text step) {
    replies_due++;
    if (!kw_part_steps_run(&node, step, true)) replies_due--;
}

static void prepare_entries(uint64_t id, uint64_t flags, struct kw_text entries) {
    char *record = calloc(1, HEADER_SIZE + entries.len);
    kw_seal_wire_put(record, KW_RECORD_FORMAT, KW_BATCH_FORMAT);
    kw_seal_wire_put(record, KW_RECORD_TIMESTAMP, id);
    kw_seal_wire_put(record, KW_RECORD_FLAGS, flags);
    kw_seal_wire_put(record, KW_RECORD_RESERVE_MS, id % 2);
    kw_seal_wire_put(record, KW_RECORD_PARTICIPANTS, 1);
    memcpy(record + HEADER_SIZE, entries.data, entries.len);
    prepare((struct kw_text){record, HEADER_SIZE + entries.len});
    free(record);
}

static void run_action(struct kw_text line) {
    uint64_t id = line.len > 1 ? (uint8_t)line.data[1] % IDS : 0, digit = line.len > 2 ? line.data[2] & 15 : 0;
    char buffer[KW_PART_NAME_SIZE], step[KW_STEP_FIELDS * 8] = {(char)digit};
    struct kw_text key = kw_part_record_key((struct kw_part_name){.id.timestamp_us = id}, buffer);
    char action = line.data[0];
    if (action == 'P') prepare(kw_text_from(line, 1));
    if (action == 'S') run_step(kw_text_from(line, 1));
    if (action == 'p' && line.len > 2) prepare_entries(id, digit, kw_text_from(line, 3));
    if (action == 's') {
        kw_seal_wire_put(step, KW_STEP_TIMESTAMP, id);
        run_step((struct kw_text){step, sizeof(step)});
    } else if (action == 'v' && line.len > 1) {
        free(stored[id]);
        stored[id] = kw_string_new(kw_text_from(line, 2));
        kw_part_store_on_new_key(&node, key);
        kw_part_store_on_new_term(&node, true);
    } else if (action == 'e' && stored[id]) {
        kw_part_store_on_eviction(&node, key);
        remove_key(key);
    } else if (action == 't') {
        clock_ms += KW_BATCH_TOMBSTONE_MS / 3;
        kw_part_execution_run_stages(&node);
        (void)kw_part_steps_expire_waits(&node);
        kw_part_store_tick(&node);
    }
}

static void run_line(struct kw_text line) {
    char *decoded = malloc(2 * line.len + 1), *at = decoded;
    for (size_t i = 0; i < line.len; i++) {
        if (line.data[i] == '~')
            at = mempcpy(at, "\r\n", 2);
        else
            *at++ = (char)(line.data[i] == '^' ? 0 : line.data[i]);
    }
    rm_string *exact = kw_string_new((struct kw_text){decoded, (size_t)(at - decoded)});
    if (exact->len > 0) run_action(kw_text_of(exact));
    free(exact);
    free(decoded);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    rm = (rm_api){.Alloc = malloc,
                  .Calloc = calloc,
                  .Realloc = realloc,
                  .Free = free,
                  .CreateString = create_string,
                  .StringPtrLen = read_string,
                  .FreeString = free_string,
                  .Log = abort_on_log};
    clock_ms = 1;
    kw_part_store_init(&node, &server);
    for (struct kw_text rest = {(const char *)data, size}; rest.len > 0;) {
        const char *newline = memchr(rest.data, '\n', rest.len);
        size_t len = newline ? (size_t)(newline - rest.data) : rest.len;
        run_line((struct kw_text){rest.data, len});
        rest = kw_text_from(rest, len + (newline != NULL));
    }
    kw_part_store_deinit(&node);
    require(replies_due == 0);
    for (size_t i = 0; i < IDS; i++) {
        free(stored[i]);
        stored[i] = NULL;
    }
    return 0;
}
