/* Keeps a control link to each checked proxy, and decides which of the announced proxies are absent. */
#include "cluster/proxies/proxy_watch.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/redis_reply.h"

enum { FAILURES_MAX = 2, REPLY_MAX = 16 * 1024, POLL_MS = 1000, ABSENT_MS = 3000 };

/* ---- The check */

static void on_polled(void *ctx, const redisReply *reply) {
    struct kw_checked_proxy *proxy = ctx;
    KW_ASSERT(proxy->polling);
    proxy->polling = false;
    if (reply && proxy->check->ops->on_reply(proxy, reply)) proxy->failures = 0;
}

static void poll_proxy(struct kw_checked_proxy *proxy) {
    const char *argv[] = {proxy->check->ops->query[0], proxy->check->ops->query[1]};
    if (proxy->polling) return;
    proxy->polling = kw_control_link_command(proxy->link, on_polled, proxy, KW_ARRAY_LEN(argv), argv, NULL) == 0;
}

static void on_up(void *ctx) {
    struct kw_checked_proxy *proxy = ctx;
    const char *argv[] = {"CLIENT", "SETNAME", proxy->check->ops->client_name};
    if (argv[2]) (void)kw_control_link_command(proxy->link, NULL, NULL, KW_ARRAY_LEN(argv), argv, NULL);
    poll_proxy(proxy);
}

static void on_down(void *ctx, int err, const char *why, bool was_up) {
    struct kw_checked_proxy *proxy = ctx;
    proxy->check->ops->on_failure(proxy, why, was_up, ++proxy->failures >= FAILURES_MAX || err == KW_ETIMEOUT);
}

static struct kw_checked_proxy *find_proxy(const struct kw_proxy_check *check, const char *host, unsigned port) {
    struct kw_checked_proxy *proxy = TAILQ_FIRST(&check->list);
    while (proxy && (proxy->address.port != port || strcmp(proxy->address.host, host) != 0))
        proxy = TAILQ_NEXT(proxy, entry);
    return proxy;
}

void kw_proxy_check_begin_list(struct kw_proxy_check *check) {
    struct kw_checked_proxy *proxy;
    TAILQ_FOREACH(proxy, &check->list, entry) proxy->listed = false;
}

void kw_proxy_check_add(struct kw_proxy_check *check, const char *host, unsigned port, unsigned timeout_ms) {
    struct kw_checked_proxy *proxy = find_proxy(check, host, port);
    if (!proxy) {
        proxy = kw_calloc(1, check->ops->size);
        proxy->check = check;
        proxy->address.port = port;
        snprintf(proxy->address.host, sizeof(proxy->address.host), "%s", host);
        struct kw_control_link_options options = {
            .host = host,
            .port = port,
            .peer = check->ops->tls,
            .auth = &check->auth,
            .connect_timeout_ms = timeout_ms,
            .command_timeout_ms = timeout_ms,
            .any_reply = true,
            .reply_max = REPLY_MAX,
            .on_up = on_up,
            .on_down = on_down,
            .ctx = proxy,
        };
        proxy->link = kw_control_link_new(check->loop, &options);
        TAILQ_INSERT_TAIL(&check->list, proxy, entry);
    }
    proxy->listed = true;
}

void kw_proxy_check_end_list(struct kw_proxy_check *check) {
    for (struct kw_checked_proxy *proxy = TAILQ_FIRST(&check->list), *next; proxy; proxy = next) {
        next = TAILQ_NEXT(proxy, entry);
        if (proxy->listed) continue;
        TAILQ_REMOVE(&check->list, proxy, entry);
        kw_control_link_close(proxy->link, NULL, NULL);
        kw_free(proxy);
    }
}

static void clear_list(struct kw_proxy_check *check) {
    kw_proxy_check_begin_list(check);
    kw_proxy_check_end_list(check);
}

void kw_proxy_check_poll(struct kw_proxy_check *check) {
    struct kw_checked_proxy *proxy;
    TAILQ_FOREACH(proxy, &check->list, entry) poll_proxy(proxy);
}

static void free_password(struct kw_proxy_check *check) {
    explicit_bzero(check->password, strlen(check->password));
    kw_free(check->password);
}

bool kw_proxy_check_set_password(struct kw_proxy_check *check, const char *password) {
    if (strcmp(check->password, password) == 0) return false;
    free_password(check);
    check->auth.password = check->password = kw_strdup(password);
    check->auth.generation++;
    return true;
}

void kw_proxy_check_init(struct kw_proxy_check *check, uv_loop_t *loop, const struct kw_proxy_check_ops *ops,
                         const char *user) {
    KW_ASSERT(ops->size >= sizeof(struct kw_checked_proxy) && ops->on_reply && ops->on_failure);
    *check = (struct kw_proxy_check){.loop = loop, .ops = ops, .auth.user = user};
    check->auth.password = check->password = kw_strdup("");
    TAILQ_INIT(&check->list);
}

void kw_proxy_check_deinit(struct kw_proxy_check *check) {
    clear_list(check);
    free_password(check);
}

/* ---- The announced proxies */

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
    proxy->draining = strstr(kw_redis_string(reply), KW_PROXY_WATCH_DRAINING) != NULL;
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
    if (kw_proxy_check_set_password(check, password)) clear_list(check);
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
    struct kw_checked_proxy *checked = find_proxy(&watch->check, proxy->host, proxy->port);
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
