/*
 * Runs the Redis nodes of a local cluster, reads their views, and forms the cluster as `keyway-cli create` does.
 *
 * Each node runs in its own directory, node-PORT, so its configuration needs no absolute data paths. The directory
 * holds node.log, nodes.conf, the append-only file and node.conf, which is rewritten on every start.
 *
 * Starting fails if a port is taken, the disk is not writable or a server exits. The error includes the node's port and
 * the end of its log.
 */
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/file.h"
#include "cli/connect/link.h"
#include "cli/connect/redis_node.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cli/manage/create.h"
#include "cli/manage/node_config.h"
#include "cluster/node_list.h"
#include "cluster/nodes/node_info.h"
#include "cluster/redis_reply.h"

enum { POLL_MS = 50, VIEW_TIMEOUT_MS = 1000, FORM_TIMEOUT_MS = 10000 };

/* ---- Starting */

static bool conf_write(const struct kw_cli_local_state *state, unsigned index, unsigned version) {
    struct kw_cli_node_config node = {.bind = "127.0.0.1", .port = state->nodes[index].port, .version = version};
    struct kw_str text = {0};
    if (state->module[0] != '\0') node.module = state->module;
    kw_str_append_text(&text, "# Written by keyway-cli at each start.\n");
    kw_cli_node_config_format(&text, &node);
    kw_str_printf(&text, "cluster-port %u\ndir .\nlogfile node.log\n", node.port + KW_PORT_BUS_OFFSET);
    bool good =
        kw_cli_local_dir_write_private(kw_cli_local_state_node_path(state, index, "node.conf"), text.data, text.len);
    kw_str_deinit(&text);
    return good;
}

/* Returns the shard ID in a line of nodes.conf, or NULL if it has none. */
static char *shard_id_of(char *line) {
    static const char label[] = ",shard-id=";
    char *found = memmem(line, strcspn(line, "\n"), label, strlen(label));
    return found != NULL && strcspn(found, " \n") >= strlen(label) + KW_TOPO_ID_LEN ? found + strlen(label) : NULL;
}

static char *next_line(char *line) {
    line = strchrnul(line, '\n');
    return line + (*line == '\n');
}

/* Gives each replica in the text of nodes.conf its primary's shard ID. Returns true if that changed anything. */
static bool shard_ids_align(char *table) {
    bool changed = false;
    for (char *replica = table; *replica != '\0'; replica = next_line(replica)) {
        char primary_id[KW_TOPO_ID_LEN + 1], *own = shard_id_of(replica), *primary = table;
        if (own == NULL || sscanf(replica, "%*s %*s %*s %40[0-9a-f]", primary_id) != 1) continue;
        while (*primary != '\0' && strncmp(primary, primary_id, KW_TOPO_ID_LEN) != 0) primary = next_line(primary);
        const char *wanted = shard_id_of(primary);
        if (wanted == NULL || memcmp(own, wanted, KW_TOPO_ID_LEN) == 0) continue;
        memcpy(own, wanted, KW_TOPO_ID_LEN);
        changed = true;
    }
    return changed;
}

/*
 * For some seconds after nodes have met, they can list a replica and its primary under different shard IDs. Valkey
 * 8.1.1 saves such a table, but cannot load it. A file that cannot be read is left for the server to report.
 */
static bool node_table_repair(const char *path) {
    struct stat info;
    if (stat(path, &info) != 0) return true;
    char *table = kw_calloc((size_t)info.st_size + 1, 1);
    ssize_t len = kw_file_read_text(AT_FDCWD, path, table, (size_t)info.st_size + 1);
    bool good = len <= 0 || !shard_ids_align(table) || kw_cli_local_dir_write_private(path, table, (size_t)len);
    kw_free(table);
    return good;
}

static bool node_start(struct kw_cli_local_state *state, unsigned index, unsigned version) {
    const char *dir = kw_cli_local_state_node_path(state, index, "");
    if (mkdir(dir, 0755) != 0 && errno != EEXIST)
        return kw_report_error("Cannot set up directory %s: %s.", dir, strerror(errno));
    if (!conf_write(state, index, version)) return false;
    if (!node_table_repair(kw_cli_local_state_node_path(state, index, "nodes.conf"))) return false;

    char *argv[] = {state->server, "node.conf", NULL};
    return kw_cli_local_process_start(state, &state->nodes[index].process, argv,
                                      kw_cli_local_state_node_path(state, index, ""), "node.log");
}

bool kw_cli_local_nodes_start(struct kw_cli_local_state *state, unsigned *started) {
    for (unsigned i = 0; i < state->node_count; i++) {
        if (kw_process_alive(&state->nodes[i].process)) continue;
        uint16_t port = state->nodes[i].port;
        if (!kw_cli_local_port_check_pair(port, (uint16_t)(port + KW_PORT_BUS_OFFSET), "Redis node")) return false;
    }
    unsigned version = kw_cli_node_config_version(state->server); /* a broken server fails below, with its log */
    if (!kw_cli_node_config_check_version(state->server, version)) return false;
    for (unsigned i = 0; i < state->node_count; i++) {
        if (kw_process_alive(&state->nodes[i].process)) continue;
        if (!node_start(state, i, version)) return false;
        (*started)++;
    }
    return true;
}

/* ---- Views */

/* Returns the reply, which the caller frees. Records an error reply in the view. */
static redisReply *query(redisContext *link, struct kw_cli_local_view *view, const char *command) {
    redisReply *reply = kw_cli_link_command(link, command);
    view->loading = view->loading || kw_redis_reply_is_error(reply, "LOADING");
    if (view->error[0] == '\0') (void)snprintf(view->error, sizeof(view->error), "%s", kw_redis_reply_error(reply, ""));
    return reply;
}

static bool has_unsettled_peer(const char *nodes) {
    struct kw_node_line line;
    for (struct kw_arg rest = kw_arg_of(nodes); kw_node_list_next(&rest, &line) != KW_NODE_LIST_END;) {
        bool is_failing = kw_node_list_has_flag(&line, "fail") || kw_node_list_has_flag(&line, "fail?");
        if (is_failing || kw_node_list_has_flag(&line, "handshake")) return true;
    }
    return false;
}

static void view_parse(struct kw_cli_local_view *view, const char *cluster, const char *nodes,
                       const char *replication) {
    view->state_ok = kw_redis_reply_info_is(cluster, "cluster_state", "ok");
    view->slots_ok = (unsigned)kw_redis_reply_info_number(cluster, "cluster_slots_ok");
    view->peers_settled = !has_unsettled_peer(nodes);
    (void)kw_node_list_read_stable(kw_arg_of(nodes), &view->slots);
    view->slot_count = kw_slot_set_count(&view->slots);
    view->primary = kw_redis_reply_info_is(replication, "role", "master");
    view->link_up = view->primary || kw_redis_reply_info_is(replication, "master_link_status", "up");
    view->primary_port = (uint16_t)kw_redis_reply_info_number(replication, "master_port");
    struct kw_node_info info;
    (void)kw_node_info_parse(&info, replication, strlen(replication));
    view->replica_count = (unsigned)info.replicas;
    view->offset = kw_redis_reply_info_number(replication, view->primary ? "master_repl_offset" : "slave_repl_offset");
}

/*
 * Queries a node on a new connection. One that rejects only PING, as with MISCONF, is reachable and has `error` set. If
 * it has slots, its CLUSTER NODES is appended to `members`, unless that is NULL.
 */
static void view_read(struct kw_cli_local_view *view, uint16_t port, struct kw_str *members) {
    enum { ID, CLUSTER, NODES, REPLICATION, QUERIES };
    static const char *const commands[QUERIES] = {"CLUSTER MYID", "CLUSTER INFO", "CLUSTER NODES", "INFO REPLICATION"};
    redisReply *replies[QUERIES];
    bool complete = true;
    *view = (struct kw_cli_local_view){0};
    struct kw_cli_login login = kw_cli_node_config_login();
    redisContext *link = kw_cli_link_open_local(port, &login, VIEW_TIMEOUT_MS);
    freeReplyObject(query(link, view, "PING"));
    for (size_t i = 0; i < QUERIES; i++) {
        replies[i] = query(link, view, commands[i]);
        complete = complete && kw_redis_reply_text(replies[i]) != NULL;
    }
    view->reachable = complete || view->loading;
    if (complete) {
        (void)snprintf(view->id, sizeof(view->id), "%s", replies[ID]->str);
        view_parse(view, replies[CLUSTER]->str, replies[NODES]->str, replies[REPLICATION]->str);
        if (members != NULL && view->slot_count > 0) kw_str_append_text(members, replies[NODES]->str);
    }
    for (size_t i = 0; i < QUERIES; i++) freeReplyObject(replies[i]);
    redisFree(link);
}

bool kw_cli_local_nodes_view_settled(const struct kw_cli_local_view *view) {
    if (!view->reachable || view->error[0] != '\0') return false;
    return view->spare || (view->state_ok && view->link_up && view->peers_settled && view->slots_ok == KW_SLOT_COUNT);
}

void kw_cli_local_nodes_survey(struct kw_cli_local_survey *survey, const struct kw_cli_local_state *state) {
    struct kw_str members = {0};
    unsigned listed = 0;
    kw_free(survey->views);
    *survey = (struct kw_cli_local_survey){.count = state->node_count};
    survey->views = kw_calloc(survey->count, sizeof(*survey->views));
    for (unsigned i = 0; i < survey->count; i++) {
        if (!kw_process_alive(&state->nodes[i].process)) continue;
        if (members.len == 0) survey->source = i;
        view_read(&survey->views[i], state->nodes[i].port, members.len == 0 ? &members : NULL);
    }
    for (struct kw_cli_local_view *view = survey->views; view < survey->views + survey->count; view++) {
        if (!view->reachable || view->loading) continue;
        view->spare = state->formed && members.len > 0 && strstr(members.data, view->id) == NULL;
        survey->spares += view->spare;
        survey->shards += !view->spare && view->primary;
        survey->replicas += !view->spare && !view->primary;
    }
    for (const char *at = members.data; at != NULL && (at = strstr(at, "slave")) != NULL; at++) listed++;
    survey->knows_replicas = members.len == 0 || listed >= survey->replicas;
    kw_str_deinit(&members);
}

/* ---- Waiting and forming */

/* `problem` completes a sentence about the node, and is followed by `error` unless that is "". Returns false. */
static bool report_node(const struct kw_cli_local_state *state, unsigned index, const char *problem,
                        const char *error) {
    kw_report_error("The Redis node on port %u %s%s%s", (unsigned)state->nodes[index].port, problem,
                    error[0] != '\0' ? ": " : ".", error);
    kw_report_log_tail(kw_cli_local_state_node_path(state, index, "node.log"));
    return false;
}

static bool check_alive(const struct kw_cli_local_state *state, unsigned index) {
    return kw_process_alive(&state->nodes[index].process) || report_node(state, index, "exited", "");
}

bool kw_cli_local_nodes_wait(const struct kw_cli_local_state *state, uint64_t deadline_ms) {
    for (unsigned i = 0; i < state->node_count;) {
        struct kw_cli_local_view view;
        view_read(&view, state->nodes[i].port, NULL);
        if (!check_alive(state, i)) return false;
        if (view.reachable && !view.loading)
            i++;
        else if (kw_clock_ms() < deadline_ms)
            kw_process_pause_ms(POLL_MS);
        else if (view.loading)
            return report_node(state, i, "is still loading its data. Pass a larger --timeout to wait longer", "");
        else
            return report_node(state, i, view.error[0] != '\0' ? "returned an error" : "is unreachable", view.error);
    }
    return true;
}

bool kw_cli_local_nodes_form(struct kw_cli_local_state *state, uint64_t deadline_ms) {
    KW_ASSERT(!state->formed);
    struct kw_seed *seeds = kw_calloc(state->node_count, sizeof(*seeds));
    struct kw_cli_login login = kw_cli_node_config_login();
    struct kw_cli_node_list nodes = {seeds, state->node_count, &login};
    for (unsigned i = 0; i < state->node_count; i++) seeds[i] = (struct kw_seed){"127.0.0.1", state->nodes[i].port};
    state->formed = kw_cli_create_cluster(&nodes, state->shards, FORM_TIMEOUT_MS, deadline_ms);
    kw_free(seeds);
    if (state->formed) return kw_cli_local_state_save(state) == 0;
    for (unsigned i = 0; i < state->node_count; i++) (void)check_alive(state, i);
    return false;
}

bool kw_cli_local_nodes_converge(const struct kw_cli_local_state *state, struct kw_cli_local_survey *survey,
                                 uint64_t deadline_ms) {
    KW_ASSERT(state->formed);
    for (;; kw_process_pause_ms(POLL_MS)) {
        unsigned index = 0;
        kw_cli_local_nodes_survey(survey, state);
        while (index < survey->count && kw_cli_local_nodes_view_settled(&survey->views[index])) index++;
        if (index == survey->count && survey->knows_replicas) return true;
        if (index == survey->count) index = survey->source;
        if (!check_alive(state, index)) return false;
        if (kw_clock_ms() >= deadline_ms)
            return report_node(state, index, "did not report a healthy cluster in time", survey->views[index].error);
    }
}
