/*
 * Deadlines are rows of a heap, the earliest first. A row belongs to one sign of life: a later one adds a row, and the
 * old row is dropped when its time comes, or when such rows are more than half of the heap. So an event costs an
 * addition to the heap, and nothing is looked up while the state is in the middle of a change.
 *
 * Expiry is paced by the number of claims that it ends. Many leases can be due at once, for example after an election,
 * and applying them together would delay heartbeats on every member for longer than the election timeout.
 *
 * What can fail: an END record does not come through, because the leader is replaced or the log is full. Its row stays
 * for another try.
 */
#include "raft/leader/leases.h"

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/str.h"
#include "base/table.h"
#include "raft/state/lock.h"
#include "raft/store/node.h"

enum {
    AGAIN_MS = 1000,       /* until an END is tried once more */
    RUN_MAX = 1024,        /* a turn stops after it has checked this many deadlines, or expired this many claims */
    EXPIRIES_PER_MS = 128, /* claims; applying them takes about half of that time */
    FEW = 1024,            /* rows that are never worth tidying up */
    HEAP_CHILDREN = 2,
};

#define FOREVER_MS   (UINT64_C(1) << 53)
#define VERSION_MASK ((UINT64_C(1) << 62) - 1)

enum deadline_kind {
    LEASE, /* a new leader gives it anew */
    SESSION,
    WAIT, /* of a client that waits */
    LEFT, /* its client is gone: see kw_leases_abandon() */
};

struct deadline {
    uint64_t due_ms;
    uint64_t id;
    uint64_t version : 62; /* of the sign of life (KW_META_NUMBER_MAX is lower) */
    uint64_t kind : 2;     /* enum deadline_kind */
};

/* A client that waits. */
struct wait {
    struct kw_table_node node;
    uint64_t id;
    kw_leases_done *done;
    void *ctx;
    int code;
    bool answered;
    struct wait *next; /* among the answered */
};

/* A claim that joined its queue, or left it. */
struct news {
    uint64_t waiter; /* the claim by which its client knows it */
    uint64_t id, version;
    bool joined;
    bool inherited; /* by an entry of an earlier leader */
};

struct kw_leases {
    uv_timer_t timer;
    struct kw_raft_node *raft_node; /* borrowed */
    struct deadline *heap;          /* own */
    size_t count, cap;
    struct news *news; /* own; since the last turn's end */
    size_t news_count, news_cap;
    struct kw_table waits;
    struct wait *answered; /* own */
    uint64_t led_since_ms;
    uint64_t armed_ms;  /* when the timer ends; 0: it does not run */
    uint64_t resume_ms; /* the timer does not fire before this time */
    bool leads;
    bool replaced; /* another state was loaded: everything is to be noted anew */
    kw_lock_event_fn *listener;
    void *listener_ctx;
    void (*closed)(void *ctx);
    void *closed_ctx;
};

/* ---- the heap ---- */

static void sink(struct kw_leases *leases, size_t at) {
    struct deadline moved = leases->heap[at];
    for (size_t child; (child = at * HEAP_CHILDREN + 1) < leases->count; at = child) {
        if (child + 1 < leases->count && leases->heap[child + 1].due_ms < leases->heap[child].due_ms) child++;
        if (leases->heap[child].due_ms >= moved.due_ms) break;
        leases->heap[at] = leases->heap[child];
    }
    leases->heap[at] = moved;
}

static void push(struct kw_leases *leases, struct deadline row) {
    if (leases->count == leases->cap) {
        leases->cap = leases->cap ? leases->cap * 2 : 64;
        leases->heap = kw_realloc(leases->heap, leases->cap * sizeof(*leases->heap));
    }
    size_t at = leases->count++;
    for (; at > 0 && leases->heap[(at - 1) / HEAP_CHILDREN].due_ms > row.due_ms; at = (at - 1) / HEAP_CHILDREN) {
        leases->heap[at] = leases->heap[(at - 1) / HEAP_CHILDREN];
    }
    leases->heap[at] = row;
}

static struct deadline pop(struct kw_leases *leases) {
    struct deadline first = leases->heap[0];
    leases->heap[0] = leases->heap[--leases->count];
    if (leases->count) sink(leases, 0);
    return first;
}

static void order(struct kw_leases *leases) {
    for (size_t at = leases->count / HEAP_CHILDREN; at-- > 0;) sink(leases, at);
}

/* ---- signs of life ---- */

/* One more millisecond, since the clock cuts off what is less. */
static void note(struct kw_leases *leases, enum deadline_kind kind, uint64_t id, uint64_t version, uint64_t ms) {
    if (ms == 0 || ms > FOREVER_MS) return;
    push(leases, (struct deadline){
                     .due_ms = kw_clock_ms() + ms + 1, .id = id, .version = version & VERSION_MASK, .kind = kind});
}

static void add_news(struct kw_leases *leases, struct news news) {
    if (leases->news_count == leases->news_cap) {
        leases->news_cap = leases->news_cap ? leases->news_cap * 2 : 64;
        leases->news = kw_realloc(leases->news, leases->news_cap * sizeof(*leases->news));
    }
    leases->news[leases->news_count++] = news;
}

static void on_event(void *ctx, const struct kw_lock_event *event) {
    struct kw_leases *leases = ctx;
    switch (event->kind) {
    case KW_CLAIM_HOLDS: note(leases, LEASE, event->id, event->version, event->ms); break;
    case KW_CLAIM_WAITS: note(leases, WAIT, event->id, event->version, event->ms); break;
    case KW_SESSION_LIVES: note(leases, SESSION, event->id, event->version, event->ms); break;
    case KW_CLAIM_ENDED: break;
    case KW_LOCKS_REPLACED: leases->replaced = true; break;
    }
    if (leases->listener) leases->listener(leases->listener_ctx, event);
    if (event->waiter && leases->leads) {
        bool joined = event->kind == KW_CLAIM_WAITS;
        bool inherited = !kw_raft_node_applies_own(leases->raft_node);
        add_news(leases, (struct news){event->waiter, event->id, event->version, joined, inherited});
    }
}

static void note_all(struct kw_leases *leases) {
    const struct kw_meta_state *state = kw_raft_node_state(leases->raft_node);
    struct kw_lock_session session;
    struct kw_claim claim;
    uint64_t id;
    leases->replaced = false;
    leases->count = 0;
    for (uint64_t cursor = 0; kw_claim_next(state, &cursor, &claim);) {
        if (claim.token)
            note(leases, LEASE, claim.id, claim.version, claim.ttl_ms);
        else
            note(leases, WAIT, claim.id, claim.version, leases->leads ? KW_LEASES_RETURN_MS : claim.wait_ms);
    }
    for (uint64_t cursor = 0; kw_lock_session_next(state, &cursor, &id, &session);) {
        note(leases, SESSION, id, session.version, session.ttl_ms);
    }
}

/* Whether nothing was heard since; `ms` is how long the lease is. */
static bool is_last_sign(const struct kw_leases *leases, const struct deadline *row, uint64_t *ms) {
    const struct kw_meta_state *state = kw_raft_node_state(leases->raft_node);
    struct kw_lock_session session;
    struct kw_claim claim;
    if (row->kind == SESSION) {
        bool there = kw_lock_session_read(state, row->id, &session);
        *ms = there ? session.ttl_ms : 0;
        return there && session.version == row->version;
    }
    bool there = kw_claim_read(state, row->id, &claim);
    *ms = there ? claim.ttl_ms : 0;
    return there && claim.version == row->version;
}

static void tidy(struct kw_leases *leases) {
    const struct kw_meta_state *state = kw_raft_node_state(leases->raft_node);
    size_t live = kw_ptable_count(kw_meta_state_table(state, KW_META_CLAIMS)) +
                  kw_ptable_count(kw_meta_state_table(state, KW_META_SESSIONS));
    size_t kept = 0;
    uint64_t ms;
    if (leases->count < FEW || leases->count < live * 3) return;
    for (size_t i = 0; i < leases->count; i++) {
        if (is_last_sign(leases, &leases->heap[i], &ms)) leases->heap[kept++] = leases->heap[i];
    }
    leases->count = kept;
    order(leases);
}

/* ---- what is over ---- */

static void end_all(struct kw_leases *leases, struct kw_lock_request *request) {
    if (request->end_count == 0) return;
    struct kw_str value = {0};
    kw_lock_request_write(&value, request);
    struct kw_record record = {.type = KW_RECORD_LOCK, .value = value.data, .value_len = value.len};
    kw_raft_node_submit(leases->raft_node, &record, NULL, NULL); /* if it fails the rows come again */
    kw_str_deinit(&value);
    request->end_count = 0;
}

/* The records that one run of the timer submits. */
struct expiries {
    struct kw_lock_request ends, withdrawals;
    uint64_t cost; /* the number of claims and sessions that they name, including the claims of those sessions */
};

static uint64_t expiry_cost(const struct kw_leases *leases, const struct deadline *row) {
    struct kw_lock_session session;
    bool is_session =
        row->kind == SESSION && kw_lock_session_read(kw_raft_node_state(leases->raft_node), row->id, &session);
    return is_session ? 1 + session.claims : 1;
}

static struct wait *wait_find(const struct kw_leases *leases, uint64_t id);

/* Returns the record that gives up an abandoned claim, or NULL if a client may still rely on the claim. */
static struct kw_lock_request *record_for_abandoned(const struct kw_leases *leases, uint64_t id, struct expiries *due) {
    struct kw_claim claim;
    if (!kw_claim_read(kw_raft_node_state(leases->raft_node), id, &claim)) return NULL;
    if (claim.token) return claim.attempt ? &due->withdrawals : NULL;
    return wait_find(leases, claim.lead ? claim.lead : id) ? NULL : &due->ends;
}

/* A row whose time has come. */
static void judge(struct kw_leases *leases, struct deadline row, uint64_t now, struct expiries *due) {
    uint64_t ms;
    if (!is_last_sign(leases, &row, &ms)) return;
    bool anew = row.kind == LEASE || row.kind == SESSION;
    if (anew && now <= leases->led_since_ms + ms) {
        row.due_ms = leases->led_since_ms + ms + 1;
        push(leases, row);
        return;
    }
    struct kw_lock_request *request = row.kind == LEFT ? record_for_abandoned(leases, row.id, due) : &due->ends;
    if (!request) return;
    request->ends[request->end_count++] = (struct kw_lock_end){row.id, row.version, row.kind == SESSION};
    due->cost += expiry_cost(leases, &row);
    if (request->end_count == KW_LOCK_ENDS_MAX) end_all(leases, request);
    row.due_ms = now + AGAIN_MS;
    push(leases, row);
}

static void on_timer(uv_timer_t *timer);

static void arm(struct kw_leases *leases) {
    uint64_t due = leases->leads && leases->count ? leases->heap[0].due_ms : 0;
    if (due && due < leases->resume_ms) due = leases->resume_ms;
    if (due == leases->armed_ms) return;
    leases->armed_ms = due;
    uint64_t now = kw_clock_ms();
    if (due == 0)
        uv_timer_stop(&leases->timer);
    else
        uv_timer_start(&leases->timer, on_timer, due > now ? due - now : 0, 0);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_leases *leases = timer->data;
    struct expiries due = {.ends = {.op = KW_LOCK_END}, .withdrawals = {.op = KW_LOCK_WITHDRAW}};
    uint64_t now = kw_clock_ms();
    leases->armed_ms = 0;
    for (unsigned i = 0; i < RUN_MAX && due.cost < RUN_MAX && leases->count && leases->heap[0].due_ms <= now; i++) {
        judge(leases, pop(leases), now, &due);
    }
    end_all(leases, &due.ends);
    end_all(leases, &due.withdrawals);
    leases->resume_ms = now + due.cost / EXPIRIES_PER_MS;
    arm(leases);
}

/* ---- clients that wait ---- */

static struct wait *wait_find(const struct kw_leases *leases, uint64_t id) {
    struct kw_table_node *node = kw_table_find(&leases->waits, &id, sizeof(id));
    return node ? KW_CONTAINER_OF(node, struct wait, node) : NULL;
}

/* Its client is told at the end of kw_leases_update. */
static void wait_over(struct kw_leases *leases, struct wait *wait, int code) {
    if (wait->answered) return;
    wait->answered = true;
    wait->code = code;
    wait->next = leases->answered;
    leases->answered = wait;
}

/* Each stays in the table until its turn: a claim may have been woken twice, and clients may leave from within `done`.
 */
static void tell_answered(struct kw_leases *leases) {
    struct wait *wait;
    while ((wait = leases->answered)) {
        leases->answered = wait->next;
        if (wait_find(leases, wait->id) == wait) kw_table_remove(&leases->waits, &wait->node);
        if (wait->done) wait->done(wait->ctx, wait->code);
        kw_free(wait);
    }
}

/*
 * Clients whose claims have left the queue are told. A claim of a client that nobody knows here, since it spoke with
 * the leader before this one, does not wait for long, nor keep a lock for its whole lease; unless that leader may have
 * told it of the grant.
 */
static void serve_news(struct kw_leases *leases) {
    for (size_t i = 0; i < leases->news_count; i++) {
        const struct news *news = &leases->news[i];
        struct wait *wait = wait_find(leases, news->waiter);
        if (wait && !news->joined)
            wait_over(leases, wait, 0);
        else if (!wait && (news->joined || !news->inherited))
            note(leases, LEFT, news->id, news->version, KW_LEASES_RETURN_MS);
    }
    leases->news_count = 0;
    tell_answered(leases);
}

static void end_waits(struct kw_leases *leases, int code) {
    for (struct kw_table_node *node = NULL; (node = kw_table_next(&leases->waits, node));) {
        wait_over(leases, KW_CONTAINER_OF(node, struct wait, node), code);
    }
    tell_answered(leases);
}

void kw_leases_await(struct kw_leases *leases, uint64_t id, kw_leases_done *done, void *ctx) {
    struct wait *before = wait_find(leases, id);
    struct kw_claim claim;
    if (before) {
        kw_table_remove(&leases->waits, &before->node);
        wait_over(leases, before, KW_ECONFLICT);
    }
    struct wait *wait = kw_calloc(1, sizeof(*wait));
    wait->id = id;
    wait->done = done;
    wait->ctx = ctx;
    kw_table_add(&leases->waits, &wait->node, &wait->id, sizeof(wait->id));
    bool waits = kw_claim_read(kw_raft_node_state(leases->raft_node), id, &claim) && claim.token == 0;
    if (!waits) add_news(leases, (struct news){.waiter = id});
}

void kw_leases_abandon(struct kw_leases *leases, uint64_t id, uint64_t ms) {
    struct kw_claim claim;
    if (!kw_claim_read(kw_raft_node_state(leases->raft_node), id, &claim)) return;
    note(leases, LEFT, id, claim.version, ms ? ms : 1);
    arm(leases);
}

bool kw_leases_leave(struct kw_leases *leases, uint64_t id, const void *ctx) {
    struct wait *wait = wait_find(leases, id);
    bool last = wait && wait->ctx == ctx; /* otherwise another request has taken the wait over */
    if (last && !wait->answered) {
        kw_table_remove(&leases->waits, &wait->node);
        kw_free(wait);
    }
    for (wait = leases->answered; wait; wait = wait->next) {
        if (wait->ctx == ctx) wait->done = NULL;
    }
    return last;
}

/* ---- life ---- */

static void lead(struct kw_leases *leases) {
    uint64_t until = kw_clock_ms() + KW_LEASES_RETURN_MS;
    leases->led_since_ms = kw_clock_ms();
    for (size_t i = 0; i < leases->count; i++) {
        struct deadline *row = &leases->heap[i];
        if (row->kind == WAIT && row->due_ms > until) row->due_ms = until;
    }
    order(leases);
}

void kw_leases_update(struct kw_leases *leases, bool leader) {
    bool began = leader && !leases->leads, ended = !leader && leases->leads;
    leases->leads = leader;
    if (leases->replaced) note_all(leases);
    if (began) lead(leases);
    serve_news(leases);
    if (ended) end_waits(leases, KW_EINDOUBT);
    tidy(leases);
    arm(leases);
}

void kw_leases_listen(struct kw_leases *leases, kw_lock_event_fn *fn, void *ctx) {
    leases->listener = fn;
    leases->listener_ctx = ctx;
}

size_t kw_leases_count(const struct kw_leases *leases) {
    return leases->count;
}

struct kw_leases *kw_leases_new(uv_loop_t *loop, struct kw_raft_node *raft_node) {
    struct kw_leases *leases = kw_calloc(1, sizeof(*leases));
    leases->raft_node = raft_node;
    leases->replaced = true;
    uv_timer_init(loop, &leases->timer);
    leases->timer.data = leases;
    kw_raft_node_listen(raft_node, on_event, leases);
    return leases;
}

static void on_closed(uv_handle_t *handle) {
    struct kw_leases *leases = handle->data;
    void (*closed)(void *) = leases->closed;
    void *ctx = leases->closed_ctx;
    kw_free(leases->heap);
    kw_free(leases->news);
    kw_table_deinit(&leases->waits);
    kw_free(leases);
    if (closed) closed(ctx);
}

void kw_leases_close(struct kw_leases *leases, void (*closed)(void *ctx), void *ctx) {
    leases->closed = closed;
    leases->closed_ctx = ctx;
    kw_raft_node_listen(leases->raft_node, NULL, NULL);
    end_waits(leases, KW_ECLOSED);
    uv_close((uv_handle_t *)&leases->timer, on_closed);
}
