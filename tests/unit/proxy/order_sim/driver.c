/* Each section has the same calls of proxy/order/ as the file in proxy/request/ that it names. */
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "proxy/request/durable/durable.h"
#include "proxy/upstream/marks.h"
#include "tests/unit/proxy/order_sim/sim.h"

static void complete(struct kw_request *req, uint64_t run) {
    kw_order_queue_remove(req);
    clients_complete(req, run);
}

static void fail(struct kw_request *req, enum kw_order_verdict verdict) {
    sim_check(verdict == KW_VERDICT_FAIL || verdict == KW_VERDICT_IN_DOUBT, NULL, "a verdict does not apply");
    coverage.in_doubt += verdict == KW_VERDICT_IN_DOUBT;
    if (verdict == KW_VERDICT_IN_DOUBT)
        kw_request_reply_error(sim.worker, req, "INDOUBT");
    else if (req->reply.bytes == 0)
        kw_request_reply_error(sim.worker, req, "TIMEOUT");
    kw_order_push_fail_waiting(req);
    complete(req, 0);
}

static const struct link *link_of(const struct kw_request *req) {
    return (const struct link *)req->attempt.link;
}

/* Returns a request whose reply waits on the link, if it is from before that packet. */
static struct kw_request *find_unconfirmed(const struct link *link, unsigned before) {
    for (int client = 0; client < CLIENTS; client++) {
        for (struct kw_request *req = sim.pipelines[client].order.head; req; req = req->order.next) {
            if (req->state == KW_REQ_REPLICATING && link_of(req) == link && req->attempt.seal_number < before)
                return req;
        }
    }
    return NULL;
}

/* ---- route.c */

static struct link *open_link(int node, enum kw_link_kind kind) {
    if (sim.link_count == MAX_LINKS) return NULL;
    struct link *link = sim.links[sim.link_count++] = kw_malloc(sizeof(*link));
    memset(link, 0, offsetof(struct link, packets));
    link->node = node;
    link->base.kind = kind;
    link->is_private = kind == KW_LINK_PRIVATE;
    link->id = sim.module == MODULE ? sim.link_count : 0;
    link->witness = node;
    return link;
}

static int node_of(const struct kw_request *req) {
    const struct node *target = (const struct node *)req->attempt.target;
    return target ? (int)(target - sim.nodes) : sim.routes[req->plan.slot];
}

static struct link *route(const struct kw_request *req, struct link *prefer) {
    int node = node_of(req);
    if (nodes_is_down(node)) return NULL;
    if (req->plan.flags & KW_REQF_EXCLUSIVE) return open_link(node, KW_LINK_PRIVATE);
    enum kw_link_kind kind = req->plan.flags & KW_REQF_ADMIN ? KW_LINK_ADMIN : KW_LINK_SHARED;
    if (prefer && prefer->node == node && prefer->base.kind == kind) return prefer;
    struct link **shared = &sim.shared[node][kind][(req->pipeline->id + sim.link_shift) % SHARED_LINKS];
    if (!*shared) *shared = open_link(node, kind);
    return *shared;
}

void driver_refresh_topology(void) {
    struct kw_routes *routes = &sim.worker->routes;
    routes->open_slots[0] = 0;
    for (int slot = 0; slot < SLOTS; slot++) {
        sim.routes[slot] = sim.slots[slot].owner;
        if (sim.slots[slot].target != NO_NODE) routes->open_slots[0] |= 1U << slot;
    }
    routes->any_open = routes->open_slots[0] != 0;
    routes->seq++;
    kw_order_queue_retry_all(sim.worker);
}

/* ---- transmit.c and bundle.c */

static struct packet *add_packet(struct link *link, enum tag tag) {
    KW_ASSERT(!link->is_lost && link->queued - link->read < MAX_PACKETS);
    bool opens_batch = link->written == link->queued || sim_random(4) == 0;
    if (link->id && opens_batch) link->sent_marks++;
    struct packet *packet = &link->packets[link->queued++ % MAX_PACKETS];
    *packet = (struct packet){.tag = tag, .tag_rejection = link->last_rejection, .mark = link->sent_marks};
    return packet;
}

/* Invariant 2. */
static void check_slot_order(const struct link *link, const struct kw_request *req) {
    bool is_earlier = true;
    for (const struct kw_request *at = req->pipeline->order.head; at; at = at->order.next) {
        if (at == req) is_earlier = false;
        if (at == req || at->plan.slot != req->plan.slot || at->plan.slot < 0) continue;
        if (at->state == KW_REQ_ANSWERED || at->order.is_stale) continue; /* it has run, or will run again */
        bool is_inflight = kw_request_has_link(at);
        sim_check(is_inflight == is_earlier, clients_op_of(req), "a request was sent out of its slot's order");
        if (is_inflight)
            sim_check(at->attempt.link == (struct kw_link *)link, clients_op_of(req), "a slot is using two links");
    }
}

/*
 * A later request for the slot may have seen the first run, even if their keys happen to differ. One that has overtaken
 * that run during a migration has not.
 */
static void check_resend(const struct kw_request *req, const struct op *op) {
    sim_check(sim_now_us() - req->start_us < kw_request_timeout_us(sim.worker), op, "a write was resent too late");
    for (const struct op *earlier = sim.ops[op->client]; earlier < op; earlier++) {
        sim_check(earlier->lost_link_id != req->order.loss.link_id, op, "a resend has left a gap");
    }
    if (!op->unconfirmed_run) return;
    for (const struct op *later = op + 1; later < sim.ops[op->client] + sim.issued[op->client]; later++) {
        bool may_have_seen = later->slot == op->slot && later->status == SUCCEEDED &&
                             later->last_run > op->unconfirmed_run && later->last_run <= op->last_effect;
        sim_check(!may_have_seen, op, "a write was resent after a later one");
    }
}

static void add_member(struct link *link, struct packet *packet, struct kw_request *req) {
    struct op *op = clients_op_of(req);
    sim_trace(op, "is sent to node %d with tag %d", link->node, packet->tag);
    check_slot_order(link, req);
    sim_check(!kw_order_strict_is_part(req) || req->order.is_timed, op, "a part of an atomic command runs by itself");
    kw_request_clear_reply(sim.worker, req);
    req->reply_type = 0;
    req->attempt.link = (struct kw_link *)link;
    req->attempt.sent_us = sim_now_us();
    req->attempt.is_sealed = req->plan.flags & KW_REQF_SEALED && link->id;
    bool has_mark = req->attempt.is_sealed || kw_request_has_provable_write(req) || kw_order_loss_is_pop(req);
    req->attempt.mark = has_mark ? packet->mark : 0;
    if (kw_order_loss_is_pending(req)) check_resend(req, op);
    if (req->attempt.is_sealed) op->flags |= req->plan.flags & KW_REQF_SEALED;
    coverage.flags |= req->plan.flags;
    if (req->attempt.is_sealed) link->has_seals = true;
    req->attempt.needs_no_seal = req->order.is_timed && !req->attempt.is_sealed;
    req->attempt.is_sealed |= req->order.is_timed;
    req->attempt.is_current = false;
    packet->members[packet->count++] = (struct member){.op = op, .req = req, .slot = req->plan.slot};
    packet->asking = req->attempt.asking;
    if (req->order.guard == KW_GUARD_WANTED) packet->needs_entire_slot = true;
}

static void transmit(struct link *link, struct kw_request *req) {
    add_member(link, add_packet(link, req->order.is_follower ? TAG_AFTER : NO_TAG), req);
}

static void send_multis(struct link *link, const struct kw_order_bundle *bundle) {
    for (struct kw_order_multi multi = {0}; kw_order_bundle_next_multi(bundle, &multi); coverage.multis++) {
        struct packet *packet = add_packet(link, bundle->is_chain ? TAG_CHAIN : NO_TAG);
        packet->is_bundle_multi = true;
        packet->has_guard = multi.has_guard;
        for (unsigned i = 0; i < multi.count; i++) {
            kw_order_queue_unpark(multi.members[i]);
            add_member(link, packet, multi.members[i]);
        }
        kw_order_bundle_note_multi_sent(&multi);
    }
}

static bool send_bundle(struct link *link, struct kw_request *first) {
    struct kw_order_bundle bundle;
    if (!kw_order_bundle_collect(&bundle, first)) return false;
    bool can_chain = bundle.count > 1 && link->module == KW_MODULE_LOADED && sim.module == MODULE;
    if (!kw_order_bundle_plan(&bundle, link->module, can_chain)) return false;
    if (bundle.is_chain) (void)add_packet(link, NO_TAG);
    coverage.strict_bundles += bundle.count > 1 && kw_order_strict_applies(first);
    coverage.chains += bundle.is_chain;
    if (bundle.uses_multi) {
        send_multis(link, &bundle);
        return true;
    }
    for (unsigned i = 0; i < bundle.count; i++) {
        kw_order_queue_unpark(bundle.members[i]);
        add_member(link, add_packet(link, TAG_CHAIN), bundle.members[i]);
    }
    return true;
}

/* ---- txn/pipeline.c and the features that take over a parked request */

static bool start_txn(struct kw_request *req, const struct kw_request **batch_last) {
    if (!kw_order_txn_may_start(req, *batch_last)) return false;
    kw_order_txn_start(req);
    bool may_merge = req->order.txn->may_merge;
    clients_op_of(req)->batch = may_merge && *batch_last ? clients_op_of(*batch_last)->batch : ++sim.batches;
    if (may_merge) *batch_last = req;
    return true;
}

/* A batch runs its members in order, or is canceled as a whole. Different batches finish in any order. */
static void finish_batch(int client, unsigned batch) {
    bool is_canceled = sim_random(8) == 0;
    for (struct op *op = sim.ops[client]; op < sim.ops[client] + sim.issued[client]; op++) {
        if (!op->req || !op->txn.is_started || op->batch != batch) continue;
        if (is_canceled)
            kw_order_txn_cancel_start(op->req, false);
        else
            complete(op->req, nodes_apply(op, sim.slots[op->slot].owner));
    }
}

/* As in watch_renewal.c and families/replay.c. */
static void finish_renewal(struct kw_request *req) {
    if (!sim.has_only_locks && sim_random(4) == 0) {
        kw_request_reply_error(sim.worker, req, "A watched key has changed");
        complete(req, 0);
        return;
    }
    kw_order_retry_plan_again(req);
    kw_order_queue_resume(req);
}

static void finish_async(struct op *op) {
    op->req->is_async = false;
    if (op->kind == WATCHED_MULTI)
        finish_renewal(op->req);
    else if (op->kind == WRAPPED_SCRIPT)
        complete(op->req, op->unconfirmed_run);
    else
        kw_order_queue_retry_now(op->req->pipeline);
}

static void take_next_step(struct op *op) {
    op->awaits_step = false;
    if (is_broadcast(op))
        clients_broadcast(op);
    else
        clients_complete(op->req, ++sim.effects);
}

void driver_finish_delegated(int client) {
    if (sim.issued[client] == 0) return;
    unsigned first = sim_random(sim.issued[client]);
    for (unsigned i = 0; i < sim.issued[client]; i++) {
        struct op *op = &sim.ops[client][(first + i) % sim.issued[client]];
        if (!op->req) continue;
        if (op->txn.is_started) {
            finish_batch(client, op->batch);
            return;
        }
        if (op->awaits_step)
            take_next_step(op);
        else if (op->req->is_async)
            finish_async(op);
    }
}

static void renew_watch(struct kw_request *req) {
    coverage.renewals++;
    kw_request_clear_reply(sim.worker, req);
    kw_order_retry_delegate(req);
    req->is_async = true;
}

/* ---- inquiry.c */

static bool allows_resend(struct link *link, struct kw_request *req, enum kw_order_result *result) {
    *result = KW_ORDER_HELD;
    if (sim_random(3) == 0) {
        kw_order_loss_await_report(req);
        return false;
    }
    uint64_t link_id = req->order.loss.link_id;
    struct kw_mark_report report = nodes_report_marks(link->node, sim.links[link_id - 1]);
    if (kw_request_is_read(req) && sim_random(4) == 0) report = (struct kw_mark_report){0}; /* a former owner's */
    bool client_has_left = sim_random(16) == 0;
    enum kw_order_loss_decision decision = kw_order_loss_decide(req, &report, client_has_left);
    coverage.decisions[decision]++;
    sim_trace(clients_op_of(req), "gets decision %d from the report of node %d", decision, link->node);
    if (decision == KW_LOSS_RESEND) {
        sim_check(!client_has_left || kw_request_is_read(req) || kw_order_loss_is_pop(req), clients_op_of(req),
                  "a write outlives its client");
        return true;
    }
    if (decision == KW_LOSS_CONFIRM) {
        kw_order_queue_unpark(req);
        req->attempt.link = (struct kw_link *)link;
        req->attempt.seal_number = link->queued;
        kw_request_set_state(req, KW_REQ_REPLICATING);
        *result = KW_ORDER_SENT;
        return false;
    }
    if (kw_request_is_write(req)) clients_op_of(req)->lost_link_id = link_id;
    kw_request_reply_error(sim.worker, req, decision == KW_LOSS_IN_DOUBT ? "INDOUBT" : "TRYAGAIN");
    kw_order_push_fail_waiting(req);
    complete(req, 0);
    *result = KW_ORDER_COMPLETED;
    return false;
}

/* ---- send.c and exclusive.c */

void driver_send(struct kw_request *req) {
    bool follows = kw_order_arrival_add(req->pipeline, req);
    kw_durable_begin(sim.worker, req);
    struct link *link = kw_order_arrival_is_ready(req->pipeline, req) ? route(req, NULL) : NULL;
    if (link && kw_order_arrival_send(req, link->module, follows))
        transmit(link, req);
    else
        kw_order_arrival_hold(req);
}

static void time_out(struct kw_request *req, enum kw_order_outcome outcome) {
    kw_order_loss_drop_reply(req);
    kw_order_outage_note_timeout(req->pipeline);
    fail(req, kw_order_outcome_judge(req, outcome));
}

static bool shares_timeout(const struct kw_request *req, const struct link *link) {
    const struct kw_order_outage_silence silence = {.is_unresponsive = nodes_is_down(node_of(req)),
                                                    .is_link_new = !link || !link->last_read_us};
    return kw_order_outage_follows_timeout(req) && kw_order_outage_shares_timeout(req, &silence, false);
}

/* The proxy asks on a shared link, before it takes a private one. */
static bool settle_private_loss(struct link *link, struct kw_request *req, enum kw_order_result *result) {
    if (allows_resend(link, req, result)) return true;
    if (*result == KW_ORDER_SENT) return false; /* the link confirms its reply */
    sim.link_count--;
    kw_free(link);
    return false;
}

static enum kw_order_result send_parked(const struct kw_order_step *step) {
    struct kw_request *req = step->req;
    bool is_exclusive = req->plan.flags & KW_REQF_EXCLUSIVE;
    if (kw_request_is_blocking(req) && sim_random(4) == 0) {
        req->is_async = true; /* as for its turn in a wait queue */
        return KW_ORDER_HELD;
    }
    struct link *link = route(req, (struct link *)step->link);
    if (!is_exclusive && step->has_waited && shares_timeout(req, link)) {
        coverage.shared_timeouts++;
        time_out(req, KW_OUTCOME_EXPIRED);
        return KW_ORDER_COMPLETED;
    }
    if (!link) {
        kw_order_pass_await_link(req);
        return KW_ORDER_HELD;
    }
    enum kw_order_result result;
    if (is_exclusive && kw_order_loss_is_pending(req) && !settle_private_loss(link, req, &result)) return result;
    if (!is_exclusive) {
        if (!kw_order_pass_accept_link(step, (struct kw_link *)link, link->module)) return KW_ORDER_HELD;
        if (kw_order_loss_is_pending(req) && !allows_resend(link, req, &result)) return result;
        if (send_bundle(link, req)) return KW_ORDER_SENT;
    }
    kw_order_queue_unpark(req);
    transmit(link, req);
    return KW_ORDER_SENT;
}

static void run_pass(struct kw_pipeline *pipeline) {
    const struct kw_request *batch_last = NULL;
    struct kw_order_pass pass;
    struct kw_order_step step;
    kw_order_pass_begin(&pass, pipeline);
    while (kw_order_pass_next(&pass, &step)) {
        enum kw_order_result result = KW_ORDER_COMPLETED;
        if (step.action == KW_ORDER_SEND) {
            result = send_parked(&step);
        } else if (step.action == KW_ORDER_START) {
            result = start_txn(step.req, &batch_last) ? KW_ORDER_SENT : KW_ORDER_HELD;
        } else if (step.action == KW_ORDER_BATCH) {
            result = batches_join(&step) ? KW_ORDER_SENT : KW_ORDER_HELD;
        } else {
            coverage.overtaken++;
            kw_order_loss_drop_reply(step.req);
            fail(step.req, kw_order_outcome_judge(step.req, KW_OUTCOME_EXPIRED));
        }
        kw_order_pass_report(&pass, &step, result);
    }
    for (const struct kw_request *req = pipeline->order.head; req; req = req->order.next) {
        if (req->state == KW_REQ_PARKED) coverage.holds[req->order.hold]++;
    }
}

void driver_run_passes(bool is_periodic) {
    const struct kw_order_tables *tables = &sim.worker->order;
    for (uint32_t at = tables->waiting_count; at > 0; at--) {
        if (kw_order_pass_is_due(tables->waiting[at - 1], is_periodic)) run_pass(tables->waiting[at - 1]);
    }
}

/* ---- link_events.c, lock_retry.c and rejection.c */

/* Returns false if the request waits for a new watch instead. */
static bool expect_resend(struct kw_request *req, enum kw_order_outcome outcome) {
    enum kw_order_verdict verdict = kw_order_outcome_judge(req, outcome);
    enum kw_order_verdict expected = kw_request_is_watched_exec(req) ? KW_VERDICT_RENEW_WATCH : KW_VERDICT_RESEND;
    sim_check(verdict == expected, clients_op_of(req), "a rejected request is not resent");
    if (verdict == KW_VERDICT_RENEW_WATCH) renew_watch(req);
    return verdict == KW_VERDICT_RESEND;
}

static void on_missing_script(struct kw_request *req) {
    coverage.returned++;
    kw_request_reply_error(sim.worker, req, "NOSCRIPT No matching script");
    if (kw_order_retry_may_repair(req))
        kw_order_retry_resend(req, KW_RETRY_REPAIRED);
    else
        complete(req, 0);
}

static void on_locked(const struct link *link, struct kw_request *req) {
    kw_order_locks_note_rejection(req, link->module, false);
    if (!expect_resend(req, KW_OUTCOME_LOCKED)) return;
    kw_request_reply_error(sim.worker, req, "TRYAGAIN A key was still locked");
    kw_order_locks_resend(req, false);
}

/* As in confirmation.c. A link has room for one such waiter, so a second one ends the first. */
static void end_ask(struct link *link, bool is_confirmed) {
    if (link->ask_waiter.internal.context) kw_order_redirect_end_ask(link->ask_waiter.internal.context, is_confirmed);
    link->ask_waiter.internal.context = NULL;
}

static void await_ask(struct link *link, struct kw_request *req) {
    end_ask(link, true);
    kw_order_redirect_await_ask(req, &link->ask_waiter);
    link->ask_waiter.internal.context = req;
    link->ask_waiter.attempt.is_current = sim_random(2);
}

static void on_redirected(struct link *link, const struct packet *packet, struct kw_request *req) {
    static const char *const errors[] = {
        [MOVED] = "-MOVED 1 host:1\r\n",
        [ASK] = "-ASK 1 host:1\r\n",
        [SPLIT] = "-TRYAGAIN Multiple keys request during rehashing of slot\r\n",
        [UNAVAILABLE] = "-CLUSTERDOWN The cluster is down\r\n",
    };
    const char *text = errors[packet->result];
    if (!packet->is_bundle_multi) {
        kw_request_reply_text(sim.worker, req, text, strlen(text));
    } else if (packet->count == 1 && !packet->has_guard && req->order.needs_multi) {
        kw_order_redirect_keep_error(req, text, strlen(text));
    } else {
        kw_order_bundle_resend_member(req, text, strlen(text));
        return;
    }
    struct kw_order_redirect redirect;
    KW_ASSERT(kw_order_redirect_parse(text, strlen(text), &redirect));
    if (!expect_resend(req, KW_OUTCOME_REDIRECTED)) return;
    if (packet->result == MOVED || packet->result == ASK) redirect.to = (struct kw_node *)&sim.nodes[packet->to];
    if (packet->result == ASK && req->attempt.is_sealed) await_ask(link, req);
    if (packet->result == MOVED) {
        sim.routes[req->plan.slot] = packet->to;
        sim.worker->routes.seq++;
    }
    kw_order_redirect_resend(req, &redirect);
}

static uint64_t kept_run(const struct link *link, const struct kw_request *req) {
    const struct op *op = clients_op_of(req);
    if (op->kind == SPLIT_READ) return op->unconfirmed_slot_runs[req->plan.slot];
    return is_broadcast(op) ? op->node_runs[link->node] : op->unconfirmed_run;
}

/* As kw_request_confirmation_finish() does. */
static void finish(const struct link *link, struct kw_request *req) {
    if (!req->order.is_timed) {
        complete(req, kept_run(link, req));
        return;
    }
    struct kw_pipeline *pipeline = req->pipeline;
    kw_order_timed_read_note_reply(req);
    coverage.repeated_reads += req->state == KW_REQ_PARKED;
    while ((req = kw_order_timed_read_take_next(pipeline))) {
        clients_op_of(req)->was_timed = true;
        coverage.timed_reads++;
        coverage.timed_parts += req->parent != NULL;
        complete(req, kept_run(link, req));
    }
}

static void take_result(const struct member *member) {
    struct kw_request *req = member->req;
    bool is_sealed = req->attempt.is_sealed;
    if (member->op->kind == WRAPPED_SCRIPT && !is_sealed && sim_random(2)) { /* it continues as a transaction */
        member->op->unconfirmed_run = member->run;
        kw_order_retry_delegate(req);
        req->is_async = true;
        return;
    }
    if (!is_sealed) {
        complete(req, member->run);
        return;
    }
    member->op->node_runs[link_of(req)->node] = member->run;
    member->op->unconfirmed_run = member->op->unconfirmed_slot_runs[MAX(member->slot, 0)] = member->run;
    req->attempt.seal_number = link_of(req)->read - 1;
    kw_request_reply_text(sim.worker, req, "+OK\r\n", strlen("+OK\r\n"));
    kw_request_set_state(req, KW_REQ_REPLICATING);
    req->attempt.is_current = kw_order_timed_read_is_current(req, member->age_us, sim_now_us());
    if (!sim.lacks_leases || !(req->plan.flags & KW_REQF_CHECKED)) return;
    kw_order_queue_note_unchecked(req);
    finish(link_of(req), req);
}

void driver_read_reply(struct link *link) {
    if (link->is_lost || link->read == link->executed) return;
    const struct packet *packet = &link->packets[link->read++ % MAX_PACKETS];
    /* The probe for the module precedes the link's first request. */
    link->module = sim.module == NO_MODULE ? KW_MODULE_ABSENT : KW_MODULE_LOADED;
    link->last_read_us = sim_now_us();
    if (packet->result == LOCKED) link->last_rejection = packet->rejection;
    for (const struct member *member = packet->members; member < packet->members + packet->count; member++) {
        if (!member->req) continue;
        if (packet->result != RAN) sim_trace(member->op, "is rejected with result %d", packet->result);
        if (packet->result == RAN) {
            member->req->reply_type = '+';
            kw_order_retry_note_reply(member->req);
            take_result(member);
        } else if (packet->result == LOCKED) {
            on_locked(link, member->req);
        } else if (packet->result == NOSCRIPT) {
            on_missing_script(member->req);
        } else {
            on_redirected(link, packet, member->req);
        }
    }
    if (link->is_private && !find_unconfirmed(link, UINT_MAX) && !link->ask_waiter.internal.context)
        driver_lose_link(link);
}

/* ---- confirmation.c */

void driver_confirm(struct link *link) {
    if (!link->has_seals && !find_unconfirmed(link, UINT_MAX)) return;
    link->confirmed += sim_random(link->read - link->confirmed + 1);
    unsigned before = link->confirmed == link->queued ? UINT_MAX : link->confirmed; /* a forced seal follows */
    if (link->confirmed == link->read) end_ask(link, true);
    for (struct kw_request *req; (req = find_unconfirmed(link, before));) {
        coverage.confirmed[sim.strict][sim.durable] += !req->attempt.needs_no_seal;
        coverage.kept_reads += req->order.has_reply && kw_request_is_read(req);
        finish(link, req);
    }
    if (link->is_private && link->confirmed == link->queued) driver_lose_link(link);
}

static void settle_unconfirmed(struct link *link) {
    end_ask(link, false);
    for (struct kw_request *req; (req = find_unconfirmed(link, UINT_MAX));) {
        sim_trace(clients_op_of(req), "has lost its link before it was confirmed");
        clients_op_of(req)->last_effect = sim.effects;
        if (kw_order_loss_begin_unconfirmed(req, link->id) == KW_VERDICT_RESEND)
            kw_order_retry_after_loss(req, true);
        else
            fail(req, KW_VERDICT_IN_DOUBT);
    }
}

/* ---- link_loss.c */

static enum kw_repeat_risk risk_of(const struct op *op) {
    if (op->kind == FUNCTION) return KW_RISK_UNPROVEN;
    return op->kind == GUARDED_SCRIPT ? KW_RISK_FAST_SO_FAR : KW_RISK_ORDINARY;
}

static void settle(const struct link *link, enum kw_node_loss loss, struct kw_request *req, bool was_sent) {
    sim_trace(clients_op_of(req), "has lost its link %s it was sent", was_sent ? "after" : "before");
    enum kw_order_verdict verdict = kw_order_outcome_judge(req, was_sent ? KW_OUTCOME_LOST : KW_OUTCOME_UNSENT);
    if (verdict == KW_VERDICT_INQUIRE) verdict = kw_order_loss_begin(req, link->id, loss, risk_of(clients_op_of(req)));
    if (verdict == KW_VERDICT_RESEND)
        kw_order_retry_after_loss(req, was_sent);
    else if (verdict == KW_VERDICT_RENEW_WATCH)
        renew_watch(req);
    else
        fail(req, verdict);
}

void driver_lose_link(struct link *link) {
    if (link->is_lost) return;
    link->is_lost = true;
    for (int i = 0; i < SHARED_LINKS && !link->is_private; i++) {
        struct link **shared = &sim.shared[link->node][link->base.kind][i];
        if (*shared == link) *shared = NULL;
    }
    settle_unconfirmed(link);
    enum kw_node_loss loss = KW_NODE_LOSS_HOST + sim_random(3);
    for (; link->read < link->queued; link->read++) {
        const struct packet *packet = &link->packets[link->read % MAX_PACKETS];
        for (unsigned i = 0; i < packet->count; i++) {
            if (packet->members[i].req) settle(link, loss, packet->members[i].req, link->read < link->written);
        }
    }
}

/* ---- expiry.c */

static void check_link(struct link *link, uint64_t timeout_us) {
    const struct kw_order_link_times times = {.last_read_us = link->last_read_us};
    for (unsigned at = link->read; at < link->queued; at++) {
        struct packet *packet = &link->packets[at % MAX_PACKETS];
        for (struct member *member = packet->members; member < packet->members + packet->count; member++) {
            struct kw_request *req = member->req;
            if (!req || !kw_order_deadline_is_overdue(req, &times, sim_now_us(), timeout_us)) continue;
            bool is_unsent = link->is_private && at >= link->written;
            member->req = NULL;
            time_out(req, is_unsent ? KW_OUTCOME_EXPIRED : KW_OUTCOME_TIMED_OUT);
            if (link->is_private) driver_lose_link(link);
        }
    }
}

/* Any shard may have no replica, or too few. */
static bool is_hopeless(const struct kw_request *req) {
    if (!nodes_is_down(node_of(req)) || sim_random(4) > 0) return false;
    const struct kw_order_outage outage = {.lacks_replicas = req->plan.flags & KW_REQF_DURABLE, .has_no_witness = true};
    return kw_order_outage_is_hopeless(req, &outage);
}

/* The timeout starts over once, when the earlier commands have finished. */
static void check_oldest_clock(const struct kw_request *head) {
    struct op *op = clients_op_of(head);
    if (!is_split(op) || head != head->parent->group->parts[0]) return;
    op->clock_resets += op->oldest_start_us && op->oldest_start_us != head->start_us;
    op->oldest_start_us = head->start_us;
    sim_check(op->clock_resets <= 1, op, "the timeout of a client's oldest command keeps starting over");
}

void driver_check_deadlines(void) {
    const struct kw_order_tables *tables = &sim.worker->order;
    uint64_t timeout_us = kw_request_timeout_us(sim.worker);
    for (unsigned i = 0; i < sim.link_count; i++) check_link(sim.links[i], timeout_us);
    batches_expire(timeout_us);
    for (uint32_t at = tables->waiting_count; at > 0; at--) {
        check_oldest_clock(tables->waiting[at - 1]->order.head);
        for (struct kw_request *req = tables->waiting[at - 1]->order.head, *next; req; req = next) {
            next = req->order.next;
            if (!kw_order_deadline_applies(req)) continue;
            if (is_hopeless(req)) {
                coverage.hopeless++;
                time_out(req, KW_OUTCOME_EXPIRED);
                continue;
            }
            if (!kw_order_deadline_has_expired(req, sim_now_us(), timeout_us)) continue;
            sim_check(req->attempt.sent_us ||
                          (req->order.hold != KW_HOLD_STRICT && req->order.hold != KW_HOLD_EARLIER_STORE),
                      clients_op_of(req), "a request has timed out behind its client's earlier ones");
            coverage.expired++;
            time_out(req, KW_OUTCOME_EXPIRED);
        }
    }
}
