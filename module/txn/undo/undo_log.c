/* Stores the inverses of a step's writes, and runs them. */
#include "module/txn/undo/undo_log.h"

#include <string.h>

struct kw_undo_record {
    struct kw_undo_record *previous;
    kw_undo_inverse_fn *inverse;
    size_t count;
    struct kw_text args[]; /* their bytes follow */
};

void kw_undo_log_add_function(struct kw_undo *undo, kw_undo_inverse_fn *inverse, struct kw_text_list args) {
    KW_MODULE_ASSERT(undo->is_active);
    size_t head_bytes = sizeof(struct kw_undo_record) + args.count * sizeof(struct kw_text), bytes = head_bytes;
    for (size_t i = 0; i < args.count; i++) bytes += args.items[i].len;

    struct kw_undo_record *record = kw_arena_alloc(&undo->step->arena, bytes);
    *record = (struct kw_undo_record){undo->last, inverse, args.count};
    char *end = (char *)record + head_bytes;
    for (size_t i = 0; i < args.count; i++) {
        record->args[i] = (struct kw_text){end, args.items[i].len};
        if (args.items[i].len) end = mempcpy(end, args.items[i].data, args.items[i].len);
    }
    undo->last = record;
    undo->bytes += bytes;
}

void kw_undo_log_add(struct kw_undo *undo, struct kw_text_list argv) {
    kw_undo_log_add_function(undo, kw_undo_log_write, argv);
}

void kw_undo_log_replay(struct kw_undo *undo) {
    for (; undo->last; undo->last = undo->last->previous) {
        undo->last->inverse(undo, (struct kw_text_list){undo->last->args, undo->last->count});
        kw_arena_reset(&undo->step->scratch);
    }
}

struct kw_text kw_undo_log_read(struct kw_undo *undo, struct kw_text_list argv) {
    return undo->step->server->call(&undo->step->scratch, argv, KW_CALL_READ);
}

struct kw_text_list kw_undo_log_read_strings(struct kw_undo *undo, struct kw_text_list argv) {
    return kw_reply_strings(&undo->step->scratch, kw_undo_log_read(undo, argv));
}

void kw_undo_log_write(struct kw_undo *undo, struct kw_text_list argv) {
    if (kw_reply_is_error(undo->step->server->call(&undo->step->scratch, argv, 0))) undo->has_failed = true;
}

bool kw_undo_log_parse_range(const struct kw_text bounds[2], long long length, struct kw_undo_range *range) {
    long long first, last;
    if (!kw_text_to_integer(bounds[0], &first) || !kw_text_to_integer(bounds[1], &last)) return false;
    if (first < 0) first += length;
    if (last < 0) last += length;
    if (first < 0) first = 0;
    if (last >= length) last = length - 1;
    *range = first > last ? (struct kw_undo_range){0} : (struct kw_undo_range){first, last - first + 1};
    return true;
}

struct kw_text_list kw_undo_log_multi_pop_options(const struct kw_undo_call *call) {
    size_t start = (kw_undo_log_name_letter(call, 0) == 'b' ? 3 : 2) + call->keys.count;
    if (start > call->argv.count) return (struct kw_text_list){0};
    return (struct kw_text_list){call->argv.items + start, call->argv.count - start};
}
