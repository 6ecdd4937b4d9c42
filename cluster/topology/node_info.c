/* See node_info.h. The fields of interest are a table; INFO has hundreds of others. */
#include "cluster/topology/node_info.h"

#include <stdlib.h>
#include <string.h>

#include "base/base.h"
#include "cluster/topology/lock_module.h"

struct field {
    const char *name;
    size_t at;
    size_t size; /* of a text; 0: a number */
};

#define TEXT(name, member)                                                                                             \
    { name, offsetof(struct kw_node_info, member), sizeof(((struct kw_node_info *)0)->member) }
#define NUMBER(name, member)                                                                                           \
    { name, offsetof(struct kw_node_info, member), 0 }

/* A replica reports two offsets; its own, slave_repl_offset, stands first and counts. */
static const struct field fields[] = {
    TEXT("run_id", run_id),
    TEXT("master_replid", replid),
    TEXT("master_replid2", replid2),
    TEXT("valkey_version", valkey),
    TEXT("role", role),
    TEXT("master_link_status", link),
    NUMBER("slave_repl_offset", offset),
    NUMBER("master_repl_offset", offset),
    NUMBER("master_repl_offset", stream_offset),
    NUMBER("second_repl_offset", second_offset),
    NUMBER("master_link_down_since_seconds", link_down_s),
    NUMBER("slave_priority", priority),
    NUMBER("connected_slaves", replicas),
    NUMBER("master_sync_in_progress", syncing),
    NUMBER("loading", loading),
    NUMBER("aof_rewrite_in_progress", aof_rewriting),
    NUMBER("maxmemory", maxmemory),
    NUMBER("used_memory", used_memory),
    NUMBER("aof_enabled", appending),
    NUMBER("aof_current_size", aof_size),
    NUMBER("aof_base_size", aof_base_size),
    NUMBER("aof_buffer_length", aof_buffer),
    NUMBER("server_time_usec", time_us),
};

static void take(struct kw_node_info *out, const struct field *field, const char *value, size_t len) {
    char *to = (char *)out + field->at;
    if (field->size) {
        if (len < field->size) memcpy(to, value, len); /* the rest is zeros */
        return;
    }
    char digits[24] = "";
    if (len < sizeof(digits)) memcpy(digits, value, len);
    *(long long *)(void *)to = strtoll(digits, NULL, 10);
}

bool kw_node_info_parse(struct kw_node_info *out, const char *text, size_t len) {
    const char *end = text + len;
    *out = (struct kw_node_info){.link_down_s = -1};
    for (const char *line = text, *next; line < end; line = next) {
        const char *stop = memchr(line, '\n', (size_t)(end - line));
        next = stop ? stop + 1 : end;
        if (!stop) stop = end;
        if (stop > line && stop[-1] == '\r') stop--;
        size_t module_len = strlen(KW_MODULE_INFO_LINE);
        if ((size_t)(stop - line) >= module_len && memcmp(line, KW_MODULE_INFO_LINE, module_len) == 0)
            out->has_module = true;
        const char *colon = memchr(line, ':', (size_t)(stop - line));
        for (size_t i = 0; colon && i < KW_ARRAY_LEN(fields); i++) {
            size_t name = strlen(fields[i].name);
            if ((size_t)(colon - line) != name || memcmp(line, fields[i].name, name) != 0) continue;
            bool second = fields[i].at == offsetof(struct kw_node_info, offset) && out->offset;
            if (!second) take(out, &fields[i], colon + 1, (size_t)(stop - colon) - 1);
        }
    }
    return out->role[0] != '\0';
}
