/* The readers return parts of their input. An entry is checked once, so that its arguments can be read without checks.
 */
#include "module/batch/protocol/part_record.h"

#include "module/lib/assert.h"
#include "module/lib/reply.h"

#define KEY_PREFIX "keyway:{"
#define KEY_KIND   "part:"

enum { FIELD_SIZE = 8, HEX_DIGITS = 16, MAX_ARGUMENTS = INT32_MAX / 2 };
enum { STATE_FORMAT, STATE_KIND, STATE_FLAGS, STATE_ZERO, STATE_PROGRESS };

/* ---- Names */

static char *print_hex(char *at, uint64_t number) {
    for (int shift = 4 * (HEX_DIGITS - 1); shift >= 0; shift -= 4) *at++ = "0123456789abcdef"[number >> shift & 15];
    return at;
}

static bool parse_hex(const char *digits, uint64_t *number) {
    *number = 0;
    for (int i = 0; i < HEX_DIGITS; i++) {
        bool is_letter = digits[i] >= 'a' && digits[i] <= 'f';
        if (!is_letter && (digits[i] < '0' || digits[i] > '9')) return false;
        *number = *number << 4 | (uint64_t)(is_letter ? digits[i] - 'a' + 10 : digits[i] - '0');
    }
    return true;
}

struct kw_text kw_part_record_key(struct kw_part_name name, char buffer[KW_PART_NAME_SIZE]) {
    KW_MODULE_ASSERT(name.slot >= 0 && name.slot < KW_SLOT_COUNT);
    char *at = mempcpy(buffer, KEY_PREFIX, strlen(KEY_PREFIX));
    at = mempcpy(at, kw_slot_tag((unsigned)name.slot), KW_SLOT_TAG_LEN);
    *at++ = '}';
    at = mempcpy(at, KEY_KIND, strlen(KEY_KIND));
    at = print_hex(at, name.id.timestamp_us);
    (void)print_hex(at, name.id.origin);
    return (struct kw_text){buffer, KW_PART_NAME_SIZE};
}

bool kw_part_record_parse_key(struct kw_text key, struct kw_part_name *name) {
    struct kw_text id = key;
    if (key.len != KW_PART_NAME_SIZE || !kw_key_skip_tag(&id) || !kw_text_skip(&id, KEY_KIND)) return false;
    name->slot = kw_key_slot(key);
    if (memcmp(key.data + strlen(KEY_PREFIX), kw_slot_tag((unsigned)name->slot), KW_SLOT_TAG_LEN) != 0) return false;
    return parse_hex(id.data, &name->id.timestamp_us) && parse_hex(id.data + HEX_DIGITS, &name->id.origin);
}

/* ---- States, headers and steps */

void kw_part_record_print_state(struct kw_part_state state, char bytes[KW_PART_STATE_SIZE]) {
    KW_MODULE_ASSERT(state.kind < KW_PART_UNREAD);
    bytes[STATE_FORMAT] = KW_BATCH_FORMAT;
    bytes[STATE_KIND] = (char)state.kind;
    bytes[STATE_FLAGS] = (char)state.flags;
    bytes[STATE_ZERO] = 0;
    kw_batch_wire_put32(bytes + STATE_PROGRESS, state.progress);
}

bool kw_part_record_parse_state(struct kw_text value, struct kw_part_state *state) {
    if (value.len < KW_PART_STATE_SIZE || value.data[STATE_FORMAT] != KW_BATCH_FORMAT) return false;
    if ((uint8_t)value.data[STATE_KIND] >= KW_PART_UNREAD) return false;
    state->kind = (enum kw_part_kind)value.data[STATE_KIND];
    state->flags = (uint8_t)value.data[STATE_FLAGS];
    state->progress = kw_batch_wire_get32(value.data + STATE_PROGRESS);
    return true;
}

bool kw_part_record_parse_header(struct kw_text value, struct kw_part_header *header) {
    const size_t fixed_size = (size_t)KW_RECORD_FIELDS * FIELD_SIZE;
    if (value.len < fixed_size) return false;
    uint64_t fields[KW_RECORD_FIELDS];
    for (size_t i = 0; i < KW_RECORD_FIELDS; i++) fields[i] = kw_seal_wire_get(value.data, i);

    uint64_t participants = fields[KW_RECORD_PARTICIPANTS];
    if (participants == 0 || participants > (value.len - fixed_size) / KW_SCOPE_SIZE) return false;
    if (fields[KW_RECORD_FLAGS] & ~(uint64_t)(KW_BATCH_READ_ONLY | KW_BATCH_AT_ONCE)) return false;
    if (fields[KW_RECORD_FLAGS] & KW_BATCH_AT_ONCE && participants != 1) return false;
    if (fields[KW_RECORD_SLOT] >= KW_SLOT_COUNT || fields[KW_RECORD_PATIENCE_MS] > INT64_MAX) return false;
    for (size_t i = 0; i < participants; i++)
        if (kw_seal_wire_scope_at(value.data + fixed_size, i) >= KW_SLOT_COUNT) return false;

    *header = (struct kw_part_header){
        .name = {{fields[KW_RECORD_TIMESTAMP], fields[KW_RECORD_ORIGIN]}, (int)fields[KW_RECORD_SLOT]},
        .flags = (unsigned)fields[KW_RECORD_FLAGS],
        .patience_ms = fields[KW_RECORD_PATIENCE_MS],
        .since_ms = fields[KW_RECORD_SINCE_MS],
        .reserve_ms = fields[KW_RECORD_RESERVE_MS],
        .size = fixed_size + participants * KW_SCOPE_SIZE,
    };
    return true;
}

bool kw_part_record_parse_step(struct kw_text text, struct kw_part_step *step) {
    if (text.len != (size_t)KW_STEP_FIELDS * FIELD_SIZE) return false;
    uint64_t verb = kw_seal_wire_get(text.data, KW_STEP_VERB);
    uint64_t slot = verb == KW_BATCH_LIST ? 0 : kw_seal_wire_get(text.data, KW_STEP_SLOT);
    if (verb == KW_BATCH_PREPARE || verb >= KW_BATCH_VERBS || slot >= KW_SLOT_COUNT) return false;

    struct kw_batch_id id = {kw_seal_wire_get(text.data, KW_STEP_TIMESTAMP),
                             kw_seal_wire_get(text.data, KW_STEP_ORIGIN)};
    *step =
        (struct kw_part_step){(enum kw_batch_verb)verb, {id, (int)slot}, kw_seal_wire_get(text.data, KW_STEP_ATTEMPT)};
    return true;
}

/* ---- Entries */

static bool is_read_only_script(struct kw_text name) {
    return kw_text_is(name, "evalsha_ro") || kw_text_is(name, "eval_ro") || kw_text_is(name, "fcall_ro");
}

static bool is_script(struct kw_text name) {
    if (name.len < strlen("eval") || (name.data[2] != 'a' && name.data[2] != 'A')) return false;
    return kw_text_is(name, "evalsha") || kw_text_is(name, "eval") || kw_text_is(name, "fcall") ||
           is_read_only_script(name);
}

static bool is_source(const struct kw_part_entry *entry) {
    enum { RUNNER_LOAD_ARGUMENTS = 4 };
    struct kw_text first = kw_part_record_argument(entry, 0);
    if (kw_text_is(entry->name, "fcall_ro")) return entry->argument_count == RUNNER_LOAD_ARGUMENTS;
    if (entry->argument_count != 2 || !kw_text_is(first, "load")) return false;
    struct kw_text code = kw_part_record_argument(entry, 1);
    return kw_text_is(entry->name, "script") ||
           (kw_text_is(entry->name, "function") && kw_text_skip(&code, "#!lua name=keyway_run_"));
}

bool kw_part_record_read_entry(struct kw_text *entries, struct kw_part_entry *entry) {
    if (entries->len == 0) return false;
    entry->flags = (uint8_t)entries->data[0];
    if (entry->flags &
        ~(unsigned)(KW_ENTRY_RESP3 | KW_ENTRY_JOINED | KW_ENTRY_SOURCE | KW_ENTRY_NEW_TIME | KW_ENTRY_WHOLE_TAG))
        return false;

    struct kw_text rest = kw_text_from(*entries, 1), argument;
    uint64_t count;
    if (!kw_text_skip(&rest, "*") || !kw_text_read_number(&rest, MAX_ARGUMENTS, &count) || count == 0) return false;
    if (!kw_text_skip(&rest, "\r\n") || !kw_reply_read_bulk(&rest, &entry->name)) return false;
    entry->arguments = rest;
    for (uint64_t i = 1; i < count; i++)
        if (!kw_reply_read_bulk(&rest, &argument)) return false;
    entry->arguments.len -= rest.len;
    entry->argument_count = count - 1;
    entry->is_script = is_script(entry->name);

    if (entry->flags & KW_ENTRY_SOURCE && !is_source(entry)) return false;
    *entries = rest;
    return true;
}

static void skip_arguments(struct kw_text *arguments, size_t count) {
    struct kw_text argument;
    while (count > 0 && kw_reply_read_bulk(arguments, &argument)) count--;
}

struct kw_text kw_part_record_argument(const struct kw_part_entry *entry, size_t index) {
    struct kw_text rest = entry->arguments, argument;
    skip_arguments(&rest, index);
    return kw_reply_read_bulk(&rest, &argument) ? argument : KW_TEXT("");
}

/* ---- Keys */

static const struct kw_server_command *describe(struct kw_part_commands *commands, const struct kw_part_entry *entry) {
    if (entry->name.len == 0) return NULL;
    size_t at = ((uint8_t)entry->name.data[0] + entry->name.len) % KW_ARRAY_LEN(commands->recent);
    if (kw_text_equals(commands->recent[at].name, entry->name)) return commands->recent[at].info;

    const struct kw_server_command *info = commands->describe(KW_LIST(entry->name));
    if (info && info->has_subcommands)
        return commands->describe(KW_LIST(entry->name, kw_part_record_argument(entry, 0)));
    commands->recent[at].name = entry->name;
    commands->recent[at].info = info;
    return info;
}

static bool find_script_keys(const struct kw_part_entry *entry, struct kw_part_keys *keys) {
    enum { KEY_COUNT_INDEX = 1, FIRST_KEY_INDEX = 2 };
    long long count;
    if (!kw_text_to_integer(kw_part_record_argument(entry, KEY_COUNT_INDEX), &count)) return false;
    if (count <= 0 || (size_t)count > entry->argument_count - FIRST_KEY_INDEX) return false;

    keys->are_written = !is_read_only_script(entry->name);
    keys->count = (size_t)count;
    skip_arguments(&keys->rest, FIRST_KEY_INDEX);
    return true;
}

bool kw_part_record_find_keys(struct kw_part_commands *commands, const struct kw_part_entry *entry,
                              struct kw_part_keys *keys) {
    const struct kw_server_command *info = describe(commands, entry);
    long long argc = (long long)entry->argument_count + 1;
    *keys = (struct kw_part_keys){.info = info, .rest = entry->arguments, .step = 1};
    if (!info || !kw_server_catalog_accepts_argc(info, argc)) return false;
    if (entry->is_script) return find_script_keys(entry, keys);
    if (!info->has_fixed_keys || info->denies_scripts) return false;

    long long last = info->last_key < 0 ? argc + info->last_key : info->last_key;
    if (last < info->first_key || last >= argc) return false;
    keys->are_written = info->may_replicate;
    keys->step = (size_t)info->key_step;
    keys->count = (size_t)(last - info->first_key) / keys->step + 1;
    skip_arguments(&keys->rest, (size_t)info->first_key - 1);
    return true;
}

bool kw_part_record_next_key(struct kw_part_keys *keys, struct kw_text *key) {
    if (keys->count == 0 || !kw_reply_read_bulk(&keys->rest, key)) return false;
    if (--keys->count > 0) skip_arguments(&keys->rest, keys->step - 1);
    return true;
}
