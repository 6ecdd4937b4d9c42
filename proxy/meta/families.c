/*
 * See families.h. Each push has the state asked for, and what it says is compared with what is so here. One phase is
 * entered at a time; when that is done, the newest state decides what is next. While a change is under way this is
 * repeated, because a new leader of the service does not know who has agreed.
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
    OTHERS_MS = 100, /* another proxy with the same configuration may be about to write it down */
    OTHERS_WAITS = 20,
    LEAVE_MS = 1000,
    STATE_FIELDS = 5, /* of the reply to FAMILY STATE */
};

static void act(struct kw_families_follow *follow);

/* ---- Asking. */

void kw_families_state_deinit(struct kw_families_state *state) {
    kw_free(state->lines);
    kw_free(state->next);
    *state = (struct kw_families_state){0};
}

static enum kw_family_phase phase_of(struct kw_arg word) {
    if (kw_arg_equals(word, KW_FAMILIES_WATCHING)) return KW_FAMILIES_WATCHED;
    if (kw_arg_equals(word, KW_FAMILIES_HOLDING)) return KW_FAMILIES_HELD;
    return kw_arg_equals(word, KW_FAMILIES_FORCING) ? KW_FAMILIES_FORCED : KW_FAMILIES_SETTLED;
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
    kw_families_told(timer->data);
}

static void repeat_in(struct kw_families_follow *follow, uint64_t ms) {
    if (!follow->closing) uv_timer_start(&follow->repeat, on_repeat, ms, 0);
}

static void on_state(void *ctx, int err, const char *reply, size_t len) {
    struct kw_families_follow *follow = ctx;
    follow->asked = false;
    if (follow->closing || follow->leaving) return;
    if (err || !kw_families_read_state(&follow->told, reply, len)) {
        repeat_in(follow, REPEAT_MS);
        return;
    }
    act(follow);
    if (follow->told.change && !uv_is_active((uv_handle_t *)&follow->repeat)) repeat_in(follow, REPEAT_MS);
    if (follow->ask_again) kw_families_told(follow);
}

void kw_families_told(struct kw_families_follow *follow) {
    follow->ask_again = follow->asked;
    if (follow->asked) return;
    follow->asked = kw_meta_client_command(follow->client, on_state, follow, "KEYWAY FAMILY STATE %s", follow->id) == 0;
}

/* ---- The start. */

static void open_once(struct kw_families_follow *follow) {
    if (follow->open) return;
    follow->open = true;
    follow->hooks.known(follow->hooks.known_ctx);
}

void kw_families_unreachable(struct kw_families_follow *follow) {
    if (follow->entered && follow->told.phase != KW_FAMILIES_WATCHED)
        kw_log(KW_LOG_WARNING, "Lost the metadata service during a key family change. Commands on keys in database 0 "
                               "wait until it responds. Start the metadata nodes.");
    if (follow->open) return;
    kw_log(KW_LOG_WARNING, "Cannot get the key families from the metadata service. Using the 'family' lines of the "
                           "configuration until a metadata node responds.");
    open_once(follow);
}

static void on_removed(void *ctx KW_UNUSED, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    _exit(1);
}

static void on_leave(uv_timer_t *timer KW_UNUSED) {
    _exit(1);
}

/* Ends the process, and says so to the service: otherwise changes would wait for this proxy. */
static void leave(struct kw_families_follow *follow, const char *why) {
    kw_log(KW_LOG_WARNING,
           "Exiting: the configured key families differ from the cluster's (%s). Remove the 'family' lines to use the "
           "cluster's families, and change those with KEYWAY FAMILY SET and KEYWAY FAMILY DEL.",
           why);
    follow->leaving = true;
    uv_timer_start(&follow->repeat, on_leave, LEAVE_MS, 0);
    kw_meta_client_command(follow->client, on_removed, NULL, "KEYWAY PROXY REMOVE %s", follow->id);
}

static void on_written(void *ctx, int err KW_UNUSED, const char *reply KW_UNUSED, size_t len KW_UNUSED) {
    kw_families_told(ctx); /* whether this proxy was the first one, or another */
}

/* Nobody has said anything yet. The families of the first proxy become those of the whole. True: it has none. */
static bool is_first(struct kw_families_follow *follow) {
    if (!follow->in_force[0]) return true;
    if (follow->judged || !follow->told.others) {
        kw_meta_client_command(follow->client, on_written, follow, "KEYWAY PUT families %s %s EXPECT ABSENT",
                               KW_FAMILIES_ROW, follow->in_force);
    } else if (follow->waits++ < OTHERS_WAITS) {
        repeat_in(follow, OTHERS_MS);
    } else {
        leave(follow, "the other proxies have none");
    }
    return false;
}

/* Compares the configuration, once. False: not yet. */
static bool judge(struct kw_families_follow *follow) {
    if (follow->judged) return follow->told.version || is_first(follow); /* a new service knows of none */
    if (!follow->told.version && !is_first(follow)) return false;
    if (follow->told.version && follow->in_force[0] && strcmp(follow->in_force, follow->told.lines) != 0) {
        char why[160];
        struct kw_str difference = {0};
        struct kw_families *whole = kw_families_new(follow->told.lines, why, sizeof(why));
        if (whole) kw_families_put_difference(kw_space_families(), whole, &difference);
        leave(follow, difference.data ? difference.data : "this proxy cannot read the cluster's families");
        kw_str_deinit(&difference);
        kw_families_free(whole);
        return false;
    }
    follow->judged = true;
    return true;
}

/* ---- Going along. */

/* Has the change refused: whoever makes it reads why. */
static void refuse(struct kw_families_follow *follow, const char *why) {
    char text[512];
    snprintf(text, sizeof(text), "refused: %s", why);
    kw_meta_client_command(follow->client, NULL, NULL, "KEYWAY PUT families %s %s EXPECT %llu", KW_FAMILIES_CHANGE,
                           text, (unsigned long long)follow->entered);
}

static void on_entered(void *ctx, const char *why) {
    struct kw_families_follow *follow = ctx;
    follow->busy = false;
    follow->agreed = !why;
    if (why && follow->entered) refuse(follow, why);
    act(follow);
}

static void on_changed(void *ctx, const char *why KW_UNUSED) {
    struct kw_families_follow *follow = ctx;
    follow->busy = false;
    kw_family_change_applied(follow);
    act(follow);
}

static void enter(struct kw_families_follow *follow, enum kw_family_phase phase, const char *lines, uint64_t version) {
    follow->busy = true;
    follow->entered = version;
    follow->agreed = false;
    follow->hooks.enter(follow->hooks.ctx, phase, lines, phase == KW_FAMILIES_CHANGED ? on_changed : on_entered,
                        follow);
}

static void act(struct kw_families_follow *follow) {
    const struct kw_families_state *told = &follow->told;
    if (follow->busy || follow->closing || !judge(follow)) return;
    if (strcmp(follow->in_force, told->lines) != 0) {
        kw_free(follow->in_force);
        follow->in_force = kw_strdup(told->lines);
        enter(follow, KW_FAMILIES_CHANGED, told->lines, 0);
        return;
    }
    bool change = told->phase != KW_FAMILIES_SETTLED;
    if (change && follow->entered != told->change) {
        enter(follow, told->phase, told->next, told->change);
    } else if (change && follow->agreed) {
        kw_meta_client_command(follow->client, NULL, NULL, "KEYWAY PROXY AGREES %s %llu", follow->id,
                               (unsigned long long)follow->entered);
    } else if (!change && follow->entered) {
        enter(follow, KW_FAMILIES_SETTLED, "", 0);
    }
    follow->loaded = true;
    open_once(follow);
}

bool kw_families_are_loaded(const struct kw_families_follow *follow) {
    return follow->loaded;
}

/* ---- Start and end. */

struct kw_families_follow *kw_families_follow_new(uv_loop_t *loop, struct kw_meta_client *client, const char *id,
                                                  const struct kw_family_hooks *hooks) {
    struct kw_families_follow *follow = kw_calloc(1, sizeof(*follow));
    follow->client = client;
    follow->id = id;
    follow->hooks = *hooks;
    follow->in_force = kw_strdup(kw_families_text(kw_space_families()));
    uv_timer_init(loop, &follow->repeat);
    uv_timer_init(loop, &follow->change.timer);
    follow->repeat.data = follow->change.timer.data = follow;
    return follow;
}

static void on_closed(uv_handle_t *handle) {
    struct kw_families_follow *follow = handle->data;
    if (--follow->handles) return;
    kw_families_state_deinit(&follow->told);
    kw_free(follow->in_force);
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
