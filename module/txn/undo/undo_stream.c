/*
 * An entry can be taken off the end of a stream, but no command puts one back before that end. Trims and XDEL are
 * therefore postponed until the commit, and their replies are computed. A call that would notice the difference first
 * saves the whole stream, and applies them (undo.c).
 */
#include "module/txn/undo/undo_stream.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "module/txn/step/command.h"

enum {
    SHORT_LENGTH = 16,         /* such a stream is saved whole, which is cheap and needs none of the rules here */
    NODE_ENTRIES = 100,        /* the default of 'stream-node-max-entries', which is the unit of a trim with "~" */
    DEFAULT_TRIM_LIMIT = 10000 /* of such a trim */
};

/* The commit first deletes entries, and then trims. The counts are of the oldest entries, so XADD does not affect them.
 */
struct kw_undo_removals {
    struct kw_arena_map deleted; /* of their IDs */
    long long trimmed;
    long long expendable; /* a trim with "~" may remove up to this many, including `trimmed` */
};

/* ---- IDs */

struct stream_id {
    uint64_t ms, sequence;
};

static bool parse_id(struct kw_text text, struct stream_id *id) {
    *id = (struct stream_id){0};
    if (!kw_text_read_number(&text, UINT64_MAX, &id->ms)) return false;
    return text.len == 0 || (kw_text_skip(&text, "-") && kw_text_to_number(text, UINT64_MAX, &id->sequence));
}

static struct kw_text format_id(struct kw_undo *undo, struct stream_id id) {
    char text[48];
    size_t length = (size_t)snprintf(text, sizeof(text), "%" PRIu64 "-%" PRIu64, id.ms, id.sequence);
    return kw_arena_copy(&undo->step->scratch, (struct kw_text){text, length});
}

static bool precedes(struct kw_text first, struct kw_text second) {
    struct stream_id a, b;
    if (!parse_id(first, &a) || !parse_id(second, &b)) return false;
    return a.ms < b.ms || (a.ms == b.ms && a.sequence < b.sequence);
}

struct kw_text kw_undo_stream_full_id(struct kw_undo *undo, struct kw_text id) {
    struct stream_id parsed;
    return parse_id(id, &parsed) ? format_id(undo, parsed) : (struct kw_text){0};
}

bool kw_undo_stream_has_entry(struct kw_undo_call *call, struct kw_text id) {
    return kw_reply_head(kw_undo_log_read(call->undo, LIST(TEXT("XRANGE"), call->key->name, id, id))).children == 1;
}

/* ---- Postponed removals */

static struct kw_undo_removals *removals_of(struct kw_undo_call *call) {
    if (call->key->removals) return call->key->removals;
    call->undo->has_removals = true;
    call->key->removals = kw_arena_alloc(&call->undo->step->arena, sizeof(struct kw_undo_removals));
    *call->key->removals = (struct kw_undo_removals){0};
    return call->key->removals;
}

static long long count_deleted(const struct kw_undo_key *key) {
    return key->removals ? (long long)key->removals->deleted.count : 0;
}

static long long count_trimmed(const struct kw_undo_key *key) {
    return key->removals ? key->removals->trimmed : 0;
}

static void apply_deletes(struct kw_undo *undo, struct kw_text key, const struct kw_arena_map *ids) {
    if (ids->count == 0) return;
    struct kw_builder argv = {.arena = &undo->step->scratch};
    kw_builder_push(&argv, TEXT("XDEL"));
    kw_builder_push(&argv, key);
    for (size_t i = 0; i < ids->capacity; i++)
        if (ids->cells[i]) kw_builder_push(&argv, *ids->cells[i]);
    kw_undo_log_write(undo, kw_builder_list(&argv));
}

void kw_undo_stream_apply_removals(struct kw_undo *undo, struct kw_undo_key *key) {
    const struct kw_undo_removals *removals = key->removals;
    if (!removals) return;
    key->removals = NULL;
    apply_deletes(undo, key->name, &removals->deleted);
    long long length = undo->step->server->inspect(key->name).length;
    KW_MODULE_ASSERT(removals->trimmed <= length && removals->expendable <= length);
    if (removals->trimmed > 0) {
        struct kw_text kept = kw_undo_log_number(undo, length - removals->trimmed);
        kw_undo_log_write(undo, LIST(TEXT("XTRIM"), key->name, TEXT("MAXLEN"), kept));
    }
    if (removals->expendable > removals->trimmed) {
        struct kw_text kept = kw_undo_log_number(undo, length - removals->expendable);
        kw_undo_log_write(undo,
                          LIST(TEXT("XTRIM"), key->name, TEXT("MAXLEN"), TEXT("~"), kept, TEXT("LIMIT"), TEXT("0")));
    }
}

static struct kw_text integer_reply(struct kw_undo *undo, long long integer) {
    struct kw_builder reply = {.arena = &undo->step->scratch};
    kw_builder_header(&reply, ':', integer);
    return kw_builder_contents(&reply);
}

/* XLEN. An approximate trim counts as if it had removed nothing. */
struct kw_text kw_undo_stream_run_length(struct kw_undo_call *call, unsigned flags KW_UNUSED) {
    return integer_reply(call->undo, call->info.length - count_deleted(call->key) - count_trimmed(call->key));
}

/* ---- XDEL key id ... */

/* The counts of an earlier trim would be wrong after these deletions. */
bool kw_undo_stream_check_delete(struct kw_undo_call *call) {
    const struct kw_undo_removals *removals = call->key->removals;
    if (call->info.length <= SHORT_LENGTH || (removals && (removals->trimmed || removals->expendable))) return false;
    struct stream_id id;
    for (size_t at = 2; at < call->argv.count; at++)
        if (!parse_id(call->argv.items[at], &id)) return false;
    return true;
}

struct kw_text kw_undo_stream_run_delete(struct kw_undo_call *call, unsigned flags KW_UNUSED) {
    long long before = count_deleted(call->key);
    for (size_t at = 2; at < call->argv.count; at++) {
        struct kw_text id = kw_undo_stream_full_id(call->undo, call->argv.items[at]);
        if (kw_undo_stream_has_entry(call, id))
            (void)kw_arena_map_put(&removals_of(call)->deleted, &call->undo->step->arena, id, sizeof(id));
    }
    return integer_reply(call->undo, count_deleted(call->key) - before);
}

/* ---- Trims */

/* The arguments MAXLEN|MINID [=|~] threshold [LIMIT count] of XTRIM or XADD. */
struct trim {
    size_t start, end; /* equal if the command has none */
    bool is_approximate;
    struct kw_text min_id; /* missing with MAXLEN */
    long long max_length;
    long long limit; /* 0 means none */
};

static bool parse_count(struct kw_text text, long long *count) {
    return kw_text_to_integer(text, count) && *count >= 0;
}

/* Reads a trim at `start`, if there is one. Returns false if it is invalid. */
static bool parse_trim(struct kw_text_list argv, size_t start, struct trim *trim) {
    const struct kw_text *args = argv.items;
    size_t at = start + 1;
    *trim = (struct trim){.start = start, .end = start};
    bool by_id = kw_text_is(args[start], "minid");
    if (!by_id && !kw_text_is(args[start], "maxlen")) return true;
    if (at + 1 < argv.count) {
        trim->is_approximate = kw_text_is(args[at], "~");
        if (trim->is_approximate || kw_text_is(args[at], "=")) at++;
    }
    struct stream_id id;
    if (by_id) trim->min_id = args[at];
    if (by_id ? !parse_id(args[at], &id) : !parse_count(args[at], &trim->max_length)) return false;
    trim->end = at + 1;
    if (!trim->is_approximate) return true;
    trim->limit = DEFAULT_TRIM_LIMIT;
    if (at + 2 >= argv.count || !kw_text_is(args[at + 1], "limit")) return true;
    trim->end = at + 3;
    return parse_count(args[at + 2], &trim->limit);
}

/* A stream's oldest entries stay until the commit, so a loop of trims would otherwise read them again and again. */
struct kw_undo_counted {
    long long count;
    struct stream_id last; /* the newest of them */
};

static struct kw_text exclusive_bound(struct kw_undo *undo, struct kw_text full_id) {
    return kw_arena_join(&undo->step->scratch, LIST(TEXT("("), full_id));
}

static void remember_counted(struct kw_undo_call *call, struct kw_text last_entry, long long count) {
    struct kw_undo_key *key = call->key;
    struct kw_text_list fields = kw_reply_elements(&call->undo->step->scratch, last_entry);
    struct stream_id last;
    if (fields.count == 0 || !parse_id(kw_reply_string(fields.items[0]), &last)) return;
    if (!key->counted) key->counted = kw_arena_alloc(&call->undo->step->arena, sizeof(*key->counted));
    *key->counted = (struct kw_undo_counted){count, last};
}

/* Counts the entries before the trim's ID, up to `limit`. */
static long long count_older(struct kw_undo_call *call, const struct trim *trim, long long limit) {
    struct kw_undo *undo = call->undo;
    const struct kw_undo_counted *counted = call->key->counted;
    struct kw_text start = TEXT("-"), end = exclusive_bound(undo, kw_undo_stream_full_id(undo, trim->min_id));
    long long count = 0;
    if (counted && precedes(format_id(undo, counted->last), trim->min_id)) {
        start = exclusive_bound(undo, format_id(undo, counted->last));
        count = counted->count;
    }
    if (count >= limit) return limit;

    struct kw_text_list read =
        LIST(TEXT("XRANGE"), call->key->name, start, end, TEXT("COUNT"), kw_undo_log_number(undo, limit - count));
    struct kw_text_list entries = kw_reply_elements(&undo->step->scratch, kw_undo_log_read(undo, read));
    count += (long long)entries.count;
    if (entries.count > 0) remember_counted(call, entries.items[entries.count - 1], count);
    return count;
}

/* Counting by ID reads the entries, and would include the deleted ones. */
static bool can_postpone(struct kw_undo_call *call, const struct trim *trim) {
    if (call->info.length <= SHORT_LENGTH) return false;
    if (!trim->min_id.data) return true;
    if (count_deleted(call->key) > 0) return false;
    bool is_bounded = call->info.length <= KW_UNDO_MAX_RANGE || (trim->limit > 0 && trim->limit <= KW_UNDO_MAX_RANGE);
    return is_bounded || count_older(call, trim, KW_UNDO_MAX_RANGE) < KW_UNDO_MAX_RANGE;
}

/* Returns how many more entries the trim may remove from a stream that really has this length. */
static long long count_excess(struct kw_undo_call *call, const struct trim *trim, long long length) {
    long long trimmed = count_trimmed(call->key), excess = length - count_deleted(call->key) - trim->max_length;
    if (trim->min_id.data)
        excess = count_older(call, trim, trim->limit > 0 && trim->limit < length ? trimmed + trim->limit : length);
    excess = excess > trimmed ? excess - trimmed : 0;
    return trim->limit > 0 && excess > trim->limit ? trim->limit : excess;
}

bool kw_undo_stream_check_trim(struct kw_undo_call *call) {
    struct trim trim;
    return parse_trim(call->argv, 2, &trim) && trim.end == call->argv.count && can_postpone(call, &trim);
}

/* The reply must be true, so an approximate XTRIM becomes an exact one that removes what whole nodes usually have. */
struct kw_text kw_undo_stream_run_trim(struct kw_undo_call *call, unsigned flags KW_UNUSED) {
    struct trim trim;
    (void)parse_trim(call->argv, 2, &trim);
    long long count = count_excess(call, &trim, call->info.length);
    bool removes_all = count == call->info.length - count_deleted(call->key) - count_trimmed(call->key);
    if (trim.is_approximate && !removes_all) count -= count % NODE_ENTRIES;
    if (count > 0) removals_of(call)->trimmed += count;
    return integer_reply(call->undo, count);
}

/* ---- XADD key [NOMKSTREAM] [trim] [NOMKSTREAM] id field value ... */

static size_t skip_no_stream(struct kw_text_list argv, size_t at) {
    return at < argv.count && kw_text_is(argv.items[at], "nomkstream") ? at + 1 : at;
}

/* Returns the position of the ID, or 0 if the command has an invalid or unknown option. */
static size_t parse_add(struct kw_text_list argv, struct trim *trim) {
    if (!parse_trim(argv, skip_no_stream(argv, 2), trim)) return 0;
    size_t at = skip_no_stream(argv, trim->end);
    if (at + 2 >= argv.count || argv.items[at].len == 0) return 0;
    char first = argv.items[at].data[0];
    return first == '*' || (first >= '0' && first <= '9') ? at : 0;
}

bool kw_undo_stream_check_add(struct kw_undo_call *call) {
    struct trim trim;
    return parse_add(call->argv, &trim) > 0 && can_postpone(call, &trim);
}

static struct kw_text describe(struct kw_undo *undo, struct kw_text key) {
    return kw_undo_log_read(undo, LIST(TEXT("XINFO"), TEXT("STREAM"), key));
}

/*
 * Returns the last ID before the server generated `id`, whose entry is gone again. If that has started a new
 * millisecond, the result can miss an ID that only XSETID has set. That ID is in the past, so it affects no later "*".
 */
static struct kw_text derive_last_id(struct kw_undo *undo, struct kw_text key, struct kw_text id,
                                     struct kw_text max_deleted) {
    struct stream_id added;
    if (parse_id(id, &added) && added.sequence > 0)
        return format_id(undo, (struct stream_id){added.ms, added.sequence - 1});
    struct kw_text_list last_entry =
        kw_reply_elements(&undo->step->scratch, kw_reply_field(describe(undo, key), "last-entry"));
    struct kw_text top = last_entry.count > 0 ? kw_reply_string(last_entry.items[0]) : max_deleted;
    return precedes(top, max_deleted) ? max_deleted : top;
}

/* Takes the key, the ID of its last entry, and the stream's last ID before that, which is empty if it is unknown. */
static void remove_entry(struct kw_undo *undo, struct kw_text_list args) {
    struct kw_text key = args.items[0], id = args.items[1], last_id = args.items[2], state = describe(undo, key);
    struct kw_text added = kw_undo_log_number(undo, kw_reply_head(kw_reply_field(state, "entries-added")).integer - 1);
    struct kw_text max_deleted = kw_reply_string(kw_reply_field(state, "max-deleted-entry-id"));
    if (kw_text_is(max_deleted, "0-0")) max_deleted = TEXT("0-1"); /* XSETID ignores 0-0 */
    kw_undo_log_write(undo, LIST(TEXT("XDEL"), key, id));
    if (last_id.len == 0) last_id = derive_last_id(undo, key, id, max_deleted);
    /* The last ID must not be below the highest deleted one, so that is lowered first. */
    kw_undo_log_write(undo,
                      LIST(TEXT("XSETID"), key, id, TEXT("ENTRIESADDED"), added, TEXT("MAXDELETEDID"), max_deleted));
    kw_undo_log_write(undo, LIST(TEXT("XSETID"), key, last_id));
}

static struct kw_text_list without_trim(struct kw_undo_call *call, const struct trim *trim) {
    struct kw_text *args = kw_arena_copy_list(&call->undo->step->scratch, call->argv);
    memmove(args + trim->start, args + trim->end, (call->argv.count - trim->end) * sizeof(*args));
    return (struct kw_text_list){args, call->argv.count - (trim->end - trim->start)};
}

struct kw_text kw_undo_stream_run_add(struct kw_undo_call *call, unsigned flags) {
    struct kw_undo *undo = call->undo;
    struct kw_text key = call->key->name, last_id = TEXT("");
    struct trim trim;
    if (!kw_text_is(call->argv.items[parse_add(call->argv, &trim)], "*"))
        last_id = kw_reply_string(kw_reply_field(describe(undo, key), "last-generated-id"));

    long long length = call->info.length + 1;
    bool may_trim = trim.end > trim.start && length > trim.max_length;
    struct kw_text reply = kw_step_command_call(undo->step, may_trim ? without_trim(call, &trim) : call->argv, flags);
    struct kw_reply_token id = kw_reply_head(reply);
    if (id.type != '$') return reply;
    kw_undo_log_add_function(undo, remove_entry, LIST(key, id.text, last_id));

    long long excess = may_trim ? count_excess(call, &trim, length) : 0;
    if (excess == 0) return reply;
    struct kw_undo_removals *removals = removals_of(call);
    if (!trim.is_approximate)
        removals->trimmed += excess;
    else if (removals->expendable < removals->trimmed + excess)
        removals->expendable = removals->trimmed + excess;
    return reply;
}
