/* Converts functions to scripts. The library's line numbers are preserved, so that errors point to the right line. */
#include "lua/client_scripts/functions.h"

#include <hiredis/hiredis.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "cluster/redis_reply.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/script_facts.h"
#include "lua/client_scripts/shebang.h"
#include "lua/client_scripts/unused_code.h"
#include "lua/library/library.h"
#include "lua/scripts/embedded.h"

struct function {
    const redisReply *name, *flags, *code; /* borrowed from the list */
};

struct kw_functions {
    redisReply *list;         /* owned */
    struct function *rows;    /* owned */
    struct kw_arg *libraries; /* owned array; borrows each code from the list */
    size_t count, library_count;
    bool has_runner;
};

/* Looks up `name` in a flat map. Returns NULL if it is missing or has another type. */
static const redisReply *field(const redisReply *pairs, const char *name, int type) {
    const redisReply *value = kw_redis_reply_map_get(pairs, name);
    return kw_redis_reply_is(value, type) ? value : NULL;
}

static void add_library(struct kw_functions *functions, const redisReply *library) {
    const redisReply *code = field(library, "library_code", REDIS_REPLY_STRING);
    const redisReply *list = field(library, "functions", REDIS_REPLY_ARRAY);
    const char *name = kw_redis_reply_map_string(library, "library_name");
    functions->has_runner |= strcmp(name, kw_function_runner_name()) == 0;
    if (!list || !code || !memchr(code->str, '\n', code->len) || kw_library_is_internal(name)) return;
    functions->libraries[functions->library_count++] = (struct kw_arg){code->str, code->len};
    functions->rows = kw_realloc(functions->rows, (functions->count + list->elements + 1) * sizeof(*functions->rows));
    for (size_t i = 0; i < list->elements; i++) {
        struct function row = {.name = field(list->element[i], "name", REDIS_REPLY_STRING),
                               .flags = field(list->element[i], "flags", REDIS_REPLY_ARRAY),
                               .code = code};
        if (row.name && row.flags) functions->rows[functions->count++] = row;
    }
}

static int compare_code(const void *first, const void *second) {
    const struct kw_arg *a = first, *b = second;
    if (a->len != b->len) return a->len < b->len ? -1 : 1;
    return memcmp(a->data, b->data, a->len);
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
    functions->libraries = kw_calloc(functions->list->elements + 1, sizeof(*functions->libraries));
    for (size_t i = 0; i < functions->list->elements; i++) add_library(functions, functions->list->element[i]);
    qsort(functions->libraries, functions->library_count, sizeof(*functions->libraries), compare_code);
    return functions;
}

void kw_functions_free(struct kw_functions *functions) {
    if (!functions) return;
    freeReplyObject(functions->list);
    kw_free(functions->rows);
    kw_free(functions->libraries);
    kw_free(functions);
}

bool kw_functions_equal(const struct kw_functions *a, const struct kw_functions *b) {
    if (!a || a->library_count != b->library_count) return false;
    for (size_t i = 0; i < a->library_count; i++)
        if (!kw_arg_same(a->libraries[i], b->libraries[i])) return false;
    return true;
}

bool kw_functions_have_runner(const struct kw_functions *functions) {
    return functions->has_runner;
}

size_t kw_functions_library_count(const struct kw_functions *functions) {
    return functions->library_count;
}

struct kw_arg kw_functions_library(const struct kw_functions *functions, size_t index) {
    KW_ASSERT(index < functions->library_count);
    return functions->libraries[index];
}

static struct function *find(const struct kw_functions *functions, const struct kw_arg *name) {
    for (size_t i = 0; functions && name->data && i < functions->count; i++) {
        struct function *row = &functions->rows[i];
        if (row->name->len == name->len && strncasecmp(row->name->str, name->data, name->len) == 0) return row;
    }
    return NULL;
}

struct kw_arg kw_functions_code(const struct kw_functions *functions, const struct kw_arg *name) {
    const struct function *row = find(functions, name);
    return row ? (struct kw_arg){row->code->str, row->code->len} : (struct kw_arg){0};
}

struct kw_arg kw_functions_name(const struct kw_functions *functions, const struct kw_arg *name) {
    const struct function *row = find(functions, name);
    return row ? (struct kw_arg){row->name->str, row->name->len} : (struct kw_arg){0};
}

static unsigned parse_flag(const char *flag) {
    static const char *const names[] = {"no-writes", "allow-oom", "allow-stale", "allow-cross-slot-keys", "no-cluster"};
    for (unsigned i = 0; flag && i < KW_ARRAY_LEN(names); i++)
        if (strcmp(flag, names[i]) == 0) return 1U << i;
    return KW_FUNCTION_OTHER_FLAG;
}

unsigned kw_functions_flags(const struct kw_script_cache *cache, const struct kw_arg *name) {
    const struct function *row = find(cache->functions, name);
    unsigned flags = 0;
    for (size_t i = 0; row && i < row->flags->elements; i++) flags |= parse_flag(row->flags->element[i]->str);
    return flags;
}

/* Appends the script that is equivalent to a known function, by filling in lua/scripts/wrappers/function.lua. */
static void emit_function(struct kw_script *function, const void *functions, struct kw_str *out) {
    KW_ASSERT(function->is_function);
    const struct function *row = find(functions, &(struct kw_arg){function->name, function->by_name.len});
    KW_ASSERT(row);
    struct kw_arg code = function->text;
    kw_str_append_text(out, "#!lua");
    for (size_t i = 0; i < row->flags->elements && row->flags->element[i]->str; i++) {
        kw_str_printf(out, "%s%s", i ? "," : " flags=", row->flags->element[i]->str);
    }
    kw_str_append_text(out, "\n");
    const char *rest = kw_lua_embedded_append_until(out, kw_lua_wrappers_function, "PROXY_FUNCTION_NAME");
    kw_lua_append_string(out, row->name->str, row->name->len);
    rest = kw_lua_embedded_append_until(out, rest, "PROXY_LIBRARY_CODE()");
    struct kw_str library = {0};
    kw_str_append_text(&library, "");
    kw_script_facts_append_protected(kw_script_get_facts(function), code, kw_shebang_skip(code.data, code.len),
                                     &library);
    kw_unused_code_strip((struct kw_arg){library.data, library.len}, (struct kw_arg){row->name->str, row->name->len},
                         NULL, out);
    kw_str_deinit(&library);
    kw_str_printf(out, "\n%s", rest);
}

struct kw_script *kw_functions_as_script(struct kw_script_cache *cache, struct kw_script *script) {
    if (!script || !kw_script_is_loaded(cache, script)) return NULL;
    if (!script->is_function) return script;
    struct kw_script *variant = kw_script_variant(cache, script, kw_arg_of("script"), emit_function, cache->functions);
    if (!variant->function) variant->function = kw_strndup(script->function, script->by_name.len);
    return variant;
}
