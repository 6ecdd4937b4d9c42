/* Parses the INFO fields listed in a table, and compares the RDB formats of server versions. */
#include "cluster/nodes/node_info.h"

#include <stdlib.h>
#include <string.h>

#include "cluster/backup_log.h"
#include "cluster/nodes/server_module.h"

enum { LAST_COMMON_FORMAT = 702 }; /* Redis 7.2 wrote the last format that both Redis and Valkey read */

struct field {
    struct kw_arg name;
    size_t at;
    size_t size; /* buffer size for text; 0 for a number */
};

#define TEXT(name, member)                                                                                             \
    { {name, sizeof(name) - 1}, offsetof(struct kw_node_info, member), sizeof(((struct kw_node_info *)0)->member) }
#define NUMBER(name, member)                                                                                           \
    { {name, sizeof(name) - 1}, offsetof(struct kw_node_info, member), 0 }

/* A replica reports two offsets. slave_repl_offset comes first and takes precedence. */
static const struct field fields[] = {
    TEXT("run_id", run_id),
    TEXT("master_replid", replid),
    TEXT("master_replid2", replid2),
    TEXT("valkey_version", valkey),
    TEXT("redis_version", redis),
    TEXT("role", role),
    TEXT("master_host", primary_host),
    TEXT("master_link_status", link),
    TEXT("maxmemory_policy", removals.policy),
    NUMBER("slave_repl_offset", offset),
    NUMBER("master_repl_offset", offset),
    NUMBER("master_repl_offset", stream_offset),
    NUMBER("second_repl_offset", second_offset),
    NUMBER("master_link_down_since_seconds", link_down_s),
    NUMBER("slave_priority", priority),
    NUMBER("connected_slaves", replicas),
    NUMBER("master_sync_in_progress", syncing),
    NUMBER("loading", loading),
    NUMBER("loading_total_bytes", load.total_bytes),
    NUMBER("loading_loaded_perc", load.percent),
    NUMBER("loading_eta_seconds", load.left_s),
    NUMBER("aof_rewrite_in_progress", aof_rewriting),
    NUMBER("maxmemory", maxmemory),
    NUMBER("used_memory", used_memory),
    NUMBER("aof_enabled", aof_enabled),
    NUMBER("aof_current_size", aof_bytes.total),
    NUMBER("aof_base_size", aof_bytes.base),
    NUMBER("aof_buffer_length", aof_bytes.buffered),
    NUMBER("server_time_usec", time_us),
    NUMBER("evicted_keys", removals.evicted),
    NUMBER("expired_keys", removals.expired),
    NUMBER("keyspace_hits", lookups.hits),
    NUMBER("keyspace_misses", lookups.misses),
    NUMBER("unexpected_error_replies", rejected_writes),
    NUMBER("keyway_diverged", diverged),
    NUMBER("keyway_lacks_aof", aof_stale),
    NUMBER("keyway_aof_offset", aof_offset),
    NUMBER(KW_SAFETY_INFO_FIELD, failed_safety_steps),
    NUMBER("keyway_disk_free_bytes", disk.free_bytes),
    NUMBER("keyway_disk_total_bytes", disk.total_bytes),
    NUMBER("keyway_parked_slots", parked_slots),
    NUMBER("keyway_lease_serial", lease_serial),
    NUMBER("keyway_lease_stamp", lease_stamp),
    NUMBER("keyway_awaits_replicas", awaits_replicas),
    NUMBER("keyway_promises", promises),
    NUMBER("keyway_lease_tag", lease_tag),
    NUMBER("keyway_lease_confirmed_mask", lease_confirmed),
    NUMBER("keyway_lease_overdue_mask", lease_overdue),
    NUMBER("keyway_mark_bytes", mark_bytes),
    NUMBER("keyway_stall_offset", stall.offset),
    NUMBER("keyway_stall_ago_ms", stall.ago_ms),
    NUMBER("keyway_families_serial", families_serial),
    NUMBER("keyway_order_term", order.term),
    NUMBER("keyway_synced_term", order.synced_term),
    TEXT("keyway_order_primary", order.primary),
    TEXT("keyway_followed_primary", order.followed),
};

/* A status that this version does not know counts as expired. */
static enum kw_lease_status parse_lease(struct kw_arg value) {
    if (kw_arg_equals(value, "off")) return KW_LEASE_OFF;
    if (kw_arg_equals(value, "held")) return KW_LEASE_HELD;
    return kw_arg_equals(value, "waiting") ? KW_LEASE_WAITING : KW_LEASE_EXPIRED;
}

static void set_field(struct kw_node_info *out, const struct field *field, const char *value, size_t len) {
    char *to = (char *)out + field->at;
    if (field->size) {
        if (len < field->size) memcpy(to, value, len); /* already zero-terminated */
        return;
    }
    char digits[24] = "";
    if (len < sizeof(digits)) memcpy(digits, value, len);
    *(long long *)(void *)to = strtoll(digits, NULL, 10);
}

/* Parses seconds with six decimals, such as "1.250000". Returns microseconds, or 0 if the text is malformed. */
static long long parse_seconds(struct kw_arg text) {
    uint64_t seconds;
    if (!kw_arg_uint(kw_arg_cut(&text, '.'), UINT32_MAX, &seconds) || text.len != 6) return 0;
    return (long long)seconds * 1000000 + kw_arg_signed_digits(text.data, text.data + text.len);
}

/* Parses a list such as "keys=5,expires=2,avg_ttl=0". */
static void parse_keyspace(struct kw_node_info *out, struct kw_arg list) {
    while (list.len > 0) {
        struct kw_arg value = kw_arg_cut(&list, ','), name = kw_arg_cut(&value, '=');
        long long number = kw_arg_signed_digits(value.data, value.data + value.len);
        if (kw_arg_equals(name, "keys")) out->keys = number;
        if (kw_arg_equals(name, "expires")) out->removals.expiring_keys = number;
    }
}

#define LOG_FOLLOWER ":ip=" KW_BACKUP_LOG_ADDRESS ","

bool kw_node_info_is_follower(const char *line, size_t len) {
    return kw_starts_with(line, len, "slave") && (memmem(line, len, ",port=0,", strlen(",port=0,")) != NULL ||
                                                  memmem(line, len, ",port=-1,", strlen(",port=-1,")) != NULL);
}

bool kw_node_info_next_replica(struct kw_arg *rest, struct kw_online_replica *out) {
    while (rest->len > 0) {
        struct kw_arg line = kw_arg_cut(rest, '\n');
        if (!kw_starts_with(line.data, line.len, "slave") || kw_node_info_is_follower(line.data, line.len)) continue;
        bool online = false;
        *out = (struct kw_online_replica){0};
        (void)kw_arg_cut(&line, ':');
        while (line.len > 0) {
            struct kw_arg value = kw_arg_cut(&line, ','), name = kw_arg_cut(&value, '=');
            uint64_t number = 0;
            (void)kw_arg_uint(value, INT64_MAX, &number);
            if (kw_arg_equals(name, "ip")) out->host = value;
            if (kw_arg_equals(name, "port")) out->port = (unsigned)number;
            if (kw_arg_equals(name, "offset")) out->offset = number;
            if (kw_arg_equals(name, "state")) online = kw_arg_equals(value, "online");
        }
        if (online) return true;
    }
    return false;
}

unsigned kw_node_info_replicas_at(struct kw_arg text, uint64_t offset) {
    unsigned count = 0;
    for (struct kw_online_replica replica; kw_node_info_next_replica(&text, &replica);)
        count += replica.offset >= offset;
    return count;
}

bool kw_node_info_members_have(struct kw_arg text, long long offset) {
    while (text.len > 0) {
        struct kw_arg value = kw_arg_cut(&text, '\n'), name = kw_arg_cut(&value, ':');
        if (kw_arg_equals(name, "keyway_members_offset"))
            return kw_arg_signed_digits(value.data, value.data + value.len) >= offset;
    }
    return true;
}

static bool reports_failed_save(struct kw_arg line) {
    return kw_arg_equals(line, "rdb_last_bgsave_status:err") || kw_arg_equals(line, "aof_last_write_status:err") ||
           kw_arg_equals(line, "aof_last_bgrewrite_status:err");
}

/* The fields of INFO that measure how busy the main thread is. */
struct busy_times {
    long long cpu_us, active_us, commands_us;
    bool is_valkey, has_used_io_threads;
};

static void parse_busy_time(struct busy_times *times, struct kw_arg name, struct kw_arg value) {
    if (kw_arg_equals(name, "used_cpu_user_main_thread") || kw_arg_equals(name, "used_cpu_sys_main_thread"))
        times->cpu_us += parse_seconds(value);
    if (kw_arg_equals(name, "used_active_time_main_thread")) times->active_us = parse_seconds(value);
    if (kw_arg_equals(name, "eventloop_duration_cmd_sum"))
        times->commands_us = kw_arg_signed_digits(value.data, value.data + value.len);
    times->is_valkey |= kw_arg_equals(name, "valkey_version");
    times->has_used_io_threads |= kw_arg_equals(name, "io_threaded_reads_processed") && !kw_arg_equals(value, "0");
}

/*
 * Valkey's main thread polls while its I/O threads are active, so its CPU time says nothing about the load. Since 9.1,
 * it reports the time in which it has worked. Before that, the time in commands comes closest.
 */
static long long busy_us(const struct busy_times *times) {
    if (!times->is_valkey || !times->has_used_io_threads) return times->cpu_us;
    return times->active_us > 0 ? times->active_us : times->commands_us;
}

bool kw_node_info_parse(struct kw_node_info *out, const char *text, size_t len) {
    struct busy_times times = {0};
    *out = (struct kw_node_info){.link_down_s = -1};
    for (struct kw_arg rest = {text, len}; rest.len > 0;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (line.len > 0 && line.data[line.len - 1] == '\r') line.len--;
        out->has_module |= kw_starts_with(line.data, line.len, KW_MODULE_INFO_LINE);
        out->aof_rewriting |= kw_arg_equals(line, "aof_rewrite_scheduled:1");
        out->disk.save_failed |= reports_failed_save(line);
        out->used_sync |= kw_arg_equals(line, "repl_backlog_first_byte_offset:0"); /* a real stream starts at 1 */
        if (kw_node_info_is_follower(line.data, line.len)) {
            out->followers++;
            out->log_followers += memmem(line.data, line.len, LOG_FOLLOWER, strlen(LOG_FOLLOWER)) != NULL;
        }
        struct kw_arg value = line, name = kw_arg_cut(&value, ':');
        if (kw_arg_equals(name, "keyway_lease")) out->lease = parse_lease(value);
        if (kw_arg_equals(name, "db0")) parse_keyspace(out, value);
        parse_busy_time(&times, name, value);
        for (size_t i = 0; name.len < line.len && i < KW_ARRAY_LEN(fields); i++) {
            if (KW_LIKELY(name.len != fields[i].name.len) || name.data[0] != fields[i].name.data[0]) continue;
            bool second = fields[i].at == offsetof(struct kw_node_info, offset) && out->offset;
            if (!second && kw_arg_same(name, fields[i].name)) set_field(out, &fields[i], value.data, value.len);
        }
    }
    out->cpu_us = busy_us(&times);
    out->replicas -= out->followers;
    out->used_sync &= strcmp(out->link, "up") == 0;
    if (!out->aof_enabled) out->aof_stale = out->aof_offset = 0;
    /* Only the module knows whether a full synchronization has followed the errors. */
    if (!kw_node_info_runs_lease(out) && kw_node_info_is_replica(out)) out->diverged |= out->rejected_writes;
    /* Such a replica keeps acknowledging writes, although its data may differ from its primary's. */
    out->diverged |= kw_node_info_has_failed(out, KW_SAFETY_LEAVE_HISTORY);
    return out->role[0] != '\0';
}

const char *kw_node_info_failed_step(const struct kw_node_info *info, unsigned nth) {
    unsigned long long steps = (unsigned long long)info->failed_safety_steps;
    for (unsigned step = 0; steps != 0; step++, steps >>= 1) {
        if ((steps & 1) && nth-- == 0) return kw_safety_describe(step);
    }
    return NULL;
}

const char *kw_node_info_product(const struct kw_node_info *info) {
    if (info->valkey[0]) return "Valkey";
    return info->redis[0] ? "Redis" : NULL;
}

const char *kw_node_info_product_in(const char *text) {
    struct kw_node_info info;
    (void)kw_node_info_parse(&info, text, strlen(text));
    return kw_node_info_product(&info);
}

bool kw_node_info_products_differ(const struct kw_node_info *one, const struct kw_node_info *other) {
    const char *product = kw_node_info_product(one), *other_product = kw_node_info_product(other);
    return product && other_product && strcmp(product, other_product) != 0;
}

long kw_node_info_release(const struct kw_node_info *info) {
    char *end;
    long release = 100L * (uint16_t)strtol(info->valkey[0] ? info->valkey : info->redis, &end, 10);
    return release + (*end == '.' ? (uint16_t)strtol(end + 1, NULL, 10) : 0);
}

/* Returns the first release with the node's RDB format, as major * 100 + minor, or 0 if its version is unknown. */
static long format_release(const struct kw_node_info *info) {
    static const struct {
        bool valkey;
        long first, last, format;
    } shared[] = {{false, 704, 804, 704}, {true, 702, 899, LAST_COMMON_FORMAT}, {true, 900, 901, 900}};
    bool valkey = info->valkey[0] != '\0';
    long release = kw_node_info_release(info);
    for (size_t i = 0; i < KW_ARRAY_LEN(shared); i++) {
        if (shared[i].valkey == valkey && release >= shared[i].first && release <= shared[i].last)
            return shared[i].format;
    }
    return release;
}

bool kw_node_info_reads_dumps(const struct kw_node_info *reader, const struct kw_node_info *writer) {
    long readable = format_release(reader), written = format_release(writer);
    bool same_product = (reader->valkey[0] != '\0') == (writer->valkey[0] != '\0');
    if (readable == 0 || written == 0) return true;
    return written <= readable && (same_product || written <= LAST_COMMON_FORMAT);
}
