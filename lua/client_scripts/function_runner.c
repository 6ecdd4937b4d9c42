/* Writes and reads the commands of lua/scripts/function_runner.lua, which describes them. */
#include "lua/client_scripts/function_runner.h"

#include <ctype.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "lua/client_scripts/functions.h"
#include "lua/client_scripts/script.h"
#include "lua/client_scripts/shebang.h"
#include "lua/library/library.h"
#include "lua/registry/script_calls.h"
#include "lua/scripts/embedded.h"

enum { VERSION_DIGITS = 6, ENTRY_COUNT = 16, NAME_SIZE = 32 };

static_assert(KW_FUNCTION_NO_CLUSTER == (int)ENTRY_COUNT, "the runner has an entry for each set of the other flags");

static pthread_once_t once = PTHREAD_ONCE_INIT;
static char name[NAME_SIZE];
static struct kw_str code, entries[ENTRY_COUNT]; /* each entry's name as a bulk string */

static void initialize(void) {
    char sha1[KW_SHA1_HEX + 1];
    kw_digest_sha1_hex(kw_lua_function_runner, strlen(kw_lua_function_runner), sha1);
    (void)snprintf(name, sizeof(name), KW_RUNNER_PREFIX "fn_%.*s", VERSION_DIGITS, sha1);
    const char *rest = kw_lua_function_runner;
    while (strstr(rest, "PROXY_NAME")) {
        rest = kw_lua_embedded_append_until(&code, rest, "PROXY_NAME");
        kw_str_append_text(&code, name);
    }
    kw_str_append_text(&code, rest);
    for (unsigned flags = 0; flags < ENTRY_COUNT; flags++) {
        char entry[2 * NAME_SIZE];
        (void)snprintf(entry, sizeof(entry), "%s_%u", name, flags);
        kw_str_resp_text(&entries[flags], entry);
    }
}

const char *kw_function_runner_name(void) {
    pthread_once(&once, initialize);
    return name;
}

struct kw_arg kw_function_runner_code(void) {
    pthread_once(&once, initialize);
    return (struct kw_arg){code.data, code.len};
}

/* ---- Calls */

static void emit_library(struct kw_script *function, const void *context KW_UNUSED, struct kw_str *out) {
    size_t body = kw_shebang_skip(function->text.data, function->text.len);
    kw_script_facts_append_protected(kw_script_get_facts(function), function->text, body, out);
}

void kw_function_runner_append_call(struct kw_script_cache *cache, struct kw_script *function,
                                    const struct kw_arg *argv, size_t argc, bool marks_errors, struct kw_str *out) {
    KW_ASSERT(function->is_function && function->function && function->function_flags < ENTRY_COUNT);
    pthread_once(&once, initialize);
    const struct kw_script *library = kw_script_variant(cache, function, kw_arg_of("library"), emit_library, NULL);
    const struct kw_str *entry = &entries[function->function_flags];
    char header[KW_RESP_HEADER_MAX];
    kw_str_resp_array(out, argc + 1);
    kw_str_resp_bulk(out, argv[0].data, argv[0].len);
    kw_str_append(out, entry->data, entry->len);
    kw_resp_command_append_args(out, argv + 2, argc - 2);
    kw_str_append(out, header, kw_str_format_resp_header(header, '$', 1 + function->by_name.len + KW_SHA1_HEX));
    kw_str_append(out, marks_errors ? "M" : "U", 1);
    kw_str_append(out, function->function, function->by_name.len);
    kw_str_append(out, library->name, KW_SHA1_HEX);
    kw_str_append(out, "\r\n", 2);
}

static bool is_function_call(const struct kw_arg *argv, size_t argc) {
    return argc >= 3 && (kw_arg_is(&argv[0], "fcall") || kw_arg_is(&argv[0], "fcall_ro"));
}

void kw_function_runner_convert(struct kw_script_cache *cache, struct kw_str *frames) {
    struct kw_arg rest = {frames->data, frames->len}, *argv = NULL;
    struct kw_str out = {0};
    const char *from = rest.data;
    for (size_t argc; (argc = kw_request_parser_next_argv(&rest, &argv)); from = rest.data) {
        bool may_run = is_function_call(argv, argc) && kw_script_calls_numkeys_is_valid(&argv[2], argc);
        struct kw_script *function = may_run ? kw_script_of_function(cache, argv[1]) : NULL;
        if (function && kw_script_is_loaded(cache, function))
            kw_function_runner_append_call(cache, function, argv, argc, false, &out);
        else
            kw_str_append(&out, from, (size_t)(rest.data - from));
    }
    kw_free(argv);
    kw_str_deinit(frames);
    *frames = out;
}

struct kw_function_runner_call kw_function_runner_parse(const struct kw_arg *argv, size_t argc) {
    bool is_call = argc > 3 && is_function_call(argv, argc) && argv[argc - 1].len > 1 + KW_SHA1_HEX &&
                   kw_starts_with(argv[1].data, argv[1].len, kw_function_runner_name());
    if (!is_call) return (struct kw_function_runner_call){0};
    struct kw_arg call = argv[argc - 1];
    return (struct kw_function_runner_call){.function = {call.data + 1, call.len - 1 - KW_SHA1_HEX},
                                            .digest = {call.data + call.len - KW_SHA1_HEX, KW_SHA1_HEX}};
}

struct kw_arg kw_function_runner_digest(struct kw_arg frame) {
    enum { TAIL_BYTES = KW_SHA1_HEX + 2 };
    KW_ASSERT(frame.len > TAIL_BYTES);
    return (struct kw_arg){frame.data + frame.len - TAIL_BYTES, KW_SHA1_HEX};
}

bool kw_function_runner_append_load(struct kw_script_cache *cache, struct kw_arg digest, struct kw_str *out) {
    struct kw_script *library = kw_script_of_digest(cache, digest);
    if (!library->text.data && !kw_script_is_loaded(cache, library)) return false;
    char entry[2 * NAME_SIZE];
    (void)snprintf(entry, sizeof(entry), "%s_load", kw_function_runner_name());
    kw_resp_command_start(out, 1, "FCALL_RO %s 0 %s", entry, library->name);
    kw_str_resp_bulk(out, library->text.data, library->text.len);
    return true;
}

/* ---- Errors */

void kw_function_runner_restore_error(struct kw_arg error, struct kw_arg function, struct kw_str *out) {
    size_t name_len = strlen(kw_function_runner_name());
    const char *end = error.data + error.len, *entry = memmem(error.data, error.len, name, name_len);
    if (!entry) {
        kw_str_append(out, error.data, error.len);
        return;
    }
    const char *rest = entry + name_len;
    while (rest < end && (*rest == '_' || isdigit((unsigned char)*rest))) rest++;
    kw_str_append(out, error.data, (size_t)(entry - error.data));
    kw_str_append(out, function.data, function.len);
    kw_str_append(out, rest, (size_t)(end - rest));
}
