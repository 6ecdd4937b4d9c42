/* Keeps a control link to each checked proxy, and counts its failures. */
#include "cluster/proxies/proxy_check.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/error.h"
#include "cluster/redis_reply.h"

enum { FAILURES_MAX = 2, REPLY_MAX = 16 * 1024 };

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

struct kw_checked_proxy *kw_proxy_check_find(const struct kw_proxy_check *check, const char *host, unsigned port) {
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
    struct kw_checked_proxy *proxy = kw_proxy_check_find(check, host, port);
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

void kw_proxy_check_clear_list(struct kw_proxy_check *check) {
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
    kw_proxy_check_clear_list(check);
    free_password(check);
}
