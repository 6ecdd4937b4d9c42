/*
 * Keeps a step that takes its node down from running forever. docs/internals/transactions.md explains the rules.
 *
 * A node that dies in a step keeps nothing of it. So before a step is repeated, its attempt is recorded and replicated,
 * and running the step deletes that record. A process that finds the attempt of another process counts it as failed.
 * These fields of the hash keyway:{TAG}txn:ID, in the step's slot, hold the state:
 *
 *   failures   The attempts that their node did not survive
 *   limit      Replaces MAX_FAILURES once a retry has allowed another attempt
 *   attempt    "PROCESS TICKET" of the attempt that may be running
 *   started    When the transaction started, on the wall clock
 *   nodes      The largest size that the cluster has had since the first failure
 *   retried    Exists, in each of the transaction's slots, once it has had its automatic retry
 *
 * A recorded attempt spends most of its time waiting for the replicas and the coordinator, so that is when an unrelated
 * crash tends to strike. A process therefore saves in a local file which attempt it is starting. If the node restarts,
 * only that one counts. Any other had not started, or had ended before the next one got its turn.
 *
 * A parked transaction holds two more locks in each of its slots: KW_PARKED_LOCK followed by its ID, and KW_PARKED_LOCK
 * itself unless another parked transaction has it.
 */
#include "module/txn/locks/parking.h"

#include <stdio.h>

#include "module/txn/locks/step_lock.h"
#include "module/txn/node/lock_index.h"

enum {
    MAX_FAILURES = 2,
    NO_COUNT = -1,          /* the slot has no field `failures` */
    TURN_MS = 1000,         /* for a coordinator to replicate its attempt and send the step */
    NEW_PRIMARY_MS = 30000, /* so long, a primary records repeated steps even if the clocks suggest that it need not */
    RETRY_AFTER_MS = 60000, /* with an in-sync replica, which takes over if the automatic retry kills the node */
    MAX_LISTED_KEYS = 10,   /* per transaction and slot */
};

static struct kw_text state_of(struct kw_step *s, int slot, struct kw_text id) {
    return kw_key_internal_name(&s->scratch, slot, "txn:", id);
}

/* ---- Attempts */

static bool node_is_newer(const struct kw_step *s) {
    return (uint64_t)s->server->node->primary_since_ms > s->since_ms;
}

/*
 * Suppose that a step before the commit point has killed its node, and a replica has taken over. Repeating the step
 * would kill that node too. The transaction has not committed, so it can simply fail.
 */
bool kw_parking_check_uncommitted(struct kw_step *s) {
    if (s->flags.repeated && node_is_newer(s)) return kw_step_refuse(s, "REPLACED");
    return true;
}

static struct kw_text text_of(const char *string) {
    return (struct kw_text){string, strlen(string)};
}

/* Each missed turn makes the next ones longer. Otherwise, slow coordinators would take each other's forever. */
static void count_missed_turns(const struct kw_step *s, long long now_ms) {
    struct kw_step_node *node = s->server->node;
    if (now_ms - node->turn.missed_ms >= NEW_PRIMARY_MS) node->turn.misses = 0;
    if (!s->flags.recorded) return;
    /* The coordinator has come back to run its attempt, but the record is gone. */
    node->turn.misses++;
    node->turn.missed_ms = now_ms;
}

/* A node has one recorded attempt at a time, so that its death counts against only one transaction. */
static bool take_turn(struct kw_step *s, int slot) {
    struct kw_step_node *node = s->server->node;
    long long now_ms = s->server->now_ms();
    count_missed_turns(s, now_ms);
    bool has_other_attempt = node->turn.ticket[0] && !kw_text_equals(text_of(node->turn.ticket), s->ticket);
    if (has_other_attempt) {
        uint64_t turn_ms = (uint64_t)(1 + node->turn.misses) * TURN_MS;
        if ((uint64_t)(now_ms - node->turn.since_ms) < turn_ms) return false;
        if (kw_step_is_local(s, node->turn.slot))
            kw_step_set_fields(s, state_of(s, node->turn.slot, text_of(node->turn.id)), LIST(TEXT("attempt"), {0}));
    }
    snprintf(node->turn.id, sizeof(node->turn.id), "%.*s", (int)s->id.len, s->id.data);
    snprintf(node->turn.ticket, sizeof(node->turn.ticket), "%.*s", (int)s->ticket.len, s->ticket.data);
    node->turn.slot = slot;
    node->turn.since_ms = now_ms;
    return true;
}

/* Never 0. A collision counts an attempt that was harmless. */
static int64_t hash_of_id(struct kw_text id) {
    return (int64_t)kw_text_hash(id) + 1;
}

/* Returns true if this node's earlier process may already have repeated the step. */
static bool earlier_was_successor(const struct kw_step *s) {
    return (uint64_t)s->server->node->earlier.primary_since_ms > s->since_ms;
}

/*
 * A step that panics the kernel loses an unsynced record, and would be excused after every reboot. A sync for each
 * attempt would slow every failover down, so it is needed only once that may have happened.
 */
static void save_last_started(const struct kw_step *s, int64_t hash) {
    const struct kw_step_node *node = s->server->node;
    s->server->save_attempts((struct kw_attempt_record){node->process, node->primary_since_ms, hash},
                             earlier_was_successor(s));
}

/* Starts this term's record unless it exists, and keeps what an earlier process has left. */
static void open_record(const struct kw_step *s) {
    struct kw_step_node *node = s->server->node;
    struct kw_attempt_record saved = s->server->load_attempts();
    bool is_own = saved.process == node->process;
    if (!is_own) node->earlier = saved;
    if (!is_own || saved.primary_since_ms != node->primary_since_ms)
        save_last_started(s, is_own ? saved.last_started : 0);
}

/* Returns true if this node's earlier process is known not to have died in an attempt that it recorded for the step. */
static bool earlier_died_elsewhere(const struct kw_step *s) {
    const struct kw_attempt_record *earlier = &s->server->node->earlier;
    return earlier->process && earlier->last_started != hash_of_id(s->id);
}

/* A coordinator changes its ticket when a recorded attempt gets no reply, so one with the same ticket did no harm. */
static bool has_failed(const struct kw_step *s, struct kw_text attempt) {
    uint64_t process;
    const struct kw_step_node *node = s->server->node;
    if (!kw_text_read_number(&attempt, UINT64_MAX, &process) || process == (uint64_t)node->process) return false;
    if (process == (uint64_t)node->earlier.process && earlier_died_elsewhere(s)) return false;
    return !(kw_text_skip(&attempt, " ") && kw_text_equals(attempt, s->ticket));
}

static long long largest_cluster_size(struct kw_step *s, struct kw_text state) {
    long long stored = kw_step_get_count(s, state, TEXT("nodes"), 0), current = s->server->node->cluster_size;
    return stored > current ? stored : current;
}

static void save_state(struct kw_step *s, struct kw_text state, long long failures, struct kw_text attempt) {
    struct kw_text count = kw_arena_integer(&s->scratch, failures);
    struct kw_text started = kw_arena_integer(&s->scratch, (long long)s->since_ms);
    struct kw_text nodes = kw_arena_integer(&s->scratch, largest_cluster_size(s, state));
    kw_step_set_fields(
        s, state,
        LIST(TEXT("failures"), count, TEXT("attempt"), attempt, TEXT("started"), started, TEXT("nodes"), nodes));
}

/* The first attempt has no record. It counts if this node has replaced the one that may have received it. */
static long long infer_failures(const struct kw_step *s) {
    if (s->known_failures > 0) return s->known_failures;
    return node_is_newer(s) ? 1 : 0;
}

/*
 * A power failure can lose the node's count. The coordinator's count then includes the attempt on the earlier process,
 * which would park the transaction although that process is known to have died of something else.
 */
static bool includes_harmless_attempt(const struct kw_step *s, long long inferred) {
    return inferred == MAX_FAILURES && earlier_was_successor(s) && earlier_died_elsewhere(s);
}

/* The step's writes are replicated together with this deletion, so the record remains only if the node dies. */
static bool start_attempt(struct kw_step *s, struct kw_text state) {
    s->server->node->turn.ticket[0] = '\0';
    save_last_started(s, hash_of_id(s->id));
    kw_step_set_fields(s, state, LIST(TEXT("attempt"), {0}, TEXT("failures"), {0}, TEXT("limit"), {0}));
    return !kw_step_has_failed(s);
}

/* Replies with PARKED, QUEUED or RECORDED. After RECORDED, the coordinator waits for the replicas and comes back. */
static void record_attempt(struct kw_step *s, int slot, struct kw_text state, long long failures, struct kw_text own) {
    if (failures >= kw_step_get_count(s, state, TEXT("limit"), MAX_FAILURES)) {
        save_state(s, state, failures, TEXT(""));
        kw_step_status(s, "PARKED");
    } else if (!take_turn(s, slot)) {
        kw_step_status(s, "QUEUED");
    } else {
        save_state(s, state, failures, own);
        kw_step_status(s, "RECORDED");
        kw_builder_header(&s->reply, ':', failures);
    }
}

bool kw_parking_check_attempt(struct kw_step *s, int slot) {
    struct kw_step_node *node = s->server->node;
    atomic_store_explicit(&node->running, hash_of_id(s->id), memory_order_relaxed);
    if (!s->flags.repeated && !node_is_newer(s)) return true;

    struct kw_text state = state_of(s, slot, s->id);
    struct kw_text attempt = s->server->get_field(&s->scratch, state, TEXT("attempt"));
    long long failures = kw_step_get_count(s, state, TEXT("failures"), NO_COUNT);
    /* Once another coordinator has the attempts counted, a step without the flag must not get past the count. */
    if (!s->flags.repeated) return kw_step_check(s, failures == NO_COUNT, "QUEUED");

    bool is_inferred = failures == NO_COUNT;
    if (is_inferred) {
        failures = infer_failures(s);
        if (failures == 0 && s->server->now_ms() - node->primary_since_ms > NEW_PRIMARY_MS) return true;
    }
    open_record(s);
    if (is_inferred && includes_harmless_attempt(s, failures)) failures--;

    struct kw_text own =
        kw_arena_join(&s->scratch, LIST(kw_arena_integer(&s->scratch, node->process), TEXT(" "), s->ticket));
    if (s->flags.recorded && kw_text_equals(attempt, own)) return start_attempt(s, state);
    if (has_failed(s, attempt)) failures++;
    record_attempt(s, slot, state, failures, own);
    return false;
}

long long kw_parking_share_failures(struct kw_step *s, struct kw_text hop) {
    struct kw_text record = state_of(s, s->home_slot, s->id),
                   field = kw_arena_join(&s->scratch, LIST(TEXT("failures:"), hop));
    long long stored = s->flags.repeated ? kw_step_get_count(s, record, field, 0) : 0;
    if (stored >= s->known_failures) return stored;
    kw_step_set_fields(s, record, LIST(field, kw_arena_integer(&s->scratch, s->known_failures)));
    return s->known_failures;
}

/* ---- Parking */

static struct kw_text parked_lock(struct kw_step *s, struct kw_text id) {
    return kw_arena_join(&s->scratch, LIST(TEXT(KW_PARKED_LOCK), id));
}

static struct kw_text owner_of(struct kw_step *s, int slot, struct kw_text key) {
    return kw_step_lock_parse(s->server->get_field(&s->scratch, kw_step_lock_hash(s, slot), key)).owner;
}

bool kw_parking_is_parked(struct kw_step *s, int slot, struct kw_text id) {
    return owner_of(s, slot, TEXT(KW_PARKED_LOCK)).len && owner_of(s, slot, parked_lock(s, id)).len;
}

/* The token is released unless the transaction may still wait for a key: see park() in cluster/txn/commit/phase.c. */
void kw_parking_mark(struct kw_step *s, int slot) {
    struct kw_text_list locks = kw_step_lock_list(s, slot);
    bool holds_key = false;
    for (size_t i = 0; i < locks.count; i += 2) {
        if (!kw_step_lock_is_own(s, kw_step_lock_parse(locks.items[i + 1]))) continue;
        if (kw_stored_keys_is_token(locks.items[i]) && !s->flags.keeps_token)
            kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(locks.items[i], {0}));
        else
            holds_key = true;
    }
    if (!holds_key) return;
    kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(parked_lock(s, s->id), s->id));
    if (!owner_of(s, slot, TEXT(KW_PARKED_LOCK)).len)
        kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(TEXT(KW_PARKED_LOCK), s->id));
}

void kw_parking_unmark(struct kw_step *s, int slot) {
    if (kw_text_equals(owner_of(s, slot, TEXT(KW_PARKED_LOCK)), s->id))
        kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(TEXT(KW_PARKED_LOCK), {0}));
    if (owner_of(s, slot, parked_lock(s, s->id)).len)
        kw_step_set_fields(s, kw_step_lock_hash(s, slot), LIST(parked_lock(s, s->id), {0}));
}

void kw_parking_retry(struct kw_step *s, int slot) {
    struct kw_text state = state_of(s, slot, s->id);
    long long failures = kw_step_get_count(s, state, TEXT("failures"), 0);
    if (failures >= MAX_FAILURES)
        kw_step_set_fields(s, state, LIST(TEXT("limit"), kw_arena_integer(&s->scratch, failures + 1)));
    kw_parking_unmark(s, slot);
}

/* ---- The automatic retry */

/*
 * A step that hangs blocks its shard for 'busy-timeout', and its node until an operator kills it. Only that node knows,
 * and it may still be hanging, have lost its disk or have been removed. The cluster does not list a failed primary
 * under its shard. So every node must show a log that is older than the transaction, and does not have it.
 */
static bool has_never_hung(struct kw_step *s, struct kw_text state, struct kw_text id) {
    uint64_t started_ms;
    if (!kw_text_to_number(s->server->get_field(&s->scratch, state, TEXT("started")), INT64_MAX, &started_ms))
        return false;
    const struct kw_hang_log *logs;
    size_t count = s->server->collect_hangs(&logs);
    int64_t hash = hash_of_id(id);
    for (size_t i = 0; i < count; i++) {
        if ((uint64_t)logs[i].since_ms > started_ms) return false;
        for (size_t entry = 0; entry < KW_HANG_LOG_ENTRIES; entry++)
            if (logs[i].hung[entry] == hash) return false;
    }
    return (long long)count >= largest_cluster_size(s, state);
}

bool kw_parking_is_retry_due(struct kw_step *s, int slot, struct kw_text id) {
    if (s->server->node->replicated_ms < RETRY_AFTER_MS) return false;
    struct kw_text state = state_of(s, slot, id);
    if (kw_step_get_count(s, state, TEXT("failures"), 0) != MAX_FAILURES) return false;
    /* A slow coordinator can park the transaction again before the allowed attempt has run. */
    bool is_allowed = kw_step_get_count(s, state, TEXT("limit"), 0) > MAX_FAILURES;
    bool is_used_up = !is_allowed && kw_step_get_count(s, state, TEXT("retried"), 0);
    return !is_used_up && has_never_hung(s, state, id);
}

/* The attempt runs only once its record is replicated, and so are these earlier writes to its slot. */
void kw_parking_retry_once(struct kw_step *s, int slot) {
    if (!kw_parking_is_parked(s, slot, s->id)) return;
    struct kw_text state = state_of(s, slot, s->id);
    bool has_failed_here = kw_step_get_count(s, state, TEXT("failures"), 0) >= MAX_FAILURES;
    if (has_failed_here && !kw_parking_is_retry_due(s, slot, s->id)) return;
    kw_step_set_fields(s, state, LIST(TEXT("retried"), TEXT("1")));
    kw_parking_retry(s, slot);
}

/* ---- Listing */

struct holder {
    struct kw_text id;
    struct holder *next;
    struct kw_text keys[MAX_LISTED_KEYS];
    size_t key_count;
};

/* Returns true if a hop that started in the slot has written, or came after one that had. */
static bool has_written(struct kw_step *s, struct kw_text state) {
    struct kw_text_list fields = s->server->get_fields(&s->scratch, state);
    for (size_t i = 0; i < fields.count; i += 2) {
        uint64_t hop;
        if (!kw_text_to_number(fields.items[i], UINT32_MAX, &hop)) continue;
        struct kw_text result = kw_reply_string(fields.items[i + 1]), status;
        if (!kw_reply_read_bulk(&result, &status)) continue;
        if (kw_reply_head(result).integer & KW_RESULT_WROTE) return true;
    }
    return false;
}

/* read_slot() in cli/manage/transactions.c reads these fields. Only the request's transaction gets its program. */
static void reply_with_holder(struct kw_step *s, int slot, const struct holder *held) {
    struct kw_text state = state_of(s, slot, held->id);
    bool is_named = kw_text_equals(held->id, s->id);
    kw_builder_bulk(&s->reply, held->id);
    kw_builder_header(&s->reply, ':', slot);
    kw_builder_header(&s->reply, ':', kw_parking_is_parked(s, slot, held->id));
    kw_builder_header(&s->reply, ':', kw_step_get_count(s, state, TEXT("failures"), 0));
    kw_builder_header(&s->reply, ':', is_named && has_written(s, state));
    kw_builder_bulk(&s->reply, s->server->get_field(&s->scratch, state, TEXT("waits_for")));
    kw_builder_bulk(&s->reply, s->server->get_field(&s->scratch, state, TEXT("protocol")));
    kw_builder_bulk(&s->reply, is_named ? s->server->get_field(&s->scratch, state, TEXT("program")) : TEXT(""));
    kw_builder_header(&s->reply, ':', (long long)held->key_count);
    kw_builder_strings(
        &s->reply,
        (struct kw_text_list){held->keys, held->key_count < MAX_LISTED_KEYS ? held->key_count : MAX_LISTED_KEYS});
}

void kw_parking_list_holders(struct kw_step *s, int slot) {
    struct kw_text_list locks = kw_step_lock_list(s, slot);
    struct kw_arena_map holders = {0};
    struct holder *first = NULL;
    for (size_t i = 0; i < locks.count; i += 2) {
        size_t known = holders.count;
        struct holder *held =
            kw_arena_map_put(&holders, &s->scratch, kw_step_lock_parse(locks.items[i + 1]).owner, sizeof(*held));
        if (holders.count > known) {
            held->next = first;
            first = held;
        }
        if (kw_key_is_internal(locks.items[i])) continue;
        if (held->key_count < MAX_LISTED_KEYS) held->keys[held->key_count] = locks.items[i];
        held->key_count++;
    }
    for (const struct holder *held = first; held; held = held->next) reply_with_holder(s, slot, held);
}
