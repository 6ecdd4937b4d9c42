/*
 * The client side of pub/sub: subscriptions and message fan-out. A small message is copied to each subscriber's output,
 * and a large one is shared by reference. RESP2 and RESP3 differ only in the first byte. A slow subscriber is
 * disconnected at its output limit, so that it cannot delay the others.
 */
#include "proxy/pubsub/pubsub.h"

#include <string.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/glob.h"
#include "cluster/acl/check.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/pubsub/notification.h"
#include "proxy/pubsub/pubsub_internal.h"
#include "proxy/request/enqueue.h"
#include "proxy/request/reply/reply_queue.h"
#include "proxy/session/flow_control.h"
#include "proxy/session/session.h"

enum { EARLY_MAX = 1024 * 1024 };      /* bytes of messages that wait for the reply to SUBSCRIBE */
enum { RETIRED_US = 5 * 1000 * 1000 }; /* as long as the event filter can hold a notification */

struct kw_pubsub *kw_pubsub_new(struct kw_worker *worker) {
    struct kw_pubsub *pubsub = kw_calloc(1, sizeof(*pubsub));
    pubsub->worker = worker;
    return pubsub;
}

void kw_pubsub_free(struct kw_pubsub *pubsub) {
    for (int kind = 0; kind < KW_TOPIC_KINDS; kind++) {
        KW_ASSERT(pubsub->topics[kind].count == 0);
        kw_table_deinit(&pubsub->topics[kind]);
    }
    KW_ASSERT(LIST_EMPTY(&pubsub->feeds));
    kw_pubsub_home_deinit(pubsub);
    kw_free(pubsub);
}

size_t kw_pubsub_count(const struct kw_session *session, enum kw_topic_kind kind) {
    return session->cold && session->cold->sub ? session->cold->sub->active[kind] : 0;
}

size_t kw_pubsub_bytes(const struct kw_session *session) {
    return session->cold && session->cold->sub ? session->cold->sub->bytes : 0;
}

/* Returns the subscription count for a confirmation. Shard channels are counted separately. */
static size_t confirmation_count(const struct kw_subscriber *sub, enum kw_topic_kind kind) {
    if (kind == KW_TOPIC_SHARD) return sub->active[KW_TOPIC_SHARD];
    return sub->active[KW_TOPIC_CHANNEL] + sub->active[KW_TOPIC_PATTERN];
}

static void confirm(struct kw_str *out, int resp, const char *verb, const char *name, size_t len, size_t count) {
    kw_str_resp_push(out, resp, 3);
    kw_str_resp_text(out, verb);
    if (name) {
        kw_str_resp_bulk(out, name, len);
    } else {
        kw_str_resp_null(out, resp);
    }
    kw_str_resp_int(out, (long long)count);
}

static void update_subscribed(struct kw_session *session) {
    const struct kw_subscriber *sub = session->cold->sub;
    session->subscribed = false;
    for (int kind = 0; kind < KW_TOPIC_KINDS; kind++) session->subscribed |= sub && sub->active[kind] > 0;
}

/* ---- client subscriptions */

static struct kw_subscriber *subscriber_of(struct kw_session *session) {
    struct kw_session_cold *cold = kw_session_cold(session);
    if (!cold->sub) cold->sub = kw_calloc(1, sizeof(*cold->sub));
    return cold->sub;
}

static struct kw_membership *member_find(const struct kw_subscriber *sub, enum kw_topic_kind kind, const void *name,
                                         size_t len) {
    struct kw_table_node *node = kw_table_find(&sub->tables[kind], name, len);
    return node ? KW_CONTAINER_OF(node, struct kw_membership, node) : NULL;
}

struct kw_membership *kw_pubsub_next_membership(const struct kw_session *session,
                                                const struct kw_membership *previous) {
    if (!session->cold || !session->cold->sub) return NULL;
    const struct kw_table *tables = session->cold->sub->tables;
    enum kw_topic_kind kind = previous ? previous->topic->kind : KW_TOPIC_CHANNEL;
    struct kw_table_node *node = kw_table_next(&tables[kind], previous ? &previous->node : NULL);
    while (!node && ++kind < KW_TOPIC_KINDS) node = kw_table_next(&tables[kind], NULL);
    return node ? KW_CONTAINER_OF(node, struct kw_membership, node) : NULL;
}

/* Each member counts the whole topic, which it keeps alive. */
static size_t member_bytes(const struct kw_membership *member) {
    return sizeof(*member) + sizeof(*member->topic) + member->topic->node.len;
}

/* Adds the session to the topic `on_node`. `client_name` is the client's name for it, or NULL if that is the same. */
static struct kw_membership *join_topic(struct kw_session *session, enum kw_topic_kind kind,
                                        const struct kw_arg *on_node, const struct kw_arg *client_name,
                                        bool is_companion) {
    struct kw_pubsub_topic *topic = kw_pubsub_topic_get(session->worker->pubsub, kind, on_node->data, on_node->len);
    struct kw_membership *member = kw_calloc(1, sizeof(*member));
    member->topic = topic;
    if (client_name) member->client_name = kw_strndup(client_name->data, client_name->len);
    member->node.key = client_name ? member->client_name : topic->name;
    member->node.len = client_name ? client_name->len : on_node->len;
    member->session = session;
    member->pending = true;
    member->is_companion = is_companion;
    subscriber_of(session)->bytes += member_bytes(member);
    LIST_INSERT_HEAD(&topic->members, member, entry);
    topic->pending++;
    topic->weight += !is_companion;
    member->serial = kw_pubsub_topic_update(topic);
    return member;
}

/* Adds a confirmed member to the counts of the process, or removes it. */
static void count_member(const struct kw_membership *member, int change) {
    struct kw_pubsub_topic *topic = member->topic;
    if (topic->is_carrier) return;
    KW_ASSERT(change > 0 || topic->active > 0);
    topic->active += (unsigned)change;
    bool is_only = topic->active == (change > 0 ? 1 : 0);
    kw_receivers_add(topic->pubsub->worker->server->receivers, topic->kind,
                     (struct kw_arg){topic->name, topic->node.len}, member->is_companion ? 0 : change,
                     is_only ? change : 0);
}

static void leave_topic(struct kw_membership *member) {
    struct kw_pubsub_topic *topic = member->topic;
    KW_ASSERT(member->is_companion || topic->weight > 0);
    KW_ASSERT(!member->pending || topic->pending > 0);
    if (!member->pending) count_member(member, -1);
    topic->pending -= member->pending;
    topic->weight -= !member->is_companion;
    member->session->cold->sub->bytes -= member_bytes(member);
    LIST_REMOVE(member, entry);
    kw_free(member->client_name);
    kw_free(member);
    if (LIST_EMPTY(&topic->members)) {
        kw_pubsub_topic_free(topic);
    } else {
        kw_pubsub_topic_update(topic);
    }
}

/* Returns the membership that receives the notifications for this one, which may be itself. */
static const struct kw_membership *notified_member(const struct kw_membership *member) {
    const struct kw_membership *next = member->companion;
    return next && next->is_companion && !next->is_retired ? next : member;
}

static void join_carriers(struct kw_membership *member) {
    const struct kw_pubsub_topic *topic = member->topic;
    struct kw_arg name = {topic->name, topic->node.len};
    struct kw_membership *last = member->companion ? member->companion : member;
    struct kw_str carrier = {0};
    if (!kw_pubsub_lane_uses_carriers(member->session->worker, name)) return;
    for (unsigned lane = topic->lanes.first; lane < topic->lanes.end; lane++, last = last->companion) {
        kw_str_clear(&carrier);
        kw_pubsub_lane_append_carrier(lane, topic->kind, name, &carrier);
        last->companion =
            join_topic(member->session, KW_TOPIC_SHARD, &(struct kw_arg){carrier.data, carrier.len}, NULL, false);
    }
    kw_str_deinit(&carrier);
}

static struct kw_membership *member_get(struct kw_session *session, enum kw_topic_kind kind,
                                        const struct kw_arg *name) {
    struct kw_subscriber *sub = session->cold->sub;
    struct kw_membership *member = member_find(sub, kind, name->data, name->len);
    if (member) return member;
    struct kw_str text = {0};
    enum kw_notification_route route =
        kw_notification_route(kw_server_limits(session->worker->server)->databases, kind, name, &text);
    struct kw_arg other = {text.data, text.len};
    bool renames = route == KW_NOTIFY_RENAMED;
    member = join_topic(session, kind, renames ? &other : name, renames ? name : NULL, false);
    if (route == KW_NOTIFY_SPLIT) member->companion = join_topic(session, kind, &other, name, true);
    join_carriers(member);
    kw_str_deinit(&text);
    kw_table_add(&sub->tables[kind], &member->node, member->node.key, name->len);
    return member;
}

static void member_activate(struct kw_membership *member) {
    if (!member->pending) return;
    member->session->cold->sub->active[member->topic->kind]++;
    for (; member; member = member->companion) {
        KW_ASSERT(member->pending && member->topic->pending > 0);
        member->pending = false;
        member->topic->pending--;
        count_member(member, 1);
    }
}

/* Frees a membership that has left its subscriber's table. */
static void member_release(struct kw_membership *member) {
    KW_ASSERT(member->pending || member->session->cold->sub->active[member->topic->kind] > 0);
    member->session->cold->sub->active[member->topic->kind] -= !member->pending;
    for (struct kw_membership *companion = member->companion, *next; companion; companion = next) {
        next = companion->companion;
        leave_topic(companion);
    }
    leave_topic(member);
}

static void member_free(struct kw_membership *member) {
    kw_table_remove(&member->session->cold->sub->tables[member->topic->kind], &member->node);
    member_release(member);
}

bool kw_pubsub_is_allowed(const struct kw_session *session, const struct kw_user *user) {
    for (const struct kw_membership *member = NULL; (member = kw_pubsub_next_membership(session, member));) {
        struct kw_arg name = {member->node.key, member->node.len};
        if (!kw_acl_check_allows_channel(user, &name, member->topic->kind == KW_TOPIC_PATTERN)) return false;
    }
    return true;
}

void kw_pubsub_each(const struct kw_session *session,
                    void (*visit)(void *ctx, enum kw_topic_kind kind, struct kw_arg name), void *ctx) {
    for (const struct kw_membership *member = NULL; (member = kw_pubsub_next_membership(session, member));)
        visit(ctx, member->topic->kind, (struct kw_arg){member->node.key, member->node.len});
}

void kw_pubsub_restore(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *name) {
    subscriber_of(session);
    member_activate(member_get(session, kind, name));
    update_subscribed(session);
}

/* Returns true if the subscription needs another name on the nodes. */
static bool is_renamed(unsigned databases, const struct kw_membership *member) {
    const struct kw_pubsub_topic *topic = notified_member(member)->topic;
    struct kw_arg name = {member->node.key, member->node.len}, now = name;
    struct kw_str other = {0};
    if (kw_notification_route(databases, topic->kind, &name, &other) != KW_NOTIFY_SAME) {
        now = (struct kw_arg){other.data, other.len};
    }
    bool same = kw_arg_same(now, (struct kw_arg){topic->name, topic->node.len});
    kw_str_deinit(&other);
    return !same;
}

/* Keys that do not move keep causing notifications, which a node sends under the old topic until it has the new one. */
static void keep_old_topic(struct kw_membership *member, const struct kw_pubsub_topic *old) {
    struct kw_pubsub *pubsub = old->pubsub;
    struct kw_membership *last = member;
    while (last->companion) last = last->companion;
    last->companion = join_topic(member->session, old->kind, &(struct kw_arg){old->name, old->node.len},
                                 &(struct kw_arg){member->node.key, member->node.len}, true);
    last->companion->is_retired = true;
    for (; member; member = member->companion) member->rename_serial = pubsub->next_serial;
    pubsub->retired_until_us = kw_worker_now_us(pubsub->worker) + RETIRED_US;
}

static void drop_old_topic(struct kw_membership *member) {
    while (member->companion && !member->companion->is_retired) member = member->companion;
    if (member->companion) leave_topic(member->companion);
    member->companion = NULL;
}

/* Replaces a membership, also in a SUBSCRIBE or a cut that waits for it. Topics that both use stay subscribed. */
static void rejoin(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *name) {
    struct kw_subscriber *sub = session->cold->sub;
    struct kw_membership *old = member_find(sub, kind, name->data, name->len);
    kw_table_remove(&sub->tables[kind], &old->node);
    struct kw_membership *member = member_get(session, kind, name);
    if (!old->pending) keep_old_topic(member, notified_member(old)->topic);
    for (struct kw_membership *part = member; part; part = part->companion) part->cut = old->cut;
    for (size_t i = 0; sub->wait && i < sub->wait->count; i++) {
        if (sub->wait->members[i] == old) sub->wait->members[i] = member;
    }
    if (!old->pending) member_activate(member);
    session->worker->pubsub->renamed_serial = session->worker->pubsub->next_serial;
    member_release(old);
}

void kw_pubsub_rename(struct kw_session *session) {
    struct kw_args renamed[KW_TOPIC_KINDS] = {0};
    for (const struct kw_membership *member = NULL; (member = kw_pubsub_next_membership(session, member));) {
        if (is_renamed(kw_server_limits(session->worker->server)->databases, member))
            kw_args_add(&renamed[member->topic->kind], &(struct kw_arg){member->node.key, member->node.len}, 1);
    }
    for (enum kw_topic_kind kind = 0; kind < KW_TOPIC_KINDS; kind++) {
        if (renamed[kind].argc > 0 && session->subscribed && session->worker->pubsub->families.since_us)
            kw_pubsub_gap_close_session(session, "the proxy has learned of a key family change too late");
        for (size_t i = 0; i < renamed[kind].argc; i++) rejoin(session, kind, &renamed[kind].argv[i]);
        kw_args_deinit(&renamed[kind]);
    }
}

/* ---- SUBSCRIBE */

static void wait_free(struct kw_subscribe_wait *wait) {
    LIST_REMOVE(wait, entry);
    wait->session->cold->sub->wait = NULL;
    kw_outq_clear(&wait->early, wait->session->worker->pool);
    kw_free(wait->members);
    kw_free(wait);
}

/*
 * Runs after each confirmation. Starting where the last check stopped keeps the total cost linear. That needs the
 * census to come first, because every check that it fails last would visit all members.
 */
static bool all_ready(struct kw_subscribe_wait *wait) {
    if (!kw_pubsub_census_has_arrived(wait->session->worker->pubsub, wait->serial)) return false;
    for (size_t i = 0; i < wait->count; i++, wait->cursor = (wait->cursor + 1) % wait->count) {
        for (const struct kw_membership *member = wait->members[wait->cursor]; member; member = member->companion) {
            if (member->pending &&
                !(kw_pubsub_topic_ready(member->topic) && kw_pubsub_topic_counts(member->topic, member->serial)))
                return false;
        }
    }
    return true;
}

/* Replies to SUBSCRIBE. From now on the client gets messages. */
static void finish(struct kw_subscribe_wait *wait) {
    struct kw_session *session = wait->session;
    struct kw_worker *worker = session->worker;
    struct kw_request *req = wait->req;
    struct kw_str out = {0};
    for (size_t i = 0; i < wait->count; i++) {
        struct kw_membership *member = wait->members[i];
        KW_ASSERT(member);
        for (struct kw_membership *part = member; part && part->pending; part = part->companion)
            part->topic->is_established = true;
        member_activate(member);
        confirm(&out, kw_session_resp(session), kw_topic_verbs[wait->kind].subscribe, member->node.key,
                member->node.len, confirmation_count(session->cold->sub, wait->kind));
    }
    kw_outq_append_to(&wait->early, 0, &out);
    update_subscribed(session);
    wait_free(wait);
    /* Sent even after CLIENT REPLY OFF, because these are pushes and not replies. */
    req->delivery.is_silent = false;
    kw_request_reply_text(worker, req, out.data, out.len);
    kw_str_deinit(&out);
    kw_reply_queue_complete(worker, req);
}

static void time_out(struct kw_subscribe_wait *wait) {
    struct kw_session *session = wait->session;
    struct kw_worker *worker = session->worker;
    struct kw_request *req = wait->req;
    for (struct kw_membership *member = kw_pubsub_next_membership(session, NULL), *next; member; member = next) {
        next = kw_pubsub_next_membership(session, member);
        if (member->pending) member_free(member);
    }
    wait_free(wait);
    kw_request_reply_error(worker, req, "CLUSTERDOWN Cannot subscribe on any node within 'request-timeout'");
    kw_reply_queue_complete(worker, req);
}

static void check_waits(struct kw_pubsub *pubsub, uint64_t now_us) {
    struct kw_subscribe_wait *next;
    for (struct kw_subscribe_wait *wait = LIST_FIRST(&pubsub->waits); wait; wait = next) {
        next = LIST_NEXT(wait, entry);
        if (all_ready(wait)) {
            finish(wait);
        } else if (now_us >= wait->deadline_us) {
            time_out(wait);
        }
    }
}

void kw_pubsub_ready(struct kw_pubsub_topic *topic) {
    unsigned left = topic->pending; /* they are among the newest members, which come first */
    for (struct kw_membership *member = LIST_FIRST(&topic->members), *next; member && left > 0; member = next) {
        next = LIST_NEXT(member, entry);
        left -= member->pending;
        struct kw_subscribe_wait *wait = member->pending ? member->session->cold->sub->wait : NULL;
        if (wait && all_ready(wait)) finish(wait);
    }
}

void kw_pubsub_subscribe(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *names,
                         size_t count) {
    struct kw_worker *worker = session->worker;
    struct kw_pubsub *pubsub = worker->pubsub;
    struct kw_subscribe_wait *wait = kw_calloc(1, sizeof(*wait));
    wait->session = session;
    wait->kind = kind;
    wait->members = kw_calloc(count, sizeof(struct kw_membership *));
    wait->count = count;
    wait->deadline_us = kw_worker_now_us(worker) + kw_request_timeout_us(worker);
    LIST_INSERT_HEAD(&pubsub->waits, wait, entry);
    subscriber_of(session)->wait = wait;
    wait->req = kw_request_new(worker);
    wait->req->plan.flags |= KW_REQF_LOCAL | KW_REQF_EXCLUSIVE;
    kw_request_enqueue(&session->pipeline, wait->req);
    uint64_t earlier = pubsub->next_serial;
    for (size_t i = 0; i < count; i++) wait->members[i] = member_get(session, kind, &names[i]);
    if (kind != KW_TOPIC_SHARD && pubsub->next_serial > earlier) wait->serial = pubsub->next_serial;
    if (all_ready(wait)) finish(wait);
}

/* ---- UNSUBSCRIBE */

static void unsubscribe_one(struct kw_session *session, enum kw_topic_kind kind, const char *name, size_t len,
                            struct kw_str *out) {
    struct kw_subscriber *sub = session->cold->sub;
    struct kw_membership *member = member_find(sub, kind, name, len);
    struct kw_str copy = {0};
    kw_str_append(&copy, name, len); /* the name may be freed with its topic */
    if (member) member_free(member);
    confirm(out, kw_session_resp(session), kw_topic_verbs[kind].unsubscribe, copy.data, copy.len,
            confirmation_count(sub, kind));
    kw_str_deinit(&copy);
}

/* Starts counting the commands that are sent to nodes for this client's UNSUBSCRIBE. */
static void unsubscribing_begin(struct kw_session *session) {
    struct kw_unsubscribing *unsubscribing = kw_calloc(1, sizeof(*unsubscribing));
    unsubscribing->pending = 1; /* released by unsubscribing_end() */
    session->worker->pubsub->unsubscribing = unsubscribing;
}

void kw_pubsub_unsubscribing_step(struct kw_unsubscribing *unsubscribing) {
    KW_ASSERT(unsubscribing->pending > 0);
    if (--unsubscribing->pending > 0) return;
    if (unsubscribing->done) unsubscribing->done(unsubscribing->worker, unsubscribing->ctx);
    if (unsubscribing->session) {
        unsubscribing->session->cold->sub->unsubscribing = NULL;
        kw_reply_queue_complete(unsubscribing->session->worker, unsubscribing->req);
    }
    kw_free(unsubscribing);
}

/* Call after all commands are sent. Replies now, or defers the reply until the last node has confirmed. */
static void unsubscribing_end(struct kw_session *session, struct kw_str *out) {
    struct kw_worker *worker = session->worker;
    struct kw_unsubscribing *unsubscribing = worker->pubsub->unsubscribing;
    worker->pubsub->unsubscribing = NULL;
    if (unsubscribing->pending > 1) {
        struct kw_request *req = kw_request_new(worker);
        req->plan.flags |= KW_REQF_LOCAL | KW_REQF_EXCLUSIVE;
        kw_request_enqueue(&session->pipeline, req);
        req->delivery.is_silent = false;
        kw_request_reply_text(worker, req, out->data, out->len);
        kw_str_clear(out);
        unsubscribing->session = session;
        unsubscribing->req = req;
        subscriber_of(session)->unsubscribing = unsubscribing;
    }
    kw_pubsub_unsubscribing_step(unsubscribing);
}

void kw_pubsub_reset(struct kw_session *session, struct kw_str *out) {
    unsubscribing_begin(session);
    kw_pubsub_leave(session);
    unsubscribing_end(session, out);
}

void kw_pubsub_close(struct kw_session *session, kw_thread_fn *done, void *ctx) {
    struct kw_pubsub *pubsub = session->worker->pubsub;
    struct kw_unsubscribing *unsubscribing = pubsub->unsubscribing = kw_malloc(sizeof(*unsubscribing));
    *unsubscribing = (struct kw_unsubscribing){.pending = 1, .done = done, .worker = session->worker, .ctx = ctx};
    kw_session_close(session);
    pubsub->unsubscribing = NULL;
    kw_pubsub_unsubscribing_step(unsubscribing);
}

void kw_pubsub_unsubscribe(struct kw_session *session, enum kw_topic_kind kind, const struct kw_arg *names,
                           size_t count, struct kw_str *out) {
    struct kw_subscriber *sub = subscriber_of(session);
    unsubscribing_begin(session);
    for (size_t i = 0; i < count; i++) unsubscribe_one(session, kind, names[i].data, names[i].len, out);
    if (count == 0 && sub->tables[kind].count == 0) {
        confirm(out, kw_session_resp(session), kw_topic_verbs[kind].unsubscribe, NULL, 0,
                confirmation_count(sub, kind));
    }
    struct kw_table_node *next = count == 0 ? kw_table_next(&sub->tables[kind], NULL) : NULL;
    for (struct kw_table_node *node = next; node; node = next) {
        next = kw_table_next(&sub->tables[kind], node);
        unsubscribe_one(session, kind, node->key, node->len, out);
    }
    update_subscribed(session);
    unsubscribing_end(session, out);
}

void kw_pubsub_leave(struct kw_session *session) {
    struct kw_subscriber *sub = session->cold ? session->cold->sub : NULL;
    if (!sub) return;
    kw_pubsub_cut_leave(sub);
    if (sub->wait) wait_free(sub->wait);
    if (sub->unsubscribing) sub->unsubscribing->session = NULL;
    for (struct kw_membership *member = kw_pubsub_next_membership(session, NULL), *next; member; member = next) {
        next = kw_pubsub_next_membership(session, member);
        member_free(member);
    }
    for (int kind = 0; kind < KW_TOPIC_KINDS; kind++) kw_table_deinit(&sub->tables[kind]);
    kw_free(sub);
    session->cold->sub = NULL;
    session->subscribed = false;
}

/* ---- messages */

int kw_pubsub_append_tail(struct kw_outq *to, struct kw_pool *pool, const struct kw_outq *frame, size_t skip) {
    int err = 0;
    for (const struct kw_seg *seg = frame->head; seg && !err; seg = seg->next) {
        if (seg->len > skip) err = kw_outq_add_try(to, pool, seg->chunk, seg->off + skip, seg->len - skip);
        skip -= skip < seg->len ? skip : seg->len;
    }
    return err;
}

static int append_frame(struct kw_outq *to, struct kw_pool *pool, const struct kw_outq *frame, char first) {
    if (frame->bytes < KW_REF_MIN && frame->head->len == frame->bytes) {
        char *copy = kw_outq_copy_try(to, pool, frame->head->chunk->data + frame->head->off, frame->bytes, 4096);
        if (!copy) return -1;
        *copy = first;
        return 0;
    }
    if (!kw_outq_copy_try(to, pool, &first, 1, 64)) return -1;
    return kw_pubsub_append_tail(to, pool, frame, 1);
}

/* Closes the member's client, which frees all its memberships. Returns the next member, or NULL if none is left. */
static struct kw_membership *close_subscriber(struct kw_membership *member) {
    struct kw_membership *next = LIST_NEXT(member, entry);
    while (next && next->session == member->session) next = LIST_NEXT(next, entry);
    kw_session_close(member->session);
    return next;
}

/* A SUBSCRIBE can wait for several commands, and PUBLISH counts the client as soon as one of them has run. */
static struct kw_outq *early_queue(const struct kw_membership *member) {
    struct kw_subscribe_wait *wait = member->session->cold->sub->wait;
    wait->drops_early |= wait->early.bytes > EARLY_MAX;
    if (wait->drops_early) kw_outq_clear(&wait->early, member->session->worker->pool);
    return !wait->drops_early && kw_pubsub_topic_counts(member->topic, member->serial) ? &wait->early : NULL;
}

/* Returns the queue for the member's copy of the current message, or NULL if it gets none from this process. */
static struct kw_outq *queue_of(const struct kw_membership *member) {
    if (KW_UNLIKELY(member->session->pipeline.close_after_reply)) return NULL; /* it may have had a gap */
    if (KW_UNLIKELY(member->pending)) return early_queue(member);
    if (KW_UNLIKELY(member->cut != NULL)) return kw_pubsub_cut_route(member->cut, member->session);
    return kw_session_push_queue(member->session);
}

void kw_pubsub_deliver(struct kw_pubsub_topic *topic, const struct kw_outq *frame) {
    struct kw_pool *pool = topic->pubsub->worker->pool;
    struct kw_membership *next;
    for (struct kw_membership *member = LIST_FIRST(&topic->members); member; member = next) {
        next = LIST_NEXT(member, entry);
        struct kw_session *session = member->session;
        if (session->pipeline.closing) continue;
        if (member->client_name) continue; /* receives only notifications; see kw_pubsub_notify() */
        struct kw_outq *to = queue_of(member);
        if (!to) continue;
        /* Disconnect the client if memory is exhausted or its output is over the limit. */
        if (!frame || append_frame(to, pool, frame, session->pipeline.resp3 ? '>' : '*') ||
            kw_flow_control_over_limit(session)) {
            next = close_subscriber(member);
        }
    }
}

static void put_message(struct kw_str *out, int resp, enum kw_topic_kind kind, const struct kw_arg *name,
                        const struct kw_arg *channel, const struct kw_arg *payload) {
    bool pattern = kind == KW_TOPIC_PATTERN;
    kw_str_resp_push(out, resp, pattern ? 4 : 3);
    kw_str_resp_text(out, pattern ? "pmessage" : "message");
    if (pattern) kw_str_resp_bulk(out, name->data, name->len);
    kw_str_resp_bulk(out, channel->data, channel->len);
    kw_str_resp_bulk(out, payload->data, payload->len);
}

void kw_pubsub_notify(struct kw_pubsub_topic *topic, const struct kw_notification *notification) {
    struct kw_worker *worker = topic->pubsub->worker;
    enum kw_topic_kind kind = topic->kind;
    struct kw_str channel = {0}, payload = {0}, text = {0};
    if (!kw_notification_translate(notification, kw_server_limits(worker->server)->databases, &channel, &payload))
        return;
    struct kw_membership *next;
    for (struct kw_membership *member = LIST_FIRST(&topic->members); member; member = next) {
        next = LIST_NEXT(member, entry);
        struct kw_session *session = member->session;
        struct kw_arg name = {member->node.key, member->node.len};
        if (member->pending || notified_member(member) != member || session->pipeline.closing) continue;
        if (member->is_retired != (notification->serial <= member->rename_serial)) continue;
        bool matches = kind == KW_TOPIC_PATTERN
                           ? kw_glob_match(name.data, name.len, channel.data, channel.len, false)
                           : name.len == channel.len && memcmp(name.data, channel.data, name.len) == 0;
        if (!matches) continue;
        kw_str_clear(&text);
        put_message(&text, kw_session_resp(session), kind, &name, &(struct kw_arg){channel.data, channel.len},
                    &(struct kw_arg){payload.data, payload.len});
        struct kw_outq *to = queue_of(member);
        if (!to) continue;
        if (!kw_outq_copy_try(to, worker->pool, text.data, text.len, 4096) || kw_flow_control_over_limit(session)) {
            next = close_subscriber(member);
        }
    }
    kw_str_deinit(&text);
    kw_str_deinit(&channel);
    kw_str_deinit(&payload);
}

/* ---- topology changes */

void kw_pubsub_on_topology(struct kw_worker *worker) {
    kw_pubsub_topic_place_all(worker->pubsub);
    kw_pubsub_census_tick(worker->pubsub);
    kw_pubsub_home_advance(worker->pubsub);
    check_waits(worker->pubsub, kw_worker_now_us(worker));
}

void kw_pubsub_tick(struct kw_pubsub *pubsub) {
    if (pubsub->retired_until_us && kw_worker_now_us(pubsub->worker) >= pubsub->retired_until_us) {
        for (struct kw_session *session = pubsub->worker->sessions; session; session = session->next) {
            for (struct kw_membership *member = NULL; (member = kw_pubsub_next_membership(session, member));)
                drop_old_topic(member);
        }
        pubsub->retired_until_us = 0;
    }
    kw_pubsub_gap_tick(pubsub);
    kw_pubsub_lane_merge_all(pubsub);
    /* This precedes kw_pubsub_feed_tick(), which closes feeds without sources. */
    if (pubsub->needs_placement) kw_pubsub_topic_place_all(pubsub);
    kw_pubsub_home_advance(pubsub);
    kw_pubsub_census_tick(pubsub);
    kw_pubsub_feed_tick(pubsub);
    check_waits(pubsub, kw_worker_now_us(pubsub->worker));
}

/* ---- messages generated by the proxy */

/* Looks up the topic by name, because an earlier delivery may have disconnected its last subscriber and freed it. */
static void publish_to_topic(struct kw_pubsub *pubsub, enum kw_topic_kind kind, const struct kw_arg *name,
                             const struct kw_arg *channel, const struct kw_arg *text) {
    struct kw_pool *pool = pubsub->worker->pool;
    struct kw_pubsub_topic *topic = kw_pubsub_topic_find(pubsub, kind, name->data, name->len);
    struct kw_str frame = {0};
    struct kw_outq queue = {0};
    if (!topic) return;
    put_message(&frame, 3, kind, name, channel, text);
    kw_pubsub_deliver(topic, kw_outq_copy_try(&queue, pool, frame.data, frame.len, frame.len) ? &queue : NULL);
    kw_outq_clear(&queue, pool);
    kw_str_deinit(&frame);
}

void kw_pubsub_publish_local(struct kw_worker *worker, const struct kw_arg *channel, const struct kw_arg *text) {
    struct kw_pubsub *pubsub = worker->pubsub;
    const struct kw_table *patterns = &pubsub->topics[KW_TOPIC_PATTERN];
    struct kw_args matching = {0};
    pubsub->delivering.node = NULL;
    for (struct kw_table_node *node = NULL; (node = kw_table_next(patterns, node));) {
        if (kw_glob_match(node->key, node->len, channel->data, channel->len, false))
            kw_args_add(&matching, &(struct kw_arg){node->key, node->len}, 1);
    }
    publish_to_topic(pubsub, KW_TOPIC_CHANNEL, channel, channel, text);
    for (size_t i = 0; i < matching.argc; i++)
        publish_to_topic(pubsub, KW_TOPIC_PATTERN, &matching.argv[i], channel, text);
    kw_args_deinit(&matching);
}
