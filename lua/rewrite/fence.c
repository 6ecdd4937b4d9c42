/* See fence.h. Each script travels with every request, so comments and indentation are removed. */
#include "lua/rewrite/fence.h"

#include <pthread.h>
#include <string.h>

#include "base/str.h"
#include "cluster/txn/scripts.h"

static struct kw_str scripts[KW_FENCE_SCRIPT_COUNT];

/* Appends the code as one line, which keeps the line numbers of a client's script that follows. */
static void append_one_line(struct kw_str *out, const char *text) {
    while (*(text += strspn(text, " \n"))) {
        size_t len = strcspn(text, "\n");
        if (strncmp(text, "--", 2) != 0) kw_str_printf(out, "%.*s ", (int)len, text);
        text += len;
    }
}

static void build_scripts(void) {
    struct kw_str *check = &scripts[KW_FENCE_CHECK];
    append_one_line(&scripts[KW_FENCE_GATE], kw_fence_record_text);
    append_one_line(&scripts[KW_FENCE_GATE], kw_fence_gate_text);
    kw_str_append_text(check, "do ");
    append_one_line(check, kw_fence_record_text);
    append_one_line(check, kw_fence_check_text);
    kw_str_append_text(check, "end ");
    kw_str_printf(&scripts[KW_FENCE_COMMAND_RESP2], "%sreturn redis.pcall(unpack(ARGV))", check->data);
    kw_str_printf(&scripts[KW_FENCE_COMMAND_RESP3], "%s%sreturn in_resp3(ARGV,#ARGV,true)", check->data, kw_lua_resp3);
}

struct kw_arg kw_fence_script(enum kw_fence_script script) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, build_scripts);
    return (struct kw_arg){scripts[script].data, scripts[script].len};
}

static bool is_script(const struct kw_arg *text, enum kw_fence_script script) {
    struct kw_arg own = kw_fence_script(script);
    return text->len == own.len && memcmp(text->data, own.data, own.len) == 0;
}

size_t kw_fence_wrapped_command(const struct kw_arg *argv, size_t argc) {
    long long key_count;
    if (argc < 3 || !(is_script(&argv[1], KW_FENCE_COMMAND_RESP2) || is_script(&argv[1], KW_FENCE_COMMAND_RESP3)))
        return 0;
    if (!kw_arg_int(&argv[2], &key_count) || key_count < 1 || (size_t)key_count + 4 >= argc) return 0;
    return 3 + (size_t)key_count;
}
