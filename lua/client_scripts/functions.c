/* Converts functions to scripts. The library's line numbers are preserved, so that errors point to the right line. */
#include "lua/client_scripts/functions.h"

#include <hiredis/hiredis.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "cluster/redis_reply.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/client_scripts/shebang.h"
#include "lua/scripts/embedded.h"

struct function {
    const redisReply *name, *flags; /* borrowed from the list */
    const redisReply *code;         /* likewise; NULL if the list omits it */
};

struct kw_functions {
    redisReply *list;      /* owned */
    struct function *rows; /* owned */
    size_t count;
};

/* Looks up `name` in a flat map. Returns NULL if it is missing or has another type. */
static const redisReply *field(const redisReply *pairs, const char *name, int type) {
    const redisReply *value = kw_redis_reply_map_get(pairs, name);
    return kw_redis_reply_is(value, type) ? value : NULL;
}

static void add_library(struct kw_functions *functions, const redisReply *library) {
    const redisReply *code = field(library, "library_code", REDIS_REPLY_STRING);
    const redisReply *list = field(library, "functions", REDIS_REPLY_ARRAY);
    if (!list || (code && !memchr(code->str, '\n', code->len))) return;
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

bool kw_functions_has(const struct kw_functions *functions, const struct kw_arg *name) {
    return find(functions, name) != NULL;
}

struct kw_arg kw_functions_code(const struct kw_functions *functions, const struct kw_arg *name) {
    const struct function *row = find(functions, name);
    return row && row->code ? (struct kw_arg){row->code->str, row->code->len} : (struct kw_arg){0};
}

bool kw_functions_has_flag(const struct kw_script_cache *cache, const struct kw_arg *name, const char *wanted) {
    const struct function *row = find(cache->functions, name);
    for (size_t i = 0; row && i < row->flags->elements; i++) {
        const char *flag = row->flags->element[i]->str;
        if (flag && strcmp(flag, wanted) == 0) return true;
    }
    return false;
}

/* Appends the script that is equivalent to a known function, by filling in lua/scripts/wrappers/function.lua. */
static void emit_function(struct kw_script *function, const void *functions, struct kw_str *out) {
    KW_ASSERT(function->is_function);
    const struct function *row = find(functions, &(struct kw_arg){function->name, function->by_name.len});
    KW_ASSERT(row && row->code);
    struct kw_arg code = {row->code->str, row->code->len};
    kw_str_append_text(out, "#!lua");
    for (size_t i = 0; i < row->flags->elements && row->flags->element[i]->str; i++) {
        kw_str_printf(out, "%s%s", i ? "," : " flags=", row->flags->element[i]->str);
    }
    kw_str_append_text(out, "\n");
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_wrappers_function, "PROXY_FUNCTION_NAME");
    kw_lua_append_string(out, row->name->str, row->name->len);
    rest = kw_lua_embedded_append_until(out, rest, "PROXY_LIBRARY_CODE()");
    kw_script_facts_append_protected(kw_script_get_facts(function), code, kw_shebang_skip(code.data, code.len), out);
    kw_str_printf(out, "\n%s", rest);
}

struct kw_script *kw_functions_as_script(struct kw_script_cache *cache, struct kw_script *script) {
    if (!script || !kw_script_is_loaded(cache, script)) return NULL;
    if (!script->is_function) return script;
    struct kw_script *variant = kw_script_variant(cache, script, kw_arg_of("script"), emit_function, cache->functions);
    const struct function *row =
        variant->function ? NULL : find(cache->functions, &(struct kw_arg){script->name, script->by_name.len});
    if (row) variant->function = kw_strndup(row->name->str, row->name->len);
    return variant;
}
