/*
 * Opens and closes the API and its listeners. Replies are flushed in the prepare phase of each loop iteration, before
 * the loop blocks. Timers send heartbeats to watchers and, once per second, run the features' periodic work and release
 * unused memory.
 */
#include "meta/api/api.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "base/random.h"
#include "base/warning.h"

#include "base/safety_times.h"
#include "base/secret.h"
#include "meta/api/api_internal.h"

enum { BACKLOG = 511, TICK_MS = 1000, LEADERLESS_MS = 3000 };

void *kw_api_feature_state(const struct kw_api *api, const struct kw_api_feature *feature) {
    KW_ASSERT(feature->state_size > 0);
    size_t i = 0;
    for (; api->options.features[i] != feature; i++) KW_ASSERT(api->options.features[i]);
    return api->feature_states[i];
}

/* ---- authentication */

bool kw_api_needs_secret(const struct kw_api *api) {
    return api->options.settings->secret[0] != '\0';
}

bool kw_api_check_credentials(const struct kw_api *api, const struct kw_arg *user, const struct kw_arg *password) {
    bool ok = kw_arg_equals(*user, "default");
    if (kw_api_needs_secret(api)) {
        const char *alternate = api->options.settings->alternate_secret;
        bool other = alternate && alternate[0] && kw_secret_equals(alternate, password);
        ok = (kw_secret_equals(api->options.settings->secret, password) || other) && ok;
    }
    return ok;
}

/* ---- the replicated state */

const struct kw_meta_state *kw_api_state(const struct kw_api *api) {
    return kw_raft_node_state(api->raft_node);
}

const struct kw_pages_table *kw_api_table(const struct kw_api *api, enum kw_meta_table table) {
    return kw_meta_state_table(kw_api_state(api), table);
}

struct kw_map *kw_api_slot_map(const struct kw_api *api) {
    return kw_meta_state_map(kw_api_state(api));
}

bool kw_api_lookup(const struct kw_api *api, enum kw_meta_table table, const char *key,
                   struct kw_pages_table_item *item) {
    return kw_meta_state_get(kw_api_state(api), table, key, item);
}

void kw_api_discard(struct kw_api *api, enum kw_meta_table table, struct kw_arg key, uint64_t expect) {
    struct kw_meta_record record = kw_meta_record_write(table, key, NULL, expect);
    (void)kw_raft_node_requests_submit(api->raft_node, &record, NULL, NULL);
}

uint64_t kw_api_scripts_flushed(const struct kw_api *api) {
    return kw_meta_state_version(kw_api_state(api), KW_META_SCRIPTS, KW_SCRIPTS_FLUSH_KEY);
}

/* ---- events */

static void run_hooks(struct kw_api *api, enum kw_api_event event) {
    for (const struct kw_api_feature *const *feature = api->options.features; *feature; feature++) {
        if ((*feature)->hooks[event]) (*feature)->hooks[event](api);
    }
}

static void on_prepare(uv_prepare_t *handle) {
    kw_api_session_flush_all(handle->data);
}

static void check_leader(const struct kw_api *api) {
    static const char service[] = "metadata service";
    if (kw_raft_node_leader(api->raft_node, NULL) == 0) {
        kw_warning_ongoing(
            service, LEADERLESS_MS,
            "No leader has been elected. Failover, slot migration, locks and configuration changes are unavailable. "
            "Make sure that a majority of the metadata nodes are running and can reach each other.");
        return;
    }
    uint64_t lasted_ms = kw_warning_clear(service);
    if (lasted_ms)
        kw_log(KW_LOG_NOTICE, "%s: A leader is available again after %.1fs.", service, (double)lasted_ms / 1000);
}

static void on_tick(uv_timer_t *timer) {
    struct kw_api *api = timer->data;
    kw_pool_trim(api->pool);
    kw_warning_tick();
    kw_log_tick();
    kw_api_session_unthrottle_all(api);
    if (!api->raft_node) return;
    check_leader(api);
    run_hooks(api, KW_API_ON_TICK);
}

static void on_heartbeat(uv_timer_t *timer) {
    struct kw_api *api = timer->data;
    if (api->raft_node && api->watcher_count) kw_api_watch_heartbeat(api);
}

static void on_connection(uv_stream_t *listener, int status) {
    struct kw_api *api = listener->data;
    if (status < 0) {
        kw_warning("clients", 1,
                   "Cannot accept connections: %s. If the host is out of file descriptors or memory, free some or "
                   "raise the limit (ulimit -n, LimitNOFILE=, fs.file-max).",
                   uv_strerror(status));
        return;
    }
    kw_api_session_accept(api, listener, (uv_tcp_t *)listener >= api->listeners + api->plain_listener_count);
}

void kw_api_on_role_change(struct kw_api *api) {
    if (!api->raft_node) return;
    bool was_leading = api->leading;
    api->leading = kw_raft_node_role(api->raft_node) == KW_ROLE_LEADER;
    if (api->leading != was_leading) run_hooks(api, KW_API_ON_LEADERSHIP);
    run_hooks(api, KW_API_ON_ROLE);
    kw_api_watch_role(api);
}

/* ---- opening */

static int listen_on(struct kw_api *api, int fd) {
    KW_ASSERT(api->listener_count < KW_ARRAY_LEN(api->listeners));
    uv_tcp_t *tcp = &api->listeners[api->listener_count++];
    uv_tcp_init(api->loop, tcp);
    tcp->data = api;
    int err = uv_tcp_open(tcp, fd);
    if (err) {
        close(fd);
        return err;
    }
    return uv_listen((uv_stream_t *)tcp, BACKLOG, on_connection);
}

static int open_port(struct kw_api *api, long long port, char *why, size_t why_size) {
    const struct kw_meta_settings *settings = api->options.settings;
    int fds[KW_BIND_MAX];
    int err = 0;
    if (port == 0) return 0;
    int count = kw_bind_open(fds, settings->bind, (unsigned)port, BACKLOG, why, why_size);
    for (int i = 0; i < count; i++) {
        int rc = listen_on(api, fds[i]);
        if (rc) err = rc;
    }
    if (count < 0) return count;
    if (err) snprintf(why, why_size, "Cannot listen on port %lld: %s.", port, uv_strerror(err));
    return err ? KW_EIO : 0;
}

static void open_features(struct kw_api *api) {
    const struct kw_api_feature *const *features = api->options.features;
    size_t count = 0;
    while (features[count]) count++;
    kw_api_dispatch_init(&api->table, features);
    api->feature_states = kw_calloc(count + 1, sizeof(*api->feature_states));
    for (size_t i = 0; i < count; i++) {
        if (features[i]->state_size) api->feature_states[i] = kw_calloc(1, features[i]->state_size);
    }
    run_hooks(api, KW_API_ON_OPEN);
}

int kw_api_open(struct kw_api **out, uv_loop_t *loop, const struct kw_api_options *options, char *why,
                size_t why_size) {
    struct kw_api *api = kw_calloc(1, sizeof(*api));
    api->loop = loop;
    api->options = *options;
    api->pool = kw_pool_new();
    api->read_buffer = kw_malloc(KW_API_READ_SIZE);
    api->next_id = 1;
    api->started_ms = kw_clock_ms();
    kw_random_hex(api->run_id, sizeof(api->run_id));
    uv_prepare_init(loop, &api->flush);
    uv_idle_init(loop, &api->awake);
    uv_timer_init(loop, &api->tick);
    uv_timer_init(loop, &api->heartbeat);
    api->flush.data = api->awake.data = api->tick.data = api->heartbeat.data = api;
    api->references = 1;
    api->watchers = kw_api_watch_state_new();
    TAILQ_INIT(&api->sessions);
    open_features(api);
    *out = api;
    int err = open_port(api, options->settings->port, why, why_size);
    api->plain_listener_count = api->listener_count;
    return err ? err : open_port(api, options->settings->tls.port, why, why_size);
}

void kw_api_start(struct kw_api *api, struct kw_raft_node *raft_node, struct kw_observer *observer,
                  struct kw_failover *failover, struct kw_leases *leases, struct kw_migrator *migration) {
    KW_ASSERT(!api->raft_node && !api->stopped);
    api->raft_node = raft_node;
    api->observer = observer;
    api->failover = failover;
    api->leases = leases;
    api->migration = migration;
    uv_prepare_start(&api->flush, on_prepare);
    uv_timer_start(&api->tick, on_tick, TICK_MS, TICK_MS);
    uv_timer_start(&api->heartbeat, on_heartbeat, KW_HEARTBEAT_MS, KW_HEARTBEAT_MS);
    kw_api_watch_on_applied(api);
    kw_api_on_role_change(api);
}

/* ---- closing */

void kw_api_unref(struct kw_api *api) {
    KW_ASSERT(api->references > 0);
    if (--api->references > 0) return;
    KW_ASSERT(api->session_count == 0);
    void (*closed)(void *) = api->closed;
    void *ctx = api->closed_ctx;
    run_hooks(api, KW_API_ON_FREE);
    for (size_t i = 0; api->options.features[i]; i++) kw_free(api->feature_states[i]);
    kw_free(api->feature_states);
    kw_free(api->table.entries);
    kw_api_watch_state_free(api->watchers);
    kw_str_deinit(&api->scratch);
    kw_pool_free(api->pool);
    kw_free(api->argv);
    kw_free(api->read_buffer);
    kw_free(api);
    if (closed) closed(ctx);
}

static void on_handle_closed(uv_handle_t *handle) {
    kw_api_unref(handle->data);
}

void kw_api_close_handle(struct kw_api *api, uv_handle_t *handle) {
    KW_ASSERT(api->references > 0);
    api->references++;
    handle->data = api;
    uv_close(handle, on_handle_closed);
}

void kw_api_stop_accepting(struct kw_api *api) {
    if (api->listeners_closed) return;
    api->listeners_closed = true;
    for (unsigned i = 0; i < api->listener_count; i++) kw_api_close_handle(api, (uv_handle_t *)&api->listeners[i]);
}

void kw_api_stop_serving(struct kw_api *api) {
    api->stopped = true;
    api->raft_node = NULL;
    api->observer = NULL;
    api->failover = NULL;
    api->leases = NULL;
    api->migration = NULL;
    run_hooks(api, KW_API_ON_STOP);
    for (struct kw_api_session *session = TAILQ_FIRST(&api->sessions); session; session = TAILQ_NEXT(session, link)) {
        kw_stream_read(&session->stream, false);
    }
}

void kw_api_close(struct kw_api *api, void (*closed)(void *ctx), void *ctx) {
    api->closed = closed;
    api->closed_ctx = ctx;
    run_hooks(api, KW_API_ON_CLOSE);
    kw_api_stop_accepting(api);
    kw_api_stop_serving(api);
    kw_api_session_flush_all(api);
    while (!TAILQ_EMPTY(&api->sessions)) kw_api_session_close(TAILQ_FIRST(&api->sessions));
    kw_api_close_handle(api, (uv_handle_t *)&api->flush);
    kw_api_close_handle(api, (uv_handle_t *)&api->awake);
    kw_api_close_handle(api, (uv_handle_t *)&api->tick);
    kw_api_close_handle(api, (uv_handle_t *)&api->heartbeat);
    kw_api_unref(api);
}
