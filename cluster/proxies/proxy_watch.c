/* Decides which of the announced proxies are absent. */
#include "cluster/proxies/proxy_watch.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/proxies/proxy_check.h"
#include "cluster/redis_reply.h"

enum { POLL_MS = 1000, ABSENT_MS = 3000 };

struct announced {
    struct kw_checked_proxy checked;
    uint64_t down_since_ms; /* the first failure since it was last connected; 0: none yet */
    bool absent;            /* it is unreachable */
    bool draining;          /* according to its last reply */
    char why[160];
};

struct kw_proxy_watch {
    struct kw_proxy_check check;
    uv_timer_t timer;
    bool all_down; /* no proxy responds, so their state is unknown */
    void (*on_change)(void *ctx);
    void *ctx;
};

static bool on_info(struct kw_checked_proxy *checked, const redisReply *reply) {
    struct announced *proxy = KW_CONTAINER_OF(checked, struct announced, checked);
    struct kw_proxy_watch *watch = KW_CONTAINER_OF(checked->check, struct kw_proxy_watch, check);
    bool was_draining = proxy->draining;
    proxy->draining = strstr(kw_redis_reply_string(reply), KW_PROXY_WATCH_DRAINING) != NULL;
    if (proxy->draining != was_draining) watch->on_change(watch->ctx);
    return true;
}

/* A proxy that is down becomes absent only after ABSENT_MS; see on_timer(). */
static void on_failure(struct kw_checked_proxy *checked, const char *why, bool was_up, bool is_down KW_UNUSED) {
    struct announced *proxy = KW_CONTAINER_OF(checked, struct announced, checked);
    if (was_up || !proxy->down_since_ms) proxy->down_since_ms = kw_clock_ms();
    snprintf(proxy->why, sizeof(proxy->why), "%s", why);
}

static void log_state(const struct announced *proxy) {
    const struct kw_seed *address = &proxy->checked.address;
    if (proxy->absent) {
        kw_log(KW_LOG_WARNING,
               "Announced proxy %s:%u is unreachable (%s). Cluster clients are not directed to it. Start it, or remove "
               "it from 'cluster-announce-proxies'.",
               address->host, address->port, proxy->why);
    } else {
        kw_log(KW_LOG_NOTICE, "Announced proxy %s:%u is reachable again.", address->host, address->port);
    }
}

static void on_timer(uv_timer_t *timer) {
    struct kw_proxy_watch *watch = timer->data;
    struct kw_checked_proxy *checked;
    bool all_down = true;
    kw_proxy_check_poll(&watch->check);
    TAILQ_FOREACH(checked, &watch->check.list, entry) all_down &= !kw_control_link_is_up(checked->link);
    bool changed = all_down != watch->all_down, recovered = watch->all_down && !all_down;
    watch->all_down = all_down;
    TAILQ_FOREACH(checked, &watch->check.list, entry) {
        struct announced *proxy = KW_CONTAINER_OF(checked, struct announced, checked);
        bool absent = !kw_control_link_is_up(checked->link) && proxy->down_since_ms &&
                      kw_clock_ms() - proxy->down_since_ms > ABSENT_MS;
        if (absent == proxy->absent && !(absent && recovered)) continue;
        proxy->absent = absent;
        changed = true;
        if (!all_down) log_state(proxy);
    }
    if (changed) watch->on_change(watch->ctx);
}

struct kw_proxy_watch *kw_proxy_watch_new(uv_loop_t *loop, void (*on_change)(void *ctx), void *ctx) {
    static const struct kw_proxy_check_ops ops = {sizeof(struct announced), KW_TLS_PROXIES, {"CLUSTER", "INFO"},
                                                  KW_PROXY_WATCH_CLIENT,    on_info,        on_failure};
    struct kw_proxy_watch *watch = kw_calloc(1, sizeof(*watch));
    kw_proxy_check_init(&watch->check, loop, &ops, NULL);
    watch->on_change = on_change;
    watch->ctx = ctx;
    int rc = uv_timer_init(loop, &watch->timer);
    KW_ASSERT(rc == 0);
    watch->timer.data = watch;
    return watch;
}

void kw_proxy_watch_set(struct kw_proxy_watch *watch, const struct kw_proxies *proxies, const char *password) {
    struct kw_proxy_check *check = &watch->check;
    /* A connection whose password was rejected has no name, so start over. */
    if (kw_proxy_check_set_password(check, password)) kw_proxy_check_clear_list(check);
    kw_proxy_check_begin_list(check);
    for (unsigned i = 0; proxies->count > 1 && i < proxies->count; i++)
        kw_proxy_check_add(check, proxies->list[i].host, proxies->list[i].port, 0);
    kw_proxy_check_end_list(check);
    if (TAILQ_EMPTY(&check->list)) {
        uv_timer_stop(&watch->timer);
    } else if (!uv_is_active((uv_handle_t *)&watch->timer)) {
        watch->all_down = true;
        uv_timer_start(&watch->timer, on_timer, POLL_MS, POLL_MS);
    }
}

bool kw_proxy_watch_absent(const struct kw_proxy_watch *watch, const struct kw_proxy *proxy) {
    struct kw_checked_proxy *checked = kw_proxy_check_find(&watch->check, proxy->host, proxy->port);
    if (!checked || watch->all_down) return false;
    const struct announced *announced = KW_CONTAINER_OF(checked, struct announced, checked);
    return announced->absent || announced->draining;
}

static void on_closed(uv_handle_t *handle) {
    kw_free(handle->data);
}

void kw_proxy_watch_close(struct kw_proxy_watch *watch) {
    kw_proxy_check_deinit(&watch->check);
    uv_close((uv_handle_t *)&watch->timer, on_closed);
}
