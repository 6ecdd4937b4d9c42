/* See confirm.h. */
#include "proxy/upstream/confirm.h"

#include <stdio.h>

#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"
#include "proxy/upstream/link.h"

/* WAIT gets what is left of request-timeout, and at least this part of it. */
enum { LEAST_PART = 10, STUCK_US = 200 * 1000 };

void kw_confirm_due(struct kw_link *link, uint64_t since_us, unsigned replicas) {
    if (!link->confirm.due_us) link->confirm.due_us = since_us;
    if (link->confirm.due < replicas) link->confirm.due = replicas;
    kw_link_mark_dirty(link);
}

static uint64_t timeout_ms(const struct kw_link *link, uint64_t now_us) {
    uint64_t all_us = kw_server_limits(link->worker->server)->request_timeout_us;
    uint64_t spent_us = now_us > link->confirm.due_us ? now_us - link->confirm.due_us : 0;
    uint64_t left_us = spent_us < all_us ? all_us - spent_us : 0;
    return (left_us > all_us / LEAST_PART ? left_us : all_us / LEAST_PART) / 1000;
}

static int ask(struct kw_link *link, uint64_t now_us) {
    struct kw_confirm *confirm = &link->confirm;
    /*
     * Redis 7.0 waits for the offset after the connection's last command, as that began. What BLPOP took came later, so
     * PING stands between them. Newer servers go by the connection's last write.
     */
    bool ping = link->kind >= KW_LINK_SHARED_KINDS;
    char ms[24], text[96];
    int ms_len = snprintf(ms, sizeof(ms), "%llu", (unsigned long long)timeout_ms(link, now_us));
    int len = snprintf(text, sizeof(text), "%s*3\r\n$4\r\nWAIT\r\n$1\r\n%u\r\n$%d\r\n%s\r\n",
                       ping ? "*1\r\n$4\r\nPING\r\n" : "", confirm->due, ms_len, ms);
    struct kw_request *wait;
    int err = kw_link_send_internal(link, text, (size_t)len, KW_REQF_WAIT, &wait);
    if (err) return err;
    wait->skip = ping;
    confirm->wanted = confirm->due;
    confirm->due = 0;
    confirm->due_us = 0;
    confirm->asked_us = now_us;
    confirm->asked_end = link->enqueued;
    return 0;
}

bool kw_confirm_flush(struct kw_link *link) {
    struct kw_confirm *confirm = &link->confirm;
    if (confirm->asked_us) return kw_link_sent_offset(link) < confirm->asked_end;
    if (ask(link, kw_worker_now_us(link->worker)) == 0) return true;
    kw_link_close(link, "out of memory");
    return false;
}

bool kw_confirm_is_stuck(struct kw_link *link, unsigned replicas) {
    const struct kw_confirm *confirm = &link->confirm;
    uint64_t now_us = kw_worker_now_us(link->worker);
    bool lacking = confirm->lacking && replicas >= confirm->lacking;
    if (lacking && !confirm->asked_us) kw_confirm_due(link, now_us, replicas);
    return lacking || (confirm->asked_us && now_us - confirm->asked_us > STUCK_US);
}
