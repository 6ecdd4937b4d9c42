/*
 * Tells a proxy which of a client's streams are worth reading. The streams are in many slots, so the command declares
 * no keys, and neither the server nor the filter checks them. It therefore checks the lease, the slots, the families
 * and the locks itself. In any doubt, it leaves the stream to a real read.
 */
#include "module/streams/stream_peek.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/seal_wire.h"
#include "cluster/stream_peek.h"
#include "module/batch/node/part_index.h"
#include "module/families/families.h"
#include "module/lease/fence.h"
#include "module/lib/builder.h"
#include "module/lib/reply.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/node_table.h"
#include "module/server/stable_slots.h"
#include "module/streams/group_positions.h"
#include "module/streams/stream_versions.h"
#include "module/txn/node/lock_index.h"

enum { FIRST_KEY = 5, CLUSTER_CHECK_US = 1000 * 1000 };

struct peek {
    rm_context *context;
    struct kw_arena scratch; /* for one stream */
    uint64_t limit, refresh_ms;
    struct kw_text group, consumer;
};

struct finding {
    int index;
    long long result; /* a number of entries, or an enum kw_peek_result */
    bool has_last_id; /* the reply has that instead */
    rm_stream_id last_id;
    rm_stream_id delivered; /* the group's position, unless the stream is idle */
};

static bool parse_id(struct kw_text text, rm_stream_id *id) {
    enum { MAX_LEN = 41 }; /* the server rejects too many leading zeros */
    *id = (rm_stream_id){0};
    if (text.len > MAX_LEN || !kw_text_read_number(&text, UINT64_MAX, &id->ms)) return false;
    return text.len == 0 || (kw_text_skip(&text, "-") && kw_text_to_number(text, UINT64_MAX, &id->sequence));
}

static bool is_after(rm_stream_id a, rm_stream_id b) {
    return a.ms != b.ms ? a.ms > b.ms : a.sequence > b.sequence;
}

/* Counts from the end, so an idle stream costs one entry. */
static long long count_entries_after(const struct peek *peek, rm_key *stream, rm_stream_id position) {
    uint64_t count = 0;
    rm_stream_id id;
    long fields;
    if (rm.StreamIteratorStart(stream, RM_STREAM_REVERSE, NULL, NULL) != RM_OK) return KW_PEEK_UNKNOWN;
    while (count < peek->limit && rm.StreamIteratorNextID(stream, &id, &fields) == RM_OK && is_after(id, position)) {
        /* The iterator requires this before it moves on. */
        for (; fields > 0; fields--) rm.StreamIteratorNextField(stream, NULL, NULL);
        count++;
    }
    rm.StreamIteratorStop(stream);
    return count == peek->limit ? KW_PEEK_MANY : (long long)count;
}

/* Leaves `*id` alone if the stream is empty. */
static bool find_last_id(rm_key *stream, rm_stream_id *id) {
    if (rm.StreamIteratorStart(stream, RM_STREAM_REVERSE, NULL, NULL) != RM_OK) return false;
    rm.StreamIteratorNextID(stream, id, NULL);
    rm.StreamIteratorStop(stream);
    return true;
}

/* ---- Consumer groups */

/* Returns false if there is no such group. */
static bool query_position(struct peek *peek, rm_string *name, rm_stream_id *position) {
    kw_server_call_is_running = true;
    struct kw_text reply = kw_server_call_copy(&peek->scratch, rm.Call(peek->context, "XINFO", "cs", "GROUPS", name));
    kw_server_call_is_running = false;
    struct kw_text_list groups = kw_reply_elements(&peek->scratch, reply);
    for (size_t i = 0; i < groups.count; i++) {
        if (kw_text_equals(kw_reply_string(kw_reply_field(groups.items[i], "name")), peek->group))
            return parse_id(kw_reply_string(kw_reply_field(groups.items[i], "last-delivered-id")), position);
    }
    return false;
}

/* Since Redis 7.2, even a read that finds nothing creates its consumer and resets the idle time. */
static bool takes_refresh(const struct peek *peek, struct kw_group_position *position) {
    bool counts_empty_reads = rm.CommandFilterGetClientId != NULL;
    uint64_t now_us = kw_server_clock_us();
    bool is_fresh = position->refreshed_us && now_us - position->refreshed_us < peek->refresh_ms * 1000;
    if (!counts_empty_reads || is_fresh) return false;
    position->refreshed_us = now_us;
    return true;
}

/* With `delivered`, updates the cache. Otherwise, the result may include entries that the group has delivered. */
static long long count_undelivered(struct peek *peek, rm_string *name, const rm_stream_id *delivered) {
    rm_key *stream = rm.OpenKey(peek->context, name, RM_OPEN_READ);
    if (!stream) return KW_PEEK_UNKNOWN;
    struct kw_group_position *position =
        kw_group_positions_get(&peek->scratch, kw_text_of(name), peek->group, peek->consumer);
    if (position && delivered) {
        position->is_known = true;
        position->delivered = *delivered;
    }
    long long result = KW_PEEK_UNKNOWN;
    if (position && position->is_known) result = count_entries_after(peek, stream, position->delivered);
    rm.CloseKey(stream);
    return result == KW_PEEK_IDLE && takes_refresh(peek, position) ? KW_PEEK_REFRESH : result;
}

static bool is_idle(long long result) {
    return result == KW_PEEK_IDLE || result == KW_PEEK_REFRESH;
}

static struct finding peek_for_group(struct peek *peek, rm_string *name) {
    rm_stream_id delivered;
    kw_arena_reset(&peek->scratch);
    struct finding found = {.result = count_undelivered(peek, name, NULL)};
    if (is_idle(found.result)) return found;
    found.result = query_position(peek, name, &delivered) ? count_undelivered(peek, name, &delivered) : KW_PEEK_UNKNOWN;
    if (found.result != KW_PEEK_UNKNOWN && !is_idle(found.result)) found.delivered = delivered;
    return found;
}

/* ---- Versions */

/* Call it after the key has been looked up, which can expire it. */
static uint64_t version_of(struct kw_text key, rm_stream_id delivered) {
    const uint64_t parts[] = {kw_stream_versions_get(key), delivered.ms, delivered.sequence};
    return kw_text_hash64((struct kw_text){(const char *)parts, sizeof(parts)});
}

/* Removes the condition from an ID, and returns the text of its version. That is missing if there is none. */
static struct kw_text take_condition(struct kw_text *id) {
    const char *start = memchr(id->data, KW_PEEK_CONDITION[0], id->len);
    if (!start) return (struct kw_text){0};
    struct kw_text version = kw_text_from(*id, (size_t)(start - id->data));
    if (!kw_text_skip(&version, KW_PEEK_CONDITION)) return (struct kw_text){0};
    id->len = (size_t)(start - id->data);
    return version;
}

static bool has_version(struct kw_text key, struct kw_text group, struct kw_text expected) {
    struct peek peek = {.context = kw_context, .group = group};
    rm_string *name = kw_string_new(key);
    rm_stream_id delivered;
    uint64_t version;
    bool matches = kw_text_to_number(expected, UINT64_MAX, &version) && query_position(&peek, name, &delivered) &&
                   version_of(key, delivered) == version;
    rm.FreeString(NULL, name);
    kw_arena_deinit(&peek.scratch);
    return matches;
}

/* The conditional form is XREADGROUP GROUP group consumer [option ...] STREAMS key [key ...] id [id ...]. */
bool kw_stream_peek_admit_call(struct kw_text_list *argv) {
    enum { GROUP_ARG = 2, MIN_HEAD = 5 };
    static struct kw_arena arena;
    if (argv->count < MIN_HEAD + 2 || !kw_text_is(argv->items[0], "xreadgroup")) return true;

    kw_arena_reset(&arena);
    struct kw_text *items = kw_arena_alloc(&arena, argv->count * sizeof(*items));
    memcpy(items, argv->items, argv->count * sizeof(*items));
    size_t count = 0;
    while (MIN_HEAD + 2 * (count + 1) <= argv->count && take_condition(&items[argv->count - 1 - count]).data) count++;
    for (size_t at = argv->count - count; at < argv->count; at++) {
        struct kw_text id = argv->items[at];
        if (!has_version(items[at - count], items[GROUP_ARG], take_condition(&id))) return false;
    }
    if (count > 0) argv->items = items;
    return true;
}

/* ---- The command */

static struct finding peek_at(struct peek *peek, rm_string *name, struct kw_text id) {
    struct finding found = {.result = KW_PEEK_UNKNOWN};
    int slot = kw_key_slot(kw_text_of(name));
    if (!kw_stable_slots_contain(slot) || kw_module_families_block(kw_text_of(name), false)) return found;
    if (kw_lock_index_has_slot(slot) && kw_lock_index_has_key(slot, name)) {
        found.result = kw_lock_index_age_ms(slot) < KW_PEEK_LOCK_WAIT_MS ? KW_PEEK_LOCKED : KW_PEEK_STALLED;
        return found;
    }
    if (kw_part_index_has_key(slot, kw_text_of(name), false, false)) {
        bool is_recent = kw_part_index_age_ms(slot, kw_text_of(name)) < KW_PEEK_LOCK_WAIT_MS;
        return (struct finding){.result = is_recent ? KW_PEEK_LOCKED : KW_PEEK_STALLED};
    }
    if (kw_text_equals(id, KW_TEXT(">"))) return peek_for_group(peek, name);

    rm_stream_id position;
    rm_key *stream = rm.OpenKey(peek->context, name, RM_OPEN_READ);
    if (kw_text_equals(id, KW_TEXT("$")))
        found.has_last_id = !stream || find_last_id(stream, &found.last_id);
    else if (parse_id(id, &position))
        found.result = stream ? count_entries_after(peek, stream, position) : KW_PEEK_IDLE;
    if (stream) rm.CloseKey(stream);
    return found;
}

/* Without a lease, only the cluster's state shows that this primary is cut off, and may have been replaced. */
static bool is_cluster_up(void) {
    static uint64_t up_until_us;
    if (kw_server_clock_us() < up_until_us) return true;
    if (kw_node_table_is_cluster_down()) return false;
    up_until_us = kw_server_clock_us() + CLUSTER_CHECK_US;
    return true;
}

static void reply_with_finding(rm_context *context, const struct finding *found) {
    rm.ReplyWithLongLong(context, found->index);
    if (!found->has_last_id) {
        rm.ReplyWithLongLong(context, found->result);
        return;
    }
    char id[48];
    int len = snprintf(id, sizeof(id), "%" PRIu64 "-%" PRIu64, found->last_id.ms, found->last_id.sequence);
    rm.ReplyWithStringBuffer(context, id, (size_t)len);
}

int kw_stream_peek_command(rm_context *context, rm_string **argv, int argc) {
    bool has_versions = (argc - FIRST_KEY) % 2 != 0;
    if (argc < FIRST_KEY + 2 || (has_versions && !kw_text_is(kw_text_of(argv[argc - 1]), "versions")))
        return rm.WrongArity(context);
    struct peek peek = {.context = context, .group = kw_text_of(argv[3]), .consumer = kw_text_of(argv[4])};
    if (!kw_string_to_number(argv[1], KW_PEEK_MAX_LIMIT, &peek.limit) ||
        !kw_string_to_number(argv[2], UINT32_MAX, &peek.refresh_ms))
        return rm.ReplyWithError(context, KW_BAD_NUMBER);
    if (kw_fence_is_rejecting) return kw_fence_unleased_command(context, argv, argc);
    kw_server_call_is_running = true;
    bool may_peek = rm.StreamIteratorStart && rm.GetSelectedDb(context) == 0 && is_cluster_up();
    if (has_versions && !kw_stream_versions_start()) may_peek = false;
    if (may_peek) kw_stable_slots_require();
    kw_server_call_is_running = false;

    int stream_count = (argc - FIRST_KEY) / 2;
    struct finding *findings = rm.Alloc((size_t)stream_count * sizeof(*findings));
    size_t version_bytes = (size_t)stream_count * sizeof(uint64_t);
    char *versions = has_versions ? rm.Alloc(version_bytes) : NULL;
    long count = 0;
    for (int i = 0, at = FIRST_KEY; i < stream_count; i++, at += 2) {
        struct finding found = {.result = KW_PEEK_UNKNOWN};
        if (may_peek) found = peek_at(&peek, argv[at], kw_text_of(argv[at + 1]));
        found.index = i;
        if (found.result != KW_PEEK_IDLE) findings[count++] = found;
        if (versions) kw_seal_wire_put(versions, (size_t)i, version_of(kw_text_of(argv[at]), found.delivered));
    }
    rm.ReplyWithArray(context, 2 * count + has_versions);
    for (long i = 0; i < count; i++) reply_with_finding(context, &findings[i]);
    if (versions) rm.ReplyWithStringBuffer(context, versions, version_bytes);
    rm.Free(versions);
    rm.Free(findings);
    kw_arena_deinit(&peek.scratch);
    return RM_OK;
}
