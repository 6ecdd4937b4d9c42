/*
 * Decides what `local up` runs. Validates the options against the saved state, or creates a state and chooses the ports
 * and the server. Fails if there is no server, no free port, a conflicting option or an unreadable state file.
 */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/error.h"
#include "base/hash.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"

#define START_OVER                                                                                                     \
    "For a new cluster, use another --dir, or delete this one and its data with `keyway-cli local down --wipe`."

/* Client ports. The highest bus port is 31999, so no outgoing connection takes one while the cluster is down. */
enum { NODE_PORT_FIRST = 18000, NODE_PORT_COUNT = 4000 };

/* ---- The server */

static bool program_usable(const char *path) {
    struct stat info;
    return stat(path, &info) == 0 && S_ISREG(info.st_mode) && access(path, X_OK) == 0;
}

/* Makes `path` absolute without resolving a final symlink, because a program may depend on the name it is run with. */
static bool program_absolute(const char *path, char out[PATH_MAX]) {
    char dir[PATH_MAX];
    char resolved[PATH_MAX];
    const char *name = strrchr(path, '/') + 1;
    if ((size_t)snprintf(dir, sizeof(dir), "%.*s.", (int)(name - path), path) >= sizeof(dir)) return false;
    if (realpath(dir, resolved) == NULL) return false;
    return (size_t)snprintf(out, PATH_MAX, "%s/%s", resolved, name) < PATH_MAX;
}

/*
 * Finds the server in PATH, as a shell would. Keeps a symlink, because Debian's redis-server links to a multi-call
 * binary.
 */
static bool server_find_in_path(const char *name, char out[PATH_MAX]) {
    const char *path = getenv("PATH");
    for (const char *at = path; at != NULL && *at != '\0';) {
        size_t len = strcspn(at, ":");
        if (len > 0 && at[0] == '/' && (size_t)snprintf(out, PATH_MAX, "%.*s/%s", (int)len, at, name) < PATH_MAX &&
            program_usable(out)) {
            return true;
        }
        at += len + (at[len] == ':');
    }
    return false;
}

/* Finds the program of --server. If `name` is NULL, takes Redis, or Valkey, which some distributions ship instead. */
static bool server_find(const char *name, char out[PATH_MAX]) {
    if (name == NULL) {
        if (server_find_in_path("redis-server", out) || server_find_in_path("valkey-server", out)) return true;
        return kw_report_error("Cannot find 'redis-server' or 'valkey-server' in PATH. Install one with `apt install "
                               "redis-server` or `dnf install valkey`, or pass its path with --server.");
    }
    if (strchr(name, '/') != NULL) {
        if (program_usable(name) && program_absolute(name, out)) return true;
        return kw_report_error("'%s' is not an executable file. Check the value of --server.", name);
    }
    if (server_find_in_path(name, out)) return true;
    return kw_report_error("Cannot find '%s' in PATH. Install it, or choose another server with --server.", name);
}

/* ---- Ports */

/* Uses the default metadata ports if they are free and the proxy has its default port. */
static bool meta_ports_default(struct kw_cli_local_state *state) {
    if (state->proxy_port != KW_CLI_LOCAL_PROXY_PORT) return false;
    for (unsigned i = 0; i < state->meta_count; i++) {
        uint16_t port = (uint16_t)(KW_CLI_LOCAL_META_PORT + i);
        if (!kw_cli_local_port_is_free(port) || !kw_cli_local_port_is_free((uint16_t)(port + KW_PORT_RAFT_OFFSET)))
            return false;
        state->metas[i].port = port;
    }
    return true;
}

static bool is_reserved(const struct kw_cli_local_state *state, uint16_t port) {
    for (unsigned i = 0; i < state->node_count; i++) {
        if (port == state->nodes[i].port || port == state->nodes[i].port + KW_PORT_BUS_OFFSET) return true;
    }
    for (unsigned i = 0; i < state->meta_count; i++) {
        if (port == state->metas[i].port || port == state->metas[i].port + KW_PORT_RAFT_OFFSET) return true;
    }
    return false;
}

/* Gives ports to `count` nodes of the state. Raft ports have the same offset as bus ports, so one search suits both. */
static bool ports_assign(const struct kw_cli_local_state *state, struct kw_cli_local_node *nodes, unsigned count,
                         const char *what) {
    /* Each directory consistently starts the search at its own port. */
    unsigned first = (unsigned)(kw_fnv1a_text(KW_FNV1A_INIT, state->dir) % NODE_PORT_COUNT), taken = 0;
    memset(nodes, 0, count * sizeof(*nodes));
    for (unsigned i = 0; i < NODE_PORT_COUNT && taken < count; i++) {
        uint16_t port = (uint16_t)(NODE_PORT_FIRST + (first + i) % NODE_PORT_COUNT);
        uint16_t bus = (uint16_t)(port + KW_PORT_BUS_OFFSET);
        if (port == state->proxy_port || bus == state->proxy_port || is_reserved(state, port)) continue;
        if (kw_cli_local_port_is_free(port) && kw_cli_local_port_is_free(bus)) nodes[taken++].port = port;
    }
    if (taken == count) return true;
    return kw_report_error("Cannot find enough free ports for the %s (%u needed).", what, count);
}

static bool meta_ports_choose(struct kw_cli_local_state *state) {
    if (state->meta_count == 0 || meta_ports_default(state)) return true;
    return ports_assign(state, state->metas, state->meta_count, "metadata nodes");
}

bool kw_cli_local_plan_spares(struct kw_cli_local_state *state, unsigned count) {
    KW_ASSERT(state->formed); /* until then, they would become replicas */
    if (state->node_count + count > KW_CLI_LOCAL_NODES_MAX)
        return kw_report_error("Too many nodes: --spares exceeds the limit of %d Redis nodes.", KW_CLI_LOCAL_NODES_MAX);
    state->node_count += count;
    return ports_assign(state, state->nodes + state->node_count - count, count, "spare nodes") &&
           kw_cli_local_state_save(state) == 0;
}

/* ---- The state */

/* Creates and saves the state of a new cluster. */
static bool create_state(struct kw_cli_local_state *state, const struct kw_cli_local_options *options) {
    KW_ASSERT(options->shards * (1 + options->replicas) <= KW_CLI_LOCAL_NODES_MAX && !state->formed);
    state->shards = options->shards;
    state->replicas = options->replicas;
    state->node_count = state->shards * (1 + state->replicas);
    state->meta_formed = false;
    state->meta_count = options->meta;
    memset(state->metas, 0, sizeof(state->metas));
    if (!server_find(options->server, state->server)) return false;
    state->proxy_port = options->port != 0 ? (uint16_t)options->port : kw_cli_local_port_find_any();
    if (state->proxy_port == 0) return kw_report_error("Cannot find a free port for the proxy.");
    return ports_assign(state, state->nodes, state->node_count, "Redis nodes") && meta_ports_choose(state) &&
           kw_cli_local_state_save(state) == 0;
}

/* Changes the port of a stopped proxy. */
static bool proxy_port_change(struct kw_cli_local_state *state, uint16_t port) {
    if (kw_process_alive(&state->proxy))
        return kw_report_error(
            "The proxy in %s is already running on port %u. To change the port, run `keyway-cli local down` first.",
            state->dir, (unsigned)state->proxy_port);
    if (is_reserved(state, port))
        return kw_report_error("Port %u is reserved for a node of this cluster. Choose another port with --port.",
                               (unsigned)port);
    state->proxy_port = port;
    return true;
}

/*
 * Adds metadata nodes to a cluster that was created with --meta 0. The cluster must be stopped,
 * because a running proxy would not use them.
 */
static bool metas_add(struct kw_cli_local_state *state, const struct kw_cli_local_options *options) {
    if (!options->meta_given || options->meta == state->meta_count) return true;
    if (state->meta_count > 0)
        return kw_report_error(
            "The cluster in %s was created with %u metadata node%s. Omit --meta to start it. " START_OVER, state->dir,
            state->meta_count, KW_CLI_PLURAL(state->meta_count));
    if (kw_process_alive(&state->proxy) || kw_cli_local_process_count_alive(state->nodes, state->node_count) > 0) {
        (void)printf("This cluster is running without metadata nodes. To add them, run `keyway-cli local down`, then "
                     "`keyway-cli local up --meta %u`.\n",
                     options->meta);
        return true;
    }
    state->meta_count = options->meta;
    (void)printf("This cluster has no metadata nodes. Adding %u.\n", options->meta);
    return meta_ports_choose(state) && kw_cli_local_state_save(state) == 0;
}

/* Validates the options against the saved state. */
static bool state_match(struct kw_cli_local_state *state, const struct kw_cli_local_options *options) {
    if ((options->shards_given && options->shards != state->shards) ||
        (options->replicas_given && options->replicas != state->replicas))
        return kw_report_error("The cluster in %s was created with %u shard%s and %u replica%s per shard. Omit "
                               "--shards and --replicas to start it. " START_OVER,
                               state->dir, state->shards, KW_CLI_PLURAL(state->shards), state->replicas,
                               KW_CLI_PLURAL(state->replicas));
    char server[PATH_MAX];
    if (options->server != NULL) {
        if (!server_find(options->server, server)) return false;
        if (strcmp(server, state->server) != 0)
            return kw_report_error("The cluster in %s was created with %s, not %s. Use another --dir.", state->dir,
                                   state->server, server);
    } else if (access(state->server, X_OK) != 0) {
        return kw_report_error("Cannot find %s, the server that this cluster was created with. Reinstall it.",
                               state->server);
    }
    bool other_port = options->port_given && options->port != 0 && options->port != state->proxy_port;
    return (!other_port || proxy_port_change(state, (uint16_t)options->port)) && metas_add(state, options);
}

bool kw_cli_local_plan(struct kw_cli_local_state *state, const struct kw_cli_local_options *options) {
    int rc = kw_cli_local_dir_load(state);
    if (rc == KW_EUNKNOWN) return create_state(state, options);
    if (rc != 0) return false;
    if (!state->formed && kw_cli_local_process_count_alive(state->nodes, state->node_count) == 0 &&
        kw_cli_local_process_count_alive(state->metas, state->meta_count) == 0) {
        /* An earlier `up` was interrupted before the cluster was formed, so starting over loses nothing. */
        if (!kw_cli_local_dir_remove_nodes(state))
            return kw_report_error("Cannot clean up %s: %s.", state->dir, strerror(errno));
        state->node_count = 0;
        return create_state(state, options);
    }
    return state_match(state, options);
}
