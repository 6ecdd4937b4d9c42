/*
 * See prober.h. `heard_ms` is when a node answered last; one timer for all nodes sends the PINGs and judges the
 * silence. When this process itself was stopped for a while, that time is nobody's silence and is taken off.
 */
#include "cluster/topology/prober.h"

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/net/dial.h"
#include "base/table.h"

enum {
    TICK_MS = 50,
    PING_MS = 100,
    INFO_MS = 1000,
    SAVE_POINTS_MS = 5000,
    ACCESS_MS = 2000,
    REJECTED_MS = 5000, /* how long a rejection proves that a node is alive; longer than the reconnect backoff */
    LATE_MS = 150,      /* an answer that takes longer has new connections tried */
    KNOCK_MS = 50,      /* what a new connection may take */
    KNOCK_PAUSE_MS =
        1000, /* between tries at a node that is known to be down. A frozen one keeps each in its backlog */
    OVERSLEPT_MS = 3 * TICK_MS,
    /* For so long a new process in place of a dead one counts as the dead one. It serves after two seconds. */
    RESTARTED_MS = 1500,
    REPLY_MAX = 256 * 1024,
    BEGIN_MOST = 64, /* so many new nodes are connected to at once; the others follow tick by tick */
};

struct place {
    struct kw_table_node node; /* by its id */
    struct kw_probe probe;
    struct kw_prober *owner;
    struct kw_control_link *link; /* own; NULL: it has not begun to connect */
    struct kw_dial *knock;        /* a new connection that is being tried; NULL: none */
    struct kw_dial_memory memory;
    uint64_t born_ms, heard_ms; /* heard_ms 0: never */
    uint64_t asked_ms;          /* of the PING or INFO under way; 0: none */
    uint64_t pinged_ms, informed_ms, saves_asked_ms;
    uint64_t knocked_ms;
    uint64_t restarted_ms;
    uint64_t access_checked_ms;
    bool checking_access;
    bool rejected; /* the node turned down the last connection attempt, so it is alive */
    bool refused;
    bool wanted;
};

/* An INFO under way. */
struct inquiry {
    struct place *place;
    uint64_t sent_ms;
    bool wanted;
};

struct kw_prober {
    uv_loop_t *loop;
    struct kw_prober_options options;
    uv_timer_t timer;
    struct kw_table places;
    uint64_t ticked_ms;
    unsigned unbegun; /* places without a link */
    unsigned open;    /* links and the timer */
    void (*closed)(void *ctx);
    void *closed_ctx;
};

static struct place *next_place(const struct kw_prober *prober, const struct place *place) {
    struct kw_table_node *node = kw_table_next(&prober->places, place ? &place->node : NULL);
    return node ? KW_CONTAINER_OF(node, struct place, node) : NULL;
}

static void closed_one(struct kw_prober *prober) {
    if (--prober->open > 0) return;
    kw_table_deinit(&prober->places);
    void (*closed)(void *) = prober->closed;
    void *ctx = prober->closed_ctx;
    kw_free(prober);
    if (closed) closed(ctx);
}

/* ---- judging */

static enum kw_health health_of(const struct place *place, uint64_t now) {
    uint64_t down_after = (uint64_t)*place->owner->options.down_after_ms;
    if (place->refused) return KW_HEALTH_GONE;
    if (place->restarted_ms && now - place->restarted_ms < RESTARTED_MS) return KW_HEALTH_GONE;
    if (place->rejected && now - place->heard_ms < REJECTED_MS) return KW_HEALTH_UP;
    if (!place->heard_ms) return now - place->born_ms >= down_after ? KW_HEALTH_SILENT : KW_HEALTH_UNKNOWN;
    return now - place->heard_ms >= down_after ? KW_HEALTH_SILENT : KW_HEALTH_UP;
}

static void judge(struct place *place) {
    enum kw_health health = health_of(place, kw_clock_ms());
    if (health == place->probe.health) return;
    place->probe.health = health;
    place->owner->options.on_news(place->owner->options.ctx, &place->probe);
}

static void heard(struct place *place) {
    place->heard_ms = kw_clock_ms();
    place->asked_ms = 0;
    place->refused = false;
    place->probe.never_replied = false;
}

/* ---- new connections */

static void on_knocked(void *ctx, int fd, int err) {
    struct place *place = ctx;
    place->knock = NULL;
    if (fd >= 0) close(fd);
    place->refused = err == UV_ECONNREFUSED;
    if (place->refused) place->probe.info_ms = 0;
    judge(place);
}

static void knock(struct place *place) {
    if (place->knock) return;
    struct kw_dial_options options = {
        .host = place->probe.host, .port = place->probe.port, .address_timeout_ms = KNOCK_MS, .memory = &place->memory};
    place->knocked_ms = kw_clock_ms();
    place->knock = kw_dial_start(place->owner->loop, &options, on_knocked, place);
}

/* ---- asking */

static void on_pong(void *ctx, const redisReply *reply) {
    struct place *place = ctx;
    if (!reply) return;
    heard(place);
    judge(place);
}

/* Another process at the same address has lost what the old one had not saved. */
static void compare_run(struct place *place, const struct kw_node_info *info) {
    const char *before = place->probe.info.run_id;
    if (before[0] && strcmp(before, info->run_id) != 0) place->restarted_ms = kw_clock_ms();
    if (kw_node_info_is_replica(info)) place->restarted_ms = 0;
}

static void take_info(struct place *place, const struct kw_node_info *info, uint64_t sent_ms) {
    struct kw_probe *probe = &place->probe;
    bool unlinked = kw_node_info_is_replica(info) && strcmp(info->link, "up") != 0;
    compare_run(place, info);
    if (!unlinked) {
        probe->unlinked_ms = 0;
    } else if (!probe->unlinked_ms) {
        probe->unlinked_ms = sent_ms;
    }
    probe->offset_before = probe->info.offset;
    probe->info = *info;
    probe->info_ms = sent_ms;
    probe->told_ms = kw_clock_ms();
}

static void on_info(void *ctx, const redisReply *reply) {
    struct inquiry *inquiry = ctx;
    struct place *place = inquiry->place;
    struct kw_node_info info;
    if (inquiry->wanted) place->probe.asked_ms = 0;
    if (reply) heard(place);
    bool good = reply && reply->type == REDIS_REPLY_STRING && kw_node_info_parse(&info, reply->str, reply->len);
    if (good) take_info(place, &info, inquiry->sent_ms);
    if (reply) judge(place);
    if (good && inquiry->wanted) place->owner->options.on_news(place->owner->options.ctx, &place->probe);
    kw_free(inquiry);
}

static void ask_info(struct place *place, bool wanted) {
    const char *argv[] = {"INFO"};
    struct inquiry *inquiry = kw_calloc(1, sizeof(*inquiry));
    *inquiry = (struct inquiry){place, kw_clock_ms(), wanted};
    if (kw_control_link_command(place->link, on_info, inquiry, 1, argv, NULL)) {
        kw_free(inquiry);
        return;
    }
    place->informed_ms = inquiry->sent_ms;
    if (wanted) place->probe.asked_ms = inquiry->sent_ms;
    if (!place->asked_ms) place->asked_ms = inquiry->sent_ms;
}

/* INFO does not tell whether there are any. */
static void on_save_points(void *ctx, const redisReply *reply) {
    struct place *place = ctx;
    if (!reply || reply->type != REDIS_REPLY_ARRAY || reply->elements != 2) return;
    if (reply->element[1]->type == REDIS_REPLY_STRING) place->probe.save_points = reply->element[1]->len ? 1 : -1;
}

static void ask_save_points(struct place *place, uint64_t now) {
    const char *argv[] = {"CONFIG", "GET", "save"};
    place->saves_asked_ms = now;
    (void)kw_control_link_command(place->link, on_save_points, place, 3, argv, NULL);
}

static void ask_ping(struct place *place) {
    const char *argv[] = {"PING"};
    if (kw_control_link_command(place->link, on_pong, place, 1, argv, NULL)) return;
    place->pinged_ms = kw_clock_ms();
    place->asked_ms = place->pinged_ms;
}

static void on_access_checked(void *ctx, const struct kw_access *access) {
    struct place *place = ctx;
    struct kw_probe *probe = &place->probe;
    place->checking_access = false;
    if (!access) return;
    bool changed = probe->access_pending || access->denied != probe->access.denied ||
                   strcmp(access->login_error, probe->access.login_error) != 0;
    probe->access = *access;
    probe->access_pending = false;
    if (kw_access_denies(access, KW_CAN_MONITOR)) probe->info_ms = 0;
    if (changed) place->owner->options.on_news(place->owner->options.ctx, probe);
}

static void check_access(struct place *place, uint64_t now) {
    if (place->checking_access) return;
    place->access_checked_ms = now;
    place->checking_access = kw_access_check(place->link, place->owner->options.auth, on_access_checked, place) == 0;
}

static void on_up(void *ctx) {
    struct place *place = ctx;
    place->rejected = false;
    place->probe.access.login_error[0] = '\0';
    place->probe.access_pending = true;
    heard(place);
    check_access(place, kw_clock_ms());
    ask_info(place, false);
    judge(place);
}

/* The first sign of a death: the next is that a new connection is refused. */
static void on_down(void *ctx, int err, const char *why, bool was_up KW_UNUSED) {
    struct place *place = ctx;
    struct kw_probe *probe = &place->probe;
    enum kw_control_link_failure failure = kw_control_link_failure(place->link);
    if (failure == KW_LINK_REJECTED) {
        heard(place);
        place->rejected = true;
        probe->info_ms = 0;
        snprintf(probe->access.login_error, sizeof(probe->access.login_error), "%s", why);
    } else if (failure == KW_LINK_LOST || err == KW_ETIMEOUT) {
        /* Any other failure is a connection reset, which may have discarded the node's error reply. */
        place->rejected = false;
    }
    probe->never_replied = failure == KW_LINK_NO_REPLY && !place->heard_ms;
    place->asked_ms = 0;
    knock(place);
}

/* ---- the first connection */

static void begin(struct place *place) {
    struct kw_prober *prober = place->owner;
    struct kw_control_link_options options = {
        .host = place->probe.host,
        .port = place->probe.port,
        .auth = prober->options.auth,
        .command_timeout_ms = 2 * (unsigned)*prober->options.down_after_ms,
        .reply_max = REPLY_MAX,
        .on_up = on_up,
        .on_down = on_down,
        .ctx = place,
    };
    place->born_ms = kw_clock_ms();
    place->link = kw_control_link_new(prober->loop, &options);
    prober->open++;
}

static void begin_some(struct kw_prober *prober) {
    unsigned left = prober->unbegun < BEGIN_MOST ? prober->unbegun : BEGIN_MOST;
    prober->unbegun -= left;
    for (struct place *place = next_place(prober, NULL); place && left > 0; place = next_place(prober, place)) {
        if (place->link) continue;
        begin(place);
        left--;
    }
}

/* ---- the timer */

static void tick_place(struct place *place, uint64_t now) {
    bool up = kw_control_link_is_up(place->link);
    if (up && !place->asked_ms) {
        if (now - place->informed_ms >= INFO_MS) {
            ask_info(place, false);
            if (now - place->saves_asked_ms >= SAVE_POINTS_MS) ask_save_points(place, now);
        } else if (now - place->pinged_ms >= PING_MS) {
            ask_ping(place);
        }
    }
    uint64_t access_ms = place->probe.access_pending ? INFO_MS : ACCESS_MS;
    if (up && now - place->access_checked_ms >= access_ms) check_access(place, now);
    bool late = !up || (place->asked_ms && now - place->asked_ms >= LATE_MS);
    bool known = place->rejected || place->probe.health == KW_HEALTH_SILENT || place->probe.health == KW_HEALTH_GONE;
    if (late && now - place->knocked_ms >= (known ? KNOCK_PAUSE_MS : KNOCK_MS)) knock(place);
    judge(place);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_prober *prober = timer->data;
    uint64_t now = kw_clock_ms(), slept = now - prober->ticked_ms;
    begin_some(prober);
    for (struct place *place = next_place(prober, NULL); place; place = next_place(prober, place)) {
        if (slept >= OVERSLEPT_MS) {
            if (place->heard_ms) place->heard_ms += slept;
            if (place->asked_ms) place->asked_ms += slept;
            place->born_ms += slept;
            if (place->heard_ms > now) place->heard_ms = now;
            if (place->asked_ms > now) place->asked_ms = now;
            if (place->born_ms > now) place->born_ms = now;
        }
        if (place->link) tick_place(place, now);
    }
    prober->ticked_ms = now;
}

/* ---- who is watched */

static struct place *find(const struct kw_prober *prober, const char *id) {
    struct kw_table_node *node = kw_table_find(&prober->places, id, strlen(id));
    return node ? KW_CONTAINER_OF(node, struct place, node) : NULL;
}

static void add(struct kw_prober *prober, const struct kw_probe_target *target) {
    struct place *place = kw_calloc(1, sizeof(*place));
    place->owner = prober;
    place->wanted = true;
    place->probe.port = target->port;
    memcpy(place->probe.id, target->id, strnlen(target->id, KW_TOPO_ID_LEN));
    memcpy(place->probe.host, target->host, strnlen(target->host, KW_TOPO_HOST_MAX));
    kw_table_add(&prober->places, &place->node, place->probe.id, strlen(place->probe.id));
    prober->unbegun++;
}

static void on_link_closed(void *ctx) {
    struct place *place = ctx;
    struct kw_prober *prober = place->owner;
    kw_free(place);
    closed_one(prober);
}

static void drop(struct place *place) {
    kw_table_remove(&place->owner->places, &place->node);
    if (place->knock) kw_dial_cancel(place->knock);
    if (place->link) {
        kw_control_link_close(place->link, on_link_closed, place);
    } else {
        place->owner->unbegun--;
        kw_free(place);
    }
}

void kw_prober_follow(struct kw_prober *prober, const struct kw_probe_target *targets, unsigned count) {
    for (struct place *place = next_place(prober, NULL); place; place = next_place(prober, place)) {
        place->wanted = false;
    }
    for (unsigned i = 0; i < count; i++) {
        struct place *known = find(prober, targets[i].id);
        bool same = known && known->probe.port == targets[i].port && strcmp(known->probe.host, targets[i].host) == 0;
        if (same) {
            known->wanted = true;
        } else if (targets[i].port && targets[i].host[0]) {
            if (known) drop(known); /* it has moved to another address */
            add(prober, &targets[i]);
        }
    }
    struct place *next;
    for (struct place *place = next_place(prober, NULL); place; place = next) {
        next = next_place(prober, place);
        if (!place->wanted) drop(place);
    }
    begin_some(prober);
}

/* ---- public */

const struct kw_probe *kw_prober_find(const struct kw_prober *prober, const char *id) {
    const struct place *place = find(prober, id);
    return place ? &place->probe : NULL;
}

void kw_prober_ask(struct kw_prober *prober, const char *id) {
    struct place *place = find(prober, id);
    if (place && place->link) ask_info(place, true);
}

int kw_prober_command(struct kw_prober *prober, const char *id, kw_control_link_reply_fn *fn, void *ctx, int argc,
                      const char **argv, const size_t *argv_len) {
    struct place *place = find(prober, id);
    return place && place->link ? kw_control_link_command(place->link, fn, ctx, argc, argv, argv_len) : KW_EUNREACHABLE;
}

struct kw_prober *kw_prober_new(uv_loop_t *loop, const struct kw_prober_options *options) {
    struct kw_prober *prober = kw_calloc(1, sizeof(*prober));
    prober->loop = loop;
    prober->options = *options;
    prober->open = 1;
    prober->ticked_ms = kw_clock_ms();
    uv_timer_init(loop, &prober->timer);
    prober->timer.data = prober;
    uv_timer_start(&prober->timer, on_timer, TICK_MS, TICK_MS);
    return prober;
}

static void on_timer_closed(uv_handle_t *handle) {
    closed_one(handle->data);
}

void kw_prober_close(struct kw_prober *prober, void (*closed)(void *ctx), void *ctx) {
    prober->closed = closed;
    prober->closed_ctx = ctx;
    kw_prober_follow(prober, NULL, 0);
    uv_close((uv_handle_t *)&prober->timer, on_timer_closed);
}
