/*
 * Acknowledges SCRIPT FLUSH. A worker's store may reach the service after the flush, and the worker then deletes the
 * script (scripting/share_scripts_between_proxies.c). The acknowledgment therefore waits until no worker has a write in
 * flight.
 */
#include "proxy/meta/script_flush.h"

#include "base/alloc.h"
#include "lua/registry/scripts.h"
#include "meta/client/meta_client.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"

enum { POLL_MS = 1 };

struct kw_flush {
    struct kw_server *server;
    struct kw_meta_client *client;
    uint64_t version;        /* of the last flush; 0 if unknown */
    bool has_version;        /* the service has pushed a version at least once */
    bool polling;            /* a poll of the workers is in progress */
    uint64_t polled_version; /* the version that the poll covers */
    uv_timer_t poll_timer;
};

static void poll_workers(struct kw_flush *flush);

static void on_poll_timer(uv_timer_t *timer) {
    poll_workers(timer->data);
}

static void on_poll_done(void *ctx, bool drained) {
    struct kw_flush *flush = ctx;
    KW_ASSERT(flush->polling);
    flush->polling = false;
    if (uv_is_closing((uv_handle_t *)&flush->poll_timer)) return;
    if (flush->polled_version != flush->version) {
        poll_workers(flush);
    } else if (drained) {
        /* Without this acknowledgment, the leader continues after a second. */
        kw_meta_client_command(flush->client, NULL, NULL, "KEYWAY PROXY FLUSHED %s %llu", flush->server->info.run_id,
                               (unsigned long long)flush->version);
    } else {
        uv_timer_start(&flush->poll_timer, on_poll_timer, POLL_MS, 0);
    }
}

static bool has_no_script_writes(const struct kw_worker *worker) {
    return worker->scripts.writes == 0;
}

static void poll_workers(struct kw_flush *flush) {
    if (flush->polling) return;
    flush->polling = true;
    flush->polled_version = flush->version;
    kw_server_barrier(flush->server, has_no_script_writes, on_poll_done, flush);
}

void kw_flush_apply(struct kw_flush *flush, uint64_t version) {
    /* The first version is only a baseline: that flush happened before this process connected. */
    if (flush->has_version && version > flush->version) kw_scripts_clear(flush->server->scripts);
    flush->has_version = true;
    /* A lagging node pushes an older version. New ones always increase, even after a restore
     * (meta/machine/apply_log_entries.c). */
    if (version > flush->version) flush->version = version;
    poll_workers(flush);
}

struct kw_flush *kw_flush_new(uv_loop_t *loop, struct kw_server *server, struct kw_meta_client *client) {
    struct kw_flush *flush = kw_calloc(1, sizeof(*flush));
    flush->server = server;
    flush->client = client;
    uv_timer_init(loop, &flush->poll_timer);
    flush->poll_timer.data = flush;
    return flush;
}

static void on_closed(uv_handle_t *timer) {
    kw_free(timer->data);
}

void kw_flush_close(struct kw_flush *flush) {
    uv_close((uv_handle_t *)&flush->poll_timer, on_closed);
}
