/*
 * The table "events", which only the state machine writes:
 *
 *   "last"          u64 ID of the newest event
 *   "event ID"      u64 time, u8 type, u32 shard, three u64 numbers, and three texts with a u16 length each
 *   "failovers ID"  for a shard, a u64 count per outcome
 *   "failed NODE"   empty; the node's last event is KW_EVENT_NODE_FAILED
 *
 * A snapshot may contain anything, so a malformed record reads as absent.
 */
#include <stdio.h>

#include "cluster/flush_report.h"
#include "meta/history/state/history_internal.h"
#include "raft/pages/bytes.h"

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

uint64_t kw_history_last_id(const struct kw_meta_state *state) {
    struct kw_reader reader = read_record(state, last_key);
    uint64_t id = kw_reader_number(&reader, 8);
    return id <= KW_META_NUMBER_MAX ? id : 0;
}

static void append_text(struct kw_str *out, struct kw_arg text) {
    if (text.len > KW_EVENT_TEXT_MAX) text.len = KW_EVENT_TEXT_MAX;
    kw_str_append_sized(out, 2, text);
}

void kw_history_append(struct kw_meta_state *state, const struct kw_event *event) {
    KW_ASSERT(event->type < KW_EVENT_STORED_TYPES);
    uint64_t id = kw_history_last_id(state) + 1;
    struct kw_str value = {0}, last = {0};
    kw_str_append_number(&value, 8, state->entry_ms);
    kw_str_append_number(&value, 1, event->type);
    kw_str_append_number(&value, 4, event->shard);
    for (size_t i = 0; i < KW_ARRAY_LEN(event->numbers); i++) kw_str_append_number(&value, 8, event->numbers[i]);
    append_text(&value, event->subject);
    append_text(&value, event->before);
    append_text(&value, event->after);
    write_record(state, key_of("event", id), &value);
    if (id > KW_HISTORY_MAX) delete_record(state, key_of("event", id - KW_HISTORY_MAX));
    kw_str_append_number(&last, 8, id);
    write_record(state, last_key, &last);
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

bool kw_history_get(const struct kw_meta_state *state, uint64_t id, struct kw_event *event) {
    struct kw_reader reader = read_record(state, key_of("event", id));
    event->id = id;
    event->time_ms = kw_reader_number(&reader, 8);
    uint64_t type = kw_reader_number(&reader, 1);
    if (type >= KW_EVENT_STORED_TYPES) return false;
    event->type = (enum kw_event_type)type;
    event->shard = (unsigned)kw_reader_number(&reader, 4);
    for (size_t i = 0; i < KW_ARRAY_LEN(event->numbers); i++) event->numbers[i] = kw_reader_number(&reader, 8);
    event->subject = kw_reader_sized(&reader, 2);
    event->before = kw_reader_sized(&reader, 2);
    event->after = kw_reader_sized(&reader, 2);
    if (reader.bad) return false;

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
