/* The nodes get a script with undeclared keys with a space appended. The client gets the digest of its own text. */
#include "proxy/dispatch/script_broadcast.h"

#include "base/resp/command.h"
#include "lua/client_scripts/script.h"
#include "proxy/core/features.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/dispatch/dispatch.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/session.h"
#include "proxy/upstream/key_locks.h"

static bool merge_checked(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_request_group *group = parent->group;
    const struct kw_script *script = group->context;
    struct kw_request *part = group->cause ? group->cause : group->parts[0];
    if (part->reply_type == '-') {
        if (group->cause) kw_features.forget_script(worker, script->text);
        kw_outq_splice(&parent->reply, &part->reply);
        parent->reply_type = '-';
        return true;
    }
    struct kw_str digest = {0};
    kw_str_resp_bulk(&digest, script->name, KW_SHA1_HEX);
    kw_request_reply_text(worker, parent, digest.data, digest.len);
    kw_str_deinit(&digest);
    return true;
}

static void release_script(void *script) {
    kw_script_release(script);
}

/* Returns the script if only the proxies may have it, or else NULL. Without the service, they could not share it. */
static struct kw_script *script_to_withhold(struct kw_worker *worker, struct kw_arg text) {
    if (!worker->server->meta_sync || kw_key_locks_lack_module(worker)) return NULL;
    struct kw_script *script = kw_script_of_text(worker->scripts.cache, text);
    return kw_script_get_facts(script)->flags & KW_SCRIPT_UNDECLARED_KEYS ? script : NULL;
}

void kw_script_broadcast_load(const struct kw_call *call) {
    KW_ASSERT(call->argc == 3);
    struct kw_script *withheld = script_to_withhold(call->session->worker, call->argv[2]);
    struct kw_broadcast_options options = {.merge = kw_fan_out_merge_for(call->cmd, KW_SERVE_SHARDS),
                                           .needs_one = true /* the others load it on demand */};
    struct kw_str text = {0}, frame = {0};
    kw_str_append(&text, call->argv[2].data, call->argv[2].len);
    if (withheld) {
        kw_str_append_text(&text, " ");
        options.merge = merge_checked;
        options.tolerant = true;
        options.context = kw_script_retain(withheld);
        options.free_context = release_script;
    }
    kw_resp_command_start(&frame, 1, "SCRIPT LOAD");
    kw_str_resp_bulk(&frame, text.data, text.len);
    kw_fan_out_broadcast(&call->session->pipeline, call->cmd, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
    kw_str_deinit(&text);
}
