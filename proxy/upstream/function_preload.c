/* A link remembers what it has loaded, until a node is found to lack the runner. */
#include "proxy/upstream/function_preload.h"

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/request_parser.h"
#include "lua/client_scripts/function_runner.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/link_internal.h"

void kw_function_preload_forget(struct kw_link *link) {
    link->scripts.has_runner = false;
}

/* The load of a library follows, and shows whether this has worked. Usually, the node already has the runner. */
static void ensure_runner(struct kw_link *link) {
    struct kw_link_scripts *scripts = &link->scripts;
    uint64_t generation = link->worker->scripts.runner_losses;
    if (KW_LIKELY(scripts->has_runner && scripts->libraries.generation == generation)) return;
    kw_script_set_deinit(&scripts->libraries);
    scripts->libraries.generation = generation;
    struct kw_arg code = kw_function_runner_code();
    scripts->has_runner = kw_internal_request_send(link, &kw_ignore_reply, "FUNCTION LOAD %.*s", KW_ARG(code)) == 0;
}

static void on_loaded(struct kw_link *link, struct kw_request *req KW_UNUSED, const char *text, size_t len KW_UNUSED) {
    if (text[0] == '-') kw_function_preload_forget(link);
}

static void ensure_library(struct kw_link *link, struct kw_script_set *loaded, struct kw_arg digest) {
    static const struct kw_reply_handler handler = {.reply = on_loaded, .may_wait = true};
    if (KW_LIKELY(kw_script_set_find(loaded, digest.data) != NULL)) return;
    struct kw_str frame = {0};
    if (kw_function_runner_append_load(link->worker->scripts.cache, digest, &frame) &&
        kw_link_send_internal(link, &handler, frame.data, frame.len) == 0)
        (void)kw_script_set_add(loaded, digest.data);
    kw_str_deinit(&frame);
}

/* A call inside EXEC cannot be repeated, so a transaction does not rely on the libraries that the node has kept. */
static void load_for_transaction(struct kw_link *link, struct kw_arg frames) {
    struct kw_script_set sent = {0};
    struct kw_arg *argv = NULL;
    for (size_t argc; (argc = kw_request_parser_next_argv(&frames, &argv));) {
        struct kw_arg digest = kw_function_runner_parse(argv, argc).digest;
        if (!digest.data) continue;
        ensure_runner(link);
        ensure_library(link, &sent, digest);
    }
    kw_free(argv);
    kw_script_set_deinit(&sent);
}

void kw_function_preload_ensure(struct kw_link *link, const struct kw_request *req, const char *bytes, size_t len) {
    struct kw_arg frame = bytes ? (struct kw_arg){bytes, len} : kw_frame_chunk(&req->frame);
    KW_ASSERT(bytes || req->frame.rest.bytes == 0);
    if (req->plan.skipped_replies > 0) {
        load_for_transaction(link, frame);
        return;
    }
    ensure_runner(link);
    ensure_library(link, &link->scripts.libraries, kw_function_runner_digest(frame));
}
