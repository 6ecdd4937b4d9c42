/* See leader.h. */
#include "proxy/thread/leader.h"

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

void kw_worker_leader_close(struct kw_worker *worker) {
    if (worker->leader) kw_leader_client_close(worker->leader);
    worker->leader = NULL;
}
