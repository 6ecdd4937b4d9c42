/* Creates a worker's leader client on demand, and sends fire-and-forget reports through it. */
#include "proxy/core/worker_leader.h"

#include <stdio.h>
#include <string.h>

#include "base/version.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

struct kw_meta_client *kw_worker_leader(struct kw_worker *worker) {
    const struct kw_server *server = worker->server;
    if (!worker->leader && server->meta_nodes[0] && !worker->stopping) {
        struct kw_meta_client_options options = {
            .nodes = server->meta_nodes,
            .connection = {.mode = KW_META_LEADER, .secret = server->meta_secret, .min_interface = KW_INTERFACE}};
        int err = kw_meta_client_new(&worker->leader, &worker->loop, &options);
        KW_ASSERT(err == 0); /* validated at startup */
    }
    return worker->leader;
}

void kw_worker_leader_notify(struct kw_worker *worker, const char *subcommand, const unsigned *numbers, size_t count) {
    enum { TIMEOUT_MS = 1000, NUMBERS_MAX = 3 };
    char digits[NUMBERS_MAX][16];
    struct kw_meta_client *leader = worker->draining ? NULL : kw_worker_leader(worker);
    struct kw_arg argv[2 + NUMBERS_MAX] = {{"KEYWAY", 6}, {subcommand, strlen(subcommand)}};
    KW_ASSERT(count <= NUMBERS_MAX);
    for (size_t i = 0; i < count; i++) {
        argv[2 + i] = (struct kw_arg){digits[i], (size_t)snprintf(digits[i], sizeof(digits[i]), "%u", numbers[i])};
    }
    struct kw_meta_client_call_request request = {.argv = argv, .argc = 2 + count, .resp = 2, .timeout_ms = TIMEOUT_MS};
    if (leader) kw_meta_client_call(leader, &request);
}

void kw_worker_leader_close(struct kw_worker *worker) {
    if (worker->leader) kw_meta_client_close(worker->leader, NULL, NULL, NULL);
    worker->leader = NULL;
}

void kw_worker_leader_report_event(struct kw_worker *worker, const struct kw_arg *argv, size_t argc) {
    enum { EVENT_TIMEOUT_MS = 30 * 1000 };
    struct kw_meta_client *leader = kw_worker_leader(worker);
    const struct kw_meta_client_call_request request = {
        .argv = argv, .argc = argc, .resp = 2, .timeout_ms = EVENT_TIMEOUT_MS};
    if (leader) (void)kw_meta_client_call(leader, &request);
}
