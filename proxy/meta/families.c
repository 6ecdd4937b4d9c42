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
#include "base/log.h"
#include "base/resp/reader.h"
#include "cluster/keyspace/family.h"
#include "cluster/keyspace/family_change.h"
#include "cluster/keyspace/namespace.h"
#include "proxy/meta/families_internal.h"

enum {
    REPEAT_MS = 250,
    OTHERS_MS = 100, /* another proxy may be about to store the same families */
    OTHERS_WAITS = 20,
    EXIT_TIMEOUT_MS = 1000,
    STATE_FIELDS = 5, /* of the reply to FAMILY STATE */
};

static void reconcile(struct kw_families_follow *follow);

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

static void repeat_in(struct kw_families_follow *follow, uint64_t ms) {
    if (!follow->closing) uv_timer_start(&follow->repeat, on_repeat, ms, 0);
}

static void on_state(void *ctx, int err, const char *reply, size_t len) {
    struct kw_families_follow *follow = ctx;
    follow->reading = false;
    if (follow->closing || follow->exiting) return;
    if (err || !kw_families_read_state(&follow->state, reply, len)) {
        repeat_in(follow, REPEAT_MS);
        return;
    }
    reconcile(follow);
    if (follow->state.change && !uv_is_active((uv_handle_t *)&follow->repeat)) repeat_in(follow, REPEAT_MS);
    if (follow->reread) kw_families_refresh(follow);
}

void kw_families_refresh(struct kw_families_follow *follow) {
    follow->reread = follow->reading;
    if (follow->reading) return;
    follow->reading =
        kw_meta_client_command(follow->client, on_state, follow, "KEYWAY FAMILY STATE %s", follow->id) == 0;
}

/* ---- Startup */

static void admit_clients(struct kw_families_follow *follow) {
    if (follow->open) return;
    follow->open = true;
    follow->hooks.on_ready(follow->hooks.ready_ctx);
}

void kw_families_unreachable(struct kw_families_follow *follow) {
    if (follow->entered && follow->state.phase != KW_FAMILIES_WATCHED)
        kw_log(KW_LOG_WARNING, "Lost the metadata service during a key family change. Commands on keys in database 0 "
                               "wait until it responds. Start the metadata nodes.");
    if (follow->open) return;
    kw_log(KW_LOG_WARNING, "Cannot get the key families from the metadata service. Using the 'family' lines of the "
                           "configuration until a metadata node responds.");
    admit_clients(follow);
}

static void on_removed(void *ctx KW_UNUSED, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    _exit(1);
}

static void on_exit_timer(uv_timer_t *timer KW_UNUSED) {
    _exit(1);
}

/* Deregisters this proxy, so that changes do not wait for it, and exits. */
static void exit_on_mismatch(struct kw_families_follow *follow, const char *reason) {
    kw_log(KW_LOG_WARNING,
           "Exiting: the configured key families differ from the cluster's (%s). Remove the 'family' lines to use the "
           "cluster's families, and change those with KEYWAY FAMILY SET and KEYWAY FAMILY DEL.",
           reason);
    follow->exiting = true;
    uv_timer_start(&follow->repeat, on_exit_timer, EXIT_TIMEOUT_MS, 0);
    kw_meta_client_command(follow->client, on_removed, NULL, "KEYWAY PROXY REMOVE %s", follow->id);
}

static void on_written(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    kw_families_refresh(ctx); /* this proxy or another one won the write */
}

/* Seeds a service that has no families with those of the first proxy. Returns true if this proxy has none either. */
static bool seed_if_first(struct kw_families_follow *follow) {
    if (!follow->active[0]) return true;
    if (follow->config_checked || !follow->state.others) {
        kw_meta_client_command(follow->client, on_written, follow, "KEYWAY PUT families %s %s EXPECT ABSENT",
                               KW_FAMILIES_ROW, follow->active);
    } else if (follow->waits++ < OTHERS_WAITS) {
        repeat_in(follow, OTHERS_MS);
    } else {
        exit_on_mismatch(follow, "the other proxies have none");
    }
    return false;
}

/* Checks the configured families against the cluster's, once. Returns false until they are known to match. */
static bool check_config(struct kw_families_follow *follow) {
    if (follow->config_checked)
        return follow->state.version || seed_if_first(follow); /* a new service has no families */
    if (!follow->state.version && !seed_if_first(follow)) return false;
    if (follow->state.version && follow->active[0] && strcmp(follow->active, follow->state.lines) != 0) {
        char reason[160];
        struct kw_str difference = {0};
        struct kw_families *cluster_families = kw_families_new(follow->state.lines, reason, sizeof(reason));
        if (cluster_families) kw_families_append_diff(kw_namespace_families(), cluster_families, &difference);
        exit_on_mismatch(follow, difference.data ? difference.data : "this proxy cannot read the cluster's families");
        kw_str_deinit(&difference);
        kw_families_free(cluster_families);
        return false;
    }
    follow->config_checked = true;
    return true;
}

/* ---- Following a change */

/* Vetoes the change by writing the reason into its record, where the coordinator reads it. */
static void veto(struct kw_families_follow *follow, const char *reason) {
    char text[512];
    snprintf(text, sizeof(text), "refused: %s", reason);
    kw_meta_client_command(follow->client, NULL, NULL, "KEYWAY PUT families %s %s EXPECT %llu", KW_FAMILIES_CHANGE,
                           text, (unsigned long long)follow->entered);
}

static void on_entered(void *ctx, const char *reason) {
    struct kw_families_follow *follow = ctx;
    follow->busy = false;
    follow->agreed = !reason;
    if (reason && follow->entered) veto(follow, reason);
    reconcile(follow);
}

static void on_changed(void *ctx, const char *reason KW_UNUSED) {
    struct kw_families_follow *follow = ctx;
    follow->busy = false;
    kw_family_change_applied(follow);
    reconcile(follow);
}

static void enter(struct kw_families_follow *follow, enum kw_family_phase phase, const char *lines, uint64_t version) {
    follow->busy = true;
    follow->entered = version;
    follow->agreed = false;
    follow->hooks.enter(follow->hooks.ctx, phase, lines, phase == KW_FAMILIES_CHANGED ? on_changed : on_entered,
                        follow);
}

static void reconcile(struct kw_families_follow *follow) {
    const struct kw_families_state *state = &follow->state;
    if (follow->busy || follow->closing || !check_config(follow)) return;
    if (strcmp(follow->active, state->lines) != 0) {
        kw_free(follow->active);
        follow->active = kw_strdup(state->lines);
        enter(follow, KW_FAMILIES_CHANGED, state->lines, 0);
        return;
    }
    bool change = state->phase != KW_FAMILIES_SETTLED;
    if (change && follow->entered != state->change) {
        enter(follow, state->phase, state->next, state->change);
    } else if (change && follow->agreed) {
        kw_meta_client_command(follow->client, NULL, NULL, "KEYWAY PROXY AGREES %s %llu", follow->id,
                               (unsigned long long)follow->entered);
    } else if (!change && follow->entered) {
        enter(follow, KW_FAMILIES_SETTLED, "", 0);
    }
    follow->loaded = true;
    admit_clients(follow);
}

bool kw_families_are_loaded(const struct kw_families_follow *follow) {
    return follow->loaded;
}

/* ---- Lifecycle */

struct kw_families_follow *kw_families_follow_new(uv_loop_t *loop, struct kw_meta_client *client, const char *id,
                                                  const struct kw_family_hooks *hooks) {
    struct kw_families_follow *follow = kw_calloc(1, sizeof(*follow));
    follow->client = client;
    follow->id = id;
    follow->hooks = *hooks;
    follow->active = kw_strdup(kw_families_text(kw_namespace_families()));
    uv_timer_init(loop, &follow->repeat);
    uv_timer_init(loop, &follow->change.timer);
    follow->repeat.data = follow->change.timer.data = follow;
    return follow;
}

static void on_closed(uv_handle_t *handle) {
    struct kw_families_follow *follow = handle->data;
    if (--follow->handles) return;
    kw_families_state_deinit(&follow->state);
    kw_free(follow->active);
    kw_free(follow->change.next);
    kw_free(follow);
}

void kw_families_follow_stop(struct kw_families_follow *follow) {
    follow->closing = true;
    uv_timer_stop(&follow->repeat);
    uv_timer_stop(&follow->change.timer);
}

void kw_families_follow_close(struct kw_families_follow *follow) {
    follow->handles = 2;
    uv_close((uv_handle_t *)&follow->repeat, on_closed);
    uv_close((uv_handle_t *)&follow->change.timer, on_closed);
}
