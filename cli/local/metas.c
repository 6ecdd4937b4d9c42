/*
 * Runs the metadata nodes of a local cluster, using the keyway-meta next to this program, and attaches the cluster.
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
#include "base/random.h"
#include "base/str.h"
#include "cli/connect/target.h"
#include "cli/lib/format.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cli/manage/attach.h"
#include "cli/manage/node_config.h"
#include "cluster/redis_reply.h"

#define PROGRAM "keyway-meta"
#define LOG     "meta.log"

enum { SECRET_BYTES = 32, POLL_MS = 50, REMOVED_EXIT_MS = 5000, CALL_MS = 4000, WHY_SIZE = 160 };

/* Generates the secret unless it exists. */
static bool ensure_secret(const struct kw_cli_local_state *state) {
    char text[2 * SECRET_BYTES + 2];
    const char *path = kw_cli_local_state_path(state, KW_CLI_LOCAL_SECRET);
    if (access(path, F_OK) == 0) return true;
    if (kw_cli_local_process_count_alive(state->metas, state->meta_count) > 0)
        return kw_report_error("The secret file %s is missing, but the metadata nodes are still using that secret. To "
                               "generate a new one, run `keyway-cli local down`, then `keyway-cli local up`.",
                               path);
    kw_random_hex(text, sizeof(text) - 1);
    text[sizeof(text) - 2] = '\n';
    return kw_cli_local_dir_write_private(path, text, sizeof(text) - 1);
}

/* Returns true if a node lost its data after the service was formed. Such a node is never started again. */
static bool has_lost_data(const struct kw_cli_local_state *state, unsigned index) {
    if (!state->meta_formed) return false;
    DIR *dir = opendir(kw_cli_local_state_meta_path(state, index, "data"));
    if (dir == NULL) return errno == ENOENT;
    bool empty = true;
    for (const struct dirent *entry; empty && (entry = readdir(dir)) != NULL;) {
        empty = strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0;
    }
    (void)closedir(dir);
    return empty;
}

static bool conf_write(const struct kw_cli_local_state *state, unsigned index) {
    char secret[KW_CLI_SECRET_MAX];
    struct kw_str text = {0};
    if (kw_cli_target_read_secret(kw_cli_local_state_path(state, KW_CLI_LOCAL_SECRET), secret) != 0) return false;
    kw_str_printf(&text, "# Written by keyway-cli at each start.\nid %u\nbind 127.0.0.1\nport %u\nraft-port %u\n",
                  index + 1, (unsigned)state->metas[index].port,
                  (unsigned)state->metas[index].port + KW_PORT_RAFT_OFFSET);
    for (unsigned i = 0; i < state->meta_count; i++) {
        unsigned port = state->metas[i].port;
        kw_str_printf(&text, "%s%u=127.0.0.1:%u:%u", i == 0 ? "peers " : ",", i + 1, port, port + KW_PORT_RAFT_OFFSET);
    }
    kw_str_printf(&text, "\ndir data\nmeta-secret %s\nlogfile " LOG "\npidfile meta.pid\n", secret);
    explicit_bzero(secret, sizeof(secret));
    bool good =
        kw_cli_local_dir_write_private(kw_cli_local_state_meta_path(state, index, "meta.conf"), text.data, text.len);
    kw_str_deinit(&text);
    return good;
}

static bool meta_start(struct kw_cli_local_state *state, unsigned index, char *program) {
    char dir[PATH_MAX + 256];
    char *argv[] = {program, "meta.conf", NULL};
    (void)snprintf(dir, sizeof(dir), "%s", kw_cli_local_state_meta_path(state, index, ""));
    if ((mkdir(dir, 0700) != 0 && errno != EEXIST) ||
        (mkdir(kw_cli_local_state_meta_path(state, index, "data"), 0700) != 0 && errno != EEXIST))
        return kw_report_error("Cannot set up directory %s: %s.", dir, strerror(errno));
    return conf_write(state, index) && kw_cli_local_process_start(state, &state->metas[index].process, argv, dir, LOG);
}

/* Returns true if the node is not running and has not lost its data. */
static bool should_start(const struct kw_cli_local_state *state, unsigned index) {
    return !kw_process_alive(&state->metas[index].process) && !has_lost_data(state, index);
}

/* Warns of nodes that have lost their data. Fails if the others are not a majority. */
static bool check_lost_data(const struct kw_cli_local_state *state) {
    unsigned lost = 0;
    for (unsigned i = 0; i < state->meta_count; i++) {
        if (!has_lost_data(state, i)) continue;
        kw_report_error("Warning: Metadata node %u was not started because its data directory %s is missing or empty. "
                        "A member that has lost its Raft log cannot safely vote.",
                        i + 1, kw_cli_local_state_meta_path(state, i, "data"));
        lost++;
    }
    if (lost == 0 || state->meta_count - lost > state->meta_count / 2) return true;
    return kw_report_error(
        "Cannot start the metadata service: only %u of %u metadata nodes have their data, which is not a majority. "
        "Restore the data directories, or delete the cluster with `keyway-cli local down --wipe`.",
        state->meta_count - lost, state->meta_count);
}

bool kw_cli_local_metas_check(const struct kw_cli_local_state *state) {
    char program[PATH_MAX];
    if (kw_cli_local_process_count_alive(state->metas, state->meta_count) == state->meta_count) return true;
    bool good = kw_cli_local_process_find_program(PROGRAM, program) && check_lost_data(state);
    for (unsigned i = 0; good && i < state->meta_count; i++) {
        uint16_t port = state->metas[i].port;
        if (!should_start(state, i)) continue;
        good = kw_cli_local_port_check_pair(port, (uint16_t)(port + KW_PORT_RAFT_OFFSET), "metadata node");
    }
    return good;
}

bool kw_cli_local_metas_start(struct kw_cli_local_state *state, unsigned *started) {
    char program[PATH_MAX];
    if (kw_cli_local_process_count_alive(state->metas, state->meta_count) == state->meta_count) return true;
    if (!kw_cli_local_process_find_program(PROGRAM, program) || !ensure_secret(state)) return false;
    for (unsigned i = 0; i < state->meta_count; i++) {
        if (!should_start(state, i)) continue;
        if (!meta_start(state, i, program)) return false;
        (*started)++;
    }
    return true;
}

/* What the metadata nodes have reported. Bit N of a mask stands for ID N. */
struct poll {
    unsigned exited, ready; /* masks; a ready node knows a leader */
    uint64_t members;       /* mask; `keyway-cli meta remove` takes nodes out of it */
    bool leads, responded;  /* any node */
    unsigned waiting;       /* index of a running member that is not ready, or 0 */
    char why[WHY_SIZE];
};

static unsigned bit_of(unsigned index) {
    KW_ASSERT(index <= KW_CLI_LOCAL_META_MAX);
    return 1U << (index + 1);
}

static void poll_nodes(const struct kw_cli_local_state *state, const char *secret, struct poll *poll) {
    *poll = (struct poll){.members = bit_of(state->meta_count) - bit_of(0),
                          .why = "none of the metadata nodes reports that it is the leader"};
    for (unsigned i = 0; i < state->meta_count; i++) {
        struct kw_cli_meta_view view;
        if (!kw_process_alive(&state->metas[i].process)) {
            poll->exited |= bit_of(i);
            continue;
        }
        kw_cli_meta_view_read(&view, KW_CLI_TEXT("127.0.0.1:%u", state->metas[i].port), secret);
        poll->leads = poll->leads || strcmp(view.role, "leader") == 0;
        poll->responded = poll->responded || view.reachable;
        if (view.members != 0) poll->members &= view.members;
        if (view.leader != 0) {
            poll->ready |= bit_of(i);
            continue;
        }
        poll->waiting = i;
        (void)snprintf(poll->why, sizeof(poll->why), "%s", view.reachable ? "no leader has been elected" : view.error);
    }
}

static bool report_failure(const struct kw_cli_local_state *state, unsigned index, const char *why) {
    kw_report_error("Metadata node %u (port %u) %s", index + 1, (unsigned)state->metas[index].port, why);
    kw_report_log_tail(kw_cli_local_state_meta_path(state, index, LOG));
    return false;
}

/* Reports the nodes that have exited, for example because they were removed from the service or their data is corrupt.
 */
static bool report_exits(const struct kw_cli_local_state *state, unsigned exited, const char *why) {
    for (unsigned i = 0; i < state->meta_count; i++) {
        if ((exited & bit_of(i)) == 0 || has_lost_data(state, i)) continue; /* that was reported before the start */
        (void)report_failure(state, i, why);
    }
    return false;
}

/* Returns true if waiting cannot help. Only a running node can tell whether those that exited are still members. */
static bool is_hopeless(const struct kw_cli_local_state *state, const struct poll *poll) {
    int running = __builtin_popcountll(poll->members & ~(uint64_t)poll->exited);
    if (!state->meta_formed) return poll->exited != 0;
    return running == 0 || (poll->responded && running <= __builtin_popcountll(poll->members) / 2);
}

bool kw_cli_local_metas_wait(struct kw_cli_local_state *state, uint64_t deadline_ms) {
    char secret[KW_CLI_SECRET_MAX];
    struct poll poll;
    if (state->meta_count == 0) return true;
    if (kw_cli_target_read_secret(kw_cli_local_state_path(state, KW_CLI_LOCAL_SECRET), secret) != 0) return false;
    for (;; kw_process_pause_ms(POLL_MS)) {
        poll_nodes(state, secret, &poll);
        if (is_hopeless(state, &poll)) return report_exits(state, poll.exited, "exited.");
        if (poll.leads && (poll.members & ~(uint64_t)(poll.ready | poll.exited)) == 0) break;
        if (kw_clock_ms() < deadline_ms) continue;
        return report_failure(state, poll.waiting, KW_CLI_TEXT("did not become ready in time: %s", poll.why));
    }
    /* A removed node exits as soon as it finds that out. */
    for (unsigned i = 0; i < state->meta_count; i++) {
        if ((poll.members & bit_of(i)) == 0 &&
            kw_process_wait_gone(&state->metas[i].process, kw_clock_ms() + REMOVED_EXIT_MS))
            poll.exited |= bit_of(i);
    }
    (void)report_exits(state, poll.exited, "exited. The remaining metadata nodes still have a majority.");
    if (state->meta_formed) return true;
    state->meta_formed = true;
    return kw_cli_local_state_save(state) == 0;
}

/* ---- The attached cluster */

bool kw_cli_local_metas_attach(const struct kw_cli_local_state *state, const struct kw_cli_local_survey *survey,
                               uint64_t deadline_ms) {
    KW_ASSERT(state->formed && survey->source < state->node_count);
    if (state->meta_count == 0) return true;
    uint64_t now_ms = kw_clock_ms();
    unsigned limit_ms = deadline_ms > now_ms + CALL_MS ? (unsigned)(deadline_ms - now_ms) : CALL_MS;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&(struct kw_cli_target_options){.dir = state->dir}, limit_ms);
    if (link == NULL) return false;
    struct kw_seed source = {"127.0.0.1", state->nodes[survey->source].port};
    struct kw_cli_login login = kw_cli_node_config_login();
    struct kw_cli_node_list nodes = {&source, 1, &login};
    const redisReply *status = kw_cli_meta_query(link, "STATUS", "local up");
    bool good = status != NULL && (kw_redis_reply_map_int(status, "attached", 0) != 0 ||
                                   kw_cli_attach(link, &nodes, KW_CLI_ATTACH_NEW | KW_CLI_ATTACH_QUIET) == KW_EXIT_OK);
    kw_cli_meta_close(link);
    return good;
}

/* Returns NULL if a proxy on our port has contacted the service since `since_ms`, or else what is missing. */
static const char *check_registration(const struct kw_cli_local_state *state, struct kw_cli_meta_link *link,
                                      uint64_t since_ms) {
    const char *port = KW_CLI_TEXT(":%u", (unsigned)state->proxy_port);
    const redisReply *proxies = kw_cli_meta_call(link, KW_CLI_META_LEADER, "PROXIES", NULL);
    uint64_t age_ms = kw_clock_ms() - since_ms;
    const char *why = proxies == NULL ? link->error : "the proxy has not registered";
    KW_REDIS_REPLY_FOREACH (proxy, proxies) {
        const char *colon = strrchr(kw_redis_reply_map_string(proxy, "address"), ':');
        long long idle_ms = kw_redis_reply_map_int(proxy, "idle_ms", -1);
        if (colon != NULL && strcmp(colon, port) == 0 && idle_ms >= 0 && (uint64_t)idle_ms <= age_ms) why = NULL;
    }
    return why;
}

bool kw_cli_local_metas_wait_registered(const struct kw_cli_local_state *state, uint64_t since_ms,
                                        uint64_t deadline_ms) {
    const char *why;
    if (state->meta_count == 0) return true;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&(struct kw_cli_target_options){.dir = state->dir}, CALL_MS);
    if (link == NULL) return false;
    while ((why = check_registration(state, link, since_ms)) != NULL && kw_clock_ms() < deadline_ms)
        kw_process_pause_ms(POLL_MS);
    bool registered = why == NULL;
    if (registered)
        (void)kw_cli_cluster_wait_in_sync(link, NULL);
    else
        kw_report_error("Timed out waiting for the proxy to register with the metadata service: %s", why);
    kw_cli_meta_close(link);
    return registered;
}
