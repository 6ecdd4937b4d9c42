/*
 * Formats, parses and updates migration records: "move STEP total=N moved=N left=N keys=N [cancelled=yes] [paused=yes]
 * [auto=REASON] [fallback=REASON] [id=N] [window=SLOTS] [blocking=BYTES]
 * [FROM>TO:SLOTS [also=STEP:BYTES:SLOTS] ...] [why=...]". `also` is the window of a transfer other than the first.
 * `why` is last. Unknown fields are ignored.
 */
#include "cluster/migration/op.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/hash.h"
#include "base/printable.h"
#include "base/sm.h"
#include "cluster/slot.h"

static const char *const steps[KW_MIGRATION_STEPS] = {
    [KW_MIGRATION_READY] = "ready",   [KW_MIGRATION_OPEN] = "open",   [KW_MIGRATION_CLAIM] = "claim",
    [KW_MIGRATION_ATOMIC] = "atomic", [KW_MIGRATION_ENDED] = "ended", [KW_MIGRATION_STAGING] = "staging",
};

/*
 * The invariant: a window has slots and a transfer. The parser enforces it too, because clients can write the record.
 */
static bool is_valid(const struct kw_migration_op *op) {
    if (!kw_migration_op_has_window(op)) return true;
    return op->transfer_count > 0 && kw_slot_set_next(&op->window, 0) < KW_SLOT_COUNT;
}

static void check_invariants(const void *object) {
    const struct kw_migration_op *op = object;
    KW_ASSERT(is_valid(op));
    if (op->step == KW_MIGRATION_ENDED) KW_ASSERT(op->transfer_count == 0);
}

#define STEP(name) KW_SM_BIT(KW_MIGRATION_##name)

/* An open window cannot be abandoned, because its keys are on two shards. After ENDED, a new operation begins. */
static const struct kw_sm migration_sm = {
    .next[KW_MIGRATION_READY] = STEP(READY) | STEP(STAGING) | STEP(OPEN) | STEP(ENDED),
    .next[KW_MIGRATION_STAGING] = STEP(READY) | STEP(OPEN),
    .next[KW_MIGRATION_OPEN] = STEP(OPEN) | STEP(CLAIM),
    .next[KW_MIGRATION_CLAIM] = STEP(READY),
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
    if (op->id) return op->id;

    const struct kw_migration_transfer *last = &op->transfers[op->transfer_count - 1];
    uint32_t hash = kw_fnv1a_text(kw_fnv1a_text(KW_FNV1A_INIT ^ op->total, last->from), last->to);
    return hash ? hash : 1;
}

/* Exchanges the operation's step and window with those that are stored in its first transfer. */
static void swap_window(struct kw_migration_op *op) {
    KW_ASSERT(op->transfer_count > 0);
    struct kw_migration_transfer *first = &op->transfers[0];
    struct kw_migration_transfer stored = *first;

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
    memcpy(transfer->from, from, strnlen(from, KW_TOPO_ID_LEN));
    memcpy(transfer->to, to, strnlen(to, KW_TOPO_ID_LEN));
    return transfer;
}

void kw_migration_op_backup_key(char out[KW_MIGRATION_BACKUP_KEY_SIZE], unsigned first_slot) {
    snprintf(out, KW_MIGRATION_BACKUP_KEY_SIZE, "keyway:{%.*s}backup", (int)KW_SLOT_TAG_LEN, kw_slot_tag(first_slot));
}

/* ---- text form */

void kw_migration_op_print(struct kw_str *out, const struct kw_migration_op *op) {
    kw_str_printf(out, "move %s total=%u moved=%u left=%u keys=%llu", steps[op->step], op->total, op->moved,
                  op->skipped, op->keys);
    if (op->cancelled) kw_str_append_text(out, " cancelled=yes");
    if (op->paused) kw_str_append_text(out, " paused=yes");
    if (op->auto_reason) kw_str_printf(out, " auto=%u", op->auto_reason);
    if (op->fallback) kw_str_printf(out, " fallback=%u", op->fallback);
    if (op->id && op->transfer_count) kw_str_printf(out, " id=%u", (unsigned)op->id);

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

static bool parse_slots(struct kw_slot_set *set, struct kw_arg text) {
    return kw_slot_set_parse(set, text.data, text.data + text.len) == text.data + text.len;
}

static bool parse_transfer(struct kw_migration_op *op, struct kw_arg field) {
    struct kw_arg from = kw_arg_cut(&field, '>');
    struct kw_arg to = kw_arg_cut(&field, ':');
    if (from.len != KW_TOPO_ID_LEN || to.len != KW_TOPO_ID_LEN) return false;
    if (field.len == 0) return false;

    struct kw_migration_transfer *transfer = kw_migration_op_add(op, from.data, to.data);
    return parse_slots(&transfer->slots, field);
}

static bool parse_step(enum kw_migration_step *step, struct kw_arg name) {
    unsigned index = 0;
    while (index < KW_MIGRATION_STEPS && !kw_arg_equals(name, steps[index])) index++;
    *step = (enum kw_migration_step)index;
    return index < KW_MIGRATION_STEPS;
}

/* Parses the window of the transfer that was parsed last. */
static bool parse_other_window(struct kw_migration_op *op, struct kw_arg rest) {
    if (op->transfer_count < 2 || !kw_migration_op_has_window(op)) return false;
    struct kw_migration_transfer *transfer = &op->transfers[op->transfer_count - 1];

    struct kw_arg step = kw_arg_cut(&rest, ':');
    if (!parse_step(&transfer->step, step)) return false;
    if (transfer->step == KW_MIGRATION_READY || transfer->step == KW_MIGRATION_ENDED) return false;

    struct kw_arg bytes = kw_arg_cut(&rest, ':');
    if (rest.len == 0) return false;
    transfer->large_bytes = kw_arg_digits(bytes.data, bytes.data + bytes.len);

    if (!parse_slots(&transfer->window, rest)) return false;
    return kw_slot_set_count(&transfer->window) > 0;
}

static bool parse_field(struct kw_migration_op *op, struct kw_arg field) {
    struct kw_arg value = field;
    struct kw_arg name = kw_arg_cut(&value, '=');
    if (name.len == field.len) name.len = 0; /* it is not NAME=VALUE */

    size_t number = kw_arg_digits(value.data, value.data + value.len);
    if (kw_arg_equals(name, "keys")) op->keys = number;
    if (kw_arg_equals(name, "total")) op->total = (unsigned)number;
    if (kw_arg_equals(name, "moved")) op->moved = (unsigned)number;
    if (kw_arg_equals(name, "left")) op->skipped = (unsigned)number;
    if (kw_arg_equals(name, "cancelled")) op->cancelled = true;
    if (kw_arg_equals(name, "paused")) op->paused = true;
    if (kw_arg_equals(name, "auto")) op->auto_reason = (unsigned)number;
    if (kw_arg_equals(name, "fallback")) op->fallback = (unsigned)number;
    if (kw_arg_equals(name, "id")) op->id = (uint32_t)number;
    if (kw_arg_equals(name, "blocking")) op->large_bytes = number;

    if (kw_arg_equals(name, "also")) return parse_other_window(op, value);
    if (kw_arg_equals(name, "window")) return parse_slots(&op->window, value);
    if (memchr(field.data, '>', field.len)) return parse_transfer(op, field);
    return true;
}

static bool parse(struct kw_migration_op *op, struct kw_arg rest) {
    struct kw_arg kind = kw_arg_cut(&rest, ' ');
    if (!kw_arg_equals(kind, "move")) return false;
    struct kw_arg step = kw_arg_cut(&rest, ' ');
    if (!parse_step(&op->step, step)) return false;

    while (rest.len > 0 && !kw_starts_with(rest.data, rest.len, "why=")) {
        struct kw_arg field = kw_arg_cut(&rest, ' ');
        if (!parse_field(op, field)) return false;
    }
    (void)kw_arg_cut(&rest, '=');
    snprintf(op->why, sizeof(op->why), "%.*s", (int)rest.len, rest.data);

    if (!kw_migration_op_has_window(op)) { /* swap_window() must not pass these on */
        op->window = (struct kw_slot_set){0};
        op->large_bytes = 0;
    }
    return is_valid(op);
}

bool kw_migration_op_parse(struct kw_migration_op *op, const char *text, size_t len) {
    *op = (struct kw_migration_op){0};
    if (parse(op, (struct kw_arg){text, len})) return true;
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

/* Stores the reason, which must stay on one line. */
static void set_why(struct kw_migration_op *op, const char *why) {
    kw_printable_copy(op->why, sizeof(op->why), kw_arg_of(why));
}

void kw_migration_op_skip(struct kw_migration_op *op, const struct kw_slot_set *slots, const char *why) {
    op->skipped += kw_slot_set_count(slots);
    set_why(op, why);
    remove_slots(op, slots);
}

void kw_migration_op_finish_window(struct kw_migration_op *op) {
    KW_ASSERT(kw_migration_op_has_window(op));
    op->moved += kw_slot_set_count(&op->window);
    remove_slots(op, &op->window);
    kw_migration_op_transition(op, KW_MIGRATION_READY);
}

void kw_migration_op_finish(struct kw_migration_op *op, const char *why) {
    if (why) set_why(op, why);
    for (unsigned i = 0; i < op->transfer_count; i++) op->skipped += kw_slot_set_count(&op->transfers[i].slots);
    op->transfer_count = 0;
    kw_migration_op_transition(op, KW_MIGRATION_ENDED);
}
