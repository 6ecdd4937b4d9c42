/*
 * `keyway-cli local status`: checks and queries the processes in the state file, and prints a table or JSON. It takes
 * no lock and changes nothing.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cli/connect/link.h"
#include "cli/connect/target.h"
#include "cli/lib/format.h"
#include "cli/lib/json.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cluster/redis_reply.h"

enum { PING_TIMEOUT_MS = 1000 };

struct status {
    struct kw_cli_local_state state;   /* a process that is not running has PID 0 */
    struct kw_cli_local_survey survey; /* owned */
    struct kw_cli_meta_view metas[KW_CLI_LOCAL_META_MAX];
    bool proxy_answers;
    char proxy_error[256]; /* its error reply to PING, or "" */
    bool running;          /* at least one process is running */
    bool healthy;          /* all are running and every slot is served */
    unsigned unavailable_slots;
};

static bool proxy_answers(uint16_t port, char *error, size_t error_size) {
    redisContext *link = kw_cli_local_proxy_open(port, PING_TIMEOUT_MS);
    redisReply *reply = kw_cli_link_command(link, "PING");
    bool responded = reply != NULL;
    (void)snprintf(error, error_size, "%s", kw_redis_reply_error(reply, ""));
    freeReplyObject(reply);
    redisFree(link);
    return responded;
}

/* Returns the first word of an error, such as NOAUTH, which is shown as the state. */
static const char *error_code(const char *error) {
    static char code[24];
    (void)snprintf(code, sizeof(code), "%.*s", (int)strcspn(error, " "), error);
    return code;
}

static bool meta_settled(const struct kw_cli_meta_view *view) {
    return view->reachable && view->leader != 0 && view->attached && !view->impaired;
}

/* Returns true if the process is running. Otherwise, clears its PID. */
static bool check_alive(struct status *status, struct kw_process *process) {
    if (!kw_process_alive(process)) process->pid = 0;
    status->running = status->running || process->pid != 0;
    return process->pid != 0;
}

static void metas_read(struct status *status) {
    struct kw_cli_local_state *state = &status->state;
    char secret[KW_CLI_SECRET_MAX] = "";
    if (state->meta_count > 0)
        (void)kw_cli_target_read_secret(kw_cli_local_state_path(state, KW_CLI_LOCAL_SECRET), secret);
    for (unsigned i = 0; i < state->meta_count; i++) {
        if (check_alive(status, &state->metas[i].process))
            kw_cli_meta_view_read(&status->metas[i], KW_CLI_TEXT("127.0.0.1:%u", state->metas[i].port), secret);
        status->healthy = status->healthy && meta_settled(&status->metas[i]);
    }
}

/* Returns 0 if a node rejects the query, because that node may be serving the remaining slots. */
static unsigned count_unavailable_slots(const struct status *status) {
    unsigned served = 0;
    for (unsigned i = 0; i < status->state.node_count; i++) {
        const struct kw_cli_local_view *view = &status->survey.views[i];
        if (view->loading) continue;
        if (view->error[0] != '\0') return 0;
        if (view->reachable && view->primary) served += view->slot_count;
    }
    return served < KW_SLOT_COUNT ? KW_SLOT_COUNT - served : 0;
}

static void status_read(struct status *status) {
    struct kw_cli_local_state *state = &status->state;
    kw_cli_local_nodes_survey(&status->survey, state);
    status->proxy_answers = check_alive(status, &state->proxy) &&
                            proxy_answers(state->proxy_port, status->proxy_error, sizeof(status->proxy_error));
    status->healthy = status->proxy_answers && status->proxy_error[0] == '\0' && state->formed;
    for (unsigned i = 0; i < state->node_count; i++) {
        (void)check_alive(status, &state->nodes[i].process);
        status->healthy = status->healthy && kw_cli_local_nodes_view_settled(&status->survey.views[i]);
    }
    metas_read(status);
    status->unavailable_slots = count_unavailable_slots(status);
}

static const char *node_state_name(const struct status *status, unsigned index) {
    const struct kw_cli_local_view *view = &status->survey.views[index];
    if (status->state.nodes[index].process.pid == 0) return "down";
    if (view->loading) return "loading";
    if (view->error[0] != '\0') return error_code(view->error);
    if (!view->reachable) return "silent";
    return kw_cli_local_nodes_view_settled(view) ? "ok" : "unsettled";
}

static const char *role_name(const struct kw_cli_local_view *view) {
    if (!view->reachable || view->loading) return "-";
    return view->spare ? "spare" : view->primary ? "primary" : "replica";
}

static const char *proxy_state_name(const struct status *status) {
    if (!status->proxy_answers) return status->state.proxy.pid != 0 ? "silent" : "down";
    return status->proxy_error[0] != '\0' ? error_code(status->proxy_error) : "ok";
}

static const char *meta_state_name(const struct status *status, unsigned index) {
    const struct kw_cli_meta_view *view = &status->metas[index];
    if (status->state.metas[index].process.pid == 0) return "down";
    if (strspn(view->error, "ABCDEFGHIJKLMNOPQRSTUVWXYZ") > 1) return error_code(view->error);
    if (!view->reachable) return "silent";
    if (view->impaired && view->leader != 0) return "impaired";
    return view->leader == 0 ? "no leader" : view->attached ? "ok" : "no cluster";
}

static const char *cluster_state_name(const struct status *status) {
    if (!status->running) return "not running";
    if (status->unavailable_slots > 0) return "down";
    return status->healthy ? "running" : "degraded";
}

static int exit_code(const struct status *status) {
    if (!status->running) return KW_EXIT_NOT_RUNNING;
    if (status->unavailable_slots > 0) return KW_EXIT_DOWN;
    return status->healthy ? KW_EXIT_OK : KW_EXIT_FAILED;
}

/* Returns the table's label for a state. The JSON output keeps the state itself. */
static const char *state_label(const char *state) {
    return strcmp(state, "silent") == 0 ? "unreachable" : state;
}

/* Returns ranges such as "0-5460 7000", or `none`. The text is valid until the next call. */
static const char *slots_text(const struct kw_cli_local_view *view, const char *none) {
    static struct kw_str text;
    if (view->slot_count == 0) return none;
    kw_str_clear(&text);
    kw_slot_set_print(&text, &view->slots);
    for (char *at = text.data; (at = strchr(at, ',')) != NULL;) *at = ' ';
    return text.data;
}

/* Prints the first three columns of a row. */
static void print_process(const char *role, uint16_t port, pid_t pid) {
    (void)printf(pid != 0 ? "%-9s 127.0.0.1:%-6u %-8d " : "%-9s 127.0.0.1:%-6u -        ", role, (unsigned)port,
                 (int)pid);
}

static void node_row_print(const struct status *status, unsigned index) {
    const struct kw_cli_local_view *view = &status->survey.views[index];
    const struct kw_cli_local_node *node = &status->state.nodes[index];
    char detail[64] = "-";
    bool known = view->reachable && !view->loading && !view->spare;
    if (known && !view->primary)
        (void)snprintf(detail, sizeof(detail), "of %u, link %s", (unsigned)view->primary_port,
                       view->link_up ? "up" : "down");
    else if (known)
        (void)snprintf(detail, sizeof(detail), "%u replica%s", view->replica_count, KW_CLI_PLURAL(view->replica_count));
    print_process(role_name(view), node->port, node->process.pid);
    (void)printf("%-12s %-22s %-12lld %s\n", state_label(node_state_name(status, index)), detail, view->offset,
                 slots_text(view, "-"));
    if (view->error[0] != '\0') (void)printf("%-9s %s\n", "", view->error);
}

static void meta_row_print(const struct status *status, unsigned index) {
    const struct kw_cli_meta_view *view = &status->metas[index];
    const struct kw_cli_local_node *meta = &status->state.metas[index];
    char detail[48] = "-";
    if (view->reachable) (void)snprintf(detail, sizeof(detail), "%s, term %lld", view->role, view->term);
    print_process("metadata", meta->port, meta->process.pid);
    (void)printf(view->reachable ? "%-12s %-22s %lld\n" : "%-12s %-22s -\n",
                 state_label(meta_state_name(status, index)), detail, view->applied_index);
}

static void table_print(const struct status *status) {
    const struct kw_cli_local_state *state = &status->state;
    (void)printf("%s: %s", state->dir, cluster_state_name(status));
    if (exit_code(status) == KW_EXIT_DOWN)
        (void)printf(" (%u of %d slots are unavailable)", status->unavailable_slots, KW_SLOT_COUNT);
    (void)printf("\n\n%-9s %-16s %-8s %-12s %-22s %-12s %s\n", "ROLE", "ADDRESS", "PID", "STATE", "REPLICATION",
                 "OFFSET", "SLOTS");
    for (unsigned i = 0; i < state->node_count; i++) node_row_print(status, i);
    for (unsigned i = 0; i < state->meta_count; i++) meta_row_print(status, i);
    print_process("proxy", state->proxy_port, state->proxy.pid);
    (void)puts(state_label(proxy_state_name(status)));
    if (status->proxy_error[0] != '\0') (void)printf("%-9s %s\n", "", status->proxy_error);
    if (state->cluster_port != 0)
        (void)printf("%-9s 127.0.0.1:%-6u %-8s %-12s for cluster clients\n", "", (unsigned)state->cluster_port, "", "");
}

static json_t *add_process(json_t *object, pid_t pid, const char *state) {
    return kw_cli_json_add(object, "{si sb so}", "pid", pid, "alive", pid != 0, "state", kw_json_text(state));
}

static json_t *node_json(const struct status *status, unsigned index) {
    const struct kw_cli_local_view *view = &status->survey.views[index];
    const struct kw_cli_local_node *node = &status->state.nodes[index];
    json_t *object = json_pack("{ss si}", "host", "127.0.0.1", "port", node->port);
    add_process(object, node->process.pid, node_state_name(status, index));
    if (view->error[0] != '\0') kw_cli_json_add(object, "{so}", "error", kw_json_text(view->error));
    if (!view->reachable || view->loading) return object;
    kw_cli_json_add(object, "{ss so sI so si}", "role", role_name(view), "id", kw_json_text(view->id), "offset",
                    view->offset, "slots", kw_json_text(slots_text(view, "")), "slot_count", view->slot_count);
    if (view->primary) return object;
    return kw_cli_json_add(object, "{si ss}", "primary_port", view->primary_port, "link",
                           view->link_up ? "up" : "down");
}

static json_t *meta_json(const struct status *status, unsigned index) {
    const struct kw_cli_meta_view *view = &status->metas[index];
    const struct kw_cli_local_node *meta = &status->state.metas[index];
    json_t *object = json_pack("{si ss si si}", "id", index + 1, "host", "127.0.0.1", "port", meta->port, "raft_port",
                               meta->port + KW_PORT_RAFT_OFFSET);
    add_process(object, meta->process.pid, meta_state_name(status, index));
    if (!view->reachable) return object;
    return kw_cli_json_add(object, "{so sI sI sI sb}", "role", kw_json_text(view->role), "leader", view->leader, "term",
                           view->term, "applied_index", view->applied_index, "attached", view->attached);
}

static json_t *to_json(const struct status *status) {
    const struct kw_cli_local_state *state = &status->state;
    json_t *metas = json_array(), *nodes = json_array();
    json_t *proxy =
        json_pack("{ss si si}", "host", "127.0.0.1", "port", state->proxy_port, "cluster_port", state->cluster_port);
    add_process(proxy, state->proxy.pid, proxy_state_name(status));
    for (unsigned i = 0; i < state->meta_count; i++) json_array_append_new(metas, meta_json(status, i));
    for (unsigned i = 0; i < state->node_count; i++) json_array_append_new(nodes, node_json(status, i));
    return json_pack("{so so si ss si si so so so}", "dir", kw_json_text(state->dir), "server",
                     kw_json_text(state->server), "unavailable_slots", status->unavailable_slots, "state",
                     cluster_state_name(status), "shards", state->shards, "replicas", state->replicas, "proxy", proxy,
                     "meta", metas, "nodes", nodes);
}

int kw_cli_local_status(const char *dir, bool json) {
    struct status status = {0};
    int rc = realpath(dir, status.state.dir) != NULL ? kw_cli_local_dir_load(&status.state) : KW_EUNKNOWN;
    if (rc == KW_EUNKNOWN && json)
        kw_cli_json_print(json_pack("{ss}", "state", "not running"));
    else if (rc == KW_EUNKNOWN)
        (void)printf("There is no local cluster in %s. Run `keyway-cli local up` to create one.\n", dir);
    if (rc != 0) return rc == KW_EUNKNOWN ? KW_EXIT_NOT_RUNNING : KW_EXIT_FAILED;
    status_read(&status);
    if (json)
        kw_cli_json_print(to_json(&status));
    else
        table_print(&status);
    int code = exit_code(&status);
    kw_free(status.survey.views);
    return code;
}
