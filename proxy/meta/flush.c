/*
 * See flush.h. A worker may be giving a text to the service at this moment, and that write may come behind the flush.
 * The worker then deletes it (scripting/registry.c). So the answer waits until no worker writes.
 */
#include "proxy/meta/flush.h"

#include "base/alloc.h"
#include "lua/registry/scripts.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "raft/client/meta_client.h"

enum { WRITTEN_MS = 1 };

struct kw_flush {
    struct kw_server *server;
    struct kw_meta_client *client;
    const char *id;
    uint64_t version; /* of the last flush; 0: none is known */
    bool told;        /* by the service, at least once */
    bool asking;      /* the workers */
    uint64_t asked;   /* the version that `asking` is about */
    uv_timer_t again;
};

static void ask_workers(struct kw_flush *flush);

static void on_again(uv_timer_t *timer) {
    ask_workers(timer->data);
}

static void on_asked(void *ctx, bool settled) {
    struct kw_flush *flush = ctx;
    flush->asking = false;
    if (uv_is_closing((uv_handle_t *)&flush->again)) return;
    if (flush->asked != flush->version) {
        ask_workers(flush);
    } else if (settled) {
        /* Without this acknowledgment, the leader continues after a second. */
        kw_meta_client_command(flush->client, NULL, NULL, "KEYWAY PROXY FLUSHED %s %llu", flush->id,
                               (unsigned long long)flush->version);
    } else {
        uv_timer_start(&flush->again, on_again, WRITTEN_MS, 0);
    }
}

static bool writes_no_text(const struct kw_worker *worker) {
    return worker->scripts.writes == 0;
}

static void ask_workers(struct kw_flush *flush) {
    if (flush->asking) return;
    flush->asking = true;
    flush->asked = flush->version;
    kw_server_barrier(flush->server, writes_no_text, on_asked, flush);
}

void kw_flush_told(struct kw_flush *flush, uint64_t version) {
    /* What the service tells first was before this process began, or before it could hear of it. */
    if (flush->told && version != flush->version) kw_scripts_clear(flush->server->scripts);
    flush->told = true;
    flush->version = version;
    ask_workers(flush);
}

struct kw_flush *kw_flush_new(uv_loop_t *loop, struct kw_server *server, struct kw_meta_client *client,
                              const char *id) {
    struct kw_flush *flush = kw_calloc(1, sizeof(*flush));
    flush->server = server;
    flush->client = client;
    flush->id = id;
    uv_timer_init(loop, &flush->again);
    flush->again.data = flush;
    return flush;
}

static void on_closed(uv_handle_t *timer) {
    kw_free(timer->data);
}

void kw_flush_close(struct kw_flush *flush) {
    uv_close((uv_handle_t *)&flush->again, on_closed);
}
