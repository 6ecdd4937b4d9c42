/* KEYWAY FAMILY: LIST, and the subcommands that the metadata leader carries out (meta/families/commands.c). */
#include "proxy/families/cmd.h"

#include "base/alloc.h"
#include "base/config/config.h"
#include "cluster/keyspace/families.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/core/worker_leader.h"
#include "proxy/meta/family_sync.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/async.h"

enum { CHANGE_TIMEOUT_MS = 3600 * 1000 }; /* the nodes search their keys slowly, so that clients do not notice */

/* ---- LIST */

struct listing {
    struct kw_command_call *call;
    size_t index;
};

/* The deleted families come last. */
static int put_entry(void *ctx, const struct kw_arg *args, size_t count) {
    struct listing *listing = ctx;
    const struct kw_families *families = kw_namespace_families();
    struct kw_str options = {0}, *out = listing->call->out;
    if (listing->index == kw_families_count(families)) return 0;
    bool is_learned = kw_families_learned(families, listing->index++) != NULL;
    for (size_t i = 2; i < count; i++) kw_str_printf(&options, "%s%s", i > 2 ? " " : "", args[i].data);
    kw_str_resp_map(out, listing->call->resp, is_learned ? 4 : 3);
    kw_str_resp_text(out, "name");
    kw_str_resp_bulk(out, args[0].data, args[0].len);
    kw_str_resp_text(out, "pattern");
    kw_str_resp_bulk(out, args[1].data, args[1].len);
    kw_str_resp_text(out, "options");
    kw_str_resp_bulk(out, options.data, options.len);
    if (is_learned) kw_str_resp_named_text(out, "reason", "Learned for a job queue.");
    kw_str_deinit(&options);
    return 0;
}

void kw_family_cmd_list(struct kw_command_call *call) {
    const struct kw_families *families = kw_namespace_families();
    kw_str_resp_array(call->out, kw_families_count(families));
    if (kw_families_count(families))
        kw_config_syntax_each_entry(kw_families_text(families), put_entry, &(struct listing){call, 0});
}

/* ---- SET, LEARN, DEL, RELEASE and CANCEL */

struct change {
    struct kw_worker *worker;
    struct kw_request *req;
};

static bool on_changed(void *ctx, const char *reply, size_t len) {
    struct change *change = ctx;
    kw_async_finish(change->worker, change->req, &(struct kw_str){.data = (char *)reply, .len = len});
    kw_free(change);
    return true;
}

void kw_family_cmd_change(struct kw_command_call *call) {
    struct kw_worker *worker = call->session->worker;
    if (!worker->server->meta_sync) {
        kw_str_resp_error(call->out, "ERR Changing families at run time requires the metadata service. Set "
                                     "'meta-nodes', or use the 'family' directive on every proxy.");
        return;
    }
    if (!kw_family_sync_is_confirmed(worker->server)) {
        kw_str_resp_error(call->out, "ERR The metadata service is unreachable. No changes were made.");
        return;
    }
    struct change *change = kw_malloc(sizeof(*change));
    *change = (struct change){worker, kw_request_enqueue_async(&call->session->pipeline, call->cmd)};
    kw_request_enqueue_add_flags(change->req, KW_REQF_STEPS);
    kw_meta_client_call(kw_worker_leader(worker), &(struct kw_meta_client_call_request){.argv = call->argv,
                                                                                        .argc = call->argc,
                                                                                        .resp = call->resp,
                                                                                        .timeout_ms = CHANGE_TIMEOUT_MS,
                                                                                        .fn = on_changed,
                                                                                        .ctx = change});
}
