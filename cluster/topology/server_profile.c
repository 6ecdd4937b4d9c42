/* Parses a node's replies to HELLO and CLIENT INFO. Oversized or malformed fields are omitted. */
#include "cluster/topology/server_profile.h"

#include <stdio.h>
#include <string.h>

#include "base/str.h"
#include "cluster/redis_reply.h"

/* ---- HELLO */

/* Appends one value of a module's description: a string, an integer or a list of strings. */
static void append_value(struct kw_str *out, const redisReply *value) {
    if (value->type == REDIS_REPLY_INTEGER) {
        kw_str_resp_int(out, value->integer);
    } else if (value->type == REDIS_REPLY_ARRAY) {
        kw_str_resp_array(out, value->elements);
        KW_REDIS_REPLY_FOREACH (item, value) kw_str_resp_text(out, kw_redis_reply_string(item));
    } else {
        kw_str_resp_text(out, kw_redis_reply_string(value));
    }
}

static bool is_keyway(const redisReply *module) {
    return kw_redis_reply_text_is(kw_redis_reply_map_get(module, "name"), "keyway");
}

/* Stores the module list, excluding Keyway's module. Each entry is a map in RESP3 and a flat array in RESP2. */
static void copy_modules(char *to, const redisReply *modules, int resp) {
    struct kw_str out = {0};
    size_t count = 0;
    KW_REDIS_REPLY_FOREACH (module, modules) count += !is_keyway(module);
    kw_str_resp_array(&out, count);
    KW_REDIS_REPLY_FOREACH (module, modules) {
        if (is_keyway(module)) continue;
        size_t fields = kw_redis_reply_len(module) / 2;
        kw_str_resp_map(&out, resp, fields);
        for (size_t n = 0; n < fields * 2; n++) append_value(&out, module->element[n]);
    }
    snprintf(to, KW_PROFILE_MODULES_MAX, "%s", count && out.len < KW_PROFILE_MODULES_MAX ? out.data : "");
    kw_str_deinit(&out);
}

void kw_server_profile_parse_hello(struct kw_server_profile *profile, const redisReply *reply) {
    if (!kw_redis_reply_map_get(reply, "server") || !kw_redis_reply_map_get(reply, "version")) return;
    snprintf(profile->name, sizeof(profile->name), "%s", kw_redis_reply_map_string(reply, "server"));
    snprintf(profile->version, sizeof(profile->version), "%s", kw_redis_reply_map_string(reply, "version"));
    snprintf(profile->availability_zone, sizeof(profile->availability_zone), "%s",
             kw_redis_reply_map_string(reply, "availability_zone"));
    const redisReply *modules = kw_redis_reply_map_get(reply, "modules");
    for (int resp = 2; resp <= 3; resp++) copy_modules(profile->modules[resp - 2], modules, resp);
}

/* ---- CLIENT INFO */

/* The text is followed by a separator. */
static bool is_number(const char *text, size_t len) {
    size_t sign = text[0] == '-';
    return len > sign && strspn(text + sign, "0123456789") == len - sign;
}

void kw_server_profile_parse_client(struct kw_server_profile *profile, const redisReply *reply) {
    char fields[KW_PROFILE_FIELDS_MAX];
    size_t used = 0;
    if (!kw_redis_reply_text(reply) || strncmp(reply->str, "id=", 3) != 0) return;
    for (const char *at = reply->str; *at && *at != '\n';) {
        size_t field_len = strcspn(at, " \n"), name = strcspn(at, "= \n");
        if (name >= field_len || used + name + 4 > sizeof(fields)) return;
        if (used) fields[used++] = ' ';
        memcpy(fields + used, at, name + 1);
        used += name + 1;
        if (is_number(at + name + 1, field_len - name - 1)) fields[used++] = '0';
        at += field_len;
        at += *at == ' ';
    }
    fields[used] = '\0';
    memcpy(profile->client_fields, fields, used + 1);
}
