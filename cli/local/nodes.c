/*
 * Runs the Redis nodes of a local cluster.
 *
 * Each node runs in its own directory, node-PORT, so its configuration needs no absolute data paths. The directory
 * holds node.log, nodes.conf, the append-only file and node.conf, which is rewritten on every start.
 *
 * Starting fails if a port is taken, the disk is not writable or a server exits. The error includes the node's port and
 * the end of its log.
 */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/file.h"
#include "cli/lib/port.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cli/local/view.h"

enum { NODE_TIMEOUT_MS = 2000, POLL_MS = 50, VERSION_TIMEOUT_MS = 10000 };

static void write_loadmodule(FILE *file, const char *module) {
    (void)fputs("loadmodule \"", file);
    for (const char *at = module; *at != '\0'; at++) {
        if (*at == '"' || *at == '\\') (void)fputc('\\', file);
        (void)fputc(*at, file);
    }
    (void)fputs("\"\n", file);
}

/*
 * Returns true for version 8.2 or later. Older Redis does not start with 'cluster-slot-stats-enabled', and Redis 8.8
 * accepts it only at startup. Some releases of Valkey 8 crash with it after a failover (Valkey issue 1912).
 */
static bool has_slot_stats(struct kw_cli_local_state *state) {
    char path[PATH_MAX + 256], text[256];
    char *argv[] = {state->server, "--version", NULL};
    struct kw_process_pending pending;
    unsigned major, minor;
    (void)snprintf(path, sizeof(path), "%s", kw_cli_local_path(state, "server.version"));
    if (kw_process_prepare(&pending, argv, state->dir, path) != 0) return false;
    if (kw_process_release(&pending) == 0 && kw_process_wait_gone(&pending.process, 1, VERSION_TIMEOUT_MS) != 0)
        (void)kw_process_signal(&pending.process, SIGKILL);
    const char *version = kw_file_read_text(AT_FDCWD, path, text, sizeof(text)) > 0 ? strstr(text, " v=") : NULL;
    (void)unlink(path);
    return version != NULL && sscanf(version, " v=%u.%u", &major, &minor) == 2 && major * 100 + minor >= 802;
}

static int conf_write(const char *path, uint16_t port, const char *module, bool slot_stats) {
    FILE *file = fopen(path, "we");
    if (file == NULL) return KW_EIO;
    (void)fprintf(file,
                  "# Written by keyway-cli at each start.\n"
                  "bind 127.0.0.1\n"
                  "port %u\n"
                  "cluster-port %u\n"
                  "daemonize no\n"
                  "dir .\n"
                  "logfile node.log\n"
                  "cluster-enabled yes\n"
                  "cluster-config-file nodes.conf\n"
                  "cluster-node-timeout %d\n"
                  "cluster-require-full-coverage no\n"
                  "cluster-allow-replica-migration no\n"
                  "appendonly yes\n"
                  "save \"\"\n"
                  "repl-diskless-sync yes\n"
                  "repl-diskless-sync-delay 0\n",
                  (unsigned)port, (unsigned)port + KW_PORT_BUS_OFFSET, NODE_TIMEOUT_MS);
    if (slot_stats) (void)fputs("cluster-slot-stats-enabled yes\n", file);
    if (module[0] != '\0') write_loadmodule(file, module);
    bool good = ferror(file) == 0;
    if (fclose(file) == 0 && good) return 0;
    return KW_EIO;
}

static int node_start(struct kw_cli_local_state *state, unsigned index, bool slot_stats) {
    struct kw_cli_local_node *node = &state->nodes[index];
    char dir[PATH_MAX + 256];
    char log[PATH_MAX + 256];
    (void)snprintf(dir, sizeof(dir), "%s", kw_cli_local_node_path(state, index, ""));
    (void)snprintf(log, sizeof(log), "%s", kw_cli_local_node_path(state, index, "node.log"));
    if ((mkdir(dir, 0755) != 0 && errno != EEXIST) ||
        conf_write(kw_cli_local_node_path(state, index, "node.conf"), node->port, state->module, slot_stats) != 0) {
        kw_report_error("Cannot set up directory %s: %s.", dir, strerror(errno));
        return KW_EIO;
    }

    char *argv[] = {state->server, "node.conf", NULL};
    return kw_cli_local_run(state, &node->process, argv, dir, log);
}

int kw_cli_local_nodes_start(struct kw_cli_local_state *state, unsigned *started) {
    *started = 0;
    for (unsigned i = 0; i < state->node_count; i++) {
        if (kw_process_alive(&state->nodes[i].process)) continue;
        uint16_t port = state->nodes[i].port;
        int rc = kw_cli_local_ports_check(port, (uint16_t)(port + KW_PORT_BUS_OFFSET), "Redis node");
        if (rc != 0) return rc;
    }
    bool slot_stats = has_slot_stats(state);
    for (unsigned i = 0; i < state->node_count; i++) {
        if (kw_process_alive(&state->nodes[i].process)) continue;
        int rc = node_start(state, i, slot_stats);
        if (rc != 0) return rc;
        (*started)++;
    }
    return 0;
}

int kw_cli_local_nodes_wait(const struct kw_cli_local_state *state, uint64_t deadline_ms) {
    for (unsigned i = 0; i < state->node_count;) {
        struct kw_cli_local_view view;
        kw_cli_local_view_read(&view, state->nodes[i].port);
        bool ready = view.reachable && !view.loading;
        char error[sizeof(view.error)];
        memcpy(error, view.error, sizeof(error));
        bool loading = view.loading;
        kw_cli_local_view_deinit(&view);
        bool alive = kw_process_alive(&state->nodes[i].process);
        if (ready && alive) {
            i++;
            continue;
        }
        if (alive && kw_clock_ms() < deadline_ms) {
            kw_process_pause_ms(POLL_MS);
            continue;
        }
        kw_report_error("The Redis node on port %u %s%s", (unsigned)state->nodes[i].port,
                        !alive             ? "exited."
                        : loading          ? "is still loading its data. Pass a larger --timeout to wait longer."
                        : error[0] != '\0' ? "returned an error: "
                                           : "is unreachable.",
                        alive && !loading ? error : "");
        kw_report_log_tail(kw_cli_local_node_path(state, i, "node.log"));
        return alive ? KW_ETIMEOUT : KW_ECLOSED;
    }
    return 0;
}

int kw_cli_local_nodes_remove(const struct kw_cli_local_state *state) {
    for (unsigned i = 0; i < state->node_count; i++) {
        if (kw_cli_local_tree_remove(kw_cli_local_node_path(state, i, "")) != 0) return KW_EIO;
    }
    return 0;
}

unsigned kw_cli_local_nodes_alive(const struct kw_cli_local_state *state) {
    unsigned alive = 0;
    for (unsigned i = 0; i < state->node_count; i++) alive += kw_process_alive(&state->nodes[i].process);
    return alive;
}
