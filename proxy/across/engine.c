/*
 * See engine.h. Answers are put on a list when they come, and taken at the end of the loop turn: so a plan never goes
 * on in the middle of a link's own work, and steps of many plans leave together.
 */
#include "proxy/across/engine.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "lua/across/calls.h"
#include "proxy/across/engine_internal.h"
#include "proxy/across/wait.h"
#include "proxy/across/watched.h"
#include "proxy/request/complete.h"
#include "proxy/request/durable.h"
#include "proxy/request/visit.h"
#include "proxy/thread/pipeline.h"
#include "proxy/thread/request.h"
#include "proxy/thread/server.h"
#include "proxy/thread/worker.h"
#include "proxy/upstream/upstream.h"

enum { WAIT_MS = 500, HELP_US = 5 * 1000 * 1000 };

/* One plan, and the client that waits for it. */
struct run {
    struct run *next;
    struct kw_across *plan;      /* own */
    struct kw_request *client;   /* NULL: nobody waits, or not any more */
    kw_across_change *change;    /* may be NULL */
    struct kw_across_done *done; /* in place of a client; NULL: none, or it has the reply */
    bool resp3;
    unsigned replicas;            /* that a family of its keys asks for */
    uint64_t client_id, start_us; /* 0: it is nobody's */
    struct kw_request *held;      /* silent; keeps the client's next command back until the end; NULL: none */
    struct kw_direct direct;      /* own */
    struct kw_watched *watched;   /* own */
    unsigned open;                /* calls that are not answered */
};

/* A step on its way. */
struct call {
    struct kw_own_call own;
    struct call *next;
    struct kw_across_engine *engine;
    struct run *run;
    struct kw_across_call what;
    bool waits;  /* for a replica */
    bool whole;  /* it was sent with its script */
    bool direct; /* see lua/across/direct.h */
    char *text;  /* own; the reply; NULL: it is lost */
    size_t len;
};

/* The steps that one WAIT stands behind. */
struct batch {
    struct kw_own_call own;
    struct batch *next;
    struct kw_link *link; /* borrowed until the WAIT is sent */
    unsigned replicas;
    struct call *calls;
};

struct kw_across_now kw_across_now(struct kw_worker *worker) {
    return (struct kw_across_now){kw_worker_now_us(worker), (long long)(kw_clock_wall_us() / 1000)};
}

static void on_timer(uv_timer_t *timer) {
    struct kw_across_engine *engine = timer->data;
    engine->woken = true;
}

struct kw_across_engine *kw_across_engine(struct kw_worker *worker) {
    if (worker->across) return worker->across;
    struct kw_across_engine *engine = kw_calloc(1, sizeof(*engine));
    engine->worker = worker;
    engine->ready_end = &engine->ready;
    uv_timer_init(&worker->loop, &engine->timer);
    engine->timer.data = engine;
    return worker->across = engine;
}

/* ---- calls */

/* How many replicas must have a write before its client hears of it: see the setting durable. */
static unsigned durable(const struct call *call) {
    unsigned all = kw_server_limits(call->engine->worker->server)->durable;
    return call->run->plan->lockless ? 0 : all > call->run->replicas ? all : call->run->replicas;
}

static void put_ready(struct call *call) {
    struct kw_across_engine *engine = call->engine;
    call->next = NULL;
    *engine->ready_end = call;
    engine->ready_end = &call->next;
}

static void on_answer(struct kw_own_call *own, char *text, size_t len) {
    struct call *call = KW_CONTAINER_OF(own, struct call, own);
    call->text = text;
    call->len = len;
    if (!call->waits) put_ready(call);
}

static void on_waited(struct kw_own_call *own, char *text, size_t len) {
    struct batch *batch = KW_CONTAINER_OF(own, struct batch, own);
    size_t count = text && text[0] == ':' ? kw_digits(text + 1, text + len) : 0;
    bool good = count != SIZE_MAX && count >= batch->replicas;
    while (batch->calls) {
        struct call *call = batch->calls;
        batch->calls = call->next;
        if (!good && call->text && call->text[0] != '-') {
            kw_free(call->text);
            call->text = NULL;
        }
        put_ready(call);
    }
    kw_free(text);
    kw_free(batch);
}

static struct batch *batch_for(struct kw_across_engine *engine, struct kw_link *link) {
    for (struct batch *batch = engine->batches; batch; batch = batch->next) {
        if (batch->link == link) return batch;
    }
    struct batch *batch = kw_calloc(1, sizeof(*batch));
    *batch = (struct batch){{on_waited}, engine->batches, link, 1, NULL};
    return engine->batches = batch;
}

static void send_waits(struct kw_across_engine *engine) {
    char text[64];
    while (engine->batches) {
        struct batch *batch = engine->batches;
        engine->batches = batch->next;
        int len =
            snprintf(text, sizeof(text), "*3\r\n$4\r\nWAIT\r\n$1\r\n%u\r\n$3\r\n%d\r\n", batch->replicas, WAIT_MS);
        int err = kw_confirm_barrier(batch->link);
        if (!err && kw_link_send_call(batch->link, text, (size_t)len, &batch->own) == 0) continue;
        kw_link_close(batch->link, "out of memory");
        on_waited(&batch->own, NULL, 0);
    }
}

static bool has_replica(const struct kw_node *node) {
    for (unsigned i = 0; i < node->replica_count; i++) {
        if (!node->replicas[i]->failed) return true;
    }
    return false;
}

const char *kw_across_other(const struct kw_worker *worker, const struct kw_node *node) {
    const struct kw_topology *topology = worker->topology;
    for (unsigned i = 0; topology && i < topology->node_count; i++) {
        const struct kw_topo_node *at = &topology->nodes[i];
        if (at->primary && at->slot_count && strcmp(at->addr, node->addr) != 0) return at->id;
    }
    return "";
}

static bool send_watched(struct call *call, struct kw_node *node) {
    struct run *run = call->run;
    struct kw_str frame = {0};
    kw_across_write(run->plan, &call->what, "", call->whole, &frame);
    bool sent = kw_watched_send(&run->watched, node, run->plan, &call->what, &frame, &call->own);
    kw_str_deinit(&frame);
    return sent;
}

static bool goes_direct(const struct run *run) {
    const struct kw_across *plan = run->plan;
    bool direct = run->direct.text.len && plan->attempts == 1 && plan->phase == KW_ACROSS_WORKING;
    for (size_t i = 0; direct && i < plan->key_count; i++) direct = !plan->keys[i].foreign;
    return direct;
}

/* False: nothing was sent. */
static bool send_call(struct kw_across_engine *engine, struct call *call) {
    struct kw_worker *worker = engine->worker;
    struct kw_node *node = kw_worker_owner(worker, call->what.slot);
    if (!node || node->failed) return false;
    if (durable(call) && !kw_durable_is_recorded(worker, durable(call))) return false;
    if (call->what.step == KW_ACROSS_PEEK || call->what.step == KW_ACROSS_CHECK) return send_watched(call, node);
    static const enum kw_link_kind kinds[2][2] = {{KW_LINK_ACROSS, KW_LINK_ACROSS3}, {KW_LINK_SHARED, KW_LINK_SHARED3}};
    const struct run *run = call->run;
    bool shows = call->what.step == KW_ACROSS_WORK || call->what.step == KW_ACROSS_RESOLVE;
    call->waits = durable(call) > 0 || (kw_across_wants_replica(run->plan) && has_replica(node));
    call->direct = !call->waits && goes_direct(run);
    struct kw_link *link = kw_link_pick(node, kinds[call->direct][run->resp3 && shows], 0);
    if (!link) return false;
    struct kw_str frame = {0};
    if (call->direct) {
        kw_direct_write(&run->direct, call->whole, &frame);
    } else {
        kw_across_write(run->plan, &call->what, kw_across_other(worker, node), call->whole, &frame);
    }
    int err = kw_link_send_call(link, frame.data, frame.len, &call->own);
    kw_str_deinit(&frame);
    if (err) return false;
    if (call->waits) {
        struct batch *batch = batch_for(engine, link);
        call->next = batch->calls;
        batch->calls = call;
        if (batch->replicas < durable(call)) batch->replicas = durable(call);
    }
    return true;
}

/* ---- plans */

bool kw_across_is_lockless(const struct kw_worker *worker) {
    return !worker->server->follow || (worker->topology && strcmp(worker->topology->server_name, "valkey") == 0);
}

/* Until locks are allowed nobody has any slot, as it were: so the work waits. */
static unsigned shard_of(void *ctx, unsigned slot) {
    const struct kw_worker *worker = ctx;
    return worker->server->may_lock || !worker->server->follow ? worker->owner[slot] : 0;
}

static struct run *add_run(struct kw_across_engine *engine, struct kw_across *plan) {
    struct run *run = kw_calloc(1, sizeof(*run));
    run->plan = plan;
    run->next = engine->runs;
    engine->runs = run;
    engine->worker->async_requests++;
    engine->woken = true;
    return run;
}

static bool is_helped(const struct kw_across_engine *engine, const struct kw_across_old *old) {
    for (const struct run *run = engine->runs; run; run = run->next) {
        if (run->plan->foreign_work && strcmp(run->plan->id, old->id) == 0) return true;
    }
    return false;
}

void kw_across_help(struct kw_across_engine *engine, const struct kw_across_old *old) {
    struct kw_worker *worker = engine->worker;
    struct kw_across_map map = {shard_of, worker};
    if (is_helped(engine, old)) return;
    add_run(engine, kw_across_new_for(old, &map, kw_worker_now_us(worker) + HELP_US));
}

static void answer_client(struct kw_worker *worker, struct run *run) {
    if ((run->done || run->client) && run->plan->reply.len) kw_across_count(worker->across, run->plan, run->start_us);
    if (run->done && run->plan->reply.len) {
        struct kw_across_done *done = run->done;
        run->done = NULL;
        done->done(done, &run->plan->reply);
    }
    if (!run->client || !run->plan->reply.len) return;
    if (run->change) run->change(run->client, &run->plan->reply);
    kw_request_finish_async(worker, run->client, &run->plan->reply);
    run->client = NULL;
}

static bool next_call(struct run *run, const struct kw_across_now *now, struct kw_across_call *call) {
    if (run->watched && !kw_across_keeps_links(run->plan)) kw_watched_release(&run->watched);
    return kw_across_next(run->plan, now, call);
}

/* Makes all calls that are due now. */
static void drive(struct kw_across_engine *engine, struct run *run) {
    struct kw_worker *worker = engine->worker;
    struct kw_across_now now = kw_across_now(worker);
    struct kw_across_call what;
    while (next_call(run, &now, &what)) {
        struct call *call = kw_calloc(1, sizeof(*call));
        *call = (struct call){.own = {on_answer}, .engine = engine, .run = run, .what = what};
        if (send_call(engine, call)) {
            run->open++;
            continue;
        }
        struct kw_across_answer answer = {.said = KW_SAID_NOT_NOW};
        kw_free(call);
        kw_across_take(run->plan, what.lot, &answer, &now);
    }
    if (run->plan->met) kw_across_help(engine, &run->plan->old);
    run->plan->met = false;
    answer_client(worker, run);
}

static void take(struct kw_across_engine *engine, struct call *call) {
    struct run *run = call->run;
    struct kw_across_now now = kw_across_now(engine->worker);
    struct kw_across_answer answer = {.said = KW_SAID_NOTHING};
    if (call->what.step == KW_ACROSS_CHECK) {
        answer.said = kw_watched_untouched(call->text) ? KW_SAID_OK : KW_SAID_BUSY;
        kw_free(call->text);
    } else if (call->text && !call->whole && kw_across_lacks_script(call->text, call->len)) {
        kw_free(call->text);
        call->text = NULL;
        call->whole = true;
        if (send_call(engine, call)) return;
        answer.said = KW_SAID_NOT_NOW;
    } else if (call->text) {
        if (call->direct && call->text[0] == '-') kw_direct_mend_error(&run->direct, call->text, call->len);
        kw_across_read(call->text, call->len, &answer);
    }
    if (answer.said == KW_SAID_MOVED || answer.said == KW_SAID_NOT_NOW)
        kw_server_topology_doubt(engine->worker->server);
    run->open--;
    kw_across_take(run->plan, call->what.lot, &answer, &now);
    kw_free(answer.items);
    kw_free(call);
    drive(engine, run);
}

static void end_run(struct kw_across_engine *engine, struct run *run) {
    for (struct run **at = &engine->runs; *at; at = &(*at)->next) {
        if (*at != run) continue;
        *at = run->next;
        break;
    }
    engine->worker->async_requests--;
    kw_watched_release(&run->watched);
    kw_direct_deinit(&run->direct);
    if (run->held) {
        run->held->flags &= ~(uint32_t)KW_REQF_ASYNC;
        kw_request_complete(engine->worker, run->held);
    }
    kw_across_free(run->plan);
    kw_free(run);
}

static void drive_all(struct kw_across_engine *engine) {
    struct kw_worker *worker = engine->worker;
    struct run *next;
    engine->woken = false;
    uint64_t wake_us = kw_across_waits_drive(engine);
    for (struct run *run = engine->runs; run; run = next) {
        uint64_t at_us = kw_across_wake_us(run->plan);
        if (at_us <= kw_worker_now_us(worker)) {
            drive(engine, run);
            at_us = kw_across_wake_us(run->plan);
        }
        next = run->next;
        if (at_us < wake_us) wake_us = at_us;
        if (kw_across_is_over(run->plan) && !run->open) end_run(engine, run);
    }
    if (wake_us == UINT64_MAX) return;
    uint64_t now_us = kw_worker_now_us(worker);
    uv_timer_start(&engine->timer, on_timer, wake_us > now_us ? (wake_us - now_us) / 1000 : 0, 0);
}

void kw_across_turn(struct kw_worker *worker) {
    struct kw_across_engine *engine = worker->across;
    if (!kw_across_is_due(worker)) return;
    while (engine->ready) {
        struct call *call = engine->ready;
        engine->ready = call->next;
        if (!engine->ready) engine->ready_end = &engine->ready;
        take(engine, call);
    }
    drive_all(engine);
    send_waits(engine);
}

bool kw_across_is_due(const struct kw_worker *worker) {
    return worker->across && (worker->across->ready || worker->across->woken);
}

static struct run *begin(struct kw_across_engine *engine, struct kw_across_job *job, bool resp3, uint64_t give_up_us) {
    struct kw_worker *worker = engine->worker;
    struct kw_across_map map = {shard_of, worker};
    char name[32];
    snprintf(name, sizeof(name), "%.10s%x-%llx", worker->server->facts.run_id, worker->index,
             (unsigned long long)++engine->names);
    job->lockless = kw_across_is_lockless(worker);
    job->max_bytes = kw_server_limits(worker->server)->cross_slot_max_bytes;
    struct run *run = add_run(engine, kw_across_new(job, name, &map, give_up_us));
    run->resp3 = resp3;
    run->start_us = kw_worker_now_us(worker);
    run->direct = job->direct;
    return run;
}

void kw_across_start_for(struct kw_across_engine *engine, struct kw_across_job *job, bool resp3, uint64_t give_up_us,
                         struct kw_across_done *done) {
    begin(engine, job, resp3, give_up_us)->done = done;
}

void kw_across_start(struct kw_worker *worker, struct kw_request *client, struct kw_across_job *job,
                     kw_across_change *change) {
    uint64_t give_up_us = client->start_us + kw_server_limits(worker->server)->request_timeout_us;
    struct run *run = begin(kw_across_engine(worker), job, kw_request_resp(client) == 3, give_up_us);
    run->client = client;
    run->client_id = client->pipeline ? client->pipeline->id : 0;
    run->replicas = client->replicas;
    run->change = change;
    worker->async_requests++; /* for the client's request; the run has its own */
}

bool kw_across_holds_back(struct kw_pipeline *pipeline) {
    struct run *run = pipeline->worker->across ? pipeline->worker->across->runs : NULL;
    while (run && (run->client_id != pipeline->id || run->held)) run = run->next;
    if (!run) return false;
    run->held = kw_request_new_async(pipeline, NULL);
    run->held->flags |= KW_REQF_SILENT;
    pipeline->wait_idle = true;
    return true;
}

void kw_across_tick_all(struct kw_worker *worker) {
    struct kw_across_engine *engine = kw_across_engine(worker);
    struct kw_across_now now = kw_across_now(worker);
    for (struct run *run = engine->runs; run; run = run->next) {
        kw_across_tick(run->plan, &now);
        answer_client(worker, run);
    }
    engine->woken |= engine->runs != NULL;
    kw_across_waits_tick(engine);
    if (!worker->draining && !worker->stopping && !kw_across_is_lockless(worker)) kw_across_sweep_on(engine);
}

void kw_across_stop(struct kw_worker *worker) {
    if (worker->across) uv_close((uv_handle_t *)&worker->across->timer, NULL);
}

void kw_across_deinit(struct kw_worker *worker) {
    struct kw_across_engine *engine = worker->across;
    if (!engine) return;
    while (engine->ready) {
        struct call *call = engine->ready;
        engine->ready = call->next;
        kw_free(call->text);
        kw_free(call);
    }
    while (engine->runs) end_run(engine, engine->runs);
    kw_across_waits_deinit(engine);
    kw_free(engine);
    worker->across = NULL;
}
