/* Reads the key families and a restore's record after each push, and reports their versions to the leader every second.
 */
#include "proxy/meta/family_sync.h"

#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/resp/resp.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "meta/client/meta_client.h"
#include "proxy/core/server.h"
#include "proxy/meta/restore_gate.h"

enum {
    TICK_MS = 100,
    ALIVE_MS = 1000,
    CONFIRMED_MS = 3000,
    OTHERS_WAITS = 20, /* ticks; another proxy may be about to store the same families */
    EXIT_TIMEOUT_MS = 1000,
};

struct kw_family_sync {
    struct kw_meta_client *client; /* borrowed, like the next one */
    struct kw_server *server;
    struct kw_family_hooks hooks;
    uv_timer_t timer;
    uint64_t version, applying; /* of the families that all workers use, and that they are switching to */
    uint64_t reported_ms, reported_restore;
    unsigned waits, references;
    bool is_busy;   /* it is reading or applying the families */
    bool must_read; /* they may have changed since the last read was sent */
    bool is_reporting, is_config_checked, is_loaded, is_open, is_stopped;
};

bool kw_family_sync_is_confirmed(const struct kw_server *server) {
    return kw_clock_ms() < atomic_load(&server->families_confirmed_until_ms);
}

static void confirm(const struct kw_family_sync *sync) {
    atomic_store(&sync->server->families_confirmed_until_ms, kw_clock_ms() + CONFIRMED_MS);
}

static void on_reported(void *ctx, int err, const char *reply, size_t len KW_UNUSED) {
    struct kw_family_sync *sync = ctx;
    sync->is_reporting = false;
    if (!err && reply[0] == '+') confirm(sync);
}

static void report(struct kw_family_sync *sync) {
    sync->reported_ms = kw_clock_ms();
    sync->reported_restore = kw_restore_gate_closed_version(sync->server->restore_gate);
    sync->is_reporting = kw_meta_client_command(sync->client, on_reported, sync, "KEYWAY PROXY ALIVE %s %llu %llu",
                                                sync->server->info.run_id, (unsigned long long)sync->version,
                                                (unsigned long long)sync->reported_restore) == 0;
}

/* ---- Startup */

static void admit_clients(struct kw_family_sync *sync) {
    if (sync->is_open) return;
    sync->is_open = true;
    sync->hooks.on_ready(sync->hooks.ctx);
}

void kw_family_sync_on_unreachable(struct kw_family_sync *sync) {
    if (sync->is_open) return;
    kw_log(KW_LOG_WARNING, "Cannot get the key families from the metadata service. Using those of the Redis nodes, or "
                           "the 'family' lines of the configuration, until a metadata node responds.");
    admit_clients(sync);
}

static void on_removed(void *ctx KW_UNUSED, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    _exit(1);
}

static void on_exit_timer(uv_timer_t *timer KW_UNUSED) {
    _exit(1);
}

/* Deregisters this proxy, so that failovers do not wait for it, and exits. */
static void exit_on_mismatch(struct kw_family_sync *sync, const char *reason) {
    kw_log(KW_LOG_WARNING,
           "Exiting: the configured key families differ from the cluster's (%s). Remove the 'family' lines to use the "
           "cluster's families, and change those with KEYWAY FAMILY SET and KEYWAY FAMILY DEL.",
           reason);
    sync->is_stopped = true;
    uv_timer_start(&sync->timer, on_exit_timer, EXIT_TIMEOUT_MS, 0);
    kw_meta_client_command(sync->client, on_removed, NULL, "KEYWAY PROXY REMOVE %s", sync->server->info.run_id);
}

static void on_seeded(void *ctx KW_UNUSED, int err, const char *reply, size_t len) {
    static struct kw_log_limit limit;
    if (err || !kw_resp_is_error(reply, len, "ERR")) return;
    kw_log_limited(&limit, KW_LOG_WARNING, "The metadata service rejects the configured key families: %.*s",
                   (int)len - 3, reply + 1);
}

/* Seeds a service that has no families with those of the first proxy. The next tick reads the outcome. */
static void seed(struct kw_family_sync *sync, bool has_others) {
    sync->must_read = true;
    if (sync->is_config_checked || !has_others) {
        kw_meta_client_command(sync->client, on_seeded, NULL, "KEYWAY PUT families %s %s EXPECT ABSENT",
                               KW_FAMILIES_ROW, kw_families_text(kw_namespace_families()));
    } else if (sync->waits++ == OTHERS_WAITS) {
        exit_on_mismatch(sync, "the other proxies have none");
    }
}

/* A proxy that is already serving has taken its families from the nodes, or could not check them. */
static bool matches_config(struct kw_family_sync *sync, struct kw_arg lines) {
    if (sync->is_config_checked || !sync->server->has_configured_families) return true;
    char reason[160], *text = kw_strndup(lines.data, lines.len);
    struct kw_str difference = {0};
    struct kw_families *stored = kw_families_new(text, reason, sizeof(reason));
    if (stored) kw_family_change_append_diff(kw_namespace_families(), stored, &difference);
    if (difference.len) exit_on_mismatch(sync, difference.data);
    kw_str_deinit(&difference);
    kw_families_free(stored);
    kw_free(text);
    return !sync->is_stopped;
}

/* ---- Following the service */

static void release(struct kw_family_sync *sync) {
    KW_ASSERT(sync->references > 0);
    if (--sync->references == 0) kw_free(sync);
}

/* The report lets the nodes announce events under the new names, so it waits for the subscriptions to those. */
static void on_applied(void *ctx, bool has_resubscribed) {
    struct kw_family_sync *sync = ctx;
    bool has_changed = has_resubscribed && sync->version != sync->applying;
    sync->is_busy = false;
    sync->is_loaded = true;
    sync->must_read |= !has_resubscribed;
    if (has_changed) sync->version = sync->applying;
    if (!sync->is_stopped) {
        if (has_changed) report(sync);
        admit_clients(sync);
        if (sync->must_read) kw_family_sync_refresh(sync);
    }
    release(sync);
}

static void on_state(void *ctx, int err, const char *reply, size_t len) {
    struct kw_family_sync *sync = ctx;
    struct kw_resp_reader reader = kw_resp_reader_over(err ? "" : reply, err ? 0 : len);
    (void)kw_resp_take_array(&reader);
    struct kw_stored_families stored = {.version = (uint64_t)kw_resp_take_integer(&reader)};
    stored.lines = kw_resp_take_string(&reader);
    stored.is_on_nodes = kw_resp_take_integer(&reader);
    bool has_others = kw_resp_take_integer(&reader) > 0;
    uint64_t restore = (uint64_t)kw_resp_take_integer(&reader);
    sync->is_busy = false;
    sync->must_read |= reader.failed;
    if (sync->is_stopped || reader.failed) return;
    kw_restore_gate_set_record(sync->server->restore_gate, restore);
    if (!stored.version && !kw_families_are_empty(kw_namespace_families())) {
        seed(sync, has_others && sync->server->has_configured_families);
    } else if (matches_config(sync, stored.lines)) {
        confirm(sync);
        sync->is_config_checked = sync->is_busy = true;
        sync->applying = stored.version;
        sync->references++;
        sync->hooks.apply(sync->server, &stored, on_applied, sync);
    }
}

void kw_family_sync_refresh(struct kw_family_sync *sync) {
    sync->must_read = true;
    if (sync->is_busy || sync->is_stopped) return;
    sync->is_busy =
        kw_meta_client_command(sync->client, on_state, sync, "KEYWAY FAMILY STATE %s", sync->server->info.run_id) == 0;
    sync->must_read = !sync->is_busy;
}

static void on_tick(uv_timer_t *timer) {
    struct kw_family_sync *sync = timer->data;
    if (sync->must_read || kw_restore_gate_lacks_record(sync->server->restore_gate)) kw_family_sync_refresh(sync);
    bool has_news = sync->reported_restore != kw_restore_gate_closed_version(sync->server->restore_gate);
    if (!sync->is_reporting && (has_news || kw_clock_ms() - sync->reported_ms >= ALIVE_MS)) report(sync);
}

bool kw_family_sync_is_loaded(const struct kw_family_sync *sync) {
    return sync->is_loaded;
}

/* ---- Lifecycle */

struct kw_family_sync *kw_family_sync_new(uv_loop_t *loop, struct kw_meta_client *client, struct kw_server *server,
                                          const struct kw_family_hooks *hooks) {
    struct kw_family_sync *sync = kw_malloc(sizeof(*sync));
    *sync = (struct kw_family_sync){.client = client, .server = server, .hooks = *hooks, .references = 1};
    uv_timer_init(loop, &sync->timer);
    sync->timer.data = sync;
    uv_timer_start(&sync->timer, on_tick, TICK_MS, TICK_MS);
    return sync;
}

void kw_family_sync_stop(struct kw_family_sync *sync) {
    sync->is_stopped = true;
    uv_timer_stop(&sync->timer);
}

static void on_closed(uv_handle_t *handle) {
    release(handle->data);
}

void kw_family_sync_close(struct kw_family_sync *sync) {
    uv_close((uv_handle_t *)&sync->timer, on_closed);
}
