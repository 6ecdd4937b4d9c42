/* See plan.h. A phase is a round of calls, at most one to each shard; when all are answered the next phase begins. */
#include "lua/across/plan.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/base.h"
#include "cluster/slot.h"

enum {
    PAUSE_FIRST_US = 200,
    PAUSE_LAST_US = 20 * 1000,
    NOBODY_US = 10 * 1000,       /* the slot has no owner, or the node says "not now" */
    LEAVE_US = 10 * 1000 * 1000, /* then sweeps finish it */
    REPELLED = 6,                /* then it insists */
    STUCK_MS = 100,              /* a lock of this age is not about to go */
    INSISTS_KEYS = 256,          /* more cannot be locked one after the other before the deadline */
    LIGHT_BYTES = 16 * 1024,     /* such a value travels in less time than it takes to begin anew at its shard */
    PEEKS = 2,                   /* vain attempts to read without locks */
};

struct kw_across_text_kept {
    struct kw_across_text_kept *next;
    char *text; /* own */
};

struct kw_across_lot {
    unsigned shard;
    uint16_t slot;
    uint32_t keys;
};

static void keep(struct kw_across_text_kept **list, char *text) {
    if (!text) return;
    struct kw_across_text_kept *kept = kw_malloc(sizeof(*kept));
    *kept = (struct kw_across_text_kept){.next = *list, .text = text};
    *list = kept;
}

static void drop_all(struct kw_across_text_kept **list) {
    while (*list) {
        struct kw_across_text_kept *kept = *list;
        *list = kept->next;
        kw_free(kept->text);
        kw_free(kept);
    }
}

/* ---- keys */

static struct kw_across_key *add_key(struct kw_across *plan, const struct kw_arg *name) {
    uint16_t slot = (uint16_t)kw_slot_of_key(name->data, name->len);
    for (size_t i = 0; i < plan->key_count; i++) {
        struct kw_across_key *key = &plan->keys[i];
        bool same = key->slot == slot && key->name.len == name->len &&
                    (!name->data || memcmp(key->name.data, name->data, name->len) == 0);
        if (same) return key;
    }
    if (plan->key_count == plan->key_cap) {
        plan->key_cap = plan->key_cap ? plan->key_cap * 2 : 4;
        plan->keys = kw_realloc(plan->keys, plan->key_cap * sizeof(*plan->keys));
    }
    plan->keys[plan->key_count] = (struct kw_across_key){.name = *name, .slot = slot, .what = '='};
    return &plan->keys[plan->key_count++];
}

static struct kw_across_key *add_copy(struct kw_across *plan, const struct kw_arg *name) {
    char *copy = kw_strndup(name->data ? name->data : "", name->len);
    keep(&plan->names, copy);
    return add_key(plan, &(struct kw_arg){copy, name->len});
}

/* ---- lots */

static uint32_t lot_of(struct kw_across *plan, unsigned shard, uint16_t slot) {
    for (uint32_t i = 0; i < plan->lot_count; i++) {
        if (plan->lots[i].shard == shard) return i;
    }
    if (plan->lot_count == plan->lot_cap) {
        plan->lot_cap = plan->lot_cap ? plan->lot_cap * 2 : 4;
        plan->lots = kw_realloc(plan->lots, plan->lot_cap * sizeof(*plan->lots));
    }
    plan->lots[plan->lot_count] = (struct kw_across_lot){.shard = shard, .slot = slot};
    return plan->lot_count++;
}

static bool any(const struct kw_across_key *key) {
    return key != NULL;
}
static bool is_foreign(const struct kw_across_key *key) {
    return key->foreign;
}
static bool is_held(const struct kw_across_key *key) {
    return key->held;
}

/* Makes one lot for each shard that has such keys. False: the owner of some key is not known. */
static bool sort_keys(struct kw_across *plan, bool (*wanted)(const struct kw_across_key *key)) {
    plan->lot_count = 0;
    for (size_t i = 0; i < plan->key_count; i++) {
        struct kw_across_key *key = &plan->keys[i];
        key->lot = UINT32_MAX;
        if (!wanted(key)) continue;
        unsigned shard = plan->map.shard(plan->map.ctx, key->slot);
        if (!shard) {
            plan->lot_count = 0;
            return false;
        }
        key->lot = lot_of(plan, shard, key->slot);
        plan->lots[key->lot].keys++;
    }
    return true;
}

static void enter(struct kw_across *plan, enum kw_across_phase phase) {
    plan->phase = phase;
    plan->lot_count = plan->sent = plan->answered = 0;
}

/* The lowest slot with a key that is still to be locked; KW_SLOT_COUNT: none. */
static unsigned next_slot(const struct kw_across *plan) {
    unsigned slot = KW_SLOT_COUNT;
    for (size_t i = 0; i < plan->key_count; i++) {
        const struct kw_across_key *key = &plan->keys[i];
        if (key->foreign && !key->held && key->slot < slot) slot = key->slot;
    }
    return slot;
}

static bool sort_next_slot(struct kw_across *plan) {
    unsigned slot = next_slot(plan), shard = plan->map.shard(plan->map.ctx, slot);
    for (size_t i = 0; shard && i < plan->key_count; i++) {
        plan->keys[i].lot = plan->keys[i].slot == slot ? lot_of(plan, shard, (uint16_t)slot) : UINT32_MAX;
    }
    return shard != 0;
}

/* The calls of the phase. False: not yet. */
static bool make_lots(struct kw_across *plan) {
    switch (plan->phase) {
    case KW_ACROSS_PEEKING:
    case KW_ACROSS_CHECKING: return sort_keys(plan, is_foreign);
    case KW_ACROSS_LOCKING: return plan->insists ? sort_next_slot(plan) : sort_keys(plan, is_foreign);
    case KW_ACROSS_RELEASING:
    case KW_ACROSS_UNLOCKING: return sort_keys(plan, is_held);
    default: break;
    }
    unsigned shard = plan->map.shard(plan->map.ctx, plan->home_slot);
    if (shard) lot_of(plan, shard, plan->home_slot);
    return shard != 0;
}

/* ---- attempts */

static void answer_client(struct kw_across *plan, const char *bytes, size_t len) {
    if (!plan->reply.len && !plan->foreign_work) kw_str_append(&plan->reply, bytes, len);
}

/* The same for a reply that WORK has made: what no script can return stands there behind a word, as a status. */
static void answer_work(struct kw_across *plan, const struct kw_arg *reply) {
    struct kw_str *out = plan->peeks ? &plan->read : &plan->reply;
    char word[KW_ACROSS_ID + 8];
    size_t len = (size_t)snprintf(word, sizeof(word), "+%s~", plan->id);
    const char *at = reply->data, *end = reply->data + reply->len, *next;
    if (plan->reply.len || plan->foreign_work) return;
    while ((next = memmem(at, (size_t)(end - at), word, len))) {
        kw_str_append(out, at, (size_t)(next - at));
        at = next + len;
    }
    kw_str_append(out, at, (size_t)(end - at));
}

static void answer_error(struct kw_across *plan, const char *text) {
    struct kw_str line = {0};
    kw_str_resp_error(&line, "%s", text);
    answer_client(plan, line.data, line.len);
    kw_str_deinit(&line);
}

static uint64_t draw(struct kw_across *plan) {
    plan->random ^= plan->random << 13;
    plan->random ^= plan->random >> 7;
    plan->random ^= plan->random << 17;
    return plan->random;
}

/* Those who met go on after different pauses. */
static void rest(struct kw_across *plan, const struct kw_across_now *now) {
    unsigned doubled = plan->attempts < 8 ? plan->attempts : 8;
    uint64_t most = (uint64_t)PAUSE_FIRST_US << doubled;
    enter(plan, KW_ACROSS_REST);
    plan->again_us = plan->wiser ? 0 : now->us + draw(plan) % (most < PAUSE_LAST_US ? most : PAUSE_LAST_US);
}

/* Chooses the home shard. False: not now. */
static bool begin(struct kw_across *plan, const struct kw_across_now *now) {
    uint32_t home = 0;
    bool alone;
    drop_all(&plan->texts);
    if (!sort_keys(plan, any)) return false;
    for (uint32_t i = 1; i < plan->lot_count; i++) {
        if (plan->lots[i].keys > plan->lots[home].keys) home = i;
    }
    if (plan->home >= 0) home = plan->keys[plan->home].lot;
    /* A script may have declared no key: it begins anywhere. */
    if (plan->key_count) plan->home_slot = plan->home >= 0 ? plan->keys[plan->home].slot : plan->lots[home].slot;
    alone = plan->lot_count <= 1;
    plan->peeks = plan->reads && !alone && (plan->vain < PEEKS || plan->lockless);
    plan->insists = !alone && !plan->peeks && plan->repelled >= REPELLED && plan->key_count <= INSISTS_KEYS;
    for (size_t i = 0; i < plan->key_count; i++) {
        struct kw_across_key *key = &plan->keys[i];
        key->foreign = key->lot != home || (plan->insists && !plan->home_bytes);
        key->held = false;
        key->what = '=';
        key->value = (struct kw_arg){0};
    }
    snprintf(plan->id, sizeof(plan->id), "%s.%x", plan->name, ++plan->attempts);
    plan->deadline_ms = now->wall_ms + plan->skew_ms + KW_ACROSS_TTL_MS;
    plan->again = plan->wiser = false;
    kw_str_clear(&plan->read);
    enter(plan, alone ? KW_ACROSS_WORKING : plan->peeks ? KW_ACROSS_PEEKING : KW_ACROSS_LOCKING);
    return true;
}

bool kw_across_next(struct kw_across *plan, const struct kw_across_now *now, struct kw_across_call *call) {
    static const enum kw_across_step steps[] = {
        [KW_ACROSS_PEEKING] = KW_ACROSS_PEEK,      [KW_ACROSS_CHECKING] = KW_ACROSS_CHECK,
        [KW_ACROSS_LOCKING] = KW_ACROSS_LOCK,      [KW_ACROSS_WORKING] = KW_ACROSS_WORK,
        [KW_ACROSS_RESOLVING] = KW_ACROSS_RESOLVE, [KW_ACROSS_RELEASING] = KW_ACROSS_UNLOCK,
        [KW_ACROSS_UNLOCKING] = KW_ACROSS_UNLOCK,  [KW_ACROSS_FORGETTING] = KW_ACROSS_FORGET,
    };
    if (plan->phase == KW_ACROSS_OVER || now->us < plan->again_us) return false;
    bool ready = plan->phase != KW_ACROSS_REST || begin(plan, now);
    if (ready && !plan->lot_count) ready = make_lots(plan);
    if (!ready) {
        plan->again_us = now->us + NOBODY_US;
        return false;
    }
    if (plan->sent == plan->lot_count) return false;
    *call = (struct kw_across_call){steps[plan->phase], plan->lots[plan->sent].slot, plan->sent};
    plan->sent++;
    return true;
}

/* ---- answers */

bool kw_across_read_lock(const struct kw_arg *lock, struct kw_across_old *old) {
    char text[KW_ACROSS_ID + 40];
    unsigned slot;
    size_t len = lock->len < sizeof(text) ? lock->len : sizeof(text) - 1;
    memcpy(text, lock->data, len);
    text[len] = '\0';
    if (sscanf(text, "%40s %u %lld", old->id, &slot, &old->deadline_ms) != 3 || slot >= KW_SLOT_COUNT) return false;
    old->home_slot = (uint16_t)slot;
    return true;
}

static void meet(struct kw_across *plan, const struct kw_across_answer *answer, const struct kw_across_now *now) {
    char before[sizeof(plan->old.id)];
    memcpy(before, plan->old.id, sizeof(before));
    plan->old.key = answer->key;
    bool known = kw_across_read_lock(&answer->lock, &plan->old);
    plan->met = known && now->wall_ms > plan->old.deadline_ms;
    /* To insist helps against many that come and go. Behind one that is stuck it would only hold up others. */
    if (!known) return;
    if (now->wall_ms + plan->skew_ms > plan->old.deadline_ms - KW_ACROSS_TTL_MS + STUCK_MS) {
        plan->repelled = 0;
    } else if (strcmp(before, plan->old.id) != 0) {
        plan->repelled++;
    }
}

long long kw_across_bytes_most(const struct kw_across *plan) {
    long long most = plan->home_bytes ? 2 * plan->home_bytes : LIGHT_BYTES;
    return plan->max_bytes && plan->max_bytes < most ? plan->max_bytes : most;
}

/* The work goes to the largest value. One that is too large to travel, and is not that one, ends it. */
static void take_heavy(struct kw_across *plan, const struct kw_across_answer *answer) {
    if (plan->max_bytes && plan->home_bytes > plan->max_bytes && answer->bytes > plan->max_bytes) {
        const struct kw_arg *home = &plan->keys[plan->home].name;
        char text[512];
        snprintf(text, sizeof(text),
                 "CROSSSLOT Keys '%.*s' and '%.*s' are on different shards, and both exceed 'cross-slot-max-bytes'. "
                 "Use a common hash tag, a key family or a numbered database.",
                 home->len < 100 ? (int)home->len : 100, home->data, answer->key.len < 100 ? (int)answer->key.len : 100,
                 answer->key.data);
        answer_error(plan, text);
    } else if (answer->bytes > plan->home_bytes) {
        const struct kw_across_key *key = add_copy(plan, &answer->key);
        plan->home = (int)(key - plan->keys);
        plan->home_bytes = answer->bytes;
        plan->wiser = true;
    }
}

static void take_lock(struct kw_across *plan, uint32_t lot, const struct kw_across_answer *answer,
                      const struct kw_across_now *now) {
    bool done = answer->said == KW_SAID_OK;
    size_t nth = 0;
    for (size_t i = 0; i < plan->key_count; i++) {
        struct kw_across_key *key = &plan->keys[i];
        if (key->lot != lot) continue;
        key->held = !plan->peeks && (done || answer->said == KW_SAID_ERROR || answer->said == KW_SAID_NOTHING);
        if (!done || nth >= answer->item_count) continue;
        key->value = answer->items[nth].value;
        key->expiry_ms = answer->items[nth++].expiry_ms;
    }
    if (done) return;
    if (answer->said == KW_SAID_HEAVY) take_heavy(plan, answer);
    if (answer->said == KW_SAID_BUSY) meet(plan, answer, now);
    bool has_time = now->wall_ms + plan->skew_ms < plan->deadline_ms - KW_ACROSS_TTL_MS / 2;
    if (answer->said == KW_SAID_BUSY && plan->insists && plan->repelled && has_time) return;
    if (answer->said == KW_SAID_ERROR && !plan->peeks) {
        answer_client(plan, answer->reply.data, answer->reply.len);
    } else {
        plan->again = true;
    }
}

/* What the transaction has written, by its record. */
static void take_record(struct kw_across *plan, const struct kw_across_answer *answer) {
    plan->key_count = 0;
    for (size_t i = 0; i < answer->item_count; i++) {
        const struct kw_across_item *item = &answer->items[i];
        struct kw_across_key *key = add_key(plan, &item->key);
        key->foreign = key->held = true;
        key->what = item->what;
        key->value = item->value;
        key->expiry_ms = item->expiry_ms;
    }
    plan->committed = true;
    answer_work(plan, &answer->reply);
}

static void take_results(struct kw_across *plan, const struct kw_across_answer *answer) {
    size_t nth = 0;
    for (size_t i = 0; i < plan->key_count && nth < answer->item_count; i++) {
        struct kw_across_key *key = &plan->keys[i];
        if (!key->foreign) continue;
        const struct kw_across_item *item = &answer->items[nth++];
        key->what = item->what;
        key->value = item->value;
        key->expiry_ms = item->expiry_ms;
    }
    plan->committed = answer->said == KW_SAID_OK && nth > 0;
    answer_work(plan, &answer->reply);
}

static bool has_locks(const struct kw_across *plan) {
    for (size_t i = 0; i < plan->key_count; i++) {
        if (plan->keys[i].held) return true;
    }
    return false;
}

/* Locks are given back; then comes the next attempt, or the end. */
static void release(struct kw_across *plan, const struct kw_across_now *now) {
    if (plan->reply.len) plan->again = false;
    plan->vain += plan->peeks && plan->again && !plan->wiser;
    if (has_locks(plan)) {
        enter(plan, KW_ACROSS_RELEASING);
    } else if (plan->again) {
        rest(plan, now);
    } else {
        enter(plan, KW_ACROSS_OVER);
    }
}

static void take_need(struct kw_across *plan, const struct kw_across_answer *answer) {
    size_t before = plan->key_count;
    /* At another home it would miss those that it has found at this one. */
    for (size_t i = 0; plan->home < 0 && i < before; i++) {
        if (plan->keys[i].slot == plan->home_slot) plan->home = (int)i;
    }
    add_copy(plan, &answer->key);
    for (size_t i = 0; i < answer->item_count; i++) add_copy(plan, &answer->items[i].key);
    plan->wiser = plan->key_count > before;
}

static void take_work(struct kw_across *plan, const struct kw_across_answer *answer, const struct kw_across_now *now) {
    plan->again = true;
    switch (answer->said) {
    case KW_SAID_OK:
    case KW_SAID_READ:
        take_results(plan, answer);
        plan->again = false;
        if (plan->peeks) {
            enter(plan, KW_ACROSS_CHECKING);
        } else {
            enter(plan, has_locks(plan) ? KW_ACROSS_UNLOCKING : KW_ACROSS_OVER);
        }
        return;
    case KW_SAID_NOTHING:
        if (has_locks(plan)) {
            enter(plan, KW_ACROSS_RESOLVING);
            return;
        }
        if (plan->reads) break;
        answer_error(plan, "INDOUBT The backend connection was lost after the command was sent, or too few replicas "
                           "confirmed it. The command may or may not have run.");
        break;
    case KW_SAID_BUSY: meet(plan, answer, now); break;
    case KW_SAID_LATE: plan->skew_ms = answer->clock_ms - now->wall_ms; break;
    case KW_SAID_NEED: take_need(plan, answer); break;
    case KW_SAID_ERROR: answer_client(plan, answer->reply.data, answer->reply.len); break;
    default: break;
    }
    release(plan, now);
}

static void take_check(struct kw_across *plan, const struct kw_across_answer *answer, bool last,
                       const struct kw_across_now *now) {
    if (answer->said != KW_SAID_OK) plan->again = true;
    if (!last) return;
    if (!plan->again) answer_client(plan, plan->read.data, plan->read.len);
    release(plan, now);
}

static void take_decision(struct kw_across *plan, const struct kw_across_answer *answer,
                          const struct kw_across_now *now) {
    if (answer->said == KW_SAID_COMMIT) {
        take_record(plan, answer);
        enter(plan, plan->key_count ? KW_ACROSS_UNLOCKING : KW_ACROSS_FORGETTING);
    } else if (answer->said == KW_SAID_ABORT) {
        plan->again = !plan->foreign_work;
        release(plan, now);
    } else {
        enter(plan, KW_ACROSS_RESOLVING);
        plan->again_us = now->us + NOBODY_US;
    }
}

static void take_unlock(struct kw_across *plan, uint32_t lot, const struct kw_across_answer *answer) {
    for (size_t i = 0; i < plan->key_count && answer->said == KW_SAID_OK; i++) {
        if (plan->keys[i].lot == lot) plan->keys[i].held = false;
    }
}

/* All locks have been asked back. Those of which nothing was heard are asked for again, wherever their keys are now. */
static void end_unlock(struct kw_across *plan, const struct kw_across_now *now) {
    if (has_locks(plan)) {
        enter(plan, plan->phase);
        plan->again_us = now->us + NOBODY_US;
    } else if (plan->phase == KW_ACROSS_RELEASING) {
        release(plan, now);
    } else {
        enter(plan, plan->committed ? KW_ACROSS_FORGETTING : KW_ACROSS_OVER);
    }
}

void kw_across_take(struct kw_across *plan, uint32_t lot, struct kw_across_answer *answer,
                    const struct kw_across_now *now) {
    keep(&plan->texts, answer->text);
    answer->text = NULL;
    plan->answered++;
    bool last = plan->answered == plan->lot_count;
    switch (plan->phase) {
    case KW_ACROSS_CHECKING: take_check(plan, answer, last, now); return;
    case KW_ACROSS_PEEKING:
    case KW_ACROSS_LOCKING:
        take_lock(plan, lot, answer, now);
        if (!last) return;
        if (plan->again || plan->reply.len) {
            release(plan, now);
        } else {
            enter(plan, plan->insists && next_slot(plan) < KW_SLOT_COUNT ? KW_ACROSS_LOCKING : KW_ACROSS_WORKING);
        }
        return;
    case KW_ACROSS_WORKING: take_work(plan, answer, now); return;
    case KW_ACROSS_RESOLVING: take_decision(plan, answer, now); return;
    case KW_ACROSS_RELEASING:
    case KW_ACROSS_UNLOCKING:
        take_unlock(plan, lot, answer);
        if (last) end_unlock(plan, now);
        return;
    case KW_ACROSS_FORGETTING:
        enter(plan, answer->said == KW_SAID_OK ? KW_ACROSS_OVER : KW_ACROSS_FORGETTING);
        plan->again_us = now->us + NOBODY_US;
        return;
    default: KW_ASSERT(false); /* an answer without a call */
    }
}

/* ---- time */

static void give_up(struct kw_across *plan) {
    bool asked = plan->phase == KW_ACROSS_WORKING || plan->phase == KW_ACROSS_RESOLVING;
    if (asked && !plan->reads) {
        answer_error(plan, "INDOUBT The shard that executes this cross-slot command did not respond within "
                           "'request-timeout'. The command may or may not have run.");
    } else {
        answer_error(plan,
                     "TIMEOUT The cross-slot command exceeded 'request-timeout'. Other clients kept its keys locked, "
                     "or a shard, a replica or the metadata service did not respond. The command did not run.");
        if (plan->phase == KW_ACROSS_REST) enter(plan, KW_ACROSS_OVER);
    }
}

void kw_across_tick(struct kw_across *plan, const struct kw_across_now *now) {
    if (plan->phase == KW_ACROSS_OVER) return;
    if (!plan->foreign_work && !plan->reply.len && now->us >= plan->give_up_us) give_up(plan);
    bool idle = plan->sent == plan->answered;
    if (now->us >= plan->leave_us && idle) enter(plan, KW_ACROSS_OVER);
}

bool kw_across_wants_replica(const struct kw_across *plan) {
    return plan->phase != KW_ACROSS_FORGETTING && !plan->peeks && (plan->phase != KW_ACROSS_WORKING || has_locks(plan));
}

uint64_t kw_across_wake_us(const struct kw_across *plan) {
    bool waits = plan->phase == KW_ACROSS_OVER || (plan->lot_count && plan->sent == plan->lot_count);
    return waits ? UINT64_MAX : plan->again_us;
}

/* ---- life */

static struct kw_across *plan_new(const struct kw_across_map *map, const char *name) {
    struct kw_across *plan = kw_calloc(1, sizeof(*plan));
    plan->map = *map;
    plan->home = -1;
    plan->random = 0x9e3779b97f4a7c15ULL;
    for (const char *c = name; *c; c++) plan->random = (plan->random ^ (unsigned char)*c) * 0x100000001b3ULL;
    plan->random |= 1;
    return plan;
}

struct kw_across *kw_across_new(struct kw_across_job *job, const char *name, const struct kw_across_map *map,
                                uint64_t give_up_us) {
    struct kw_across *plan = plan_new(map, name);
    snprintf(plan->name, sizeof(plan->name), "%s", name);
    for (size_t i = 0; i < job->key_count; i++) {
        struct kw_across_key *key = add_copy(plan, &job->keys[i]);
        if (job->home == (int)i) plan->home = (int)(key - plan->keys);
    }
    plan->words = job->words;
    job->words = (struct kw_str){0};
    plan->word_count = job->word_count;
    plan->mode = job->mode;
    plan->reads = job->reads;
    plan->lockless = job->lockless;
    plan->max_bytes = job->max_bytes;
    plan->give_up_us = give_up_us;
    plan->leave_us = give_up_us + LEAVE_US;
    return plan;
}

struct kw_across *kw_across_new_for(const struct kw_across_old *old, const struct kw_across_map *map,
                                    uint64_t leave_us) {
    struct kw_across *plan = plan_new(map, old->id);
    memcpy(plan->id, old->id, sizeof(plan->id));
    plan->home_slot = old->home_slot;
    plan->deadline_ms = old->deadline_ms;
    plan->foreign_work = true;
    plan->leave_us = leave_us;
    if (old->key.data) add_copy(plan, &old->key)->held = true;
    enter(plan, KW_ACROSS_RESOLVING);
    return plan;
}

void kw_across_free(struct kw_across *plan) {
    if (!plan) return;
    drop_all(&plan->texts);
    drop_all(&plan->names);
    kw_str_deinit(&plan->words);
    kw_str_deinit(&plan->reply);
    kw_str_deinit(&plan->read);
    kw_free(plan->keys);
    kw_free(plan->lots);
    kw_free(plan);
}
