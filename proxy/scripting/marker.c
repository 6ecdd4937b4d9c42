/* Formats and queues the ECHO marker. It is best effort: errors are ignored. */
#include "proxy/scripting/marker.h"

#include "base/base.h"
#include "cluster/keyspace/rules.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/upstream/upstream.h"

void kw_script_marker_prefix(const struct kw_worker *worker, struct kw_str *out) {
    kw_str_printf(out, "keyway-monitor:%.12s:%u:", worker->server->info.run_id, worker->index);
}

void kw_script_marker_send(struct kw_link *link, const struct kw_request *req) {
    if (KW_LIKELY(kw_alert_flags(link->worker->alert) < KW_ALERT_MONITOR) || !req || !req->pipeline) return;
    if (!req->skip_total && !kw_name_rule_runs_script(kw_name_rule(req->cmd))) return; /* Keyway's own script */
    struct kw_str text = {0};
    kw_script_marker_prefix(link->worker, &text);
    kw_str_printf(&text, "%u %u", (unsigned)req->pipeline->database, (unsigned)req->ns);
    (void)kw_link_send_command(link, &kw_ignore_reply, "ECHO %s", text.data);
    kw_str_deinit(&text);
}
