/* The names of the fields of INFO, and the format of those that describe replicas. */
#include "module/server/info.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "module/server/calls.h"

static int64_t number_in(rm_info *info, const char *field) {
    const char *text = rm.ServerInfoGetFieldC(info, field);
    return text ? strtoll(text, NULL, 10) : 0;
}

static long long read_number(const char *section, const char *field) {
    rm_info *info = rm.GetServerInfo(NULL, section);
    long long number = number_in(info, field);
    rm.FreeServerInfo(NULL, info);
    return number;
}

/* Returns false, and leaves an empty string, if the field is missing. */
static bool read_string(const char *section, const char *field, char *value, size_t size) {
    rm_info *info = rm.GetServerInfo(NULL, section);
    const char *text = rm.ServerInfoGetFieldC(info, field);
    snprintf(value, size, "%s", text ? text : "");
    rm.FreeServerInfo(NULL, info);
    return text != NULL;
}

kw_replication_info kw_info_replication(bool as_replica) {
    rm_info *info = rm.GetServerInfo(NULL, "replication");
    kw_replication_info result = {.offset = number_in(info, as_replica ? "slave_repl_offset" : "master_repl_offset"),
                                  .has_synced = number_in(info, "master_link_down_since_seconds") >= 0};
    const char *history = rm.ServerInfoGetFieldC(info, "master_replid");
    if (history && strlen(history) == sizeof result.history) memcpy(result.history, history, sizeof result.history);
    rm.FreeServerInfo(NULL, info);
    return result;
}

kw_aof_info kw_info_aof(void) {
    rm_info *info = rm.GetServerInfo(NULL, "persistence");
    kw_aof_info result = {.size = number_in(info, "aof_current_size"),
                          .base_size = number_in(info, "aof_base_size"),
                          .buffered = number_in(info, "aof_buffer_length")};
    result.is_rewriting = number_in(info, "aof_rewrite_in_progress") || number_in(info, "aof_rewrite_scheduled");
    rm.FreeServerInfo(NULL, info);
    return result;
}

/* INFO does not identify replicas, so all that are online must acknowledge. One without a port is a tool. */
bool kw_info_replicas_have(long long offset, uint64_t wanted) {
    kw_arena arena = {0};
    char *rest = (char *)kw_call_copy(&arena, rm.Call(kw_context, "INFO", "c", "replication")).bytes;
    uint64_t acknowledged = 0, behind = 0;
    for (char *line; (line = strsep(&rest, "\n"));) {
        const char *field = strstr(line, ",state=online,offset=");
        if (!field || strstr(line, ",port=0,")) continue;
        bool has_all = strtoll(field + strlen(",state=online,offset="), NULL, 10) >= offset;
        acknowledged += has_all;
        behind += !has_all;
    }
    kw_arena_clear(&arena);
    return behind == 0 && acknowledged >= wanted;
}

long long kw_info_error_replies(void) {
    return read_number("stats", "total_error_replies");
}

long long kw_info_rejected_replication(void) {
    return read_number("stats", "unexpected_error_replies");
}

bool kw_info_is_valkey(void) {
    char version[32];
    return read_string("server", "valkey_version", version, sizeof version);
}

/* MODULE LOAD needs a client, and there is none yet when the server reads its configuration. */
bool kw_info_is_starting(void) {
    char clients[32];
    return read_string("clients", "connected_clients", clients, sizeof clients) && strcmp(clients, "0") == 0;
}

void kw_info_config_file(char *path, size_t size) {
    (void)read_string("server", "config_file", path, size);
}

bool kw_info_evicts_any_key(void) {
    char policy[32];
    return !read_string("memory", "maxmemory_policy", policy, sizeof policy) || strstr(policy, "allkeys-");
}
