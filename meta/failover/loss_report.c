/*
 * Detects and reports acknowledged writes that a replaced primary never replicated. Redis discards them silently. An
 * INFO request stays pending until the old primary returns, even in the socket of a frozen process. The reply arrives
 * after its last write and before the resync that overwrites its history.
 *
 * Each case has two connections. The new primary reports where its replication history begins. The old primary is
 * polled until it is fenced or a replica. It then accepts no more writes, and its data can be preserved.
 *
 * A primary under load nearly always has writes that its successor lacks. If all writes wait for their confirmation, no
 * client has had a reply to those, and the proxies send them again. That is logged, but is no reason for a warning.
 *
 * A case is freed when its timer has closed.
 */
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/log.h"
#include "cluster/failover/loss.h"
#include "meta/failover/internal.h"
#include "meta/failover/policy.h"

enum {
    CASES_MAX = 16,         /* the oldest are evicted */
    POLL_MS = 1,            /* a resumed primary becomes a replica in 3 to 90 ms */
    LOADING_MS = 100,       /* poll interval while a node is loading */
    POLLS_MAX = 5000,       /* polls without a final result */
    REPORT_TTL_MS = 3600000 /* how long a loss is reported */
};

struct peer {
    struct loss_case *owner;
    struct kw_control_link *link; /* owned */
    struct kw_node_info info;     /* latest INFO; the role is empty before the first */
};

struct loss_case {
    LIST_ENTRY(loss_case) entry;
    struct kw_failover *failover;
    char id[KW_TOPO_ID_LEN + 1]; /* of the old primary */
    char from[KW_TOPO_HOST_MAX + 16], to[KW_TOPO_HOST_MAX + 16];
    char replaced_at[32];     /* the time of the failover, in UTC */
    uint64_t replaced_ms;     /* the same time, on the monotonic clock */
    struct kw_node_info last; /* last INFO of the old primary before its demotion */
    const char *cause;        /* static; why acknowledged writes may be lost; NULL if none can be */
    struct peer old, successor;
    uv_timer_t poll_timer;
    struct kw_loss exact; /* the latest exact result */
    struct kw_loss loss;  /* as last logged */
    uint64_t reported_ms; /* 0: there is no warning yet */
    char text[2 * KW_TOPO_HOST_MAX + 600];
    unsigned polls;
    bool preserving; /* the command to preserve its data is in flight */
    bool finished;
};

/* ---- finishing a case */

static void on_timer_closed(uv_handle_t *timer) {
    kw_free(timer->data);
}

/* Stops polling. The result is still reported. */
static void finish(struct loss_case *item) {
    item->finished = true;
    uv_timer_stop(&item->poll_timer);
    kw_control_link_drop(&item->old.link);
    kw_control_link_drop(&item->successor.link);
}

static void remove_case(struct loss_case *item) {
    LIST_REMOVE(item, entry);
    finish(item);
    uv_close((uv_handle_t *)&item->poll_timer, on_timer_closed);
}

/* ---- polling */

static bool is_polling(const struct loss_case *item) {
    return !item->finished && !item->preserving;
}

/* Returns true if `loss` is more accurate than the reported one, or corrects it. */
static bool is_news(const struct kw_loss *loss, const struct kw_loss *reported) {
    if (loss->bytes <= 0) return false;
    if (loss->accuracy != reported->accuracy) return loss->accuracy > reported->accuracy;
    return loss->bytes != reported->bytes;
}

static void report_loss(struct loss_case *item, const struct kw_loss *loss) {
    static const char *const qualifiers[] = {[KW_LOSS_UNKNOWN] = "",
                                             [KW_LOSS_AT_LEAST] = "at least ",
                                             [KW_LOSS_APPROXIMATE] = "about ",
                                             [KW_LOSS_EXACT] = ""};
    if (!is_news(loss, &item->loss)) return;

    item->loss = *loss;
    if (!item->cause) {
        snprintf(item->text, sizeof(item->text),
                 "No proxy's client has lost an acknowledged write: %s had %s%lld bytes in its replication stream "
                 "that %s never received, but their replies were still held at the failover at %s.",
                 item->from, qualifiers[loss->accuracy], loss->bytes, item->to, item->replaced_at);
        kw_log(KW_LOG_NOTICE, "failover: %s", item->text);
        return;
    }

    item->reported_ms = kw_clock_ms();
    if (loss->unacknowledged == loss->bytes) {
        snprintf(item->text, sizeof(item->text),
                 "Unacknowledged writes were discarded: %s had %lld bytes in its replication stream that %s never "
                 "received. It ran them during a stall around the failover at %s, and replied only after the proxies "
                 "had disconnected. Only clients that connect to it directly need to repeat their writes.",
                 item->from, loss->bytes, item->to, item->replaced_at);
    } else {
        char rest[80] = "";
        if (loss->unacknowledged)
            snprintf(rest, sizeof(rest), " The last %lld bytes were never acknowledged.", loss->unacknowledged);
        snprintf(item->text, sizeof(item->text),
                 "Writes were lost: %s had %s%lld bytes in its replication stream that %s never received. They were "
                 "made around the failover at %s.%s %s",
                 item->from, qualifiers[loss->accuracy], loss->bytes, item->to, item->replaced_at, rest, item->cause);
    }
    kw_log(KW_LOG_WARNING, "failover: %s", item->text);
}

static void on_preserved(void *ctx, const redisReply *reply) {
    struct loss_case *item = ctx;
    item->preserving = false; /* if the connection was lost, polling restarts */
    if (item->finished || !reply) return;
    if (reply->type == REDIS_REPLY_ERROR) {
        kw_log(KW_LOG_WARNING, "failover: Cannot preserve the lost writes on %s: %.100s", item->from, reply->str);
        item->reported_ms = kw_clock_ms();
        size_t len = strlen(item->text);
        snprintf(item->text + len, sizeof(item->text) - len,
                 " 'keep-lost' could not preserve them (%.100s). Copy that node's data directory now.", reply->str);
    } else {
        kw_log(KW_LOG_WARNING, "failover: Preserving the old data of %s in its appendonlydir directory.", item->from);
    }
    finish(item);
}

static bool should_preserve(const struct loss_case *item, const struct kw_loss *loss) {
    if (!item->failover->options.settings->keep_lost) return false;
    if (loss->bytes == 0) return false;

    bool has_old_data_in_memory = loss->accuracy == KW_LOSS_EXACT;
    return item->old.info.aof_enabled || has_old_data_in_memory;
}

/*
 * Preserves the old primary's data. A resync deletes the AOF unless garbage collection is disabled. A node without an
 * AOF writes one now, because dump.rdb would be overwritten. Returns as kw_authority_send() does.
 */
static int send_preserve(struct loss_case *item) {
    const struct kw_authority *authority = item->failover->authority;
    struct kw_node_route route = {.link = item->old.link};
    if (item->old.info.aof_enabled) {
        const char *disable_gc[] = {"CONFIG", "SET", "aof-disable-auto-gc", "yes"};
        return kw_authority_send(authority, route, on_preserved, item, KW_ARRAY_LEN(disable_gc), disable_gc, NULL);
    }
    const char *save[] = {"BGREWRITEAOF"};
    return kw_authority_send(authority, route, on_preserved, item, KW_ARRAY_LEN(save), save, NULL);
}

static void conclude(struct loss_case *item, const struct kw_loss *loss) {
    report_loss(item, loss);
    if (should_preserve(item, loss)) {
        int err = send_preserve(item);
        item->preserving = err == 0;
        if (item->preserving) return;     /* on_preserved() finishes the case */
        if (err == KW_ENOTLEADER) return; /* the next poll sends the command again */
    }
    finish(item);
}

static void on_poll_timer(uv_timer_t *timer);

static void evaluate(struct loss_case *item) {
    KW_ASSERT(is_polling(item));
    if (!item->successor.info.role[0]) return;

    struct kw_loss loss;
    bool is_final = kw_loss_estimate(&loss, &item->last, &item->old.info, &item->successor.info);
    if (loss.accuracy == KW_LOSS_EXACT) {
        item->exact = loss;
    } else if (item->exact.bytes) { /* it has resynced or restarted since the last poll */
        loss = item->exact;
        loss.accuracy = KW_LOSS_AT_LEAST;
    }
    if (is_final) {
        conclude(item, &loss);
        return;
    }

    /* Do not report an interim count while the old primary is back and may still accept writes. */
    bool has_returned = item->old.info.role[0] != '\0';
    if (!has_returned) report_loss(item, &loss);

    item->polls++;
    if (item->polls > POLLS_MAX) finish(item);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct peer *peer = ctx;
    struct loss_case *item = peer->owner;
    if (!is_polling(item)) return;
    if (!reply || reply->type != REDIS_REPLY_STRING) return;
    if (!kw_node_info_parse(&peer->info, reply->str, reply->len)) return;

    /* A node that resumed before the failover was complete may have replied on connections that were still open. */
    if ((uint64_t)peer->info.stall.ago_ms > kw_clock_ms() - item->replaced_ms) peer->info.stall.ago_ms = 0;
    evaluate(item);

    if (is_polling(item) && peer == &item->old) {
        uv_update_time(item->failover->loop);
        uv_timer_start(&item->poll_timer, on_poll_timer, peer->info.loading ? LOADING_MS : POLL_MS, 0);
    }
}

static void request_info(void *ctx) {
    struct peer *peer = ctx;
    const char *argv[] = {KW_NODE_INFO_COMMAND};
    (void)kw_authority_query((struct kw_node_route){.link = peer->link}, on_info, peer, KW_ARRAY_LEN(argv), argv);
}

static void on_poll_timer(uv_timer_t *timer) {
    struct loss_case *item = timer->data;
    request_info(&item->old);
}

/* ---- starting a case */

/* The link reconnects indefinitely, because a dead primary may be started hours later. */
static void connect_peer(struct loss_case *item, struct peer *peer, const struct kw_map_node *node) {
    struct kw_control_link_options options = {
        .host = node->host,
        .port = node->port,
        .auth = item->failover->options.auth,
        .connect_timeout_ms = INT_MAX, /* a frozen node replies when it resumes */
        .any_reply = true,
        .on_up = request_info,
        .ctx = peer,
    };
    peer->owner = item;
    peer->link = kw_control_link_new(item->failover->loop, &options);
}

/* Call it while `failover->progress` is still that of the promotion. A new leader may not know what it has promoted. */
static const char *find_cause(const struct kw_failover *failover, const struct kw_node_info *last) {
    if (last->lease == KW_LEASE_OFF) return "That primary had no lease, so its writes did not wait for a replica.";
    if (!failover->progress.has_durable_writes) return "The promoted replica was not known to be in sync.";
    if (kw_failover_policy_all_writes_wait(kw_failover_state(failover))) return NULL;
    return "This affects only writes with 'durable off', of a proxy of release 0.2, or sent directly to the node.";
}

void kw_failover_loss_report_track(struct kw_failover *failover, const struct kw_map_node *from,
                                   const struct kw_map_node *to, const struct kw_node_info *last) {
    struct loss_case *item = kw_calloc(1, sizeof(*item)), *older = LIST_FIRST(&failover->losses);
    for (unsigned count = 1; older; count++) {
        struct loss_case *next = LIST_NEXT(older, entry);
        if (strcmp(older->id, from->id) == 0 || count >= CASES_MAX) remove_case(older);
        older = next;
    }
    *item = (struct loss_case){.failover = failover, .last = *last, .replaced_ms = kw_clock_ms()};
    item->cause = find_cause(failover, last);
    time_t now = (time_t)(kw_clock_wall_us() / 1000000);
    struct tm utc;
    if (gmtime_r(&now, &utc)) strftime(item->replaced_at, sizeof(item->replaced_at), "%Y-%m-%dT%H:%M:%SZ", &utc);
    LIST_INSERT_HEAD(&failover->losses, item, entry);
    memcpy(item->id, from->id, sizeof(item->id));
    snprintf(item->from, sizeof(item->from), "%s:%u", from->host, from->port);
    snprintf(item->to, sizeof(item->to), "%s:%u", to->host, to->port);
    uv_timer_init(failover->loop, &item->poll_timer);
    item->poll_timer.data = item;
    connect_peer(item, &item->successor, to);
    connect_peer(item, &item->old, from);
}

void kw_failover_loss_report_prune(struct kw_failover *failover, const struct kw_map *map) {
    for (struct loss_case *item = LIST_FIRST(&failover->losses), *next; item; item = next) {
        next = LIST_NEXT(item, entry);
        if (!map || kw_map_find(map, item->id) < 0) remove_case(item);
    }
}

const char *kw_failover_loss_report_message(const struct kw_failover *failover, unsigned nth) {
    if (!kw_failover_is_leader(failover)) return NULL;
    for (const struct loss_case *item = LIST_FIRST(&failover->losses); item; item = LIST_NEXT(item, entry)) {
        bool shown = item->reported_ms && kw_clock_ms() - item->reported_ms < REPORT_TTL_MS;
        if (!shown) continue;
        if (nth == 0) return item->text;
        nth--;
    }
    return NULL;
}
