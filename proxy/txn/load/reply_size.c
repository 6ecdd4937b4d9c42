/*
 * Predicts the size of a transaction's reply, so that a batch does not make a node buffer hundreds of large ones in one
 * step. The nodes cannot enforce that limit, because a committed batch must run to its end.
 *
 * Transactions with the same command names and scripts have the same shape. The prediction is the largest recent reply
 * of that shape. All workers share the table, and may overwrite each other's updates.
 */
#include "proxy/txn/load/reply_size.h"

#include <stdatomic.h>
#include <sys/param.h>

#include "base/hash.h"

enum {
    SHAPES = 4096,
    DECAY = 256,                    /* each smaller reply lowers the prediction by this fraction */
    UNKNOWN_READ_BYTES = 64 * 1024, /* until the first reply */
    MIN_READ_BYTES = 8 * 1024,      /* the next key can be larger than all earlier ones */
};

static atomic_size_t largest[SHAPES]; /* 0: unknown */

struct kw_txn_shape kw_txn_reply_size_shape(const struct kw_txn_program *program) {
    uint64_t hash = 0;
    bool reads = false;
    for (size_t i = 0; i < program->command_count; i++) {
        const struct kw_txn_command *command = &program->commands[i];
        struct kw_resp_reader frame = kw_resp_reader_over(program->frames.data + command->offset, command->len);
        if (kw_resp_peek(&frame) != '*') continue;
        (void)kw_resp_take_array(&frame);
        struct kw_arg name = kw_resp_take_string(&frame);
        if (command->kind == KW_TXN_SCRIPT) name = kw_resp_take_string(&frame);
        hash = hash * 31 + kw_hash(name.data, name.len);
        reads |= command->kind == KW_TXN_READ;
    }
    return (struct kw_txn_shape){(uint16_t)(hash % SHAPES), reads};
}

size_t kw_txn_reply_size_predict(struct kw_txn_shape shape) {
    size_t bytes = atomic_load_explicit(&largest[shape.index], memory_order_relaxed);
    if (!shape.reads) return bytes;
    return bytes ? MAX(bytes, (size_t)MIN_READ_BYTES) : UNKNOWN_READ_BYTES;
}

void kw_txn_reply_size_record(struct kw_txn_shape shape, size_t bytes) {
    size_t before = atomic_load_explicit(&largest[shape.index], memory_order_relaxed);
    size_t after = MAX(bytes, before - before / DECAY);
    if (after != before) atomic_store_explicit(&largest[shape.index], after, memory_order_relaxed);
}
