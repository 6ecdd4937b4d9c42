/*
 * In cluster mode, Redis 8.8 deletes the expired hash fields of only ten slots per second, so a field can stay for many
 * minutes (tests/assumptions/cluster-expires-fields-slowly.sh). HLEN and EXISTS count such a field. A limiter that
 * adds a field for each request and checks HLEN would deny its user for all that time, instead of for 100 ms as on one
 * server.
 *
 * This file keeps the hashes in the order of their first expiry times. When one is due, a read makes the server delete
 * its expired fields, with the usual replication and notifications. A replica keeps the schedule for its promotion.
 *
 * A hash that is beyond the limits below is left to the server.
 */
#include "module/keyspace/field_expiry.h"

#include <endian.h>
#include <string.h>

#include "module/lease/fence.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"
#include "module/server/name_map.h"

enum {
    MAX_HASHES = 250000,
    MAX_FIELDS = 10000,          /* of a hash, because one read deletes all that have expired */
    HORIZON_MS = 60 * 60 * 1000, /* a deleted hash stays in the schedule until it is due */
    TICK_BUDGET_US = 5000,
    RETRY_MS = 1000,
};

static bool is_enabled;
static struct kw_name_map due_times; /* from a hash's name to a Unix time in milliseconds */
static struct kw_name_map schedule;  /* likewise, with that time in front of the name, in big-endian order */

/* The servers with atomic slot migration are those that keep their field TTLs by slot. */
void kw_field_expiry_init(rm_context *context) {
    is_enabled = rm.GetContextFlags(context) & RM_IS_CLUSTER && rm.HashFieldMinExpire && rm.ClusterCanAccessKeysInSlot;
}

static struct kw_text entry_name(struct kw_arena *arena, long long due_ms, struct kw_text key) {
    uint64_t prefix = htobe64((uint64_t)due_ms);
    return kw_arena_join(arena, KW_LIST((struct kw_text){(const char *)&prefix, sizeof(prefix)}, key));
}

/* A `due_ms` of 0 removes the hash. */
static void set_due_time(struct kw_text key, long long due_ms) {
    struct kw_arena arena = {0};
    long long previous_ms = (long long)kw_name_map_set(&due_times, key, (uintptr_t)due_ms);
    if (previous_ms) (void)kw_name_map_set(&schedule, entry_name(&arena, previous_ms, key), 0);
    if (due_ms) (void)kw_name_map_set(&schedule, entry_name(&arena, due_ms, key), (uintptr_t)due_ms);
    kw_arena_deinit(&arena);
}

/* Returns the earliest expiry time of the key's fields, or 0 if there is none or the key is left to the server. */
static long long first_expiry_ms(rm_context *context, rm_string *name) {
    const int mode = RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS | RM_OPEN_NO_EXPIRE;
    rm_key *key = rm.OpenKey(context, name, mode);
    if (!key) return 0;
    long long at_ms = rm.ValueLength(key) <= MAX_FIELDS ? rm.HashFieldMinExpire(key) : 0;
    rm.CloseKey(key);
    return at_ms > 0 && at_ms < rm.Milliseconds() + HORIZON_MS ? at_ms : 0;
}

static bool may_set_field_ttl(const char *event) {
    static const char *const events[] = {"hexpire", "restore", "rename_to", "copy_to", "loaded"};
    for (size_t i = 0; i < KW_ARRAY_LEN(events); i++)
        if (strcmp(event, events[i]) == 0) return true;
    return false;
}

void kw_field_expiry_on_key_event(rm_context *context, const char *event, rm_string *key) {
    if (!is_enabled || !may_set_field_ttl(event)) return;
    /* Opening a key retains its name, and that of a loaded key is on the server's stack. */
    rm_string *name = kw_string_new(kw_text_of(key));
    long long at_ms = first_expiry_ms(context, name);
    rm.FreeString(NULL, name);
    if (at_ms == 0) return;
    long long due_ms = (long long)kw_name_map_get(&due_times, kw_text_of(key));
    if (due_ms ? at_ms < due_ms : due_times.count < MAX_HASHES) set_due_time(kw_text_of(key), at_ms);
}

/* Unlike HGET, this read deletes all expired fields. It fails if the node does not own the slot yet. */
static void delete_expired_fields(rm_context *context, rm_string *name) {
    if (kw_context_is_replica() || kw_fence_is_rejecting) return;
    kw_server_call_is_running = true;
    (void)kw_server_call_succeeded(rm.Call(context, "HRANDFIELD", "s", name), NULL);
    kw_server_call_is_running = false;
}

static void visit(rm_context *context, struct kw_text key, long long now_ms) {
    rm_string *name = kw_string_new(key);
    long long at_ms = first_expiry_ms(context, name);
    if (at_ms && at_ms < now_ms) {
        delete_expired_fields(context, name);
        at_ms = first_expiry_ms(context, name);
    }
    bool has_failed = at_ms && at_ms < now_ms;
    set_due_time(key, has_failed ? now_ms + RETRY_MS : at_ms);
    rm.FreeString(NULL, name);
}

void kw_field_expiry_tick(rm_context *context) {
    if (schedule.count == 0 || rm.AvoidReplicaTraffic() || kw_context_is_busy()) return;
    struct kw_arena arena = {0};
    long long now_ms = rm.CachedMicroseconds() / 1000; /* the time by which the server judges the fields */
    for (uint64_t end_us = kw_server_clock_us() + TICK_BUDGET_US; kw_server_clock_us() < end_us;) {
        struct kw_text entry = {0};
        long long due_ms = (long long)kw_name_map_next(&schedule, &arena, &entry);
        if (due_ms == 0 || due_ms >= now_ms) break;
        visit(context, kw_text_from(entry, sizeof(uint64_t)), now_ms);
        kw_arena_reset(&arena);
    }
    kw_arena_deinit(&arena);
}
