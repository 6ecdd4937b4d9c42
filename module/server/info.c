/* The names of the fields of INFO, and the format of those that describe replicas. */
#include "module/server/info.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "module/lib/reply.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/context.h"

enum { FREQUENT_US = 100 * 1000 };

static uint64_t frequent_until_us;
static long long read_count;

/* Some sections of INFO, in one of two forms. */
struct sections {
    rm_info *fields;
    char *text; /* owned */
};

long long kw_server_info_read_count(void) {
    return read_count;
}

static rm_info *get_fields(const char *section) {
    read_count++;
    return rm.GetServerInfo(NULL, section);
}

void kw_server_info_expect_frequent_reads(void) {
    frequent_until_us = kw_server_clock_us() + FREQUENT_US;
}

/*
 * GetServerInfo() copies every field into a tree, which takes five times the instructions of the command. But the
 * command appears in MONITOR and in the statistics, so it is used only while reads are frequent. It must not interrupt
 * a script or a load. `second` may be NULL. Without a text, need_section() falls back to the API.
 */
static struct sections call_info(const char *first, const char *second) {
    if (kw_server_clock_us() >= frequent_until_us || kw_context_is_busy()) return (struct sections){0};
    bool was_calling = kw_server_call_is_running;
    kw_server_call_is_running = true;
    rm_reply *reply = rm.Call(kw_context, "INFO", second ? "cc" : "c", first, second);
    kw_server_call_is_running = was_calling;
    struct kw_text text = kw_reply_string(kw_server_call_peek(reply));
    struct sections info = {.text = text.len ? rm.Alloc(text.len + 1) : NULL};
    if (info.text) *(char *)mempcpy(info.text, text.data, text.len) = '\0';
    if (reply) rm.FreeCallReply(reply);
    return info;
}

/* Switches to this section, unless the command has already provided it. */
static void need_section(struct sections *info, const char *section) {
    if (info->text) return;
    if (info->fields) rm.FreeServerInfo(NULL, info->fields);
    info->fields = get_fields(section);
}

static struct sections read_section(const char *section) {
    struct sections info = call_info(section, NULL);
    need_section(&info, section);
    return info;
}

static void free_sections(struct sections *info) {
    if (info->fields) rm.FreeServerInfo(NULL, info->fields);
    if (info->text) rm.Free(info->text);
}

/* Returns the start of a value, which a line break or a null byte ends. It is empty if the field is missing. */
static const char *value_in(const struct sections *info, const char *field) {
    if (!info->text) {
        const char *value = rm.ServerInfoGetFieldC(info->fields, field);
        return value ? value : "";
    }
    size_t length = strlen(field);
    for (const char *at = info->text; (at = strstr(at, field)); at += length)
        if (at > info->text && at[-1] == '\n' && at[length] == ':') return at + length + 1;
    return "";
}

static int64_t number_in(const struct sections *info, const char *field) {
    return strtoll(value_in(info, field), NULL, 10);
}

static long long read_number(const char *section, const char *field) {
    struct sections info = read_section(section);
    long long number = number_in(&info, field);
    free_sections(&info);
    return number;
}

/* Returns false, and leaves an empty string, if the field is missing. */
static bool read_string(const char *section, const char *field, char *value, size_t size) {
    rm_info *info = get_fields(section);
    const char *text = rm.ServerInfoGetFieldC(info, field);
    snprintf(value, size, "%s", text ? text : "");
    rm.FreeServerInfo(NULL, info);
    return text != NULL;
}

struct kw_replication_info kw_server_info_replication(bool as_replica) {
    struct sections info = read_section("replication");
    struct kw_replication_info result = {.offset =
                                             number_in(&info, as_replica ? "slave_repl_offset" : "master_repl_offset")};
    const char *history = value_in(&info, "master_replid");
    if (strcspn(history, "\r") == sizeof(result.history)) memcpy(result.history, history, sizeof(result.history));
    free_sections(&info);
    return result;
}

bool kw_server_info_has_history(const char history[RM_NODE_ID_LEN]) {
    struct sections info = read_section("replication");
    bool found = strncmp(value_in(&info, "master_replid"), history, RM_NODE_ID_LEN) == 0 ||
                 strncmp(value_in(&info, "master_replid2"), history, RM_NODE_ID_LEN) == 0;
    free_sections(&info);
    return found;
}

struct kw_aof_info kw_server_info_aof(void) {
    struct sections info = call_info("persistence", "replication");
    need_section(&info, "persistence");
    struct kw_aof_info result = {.size = number_in(&info, "aof_current_size"),
                                 .base_size = number_in(&info, "aof_base_size"),
                                 .buffered = number_in(&info, "aof_buffer_length")};
    result.is_rewriting = number_in(&info, "aof_rewrite_in_progress") || number_in(&info, "aof_rewrite_scheduled");
    need_section(&info, "replication");
    result.offset = number_in(&info, "master_repl_offset");
    result.has_synced = number_in(&info, "master_link_down_since_seconds") >= 0;
    free_sections(&info);
    return result;
}

long long kw_server_info_error_replies(void) {
    return read_number("stats", "total_error_replies");
}

long long kw_server_info_rejected_replication(void) {
    return read_number("stats", "unexpected_error_replies");
}

/* Redis stops counting after too many different error codes. */
uint64_t kw_server_info_error_digest(void) {
    struct sections info = call_info("errorstats", NULL);
    bool is_counting = info.text && !strstr(info.text, "ERRORSTATS_DISABLED");
    uint64_t digest = is_counting ? kw_fnv1a64_bytes(KW_FNV1A64_INIT, info.text, strlen(info.text)) : 0;
    free_sections(&info);
    return digest;
}

bool kw_server_info_rewrite_has_failed(void) {
    char status[8];
    return read_string("persistence", "aof_last_bgrewrite_status", status, sizeof(status)) && strcmp(status, "ok") != 0;
}

struct kw_link_info kw_server_info_primary_link(void) {
    struct sections info = read_section("replication");
    struct kw_link_info result = {.silence_s = number_in(&info, "master_last_io_seconds_ago"),
                                  .offset = number_in(&info, "slave_repl_offset"),
                                  .backlog_size = number_in(&info, "repl_backlog_size")};
    free_sections(&info);
    return result;
}

long long kw_server_info_client_pauses(void) {
    char stats[32] = "";
    (void)read_string("commandstats", "cmdstat_client|pause", stats, sizeof(stats));
    return strtoll(stats + strlen("calls="), NULL, 10);
}

bool kw_server_info_is_valkey(void) {
    char version[32];
    return read_string("server", "valkey_version", version, sizeof(version));
}

/* MODULE LOAD needs a client, and there is none yet when the server reads its configuration. */
bool kw_server_info_is_starting(void) {
    char clients[32];
    return read_string("clients", "connected_clients", clients, sizeof(clients)) && strcmp(clients, "0") == 0;
}

void kw_server_info_config_file(char *path, size_t size) {
    (void)read_string("server", "config_file", path, size);
}

enum kw_eviction_policy kw_server_info_eviction_policy(void) {
    char policy[32];
    if (!read_string("memory", "maxmemory_policy", policy, sizeof(policy))) return KW_EVICTS_RANDOM;
    if (strstr(policy, "noeviction")) return KW_EVICTS_NOTHING;
    if (strstr(policy, "volatile-")) return KW_EVICTS_VOLATILE;
    bool is_ranked = strstr(policy, "-lru") || strstr(policy, "-lfu") || strstr(policy, "-lrm");
    return is_ranked ? KW_EVICTS_COLDEST : KW_EVICTS_RANDOM;
}

/* Redis and Valkey have different names for the number of such hashes. An empty database has no line. */
bool kw_server_info_may_have_field_ttls(void) {
    char counts[256];
    if (!read_string("keyspace", "db0", counts, sizeof(counts))) return false;
    return !strstr(counts, ",subexpiry=0") && !strstr(counts, ",keys_with_volatile_items=0");
}

long long kw_server_info_maxmemory(void) {
    return read_number("memory", "maxmemory");
}

/*
 * Returns every class of events that the server has, except those that are known not to matter. A new data type can
 * come with its own class, as the arrays of Redis 8.8 did, and a copy that misses its events loses writes.
 *
 * Redis reports an overwrite or a change of type in addition to the command's own event. It trims only the keys of
 * slots that it no longer owns, and a subscriber to that event would keep it from doing so in the background. Valkey
 * may give these three bits another meaning.
 */
int kw_server_info_change_events(void) {
    int ignored = RM_ON_MISS | RM_ON_LOADED;
    if (!kw_server_info_is_valkey())
        ignored |= RM_ON_REDIS_OVERWRITTEN | RM_ON_REDIS_TYPE_CHANGED | RM_ON_REDIS_TRIMMED;
    return rm.GetKeyspaceNotificationFlagsAll() & ~ignored;
}
