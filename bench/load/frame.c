/*
 * Builds and fills request templates. Literal bytes are copied to the text, and each placeholder reserves a fixed-width
 * hole. Exits the process if memory runs out.
 */
#include "bench/load/frame.h"

#include <math.h>
#include <string.h>

#include "base/alloc.h"
#include "base/digest.h"
#include "base/error.h"
#include "bench/load/load.h"
#include "bench/load/workloads.h"
#include "cluster/catalog/command.h"

enum hole_kind { HOLE_RAND, HOLE_ITEM, HOLE_BOARD, HOLE_POINTS, HOLE_RANK, HOLE_RANK_END, HOLE_NOW, HOLE_SERIAL };

enum { WIDTH_KEY = 12, WIDTH_BOARD = 3, WIDTH_POINTS = 3, WIDTH_NOW = 13, POINTS = 1000, PAGE = 10 };

/* A width of 0 means the width of a rank. */
static const struct placeholder {
    const char *name;
    enum hole_kind kind;
    unsigned width;
} placeholders[] = {
    {"__rand__", HOLE_RAND, WIDTH_KEY},
    {"__item__", HOLE_ITEM, WIDTH_KEY},
    {"__board__", HOLE_BOARD, WIDTH_BOARD},
    {"__points__", HOLE_POINTS, WIDTH_POINTS},
    {"__rank__", HOLE_RANK, 0},
    {"__rank_end__", HOLE_RANK_END, 0},
    {"__now__", HOLE_NOW, WIDTH_NOW},
    {"__serial__", HOLE_SERIAL, WIDTH_KEY},
};

static const char value_name[] = "__value__";
static const char sha_name[] = "__sha__";

/* ---- Numbers. */

static unsigned digits_of(uint64_t number) {
    unsigned digits = 1;
    while (number >= 10) {
        number /= 10;
        digits++;
    }
    return digits;
}

static uint64_t power_of_ten(unsigned exponent) {
    uint64_t power = 1;
    while (exponent-- > 0) power *= 10;
    return power;
}

void load_generator_init(struct load_generator *generator, const struct load_options *options) {
    uint64_t members = options->keys / options->boards;
    uint64_t last = members > PAGE ? members - PAGE : 0;
    unsigned digits = digits_of(last);
    uint64_t low = digits > 1 ? power_of_ten(digits - 1) : 0;
    /* The last rank on the page must have the same number of digits as the first. */
    uint64_t high = power_of_ten(digits) - PAGE;
    if (last < high) high = last;
    *generator = (struct load_generator){
        .random = (options->seed + 1) * 0x9E3779B97F4A7C15ULL,
        .keys = options->keys,
        .boards = options->boards,
        .skewed = options->skewed,
        .zipfian = options->zipfian,
        .rank_low = low,
        .rank_count = high >= low ? high - low + 1 : 1,
        .rank_digits = digits,
    };
    if (generator->random == 0) generator->random = 1;
}

/* Inverts the integral of x^-0.99 from 0.5 to keys + 0.5, which is within 10% of Zipf's law for every item. */
static uint64_t zipfian_item(struct load_generator *generator) {
    const double power = 1 - 0.99, low = pow(0.5, power), high = pow((double)generator->keys + 0.5, power);
    double fraction = ldexp((double)(load_random(&generator->random) >> 11), -53);
    uint64_t item = (uint64_t)fmax(0, pow(low + fraction * (high - low), 1 / power) - 0.5);
    return item < generator->keys ? item : generator->keys - 1;
}

uint64_t load_generator_next_item(struct load_generator *generator) {
    if (generator->sequential) return generator->next_item++;
    if (generator->zipfian) return zipfian_item(generator);
    uint64_t item = load_random_below(&generator->random, generator->keys);
    if (!generator->skewed) return item;
    /* Cubing a uniform fraction gives a power law: the lowest tenth of the draws lands on a thousandth of the keys. */
    return item * item / generator->keys * item / generator->keys;
}

static void put_digits(char *at, uint64_t number, unsigned width) {
    static const char pairs[] = "0001020304050607080910111213141516171819202122232425262728293031323334353637383940"
                                "4142434445464748495051525354555657585960616263646566676869707172737475767778798081"
                                "828384858687888990919293949596979899";
    while (width >= 2) {
        width -= 2;
        memcpy(at + width, pairs + (number % 100) * 2, 2);
        number /= 100;
    }
    if (width == 1) at[0] = (char)('0' + number % 10);
}

/* ---- Values. */

void load_value_init(struct load_value *value, struct kw_pool *pool, size_t size) {
    value->size = size;
    value->chunk = kw_chunk_new_try(pool, size + 2);
    if (!value->chunk) load_die("no memory for a value of %zu bytes", size);
    for (size_t i = 0; i < size; i++) value->chunk->data[i] = (char)('a' + i % 26);
    memcpy(value->chunk->data + size, "\r\n", 2);
    value->chunk->len = size + 2;
    kw_digest_sha1_hex(load_script, strlen(load_script), value->sha);
}

void load_value_deinit(struct load_value *value) {
    kw_chunk_unref(value->chunk);
}

/* ---- Arguments. */

struct args {
    struct kw_arg *list; /* owned */
    size_t count, cap;
};

static void args_add(struct args *args, const char *text) {
    static const char blanks[] = " \t";
    for (const char *at = text + strspn(text, blanks); *at; at += strspn(at, blanks)) {
        if (args->count == args->cap) {
            args->cap = args->cap ? args->cap * 2 : 16;
            args->list = kw_realloc(args->list, args->cap * sizeof(*args->list));
        }
        size_t len = strcspn(at, blanks);
        args->list[args->count++] = (struct kw_arg){at, len};
        at += len;
    }
}

static bool starts_with(const char *at, const char *end, const char *name) {
    size_t len = strlen(name);
    return (size_t)(end - at) >= len && memcmp(at, name, len) == 0;
}

static const struct placeholder *placeholder_at(const char *at, const char *end) {
    for (size_t i = 0; i < KW_ARRAY_LEN(placeholders); i++) {
        if (starts_with(at, end, placeholders[i].name)) return &placeholders[i];
    }
    return NULL;
}

static void hole_add(struct load_frame *frame, enum hole_kind kind, size_t at) {
    if (frame->hole_count == frame->hole_cap) {
        frame->hole_cap = frame->hole_cap ? frame->hole_cap * 2 : 4;
        frame->holes = kw_realloc(frame->holes, frame->hole_cap * sizeof(*frame->holes));
    }
    frame->holes[frame->hole_count++] = (struct load_hole){(uint32_t)at, kind};
}

static void piece_end(struct load_frame *frame, bool value) {
    if (frame->piece_count == frame->piece_cap) {
        frame->piece_cap = frame->piece_cap ? frame->piece_cap * 2 : 2;
        frame->pieces = kw_realloc(frame->pieces, frame->piece_cap * sizeof(*frame->pieces));
    }
    frame->pieces[frame->piece_count++] = (struct load_piece){frame->text.len, value};
}

/* Appends `arg` to `out` and expands its placeholders. Hole offsets are `base` plus the position in `out`. */
static void expand(struct load_frame *frame, const struct load_generator *generator, const struct kw_arg *arg,
                   struct kw_str *out, size_t base) {
    const char *end = arg->data + arg->len;
    for (const char *at = arg->data; at < end;) {
        const struct placeholder *found = placeholder_at(at, end);
        if (found) {
            hole_add(frame, found->kind, base + out->len);
            kw_str_printf(out, "%0*d", (int)(found->width ? found->width : generator->rank_digits), 0);
            at += strlen(found->name);
        } else if (starts_with(at, end, value_name)) {
            kw_str_append(out, frame->value->chunk->data, frame->value->size);
            at += strlen(value_name);
        } else if (starts_with(at, end, sha_name)) {
            kw_str_append_text(out, frame->value->sha);
            at += strlen(sha_name);
        } else {
            kw_str_append(out, at++, 1);
        }
    }
}

/* Appends `arg` as a bulk string. Returns the location of its payload, which is NULL for a value by reference. */
static struct kw_arg arg_append(struct load_frame *frame, const struct load_generator *generator,
                                const struct kw_arg *arg) {
    bool is_value = arg->len == strlen(value_name) && starts_with(arg->data, arg->data + arg->len, value_name);
    if (is_value && frame->value->size >= KW_REF_MIN) {
        kw_str_printf(&frame->text, "$%zu\r\n", frame->value->size);
        piece_end(frame, true);
        return (struct kw_arg){NULL, 0};
    }
    struct kw_str out = {0};
    size_t first = frame->hole_count;
    expand(frame, generator, arg, &out, 0);
    kw_str_printf(&frame->text, "$%zu\r\n", out.len);
    size_t at = frame->text.len;
    for (size_t i = first; i < frame->hole_count; i++) frame->holes[i].at += (uint32_t)at;
    kw_str_append(&frame->text, out.data, out.len);
    kw_str_append(&frame->text, "\r\n", 2);
    struct kw_arg place = {frame->text.data + at, out.len};
    kw_str_deinit(&out);
    return place;
}

static void key_set(struct load_frame *frame, const struct kw_arg *place) {
    frame->has_key = place->data != NULL;
    if (!frame->has_key) return;
    frame->key_at = (size_t)(place->data - frame->text.data);
    frame->key_len = place->len;
}

/* Returns the index of the first key argument, or SIZE_MAX. */
static size_t first_key(const struct args *args) {
    struct kw_key_positions keys;
    size_t first = SIZE_MAX;
    const struct kw_command *cmd = kw_command_resolve(args->list, args->count);
    kw_command_keys_init(&keys);
    if (cmd && kw_command_keys(cmd, args->list, args->count, &keys) > 0) first = keys.pos[0];
    kw_command_keys_deinit(&keys);
    return first;
}

void load_frame_command(struct load_frame *frame, const struct load_value *value,
                        const struct load_generator *generator, const char *command, const char *repeat,
                        unsigned times) {
    struct args args = {0};
    *frame = (struct load_frame){.value = value};
    args_add(&args, command);
    for (unsigned i = 0; i < times; i++) args_add(&args, repeat);
    size_t key = first_key(&args);
    kw_str_resp_array(&frame->text, args.count);
    for (size_t i = 0; i < args.count; i++) {
        struct kw_arg place = arg_append(frame, generator, &args.list[i]);
        if (i == key) key_set(frame, &place);
    }
    piece_end(frame, false);
    kw_free(args.list);
}

unsigned load_frame_args(struct load_frame *frame, const struct load_value *value,
                         const struct load_generator *generator, const char *text) {
    struct args args = {0};
    *frame = (struct load_frame){.value = value};
    args_add(&args, text);
    for (size_t i = 0; i < args.count; i++) {
        struct kw_arg place = arg_append(frame, generator, &args.list[i]);
        if (i == 0) key_set(frame, &place);
    }
    piece_end(frame, false);
    kw_free(args.list);
    return (unsigned)args.count;
}

void load_frame_deinit(struct load_frame *frame) {
    kw_str_deinit(&frame->text);
    kw_free(frame->holes);
    kw_free(frame->pieces);
}

/* ---- Filling. */

/* The state of one fill. A command has one item, which is generated on first use. */
struct fill_state {
    uint64_t item;
    bool has_item;
    bool given; /* the caller supplied the item, which also replaces __rand__ */
    uint64_t rank;
};

static uint64_t current_item(struct fill_state *state, struct load_generator *generator) {
    if (!state->has_item) state->item = load_generator_next_item(generator);
    state->has_item = true;
    return state->item;
}

static void fill(struct load_frame *frame, struct load_generator *generator, struct fill_state *state) {
    for (size_t i = 0; i < frame->hole_count; i++) {
        char *at = frame->text.data + frame->holes[i].at;
        switch ((enum hole_kind)frame->holes[i].kind) {
        case HOLE_RAND:
            put_digits(at, state->given ? state->item : load_generator_next_item(generator), WIDTH_KEY);
            break;
        case HOLE_ITEM: put_digits(at, current_item(state, generator), WIDTH_KEY); break;
        case HOLE_BOARD: put_digits(at, current_item(state, generator) % generator->boards, WIDTH_BOARD); break;
        case HOLE_POINTS: put_digits(at, load_random_below(&generator->random, POINTS), WIDTH_POINTS); break;
        case HOLE_RANK:
            state->rank = generator->rank_low + load_random_below(&generator->random, generator->rank_count);
            put_digits(at, state->rank, generator->rank_digits);
            break;
        case HOLE_RANK_END: put_digits(at, state->rank + PAGE - 1, generator->rank_digits); break;
        case HOLE_NOW: put_digits(at, generator->now_ms, WIDTH_NOW); break;
        case HOLE_SERIAL: put_digits(at, generator->serial++, WIDTH_KEY); break;
        }
    }
}

void load_frame_fill(struct load_frame *frame, struct load_generator *generator) {
    struct fill_state state = {0};
    fill(frame, generator, &state);
}

void load_frame_fill_all(struct load_frame *frames, size_t count, struct load_generator *generator) {
    struct fill_state state = {0};
    for (size_t i = 0; i < count; i++) fill(&frames[i], generator, &state);
}

void load_frame_fill_item(struct load_frame *frame, struct load_generator *generator, uint64_t item) {
    struct fill_state state = {.item = item, .has_item = true, .given = true};
    fill(frame, generator, &state);
}

void load_frame_append(const struct load_frame *frame, struct kw_outq *out, struct kw_pool *pool, size_t cap) {
    size_t at = 0;
    for (const struct load_piece *piece = frame->pieces; piece < frame->pieces + frame->piece_count; piece++) {
        size_t len = piece->end - at;
        if (len > 0 && !kw_outq_copy_try(out, pool, frame->text.data + at, len, cap)) load_die("out of memory");
        if (piece->value && kw_outq_ref_try(out, pool, frame->value->chunk, 0, frame->value->size + 2) != 0) {
            load_die("out of memory");
        }
        at = piece->end;
    }
}
