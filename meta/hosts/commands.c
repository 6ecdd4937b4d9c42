/*
 * KEYWAY HOST records which hosts are drained, and plans a drain. The record keeps failback and the leadership away
 * from a host (meta/failover/). keyway-cli requests the failovers of the plan, and drains the proxies.
 */
#include <stdio.h>

#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/list.h"
#include "meta/api/reply.h"
#include "meta/hosts/host_plan.h"
#include "meta/state/drained_hosts.h"

enum { HOST_SIZE = KW_TOPO_HOST_MAX + 1 };

/* Copies the first argument. Returns false after writing an error. */
static bool parse_host(struct kw_api_call *call, char host[HOST_SIZE]) {
    const struct kw_arg *arg = &call->args[0];
    if (arg->len == 0 || arg->len >= HOST_SIZE || !kw_arg_is_visible(arg))
        return KW_API_REJECT(call->out, "ERR the host must be an IP address or a host name");
    snprintf(host, HOST_SIZE, "%.*s", (int)arg->len, arg->data);
    return true;
}

/* If another host was drained or resumed in the meantime, the handler runs again, and so do its checks. */
static void record_cause(struct kw_api_call *call, const char *host, enum kw_drained_by cause) {
    KW_ASSERT(call->command->flags & KW_API_RERUN);
    const struct kw_meta_state *state = kw_api_state(call->api);
    uint64_t version = kw_meta_state_version(state, KW_META_CLUSTER, KW_DRAINED_HOSTS_KEY);
    struct kw_str value = {0};
    kw_drained_hosts_set(&value, kw_drained_hosts_record(state), kw_arg_of(host), cause);
    struct kw_meta_record record =
        kw_meta_record_set(KW_META_CLUSTER, KW_DRAINED_HOSTS_KEY, value.len ? value.data : "", value.len,
                           version ? version : KW_EXPECT_ABSENT);
    kw_api_call_submit(call, &record, kw_api_reply_ok);
    kw_str_deinit(&value);
}

static bool is_safe_to_drain(const struct kw_api *api, const char *host) {
    struct kw_host_plan plan;
    kw_host_plan_init(&plan, api, host, false);
    bool safe = plan.risks.count == 0;
    kw_host_plan_deinit(&plan);
    return safe;
}

/* DRAIN host [(FORCE | SHUTDOWN)] */
static void handle_drain(struct kw_api_call *call) {
    char host[HOST_SIZE];
    bool force = false, shuts_down = call->arg_count == 2 && kw_arg_is(&call->args[1], "shutdown");
    if (!shuts_down && !kw_api_args_parse_flag(call, 1, "force", &force)) return;
    if (!parse_host(call, host) || !kw_api_call_require_leader(call)) return;
    if (!shuts_down && !force && !is_safe_to_drain(call->api, host)) {
        kw_str_resp_error(call->out,
                          "ERR the cluster cannot do without host %s. Run `keyway-cli host drain %s --dry-run` for the "
                          "reasons",
                          host, host);
        return;
    }
    /*
     * Neither cause replaces the other. An operator's drain must outlast the reboots that are part of the maintenance.
     * And if it hid the shutdown, another host that shuts down would hand its primaries to nodes that are stopping.
     */
    enum kw_drained_by cause = shuts_down ? KW_DRAINED_BY_SHUTDOWN : KW_DRAINED_BY_OPERATOR;
    record_cause(call, host, cause | kw_drained_hosts_cause(kw_api_state(call->api), host));
}

/* RESUME host [BOOT] */
static void handle_resume(struct kw_api_call *call) {
    char host[HOST_SIZE];
    bool boots;
    if (!parse_host(call, host) || !kw_api_args_parse_flag(call, 1, "boot", &boots) ||
        !kw_api_call_require_leader(call))
        return;
    bool stays = boots && (kw_drained_hosts_cause(kw_api_state(call->api), host) & KW_DRAINED_BY_OPERATOR);
    record_cause(call, host, stays ? KW_DRAINED_BY_OPERATOR : KW_DRAINED_BY_NONE);
}

/* PLAN host [SHUTDOWN] */
static void handle_plan(struct kw_api_call *call) {
    char host[HOST_SIZE];
    bool shuts_down;
    struct kw_host_plan plan;
    if (!parse_host(call, host) || !kw_api_args_parse_flag(call, 1, "shutdown", &shuts_down)) return;
    kw_host_plan_init(&plan, call->api, host, shuts_down);
    kw_str_resp_map(call->out, call->resp, 3);
    kw_str_resp_text(call->out, "failovers");
    kw_api_list_write(&plan.failovers, call->out);
    kw_str_resp_text(call->out, "waits");
    kw_api_list_write(&plan.waits, call->out);
    kw_str_resp_text(call->out, "risks");
    kw_api_list_write(&plan.risks, call->out);
}

static void handle_drained(struct kw_api_call *call) {
    struct kw_api_list list = {0};
    struct kw_arg rest = kw_drained_hosts_record(kw_api_state(call->api)), host;
    for (enum kw_drained_by cause; (cause = kw_drained_hosts_next(&rest, &host)); list.count++) {
        kw_str_resp_map(&list.items, call->resp, 2);
        kw_api_reply_pair_bulk(&list.items, "host", host.data, host.len);
        kw_str_resp_named_text(&list.items, "cause", kw_drained_hosts_cause_name(cause));
    }
    kw_api_list_write(&list, call->out);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|host", -3, KW_API_GROUP, 0, NULL, 0, NULL, NULL},
    {"keyway|host|drain", -4, KW_API_WRITE, KW_API_RERUN, handle_drain, 0, "<host> [(FORCE | SHUTDOWN)]", "Keep failback and the leadership away from a host. Prefer keyway-cli host drain, which also moves its primaries and clients."},
    {"keyway|host|drained", 3, KW_API_READ, 0, handle_drained, 0, "", "List the drained hosts."},
    {"keyway|host|plan", -4, KW_API_READ, KW_API_LEADER_ONLY, handle_plan, 0, "<host> [SHUTDOWN]", "Return the remaining steps of a host's drain, and its risks."},
    {"keyway|host|resume", -4, KW_API_WRITE, KW_API_RERUN, handle_resume, 0, "<host> [BOOT]", "Put a drained host back into service. BOOT undoes only the drain of a shutdown."},
};
/* clang-format on */
const struct kw_api_feature kw_host_drain_feature = {commands, KW_ARRAY_LEN(commands), 0, {0}};
