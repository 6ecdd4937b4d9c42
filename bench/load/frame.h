/*
 * A request template. A frame holds RESP text with fixed-width holes, which are filled with new numbers each time the
 * text is copied to a connection. Large values are appended by reference.
 *
 *   __rand__      12 digits, random below --keys, different at each occurrence
 *   __item__      12 digits, random below --keys, the same throughout a command
 *   __board__     3 digits, the item's leaderboard
 *   __points__    3 random digits
 *   __rank__      a valid leaderboard rank, without leading zeros; __rank_end__ is that rank plus 9
 *   __now__       13 digits, the Unix time in ms
 *   __serial__    12 digits, incremented on each use
 *   __value__     --size bytes
 *   __sha__       the SHA-1 digest of load_script
 */
#pragma once

#include <stdint.h>

#include "base/arg.h"
#include "base/outq.h"
#include "base/str.h"
#include "bench/load/options.h"

/* Generates the numbers for placeholders. The sequence is deterministic for a given seed. */
struct load_generator {
    uint64_t random;
    uint64_t keys, boards;
    uint64_t rank_low, rank_count; /* the range of __rank__ */
    unsigned rank_digits;
    uint64_t serial;
    uint64_t now_ms; /* updated by the caller */
    bool sequential; /* generate items in order, starting at next_item */
    uint64_t next_item;
    bool skewed, zipfian; /* prefer low item numbers */
};

void load_generator_init(struct load_generator *generator, const struct load_options *options);

/* Returns an item number: a random one below `keys`, or the next one in sequential mode. */
uint64_t load_generator_next_item(struct load_generator *generator);

/* The value and script digest that all frames of a run share. */
struct load_value {
    struct kw_chunk *chunk; /* owned; `size` bytes and CRLF */
    size_t size;
    char sha[41];
};

void load_value_init(struct load_value *value, struct kw_pool *pool, size_t size);
void load_value_deinit(struct load_value *value);

struct load_hole {
    uint32_t at; /* offset in the text */
    uint32_t kind;
};

/* A segment of the text, optionally followed by a reference to the value. */
struct load_piece {
    size_t end; /* offset in the text; a piece starts where the previous one ends */
    bool value;
};

struct load_frame {
    struct kw_str text;
    struct load_hole *holes; /* owned */
    size_t hole_count, hole_cap;
    struct load_piece *pieces; /* owned; at least one, and together they cover the text */
    size_t piece_count, piece_cap;
    const struct load_value *value; /* borrowed */
    bool has_key;                   /* key_at and key_len locate the first key in the text */
    size_t key_at, key_len;
};

/* Builds a command from the arguments in `command`, followed by `times` copies of those in `repeat`. */
void load_frame_command(struct load_frame *frame, const struct load_value *value,
                        const struct load_generator *generator, const char *command, const char *repeat,
                        unsigned times);

/* Builds a list of arguments without an array header. The first one is the key. Returns the argument count. */
unsigned load_frame_args(struct load_frame *frame, const struct load_value *value,
                         const struct load_generator *generator, const char *text);

void load_frame_deinit(struct load_frame *frame);

/* Fills the holes for one request. */
void load_frame_fill(struct load_frame *frame, struct load_generator *generator);
/* Fills the frames of one request, which share their __item__. */
void load_frame_fill_all(struct load_frame *frames, size_t count, struct load_generator *generator);
/* Like load_frame_fill(), but uses `item` for __rand__ and __item__. */
void load_frame_fill_item(struct load_frame *frame, struct load_generator *generator, uint64_t item);

static inline const char *load_frame_key(const struct load_frame *frame) {
    return frame->text.data + frame->key_at;
}

/* Appends the frame to `out`. New chunks have a capacity of `cap` bytes. */
void load_frame_append(const struct load_frame *frame, struct kw_outq *out, struct kw_pool *pool, size_t cap);

/* Returns the frame's length, excluding values that are appended by reference. */
static inline size_t load_frame_bytes(const struct load_frame *frame) {
    return frame->text.len;
}
