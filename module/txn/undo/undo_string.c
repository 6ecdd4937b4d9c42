/* Saves only the bytes that a write can change, so that it takes constant time on a large bitmap. */
#include "module/txn/undo/undo_string.h"

#include "module/txn/step/command.h"

enum { BITS_PER_BYTE = 8, MAX_FIELD_BITS = 64 };

/* Takes the key and its earlier length. No command shortens a string in place. */
static void truncate_string(struct kw_undo *undo, struct kw_text_list args) {
    struct kw_text key = args.items[0];
    long long length = 0;
    (void)kw_text_to_integer(args.items[1], &length);
    if (undo->step->server->inspect(key).length == length) return;
    struct kw_text value = kw_reply_string(kw_undo_log_read(undo, LIST(TEXT("GET"), key)));
    if (value.len < (size_t)length) {
        undo->has_failed = true;
        return;
    }
    kw_undo_log_write(undo, LIST(TEXT("SET"), key, {value.data, (size_t)length}));
}

/* Truncating copies the entire string, so a loop of writes must do it only once. The oldest inverse runs last. */
bool kw_undo_string_save_length(struct kw_undo_call *call) {
    if (call->key->has_saved_length) return true;
    call->key->has_saved_length = true;
    struct kw_text length = kw_undo_log_number(call->undo, call->info.length);
    kw_undo_log_add_function(call->undo, truncate_string, LIST(call->key->name, length));
    return true;
}

static void save_bytes(struct kw_undo_call *call, long long offset, long long count) {
    if (offset < 0 || offset >= call->info.length || count == 0) return;
    struct kw_undo *undo = call->undo;
    struct kw_text first = kw_undo_log_number(undo, offset), last = kw_undo_log_number(undo, offset + count - 1);
    struct kw_text bytes = kw_undo_log_read(undo, LIST(TEXT("GETRANGE"), call->key->name, first, last));
    kw_undo_log_add(undo, LIST(TEXT("SETRANGE"), call->key->name, first, kw_reply_string(bytes)));
}

/* SETRANGE key offset value */
bool kw_undo_string_save_range(struct kw_undo_call *call) {
    long long offset;
    if (!kw_text_to_integer(call->argv.items[2], &offset)) return false;
    save_bytes(call, offset, (long long)call->argv.items[3].len);
    return kw_undo_string_save_length(call);
}

/* SETBIT key offset value */
bool kw_undo_string_save_bit(struct kw_undo_call *call) {
    long long offset;
    if (!kw_text_to_integer(call->argv.items[2], &offset)) return false;
    save_bytes(call, offset / BITS_PER_BYTE, 1);
    return kw_undo_string_save_length(call);
}

/* `type` is a letter and a number of bits. An offset that starts with "#" counts fields of that type. */
static bool save_field(struct kw_undo_call *call, struct kw_text type, struct kw_text offset) {
    uint64_t bits, first_bit;
    bool counts_fields = kw_text_skip(&offset, "#");
    if (type.len == 0 || !kw_text_to_number(kw_text_from(type, 1), MAX_FIELD_BITS, &bits)) return false;
    if (!kw_text_to_number(offset, INT64_MAX / MAX_FIELD_BITS, &first_bit)) return false;
    if (counts_fields) first_bit *= bits;
    save_bytes(call, (long long)(first_bit / BITS_PER_BYTE), MAX_FIELD_BITS / BITS_PER_BYTE + 1);
    return true;
}

/* BITFIELD key [GET type offset | SET type offset value | INCRBY type offset increment | OVERFLOW mode]... */
bool kw_undo_string_save_bitfield(struct kw_undo_call *call) {
    const struct kw_text *args = call->argv.items;
    for (size_t at = 2; at + 3 < call->argv.count; at++) {
        bool writes = kw_text_is(args[at], "set") || kw_text_is(args[at], "incrby");
        if (writes && !save_field(call, args[at + 1], args[at + 2])) return false;
    }
    return kw_undo_string_save_length(call);
}

/* INCR, DECR, INCRBY and DECRBY. They accept only an integer without leading zeros, so its text can be derived. */
struct kw_text kw_undo_string_run_counter(struct kw_undo_call *call, unsigned flags) {
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags);
    struct kw_reply_token result = kw_reply_head(reply);
    if (result.type != ':') return reply;
    long long amount = 1;
    if (call->argv.count > 2) (void)kw_text_to_integer(call->argv.items[2], &amount);
    uint64_t change = kw_undo_log_name_letter(call, 0) == 'i' ? (uint64_t)amount : -(uint64_t)amount;
    struct kw_text before = kw_undo_log_number(call->undo, (long long)((uint64_t)result.integer - change));
    kw_undo_log_add(call->undo, LIST(TEXT("SET"), call->key->name, before));
    return reply;
}
