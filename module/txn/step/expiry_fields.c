/*
 * Keeps the hash fields that a transaction has seen from expiring between its hops. expiry.h states the rule.
 *
 * Only a command can change a field's TTL, and other clients would notice that as a write. So the field stays as it is,
 * and a hop saves its value and its expiry time in the slot's record. The next hop that uses the key puts the field
 * back if it has expired by then.
 *
 * The cost must not depend on the size of the hash. A hop therefore saves the fields that its calls or their replies
 * have named. It also saves a bounded sample of those that expire soon, because EXISTS and HLEN name none. That sample
 * covers all of a small hash.
 */
#include "module/lib/reply.h"
#include "module/txn/step/expiry.h"
#include "module/txn/step/notification.h"

enum { SAMPLED_FIELDS = 128, SOON_MS = 60 * 1000, MAX_CALL_BYTES = 1 << 20 };

struct seen_hash {
    struct kw_text name;
    struct kw_arena_map fields; /* of seen_field */
    struct kw_builder names;    /* a list of theirs */
    struct kw_builder overdue;  /* a list of those that this step has put back, with `temporary_ms` */
    long long temporary_ms;
};

struct seen_field {
    struct kw_text name;
    long long overdue_ms; /* its real expiry time if it is overdue, and otherwise 0 */
};

/* ---- The server's commands */

static struct kw_text read_hash(struct kw_expiry *expiry, struct kw_text_list argv) {
    return expiry->server->call(expiry->scratch, argv, KW_CALL_READ);
}

static void write_hash(struct kw_expiry *expiry, struct kw_text_list argv) {
    if (kw_reply_is_error(expiry->server->call(expiry->scratch, argv, 0))) expiry->has_failed = true;
}

/* TYPE alone would count a missing key as a miss. */
static bool is_hash(struct kw_expiry *expiry, struct kw_text key) {
    if (expiry->server->get_expiry(key) == KW_NO_KEY) return false;
    return kw_text_is(kw_reply_head(read_hash(expiry, KW_LIST(KW_TEXT("TYPE"), key))).text, "hash");
}

/* Returns one reply for each field, which follow `command` as arguments. On failure, the list is empty. */
static struct kw_text_list read_fields(struct kw_expiry *expiry, struct kw_text_list command,
                                       struct kw_text_list fields) {
    struct kw_builder argv = {.arena = expiry->scratch};
    kw_builder_append(&argv, command.items, command.count * sizeof(*command.items));
    kw_builder_append(&argv, fields.items, fields.count * sizeof(*fields.items));
    struct kw_text_list replies = kw_reply_elements(expiry->scratch, read_hash(expiry, kw_builder_list(&argv)));
    if (replies.count == fields.count) return replies;
    expiry->has_failed = true;
    return (struct kw_text_list){0};
}

/*
 * In a field's last millisecond, Redis still returns its value, but reports no expiry time for it. This read also makes
 * Redis delete the fields that have really expired, and send their notification.
 */
static void find_last_milliseconds(struct kw_expiry *expiry, struct kw_text key, struct kw_text_list fields,
                                   long long *times) {
    struct kw_builder missing = {.arena = expiry->scratch};
    for (size_t i = 0; i < fields.count; i++)
        if (times[i] == KW_NO_KEY) kw_builder_push(&missing, fields.items[i]);
    if (missing.len == 0) return;
    struct kw_text_list values = read_fields(expiry, KW_LIST(KW_TEXT("HMGET"), key), kw_builder_list(&missing));
    for (size_t i = 0, next = 0; next < values.count; i++) {
        if (times[i] != KW_NO_KEY) continue;
        if (kw_reply_head(values.items[next++]).type == '$') times[i] = expiry->server->now_ms();
    }
}

/* Returns each field's expiry time, KW_NO_EXPIRY or KW_NO_KEY, in `scratch`. */
static const long long *read_expiry_times(struct kw_expiry *expiry, struct kw_text key, struct kw_text_list fields) {
    long long *times = kw_arena_alloc(expiry->scratch, fields.count * sizeof(*times));
    for (size_t i = 0; i < fields.count; i++) times[i] = KW_NO_KEY;
    if (fields.count == 0 || !is_hash(expiry, key)) return times;
    struct kw_text count = kw_arena_integer(expiry->scratch, (long long)fields.count);
    struct kw_text_list replies =
        read_fields(expiry, KW_LIST(KW_TEXT("HPEXPIRETIME"), key, KW_TEXT("FIELDS"), count), fields);
    for (size_t i = 0; i < replies.count; i++) times[i] = kw_reply_head(replies.items[i]).integer;
    find_last_milliseconds(expiry, key, fields, times);
    return times;
}

/* ---- Finding the fields */

static struct seen_hash *add_hash(struct kw_expiry *expiry, struct kw_text key) {
    struct seen_hash *hash = kw_arena_map_put(&expiry->hashes, expiry->arena, key, sizeof(*hash));
    hash->names.arena = hash->overdue.arena = expiry->arena;
    return hash;
}

static struct seen_field *add_field(struct kw_expiry *expiry, struct seen_hash *hash, struct kw_text name) {
    size_t count = hash->fields.count;
    struct seen_field *field = kw_arena_map_put(&hash->fields, expiry->arena, name, sizeof(*field));
    if (hash->fields.count > count) kw_builder_push(&hash->names, field->name);
    return field;
}

static void add_expiring(struct kw_expiry *expiry, struct kw_text key, struct kw_text_list names, long long before_ms) {
    const long long *times = read_expiry_times(expiry, key, names);
    for (size_t i = 0; i < names.count; i++)
        if (times[i] >= 0 && times[i] < before_ms) (void)add_field(expiry, add_hash(expiry, key), names.items[i]);
}

/* `args` starts with the key. Any other string may be a field, so no command needs a rule of its own. */
static void add_named(struct kw_expiry *expiry, struct kw_text_list args, struct kw_text reply) {
    struct kw_builder names = {.arena = expiry->scratch};
    for (size_t i = 1; i < args.count; i++) kw_builder_push(&names, args.items[i]);
    for (struct kw_reply_token token; kw_reply_read_token(&reply, &token);)
        if (token.type == '$') kw_builder_push(&names, token.text);
    add_expiring(expiry, args.items[0], kw_builder_list(&names), INT64_MAX);
}

/* Returns all that the transaction may have seen of the key, or NULL if that has no TTL. */
static struct seen_hash *add_sample(struct kw_expiry *expiry, struct kw_text key) {
    if (!is_hash(expiry, key)) return NULL;
    struct kw_text count = kw_arena_integer(expiry->scratch, SAMPLED_FIELDS);
    struct kw_text sample = read_hash(expiry, KW_LIST(KW_TEXT("HRANDFIELD"), key, count));
    add_expiring(expiry, key, kw_reply_strings(expiry->scratch, sample), expiry->server->now_ms() + SOON_MS);
    return kw_arena_map_get(&expiry->hashes, key);
}

/* Most hops finish their script, so they never look up the fields. */
void kw_expiry_fields_note_call(struct kw_expiry *expiry, struct kw_text_list argv, struct kw_text reply) {
    if (argv.count < 2) return;
    struct kw_text_list args = {argv.items + 1, argv.count - 1};
    size_t bytes = expiry->hash_calls.len + reply.len;
    for (size_t i = 0; i < args.count; i++) bytes += args.items[i].len;
    if (bytes <= MAX_CALL_BYTES) {
        kw_builder_strings(&expiry->hash_calls, args);
        kw_builder_bulk(&expiry->hash_calls, reply);
    } else if (kw_expiry_fields_collect(expiry)) {
        add_named(expiry, args, reply);
    }
}

bool kw_expiry_fields_collect(struct kw_expiry *expiry) {
    struct kw_text calls = kw_builder_contents(&expiry->hash_calls), reply;
    expiry->hash_calls.len = 0;
    if (!expiry->server->may_have_field_ttls()) return false;
    while (calls.len > 0) {
        struct kw_text_list args = kw_reply_read_strings(expiry->scratch, &calls);
        if (kw_reply_read_bulk(&calls, &reply)) add_named(expiry, args, reply);
    }
    return true;
}

bool kw_expiry_fields_expire_soon(struct kw_expiry *expiry, struct kw_text key) {
    const struct seen_hash *hash = add_sample(expiry, key);
    if (!hash) return false;
    const long long *times = read_expiry_times(expiry, key, kw_builder_list(&hash->names));
    long long soon_ms = expiry->server->now_ms() + SOON_MS;
    for (size_t i = 0; i < hash->fields.count; i++)
        if (times[i] >= 0 && times[i] < soon_ms) return true;
    return false;
}

/* ---- Saving and restoring them. The record has three arrays for a key: names, values and expiry times. */

static struct kw_text record_name(struct kw_expiry *expiry, struct kw_text key) {
    return kw_key_internal_name(expiry->scratch, kw_key_slot(key), "txn:", *expiry->id);
}

static struct kw_text record_field(struct kw_expiry *expiry, struct kw_text key) {
    return kw_arena_join(expiry->scratch, KW_LIST(KW_TEXT("fields:"), key));
}

/* A text without data deletes what was saved. */
static void set_saved(struct kw_expiry *expiry, struct kw_text key, struct kw_text saved) {
    if (!expiry->server->set_fields(record_name(expiry, key), KW_LIST(record_field(expiry, key), saved)))
        expiry->has_failed = true;
}

struct kw_text kw_expiry_fields_export(struct kw_expiry *expiry, struct kw_text key) {
    const struct seen_hash *hash = add_sample(expiry, key);
    if (!hash) return KW_TEXT("");
    struct kw_builder names = {.arena = expiry->scratch}, values = names, real_times = names, saved = names;
    struct kw_text_list seen = kw_builder_list(&hash->names);
    const long long *times = read_expiry_times(expiry, key, seen);
    for (size_t i = 0; i < seen.count; i++) {
        if (times[i] < 0) continue;
        const struct seen_field *field = kw_arena_map_get(&hash->fields, seen.items[i]);
        bool is_overdue = field->overdue_ms && times[i] == hash->temporary_ms;
        kw_builder_push(&names, field->name);
        kw_builder_push(&values, kw_reply_string(read_hash(expiry, KW_LIST(KW_TEXT("HGET"), key, field->name))));
        kw_builder_push(&real_times, kw_arena_integer(expiry->scratch, is_overdue ? field->overdue_ms : times[i]));
    }
    if (names.len == 0) return KW_TEXT("");
    kw_builder_strings(&saved, kw_builder_list(&names));
    kw_builder_strings(&saved, kw_builder_list(&values));
    kw_builder_strings(&saved, kw_builder_list(&real_times));
    return kw_builder_contents(&saved);
}

void kw_expiry_fields_save(struct kw_expiry *expiry, struct kw_text key) {
    struct kw_text saved = kw_expiry_fields_export(expiry, key);
    if (saved.len > 0) set_saved(expiry, key, saved);
}

static void put_back(struct kw_expiry *expiry, struct seen_hash *hash, struct seen_field *field, struct kw_text value,
                     long long at_ms) {
    if (at_ms < hash->temporary_ms) {
        field->overdue_ms = at_ms;
        kw_builder_push(&hash->overdue, field->name);
        at_ms = hash->temporary_ms;
    }
    struct kw_text time = kw_arena_integer(expiry->scratch, at_ms);
    write_hash(expiry, KW_LIST(KW_TEXT("HSET"), hash->name, field->name, value));
    write_hash(expiry, KW_LIST(KW_TEXT("HPEXPIREAT"), hash->name, time, KW_TEXT("FIELDS"), KW_TEXT("1"), field->name));
}

void kw_expiry_fields_import(struct kw_expiry *expiry, struct kw_text key, struct kw_text saved) {
    const struct kw_step_server *server = expiry->server;
    if (saved.len == 0) return;
    struct kw_text_list names = kw_reply_read_strings(expiry->scratch, &saved);
    struct kw_text_list values = kw_reply_read_strings(expiry->scratch, &saved);
    struct kw_text_list real_times = kw_reply_read_strings(expiry->scratch, &saved);
    if (values.count != names.count || real_times.count != names.count) {
        expiry->has_failed = true;
        return;
    }
    struct seen_hash *hash = add_hash(expiry, key);
    hash->temporary_ms = server->now_ms() + 1;
    const long long *times = read_expiry_times(expiry, key, names);
    bool is_muted = false;
    for (size_t i = 0; i < names.count; i++) {
        struct seen_field *field = add_field(expiry, hash, names.items[i]);
        long long at_ms;
        if (times[i] != KW_NO_KEY || !kw_text_to_integer(real_times.items[i], &at_ms)) continue;
        if (!is_muted) is_muted = kw_txn_notification_mark(server, expiry->scratch, KW_TEXT("mute"));
        put_back(expiry, hash, field, values.items[i], at_ms);
    }
    if (is_muted) (void)kw_txn_notification_mark(server, expiry->scratch, KW_TEXT("end"));
}

void kw_expiry_fields_restore(struct kw_expiry *expiry, struct kw_text key) {
    const struct kw_step_server *server = expiry->server;
    struct kw_text saved = server->get_field(expiry->scratch, record_name(expiry, key), record_field(expiry, key));
    if (!saved.data) return;
    kw_expiry_fields_import(expiry, key, saved);
    set_saved(expiry, key, (struct kw_text){0});
}

/* Clients have already been told that these fields have expired. */
static void delete_overdue(struct kw_expiry *expiry, const struct seen_hash *hash) {
    struct kw_text_list names = kw_builder_list(&hash->overdue);
    const long long *times = read_expiry_times(expiry, hash->name, names);
    bool is_muted = kw_txn_notification_mark(expiry->server, expiry->scratch, KW_TEXT("mute"));
    for (size_t i = 0; i < names.count; i++)
        if (times[i] == hash->temporary_ms) write_hash(expiry, KW_LIST(KW_TEXT("HDEL"), hash->name, names.items[i]));
    if (is_muted) (void)kw_txn_notification_mark(expiry->server, expiry->scratch, KW_TEXT("end"));
}

void kw_expiry_fields_settle(struct kw_expiry *expiry) {
    for (size_t i = 0; i < expiry->hashes.capacity; i++) {
        const struct seen_hash *hash = (void *)expiry->hashes.cells[i];
        if (hash && hash->overdue.len > 0) delete_overdue(expiry, hash);
    }
}
