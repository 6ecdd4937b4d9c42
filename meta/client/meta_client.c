/*
 * Tracks the calls of a metadata client. A call gets a tag and is written to the current node at the end of the loop
 * iteration. When the reply for that tag arrives, the callback runs and the call is freed.
 *
 * Every node that is up reports the leader in its heartbeats. The highest term wins, because a frozen or partitioned
 * leader does not know its successor. When the current node changes, the calls that were sent are in doubt. They are
 * resent in order if that is safe, and otherwise fail. With KW_META_LEADER, they first wait until the leader has passed
 * a probe that needs a quorum.
 *
 * Cancellation can race with a grant, so a canceled call is kept until the service acknowledges the cancellation. If
 * the lock was granted first, the call is resent and canceled immediately, which releases the lock.
 *
 * Many clients share a connection, which is dropped above KW_META_UNSENT_MAX. So a call that is too large fails without
 * being sent, and calls wait here while the node has not read the earlier ones.
 */
#include "meta/client/meta_client.h"

#include <stdio.h>
#include <string.h>
#include <sys/queue.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/resp/resp.h"
#include "base/table.h"

enum {
    RETRY_MS = 10, /* timer interval while calls wait to be sent */
    TICK_MS = 250, /* longest timer interval */
    REQUEST_TIMEOUT_MS = 5000,
    CANCEL_TIMEOUT_MS = 30 * 1000, /* how long a canceled call is tracked */
    FAREWELL_MS = 300,
    REDIRECT_MS = 500,      /* how long a redirected call waits for the leader to become the current node */
    REDIRECTS_MAX = 3,      /* per call */
    ATTEMPT_MIN_MS = 100,   /* a shorter wait for a reply would only leave the call in doubt */
    CONNECT_MAX_MS = 1000,  /* KW_META_SEQUENTIAL */
    ARGUMENT_OVERHEAD = 16, /* bytes of RESP, at most */
};

struct kw_meta_call {
    struct kw_table_node node;
    TAILQ_ENTRY(kw_meta_call) entry;
    uint64_t tag;
    uint64_t due_ms;   /* deadline; 0: it was aborted, and the timer fails it */
    uint64_t until_ms; /* end of the command's wait; 0: it does not wait */
    unsigned timeout_ms, block_ms;
    unsigned redirects; /* NOTLEADER replies so far */
    int resp;
    bool grants, at_most_once, internal;
    bool is_too_large; /* it has no frame, and the timer fails it */
    bool sent;         /* to the current node */
    bool in_doubt;     /* an earlier attempt may have run */
    bool canceled;     /* waiting for the service to acknowledge the cancellation */
    bool granted;      /* the lock was granted before that acknowledgment */
    kw_meta_client_reply_fn *fn;
    bool (*leader_fn)(void *ctx, const char *reply, size_t len); /* replaces `fn` with KW_META_LEADER */
    void *ctx;
    struct kw_str frame;     /* owned; RESP, without the wait argument */
    size_t argc;             /* including the wait argument */
    size_t args_at, wait_at; /* offsets of the first argument and of the wait argument */
};

struct kw_meta_client {
    struct kw_meta_client_options opts; /* its strings are not used */
    enum kw_meta_mode mode;
    uv_timer_t timer;
    uint64_t timer_due_ms; /* UINT64_MAX if it is not armed */
    uv_prepare_t flush;
    /* Nodes */
    struct kw_meta_nodes nodes;
    struct kw_meta_node *current; /* gets the calls; may be NULL */
    uint64_t leader_id;           /* newest reported; 0: none yet */
    unsigned next_node;           /* KW_META_SEQUENTIAL: the next one to try */
    struct kw_meta_client_status status;
    bool down; /* all nodes have failed, and that was reported */
    /* Calls */
    struct kw_table calls;            /* by tag */
    TAILQ_HEAD(, kw_meta_call) order; /* in submission order */
    unsigned unsent, canceled;
    size_t bytes;      /* of their frames */
    uint64_t tag;      /* last tag assigned */
    bool ready;        /* there is a current node, and it needs no probe */
    bool is_congested; /* calls wait for send_all(), which keeps them in order */
    uint64_t probe;    /* tag of the quorum probe in flight; 0: none */
    uint64_t retry_ms; /* time of the next probe, or at which redirected calls are resent */
    /* Lock events */
    const struct kw_meta_client_events *events; /* borrowed; NULL: not wanted */
    void *event_ctx;
    uint64_t subscription; /* tag of the request for them in flight; 0: none */
    bool is_subscribed;    /* the current node has confirmed it */
    bool closing;
    void (*closed)(void *ctx);
};

static struct kw_meta_client *client_of(const struct kw_meta_node *node) {
    return KW_CONTAINER_OF(node->nodes, struct kw_meta_client, nodes);
}

static uint64_t earlier(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

static void on_timer(uv_timer_t *timer);

/* Makes the timer fire by `due_ms`, or sooner if the nodes or the unsent calls need it. */
static void arm_timer(struct kw_meta_client *client, uint64_t due_ms) {
    uint64_t now = kw_clock_ms();
    due_ms = earlier(due_ms, now + (client->unsent ? RETRY_MS : TICK_MS));
    due_ms = earlier(due_ms, kw_meta_nodes_due_ms(&client->nodes));
    if (client->timer_due_ms <= due_ms) return;
    client->timer_due_ms = due_ms;
    uv_update_time(client->timer.loop);
    uv_timer_start(&client->timer, on_timer, due_ms > now ? due_ms - now : 0, 0);
}

/* ---- sending ---- */

/* Sends the call if it waits to be sent and the current node can take it. */
static void send_call(struct kw_meta_client *client, struct kw_meta_call *call) {
    if (call->sent || !call->due_ms || !client->ready) return;
    uint64_t now = kw_clock_ms();
    if (call->redirects && now < client->retry_ms) return;
    client->is_congested |=
        client->mode == KW_META_LEADER && kw_meta_nodes_unsent(client->current) > KW_META_UNSENT_MAX / 2;
    if (client->is_congested) return;
    struct kw_str *out = kw_meta_nodes_command(client->current, call->tag, call->argc);
    size_t head = call->until_ms ? call->wait_at : call->frame.len;
    kw_str_append(out, call->frame.data + call->args_at, head - call->args_at);
    if (call->until_ms) {
        /* Send at least 1, because 0 would make the command nonblocking. */
        kw_str_resp_count(out, call->until_ms > now ? call->until_ms - now : 1);
        kw_str_append(out, call->frame.data + head, call->frame.len - head);
    }
    KW_ASSERT(client->unsent > 0);
    call->sent = true;
    client->unsent--;
    if (call->canceled) {
        kw_meta_nodes_command(client->current, call->tag, 0);
    } else if (client->mode == KW_META_LEADER) {
        call->due_ms = (call->until_ms > now ? call->until_ms : now) + call->timeout_ms;
    } else if (client->mode == KW_META_SEQUENTIAL) {
        uint64_t left_ms = call->due_ms > now + ATTEMPT_MIN_MS ? call->due_ms - now : ATTEMPT_MIN_MS;
        if (!call->at_most_once) left_ms = earlier(left_ms, call->timeout_ms / 2); /* leaves time for another node */
        kw_meta_nodes_expect_reply(client->current, left_ms + call->block_ms);
    }
}

static void send_all(struct kw_meta_client *client) {
    client->is_congested = false;
    for (struct kw_meta_call *call = TAILQ_FIRST(&client->order); call && client->unsent && client->ready;
         call = TAILQ_NEXT(call, entry))
        send_call(client, call);
}

/* Fills in the rest of a new call, and sends it if possible. */
static struct kw_meta_call *add_call(struct kw_meta_client *client, const struct kw_meta_call *fields) {
    struct kw_meta_call *call = kw_malloc(sizeof(*call));
    *call = *fields;
    call->tag = ++client->tag;
    call->due_ms = call->is_too_large ? 0 : kw_clock_ms() + call->timeout_ms;
    kw_table_add(&client->calls, &call->node, &call->tag, sizeof(call->tag));
    TAILQ_INSERT_TAIL(&client->order, call, entry);
    client->unsent++;
    client->bytes += call->frame.len;
    send_call(client, call);
    /* With KW_META_SEQUENTIAL, the timer picks a node to try. */
    arm_timer(client, client->mode == KW_META_SEQUENTIAL || call->is_too_large ? 0 : UINT64_MAX);
    return call;
}

static void remove_call(struct kw_meta_client *client, struct kw_meta_call *call) {
    KW_ASSERT((call->sent || client->unsent > 0) && (!call->canceled || client->canceled > 0));
    kw_table_remove(&client->calls, &call->node);
    TAILQ_REMOVE(&client->order, call, entry);
    if (!call->sent) client->unsent--;
    if (call->canceled) client->canceled--;
    client->bytes -= call->frame.len;
    kw_str_deinit(&call->frame);
    kw_free(call);
}

/* Takes a call back from the current node. If it may have run and must not run twice, aborts it. */
static void requeue(struct kw_meta_client *client, struct kw_meta_call *call, bool doubt) {
    if (!call->sent) return;
    call->sent = false;
    client->unsent++;
    call->in_doubt = call->in_doubt || doubt;
    if (call->in_doubt && call->at_most_once) call->due_ms = 0;
    if (!call->canceled) call->due_ms = earlier(call->due_ms, kw_clock_ms() + call->timeout_ms);
}

/* Checks that the leader has a quorum. One probe serves all waiting calls. */
static void send_probe(struct kw_meta_client *client) {
    const struct kw_arg argv[] = {{"LOCK", 4}, {"CHECK", 5}, {"-", 1}, {"OWNER", 5}, {"-", 1}};
    client->probe = ++client->tag;
    kw_resp_command_append_args(kw_meta_nodes_command(client->current, client->probe, KW_ARRAY_LEN(argv)), argv,
                                KW_ARRAY_LEN(argv));
}

static void schedule_probe(struct kw_meta_client *client) {
    client->ready = false;
    client->retry_ms = kw_clock_ms() + RETRY_MS;
    arm_timer(client, client->retry_ms);
}

static void send_subscribe(struct kw_meta_client *client) {
    const struct kw_arg argv[] = {{"KEYWAY", 6}, {"EVENTS", 6}};
    if (!client->events || client->is_subscribed) return;
    client->subscription = ++client->tag;
    kw_resp_command_append_args(kw_meta_nodes_command(client->current, client->subscription, 2), argv, 2);
}

static void set_subscribed(struct kw_meta_client *client, bool is_subscribed) {
    client->subscription = 0;
    if (client->is_subscribed == is_subscribed) return;
    client->is_subscribed = is_subscribed;
    client->events->on_subscription(client->event_ctx, is_subscribed);
}

/* ---- outcomes ---- */

/* Tells the caller that there will be no reply. `err` applies only if the command may have run. */
static void report_failure(const struct kw_meta_call *call, int err) {
    static const char doubt[] = "-INDOUBT the metadata service did not respond in time, so the command may or may not "
                                "have been applied. It is safe to retry with the same REQ\r\n";
    static const char none[] =
        "-NOQUORUM the metadata service has no reachable leader. No changes were made. Try again later\r\n";
    static const char large[] = "-ERR the command is too large for the metadata service (limit: 2 MB). No changes were "
                                "made. Send shorter or fewer arguments.\r\n";
    bool may_have_run = call->sent || call->in_doubt;
    const char *reply = may_have_run ? doubt : none;
    if (call->is_too_large) reply = large;
    if (call->fn) call->fn(call->ctx, may_have_run ? err : KW_EUNREACHABLE, NULL, 0);
    if (call->leader_fn) call->leader_fn(call->ctx, reply, strlen(reply));
}

/* Returns true if the reply grants a lock, which it does with a token. */
static bool is_grant(const struct kw_meta_call *call, const char *reply) {
    return call->grants && reply[0] == ':' && reply[1] != '0';
}

/* Also drops the calls that have failed. One that may still be granted a lock is tracked until that is released. */
void kw_meta_client_cancel(struct kw_meta_client *client, struct kw_meta_call *call) {
    if (!call->grants || (!call->sent && !call->in_doubt)) {
        remove_call(client, call);
        return;
    }
    client->canceled += !call->canceled;
    call->canceled = true;
    call->due_ms = kw_clock_ms() + CANCEL_TIMEOUT_MS;
    if (call->sent) {
        kw_meta_nodes_command(client->current, call->tag, 0);
    } else {
        send_call(client, call);
    }
}

static void on_canceled_reply(struct kw_meta_client *client, struct kw_meta_call *call, const char *reply, size_t len) {
    if (!kw_arg_equals((struct kw_arg){reply, len}, "+LEFT\r\n")) {
        call->granted = is_grant(call, reply);
    } else if (call->granted) {
        call->granted = false;
        requeue(client, call, true);
        send_call(client, call);
    } else {
        remove_call(client, call);
    }
}

static void complete_call(struct kw_meta_client *client, struct kw_meta_call *call, const char *reply, size_t len) {
    struct kw_str text = {0};
    bool convert =
        call->resp == 2 && client->mode != KW_META_SEQUENTIAL && kw_meta_frame_to_resp2(&text, reply, len) == 0;
    bool granted = is_grant(call, reply);
    struct kw_arg value = convert ? (struct kw_arg){text.data, text.len} : (struct kw_arg){reply, len};
    if (call->fn) call->fn(call->ctx, 0, value.data, value.len);
    bool delivered = !call->leader_fn || call->leader_fn(call->ctx, value.data, value.len);
    kw_str_deinit(&text);
    if (delivered || !granted) {
        remove_call(client, call);
        return;
    }
    requeue(client, call, true);
    kw_meta_client_cancel(client, call);
}

/* Returns true if the call will be retried after a reply for which kw_meta_frame_rejection() has returned `code`. */
static bool retry_call(struct kw_meta_client *client, struct kw_meta_call *call, int code, struct kw_arg reply) {
    struct kw_arg address, text = kw_meta_frame_error_text(reply.data, reply.len);
    bool redirected = kw_meta_frame_is_notleader(reply.data, reply.len, &address) && !client->nodes.opts.proxies;
    struct kw_meta_node *leader = redirected ? kw_meta_nodes_learn(&client->nodes, address) : NULL;
    char why[KW_META_WHY_SIZE];
    switch (client->mode) {
    case KW_META_ANY_NODE:
        if (!leader || leader->failed || call->internal || call->redirects == REDIRECTS_MAX) return false;
        requeue(client, call, false);
        call->redirects++;
        client->retry_ms = kw_clock_ms() + REDIRECT_MS;
        break;
    case KW_META_LEADER:
        if (code == KW_ELIMIT) return false;
        requeue(client, call, code == KW_EINDOUBT);
        schedule_probe(client);
        break;
    case KW_META_SEQUENTIAL:
        requeue(client, call, code == KW_EINDOUBT);
        snprintf(why, sizeof(why), "%.*s", (int)text.len, text.data);
        kw_meta_nodes_fail(client->current, code, why);
        client->nodes.wanted = leader;
        break;
    }
    arm_timer(client, UINT64_MAX);
    return true;
}

/* Replies from a former node are ignored, because its calls are resent to the current one. */
static void on_reply(struct kw_meta_node *node, uint64_t tag, const char *reply, size_t len) {
    struct kw_meta_client *client = client_of(node);
    if (node != client->current) return;
    int code = reply ? kw_meta_frame_rejection(reply, len) : 0;
    struct kw_table_node *found = kw_table_find(&client->calls, &tag, sizeof(tag));
    struct kw_meta_call *call = found ? KW_CONTAINER_OF(found, struct kw_meta_call, node) : NULL;
    if (client->probe && tag == client->probe) {
        client->probe = 0;
        client->ready = code != KW_ENOTLEADER && code != KW_ECLOSED;
        if (!client->ready) schedule_probe(client);
        if (client->ready) send_subscribe(client);
        send_all(client);
    } else if (client->subscription && tag == client->subscription) {
        set_subscribed(client, reply && reply[0] == '+');
        if (!client->is_subscribed) schedule_probe(client);
    } else if (!call || !call->sent || (code && retry_call(client, call, code, (struct kw_arg){reply, len}))) {
        return;
    } else if (call->canceled) {
        if (reply) on_canceled_reply(client, call, reply, len);
    } else if (!reply || (code && code != KW_EINDOUBT && call->in_doubt)) {
        /* Only this attempt was rejected. An earlier one, whose reply was lost, may have run. */
        report_failure(call, reply ? KW_ELINKLOST : KW_ELIMIT);
        requeue(client, call, true);
        kw_meta_client_cancel(client, call);
    } else {
        complete_call(client, call, reply, len);
    }
    if (client->closing) arm_timer(client, 0);
}

static void abort_all(struct kw_meta_client *client) {
    for (struct kw_meta_call *call = TAILQ_FIRST(&client->order); call; call = TAILQ_NEXT(call, entry))
        call->due_ms = 0;
}

/* Fails the calls that were aborted or have timed out. Returns the earliest deadline of the others. */
static uint64_t expire_calls(struct kw_meta_client *client, uint64_t now_ms) {
    uint64_t due_ms = UINT64_MAX;
    for (struct kw_meta_call *call = TAILQ_FIRST(&client->order), *next; call; call = next) {
        /* With KW_META_SEQUENTIAL, the connection has the deadline for the reply. */
        bool exempt = call->sent && call->due_ms && client->mode == KW_META_SEQUENTIAL;
        bool expired = !exempt && now_ms >= call->due_ms;
        if (expired && !call->canceled) report_failure(call, call->due_ms ? KW_ETIMEOUT : KW_ELINKLOST);
        next = TAILQ_NEXT(call, entry); /* only now, because the callback may cancel other calls */
        if (expired) {
            (call->canceled ? remove_call : kw_meta_client_cancel)(client, call);
        } else if (!exempt) {
            due_ms = earlier(due_ms, call->due_ms);
        }
    }
    return due_ms;
}

/* ---- choosing a node ---- */

/* Takes the leader from the heartbeat with the highest term, and connects to it if it is a member that is not known. */
static void update_leader(struct kw_meta_client *client) {
    struct kw_meta_nodes *nodes = &client->nodes;
    const struct kw_meta_node *newest = NULL;
    for (unsigned i = 0; i < nodes->count; i++) {
        if (nodes->list[i]->leader_id && (!newest || nodes->list[i]->term > newest->term)) newest = nodes->list[i];
    }
    if (!newest) return;
    bool is_new = client->leader_id != newest->leader_id;
    if (is_new) client->retry_ms = 0;
    client->leader_id = newest->leader_id;
    for (unsigned i = 0; i < nodes->count; i++) {
        if (nodes->list[i]->id == client->leader_id) return;
    }
    struct kw_meta_node *leader = kw_meta_nodes_learn(nodes, kw_arg_of(newest->leader));
    if (leader && is_new) kw_meta_nodes_retry(leader); /* it may have just restarted */
}

/* Returns a higher number for a better node, or 0 if the node must not get calls. */
static int rank(const struct kw_meta_client *client, const struct kw_meta_node *node) {
    if (!node || !node->up) return 0;
    bool leads = client->leader_id && node->id == client->leader_id;
    if (client->mode == KW_META_LEADER) return leads ? 1 : 0;
    if (node->overdue) return 1; /* its host may be down along with a primary, and another node reports the fence */
    if (!node->leader_id || node->leader_id != client->leader_id) return 2; /* it receives no updates */
    return leads ? 4 : 3;
}

static void set_current(struct kw_meta_client *client, struct kw_meta_node *node) {
    client->current = node;
    client->ready = node && client->mode != KW_META_LEADER;
    client->probe = client->retry_ms = 0;
    set_subscribed(client, false);
    for (struct kw_meta_call *call = TAILQ_FIRST(&client->order); call; call = TAILQ_NEXT(call, entry))
        requeue(client, call, true);
    client->status.up = node != NULL;
    if (!node) return;
    client->down = false;
    client->status = (struct kw_meta_client_status){.up = true};
    if (!client->ready) send_probe(client);
}

static void on_change(struct kw_meta_node *changed) {
    struct kw_meta_client *client = client_of(changed);
    struct kw_meta_client_status *status = &client->status;
    update_leader(client);
    struct kw_meta_node *best = rank(client, client->current) ? client->current : NULL;
    for (unsigned i = 0; i < client->nodes.count; i++) {
        if (rank(client, client->nodes.list[i]) > rank(client, best)) best = client->nodes.list[i];
    }
    bool switched = best != client->current;
    if (switched) set_current(client, best);
    if (best && (switched || best == changed)) {
        memcpy(status->node, best->address, sizeof(status->node));
        snprintf(status->leader, sizeof(status->leader), "%s", best->leader_id ? best->leader : "");
        status->overdue = best->overdue;
        status->leader_id = best->leader_id;
        status->applied_index = best->applied_index;
        if (switched || !best->overdue) status->last_seen_ms = kw_clock_ms();
    }
    if (best && switched && client->opts.on_link) client->opts.on_link(client->opts.ctx, true, status);
    send_all(client);
    if ((!best || switched || best == changed) && client->opts.on_status)
        client->opts.on_status(client->opts.ctx, status);
    arm_timer(client, UINT64_MAX);
}

static void on_down(struct kw_meta_node *node, int err, const char *why) {
    struct kw_meta_client *client = client_of(node);
    struct kw_meta_client_status *status = &client->status;
    if (!client->current || client->current == node) {
        memcpy(status->node, node->address, sizeof(status->node));
        snprintf(status->why, sizeof(status->why), "%s", why);
        status->err = err;
        status->timed_out |= err == KW_ETIMEOUT;
        status->empty |= err == KW_EUNKNOWN;
    }
    client->nodes.wanted = NULL;
    if (client->mode == KW_META_SEQUENTIAL && err == KW_EINVALID) abort_all(client);
    on_change(node);
    arm_timer(client, 0);
}

static void on_push(struct kw_meta_node *node, const struct kw_meta_push *push) {
    struct kw_meta_client *client = client_of(node);
    if (node != client->current) return;
    if (push->kind == KW_META_PUSH_LOCK && client->events) {
        client->events->on_event(client->event_ctx, &push->bytes, &push->text);
    } else if (client->opts.on_push) {
        client->opts.on_push(client->opts.ctx, push);
    }
}

/* ---- the loop ---- */

static void on_flush(uv_prepare_t *handle) {
    struct kw_meta_client *client = handle->data;
    kw_meta_nodes_flush(&client->nodes);
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_meta_client *client = handle->data;
    void (*closed)(void *ctx) = client->closed;
    void *ctx = client->opts.ctx;
    kw_table_deinit(&client->calls);
    kw_free(client);
    if (closed) closed(ctx);
}

static void on_flush_closed(uv_handle_t *handle) {
    struct kw_meta_client *client = handle->data;
    uv_close((uv_handle_t *)&client->timer, on_timer_closed);
}

static void close_now(struct kw_meta_client *client) {
    KW_ASSERT(client->closing && TAILQ_EMPTY(&client->order));
    client->current = NULL;
    kw_meta_nodes_deinit(&client->nodes);
    uv_timer_stop(&client->timer);
    uv_close((uv_handle_t *)&client->flush, on_flush_closed);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_meta_client *client = timer->data;
    struct kw_meta_nodes *nodes = &client->nodes;
    uint64_t now = kw_clock_ms();
    client->timer_due_ms = UINT64_MAX;
    kw_meta_nodes_check(nodes, now);
    bool outage = !client->down;
    for (unsigned i = 0; i < nodes->count; i++) outage = outage && nodes->list[i]->failed;
    client->down |= outage;
    if (outage && client->mode == KW_META_ANY_NODE) abort_all(client);
    uint64_t due_ms = expire_calls(client, now);
    if (client->closing && TAILQ_EMPTY(&client->order)) {
        close_now(client);
        return;
    }
    if (outage && client->opts.on_link) client->opts.on_link(client->opts.ctx, false, &client->status);
    if (client->current && !client->ready && !client->probe && now >= client->retry_ms) send_probe(client);
    if (client->mode == KW_META_SEQUENTIAL && client->unsent && !nodes->wanted) {
        KW_ASSERT(nodes->count > 0);
        nodes->wanted = nodes->list[client->next_node++ % nodes->count];
    }
    send_all(client);
    arm_timer(client, due_ms > now + RETRY_MS ? due_ms : now + RETRY_MS);
}

/* ---- public ---- */

int kw_meta_client_new(struct kw_meta_client **out, uv_loop_t *loop, const struct kw_meta_client_options *opts) {
    static const struct kw_meta_nodes_hooks hooks = {on_change, on_down, on_reply, on_push};
    struct kw_meta_client *client = kw_calloc(1, sizeof(*client));
    int err = kw_meta_nodes_init(&client->nodes, opts->nodes, &opts->connection);
    if (err != 0) {
        kw_free(client);
        return err;
    }
    client->nodes.loop = loop;
    client->nodes.hooks = &hooks;
    client->opts = *opts;
    client->mode = opts->connection.mode;
    if (!opts->request_timeout_ms) client->opts.request_timeout_ms = REQUEST_TIMEOUT_MS;
    memcpy(client->status.node, client->nodes.list[0]->address, sizeof(client->status.node));
    TAILQ_INIT(&client->order);
    uv_timer_init(loop, &client->timer);
    uv_prepare_init(loop, &client->flush);
    client->timer.data = client->flush.data = client;
    uv_prepare_start(&client->flush, on_flush);
    client->timer_due_ms = UINT64_MAX;
    arm_timer(client, 0);
    *out = client;
    return 0;
}

const struct kw_meta_client_status *kw_meta_client_status(const struct kw_meta_client *client) {
    return &client->status;
}

struct kw_meta_node *kw_meta_client_node(const struct kw_meta_client *client) {
    return client->current;
}

static void add_request(struct kw_meta_client *client, const struct kw_meta_client_request *request) {
    struct kw_resp_reader reader = kw_resp_reader_over(request->command.data, request->command.len);
    size_t argc = kw_resp_take_array(&reader);
    KW_ASSERT(argc > 0 && (request->resp == 2 || request->resp == 3));
    unsigned timeout_ms = request->timeout_ms ? request->timeout_ms : client->opts.request_timeout_ms;
    if (client->mode == KW_META_SEQUENTIAL) {
        KW_ASSERT(TAILQ_EMPTY(&client->order));
        client->nodes.opts.connect_timeout_ms = (unsigned)earlier(timeout_ms, CONNECT_MAX_MS);
    }
    add_call(client, &(struct kw_meta_call){.frame = request->command,
                                            .argc = argc,
                                            .args_at = (size_t)(reader.cursor.at - request->command.data),
                                            .resp = request->resp,
                                            .timeout_ms = timeout_ms,
                                            .block_ms = request->block_ms,
                                            .at_most_once = !request->idempotent,
                                            .internal = request->internal,
                                            .fn = request->fn,
                                            .ctx = request->ctx});
}

int kw_meta_client_send(struct kw_meta_client *client, const struct kw_meta_client_request *request) {
    KW_ASSERT(client->mode != KW_META_LEADER);
    struct kw_str command = request->command;
    bool any_node = client->mode == KW_META_ANY_NODE;
    bool exceeds = client->calls.count >= KW_META_CLIENT_REQUESTS_MAX ||
                   command.len > KW_META_CLIENT_REQUEST_BYTES_MAX || client->bytes + command.len > KW_META_UNSENT_MAX;
    int err = any_node && exceeds && !request->internal ? KW_ELIMIT : 0;
    if (client->closing || (any_node && client->down)) err = KW_EUNREACHABLE;
    if (err) {
        kw_str_deinit(&command);
    } else {
        add_request(client, request);
    }
    return err;
}

int kw_meta_client_command(struct kw_meta_client *client, kw_meta_client_reply_fn *fn, void *ctx, const char *format,
                           ...) {
    struct kw_meta_client_request request = {.resp = 2, .idempotent = true, .fn = fn, .ctx = ctx};
    va_list values;
    va_start(values, format);
    kw_resp_command_vstart(&request.command, 0, format, values);
    va_end(values);
    return kw_meta_client_send(client, &request);
}

/* Returns the command's wait in ms, or 0. Invalid values are left for the service to reject. */
static uint64_t parse_wait_ms(const struct kw_meta_client_call_request *request) {
    const struct kw_arg *arg = &request->argv[request->wait_at];
    size_t ms = request->wait_at ? kw_arg_digits(arg->data, arg->data + arg->len) : SIZE_MAX;
    return ms < UINT32_MAX ? ms : 0;
}

struct kw_meta_call *kw_meta_client_call(struct kw_meta_client *client,
                                         const struct kw_meta_client_call_request *request) {
    KW_ASSERT(client->mode == KW_META_LEADER && !client->closing);
    KW_ASSERT(request->wait_at < request->argc);
    uint64_t wait_ms = parse_wait_ms(request);
    struct kw_meta_call call = {.argc = request->argc + (request->user ? 3 : 0),
                                .resp = request->resp,
                                .until_ms = wait_ms ? kw_clock_ms() + wait_ms : 0,
                                .timeout_ms = request->timeout_ms,
                                .grants = request->grants,
                                .at_most_once = request->at_most_once,
                                .leader_fn = request->fn,
                                .ctx = request->ctx};
    if (request->user) {
        kw_str_resp_text(&call.frame, "KEYWAY");
        kw_str_resp_text(&call.frame, "AS");
        kw_str_resp_text(&call.frame, request->user);
    }
    size_t bytes = 0;
    for (size_t i = 0; i < request->argc; i++) bytes += request->argv[i].len + ARGUMENT_OVERHEAD;
    call.is_too_large = bytes > KW_META_CLIENT_CALL_BYTES_MAX;
    for (size_t i = 0; i < request->argc && !call.is_too_large; i++) {
        if (wait_ms && i == request->wait_at) {
            call.wait_at = call.frame.len;
        } else {
            kw_str_resp_bulk(&call.frame, request->argv[i].data, request->argv[i].len);
        }
    }
    return add_call(client, &call);
}

void kw_meta_client_limit_calls(struct kw_meta_client *client, unsigned timeout_ms) {
    uint64_t due_ms = kw_clock_ms() + timeout_ms;
    for (struct kw_meta_call *call = TAILQ_FIRST(&client->order); call; call = TAILQ_NEXT(call, entry))
        call->due_ms = earlier(call->due_ms, due_ms);
    arm_timer(client, due_ms);
}

bool kw_meta_client_is_canceling(const struct kw_meta_client *client) {
    return client->canceled > 0;
}

void kw_meta_client_subscribe(struct kw_meta_client *client, const struct kw_meta_client_events *events, void *ctx) {
    KW_ASSERT(client->mode == KW_META_LEADER && events);
    bool subscribed = client->events != NULL;
    client->events = events;
    client->event_ctx = ctx;
    if (!subscribed && client->ready) send_subscribe(client);
}

void kw_meta_client_close(struct kw_meta_client *client, const struct kw_str *farewell, void (*closed)(void *ctx),
                          void *ctx) {
    KW_ASSERT(!client->closing);
    client->closing = true;
    client->closed = closed;
    client->opts = (struct kw_meta_client_options){.ctx = ctx}; /* no more hooks */
    kw_meta_nodes_flush(&client->nodes);                        /* send pending cancellations */
    for (struct kw_meta_call *call; (call = TAILQ_FIRST(&client->order)); remove_call(client, call)) {
        if (call->fn) report_failure(call, KW_ELINKLOST);
    }
    if (farewell) {
        add_request(client, &(struct kw_meta_client_request){
                                .command = *farewell, .resp = 3, .internal = true, .timeout_ms = FAREWELL_MS});
    } else {
        close_now(client);
    }
}
