/*
 * Deadlines are kept in a min-heap with lazy deletion. Each renewal adds an entry, and stale entries are dropped when
 * they are due or when they dominate the heap. An event therefore costs one insertion, and needs no lookup in the
 * middle of a state change.
 *
 * Expiry is paced by the number of claims that it ends. Many leases can be due at once, for example after an election,
 * and applying them together would delay heartbeats on every member for longer than the election timeout.
 *
 * An END record can fail if the leader changes or the log is full. Its entry stays in the heap for a retry.
 */
#include "meta/locks/leases.h"

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/str.h"
#include "base/table.h"
#include "raft/node.h"

enum {
    RETRY_MS = 1000,       /* before an END record is retried */
    RUN_MAX = 1024,        /* deadlines checked, or claims expired, per timer run */
    EXPIRIES_PER_MS = 128, /* claims; applying them takes about half of that time */
    COMPACT_MIN = 1024,    /* a smaller heap is never compacted */
    HEAP_CHILDREN = 2,
};

#define FOREVER_MS   (UINT64_C(1) << 53)
#define VERSION_MASK ((UINT64_C(1) << 62) - 1)

enum deadline_kind {
    LEASE, /* restarted by a new leader */
    SESSION,
    WAIT,      /* a waiting client's timeout */
    ABANDONED, /* its client is gone; see kw_leases_abandon() */
};

struct deadline {
    uint64_t due_ms;
    uint64_t id;
    uint64_t version : 62; /* of the renewal; KW_META_NUMBER_MAX fits */
    uint64_t kind : 2;     /* enum deadline_kind */
};

/* A waiting client. */
struct wait {
    struct kw_table_node node;
    uint64_t id;
    kw_leases_done *done;
    void *ctx;
    int code;
    bool completed;
    struct wait *next; /* in the completed list */
};

/* A claim that joined or left its queue. */
struct change {
    uint64_t waiter; /* the claim ID that its client waits on */
    uint64_t id, version;
    bool joined;
    bool inherited; /* caused by an earlier leader's log entry */
};

struct kw_leases {
    uv_timer_t timer;
    struct kw_raft_node *raft_node; /* borrowed */
    struct deadline *heap;          /* owned */
    size_t count, cap;
    struct change *changes; /* owned; since the last kw_leases_update() */
    size_t change_count, change_cap;
    struct kw_table waits;
    struct wait *completed; /* owned */
    uint64_t leader_since_ms;
    uint64_t armed_ms;  /* when the timer fires; 0 if it is stopped */
    uint64_t resume_ms; /* the timer does not fire before this time */
    bool is_leader;
    bool replaced; /* the state was replaced, so the heap must be rebuilt */
    kw_lock_event_fn *listener;
    void *listener_ctx;
};

/* ---- heap ---- */

static void sift_down(struct kw_leases *leases, size_t at) {
    KW_ASSERT(at < leases->count);
    struct deadline moved = leases->heap[at];
    for (size_t child; (child = at * HEAP_CHILDREN + 1) < leases->count; at = child) {
        if (child + 1 < leases->count && leases->heap[child + 1].due_ms < leases->heap[child].due_ms) child++;
        if (leases->heap[child].due_ms >= moved.due_ms) break;
        leases->heap[at] = leases->heap[child];
    }
    leases->heap[at] = moved;
}

static void push(struct kw_leases *leases, struct deadline entry) {
    if (leases->count == leases->cap) {
        leases->cap = leases->cap ? leases->cap * 2 : 64;
        leases->heap = kw_realloc(leases->heap, leases->cap * sizeof(*leases->heap));
    }
    size_t at = leases->count++;
    for (; at > 0 && leases->heap[(at - 1) / HEAP_CHILDREN].due_ms > entry.due_ms; at = (at - 1) / HEAP_CHILDREN) {
        leases->heap[at] = leases->heap[(at - 1) / HEAP_CHILDREN];
    }
    leases->heap[at] = entry;
}

static struct deadline pop(struct kw_leases *leases) {
    KW_ASSERT(leases->count > 0);
    struct deadline first = leases->heap[0];
    leases->heap[0] = leases->heap[--leases->count];
    if (leases->count) sift_down(leases, 0);
    return first;
}

static void heapify(struct kw_leases *leases) {
    for (size_t at = leases->count / HEAP_CHILDREN; at-- > 0;) sift_down(leases, at);
}

/* ---- deadlines ---- */

/* Adds a deadline `ms` from now, plus 1 ms because the clock truncates. */
static void add_deadline(struct kw_leases *leases, enum deadline_kind kind, uint64_t id, uint64_t version,
                         uint64_t ms) {
    if (ms == 0 || ms > FOREVER_MS) return;
    push(leases, (struct deadline){
                     .due_ms = kw_clock_ms() + ms + 1, .id = id, .version = version & VERSION_MASK, .kind = kind});
}

static void add_change(struct kw_leases *leases, struct change change) {
    if (leases->change_count == leases->change_cap) {
        leases->change_cap = leases->change_cap ? leases->change_cap * 2 : 64;
        leases->changes = kw_realloc(leases->changes, leases->change_cap * sizeof(*leases->changes));
    }
    leases->changes[leases->change_count++] = change;
}

static void on_event(void *ctx, const struct kw_lock_event *event) {
    struct kw_leases *leases = ctx;
    switch (event->kind) {
    case KW_CLAIM_HOLDS: add_deadline(leases, LEASE, event->id, event->version, event->ms); break;
    case KW_CLAIM_WAITS: add_deadline(leases, WAIT, event->id, event->version, event->ms); break;
    case KW_SESSION_RENEWED: add_deadline(leases, SESSION, event->id, event->version, event->ms); break;
    case KW_CLAIM_REMOVED: break;
    case KW_LOCKS_REPLACED: leases->replaced = true; break;
    }
    if (leases->listener) leases->listener(leases->listener_ctx, event);
    if (event->waiter && leases->is_leader) {
        bool joined = event->kind == KW_CLAIM_WAITS;
        bool inherited = !kw_raft_node_applying_local(leases->raft_node);
        add_change(leases, (struct change){event->waiter, event->id, event->version, joined, inherited});
    }
}

static void rebuild_deadlines(struct kw_leases *leases) {
    const struct kw_meta_state *state = kw_raft_node_state(leases->raft_node);
    struct kw_lock_session session;
    struct kw_claim claim;
    uint64_t id;
    leases->replaced = false;
    leases->count = 0;
    for (uint64_t cursor = 0; kw_lock_store_next_claim(state, &cursor, &claim);) {
        if (claim.token)
            add_deadline(leases, LEASE, claim.id, claim.version, claim.ttl_ms);
        else
            add_deadline(leases, WAIT, claim.id, claim.version, leases->is_leader ? KW_LEASES_GRACE_MS : claim.wait_ms);
    }
    for (uint64_t cursor = 0; kw_lock_store_next_session(state, &cursor, &id, &session);) {
        add_deadline(leases, SESSION, id, session.version, session.ttl_ms);
    }
}

/* Returns true if the claim or session has not changed since the deadline was set. Sets `ms` to its lease. */
static bool is_current(const struct kw_leases *leases, const struct deadline *entry, uint64_t *ms) {
    const struct kw_meta_state *state = kw_raft_node_state(leases->raft_node);
    struct kw_lock_session session;
    struct kw_claim claim;
    if (entry->kind == SESSION) {
        bool exists = kw_lock_store_read_session(state, entry->id, &session);
        *ms = exists ? session.ttl_ms : 0;
        return exists && session.version == entry->version;
    }
    bool exists = kw_lock_store_read_claim(state, entry->id, &claim);
    *ms = exists ? claim.ttl_ms : 0;
    return exists && claim.version == entry->version;
}

static void compact(struct kw_leases *leases) {
    const struct kw_meta_state *state = kw_raft_node_state(leases->raft_node);
    size_t live = kw_pages_table_count(kw_meta_state_table(state, KW_META_CLAIMS)) +
                  kw_pages_table_count(kw_meta_state_table(state, KW_META_SESSIONS));
    size_t kept = 0;
    uint64_t ms;
    if (leases->count < COMPACT_MIN || leases->count < live * 3) return;
    for (size_t i = 0; i < leases->count; i++) {
        if (is_current(leases, &leases->heap[i], &ms)) leases->heap[kept++] = leases->heap[i];
    }
    leases->count = kept;
    heapify(leases);
}

/* ---- expiry ---- */

static void submit_ends(struct kw_leases *leases, struct kw_lock_request *request) {
    if (request->end_count == 0) return;
    struct kw_str value = {0};
    kw_lock_request_write(&value, request);
    struct kw_meta_record record = {.type = KW_META_RECORD_LOCK, .value = value.data, .value_len = value.len};
    kw_raft_node_requests_submit(leases->raft_node, &record, NULL, NULL); /* on failure, the deadlines fire again */
    kw_str_deinit(&value);
    request->end_count = 0;
}

/* The records that one run of the timer submits. */
struct expiries {
    struct kw_lock_request ends, withdrawals;
    uint64_t cost; /* the number of claims and sessions that they name, including the claims of those sessions */
};

static uint64_t expiry_cost(const struct kw_leases *leases, const struct deadline *entry) {
    struct kw_lock_session session;
    bool is_session = entry->kind == SESSION &&
                      kw_lock_store_read_session(kw_raft_node_state(leases->raft_node), entry->id, &session);
    return is_session ? 1 + session.claims : 1;
}

static struct wait *wait_find(const struct kw_leases *leases, uint64_t id);

/* Returns the record that gives up an abandoned claim, or NULL if a client may still rely on the claim. */
static struct kw_lock_request *record_for_abandoned(const struct kw_leases *leases, uint64_t id, struct expiries *due) {
    struct kw_claim claim;
    if (!kw_lock_store_read_claim(kw_raft_node_state(leases->raft_node), id, &claim)) return NULL;
    if (claim.token) return claim.attempt ? &due->withdrawals : NULL;
    return wait_find(leases, claim.lead ? claim.lead : id) ? NULL : &due->ends;
}

/* Expires a deadline that is due, unless it is stale or was extended by a leader change. */
static void expire_deadline(struct kw_leases *leases, struct deadline entry, uint64_t now, struct expiries *due) {
    uint64_t ms;
    if (!is_current(leases, &entry, &ms)) return;
    bool restarts = entry.kind == LEASE || entry.kind == SESSION;
    if (restarts && now <= leases->leader_since_ms + ms) {
        entry.due_ms = leases->leader_since_ms + ms + 1;
        push(leases, entry);
        return;
    }
    struct kw_lock_request *request =
        entry.kind == ABANDONED ? record_for_abandoned(leases, entry.id, due) : &due->ends;
    if (!request) return;
    KW_ASSERT(request->end_count < KW_LOCK_ENDS_MAX);
    request->ends[request->end_count++] = (struct kw_lock_end){entry.id, entry.version, entry.kind == SESSION};
    due->cost += expiry_cost(leases, &entry);
    if (request->end_count == KW_LOCK_ENDS_MAX) submit_ends(leases, request);
    entry.due_ms = now + RETRY_MS;
    push(leases, entry);
}

static void on_timer(uv_timer_t *timer);

static void arm_timer(struct kw_leases *leases) {
    uint64_t due = leases->is_leader && leases->count ? leases->heap[0].due_ms : 0;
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
    KW_ASSERT(leases->is_leader);
    struct expiries due = {.ends = {.op = KW_LOCK_END}, .withdrawals = {.op = KW_LOCK_WITHDRAW}};
    uint64_t now = kw_clock_ms();
    leases->armed_ms = 0;
    for (unsigned i = 0; i < RUN_MAX && due.cost < RUN_MAX && leases->count && leases->heap[0].due_ms <= now; i++) {
        expire_deadline(leases, pop(leases), now, &due);
    }
    submit_ends(leases, &due.ends);
    submit_ends(leases, &due.withdrawals);
    leases->resume_ms = now + due.cost / EXPIRIES_PER_MS;
    arm_timer(leases);
}

/* ---- waiting clients ---- */

static struct wait *wait_find(const struct kw_leases *leases, uint64_t id) {
    struct kw_table_node *node = kw_table_find(&leases->waits, &id, sizeof(id));
    return node ? KW_CONTAINER_OF(node, struct wait, node) : NULL;
}

/* Marks a wait as completed. Its callback runs from notify_completed(). */
static void complete_wait(struct kw_leases *leases, struct wait *wait, int code) {
    if (wait->completed) return;
    wait->completed = true;
    wait->code = code;
    wait->next = leases->completed;
    leases->completed = wait;
}

/* Each wait stays in the table until its callback runs: it may complete twice, and `done` may cancel other waits. */
static void notify_completed(struct kw_leases *leases) {
    struct wait *wait;
    while ((wait = leases->completed)) {
        leases->completed = wait->next;
        if (wait_find(leases, wait->id) == wait) kw_table_remove(&leases->waits, &wait->node);
        if (wait->done) wait->done(wait->ctx, wait->code);
        kw_free(wait);
    }
}

/*
 * Completes the waits of claims that left the queue. A claim without a client on this leader is abandoned after the
 * grace period, unless an earlier leader may have reported its grant.
 */
static void process_changes(struct kw_leases *leases) {
    for (size_t i = 0; i < leases->change_count; i++) {
        const struct change *change = &leases->changes[i];
        struct wait *wait = wait_find(leases, change->waiter);
        if (wait && !change->joined)
            complete_wait(leases, wait, 0);
        else if (!wait && (change->joined || !change->inherited))
            add_deadline(leases, ABANDONED, change->id, change->version, KW_LEASES_GRACE_MS);
    }
    leases->change_count = 0;
    notify_completed(leases);
}

static void fail_waits(struct kw_leases *leases, int code) {
    for (struct kw_table_node *node = NULL; (node = kw_table_next(&leases->waits, node));) {
        complete_wait(leases, KW_CONTAINER_OF(node, struct wait, node), code);
    }
    notify_completed(leases);
}

void kw_leases_await(struct kw_leases *leases, uint64_t id, kw_leases_done *done, void *ctx) {
    KW_ASSERT(done);
    struct wait *before = wait_find(leases, id);
    struct kw_claim claim;
    if (before) {
        kw_table_remove(&leases->waits, &before->node);
        complete_wait(leases, before, KW_ECONFLICT);
    }
    struct wait *wait = kw_calloc(1, sizeof(*wait));
    wait->id = id;
    wait->done = done;
    wait->ctx = ctx;
    kw_table_add(&leases->waits, &wait->node, &wait->id, sizeof(wait->id));
    bool waits = kw_lock_store_read_claim(kw_raft_node_state(leases->raft_node), id, &claim) && claim.token == 0;
    if (!waits) add_change(leases, (struct change){.waiter = id});
}

void kw_leases_abandon(struct kw_leases *leases, uint64_t id, uint64_t ms) {
    struct kw_claim claim;
    if (!kw_lock_store_read_claim(kw_raft_node_state(leases->raft_node), id, &claim)) return;
    add_deadline(leases, ABANDONED, id, claim.version, ms ? ms : 1);
    arm_timer(leases);
}

bool kw_leases_cancel_wait(struct kw_leases *leases, uint64_t id, const void *ctx) {
    struct wait *wait = wait_find(leases, id);
    bool last = wait && wait->ctx == ctx; /* otherwise another request has superseded it */
    if (last && !wait->completed) {
        kw_table_remove(&leases->waits, &wait->node);
        kw_free(wait);
    }
    for (wait = leases->completed; wait; wait = wait->next) {
        if (wait->ctx == ctx) wait->done = NULL;
    }
    return last;
}

/* ---- lifecycle ---- */

static void on_elected(struct kw_leases *leases) {
    uint64_t until = kw_clock_ms() + KW_LEASES_GRACE_MS;
    leases->leader_since_ms = kw_clock_ms();
    for (size_t i = 0; i < leases->count; i++) {
        struct deadline *entry = &leases->heap[i];
        if (entry->kind == WAIT && entry->due_ms > until) entry->due_ms = until;
    }
    heapify(leases);
}

void kw_leases_update(struct kw_leases *leases, bool leader) {
    bool began = leader && !leases->is_leader, ended = !leader && leases->is_leader;
    leases->is_leader = leader;
    if (leases->replaced) rebuild_deadlines(leases);
    if (began) on_elected(leases);
    process_changes(leases);
    if (ended) fail_waits(leases, KW_EINDOUBT);
    compact(leases);
    arm_timer(leases);
}

size_t kw_leases_count(const struct kw_leases *leases) {
    return leases->count;
}

struct kw_leases *kw_leases_new(uv_loop_t *loop, struct kw_raft_node *raft_node, kw_lock_event_fn *listener,
                                void *ctx) {
    struct kw_leases *leases = kw_malloc(sizeof(*leases));
    *leases = (struct kw_leases){.raft_node = raft_node, .replaced = true, .listener = listener, .listener_ctx = ctx};
    uv_timer_init(loop, &leases->timer);
    leases->timer.data = leases;
    kw_lock_listen(kw_raft_node_state(raft_node), on_event, leases);
    return leases;
}

static void on_closed(uv_handle_t *handle) {
    struct kw_leases *leases = handle->data;
    kw_free(leases->heap);
    kw_free(leases->changes);
    kw_table_deinit(&leases->waits);
    kw_free(leases);
}

void kw_leases_close(struct kw_leases *leases) {
    kw_lock_listen(kw_raft_node_state(leases->raft_node), NULL, NULL);
    fail_waits(leases, KW_ECLOSED);
    KW_ASSERT(leases->waits.count == 0 && !leases->completed);
    uv_close((uv_handle_t *)&leases->timer, on_closed);
}
