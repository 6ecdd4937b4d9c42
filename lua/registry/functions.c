/* Converts functions to scripts. The library's line numbers are preserved, so that errors point to the right line. */
#include "lua/registry/functions.h"

#include <hiredis/hiredis.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "cluster/redis_reply.h"
#include "lua/registry/scripts.h"
#include "lua/rewrite/analysis.h"
#include "lua/scripts/embedded.h"

struct function {
    const redisReply *name, *flags, *code; /* borrowed from the list */
    uint64_t registered_at;                /* kw_scripts_changes() when its script was registered; 0 if never */
    char sha1[KW_SHA1_HEX + 1];
    unsigned analysis; /* 0 until first needed */
};

struct kw_functions {
    redisReply *list;      /* owned */
    struct function *rows; /* owned */
    size_t count;
};

/* Looks up `name` in a flat map. Returns NULL if it is missing or has another type. */
static const redisReply *field(const redisReply *pairs, const char *name, int type) {
    const redisReply *value = kw_redis_map_get(pairs, name);
    return kw_redis_is(value, type) ? value : NULL;
}

static void add_library(struct kw_functions *functions, const redisReply *library) {
    const redisReply *code = field(library, "library_code", REDIS_REPLY_STRING);
    const redisReply *list = field(library, "functions", REDIS_REPLY_ARRAY);
    if (!code || !list || !memchr(code->str, '\n', code->len)) return;
    functions->rows = kw_realloc(functions->rows, (functions->count + list->elements + 1) * sizeof(*functions->rows));
    for (size_t i = 0; i < list->elements; i++) {
        struct function row = {.name = field(list->element[i], "name", REDIS_REPLY_STRING),
                               .flags = field(list->element[i], "flags", REDIS_REPLY_ARRAY),
                               .code = code};
        if (row.name && row.flags) functions->rows[functions->count++] = row;
    }
}

struct kw_functions *kw_functions_new(const char *reply, size_t len) {
    redisReader *reader = len && reply[0] == '*' ? redisReaderCreate() : NULL;
    void *list = NULL;
    if (!reader) return NULL;
    if (redisReaderFeed(reader, reply, len) == REDIS_OK) (void)redisReaderGetReply(reader, &list);
    redisReaderFree(reader);
    if (!list) return NULL;
    struct kw_functions *functions = kw_calloc(1, sizeof(*functions));
    functions->list = list;
    for (size_t i = 0; i < functions->list->elements; i++) add_library(functions, functions->list->element[i]);
    return functions;
}

void kw_functions_free(struct kw_functions *functions) {
    if (!functions) return;
    freeReplyObject(functions->list);
    kw_free(functions->rows);
    kw_free(functions);
}

static struct function *find(const struct kw_functions *functions, const struct kw_arg *name) {
    for (size_t i = 0; functions && name->data && i < functions->count; i++) {
        struct function *row = &functions->rows[i];
        if (row->name->len == name->len && strncasecmp(row->name->str, name->data, name->len) == 0) return row;
    }
    return NULL;
}

unsigned kw_functions_analyze(struct kw_functions *functions, const struct kw_arg *name) {
    struct function *row = find(functions, name);
    if (row && !row->analysis) row->analysis = kw_script_analyze(row->code->str, row->code->len, true);
    return row ? row->analysis : 0;
}

/* Fills in lua/scripts/wrappers/function.lua. */
static void write_script(const struct function *row, struct kw_str *out) {
    const char *body = (const char *)memchr(row->code->str, '\n', row->code->len) + 1;
    kw_str_append_text(out, "#!lua");
    for (size_t i = 0; i < row->flags->elements && row->flags->element[i]->str; i++) {
        kw_str_printf(out, "%s%s", i ? "," : " flags=", row->flags->element[i]->str);
    }
    kw_str_append_text(out, "\n");
    const char *rest = kw_lua_append_until(out, kw_lua_wrappers_function, "PROXY_FUNCTION_NAME");
    kw_lua_append_string(out, row->name->str, row->name->len);
    rest = kw_lua_append_until(out, rest, "PROXY_LIBRARY_CODE()");
    (void)kw_script_protect_globals(body, row->code->len - (size_t)(body - row->code->str), true, out);
    kw_str_printf(out, "\n%s", rest);
}

const char *kw_functions_script(struct kw_functions *functions, const struct kw_arg *name, struct kw_scripts *scripts) {
    struct function *row = find(functions, name);
    if (!row) return NULL;
    if (row->registered_at != kw_scripts_changes(scripts)) {
        struct kw_str text = {0};
        write_script(row, &text);
        row->registered_at = kw_scripts_changes(scripts);
        (void)kw_scripts_add(scripts, text.data, text.len, row->sha1);
        kw_str_deinit(&text);
    }
    return row->sha1;
}
