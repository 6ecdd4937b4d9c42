/*
 * Reconciles this proxy's key families with the metadata service. Each push triggers a read of the state. One phase is
 * entered at a time, and the latest state then determines the next. During a change, the proxy polls and repeats its
 * acknowledgment, because a new leader does not know which proxies have agreed.
 */
#include "proxy/meta/families.h"

#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/resp/reader.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "cluster/topology/topology.h"
#include "proxy/meta/families_internal.h"

enum {
    REPEAT_MS = 250,
    OTHERS_MS = 100, /* another proxy may be about to store the same families */
    OTHERS_WAITS = 20,
    EXIT_TIMEOUT_MS = 1000,
    STATE_FIELDS = 5, /* of the reply to FAMILY STATE */
};

static void reconcile(struct kw_family_sync *sync);

/* ---- Reading the state */

void kw_families_state_deinit(struct kw_families_state *state) {
    kw_free(state->lines);
    kw_free(state->next);
    *state = (struct kw_families_state){0};
}

static enum kw_family_phase phase_of(struct kw_arg name) {
    if (kw_arg_equals(name, KW_FAMILIES_WATCHING)) return KW_FAMILIES_WATCHED;
    if (kw_arg_equals(name, KW_FAMILIES_HOLDING)) return KW_FAMILIES_HELD;
    return kw_arg_equals(name, KW_FAMILIES_FORCING) ? KW_FAMILIES_FORCED : KW_FAMILIES_SETTLED;
}

bool kw_families_read_state(struct kw_families_state *state, const char *text, size_t len) {
    struct kw_resp_reader reader = kw_resp_reader_over(text, len);
    size_t fields = kw_resp_take_array(&reader);
    long long version = kw_resp_take_integer(&reader);
    struct kw_arg lines = kw_resp_take_string(&reader);
    long long change_version = kw_resp_take_integer(&reader);
    struct kw_arg change = kw_resp_take_string(&reader);
    long long others = kw_resp_take_integer(&reader);
    if (reader.failed || fields != STATE_FIELDS) return false;

    kw_families_state_deinit(state);
    state->version = (uint64_t)version;
    state->lines = kw_strndup(lines.data, lines.len);
    state->change = (uint64_t)change_version;
    state->phase = phase_of(kw_arg_cut(&change, '\n')); /* the new families follow on the next lines */
    state->next = kw_strndup(change.data, change.len);
    state->others = others > 0;
    return true;
}

static void on_repeat(uv_timer_t *timer) {
    kw_families_refresh(timer->data);
}

static void repeat_in(struct kw_family_sync *sync, uint64_t ms) {
    if (!sync->closing) uv_timer_start(&sync->repeat, on_repeat, ms, 0);
}

static void on_state(void *ctx, int err, const char *reply, size_t len) {
    struct kw_family_sync *sync = ctx;
    sync->reading = false;
    if (sync->closing || sync->exiting) return;
    if (err || !kw_families_read_state(&sync->state, reply, len)) {
        repeat_in(sync, REPEAT_MS);
        return;
    }
    if (sync->entered || sync->state.change) sync->lease.changed_ms = kw_clock_ms();
    reconcile(sync);
    if (sync->state.change && !uv_is_active((uv_handle_t *)&sync->repeat)) repeat_in(sync, REPEAT_MS);
    if (sync->reread) kw_families_refresh(sync);
}

void kw_families_refresh(struct kw_family_sync *sync) {
    sync->reread = sync->reading;
    if (sync->reading) return;
    sync->reading = kw_meta_client_command(sync->client, on_state, sync, "KEYWAY FAMILY STATE %s", sync->id) == 0;
}

/* ---- Startup */

static void admit_clients(struct kw_family_sync *sync) {
    if (sync->open) return;
    sync->open = true;
    sync->hooks.on_ready(sync->hooks.ready_ctx);
}

void kw_families_unreachable(struct kw_family_sync *sync) {
    if (sync->entered && sync->state.phase != KW_FAMILIES_WATCHED)
        kw_log(KW_LOG_WARNING, "Lost the metadata service during a key family change. Commands on keys in database 0 "
                               "wait until it responds. Start the metadata nodes.");
    if (sync->open) return;
    kw_log(KW_LOG_WARNING, "Cannot get the key families from the metadata service. Using the 'family' lines of the "
                           "configuration until a metadata node responds.");
    admit_clients(sync);
}

static void on_removed(void *ctx KW_UNUSED, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    _exit(1);
}

static void on_exit_timer(uv_timer_t *timer KW_UNUSED) {
    _exit(1);
}

/* Deregisters this proxy, so that changes do not wait for it, and exits. */
static void exit_on_mismatch(struct kw_family_sync *sync, const char *reason) {
    kw_log(KW_LOG_WARNING,
           "Exiting: the configured key families differ from the cluster's (%s). Remove the 'family' lines to use the "
           "cluster's families, and change those with KEYWAY FAMILY SET and KEYWAY FAMILY DEL.",
           reason);
    sync->exiting = true;
    uv_timer_start(&sync->repeat, on_exit_timer, EXIT_TIMEOUT_MS, 0);
    kw_meta_client_command(sync->client, on_removed, NULL, "KEYWAY PROXY REMOVE %s", sync->id);
}

static void on_written(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    kw_families_refresh(ctx); /* this proxy or another one won the write */
}

/* Seeds a service that has no families with those of the first proxy. Returns true if this proxy has none either. */
static bool seed_if_first(struct kw_family_sync *sync) {
    if (!sync->active[0]) return true;
    if (sync->config_checked || !sync->state.others) {
        kw_meta_client_command(sync->client, on_written, sync, "KEYWAY PUT families %s %s EXPECT ABSENT",
                               KW_FAMILIES_ROW, sync->active);
    } else if (sync->waits++ < OTHERS_WAITS) {
        repeat_in(sync, OTHERS_MS);
    } else {
        exit_on_mismatch(sync, "the other proxies have none");
    }
    return false;
}

/* Checks the configured families against the cluster's, once. Returns false until they are known to match. */
static bool check_config(struct kw_family_sync *sync) {
    if (sync->config_checked) return sync->state.version || seed_if_first(sync); /* a new service has no families */
    if (!sync->state.version && !seed_if_first(sync)) return false;
    if (sync->state.version && sync->active[0] && strcmp(sync->active, sync->state.lines) != 0) {
        char reason[160];
        struct kw_str difference = {0};
        struct kw_families *cluster_families = kw_families_new(sync->state.lines, reason, sizeof(reason));
        if (cluster_families) kw_families_append_diff(kw_namespace_families(), cluster_families, &difference);
        exit_on_mismatch(sync, difference.data ? difference.data : "this proxy cannot read the cluster's families");
        kw_str_deinit(&difference);
        kw_families_free(cluster_families);
        return false;
    }
    sync->config_checked = true;
    return true;
}

/* ---- Following a change */

/* Vetoes the change by writing the reason into its record, where the coordinator reads it. */
static void veto(struct kw_family_sync *sync, const char *reason) {
    char text[512];
    snprintf(text, sizeof(text), "refused: %s", reason);
    kw_meta_client_command(sync->client, NULL, NULL, "KEYWAY PUT families %s %s EXPECT %llu", KW_FAMILIES_CHANGE, text,
                           (unsigned long long)sync->entered);
}

static void on_entered(void *ctx, const char *reason) {
    struct kw_family_sync *sync = ctx;
    sync->busy = false;
    sync->agreed = !reason;
    if (reason && sync->entered) veto(sync, reason);
    /* A change that repeats the active families has no phase KW_FAMILIES_CHANGED to end it. */
    if (sync->change.next && strcmp(sync->active, sync->change.next) == 0) kw_family_change_applied(sync);
    reconcile(sync);
}

static void on_changed(void *ctx, const char *reason KW_UNUSED) {
    struct kw_family_sync *sync = ctx;
    sync->busy = false;
    kw_family_change_applied(sync);
    reconcile(sync);
}

static void enter(struct kw_family_sync *sync, enum kw_family_phase phase, const char *lines, uint64_t version) {
    sync->busy = true;
    sync->entered = version;
    sync->agreed = false;
    sync->hooks.enter(sync->hooks.ctx, phase, lines, phase == KW_FAMILIES_CHANGED ? on_changed : on_entered, sync);
}

static void reconcile(struct kw_family_sync *sync) {
    const struct kw_families_state *state = &sync->state;
    if (sync->busy || sync->closing || !check_config(sync)) return;
    if (strcmp(sync->active, state->lines) != 0) {
        kw_free(sync->active);
        sync->active = kw_strdup(state->lines);
        enter(sync, KW_FAMILIES_CHANGED, state->lines, 0);
        return;
    }
    bool change = state->phase != KW_FAMILIES_SETTLED;
    if (change && sync->entered != state->change) {
        enter(sync, state->phase, state->next, state->change);
    } else if (change && sync->agreed) {
        kw_meta_client_command(sync->client, NULL, NULL, "KEYWAY PROXY AGREES %s %llu", sync->id,
                               (unsigned long long)sync->entered);
    } else if (!change && sync->entered) {
        enter(sync, KW_FAMILIES_SETTLED, "", 0);
    }
    sync->loaded = true;
    admit_clients(sync);
}

bool kw_families_are_loaded(const struct kw_family_sync *sync) {
    return sync->loaded;
}

/* ---- Lifecycle */

struct kw_family_sync *kw_family_sync_new(uv_loop_t *loop, struct kw_meta_client *client, struct kw_server *server,
                                          const char *id, const struct kw_family_hooks *hooks) {
    struct kw_family_sync *sync = kw_calloc(1, sizeof(*sync));
    sync->client = client;
    sync->server = server;
    sync->id = id;
    sync->hooks = *hooks;
    sync->active = kw_strdup(kw_families_text(kw_namespace_families()));
    uv_timer_init(loop, &sync->repeat);
    uv_timer_init(loop, &sync->change.timer);
    sync->repeat.data = sync->change.timer.data = sync;
    kw_family_lease_start(sync, loop);
    return sync;
}

void kw_families_set_topology(struct kw_family_sync *sync, struct kw_topology *topology) {
    kw_topology_unref(sync->topology);
    sync->topology = kw_topology_ref(topology);
}

static void on_closed(uv_handle_t *handle) {
    struct kw_family_sync *sync = handle->data;
    if (--sync->handles) return;
    kw_families_state_deinit(&sync->state);
    kw_free(sync->active);
    kw_free(sync->change.next);
    kw_topology_unref(sync->topology);
    kw_free(sync);
}

void kw_family_sync_stop(struct kw_family_sync *sync) {
    sync->closing = true;
    uv_timer_stop(&sync->repeat);
    uv_timer_stop(&sync->change.timer);
    kw_epoch_cancel(sync->change.round);
    sync->change.round = NULL;
    kw_family_lease_stop(sync);
}

void kw_family_sync_close(struct kw_family_sync *sync) {
    sync->handles = 3;
    uv_close((uv_handle_t *)&sync->lease.timer, on_closed);
    uv_close((uv_handle_t *)&sync->repeat, on_closed);
    uv_close((uv_handle_t *)&sync->change.timer, on_closed);
}
