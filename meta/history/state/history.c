/*
 * The table "events", which only the state machine writes:
 *
 *   "last"          u64 position of the newest event
 *   "event N"       u64 time, u8 type, u32 shard, three u64 numbers, and three texts with a u16 length each. Once
 *                   any event has been folded: u64 ID, u64 count and u64 first time. Until then, the ID is N.
 *   "failovers ID"  for a shard, a u64 count per outcome
 *   "failed NODE"   empty; the node's last event is KW_EVENT_NODE_FAILED
 *
 * A warning that keeps repeating must not push the failovers out of the history. The first occurrence stays as it is.
 * From the third on, each replaces the previous one and inherits its count. It goes to the end with a new ID, so the
 * order still tells the current state, and a reader that follows the IDs sees every occurrence.
 *
 * A snapshot may contain anything, so a malformed record reads as absent.
 */
#include <stdio.h>

#include "cluster/flush_report.h"
#include "meta/history/state/history_internal.h"
#include "meta/state/format_level.h"
#include "raft/pages/bytes.h"

enum { FOLD_WINDOW = 32, FOLD_MS = 24 * 3600 * 1000 }; /* how far back a repeat looks, in events and in time */

struct key {
    char text[48];
};

static const struct key last_key = {"last"};

static struct key key_of(const char *kind, uint64_t id) {
    struct key key;
    snprintf(key.text, sizeof(key.text), "%s %llu", kind, (unsigned long long)id);
    return key;
}

static struct kw_reader read_record(const struct kw_meta_state *state, struct key key) {
    struct kw_pages_table_item item;
    kw_meta_state_get(state, KW_META_EVENTS, key.text, &item);
    return kw_reader_of(item.value, item.value_len);
}

/* Frees `value`. */
static void write_record(struct kw_meta_state *state, struct key key, struct kw_str *value) {
    kw_pages_table_put(state->tables[KW_META_EVENTS], key.text, strlen(key.text), value->data, value->len,
                       state->clock);
    kw_str_deinit(value);
}

static void delete_record(struct kw_meta_state *state, struct key key) {
    kw_pages_table_delete(state->tables[KW_META_EVENTS], key.text, strlen(key.text));
}

/* ---- events */

uint64_t kw_history_last_position(const struct kw_meta_state *state) {
    struct kw_reader reader = read_record(state, last_key);
    uint64_t id = kw_reader_number(&reader, 8);
    return id <= KW_META_NUMBER_MAX ? id : 0;
}

static void append_text(struct kw_str *out, struct kw_arg text) {
    if (text.len > KW_EVENT_TEXT_MAX) text.len = KW_EVENT_TEXT_MAX;
    kw_str_append_sized(out, 2, text);
}

static void encode(const struct kw_event *event, struct kw_str *value) {
    kw_str_append_number(value, 8, event->time_ms);
    kw_str_append_number(value, 1, event->type);
    kw_str_append_number(value, 4, event->shard);
    for (size_t i = 0; i < KW_ARRAY_LEN(event->numbers); i++) kw_str_append_number(value, 8, event->numbers[i]);
    append_text(value, event->subject);
    append_text(value, event->before);
    append_text(value, event->after);
    if (event->id == event->position && event->count == 1) return;
    kw_str_append_number(value, 8, event->id);
    kw_str_append_number(value, 8, event->count);
    kw_str_append_number(value, 8, event->first_ms);
}

/* The event's texts may point into the table. */
static void store(struct kw_meta_state *state, const struct kw_event *event) {
    struct kw_str value = {0};
    encode(event, &value);
    write_record(state, key_of("event", event->position), &value);
}

/* Reads an event with the type that it was stored with. */
static bool load(const struct kw_meta_state *state, uint64_t position, struct kw_event *event) {
    struct kw_reader reader = read_record(state, key_of("event", position));
    event->position = event->id = position;
    event->count = 1;
    event->first_ms = event->time_ms = kw_reader_number(&reader, 8);
    uint64_t type = kw_reader_number(&reader, 1);
    if (type >= KW_EVENT_STORED_TYPES) return false;
    event->type = (enum kw_event_type)type;
    event->shard = (unsigned)kw_reader_number(&reader, 4);
    for (size_t i = 0; i < KW_ARRAY_LEN(event->numbers); i++) event->numbers[i] = kw_reader_number(&reader, 8);
    event->subject = kw_reader_sized(&reader, 2);
    event->before = kw_reader_sized(&reader, 2);
    event->after = kw_reader_sized(&reader, 2);
    if (reader.bad) return false;

    uint64_t id = kw_reader_number(&reader, 8), count = kw_reader_number(&reader, 8),
             first_ms = kw_reader_number(&reader, 8);
    if (reader.bad || id > KW_META_NUMBER_MAX || count > KW_META_NUMBER_MAX) return true;
    event->id = id;
    event->count = count;
    event->first_ms = first_ms;
    return true;
}

static bool is_stored_text(struct kw_arg stored, struct kw_arg text) {
    if (text.len > KW_EVENT_TEXT_MAX) text.len = KW_EVENT_TEXT_MAX;
    return kw_arg_same(stored, text);
}

static bool is_repeat(const struct kw_event *stored, const struct kw_event *event) {
    if (stored->type != event->type || stored->shard != event->shard) return false;
    if (memcmp(stored->numbers, event->numbers, sizeof(event->numbers)) != 0) return false;
    return is_stored_text(stored->subject, event->subject) && is_stored_text(stored->before, event->before) &&
           is_stored_text(stored->after, event->after);
}

/* A change of a setting and a flush are an audit trail, and flushes have a limit of their own. */
static bool may_fold(const struct kw_event *event) {
    if (event->type == KW_EVENT_FAILBACK) return !kw_starts_with(event->after.data, event->after.len, KW_FLUSH_TEXT);
    return event->type != KW_EVENT_SETTING_CHANGED && event->type != KW_EVENT_NODE_SETTING_CHANGED;
}

/* Finds the latest occurrence, unless it is the first. The events that led to a failover stay in front of it. */
static bool find_repeat(const struct kw_meta_state *state, const struct kw_event *event, struct kw_event *latest) {
    if (kw_meta_state_level(state) < KW_FORMAT_LEVEL_REPEATS || !may_fold(event)) return false;
    uint64_t last = kw_history_last_position(state);
    bool has_latest = false;
    struct kw_event stored;
    for (uint64_t position = last; last - position < FOLD_WINDOW && load(state, position, &stored); position--) {
        if (stored.type == KW_EVENT_FAILOVER_COMPLETED || stored.time_ms + FOLD_MS < state->entry_ms) break;
        if (!is_repeat(&stored, event)) continue;
        if (has_latest) return true;
        *latest = stored;
        if (stored.count > 1) return true;
        has_latest = true;
    }
    return false;
}

void kw_history_append(struct kw_meta_state *state, const struct kw_event *event) {
    KW_ASSERT(event->type < KW_EVENT_STORED_TYPES);
    uint64_t last = kw_history_last_position(state);
    struct kw_event added = *event, other;
    added.id = (load(state, last, &other) ? other.id : last) + 1;
    added.position = last + 1;
    added.count = 1;
    added.first_ms = added.time_ms = state->entry_ms;
    if (find_repeat(state, event, &other)) {
        added.position = last;
        added.count += other.count;
        added.first_ms = other.first_ms;
        for (uint64_t position = other.position + 1; position <= last && load(state, position, &other); position++) {
            other.position--;
            store(state, &other);
        }
    }
    store(state, &added);
    if (added.position > KW_HISTORY_MAX) delete_record(state, key_of("event", added.position - KW_HISTORY_MAX));
    struct kw_str value = {0};
    kw_str_append_number(&value, 8, added.position);
    write_record(state, last_key, &value);
}

uint64_t kw_history_position_after(const struct kw_meta_state *state, uint64_t id) {
    uint64_t last = kw_history_last_position(state), position = last;
    struct kw_event event;
    while (position > 0 && last - position < KW_HISTORY_MAX && !(load(state, position, &event) && event.id <= id))
        position--;
    return position + 1;
}

/* See KW_WRITES_LOST_TEXT. */
static void unwrap(struct kw_event *event, const char *prefix, enum kw_event_type type) {
    if (event->type != KW_EVENT_FAILBACK) return;
    if (!kw_starts_with(event->after.data, event->after.len, prefix)) return;
    uint64_t shard;
    (void)kw_arg_cut(&event->after, ' ');
    event->type = type;
    event->shard = kw_arg_uint(kw_arg_cut(&event->after, ' '), UINT32_MAX, &shard) ? (unsigned)shard : 0;
    event->subject = kw_arg_cut(&event->after, ' ');
}

static void unwrap_flush(struct kw_event *event) {
    if (!kw_starts_with(event->after.data, event->after.len, KW_FLUSH_TEXT)) return;
    struct kw_flush_report report;
    (void)kw_arg_cut(&event->after, ' ');
    if (!kw_flush_report_parse(&report, event->after)) return;
    event->type = KW_EVENT_FLUSH;
    event->subject = report.address;
}

bool kw_history_get(const struct kw_meta_state *state, uint64_t position, struct kw_event *event) {
    if (!load(state, position, event)) return false;

    unwrap(event, KW_WRITES_LOST_TEXT, KW_EVENT_WRITES_LOST);
    unwrap(event, KW_DISK_FAILED_TEXT, KW_EVENT_DISK_FAILED);
    unwrap(event, KW_HOST_DOWN_TEXT, KW_EVENT_HOST_DOWN);
    unwrap(event, KW_HOST_UP_TEXT, KW_EVENT_HOST_UP);
    if (event->type == KW_EVENT_FAILBACK) unwrap_flush(event);
    return true;
}

/* ---- failover counts */

uint64_t kw_history_failover_count(const struct kw_meta_state *state, unsigned shard, unsigned outcome) {
    struct kw_reader reader = read_record(state, key_of("failovers", shard));
    kw_reader_take(&reader, 8 * (size_t)outcome);
    return kw_reader_number(&reader, 8);
}

void kw_history_count_failover(struct kw_meta_state *state, unsigned shard, unsigned outcome) {
    struct kw_str value = {0};
    for (unsigned i = 0; i < KW_FAILOVER_OUTCOMES; i++)
        kw_str_append_number(&value, 8, kw_history_failover_count(state, shard, i) + (i == outcome));
    write_record(state, key_of("failovers", shard), &value);
}

void kw_history_forget_shard(struct kw_meta_state *state, unsigned shard) {
    delete_record(state, key_of("failovers", shard));
}

/* ---- failed nodes */

bool kw_history_set_failed(struct kw_meta_state *state, const char *node_id, bool failed) {
    struct kw_pages_table *table = state->tables[KW_META_EVENTS];
    struct key key;
    size_t len = (size_t)snprintf(key.text, sizeof(key.text), "failed %.*s", KW_TOPO_ID_LEN, node_id);
    return failed ? !kw_pages_table_put(table, key.text, len, "", 0, state->clock)
                  : kw_pages_table_delete(table, key.text, len);
}
