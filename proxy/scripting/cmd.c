/*
 * SCRIPT EXISTS, SHOW, KILL and DEBUG, and FUNCTION KILL. A shard that is running a long script does not
 * read from that script's connection, so KILL uses a separate one.
 */
#include <hiredis/hiredis.h>

#include "lua/client_scripts/script.h"
#include "lua/registry/script_registry.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/gather.h"
#include "proxy/session/handler.h"
#include "proxy/txn/scheduler.h"
#include "proxy/upstream/long_scripts.h"

/* ---- SCRIPT EXISTS: 1 if the proxy has the script. EVALSHA does not run one that only the nodes have. */

void kw_scripting_cmd_exists(struct kw_command_call *call) {
    struct kw_script_cache *cache = call->session->worker->scripts.cache;
    kw_str_resp_array(call->out, call->argc - 2);
    for (size_t i = 2; i < call->argc; i++) {
        struct kw_script *script = kw_script_of_digest(cache, call->argv[i]);
        kw_str_resp_int(call->out, script && kw_script_is_loaded(cache, script));
    }
}

/* ---- SCRIPT SHOW: from the proxy's cache, or from any shard that has the script. */

static void finish_show(struct kw_gathered *all) {
    for (uint32_t i = 0; i < all->count; i++) {
        if (all->replies[i]->type != REDIS_REPLY_STRING) continue;
        kw_str_resp_bulk(all->out, all->replies[i]->str, all->replies[i]->len);
        return;
    }
    kw_gather_first_status(all);
}

void kw_scripting_cmd_show(struct kw_command_call *call) {
    struct kw_script_registry *scripts = call->session->worker->server->scripts;
    struct kw_str text = {0};
    if (kw_script_registry_find(scripts, call->argv[2].data, call->argv[2].len, kw_script_registry_sequence(scripts),
                                &text)) {
        kw_str_resp_bulk(call->out, text.data, text.len);
    } else {
        kw_gather(call, finish_show, &(struct kw_broadcast_options){.tolerant = true});
    }
    kw_str_deinit(&text);
}

/* ---- SCRIPT DEBUG */

void kw_scripting_cmd_debug(struct kw_command_call *call) {
    const struct kw_arg *mode = &call->argv[2];
    if (call->argc == 3 && kw_arg_is(mode, "no")) {
        kw_str_resp_simple(call->out, "OK");
    } else if (call->argc == 3 && (kw_arg_is(mode, "yes") || kw_arg_is(mode, "sync"))) {
        kw_str_resp_error(call->out, "ERR The script debugger is not available through Keyway. Connect directly to the "
                                     "node that runs the script.");
    } else {
        kw_str_resp_error(call->out, "ERR Use SCRIPT DEBUG YES/SYNC/NO");
    }
}

/* ---- SCRIPT KILL, FUNCTION KILL */

/* The priority of a shard's reply. The client gets the highest. */
enum priority { NOT_BUSY, OTHER_ERROR, KILLED, UNKILLABLE };

static int priority_of(const struct kw_request *part) {
    if (part->reply_type != '-') return KILLED;
    if (kw_request_has_error(part, "NOTBUSY")) return NOT_BUSY;
    return kw_request_has_error(part, "UNKILLABLE") ? UNKILLABLE : OTHER_ERROR;
}

/* Passes on the first reply with the highest priority. */
static bool reply_with_best(struct kw_request *parent, int (*priority)(const struct kw_request *part)) {
    struct kw_request_group *group = parent->group;
    struct kw_request *best = group->parts[0];
    for (uint32_t i = 1; i < group->part_count; i++) {
        if (priority(group->parts[i]) > priority(best)) best = group->parts[i];
    }
    kw_outq_splice(&parent->reply, &best->reply);
    parent->reply_type = best->reply_type;
    return true;
}

static bool merge_kill(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    return reply_with_best(parent, priority_of);
}

/* Like merge_kill(), while a cross-slot script that has written is running. */
static bool merge_unkillable(struct kw_worker *worker, struct kw_request *parent) {
    merge_kill(worker, parent);
    if (priority_of(parent) != NOT_BUSY) return true;
    kw_request_reply_error(worker, parent,
                           "UNKILLABLE A cross-slot script has already written. To end it and keep its writes so far, "
                           "run `keyway-cli transactions abort`.");
    return true;
}

void kw_scripting_cmd_kill(struct kw_command_call *call) {
    enum kw_txn_script_state state = kw_txn_scheduler_kill_scripts(call->session->worker->server);
    if (state == KW_TXN_SCRIPT_KILLABLE) {
        kw_str_resp_simple(call->out, "OK");
        return;
    }
    struct kw_broadcast_options options = {
        .merge = state == KW_TXN_NO_SCRIPT ? merge_kill : merge_unkillable, .tolerant = true, .admin = true};
    if (kw_long_scripts_get(call->session->worker->server) & KW_LONG_FUNCTION_AS_SCRIPT) {
        kw_handler_broadcast(call, &options, "SCRIPT KILL");
    } else {
        kw_handler_broadcast_same(call, &options);
    }
}
