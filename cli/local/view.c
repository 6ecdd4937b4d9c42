/*
 * Reads a node's view from CLUSTER INFO, CLUSTER NODES and INFO REPLICATION, on a new connection.
 *
 * If the node times out, disconnects or rejects one of them, `reachable` stays false. A node that rejects only PING, as
 * with MISCONF, is reachable and has `error` set.
 */
#include "cli/local/view.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cli/lib/link.h"
#include "cluster/redis_reply.h"

enum { TIMEOUT_MS = 1000 };

static void parse_cluster_info(struct kw_cli_local_view *view, char *info) {
    view->state_ok = kw_redis_info_is(info, "cluster_state", "ok");
    view->slots_ok = (unsigned)kw_redis_info_number(info, "cluster_slots_ok");
    view->known_nodes = (unsigned)kw_redis_info_number(info, "cluster_known_nodes");
}

static void parse_replication(struct kw_cli_local_view *view, char *info) {
    view->primary = kw_redis_info_is(info, "role", "master");
    view->link_up = view->primary || kw_redis_info_is(info, "master_link_status", "up");
    view->primary_port = (uint16_t)kw_redis_info_number(info, "master_port");
    view->replica_count = (unsigned)kw_redis_info_number(info, "connected_slaves");
    view->offset = kw_redis_info_number(info, view->primary ? "master_repl_offset" : "slave_repl_offset");
}

static void slot_count_add(void *arg, unsigned first, unsigned last) {
    unsigned *count = arg;
    *count += last - first + 1;
}

/*
 * Returns true if the comma-separated flags include "fail", "fail?" or "handshake". Compares entire flags, because
 * nodes that Keyway manages have "nofailover".
 */
static bool unsettled(const char *flags) {
    static const char *const bad[] = {"fail", "fail?", "handshake"};
    for (const char *at = flags; *at;) {
        size_t len = strcspn(at, ",");
        for (size_t i = 0; i < KW_ARRAY_LEN(bad); i++) {
            if (strlen(bad[i]) == len && memcmp(at, bad[i], len) == 0) return true;
        }
        at += len + (at[len] == ',');
    }
    return false;
}

/* Parses: id ip:port@bus flags primary ping pong epoch link slot slot ... */
static void parse_node_line(struct kw_cli_local_view *view, char *line) {
    char *save = NULL;
    const char *id = strtok_r(line, " ", &save);
    (void)strtok_r(NULL, " ", &save);
    const char *flags = strtok_r(NULL, " ", &save);
    if (id == NULL || flags == NULL) return;
    if (unsettled(flags)) view->peers_settled = false;
    if (strstr(flags, "myself") == NULL) return;

    (void)snprintf(view->id, sizeof(view->id), "%s", id);
    for (unsigned skipped = 0; skipped < 5; skipped++) (void)strtok_r(NULL, " ", &save);
    for (const char *slot = strtok_r(NULL, " ", &save); slot != NULL; slot = strtok_r(NULL, " ", &save)) {
        if (*slot == '[') continue; /* a migrating slot */
        kw_str_printf(&view->slots, "%s%s", view->slots.len > 0 ? " " : "", slot);
    }
}

static void parse_cluster_nodes(struct kw_cli_local_view *view, char *text) {
    char *save = NULL;
    view->peers_settled = true;
    for (char *line = strtok_r(text, "\n", &save); line != NULL; line = strtok_r(NULL, "\n", &save)) {
        parse_node_line(view, line);
    }
    kw_cli_local_view_each_range(view, slot_count_add, &view->slot_count);
}

/* Sends `command` and passes its string reply to `parse`, which may be NULL. Returns false for any other reply. */
static bool query(redisContext *link, struct kw_cli_local_view *view, const char *command,
                  void (*parse)(struct kw_cli_local_view *view, char *text)) {
    redisReply *reply = kw_cli_link_command(link, command);
    bool good = kw_redis_text(reply) != NULL;
    if (good && parse != NULL) parse(view, reply->str);
    if (kw_redis_is(reply, REDIS_REPLY_ERROR)) {
        if (strncmp(reply->str, "LOADING", 7) == 0) view->loading = true;
        if (view->error[0] == '\0') (void)snprintf(view->error, sizeof(view->error), "%s", reply->str);
    }
    freeReplyObject(reply);
    return good;
}

void kw_cli_local_view_read(struct kw_cli_local_view *view, uint16_t port) {
    memset(view, 0, sizeof(*view));
    redisContext *link = kw_cli_link_open(port, TIMEOUT_MS);
    if (link == NULL) return;
    (void)query(link, view, "PING", NULL);
    view->reachable = query(link, view, "CLUSTER INFO", parse_cluster_info) &&
                      query(link, view, "CLUSTER NODES", parse_cluster_nodes) &&
                      query(link, view, "INFO REPLICATION", parse_replication);
    if (view->loading) view->reachable = true;
    redisFree(link);
}

void kw_cli_local_view_deinit(struct kw_cli_local_view *view) {
    kw_str_deinit(&view->slots);
}

bool kw_cli_local_view_settled(const struct kw_cli_local_view *view) {
    if (!view->reachable || view->error[0] != '\0') return false;
    return view->spare ||
           (view->state_ok && view->link_up && view->peers_settled && view->slots_ok == KW_CLI_LOCAL_SLOTS);
}

static void read_members(struct kw_str *nodes, uint16_t port) {
    redisContext *link = kw_cli_link_open(port, TIMEOUT_MS);
    redisReply *reply = kw_cli_link_command(link, "CLUSTER NODES");
    kw_str_append_text(nodes, kw_redis_string(reply));
    freeReplyObject(reply);
    redisFree(link);
}

void kw_cli_local_survey_read(struct kw_cli_local_survey *survey, const struct kw_cli_local_state *state) {
    kw_cli_local_survey_deinit(survey);
    survey->count = state->node_count;
    survey->views = kw_calloc(survey->count, sizeof(*survey->views));
    for (unsigned i = 0; i < survey->count; i++) {
        struct kw_cli_local_view *view = &survey->views[i];
        if (kw_process_alive(&state->nodes[i].process)) kw_cli_local_view_read(view, state->nodes[i].port);
        if (survey->nodes.len == 0 && view->slot_count > 0) read_members(&survey->nodes, state->nodes[i].port);
    }
    for (struct kw_cli_local_view *view = survey->views; view < survey->views + survey->count; view++) {
        if (!view->reachable || view->loading) continue;
        view->spare = state->formed && survey->nodes.len > 0 && strstr(survey->nodes.data, view->id) == NULL;
        survey->spares += view->spare;
        survey->shards += !view->spare && view->primary;
        survey->replicas += !view->spare && !view->primary;
    }
}

void kw_cli_local_survey_deinit(struct kw_cli_local_survey *survey) {
    for (unsigned i = 0; i < survey->count; i++) kw_cli_local_view_deinit(&survey->views[i]);
    kw_free(survey->views);
    kw_str_deinit(&survey->nodes);
    *survey = (struct kw_cli_local_survey){0};
}

void kw_cli_local_view_each_range(const struct kw_cli_local_view *view,
                                  void (*each)(void *arg, unsigned first, unsigned last), void *arg) {
    const char *at = view->slots.data;
    while (at != NULL && *at != '\0') {
        char *end;
        unsigned long first = strtoul(at, &end, 10);
        unsigned long last = first;
        if (*end == '-') last = strtoul(end + 1, &end, 10);
        if (end == at || first > last || last >= KW_CLI_LOCAL_SLOTS) return;
        each(arg, (unsigned)first, (unsigned)last);
        at = *end == ' ' ? end + 1 : NULL;
    }
}
