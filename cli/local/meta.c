/*
 * Runs the metadata nodes of a local cluster, using the keyway-meta next to this program.
 *
 * Each node has a directory meta-N with data/, meta.log and meta.conf, which is rewritten on every start. The secret is
 * generated once. Files that contain it have mode 0600.
 *
 * Starting fails if a port is taken, the disk is not writable, a node exits or no leader is elected. The node's log is
 * then shown. A node that lost its data after the service was formed is not restarted, because it is still a member but
 * has forgotten its votes.
 */
#include <dirent.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/error.h"
#include "base/random.h"
#include "base/str.h"
#include "cli/lib/port.h"
#include "cli/lib/report.h"
#include "cli/lib/target.h"
#include "cli/local/local.h"
#include "cli/local/view.h"

#define PROGRAM "keyway-meta"
#define LOG     "meta.log"

enum { SECRET_BYTES = 32, POLL_MS = 50 };

/* Generates the secret unless it exists. */
static int ensure_secret(const struct kw_cli_local_state *state) {
    char text[2 * SECRET_BYTES + 2];
    const char *path = kw_cli_local_path(state, KW_CLI_LOCAL_SECRET);
    if (access(path, F_OK) == 0) return 0;
    if (kw_cli_local_metas_alive(state) > 0) {
        kw_report_error("The secret file %s is missing, but the metadata nodes are still using that secret. To "
                        "generate a new one, run `keyway-cli local down`, then `keyway-cli local up`.",
                        path);
        return KW_EIO;
    }
    kw_random_hex(text, sizeof(text) - 1);
    text[sizeof(text) - 2] = '\n';
    return kw_cli_local_private_write(path, text, sizeof(text) - 1);
}

/* Returns true if a node lost its data after the service was formed. Such a node is never started again. */
static bool has_lost_data(const struct kw_cli_local_state *state, unsigned index) {
    if (!state->meta_formed) return false;
    DIR *dir = opendir(kw_cli_local_meta_path(state, index, "data"));
    if (dir == NULL) return errno == ENOENT;
    bool empty = true;
    for (const struct dirent *entry; empty && (entry = readdir(dir)) != NULL;) {
        empty = strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0;
    }
    (void)closedir(dir);
    return empty;
}

static int conf_write(const struct kw_cli_local_state *state, unsigned index) {
    char secret[KW_CLI_SECRET_MAX];
    struct kw_str text = {0};
    int rc = kw_cli_secret_read(kw_cli_local_path(state, KW_CLI_LOCAL_SECRET), secret);
    if (rc != 0) return rc;
    kw_str_printf(&text, "# Written by keyway-cli at each start.\nid %u\nbind 127.0.0.1\nport %u\nraft-port %u\n",
                  index + 1, (unsigned)state->metas[index].port,
                  (unsigned)state->metas[index].port + KW_PORT_RAFT_OFFSET);
    for (unsigned i = 0; i < state->meta_count; i++) {
        unsigned port = state->metas[i].port;
        kw_str_printf(&text, "%s%u=127.0.0.1:%u:%u", i == 0 ? "peers " : ",", i + 1, port, port + KW_PORT_RAFT_OFFSET);
    }
    kw_str_printf(&text, "\ndir data\nsecret %s\nlogfile " LOG "\npidfile meta.pid\n", secret);
    explicit_bzero(secret, sizeof(secret));
    rc = kw_cli_local_private_write(kw_cli_local_meta_path(state, index, "meta.conf"), text.data, text.len);
    kw_str_deinit(&text);
    return rc;
}

static int meta_start(struct kw_cli_local_state *state, unsigned index, char *program) {
    char dir[PATH_MAX + 256];
    char log[PATH_MAX + 256];
    char conf[] = "meta.conf";
    char *argv[] = {program, conf, NULL};
    (void)snprintf(dir, sizeof(dir), "%s", kw_cli_local_meta_path(state, index, ""));
    (void)snprintf(log, sizeof(log), "%s", kw_cli_local_meta_path(state, index, LOG));
    if ((mkdir(dir, 0700) != 0 && errno != EEXIST) ||
        (mkdir(kw_cli_local_meta_path(state, index, "data"), 0700) != 0 && errno != EEXIST)) {
        kw_report_error("Cannot set up directory %s: %s.", dir, strerror(errno));
        return KW_EIO;
    }
    int rc = conf_write(state, index);
    return rc == 0 ? kw_cli_local_run(state, &state->metas[index].process, argv, dir, log) : rc;
}

/* Returns true if the node is not running and has not lost its data. */
static bool should_start(const struct kw_cli_local_state *state, unsigned index) {
    return !kw_process_alive(&state->metas[index].process) && !has_lost_data(state, index);
}

/* Warns of nodes that have lost their data. Returns KW_EIO if the others are not a majority. */
static int check_lost_data(const struct kw_cli_local_state *state) {
    unsigned lost = 0;
    for (unsigned i = 0; i < state->meta_count; i++) {
        if (!has_lost_data(state, i)) continue;
        kw_report_error("Warning: Metadata node %u was not started because its data directory %s is missing or empty. "
                        "A member that has lost its Raft log cannot safely vote.",
                        i + 1, kw_cli_local_meta_path(state, i, "data"));
        lost++;
    }
    if (lost == 0 || state->meta_count - lost > state->meta_count / 2) return 0;
    kw_report_error(
        "Cannot start the metadata service: only %u of %u metadata nodes have their data, which is not a majority. "
        "Restore the data directories, or delete the cluster with `keyway-cli local down --wipe`.",
        state->meta_count - lost, state->meta_count);
    return KW_EIO;
}

int kw_cli_local_metas_check(const struct kw_cli_local_state *state) {
    char program[PATH_MAX];
    if (kw_cli_local_metas_alive(state) == state->meta_count) return 0;
    int rc = kw_cli_local_program(PROGRAM, program);
    if (rc == 0) rc = check_lost_data(state);
    for (unsigned i = 0; rc == 0 && i < state->meta_count; i++) {
        uint16_t port = state->metas[i].port;
        if (!should_start(state, i)) continue;
        rc = kw_cli_local_ports_check(port, (uint16_t)(port + KW_PORT_RAFT_OFFSET), "metadata node");
    }
    return rc;
}

int kw_cli_local_metas_start(struct kw_cli_local_state *state, unsigned *started) {
    char program[PATH_MAX];
    *started = 0;
    if (kw_cli_local_metas_alive(state) == state->meta_count) return 0;
    int rc = kw_cli_local_program(PROGRAM, program);
    if (rc == 0) rc = ensure_secret(state);
    for (unsigned i = 0; rc == 0 && i < state->meta_count; i++) {
        if (!should_start(state, i)) continue;
        rc = meta_start(state, i, program);
        *started += rc == 0;
    }
    return rc;
}

unsigned kw_cli_local_metas_alive(const struct kw_cli_local_state *state) {
    unsigned alive = 0;
    for (unsigned i = 0; i < state->meta_count; i++) alive += kw_process_alive(&state->metas[i].process);
    return alive;
}

int kw_cli_local_metas_remove(const struct kw_cli_local_state *state) {
    for (unsigned i = 0; i < state->meta_count; i++) {
        if (kw_cli_local_tree_remove(kw_cli_local_meta_path(state, i, "")) != 0) return KW_EIO;
    }
    return 0;
}

void kw_cli_local_meta_view_read(struct kw_cli_meta_view *view, uint16_t port, const char *secret) {
    char address[32];
    (void)snprintf(address, sizeof(address), "127.0.0.1:%u", (unsigned)port);
    kw_cli_meta_view_read(view, address, secret);
}

/* Returns true if the node knows a leader, and otherwise sets `why`. Sets `leads` if it is the leader itself. */
static bool knows_leader(const struct kw_cli_local_state *state, unsigned index, const char *secret, bool *leads,
                         char why[KW_CLI_LOCAL_WHY_SIZE]) {
    struct kw_cli_meta_view view;
    kw_cli_local_meta_view_read(&view, state->metas[index].port, secret);
    if (strcmp(view.role, "leader") == 0) *leads = true;
    if (view.reachable && view.leader != 0) return true;
    (void)snprintf(why, KW_CLI_LOCAL_WHY_SIZE, "%s", view.reachable ? "no leader has been elected" : view.error);
    return false;
}

static int report_failure(const struct kw_cli_local_state *state, unsigned index, const char *why, int code) {
    kw_report_error("Metadata node %u (port %u) %s", index + 1, (unsigned)state->metas[index].port, why);
    kw_report_log_tail(kw_cli_local_meta_path(state, index, LOG));
    return code;
}

/*
 * Reports that a node exited, for example because it was removed from the service or its data is corrupt. Returns 0 if
 * a majority is still running. `down` marks the nodes that are not.
 */
static int report_exit(const struct kw_cli_local_state *state, unsigned index, const bool *down) {
    unsigned left = 0;
    for (unsigned i = 0; i < state->meta_count; i++) left += !down[i];
    if (has_lost_data(state, index)) return 0; /* already reported before the start */
    if (!state->meta_formed || left <= state->meta_count / 2)
        return report_failure(state, index, "exited.", KW_ECLOSED);
    return report_failure(state, index, "exited. The remaining metadata nodes still have a majority.", 0);
}

/* Checks every node, because the one being polled may lack a leader only because others have exited. */
static int check_exits(const struct kw_cli_local_state *state, bool *down) {
    bool just_exited[KW_CLI_LOCAL_META_MAX] = {false};
    int rc = 0;
    for (unsigned i = 0; i < state->meta_count; i++) {
        just_exited[i] = !down[i] && !kw_process_alive(&state->metas[i].process);
        down[i] = down[i] || just_exited[i];
    }
    for (unsigned i = 0; i < state->meta_count; i++) {
        int code = just_exited[i] ? report_exit(state, i, down) : 0;
        if (code != 0) rc = code;
    }
    return rc;
}

int kw_cli_local_metas_wait(struct kw_cli_local_state *state, uint64_t deadline_ms) {
    char secret[KW_CLI_SECRET_MAX];
    char why[KW_CLI_LOCAL_WHY_SIZE];
    bool leads = false;
    bool down[KW_CLI_LOCAL_META_MAX] = {false};
    if (state->meta_count == 0) return 0;
    int rc = kw_cli_secret_read(kw_cli_local_path(state, KW_CLI_LOCAL_SECRET), secret);
    if (rc != 0) return rc;
    for (unsigned i = 0; i < state->meta_count || !leads;) {
        if (i == state->meta_count) i = 0; /* no node has reported that it is the leader, so poll again */
        rc = check_exits(state, down);
        if (rc != 0) return rc;
        if (down[i] || knows_leader(state, i, secret, &leads, why)) {
            i++;
            if (i < state->meta_count || leads) continue;
            (void)snprintf(why, sizeof(why), "none of the metadata nodes reports that it is the leader");
        }
        if (kw_clock_ms() >= deadline_ms) {
            char text[KW_CLI_LOCAL_WHY_SIZE + 48];
            (void)snprintf(text, sizeof(text), "did not become ready in time: %s", why);
            return report_failure(state, i < state->meta_count ? i : 0, text, KW_ETIMEOUT);
        }
        kw_process_pause_ms(POLL_MS);
    }
    if (state->meta_formed) return 0;
    state->meta_formed = true;
    return kw_cli_local_record(state);
}
