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
    static const struct {
        const char *name;
        size_t at;
    } numbers[] = {{"total", offsetof(struct kw_move_op, total)},
                   {"moved", offsetof(struct kw_move_op, moved)},
                   {"left", offsetof(struct kw_move_op, left)}};
    const char *value = value_of(at, end, "keys");
    if (value) op->keys = kw_digits(value, end);
    for (size_t i = 0; i < KW_ARRAY_LEN(numbers); i++) {
        value = value_of(at, end, numbers[i].name);
        if (value) *(unsigned *)(void *)((char *)op + numbers[i].at) = (unsigned)kw_digits(value, end);
    }
    op->cancelled = op->cancelled || value_of(at, end, "cancelled");
    op->paused = op->paused || value_of(at, end, "paused");
    op->large = op->large || value_of(at, end, "large");
    value = value_of(at, end, "window");
    if (value) return kw_slot_set_parse(&op->window, value, end) == end;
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
    bool open = kw_move_op_has_window(op);
    return !open || (op->leg_count > 0 && kw_slot_set_next(&op->window, 0) < KW_SLOT_COUNT);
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
    struct kw_slot_set window = op->window;
    op->step = KW_MOVE_READY;
    op->moved += kw_slot_set_count(&window);
    op->keys += keys;
    op->window = (struct kw_slot_set){0};
    take_out(op, &window);
}

void kw_move_op_end(struct kw_move_op *op, const char *why) {
    op->step = KW_MOVE_ENDED;
    op->window = (struct kw_slot_set){0};
    if (why) set_why(op, why);
    for (unsigned i = 0; i < op->leg_count; i++) op->left += kw_slot_set_count(&op->legs[i].slots);
    op->leg_count = 0;
}
