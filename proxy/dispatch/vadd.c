/* Parses VADD key [REDUCE dim] (FP32 blob | VALUES count value ...) element [option ...] as the server does. */
#include "proxy/dispatch/vadd.h"

#include "base/resp/command.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/mapper.h"
#include "proxy/session/call.h"
#include "proxy/session/session.h"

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

bool kw_vadd_has_cas(const struct kw_call *call) {
    return next_cas(call->argv, call->argc, first_option(call->argv, call->argc)) < call->argc;
}

bool kw_vadd_drop_cas(struct kw_call *call, struct kw_mapped_command *out, struct kw_str *error) {
    struct kw_mapping mapping = {.worker = call->session->worker, .cmd = call->cmd, .out = out, .error = error};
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
    if (kw_mapping_replace(&mapping, call->cmd, &text)) return true;
    kw_mapped_command_deinit(out);
    return false;
}
