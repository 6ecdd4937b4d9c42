/* Parses a node's replies to HELLO and CLIENT INFO. Oversized or malformed fields are omitted. */
#include "cluster/topology/server_profile.h"

#include <ctype.h>
#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "cluster/redis_reply.h"

static void copy_field(char *to, size_t size, const redisReply *pairs, const char *name) {
    const redisReply *value = kw_redis_map_get(pairs, name);
    snprintf(to, size, "%s", kw_redis_text(value) ? value->str : "");
}

/* ---- HELLO */

/* Appends one value of a module's description: a string, an integer or a list of strings. */
static void append_value(struct kw_str *out, const redisReply *value) {
    if (value->type == REDIS_REPLY_INTEGER) {
        kw_str_resp_int(out, value->integer);
    } else if (value->type == REDIS_REPLY_ARRAY) {
        kw_str_resp_array(out, value->elements);
        for (size_t i = 0; i < value->elements; i++) {
            const redisReply *item = value->element[i];
            kw_str_resp_text(out, kw_redis_text(item) ? item->str : "");
        }
    } else {
        kw_str_resp_text(out, kw_redis_text(value) ? value->str : "");
    }
}

static bool is_keyway(const redisReply *module) {
    return module->type == REDIS_REPLY_ARRAY && kw_redis_text_is(kw_redis_map_get(module, "name"), "keyway");
}

/* Stores the module list, excluding Keyway's module. Each entry is a map in RESP3 and a flat array in RESP2. */
static void copy_modules(char *to, const redisReply *modules, int resp) {
    struct kw_str out = {0};
    size_t count = 0;
    for (size_t i = 0; i < modules->elements; i++) count += !is_keyway(modules->element[i]);
    kw_str_resp_array(&out, count);
    for (size_t i = 0; i < modules->elements; i++) {
        const redisReply *module = modules->element[i];
        if (is_keyway(module)) continue;
        size_t fields = module->type == REDIS_REPLY_ARRAY ? module->elements / 2 : 0;
        kw_str_resp_map(&out, resp, fields);
        for (size_t n = 0; n < fields * 2; n++) append_value(&out, module->element[n]);
    }
    to[0] = '\0';
    if (count && out.len < KW_PROFILE_MODULES_MAX && !memchr(out.data, '\0', out.len)) {
        memcpy(to, out.data, out.len);
        to[out.len] = '\0';
    }
    kw_str_deinit(&out);
}

bool kw_server_profile_parse_hello(struct kw_server_profile *profile, const redisReply *reply) {
    if (reply->type != REDIS_REPLY_ARRAY || !kw_redis_map_get(reply, "server") || !kw_redis_map_get(reply, "version"))
        return false;
    copy_field(profile->name, sizeof(profile->name), reply, "server");
    copy_field(profile->version, sizeof(profile->version), reply, "version");
    copy_field(profile->availability_zone, sizeof(profile->availability_zone), reply, "availability_zone");
    const redisReply *modules = kw_redis_map_get(reply, "modules");
    if (modules && modules->type == REDIS_REPLY_ARRAY) {
        copy_modules(profile->modules[0], modules, 2);
        copy_modules(profile->modules[1], modules, 3);
    }
    return true;
}

/* ---- CLIENT INFO */

static bool is_number(const char *text, size_t len) {
    if (len && text[0] == '-') {
        text++;
        len--;
    }
    for (size_t i = 0; i < len; i++) {
        if (!isdigit((unsigned char)text[i])) return false;
    }
    return len > 0;
}

bool kw_server_profile_parse_client(struct kw_server_profile *profile, const redisReply *reply) {
    char fields[KW_PROFILE_FIELDS_MAX];
    size_t used = 0;
    if (!kw_redis_text(reply) || strncmp(reply->str, "id=", 3) != 0) return false;
    for (const char *at = reply->str; *at && *at != '\n';) {
        size_t field_len = strcspn(at, " \n"), name = strcspn(at, "= \n");
        if (name >= field_len || used + name + 4 > sizeof(fields)) return false;
        if (used) fields[used++] = ' ';
        memcpy(fields + used, at, name + 1);
        used += name + 1;
        if (is_number(at + name + 1, field_len - name - 1)) fields[used++] = '0';
        at += field_len;
        at += *at == ' ';
    }
    fields[used] = '\0';
    memcpy(profile->client_fields, fields, used + 1);
    return true;
}
