/* See leader.h. */
#include "proxy/thread/leader.h"

#include <stdio.h>
#include <string.h>

#include "base/base.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"

struct kw_leader_client *kw_worker_leader(struct kw_worker *worker) {
    const struct kw_server *server = worker->server;
    if (!worker->leader && server->meta_nodes[0] && !worker->stopping) {
        int err = kw_leader_client_new(&worker->leader, &worker->loop, server->meta_nodes, server->meta_secret);
        KW_ASSERT(err == 0); /* the setting was checked */
    }
    return worker->leader;
}

static bool on_told(void *ctx KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    return true;
}

void kw_worker_leader_tell(struct kw_worker *worker, const char *subcommand, unsigned first, unsigned second) {
    enum { TELL_MS = 1000 };
    char words[2][16];
    struct kw_leader_client *leader = worker->draining ? NULL : kw_worker_leader(worker);
    const struct kw_arg argv[] = {{"KEYWAY", 6},
                                  {subcommand, strlen(subcommand)},
                                  {words[0], (size_t)snprintf(words[0], sizeof(words[0]), "%u", first)},
                                  {words[1], (size_t)snprintf(words[1], sizeof(words[1]), "%u", second)}};
    struct kw_leader_ask ask = {
        .argv = argv, .argc = KW_ARRAY_LEN(argv), .resp = 2, .timeout_ms = TELL_MS, .fn = on_told};
    if (leader) kw_leader_ask(leader, &ask);
}

void kw_worker_leader_close(struct kw_worker *worker) {
    if (worker->leader) kw_leader_client_close(worker->leader);
    worker->leader = NULL;
}
