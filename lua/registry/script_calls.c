/* Scans RESP commands for script calls, to register their scripts or replace EVALSHA with EVAL. */
#include "lua/registry/script_calls.h"

#include "base/resp/request_parser.h"
#include "lua/registry/script_registry.h"
#include "lua/registry/script_set.h"

/* A command iterator that exposes the name and the first two arguments. Missing ones are empty. */
struct walk {
    struct kw_request_parser parse;
    const char *at;
    size_t left;
    struct kw_arg name, arg1, arg2;
    size_t argc;
};

static bool walk_next(struct walk *walk) {
    kw_request_parser_reset(&walk->parse);
    if (walk->left == 0 ||
        kw_request_parser_feed(&walk->parse, &kw_request_unlimited, walk->at, walk->left) != KW_REQUEST_COMPLETE) {
        return false;
    }
    struct kw_arg *const args[] = {&walk->name, &walk->arg1, &walk->arg2};
    for (size_t i = 0; i < KW_ARRAY_LEN(args); i++) {
        const struct kw_request_arg *arg = i < walk->parse.argc ? &walk->parse.args[i] : NULL;
        *args[i] = arg ? (struct kw_arg){walk->at + arg->off, arg->len} : (struct kw_arg){"", 0};
    }
    walk->argc = walk->parse.argc;
    walk->at += walk->parse.frame_len;
    walk->left -= walk->parse.frame_len;
    return true;
}

bool kw_script_calls_numkeys_is_valid(const struct kw_arg *number_of_keys, size_t argc) {
    long long keys;
    return kw_arg_int(number_of_keys, &keys) && keys >= 0 && keys <= (long long)argc - 3;
}

bool kw_script_calls_is_flush(const struct kw_command *cmd, const struct kw_arg *argv, size_t argc) {
    if (!(cmd->traits & KW_TRAIT_SCRIPT_FLUSH)) return false;
    return argc == 2 || (argc == 3 && (kw_arg_is(&argv[2], "async") || kw_arg_is(&argv[2], "sync")));
}

void kw_script_calls_register(struct kw_script_registry *scripts, const char *bytes, size_t len) {
    struct walk walk = {.at = bytes, .left = len};
    kw_request_parser_init(&walk.parse);
    while (walk_next(&walk)) {
        bool by_text = kw_arg_is(&walk.name, "eval") || kw_arg_is(&walk.name, "eval_ro");
        if (by_text && kw_script_calls_numkeys_is_valid(&walk.arg2, walk.argc)) {
            kw_script_registry_register(scripts, walk.arg1.data, walk.arg1.len);
        }
    }
    kw_request_parser_deinit(&walk.parse);
}

struct kw_arg kw_script_calls_first_text(const char *bytes, size_t len) {
    struct walk walk = {.at = bytes, .left = len};
    struct kw_arg text = {0};
    kw_request_parser_init(&walk.parse);
    if (walk_next(&walk)) text = kw_arg_is(&walk.name, "script") ? walk.arg2 : walk.arg1;
    kw_request_parser_deinit(&walk.parse);
    return text;
}

void kw_script_calls_each_digest(const char *bytes, size_t len, void (*each)(void *context, const struct kw_arg *sha1),
                                 void *context) {
    struct walk walk = {.at = bytes, .left = len};
    kw_request_parser_init(&walk.parse);
    while (walk_next(&walk)) {
        bool by_digest = kw_arg_is(&walk.name, "evalsha") || kw_arg_is(&walk.name, "evalsha_ro");
        if (by_digest && walk.argc > 1) each(context, &walk.arg1);
    }
    kw_request_parser_deinit(&walk.parse);
}

/* Appends the current command as EVAL. Returns false if its script is unknown. */
static bool append_as_eval(struct kw_script_registry *scripts, const struct walk *walk, struct kw_str *out) {
    KW_ASSERT(walk->arg1.len == KW_SHA1_HEX);
    struct kw_str text = {0};
    bool known =
        kw_script_registry_find(scripts, walk->arg1.data, walk->arg1.len, kw_script_registry_sequence(scripts), &text);
    if (known) {
        const char *rest = walk->arg1.data + walk->arg1.len + 2;
        kw_str_resp_array(out, walk->argc);
        kw_str_resp_text(out, kw_arg_is(&walk->name, "evalsha") ? "EVAL" : "EVAL_RO");
        kw_str_resp_bulk(out, text.data ? text.data : "", text.len);
        kw_str_append(out, rest, (size_t)(walk->at - rest));
    }
    kw_str_deinit(&text);
    return known;
}

void kw_script_calls_inline(struct kw_script_registry *scripts, struct kw_str *frames) {
    enum { MAX_DISTANCE = 400 }; /* commands; a node keeps the last 500 scripts */
    struct walk walk = {.at = frames->data, .left = frames->len};
    struct kw_script_set sent = {0};
    struct kw_str out = {0};
    kw_request_parser_init(&walk.parse);
    for (uint64_t position = 0; walk_next(&walk); position++) {
        bool by_digest = kw_arg_is(&walk.name, "evalsha") || kw_arg_is(&walk.name, "evalsha_ro");
        /* A call with an invalid number of keys would not leave its script on the node. */
        bool valid =
            by_digest && walk.arg1.len == KW_SHA1_HEX && kw_script_calls_numkeys_is_valid(&walk.arg2, walk.argc);
        struct kw_script_entry *entry = valid ? kw_script_set_find(&sent, walk.arg1.data) : NULL;
        bool cached = entry && position - entry->used <= MAX_DISTANCE;
        if (valid && !cached && append_as_eval(scripts, &walk, &out)) {
            (entry ? entry : kw_script_set_add(&sent, walk.arg1.data))->used = position;
        } else {
            kw_str_append(&out, walk.at - walk.parse.frame_len, walk.parse.frame_len);
        }
    }
    kw_request_parser_deinit(&walk.parse);
    kw_script_set_deinit(&sent);
    kw_str_deinit(frames);
    *frames = out;
}
