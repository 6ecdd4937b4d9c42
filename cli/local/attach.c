/*
 * Attaches the local cluster to its metadata service, and waits for the proxy to register and the replicas to be in
 * sync.
 *
 * If no cluster is attached, sends a primary's CLUSTER NODES output to the leader and waits until the slot map is
 * complete. An attached cluster is left alone, because the service tracks its changes.
 *
 * Each step is retried until the deadline, and then the last error is reported.
 */
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "base/error.h"
#include "cli/lib/cluster.h"
#include "cli/lib/meta_link.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"
#include "cli/local/view.h"
#include "cli/manage/attach.h"
#include "cluster/redis_reply.h"

enum { CALL_MS = 4000, POLL_MS = 50 };

/* Returns true if the survey's primary knows every replica. Gossip takes a moment to spread a new role. */
static bool lists_all_replicas(const struct kw_cli_local_survey *survey) {
    unsigned replicas = 0;
    if (survey->nodes.len == 0) return false;
    for (const char *at = survey->nodes.data; (at = strstr(at, "slave")) != NULL; at++) replicas++;
    return replicas >= survey->replicas;
}

/* Sends a primary's view of the cluster to the leader. Sets `why` on failure. */
static void send_attach(const struct kw_cli_local_state *state, struct kw_cli_meta_link *link,
                        char why[KW_CLI_LOCAL_WHY_SIZE]) {
    struct kw_cli_local_survey survey = {0};
    kw_cli_local_survey_read(&survey, state);
    (void)snprintf(why, KW_CLI_LOCAL_WHY_SIZE, "the Redis nodes have not discovered all replicas yet");
    if (lists_all_replicas(&survey)) {
        redisReply *reply = kw_cli_meta_call(link, KW_CLI_META_WRITE, "ATTACH", survey.nodes.data, NULL);
        if (reply == NULL) (void)snprintf(why, KW_CLI_LOCAL_WHY_SIZE, "%.159s", link->error);
        if (reply != NULL) kw_cli_set_new_cluster_defaults(link, state->module[0] != '\0');
        freeReplyObject(reply);
    }
    kw_cli_local_survey_deinit(&survey);
}

/* Attaches the cluster if necessary. Returns true once the slot map is complete. */
static bool attach_step(const struct kw_cli_local_state *state, struct kw_cli_meta_link *link,
                        char why[KW_CLI_LOCAL_WHY_SIZE]) {
    redisReply *status = kw_cli_meta_call(link, KW_CLI_META_LEADER, "STATUS", NULL);
    if (status == NULL) {
        (void)snprintf(why, KW_CLI_LOCAL_WHY_SIZE, "%.159s", link->error);
        return false;
    }
    bool attached = kw_redis_map_int(status, "attached", 0) != 0;
    bool complete = attached && kw_redis_map_int(status, "slots", 0) == KW_CLI_LOCAL_SLOTS;
    freeReplyObject(status);
    if (attached) (void)snprintf(why, KW_CLI_LOCAL_WHY_SIZE, "the slot map is incomplete");
    if (!attached) send_attach(state, link, why);
    return complete;
}

/* Returns true if a proxy on our port has contacted the service since `since_ms`. */
static bool registered_step(const struct kw_cli_local_state *state, struct kw_cli_meta_link *link, uint64_t since_ms,
                            char why[KW_CLI_LOCAL_WHY_SIZE]) {
    char port[8];
    bool found = false;
    (void)snprintf(port, sizeof(port), ":%u", (unsigned)state->proxy_port);
    redisReply *proxies = kw_cli_meta_call(link, KW_CLI_META_LEADER, "PROXIES", NULL);
    uint64_t age_ms = kw_clock_ms() - since_ms;
    (void)snprintf(why, KW_CLI_LOCAL_WHY_SIZE, "%.159s",
                   proxies == NULL ? link->error : "the proxy has not registered");
    for (size_t i = 0; i < kw_redis_len(proxies) && !found; i++) {
        const redisReply *proxy = kw_redis_at(proxies, i);
        const char *colon = strrchr(kw_redis_map_string(proxy, "address"), ':');
        long long idle_ms = kw_redis_map_int(proxy, "idle_ms", -1);
        found = colon != NULL && strcmp(colon, port) == 0 && idle_ms >= 0 && (uint64_t)idle_ms <= age_ms;
    }
    freeReplyObject(proxies);
    return found;
}

/* Retries one of the two steps until it succeeds or the deadline passes. */
static int poll_step(const struct kw_cli_local_state *state, bool attach, uint64_t since_ms, uint64_t deadline_ms) {
    char why[KW_CLI_LOCAL_WHY_SIZE] = "";
    if (state->meta_count == 0) return 0;
    struct kw_cli_meta_link *link = kw_cli_meta_open(&(struct kw_cli_target_options){.dir = state->dir}, CALL_MS);
    if (link == NULL) return KW_EINVALID;
    bool done;
    for (;; kw_process_pause_ms(POLL_MS)) {
        done = attach ? attach_step(state, link, why) : registered_step(state, link, since_ms, why);
        if (done || kw_clock_ms() >= deadline_ms) break;
    }
    if (done && !attach) (void)kw_cli_cluster_wait_in_sync(link, NULL);
    kw_cli_meta_close(link);
    if (!done)
        kw_report_error(attach ? "Timed out attaching the cluster to the metadata service: %s"
                               : "Timed out waiting for the proxy to register with the metadata service: %s",
                        why);
    return done ? 0 : KW_ETIMEOUT;
}

int kw_cli_local_attach(const struct kw_cli_local_state *state, uint64_t deadline_ms) {
    return poll_step(state, true, 0, deadline_ms);
}

int kw_cli_local_wait_registered(const struct kw_cli_local_state *state, uint64_t since_ms, uint64_t deadline_ms) {
    return poll_step(state, false, since_ms, deadline_ms);
}
