/* Rewrites or rejects the few commands that a server would mishandle behind a proxy. */
#include "proxy/dispatch/quirk.h"

#include "base/resp/command.h"
#include "lua/scripts/embedded.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/admission.h"
#include "proxy/session/handler.h"
#include "proxy/session/session.h"

/* ---- VADD key [REDUCE dim] (FP32 blob | VALUES count value ...) element [option ...] */

/* Returns the position of the first option, which may be past the end. The node reports an invalid vector. */
static size_t first_option(const struct kw_arg *argv, size_t argc) {
    size_t format = argc > 2 && kw_arg_is_option(&argv[2], "reduce") ? 4 : 2;
    long long values = 0;
    if (format + 1 >= argc) return argc;
    if (kw_arg_is_option(&argv[format], "values") && (!kw_arg_int(&argv[format + 1], &values) || values < 0))
        return argc;
    return format + 3 + (size_t)values;
}

/* Returns the position of the first CAS among the options from `at` on, or `argc`. */
static size_t next_cas(const struct kw_arg *argv, size_t argc, size_t at) {
    for (; at < argc; at++) {
        const struct kw_arg *option = &argv[at];
        if (kw_arg_is_option(option, "cas")) return at;
        at += kw_arg_is_option(option, "ef") || kw_arg_is_option(option, "m") || kw_arg_is_option(option, "setattr");
    }
    return argc;
}

bool kw_quirk_vadd_has_cas(const struct kw_call *call) {
    return next_cas(call->argv, call->argc, first_option(call->argv, call->argc)) < call->argc;
}

bool kw_quirk_vadd_drop_cas(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error) {
    struct kw_key_mapping mapping = {.worker = call->session->worker, .cmd = call->cmd, .out = out, .error = error};
    struct kw_arg *argv = mapping.worker->argv;
    struct kw_str text = {0};
    size_t kept = 0, cas = next_cas(argv, call->argc, first_option(argv, call->argc));
    for (size_t at = 0; at < call->argc; at++) {
        if (at == cas) {
            cas = next_cas(argv, call->argc, at + 1);
        } else {
            argv[kept++] = argv[at];
        }
    }
    kw_resp_command_argv(&text, argv, kept);
    *out = (struct kw_mapped_command){0};
    if (kw_key_mapping_replace(&mapping, call->cmd, &text)) return true;
    kw_key_mapping_end(out);
    return false;
}

/* ---- Wrapped commands */

/* Encodes a command as an EVAL of the wrapper script, with its keys in KEYS and the entire command in ARGV. */

bool kw_quirk_script_wrap_wanted(const struct kw_command *cmd) {
    return cmd->traits & KW_TRAIT_SCRIPT_WRAP;
}

void kw_quirk_script_wrap_encode(struct kw_str *out, const struct kw_command *cmd, const struct kw_arg *argv,
                                 size_t argc) {
    struct kw_key_positions keys;
    kw_command_keys_init(&keys);
    (void)kw_command_keys(cmd, argv, argc, &keys); /* planning has already found the keys */
    kw_resp_command_start(out, keys.count + argc, "EVAL %s %u", kw_lua_wrappers_command, keys.count);
    for (unsigned i = 0; i < keys.count; i++) kw_str_resp_bulk(out, argv[keys.pos[i]].data, argv[keys.pos[i]].len);
    kw_resp_command_append_args(out, argv, argc);
    kw_command_keys_deinit(&keys);
}

/* ---- SET */

/*
 * Redis replies twice to SET with GET and a digest of the wrong length. The second reply would go to another client of
 * the shared connection. An option that is too large to be contiguous is invalid anyway.
 */
bool kw_quirk_rejects_digest(struct kw_session *session, const struct kw_command *cmd, size_t argc) {
    enum { DIGEST_LEN = 16 };
    struct kw_worker *worker = session->worker;
    bool has_get = false, is_malformed = false;
    for (const struct kw_arg *option = worker->argv + 3, *end = worker->argv + argc; option < end; option++) {
        if (!option->data) {
            has_get = is_malformed = true;
        } else if (kw_arg_is_option(option, "ifdeq") || kw_arg_is_option(option, "ifdne")) {
            is_malformed |= ++option < end && option->len != DIGEST_LEN;
        } else if (kw_arg_is_option(option, "ifeq") || kw_arg_is_option(option, "ifne")) {
            option++;
        } else {
            has_get |= kw_arg_is_option(option, "get");
        }
    }
    return has_get && is_malformed && kw_admission_fail(session, cmd, "ERR must be exactly 16 hexadecimal characters");
}
