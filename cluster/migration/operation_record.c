/*
 * Formats, parses and updates migration records: "move STEP total=N moved=N left=N keys=N [cancelled=yes] [paused=yes]
 * [large=yes] [auto=REASON] [fallback=REASON] [id=N] [window=SLOTS] [blocking=BYTES]
 * [FROM>TO:SLOTS [also=STEP:BYTES:SLOTS] ...] [why=...]". `also` is the window of a transfer other than the first.
 * `why` is last. Unknown fields are ignored.
 */
#include "cluster/migration/operation_record.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/hash.h"
#include "base/sm.h"
#include "cluster/slot.h"

static const char *const steps[KW_MIGRATION_STEPS] = {
    [KW_MIGRATION_READY] = "ready",   [KW_MIGRATION_OPEN] = "open",   [KW_MIGRATION_CLAIM] = "claim",
    [KW_MIGRATION_ATOMIC] = "atomic", [KW_MIGRATION_ENDED] = "ended",
};

/*
 * The invariant: a window has slots and a transfer. The parser enforces it too, because clients can write the record.
 */
static bool is_valid(const struct kw_migration_op *op) {
    return !kw_migration_op_has_window(op) ||
           (op->transfer_count > 0 && kw_slot_set_next(&op->window, 0) < KW_SLOT_COUNT);
}

static void check_invariants(const void *object) {
    const struct kw_migration_op *op = object;
    KW_ASSERT(is_valid(op));
    KW_ASSERT(op->step != KW_MIGRATION_ENDED || op->transfer_count == 0);
}

#define STEP(name) KW_SM_BIT(KW_MIGRATION_##name)

/*
 * An open window cannot be abandoned, because its keys are on two shards. ATOMIC also returns to READY if the nodes
 * could not move the window. After ENDED, a new operation begins.
 */
static const struct kw_sm migration_sm = {
    .next[KW_MIGRATION_READY] = STEP(READY) | STEP(OPEN) | STEP(ATOMIC) | STEP(ENDED),
    .next[KW_MIGRATION_OPEN] = STEP(OPEN) | STEP(CLAIM),
    .next[KW_MIGRATION_CLAIM] = STEP(READY),
    .next[KW_MIGRATION_ATOMIC] = STEP(READY),
    .invariant = check_invariants,
};

void kw_migration_op_transition(struct kw_migration_op *op, enum kw_migration_step step) {
    KW_SM_MOVE(&migration_sm, op, step, step);
    if (kw_migration_op_has_window(op)) return;
    op->window = (struct kw_slot_set){0};
    op->large_bytes = 0;
}

/* Derived from the slot count and the last transfer (FNV-1a). */
uint32_t kw_migration_op_id(const struct kw_migration_op *op) {
    KW_ASSERT(op->transfer_count > 0);
    const struct kw_migration_transfer *last = &op->transfers[op->transfer_count - 1];
    uint32_t hash = kw_fnv1a_text(kw_fnv1a_text(KW_FNV1A_INIT ^ op->total, last->from), last->to);
    if (op->id) return op->id;
    return hash ? hash : 1;
}

/* Exchanges the operation's step and window with those that are stored in its first transfer. */
static void swap_window(struct kw_migration_op *op) {
    KW_ASSERT(op->transfer_count > 0);
    struct kw_migration_transfer *first = &op->transfers[0], stored = *first;
    first->step = op->step;
    first->window = op->window;
    first->large_bytes = op->large_bytes;
    op->step = stored.step;
    op->window = stored.window;
    op->large_bytes = stored.large_bytes;
}

void kw_migration_op_focus(struct kw_migration_op *op, unsigned index) {
    if (index == 0) return;
    KW_ASSERT(index < op->transfer_count);
    struct kw_migration_transfer chosen = op->transfers[index];
    op->id = kw_migration_op_id(op);
    swap_window(op);
    memmove(op->transfers + 1, op->transfers, index * sizeof(*op->transfers));
    op->transfers[0] = chosen;
    swap_window(op);
}

void kw_migration_op_normalize(struct kw_migration_op *op) {
    if (op->step != KW_MIGRATION_READY || op->transfer_count == 0) return;
    swap_window(op); /* the first transfer may have moved up when its predecessor finished */
    for (unsigned i = 1; op->step == KW_MIGRATION_READY && i < op->transfer_count; i++) {
        if (op->transfers[i].step != KW_MIGRATION_READY) kw_migration_op_focus(op, i);
    }
}

void kw_migration_op_deinit(struct kw_migration_op *op) {
    kw_free(op->transfers);
    *op = (struct kw_migration_op){0};
}

void kw_migration_op_copy(struct kw_migration_op *to, const struct kw_migration_op *from) {
    *to = *from;
    to->transfers = kw_calloc(from->transfer_count + 1, sizeof(*to->transfers));
    if (from->transfer_count) memcpy(to->transfers, from->transfers, from->transfer_count * sizeof(*to->transfers));
}

struct kw_migration_transfer *kw_migration_op_add(struct kw_migration_op *op, const char *from, const char *to) {
    op->transfers = kw_realloc(op->transfers, (op->transfer_count + 1) * sizeof(*op->transfers));
    struct kw_migration_transfer *transfer = &op->transfers[op->transfer_count++];
    *transfer = (struct kw_migration_transfer){0};
    snprintf(transfer->from, sizeof(transfer->from), "%s", from);
    snprintf(transfer->to, sizeof(transfer->to), "%s", to);
    return transfer;
}

void kw_migration_spare_key(char out[KW_MIGRATION_SPARE_SIZE], unsigned first_slot) {
    /* Use the fencing token key of a lock with an empty name. */
    snprintf(out, KW_MIGRATION_SPARE_SIZE, "keyway:fence:{%.*s}", (int)KW_SLOT_TAG_LEN, kw_slot_tag(first_slot));
}

/* ---- text form */

const char *kw_migration_reason_text(uint64_t reason) {
    static const char *const texts[KW_MIGRATION_REASONS] = {
        [KW_MIGRATION_TO_COLOCATE] = "to co-locate slots that are often used together ('move-together-for')",
        [KW_MIGRATION_TO_SEPARATE] = "to return slots that are no longer used together ('move-together-for')",
    };
    return reason < KW_MIGRATION_REASONS ? texts[reason] : NULL;
}

const char *kw_migration_fallback_text(uint64_t fallback) {
    static const char *const texts[KW_FALLBACKS] = {
        [KW_FALLBACK_AUTOMATIC] = "an automatic migration is too small to be worth a fork",
        [KW_FALLBACK_RELEASE] = "atomic migration is not supported on a node's server release",
        [KW_FALLBACK_UNABLE] = "a primary lacks the module, or denies a command that atomic migration needs",
        [KW_FALLBACK_OPEN_SLOT] = "a primary has a partly migrated slot",
        [KW_FALLBACK_LIBRARY] = "the shards have different code for a function library",
        [KW_FALLBACK_FAILURES] = "atomic migration failed repeatedly (see the metadata leader's log)",
    };
    return fallback < KW_FALLBACKS ? texts[fallback] : NULL;
}

void kw_migration_op_print(struct kw_str *out, const struct kw_migration_op *op) {
    kw_str_printf(out, "move %s total=%u moved=%u left=%u keys=%llu", steps[op->step], op->total, op->moved,
                  op->skipped, op->keys);
    if (op->cancelled) kw_str_append_text(out, " cancelled=yes");
    if (op->paused) kw_str_append_text(out, " paused=yes");
    if (op->large) kw_str_append_text(out, " large=yes");
    if (op->reason) kw_str_printf(out, " auto=%u", (unsigned)op->reason);
    if (op->fallback) kw_str_printf(out, " fallback=%u", (unsigned)op->fallback);
    if (op->id && op->transfer_count) kw_str_printf(out, " id=%u", (unsigned)op->id);
    if (op->window_id && op->step == KW_MIGRATION_ATOMIC) kw_str_printf(out, " window_id=%u", (unsigned)op->window_id);
    if (kw_migration_op_has_window(op)) {
        kw_str_append_text(out, " window=");
        kw_slot_set_print(out, &op->window);
    }
    if (op->large_bytes) kw_str_printf(out, " blocking=%llu", op->large_bytes);
    for (unsigned i = 0; i < op->transfer_count; i++) {
        const struct kw_migration_transfer *transfer = &op->transfers[i];
        kw_str_printf(out, " %s>%s:", transfer->from, transfer->to);
        kw_slot_set_print(out, &transfer->slots);
        if (transfer->step == KW_MIGRATION_READY) continue;
        kw_str_printf(out, " also=%s:%llu:", steps[transfer->step], transfer->large_bytes);
        kw_slot_set_print(out, &transfer->window);
    }
    if (op->why[0]) kw_str_printf(out, " why=%s", op->why);
}

/* Returns the value of a "name=value" field, or NULL if the field has another name. */
static const char *value_of(const char *at, const char *end, const char *name) {
    size_t len = strlen(name);
    return (size_t)(end - at) > len && memcmp(at, name, len) == 0 && at[len] == '=' ? at + len + 1 : NULL;
}

static bool parse_transfer(struct kw_migration_op *op, const char *at, const char *end) {
    char from[KW_TOPO_ID_LEN + 1] = "", to[KW_TOPO_ID_LEN + 1] = "";
    size_t head = 2 * KW_TOPO_ID_LEN + 2;
    if ((size_t)(end - at) <= head || at[KW_TOPO_ID_LEN] != '>' || at[head - 1] != ':') return false;
    memcpy(from, at, KW_TOPO_ID_LEN);
    memcpy(to, at + KW_TOPO_ID_LEN + 1, KW_TOPO_ID_LEN);
    return kw_slot_set_parse(&kw_migration_op_add(op, from, to)->slots, at + head, end) == end;
}

static bool parse_step(enum kw_migration_step *step, const char *at, const char *end) {
    unsigned index = 0;
    while (index < KW_MIGRATION_STEPS && !kw_arg_equals((struct kw_arg){at, (size_t)(end - at)}, steps[index])) index++;
    *step = (enum kw_migration_step)index;
    return index < KW_MIGRATION_STEPS;
}

/* Parses the window of the transfer that was parsed last. */
static bool parse_other_window(struct kw_migration_op *op, const char *at, const char *end) {
    if (op->transfer_count < 2 || !kw_migration_op_has_window(op)) return false;
    struct kw_migration_transfer *transfer = &op->transfers[op->transfer_count - 1];
    struct kw_arg rest = {at, (size_t)(end - at)};
    struct kw_arg step = kw_arg_cut(&rest, ':'), bytes = kw_arg_cut(&rest, ':');
    if (rest.len == 0 || !parse_step(&transfer->step, step.data, step.data + step.len)) return false;
    transfer->large_bytes = kw_digits(bytes.data, bytes.data + bytes.len);
    return transfer->step != KW_MIGRATION_READY && transfer->step != KW_MIGRATION_ENDED &&
           kw_slot_set_parse(&transfer->window, rest.data, end) == end && kw_slot_set_count(&transfer->window) > 0;
}

static bool parse_field(struct kw_migration_op *op, const char *at, const char *end) {
    const char *keys = value_of(at, end, "keys"), *total = value_of(at, end, "total");
    const char *moved = value_of(at, end, "moved"), *left = value_of(at, end, "left");
    if (keys) op->keys = kw_digits(keys, end);
    if (total) op->total = (unsigned)kw_digits(total, end);
    if (moved) op->moved = (unsigned)kw_digits(moved, end);
    if (left) op->skipped = (unsigned)kw_digits(left, end);
    op->cancelled = op->cancelled || value_of(at, end, "cancelled");
    op->paused = op->paused || value_of(at, end, "paused");
    op->large = op->large || value_of(at, end, "large");
    const char *id = value_of(at, end, "id"), *blocking = value_of(at, end, "blocking");
    const char *window_id = value_of(at, end, "window_id"), *reason = value_of(at, end, "auto");
    if (reason && kw_migration_reason_text(kw_digits(reason, end)))
        op->reason = (enum kw_migration_reason)kw_digits(reason, end);
    const char *fallback = value_of(at, end, "fallback");
    if (fallback && kw_migration_fallback_text(kw_digits(fallback, end)))
        op->fallback = (enum kw_migration_fallback)kw_digits(fallback, end);
    if (window_id) op->window_id = (uint32_t)kw_digits(window_id, end);
    if (id) op->id = (uint32_t)kw_digits(id, end);
    if (blocking) op->large_bytes = kw_digits(blocking, end);
    const char *window = value_of(at, end, "window"), *also = value_of(at, end, "also");
    if (also) return parse_other_window(op, also, end);
    if (window) return kw_slot_set_parse(&op->window, window, end) == end;
    return !memchr(at, '>', (size_t)(end - at)) || parse_transfer(op, at, end);
}

static const char *field_end(const char *at, const char *end) {
    const char *blank = memchr(at, ' ', (size_t)(end - at));
    return blank ? blank : end;
}

static bool parse(struct kw_migration_op *op, const char *at, const char *end) {
    static const char kind[] = "move ";
    if ((size_t)(end - at) < sizeof(kind) || memcmp(at, kind, sizeof(kind) - 1) != 0) return false;
    at += sizeof(kind) - 1;
    const char *stop = field_end(at, end);
    if (!parse_step(&op->step, at, stop)) return false;
    while (stop < end) {
        at = stop + 1;
        stop = field_end(at, end);
        const char *why = value_of(at, end, "why");
        if (why) {
            snprintf(op->why, sizeof(op->why), "%.*s", (int)(end - why), why);
            break;
        }
        if (!parse_field(op, at, stop)) return false;
    }
    if (!kw_migration_op_has_window(op)) { /* swap_window() must not pass these on */
        op->window = (struct kw_slot_set){0};
        op->large_bytes = 0;
    }
    return is_valid(op);
}

bool kw_migration_op_parse(struct kw_migration_op *op, const char *text, size_t len) {
    *op = (struct kw_migration_op){0};
    if (parse(op, text, text + len)) return true;
    kw_migration_op_deinit(op);
    return false;
}

/* ---- progress */

/* Removes slots from the first transfer, and drops leading transfers that are empty. */
static void remove_slots(struct kw_migration_op *op, const struct kw_slot_set *slots) {
    KW_ASSERT(op->transfer_count > 0);
    kw_slot_set_subtract(&op->transfers[0].slots, slots);
    while (op->transfer_count > 0 && kw_slot_set_next(&op->transfers[0].slots, 0) == KW_SLOT_COUNT) {
        op->transfer_count--;
        memmove(op->transfers, op->transfers + 1, op->transfer_count * sizeof(*op->transfers));
    }
}

/* Stores the reason, replacing unprintable bytes so that it stays on one line. */
static void set_why(struct kw_migration_op *op, const char *why) {
    snprintf(op->why, sizeof(op->why), "%s", why);
    for (char *c = op->why; *c; c++) {
        if (*c < ' ' || *c > '~') *c = '?';
    }
}

void kw_migration_op_skip(struct kw_migration_op *op, const struct kw_slot_set *slots, const char *why) {
    op->skipped += kw_slot_set_count(slots);
    set_why(op, why);
    remove_slots(op, slots);
}

void kw_migration_op_finish_window(struct kw_migration_op *op, unsigned long long keys) {
    KW_ASSERT(kw_migration_op_has_window(op));
    op->moved += kw_slot_set_count(&op->window);
    op->keys += keys;
    remove_slots(op, &op->window);
    kw_migration_op_transition(op, KW_MIGRATION_READY);
}

void kw_migration_op_finish(struct kw_migration_op *op, const char *why) {
    if (why) set_why(op, why);
    for (unsigned i = 0; i < op->transfer_count; i++) op->skipped += kw_slot_set_count(&op->transfers[i].slots);
    op->transfer_count = 0;
    kw_migration_op_transition(op, KW_MIGRATION_ENDED);
}
