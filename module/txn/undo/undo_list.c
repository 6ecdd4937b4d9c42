/*
 * Saves a list's length, or the elements that a command removes and their positions. Pushing an element back is wrong
 * if the command has not removed it, so most of these rules wait for the reply.
 */
#include "module/txn/undo/undo_list.h"

#include <stdlib.h>
#include <string.h>

#include "module/txn/step/command.h"

enum { MAX_REINSERTED = 64 }; /* each one takes time in proportion to its index */

/* LPUSH, RPUSH, LPUSHX and RPUSHX */
bool kw_undo_list_save_length(struct kw_undo_call *call) {
    long long length = call->info.length;
    bool is_left = kw_undo_log_name_letter(call, 0) == 'l';
    struct kw_text first = kw_undo_log_number(call->undo, is_left ? -length : 0);
    struct kw_text last = kw_undo_log_number(call->undo, is_left ? -1 : length - 1);
    kw_undo_log_add(call->undo, LIST(TEXT("LTRIM"), call->key->name, first, last));
    return true;
}

/* LSET key index element */
bool kw_undo_list_save_element(struct kw_undo_call *call) {
    const struct kw_text *args = call->argv.items;
    struct kw_reply_token old = kw_reply_head(kw_undo_log_read(call->undo, LIST(TEXT("LINDEX"), args[1], args[2])));
    if (old.type == '$') kw_undo_log_add(call->undo, LIST(TEXT("LSET"), args[1], args[2], old.text));
    return true;
}

/* ---- The ends */

/* Adds an inverse for one key of the call, unless the log replaces that entire key anyway. */
static void add_for_key(struct kw_undo *undo, struct kw_text_list argv) {
    const struct kw_undo_key *key = kw_arena_map_get(&undo->keys, argv.items[1]);
    KW_MODULE_ASSERT(key);
    if (key && !key->is_whole) kw_undo_log_add(undo, argv);
}

static struct kw_text push_command(bool is_left) {
    return is_left ? TEXT("LPUSH") : TEXT("RPUSH");
}

/* `popped` is the rest of a reply, whose strings are in the order of their removal. */
static void save_popped(struct kw_undo *undo, struct kw_text key, bool is_left, struct kw_text popped) {
    for (struct kw_reply_token token; kw_reply_read_token(&popped, &token);)
        if (token.type == '$') add_for_key(undo, LIST(push_command(is_left), key, token.text));
}

/* LPOP and RPOP */
struct kw_text kw_undo_list_run_pop(struct kw_undo_call *call, unsigned flags) {
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags);
    save_popped(call->undo, call->key->name, kw_undo_log_name_letter(call, 0) == 'l', reply);
    return reply;
}

/* BLPOP, BRPOP, LMPOP and BLMPOP, whose replies start with the key. */
struct kw_text kw_undo_list_run_first_pop(struct kw_undo_call *call, unsigned flags) {
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags), rest = reply, key;
    struct kw_reply_token head;
    if (!kw_reply_read_token(&rest, &head) || head.type != '*' || !kw_reply_read_bulk(&rest, &key)) return reply;
    bool is_left = kw_undo_log_name_letter(call, 1) == 'l';
    if (kw_undo_log_name_letter(call, call->argv.items[0].len - strlen("mpop")) == 'm') {
        struct kw_text_list options = kw_undo_log_multi_pop_options(call);
        is_left = options.count > 0 && kw_text_is(options.items[0], "left");
    }
    save_popped(call->undo, key, is_left, rest);
    return reply;
}

/* LMOVE source destination from to, RPOPLPUSH source destination, and their blocking forms. */
struct kw_text kw_undo_list_run_move(struct kw_undo_call *call, unsigned flags) {
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags);
    struct kw_reply_token element = kw_reply_head(reply);
    if (element.type != '$') return reply;
    const struct kw_text *args = call->argv.items;
    bool names_sides = call->argv.count > 4;
    bool from_left = names_sides && kw_text_is(args[3], "left"), to_left = !names_sides || kw_text_is(args[4], "left");
    add_for_key(call->undo, LIST(push_command(from_left), args[1], element.text));
    add_for_key(call->undo, LIST(to_left ? TEXT("LPOP") : TEXT("RPOP"), args[2]));
    return reply;
}

/* LTRIM key first last */
bool kw_undo_list_check_trim(struct kw_undo_call *call) {
    struct kw_undo_range kept;
    if (!kw_undo_log_parse_range(call->argv.items + 2, call->info.length, &kept)) return false;
    return call->info.length - kept.count <= KW_UNDO_MAX_RANGE;
}

static struct kw_text_list read_range(struct kw_undo_call *call, long long first, long long end) {
    struct kw_undo *undo = call->undo;
    if (first == end) return (struct kw_text_list){0};
    return kw_undo_log_read_strings(undo, LIST(TEXT("LRANGE"), call->key->name, kw_undo_log_number(undo, first),
                                               kw_undo_log_number(undo, end - 1)));
}

struct kw_text kw_undo_list_run_trim(struct kw_undo_call *call, unsigned flags) {
    struct kw_undo_range kept = {0};
    (void)kw_undo_log_parse_range(call->argv.items + 2, call->info.length, &kept);
    struct kw_text_list head = read_range(call, 0, kept.first);
    struct kw_text_list tail = read_range(call, kept.first + kept.count, call->info.length);
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags), key = call->key->name;
    if (kw_reply_is_error(reply)) return reply;
    for (size_t i = 0; i < head.count; i++) kw_undo_log_add(call->undo, LIST(TEXT("LPUSH"), key, head.items[i]));
    for (size_t i = tail.count; i > 0; i--) kw_undo_log_add(call->undo, LIST(TEXT("RPUSH"), key, tail.items[i - 1]));
    return reply;
}

/* ---- The middle. The commands take a value instead of an index, so the inverses first give that index a unique one.
 */

static struct kw_text mark_index(struct kw_undo *undo, struct kw_text key, struct kw_text index) {
    struct kw_text process = kw_undo_log_number(undo, undo->step->server->node->process);
    struct kw_text mark = kw_arena_join(&undo->step->scratch, LIST(TEXT("keyway:undo:"), process));
    kw_undo_log_write(undo, LIST(TEXT("LSET"), key, index, mark));
    return mark;
}

/* Takes the key and an index. */
static void remove_element(struct kw_undo *undo, struct kw_text_list args) {
    struct kw_text mark = mark_index(undo, args.items[0], args.items[1]);
    kw_undo_log_write(undo, LIST(TEXT("LREM"), args.items[0], TEXT("1"), mark));
}

/* LINSERT key BEFORE|AFTER pivot element */
struct kw_text kw_undo_list_run_insert(struct kw_undo_call *call, unsigned flags) {
    const struct kw_text *args = call->argv.items;
    struct kw_reply_token pivot = kw_reply_head(kw_undo_log_read(call->undo, LIST(TEXT("LPOS"), args[1], args[3])));
    struct kw_text reply = kw_step_command_call(call->undo->step, call->argv, flags);
    if (pivot.type != ':' || kw_reply_is_error(reply)) return reply;
    struct kw_text index = kw_undo_log_number(call->undo, pivot.integer + kw_text_is(args[2], "after"));
    kw_undo_log_add_function(call->undo, remove_element, LIST(args[1], index));
    return reply;
}

static void insert_element(struct kw_undo *undo, struct kw_text key, struct kw_text index, struct kw_text element) {
    struct kw_reply_token next = kw_reply_head(kw_undo_log_read(undo, LIST(TEXT("LINDEX"), key, index)));
    if (next.type != '$') {
        kw_undo_log_write(undo, LIST(TEXT("RPUSH"), key, element));
        return;
    }
    kw_undo_log_write(undo, LIST(TEXT("LINSERT"), key, TEXT("AFTER"), mark_index(undo, key, index), next.text));
    kw_undo_log_write(undo, LIST(TEXT("LSET"), key, index, element));
}

/* Takes the key, its earlier length, an element, and the indexes that it has had, in ascending order. */
static void reinsert(struct kw_undo *undo, struct kw_text_list args) {
    enum { KEY, LENGTH, ELEMENT, INDEXES };
    struct kw_text length = kw_undo_log_number(undo, undo->step->server->inspect(args.items[KEY]).length);
    if (kw_text_equals(length, args.items[LENGTH])) return; /* the command has failed */
    for (size_t i = INDEXES; i < args.count; i++)
        insert_element(undo, args.items[KEY], args.items[i], args.items[ELEMENT]);
}

/* LREM key count element */
bool kw_undo_list_save_removed(struct kw_undo_call *call) {
    struct kw_undo *undo = call->undo;
    const struct kw_text *args = call->argv.items;
    long long count;
    if (!kw_text_to_integer(args[2], &count)) return false;
    bool from_tail = count < 0;
    if (count == 0 || count > MAX_REINSERTED || count < -MAX_REINSERTED) count = MAX_REINSERTED + 1;
    struct kw_text rank = from_tail ? TEXT("-1") : TEXT("1"), limit = kw_undo_log_number(undo, llabs(count));
    struct kw_text reply =
        kw_undo_log_read(undo, LIST(TEXT("LPOS"), args[1], args[3], TEXT("RANK"), rank, TEXT("COUNT"), limit));
    struct kw_text_list found = kw_reply_elements(&undo->step->scratch, reply);
    if (kw_reply_is_error(reply) || found.count > MAX_REINSERTED) return false;
    if (found.count == 0) return true;

    struct kw_builder inverse = {.arena = &undo->step->scratch};
    kw_builder_push(&inverse, args[1]);
    kw_builder_push(&inverse, kw_undo_log_number(undo, call->info.length));
    kw_builder_push(&inverse, args[3]);
    for (size_t i = 0; i < found.count; i++)
        kw_builder_push(&inverse, kw_reply_head(found.items[from_tail ? found.count - 1 - i : i]).text);
    kw_undo_log_add_function(undo, reinsert, kw_builder_list(&inverse));
    return true;
}
