/*
 * Saves a group's position, whether a consumer exists, and the pending entries that a command can change. The cost
 * depends on the numbers of groups and consumers, but not on the backlog. A consumer's own idle time is not restored.
 */
#include "module/txn/undo/undo_group.h"

#include "module/txn/undo/undo_stream.h"

enum {
    MAX_PENDING = 10000,        /* that one call saves */
    DEFAULT_CLAIM_COUNT = 100,  /* of XAUTOCLAIM, */
    CLAIM_ATTEMPTS_FACTOR = 10, /* which looks at this many times its count */
};

/* Returns the description with this name in a reply to XINFO, or a missing text. */
static struct kw_text find_named(struct kw_undo *undo, struct kw_text_list read, struct kw_text name) {
    struct kw_text_list all = kw_reply_elements(&undo->step->scratch, kw_undo_log_read(undo, read));
    for (size_t i = 0; i < all.count; i++)
        if (kw_text_equals(kw_reply_string(kw_reply_field(all.items[i], "name")), name)) return all.items[i];
    return (struct kw_text){0};
}

/* Saves the group's position. Returns its last delivered ID, or a missing text if there is no such group. */
static struct kw_text save_position(struct kw_undo_call *call, struct kw_text group) {
    struct kw_undo *undo = call->undo;
    struct kw_text key = call->key->name, state = find_named(undo, LIST(TEXT("XINFO"), TEXT("GROUPS"), key), group);
    if (!state.data) return state;
    struct kw_text id = kw_reply_string(kw_reply_field(state, "last-delivered-id"));
    struct kw_reply_token read = kw_reply_head(kw_reply_field(state, "entries-read"));
    struct kw_text count = read.type == ':' ? read.text : TEXT("-1");
    kw_undo_log_add(undo, LIST(TEXT("XGROUP"), TEXT("SETID"), key, group, id, TEXT("ENTRIESREAD"), count));
    return id;
}

/* Deleting a consumer drops its pending entries. Call this before saving those, so that they are given back first. */
static void save_consumer(struct kw_undo_call *call, struct kw_text group, struct kw_text consumer) {
    struct kw_text key = call->key->name;
    if (!find_named(call->undo, LIST(TEXT("XINFO"), TEXT("CONSUMERS"), key, group), consumer).data)
        kw_undo_log_add(call->undo, LIST(TEXT("XGROUP"), TEXT("DELCONSUMER"), key, group, consumer));
}

/* ---- Pending entries */

/* `consumer` is missing for all of them. Returns a reply with an ID, a consumer, an idle time and a count for each. */
static struct kw_text_list read_pending(struct kw_undo *undo, struct kw_text key, struct kw_text group,
                                        const struct kw_text range[2], long long count, struct kw_text consumer) {
    struct kw_text_list read =
        LIST(TEXT("XPENDING"), key, group, range[0], range[1], kw_undo_log_number(undo, count), consumer);
    if (!consumer.data) read.count--;
    return kw_reply_elements(&undo->step->scratch, kw_undo_log_read(undo, read));
}

/* Returns false if one of the entries has been deleted from the stream. XCLAIM would drop that instead. */
static bool save_pending(struct kw_undo_call *call, struct kw_text group, struct kw_text_list entries) {
    enum { ID, CONSUMER, IDLE_MS, DELIVERIES, FIELDS };
    if (entries.count > MAX_PENDING) return false;
    for (size_t i = 0; i < entries.count; i++) {
        struct kw_text_list fields = kw_reply_elements(&call->undo->step->scratch, entries.items[i]);
        if (fields.count < FIELDS) return false;
        struct kw_text id = kw_reply_string(fields.items[ID]), consumer = kw_reply_string(fields.items[CONSUMER]);
        /* Redis 8.8 can release an entry, which then has no consumer and a negative idle time. */
        struct kw_reply_token idle = kw_reply_head(fields.items[IDLE_MS]);
        if (idle.integer < 0 || !kw_undo_stream_has_entry(call, id)) return false;
        kw_undo_log_add(call->undo, LIST(TEXT("XCLAIM"), call->key->name, group, consumer, TEXT("0"), id, TEXT("IDLE"),
                                         idle.text, TEXT("RETRYCOUNT"), kw_reply_head(fields.items[DELIVERIES]).text,
                                         TEXT("FORCE"), TEXT("JUSTID")));
    }
    return true;
}

/* Saves up to `count` pending entries, from `start` on. */
static bool save_pending_from(struct kw_undo_call *call, struct kw_text group, struct kw_text start, long long count,
                              struct kw_text consumer) {
    const struct kw_text range[] = {start, TEXT("+")};
    if (count <= 0 || count > MAX_PENDING) count = MAX_PENDING + 1;
    return save_pending(call, group, read_pending(call->undo, call->key->name, group, range, count, consumer));
}

/* Takes a full ID. */
static bool save_one_pending(struct kw_undo_call *call, struct kw_text group, struct kw_text id) {
    const struct kw_text range[] = {id, id};
    struct kw_text_list found = read_pending(call->undo, call->key->name, group, range, 1, (struct kw_text){0});
    if (found.count == 0) kw_undo_log_add(call->undo, LIST(TEXT("XACK"), call->key->name, group, id));
    return save_pending(call, group, found);
}

/* XACK key group id ... */
bool kw_undo_group_save_acknowledged(struct kw_undo_call *call) {
    for (size_t at = 3; at < call->argv.count; at++) {
        struct kw_text id = kw_undo_stream_full_id(call->undo, call->argv.items[at]);
        if (!id.data || !save_one_pending(call, call->argv.items[2], id)) return false;
    }
    return true;
}

/* ---- Claims */

static bool is_claim_option(struct kw_text word) {
    static const char *const names[] = {"idle", "time", "retrycount", "force", "justid", "lastid"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++)
        if (kw_text_is(word, names[i])) return true;
    return false;
}

/* XCLAIM key group consumer min-idle-time id ... [option ...] */
bool kw_undo_group_save_claimed(struct kw_undo_call *call) {
    const struct kw_text *args = call->argv.items;
    if (!save_position(call, args[2]).data) return true; /* the command fails */
    save_consumer(call, args[2], args[3]);
    for (size_t at = 5; at < call->argv.count && !is_claim_option(args[at]); at++) {
        struct kw_text id = kw_undo_stream_full_id(call->undo, args[at]);
        if (!id.data || !save_one_pending(call, args[2], id)) return false;
    }
    return true;
}

/* XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID] */
bool kw_undo_group_save_auto_claimed(struct kw_undo_call *call) {
    const struct kw_text *args = call->argv.items;
    uint64_t count = DEFAULT_CLAIM_COUNT;
    for (size_t at = 6; at + 1 < call->argv.count; at++)
        if (kw_text_is(args[at], "count") && !kw_text_to_number(args[at + 1], INT32_MAX, &count)) return false;
    if (!save_position(call, args[2]).data) return true;
    save_consumer(call, args[2], args[3]);
    return save_pending_from(call, args[2], args[5], (long long)count * CLAIM_ATTEMPTS_FACTOR, (struct kw_text){0});
}

/* ---- XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key ... id ... */

/* Takes the key, a group, and the start of a range. Removes the pending entries from there on. */
static void drop_pending(struct kw_undo *undo, struct kw_text_list args) {
    const struct kw_text range[] = {args.items[2], TEXT("+")};
    struct kw_text_list entries =
        read_pending(undo, args.items[0], args.items[1], range, INT32_MAX, (struct kw_text){0});
    for (size_t i = 0; i < entries.count; i++) {
        struct kw_text_list fields = kw_reply_elements(&undo->step->scratch, entries.items[i]);
        if (fields.count > 0)
            kw_undo_log_write(undo, LIST(TEXT("XACK"), args.items[0], args.items[1], kw_reply_string(fields.items[0])));
    }
}

/* Returns false for an unknown option. `*count` is 0 without COUNT. */
static bool parse_read_options(const struct kw_undo_call *call, long long *count) {
    const struct kw_text *args = call->argv.items;
    size_t at = 4;
    *count = 0;
    if (call->argv.count < at + 1 + 2 * call->keys.count || !kw_text_is(args[1], "group")) return false;
    size_t end = call->argv.count - 2 * call->keys.count - 1;
    while (at < end) {
        if (kw_text_is(args[at], "noack"))
            at++;
        else if (kw_text_is(args[at], "block") ||
                 (kw_text_is(args[at], "count") && kw_text_to_integer(args[at + 1], count)))
            at += 2;
        else
            return false;
    }
    return at == end;
}

static struct kw_text exclusive(struct kw_undo *undo, struct kw_text id) {
    return kw_arena_join(&undo->step->scratch, LIST(TEXT("("), id));
}

bool kw_undo_group_save_read(struct kw_undo_call *call) {
    struct kw_undo *undo = call->undo;
    long long count;
    if (!parse_read_options(call, &count)) return false;
    struct kw_text group = call->argv.items[2], consumer = call->argv.items[3];
    struct kw_text id = call->argv.items[call->argv.count - call->keys.count + call->index];
    struct kw_text last_delivered = save_position(call, group);
    if (!last_delivered.data) return true;
    save_consumer(call, group, consumer);
    if (!kw_text_is(id, ">")) {
        id = kw_undo_stream_full_id(undo, id);
        return id.data && save_pending_from(call, group, exclusive(undo, id), count, consumer);
    }
    /* Later entries are pending only if the group has been moved back. */
    struct kw_text start = exclusive(undo, last_delivered);
    if (!save_pending_from(call, group, start, 0, (struct kw_text){0})) return false;
    kw_undo_log_add_function(undo, drop_pending, LIST(call->key->name, group, start));
    return true;
}

/* ---- XGROUP subcommand key group ... */

bool kw_undo_group_save_change(struct kw_undo_call *call) {
    const struct kw_text *args = call->argv.items;
    bool exists = save_position(call, args[3]).data != NULL;
    if (!exists) {
        kw_undo_log_add(call->undo, LIST(TEXT("XGROUP"), TEXT("DESTROY"), call->key->name, args[3]));
        return true;
    }
    if (kw_text_is(args[1], "createconsumer")) {
        save_consumer(call, args[3], args[4]);
        return true;
    }
    if (!kw_text_is(args[1], "delconsumer")) return kw_text_is(args[1], "create") || kw_text_is(args[1], "setid");

    if (find_named(call->undo, LIST(TEXT("XINFO"), TEXT("CONSUMERS"), call->key->name, args[3]), args[4]).data)
        kw_undo_log_add(call->undo, LIST(TEXT("XGROUP"), TEXT("CREATECONSUMER"), call->key->name, args[3], args[4]));
    return save_pending_from(call, args[3], TEXT("-"), 0, args[4]);
}
