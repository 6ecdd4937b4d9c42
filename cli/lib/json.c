/* Converts replies to JSON, and prints it. */
#include "cli/lib/json.h"

#include <stdarg.h>
#include <string.h>

#include "cli/lib/report.h"
#include "cluster/redis_reply.h"

json_t *kw_cli_json_lines(const struct kw_str *text) {
    json_t *lines = json_array();
    for (size_t at = 0, len; at < text->len; at += len + 1) {
        len = strcspn(text->data + at, "\n");
        json_array_append_new(lines, kw_json_bytes(text->data + at, len));
    }
    return lines;
}

static json_t *convert_list(const redisReply *list, json_t *(*convert)(const redisReply *)) {
    json_t *array = json_array();
    KW_REDIS_REPLY_FOREACH (item, list) json_array_append_new(array, convert(item));
    return array;
}

json_t *kw_cli_json_value(const redisReply *reply) {
    switch (reply != NULL ? reply->type : REDIS_REPLY_NIL) {
    case REDIS_REPLY_INTEGER: return json_integer(reply->integer);
    case REDIS_REPLY_STRING:
    case REDIS_REPLY_STATUS:
    case REDIS_REPLY_ERROR: return kw_json_bytes(reply->str, reply->len);
    case REDIS_REPLY_ARRAY: return convert_list(reply, kw_cli_json_value);
    default: return json_null();
    }
}

json_t *kw_cli_json_map(const redisReply *map) {
    json_t *object = json_object();
    for (size_t i = 0; i + 1 < kw_redis_reply_len(map); i += 2)
        kw_json_set_bytes(object, map->element[i]->str, map->element[i]->len, kw_cli_json_value(map->element[i + 1]));
    return object;
}

json_t *kw_cli_json_maps(const redisReply *list) {
    return convert_list(list, kw_cli_json_map);
}

json_t *kw_cli_json_add(json_t *object, const char *format, ...) {
    va_list args;
    va_start(args, format);
    int rc = json_object_update_new(object, json_vpack_ex(NULL, 0, format, args));
    va_end(args);
    KW_ASSERT(rc == 0);
    return object;
}

static int append_chunk(const char *bytes, size_t len, void *out) {
    kw_str_append(out, bytes, len);
    return 0;
}

/* With 15 digits, a number such as 0.1 is printed without its binary rounding error. JSON's own escapes keep a client's
 * text exact, and away from the terminal. */
void kw_cli_json_append(struct kw_str *out, json_t *value) {
    int rc =
        json_dump_callback(value, append_chunk, out, JSON_ENCODE_ANY | JSON_ENSURE_ASCII | JSON_REAL_PRECISION(15));
    KW_ASSERT(rc == 0);
    json_decref(value);
}

static bool printed;

bool kw_cli_json_was_printed(void) {
    return printed;
}

void kw_cli_json_print(json_t *value) {
    struct kw_str out = {0};
    printed = true;
    kw_cli_json_append(&out, value);
    kw_str_append_text(&out, "\n");
    kw_report_output(&out);
}
