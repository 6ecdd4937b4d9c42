/*
 * The text: "move STEP total=N moved=N left=N keys=N [cancelled=yes] [paused=yes] [large=yes] [window=SLOTS]
 * [FROM>TO:SLOTS ...] [why=...]". `why` ends it. Words with an unknown name, of a newer version, are passed over.
 */
#include "cluster/migration/operation.h"

#include <stdio.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/base.h"

static const char *const steps[KW_MOVE_STEPS] = {
    [KW_MOVE_READY] = "ready",   [KW_MOVE_OPEN] = "open",   [KW_MOVE_CLAIM] = "claim",
    [KW_MOVE_ATOMIC] = "atomic", [KW_MOVE_ENDED] = "ended",
};

/*
 * For each step, the steps that may follow it. An open window cannot be abandoned, because its keys are on two shards.
 * ATOMIC also returns to READY if the nodes could not move the window. After ENDED, a new operation begins.
 */
static const unsigned transitions[KW_MOVE_STEPS] = {
    [KW_MOVE_READY] = 1 << KW_MOVE_READY | 1 << KW_MOVE_OPEN | 1 << KW_MOVE_ATOMIC | 1 << KW_MOVE_ENDED,
    [KW_MOVE_OPEN] = 1 << KW_MOVE_CLAIM,
    [KW_MOVE_CLAIM] = 1 << KW_MOVE_READY,
    [KW_MOVE_ATOMIC] = 1 << KW_MOVE_READY,
};

/* The invariant: a window has slots, and a leg that names its shards. Clients can write the record, so the parser
 * enforces it too. */
static bool is_valid(const struct kw_move_op *op) {
    return !kw_move_op_has_window(op) || (op->leg_count > 0 && kw_slot_set_next(&op->window, 0) < KW_SLOT_COUNT);
}

void kw_move_op_transition(struct kw_move_op *op, enum kw_move_step step) {
    KW_ASSERT(transitions[op->step] & 1U << step);
    KW_ASSERT(step != KW_MOVE_ENDED || op->leg_count == 0);
    op->step = step;
    if (!kw_move_op_has_window(op)) op->window = (struct kw_slot_set){0};
    KW_ASSERT(is_valid(op));
}

void kw_move_op_deinit(struct kw_move_op *op) {
    kw_free(op->legs);
    *op = (struct kw_move_op){0};
}

void kw_move_op_copy(struct kw_move_op *to, const struct kw_move_op *from) {
    *to = *from;
    to->legs = kw_calloc(from->leg_count + 1, sizeof(*to->legs));
    if (from->leg_count) memcpy(to->legs, from->legs, from->leg_count * sizeof(*to->legs));
}

struct kw_move_leg *kw_move_op_add(struct kw_move_op *op, const char *from, const char *to) {
    op->legs = kw_realloc(op->legs, (op->leg_count + 1) * sizeof(*op->legs));
    struct kw_move_leg *leg = &op->legs[op->leg_count++];
    *leg = (struct kw_move_leg){0};
    snprintf(leg->from, sizeof(leg->from), "%s", from);
    snprintf(leg->to, sizeof(leg->to), "%s", to);
    return leg;
}

/* ---- the text */

void kw_move_op_print(struct kw_str *out, const struct kw_move_op *op) {
    kw_str_printf(out, "move %s total=%u moved=%u left=%u keys=%llu", steps[op->step], op->total, op->moved, op->left,
                  op->keys);
    if (op->cancelled) kw_str_append_text(out, " cancelled=yes");
    if (op->paused) kw_str_append_text(out, " paused=yes");
    if (op->large) kw_str_append_text(out, " large=yes");
    if (kw_move_op_has_window(op)) {
        kw_str_append_text(out, " window=");
        kw_slot_set_print(out, &op->window);
    }
    for (unsigned i = 0; i < op->leg_count; i++) {
        kw_str_printf(out, " %s>%s:", op->legs[i].from, op->legs[i].to);
        kw_slot_set_print(out, &op->legs[i].slots);
    }
    if (op->why[0]) kw_str_printf(out, " why=%s", op->why);
}

/* The value behind "name=" at the begin of the word; NULL: it has another name. */
static const char *value_of(const char *at, const char *end, const char *name) {
    size_t len = strlen(name);
    return (size_t)(end - at) > len && memcmp(at, name, len) == 0 && at[len] == '=' ? at + len + 1 : NULL;
}

static bool parse_leg(struct kw_move_op *op, const char *at, const char *end) {
    char from[KW_TOPO_ID_LEN + 1] = "", to[KW_TOPO_ID_LEN + 1] = "";
    size_t head = 2 * KW_TOPO_ID_LEN + 2;
    if ((size_t)(end - at) <= head || at[KW_TOPO_ID_LEN] != '>' || at[head - 1] != ':') return false;
    memcpy(from, at, KW_TOPO_ID_LEN);
    memcpy(to, at + KW_TOPO_ID_LEN + 1, KW_TOPO_ID_LEN);
    return kw_slot_set_parse(&kw_move_op_add(op, from, to)->slots, at + head, end) == end;
}

static bool parse_word(struct kw_move_op *op, const char *at, const char *end) {
    const char *keys = value_of(at, end, "keys"), *total = value_of(at, end, "total");
    const char *moved = value_of(at, end, "moved"), *left = value_of(at, end, "left");
    if (keys) op->keys = kw_digits(keys, end);
    if (total) op->total = (unsigned)kw_digits(total, end);
    if (moved) op->moved = (unsigned)kw_digits(moved, end);
    if (left) op->left = (unsigned)kw_digits(left, end);
    op->cancelled = op->cancelled || value_of(at, end, "cancelled");
    op->paused = op->paused || value_of(at, end, "paused");
    op->large = op->large || value_of(at, end, "large");
    const char *window = value_of(at, end, "window");
    if (window) return kw_slot_set_parse(&op->window, window, end) == end;
    return !memchr(at, '>', (size_t)(end - at)) || parse_leg(op, at, end);
}

static const char *word_end(const char *at, const char *end) {
    const char *blank = memchr(at, ' ', (size_t)(end - at));
    return blank ? blank : end;
}

static bool parse_step(struct kw_move_op *op, const char *at, const char *end) {
    unsigned step = 0;
    while (step < KW_MOVE_STEPS && !kw_arg_equals((struct kw_arg){at, (size_t)(end - at)}, steps[step])) step++;
    op->step = (enum kw_move_step)step;
    return step < KW_MOVE_STEPS;
}

static bool parse(struct kw_move_op *op, const char *at, const char *end) {
    static const char kind[] = "move ";
    if ((size_t)(end - at) < sizeof(kind) || memcmp(at, kind, sizeof(kind) - 1) != 0) return false;
    at += sizeof(kind) - 1;
    const char *stop = word_end(at, end);
    if (!parse_step(op, at, stop)) return false;
    while (stop < end) {
        at = stop + 1;
        stop = word_end(at, end);
        const char *why = value_of(at, end, "why");
        if (why) {
            snprintf(op->why, sizeof(op->why), "%.*s", (int)(end - why), why);
            break;
        }
        if (!parse_word(op, at, stop)) return false;
    }
    return is_valid(op);
}

bool kw_move_op_parse(struct kw_move_op *op, const char *text, size_t len) {
    *op = (struct kw_move_op){0};
    if (parse(op, text, text + len)) return true;
    kw_move_op_deinit(op);
    return false;
}

/* ---- its steps */

/* Legs without slots go. */
static void take_out(struct kw_move_op *op, const struct kw_slot_set *slots) {
    kw_slot_set_subtract(&op->legs[0].slots, slots);
    while (op->leg_count > 0 && kw_slot_set_next(&op->legs[0].slots, 0) == KW_SLOT_COUNT) {
        op->leg_count--;
        memmove(op->legs, op->legs + 1, op->leg_count * sizeof(*op->legs));
    }
}

/* A line of its own in a text: no bytes that are not printable. */
static void set_why(struct kw_move_op *op, const char *why) {
    snprintf(op->why, sizeof(op->why), "%s", why);
    for (char *c = op->why; *c; c++) {
        if (*c < ' ' || *c > '~') *c = '?';
    }
}

void kw_move_op_refuse(struct kw_move_op *op, const struct kw_slot_set *slots, const char *why) {
    op->left += kw_slot_set_count(slots);
    set_why(op, why);
    take_out(op, slots);
}

void kw_move_op_done(struct kw_move_op *op, unsigned long long keys) {
    op->moved += kw_slot_set_count(&op->window);
    op->keys += keys;
    take_out(op, &op->window);
    kw_move_op_transition(op, KW_MOVE_READY);
}

void kw_move_op_end(struct kw_move_op *op, const char *why) {
    if (why) set_why(op, why);
    for (unsigned i = 0; i < op->leg_count; i++) op->left += kw_slot_set_count(&op->legs[i].slots);
    op->leg_count = 0;
    kw_move_op_transition(op, KW_MOVE_ENDED);
}
