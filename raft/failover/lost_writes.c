/*
 * See lost_writes.h. Each case has two links: one to the successor, which says where its own history begins, and one to
 * the old primary. That one is asked again until it says that it is a replica: then no write can follow any more, and
 * it is time to keep what it has.
 *
 * A case is freed when its timer has closed.
 */
#include "raft/failover/lost_writes.h"

#include <hiredis/hiredis.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/failover/loss.h"

enum {
    CASES_MAX = 16,    /* the oldest make room */
    AGAIN_MS = 1,      /* a thawed primary is a replica after 3 to 90 ms */
    LOADING_MS = 100,  /* between two questions to a node that reads its files */
    ASKED_MAX = 5000,  /* questions to one that says neither yes nor no */
    SHOWN_MS = 3600000 /* how long people are told */
};

struct end {
    struct loss_case *owner;
    struct kw_control_link *link; /* own */
    struct kw_node_info info;     /* what the node said last; no role: nothing */
};

struct loss_case {
    LIST_ENTRY(loss_case) entry;
    struct kw_lost *lost;
    char id[KW_TOPO_ID_LEN + 1]; /* of the old primary */
    char from[KW_TOPO_HOST_MAX + 16], to[KW_TOPO_HOST_MAX + 16];
    struct kw_node_info last; /* what the old primary said while it was one */
    struct end old, fresh;
    uv_timer_t again;
    struct kw_loss loss; /* as the log has told */
    uint64_t told_ms;    /* 0: not yet */
    char text[2 * KW_TOPO_HOST_MAX + 300];
    unsigned asked;
    bool keeping; /* the old primary was told to keep its data */
    bool over;
};

struct kw_lost {
    uv_loop_t *loop;
    const struct kw_control_link_auth *auth;
    const bool *keep;
    LIST_HEAD(, loss_case) cases; /* own; the newest first */
};

/* ---- a case ends */

static void on_timer_closed(uv_handle_t *timer) {
    kw_free(timer->data);
}

static void hang_up(struct end *end) {
    struct kw_control_link *link = end->link;
    end->link = NULL;
    if (link) kw_control_link_close(link, NULL, NULL);
}

/* Nothing more can be found out. What was found is still shown. */
static void finish(struct loss_case *one) {
    one->over = true;
    uv_timer_stop(&one->again);
    hang_up(&one->old);
    hang_up(&one->fresh);
}

static void forget(struct loss_case *one) {
    LIST_REMOVE(one, entry);
    finish(one);
    uv_close((uv_handle_t *)&one->again, on_timer_closed);
}

/* ---- what the nodes say */

static void tell(struct loss_case *one, const struct kw_loss *loss) {
    static const char *const words[] = {
        [KW_LOSS_UNKNOWN] = "", [KW_LOSS_AT_LEAST] = "at least ", [KW_LOSS_ABOUT] = "about ", [KW_LOSS_EXACT] = ""};
    bool news = loss->bytes > 0 && (loss->bytes != one->loss.bytes || loss->how != one->loss.how);
    if (!news || loss->how < one->loss.how) return;
    one->loss = *loss;
    one->told_ms = kw_clock_ms();
    snprintf(one->text, sizeof(one->text),
             "Writes were lost: %s had %s%lld bytes in its replication stream that %s never received. To prevent this, "
             "set 'durable' on the proxies.",
             one->from, words[loss->how], loss->bytes, one->to);
    kw_log(KW_LOG_WARNING, "failover: %s", one->text);
}

static void on_kept(void *ctx, const redisReply *reply) {
    struct loss_case *one = ctx;
    one->keeping = false; /* without a reply the link is lost: it is asked anew */
    if (one->over || !reply) return;
    if (reply->type == REDIS_REPLY_ERROR) {
        kw_log(KW_LOG_WARNING, "failover: Cannot preserve the lost writes on %s: %.100s", one->from, reply->str);
    } else {
        kw_log(KW_LOG_WARNING, "failover: Preserving the old data of %s in its appendonlydir directory.", one->from);
    }
    finish(one);
}

/*
 * An append-only file is deleted when the successor's data has come, unless the node is told not to. Without one, the
 * node writes its data to such a file now: a dump.rdb would be overwritten. False: there is nothing to keep.
 */
static bool keep(struct loss_case *one, const struct kw_loss *loss) {
    const char *spare[] = {"CONFIG", "SET", "aof-disable-auto-gc", "yes"}, *save[] = {"BGREWRITEAOF"};
    const struct kw_node_info *info = &one->old.info;
    bool there = info->appending || loss->how == KW_LOSS_EXACT;
    if (!*one->lost->keep || loss->bytes == 0 || !there) return false;
    const char **argv = info->appending ? spare : save;
    int argc = info->appending ? KW_ARRAY_LEN(spare) : KW_ARRAY_LEN(save);
    one->keeping = kw_control_link_command(one->old.link, on_kept, one, argc, argv, NULL) == 0;
    return one->keeping;
}

static void on_again(uv_timer_t *timer);

static void consider(struct loss_case *one) {
    struct kw_loss loss;
    if (!one->fresh.info.role[0]) return;
    bool final = kw_loss_count(&loss, &one->last, &one->old.info, &one->fresh.info);
    /* While the old primary may still write, the number would only be the first of several. */
    if (final || !one->old.info.role[0]) tell(one, &loss);
    if (loss.how == KW_LOSS_EXACT) one->last = one->old.info; /* it may have the successor's data before the next */
    if (final && keep(one, &loss)) return;
    if (final || one->asked++ >= ASKED_MAX) finish(one);
}

static void on_info(void *ctx, const redisReply *reply) {
    struct end *end = ctx;
    struct loss_case *one = end->owner;
    if (one->over || one->keeping || !reply) return;
    if (reply->type != REDIS_REPLY_STRING || !kw_node_info_parse(&end->info, reply->str, reply->len)) return;
    consider(one);
    if (!one->over && !one->keeping && end == &one->old) {
        uv_update_time(one->lost->loop);
        uv_timer_start(&one->again, on_again, end->info.loading ? LOADING_MS : AGAIN_MS, 0);
    }
}

static void ask(struct end *end) {
    const char *argv[] = {"INFO"};
    if (end->link) (void)kw_control_link_command(end->link, on_info, end, 1, argv, NULL);
}

static void on_again(uv_timer_t *timer) {
    struct loss_case *one = timer->data;
    ask(&one->old);
}

static void on_up(void *ctx) {
    ask(ctx);
}

/* ---- a case begins */

/* The link reconnects indefinitely, because a dead primary may be started hours later. */
static void call(struct loss_case *one, struct end *end, const struct kw_map_node *node) {
    struct kw_control_link_options options = {
        .host = node->host,
        .port = node->port,
        .auth = one->lost->auth,
        .connect_timeout_ms = INT_MAX, /* a frozen node answers when it wakes up */
        .any_reply = true,
        .on_up = on_up,
        .ctx = end,
    };
    end->owner = one;
    end->link = kw_control_link_new(one->lost->loop, &options);
}

void kw_lost_begin(struct kw_lost *lost, const struct kw_map_node *from, const struct kw_map_node *to,
                   const struct kw_node_info *last) {
    struct loss_case *one = kw_calloc(1, sizeof(*one)), *older = LIST_FIRST(&lost->cases);
    for (unsigned count = 1; older; count++) {
        struct loss_case *next = LIST_NEXT(older, entry);
        if (strcmp(older->id, from->id) == 0 || count >= CASES_MAX) forget(older);
        older = next;
    }
    one->lost = lost;
    one->last = *last;
    LIST_INSERT_HEAD(&lost->cases, one, entry);
    memcpy(one->id, from->id, sizeof(one->id));
    snprintf(one->from, sizeof(one->from), "%s:%u", from->host, from->port);
    snprintf(one->to, sizeof(one->to), "%s:%u", to->host, to->port);
    uv_timer_init(lost->loop, &one->again);
    one->again.data = one;
    call(one, &one->fresh, to);
    call(one, &one->old, from);
}

void kw_lost_keep(struct kw_lost *lost, const struct kw_map *map) {
    for (struct loss_case *one = LIST_FIRST(&lost->cases), *next; one; one = next) {
        next = LIST_NEXT(one, entry);
        if (!map || kw_map_find(map, one->id) < 0) forget(one);
    }
}

const char *kw_lost_text(const struct kw_lost *lost, unsigned nth) {
    for (const struct loss_case *one = LIST_FIRST(&lost->cases); one; one = LIST_NEXT(one, entry)) {
        bool shown = one->told_ms && kw_clock_ms() - one->told_ms < SHOWN_MS;
        if (shown && nth-- == 0) return one->text;
    }
    return NULL;
}

/* ---- life */

struct kw_lost *kw_lost_new(uv_loop_t *loop, const struct kw_control_link_auth *auth, const bool *keep) {
    struct kw_lost *lost = kw_calloc(1, sizeof(*lost));
    lost->loop = loop;
    lost->auth = auth;
    lost->keep = keep;
    return lost;
}

void kw_lost_free(struct kw_lost *lost) {
    kw_lost_keep(lost, NULL);
    kw_free(lost);
}
