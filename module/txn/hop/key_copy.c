/*
 * Lets a script finish on its home shard although some of its keys are elsewhere, so that a hot key is never locked.
 *
 * The step that locks a small key returns a copy: its name, its expiry time and its DUMP payload, which is empty for a
 * missing key. The first hop runs the script's calls on that copy. It defers the writes among them, which the key's own
 * shard repeats later. They have the same effect there, because the key can neither change nor expire in between.
 *
 * A stream of any size is copied as a stub, which has its last ID but no entries. That determines the reply to XADD.
 * The deferred XADD has the ID that the script has seen instead of "*", and trims the real stream.
 *
 * Any other call on such a key suspends the script as usual. Deferred writes are not journaled, so a later hop then
 * runs them itself.
 */
#include "module/txn/hop/key_copy.h"

#include <string.h>

#include "module/txn/hop/hop.h"
#include "module/txn/step/command.h"

/* The payload of a stub is this prefix and the last ID. That of DUMP starts with a type, which is a small number. */
#define STUB_PREFIX "stream:"

enum {
    MAX_COPY_BYTES = 8192,
    MIN_ABSOLUTE_TTL_MS = 100,
    MAX_CALLS = 256, /* each one restores the copy, so a long loop is faster on the key's own shard */
    /* The deferred writes travel as one argument, which must be below the lowest possible 'proto-max-bulk-len'. */
    MAX_DEFERRED_BYTES = 512 * 1024,
    ARGUMENT_BYTES = 16, /* of RESP around an argument, at most */
};

struct key_copy {
    struct kw_text name;
    struct kw_text payload; /* without data once the copy cannot be used anymore */
    long long expiry_ms;    /* negative if it has none */
};

static bool is_one_of(struct kw_text text, const char *const *names) {
    while (*names && !kw_text_is(text, *names)) names++;
    return *names != NULL;
}

/* ---- Making copies */

static struct kw_text read_key(struct kw_step *s, struct kw_text_list argv) {
    return s->server->call(&s->scratch, argv, KW_CALL_READ);
}

/* The server limits the size of these encodings, and none of them has fields that expire. */
static bool is_small(struct kw_step *s, struct kw_text key, struct kw_text encoding) {
    static const char *const compact[] = {"int", "embstr", "listpack", "intset", NULL};
    if (!kw_text_is(encoding, "raw")) return is_one_of(encoding, compact);
    struct kw_reply_token length = kw_reply_head(read_key(s, LIST(TEXT("STRLEN"), key)));
    return length.type == ':' && length.integer <= MAX_COPY_BYTES;
}

/* Returns the payload, in `scratch`. It has no data if the key is too large. */
static struct kw_text dump(struct kw_step *s, struct kw_text key, long long expiry_ms) {
    if (expiry_ms == KW_NO_KEY) return TEXT("");
    struct kw_text payload = kw_reply_string(read_key(s, LIST(TEXT("DUMP"), key)));
    return payload.len > 0 && payload.len <= MAX_COPY_BYTES ? payload : (struct kw_text){0};
}

static struct kw_text stub_payload(struct kw_step *s, struct kw_text last_id) {
    return last_id.len ? kw_arena_join(&s->scratch, LIST(TEXT(STUB_PREFIX), last_id)) : (struct kw_text){0};
}

/* Like dump(), for a key of any type and size. */
static struct kw_text make_payload(struct kw_step *s, struct kw_text key, long long expiry_ms) {
    if (expiry_ms == KW_NO_KEY) return TEXT("");
    struct kw_text encoding = kw_reply_string(read_key(s, LIST(TEXT("OBJECT"), TEXT("ENCODING"), key)));
    if (!kw_text_is(encoding, "stream"))
        return is_small(s, key, encoding) ? dump(s, key, expiry_ms) : (struct kw_text){0};
    struct kw_text description = read_key(s, LIST(TEXT("XINFO"), TEXT("STREAM"), key));
    return stub_payload(s, kw_reply_string(kw_reply_field(description, "last-generated-id")));
}

bool kw_key_copy_add_to_reply(struct kw_step *s, struct kw_text key) {
    long long expiry_ms = s->server->get_expiry(key);
    struct kw_text payload = make_payload(s, key, expiry_ms);
    if (!payload.data) return false;
    kw_builder_bulk(&s->reply, key);
    kw_builder_bulk(&s->reply, kw_arena_integer(&s->scratch, expiry_ms));
    kw_builder_bulk(&s->reply, payload);
    return true;
}

/* ---- Stream IDs */

static bool starts_with_digit(struct kw_text text) {
    return text.len > 0 && text.data[0] >= '0' && text.data[0] <= '9';
}

/*
 * Returns the position of the ID in an XADD, or 0. It knows only the options that every server has. A newer one, such
 * as IDMP, may depend on the entries, or be rejected by the stream's own shard after the commit point.
 */
static size_t find_stream_id(struct kw_text_list argv) {
    static const char *const limits[] = {"maxlen", "minid", "limit", NULL}, *const operators[] = {"~", "=", NULL};
    if (argv.count == 0 || !kw_text_is(argv.items[0], "xadd")) return 0;
    for (size_t at = 2; at + 2 < argv.count; at++) {
        struct kw_text word = argv.items[at];
        if (kw_text_is(word, "*") || starts_with_digit(word)) return at;
        if (kw_text_is(word, "nomkstream")) continue;
        at += is_one_of(argv.items[at + 1], operators) ? 2 : 1;
        if (!is_one_of(word, limits) || !starts_with_digit(argv.items[at])) return 0;
    }
    return 0;
}

/* Returns the arguments in `scratch`, with `id` instead of one that the server would generate. */
static struct kw_text_list with_stream_id(struct kw_step *s, struct kw_text_list argv, struct kw_text id) {
    size_t at = find_stream_id(argv);
    if (!at || !kw_text_contains(argv.items[at], "*")) return argv;
    struct kw_text *items = kw_arena_copy_list(&s->scratch, argv);
    items[at] = id;
    return (struct kw_text_list){items, argv.count};
}

/*
 * A script can store the ID of a deferred XADD on the home shard, and then be suspended. The hop that runs the XADD
 * must not generate another ID. So the journal has the reply, at a position that does not mark the call as done.
 */
static uint32_t promise_position(const struct kw_hop *h) {
    return (uint32_t)h->journal.position | KW_PROMISE_BIT;
}

static void promise_stream_id(struct kw_hop *h, struct kw_text reply) {
    kw_journal_add_at(&h->journal, promise_position(h), h->journal.fingerprint, reply);
}

struct kw_text_list kw_key_copy_keep_stream_id(struct kw_hop *h, struct kw_text_list argv) {
    const struct kw_journal_entry *promise = kw_journal_at(&h->journal, promise_position(h));
    if (!promise || promise->tag != h->journal.fingerprint) return argv;
    return with_stream_id(h->step, argv, kw_reply_string(promise->reply));
}

/* ---- Using copies */

/* After a migration, a copied key can be on this shard. A call on the key itself would not see the deferred writes. */
bool kw_key_copy_open_all(struct kw_hop *h) {
    struct kw_text_list fields = h->step->copies;
    for (size_t i = 0; i + 2 < fields.count; i += 3) {
        struct key_copy *copy = kw_arena_map_put(&h->copies, &h->step->arena, fields.items[i], sizeof(*copy));
        if (!kw_text_to_integer(fields.items[i + 1], &copy->expiry_ms)) return false;
        copy->payload = fields.items[i + 2];
    }
    for (size_t i = 0; i < h->step->keys.count; i++) {
        struct key_copy *copy = kw_arena_map_get(&h->copies, h->step->keys.items[i]);
        if (copy) copy->payload = (struct kw_text){0};
    }
    return fields.count % 3 == 0;
}

static bool ignores_value(struct kw_text name) {
    static const char *const writes[] = {"del",     "expire",    "expireat", "persist",
                                         "pexpire", "pexpireat", "unlink",   NULL};
    static const char *const reads[] = {"exists", "expiretime", "pexpiretime", "pttl", "ttl", "type", NULL};
    return is_one_of(name, writes) || is_one_of(name, reads);
}

/* The effect of these commands depends only on their arguments and on their one key. */
static bool is_repeatable(struct kw_text name) {
    static const char *const strings[] = {"append", "getdel", "getset", "psetex", "set", "setex", "setnx", NULL};
    static const char *const counters[] = {"decr", "decrby", "incr", "incrby", "incrbyfloat", NULL};
    static const char *const hashes[] = {"hdel", "hincrby", "hincrbyfloat", "hmset", "hset", "hsetnx", NULL};
    static const char *const lists[] = {"lpop", "lpush", "lrem", "lset", "ltrim", "rpop", "rpush", NULL};
    static const char *const sets[] = {"sadd", "srem", "zadd", "zincrby", "zpopmax", "zpopmin", "zrem", NULL};
    static const char *const ranges[] = {"zremrangebylex", "zremrangebyrank", "zremrangebyscore", NULL};
    return is_one_of(name, counters) || is_one_of(name, hashes) || is_one_of(name, strings) || ignores_value(name) ||
           is_one_of(name, lists) || is_one_of(name, sets) || is_one_of(name, ranges);
}

static bool is_stub(const struct key_copy *copy) {
    struct kw_text payload = copy->payload;
    return kw_text_skip(&payload, STUB_PREFIX);
}

static bool can_run_on(const struct key_copy *copy, const struct kw_journal_call *call) {
    if (!copy->payload.data) return false;
    if (find_stream_id(call->argv)) return true;
    if (is_stub(copy)) return ignores_value(call->name);
    return !call->writes || is_repeatable(call->name);
}

/* That time may have passed when the write is repeated. The key is then deleted, so no later write is predictable. */
static bool sets_absolute_expiry(struct kw_text_list argv) {
    static const char *const commands[] = {"expireat", "pexpireat", NULL}, *const options[] = {"exat", "pxat", NULL};
    for (size_t i = 3; i < argv.count && kw_text_is(argv.items[0], "set"); i++)
        if (is_one_of(argv.items[i], options)) return true;
    return is_one_of(argv.items[0], commands);
}

static bool write_locally(struct kw_step *s, struct kw_text_list argv) {
    return !kw_reply_is_error(s->server->call(&s->scratch, argv, KW_CALL_LOCAL));
}

/* Only a group can create a stream whose last ID is 0-0. */
static bool create_stub(struct kw_step *s, const struct key_copy *copy, struct kw_text name) {
    struct kw_text last_id = kw_text_from(copy->payload, strlen(STUB_PREFIX));
    if (kw_text_is(last_id, "0-0"))
        return write_locally(s, LIST(TEXT("XGROUP"), TEXT("CREATE"), name, TEXT(""), last_id, TEXT("MKSTREAM")));
    return write_locally(s, LIST(TEXT("XADD"), name, last_id, TEXT(""), TEXT("")));
}

/* Returns 0 if the copy has no TTL. Time stands still for the keys of a script, so it is otherwise positive. */
static long long remaining_ms(const struct key_copy *copy, long long now_ms) {
    if (copy->expiry_ms < 0) return 0;
    return copy->expiry_ms > now_ms ? copy->expiry_ms - now_ms : 1;
}

/* Creates the temporary key `name`. A copy that is about to expire gets a relative TTL. */
static bool restore(struct kw_step *s, const struct key_copy *copy, struct kw_text name) {
    if (copy->payload.len == 0) return true;
    long long ttl_ms = remaining_ms(copy, s->server->now_ms());
    bool is_absolute = ttl_ms > MIN_ABSOLUTE_TTL_MS;
    struct kw_text ttl = kw_arena_integer(&s->scratch, is_absolute ? copy->expiry_ms : ttl_ms);
    if (is_stub(copy)) {
        if (!create_stub(s, copy, name)) return false;
        if (ttl_ms && !write_locally(s, LIST(is_absolute ? TEXT("PEXPIREAT") : TEXT("PEXPIRE"), name, ttl))) {
            (void)write_locally(s, LIST(TEXT("UNLINK"), name));
            return false;
        }
    } else {
        struct kw_text_list argv = LIST(TEXT("RESTORE"), name, ttl, copy->payload, TEXT("REPLACE"), TEXT("ABSTTL"));
        if (!is_absolute) argv.count--;
        if (!write_locally(s, argv)) return false;
    }
    /* The clock of Redis 7.0 runs on within a command, which then deletes a key instead of giving it a short TTL. */
    return ttl_ms == 0 || s->server->get_expiry(name) != KW_NO_KEY;
}

/*
 * `restored_ms` is the temporary key's expiry time before the call. After a relative TTL, that is early by the age of
 * the hop. If each write adopted it, a limiter's window would shrink with every call of a batch.
 */
static void update_expiry(struct kw_step *s, struct key_copy *copy, struct kw_text temporary, long long restored_ms) {
    long long expiry_ms = s->server->get_expiry(temporary);
    if (expiry_ms != restored_ms) copy->expiry_ms = expiry_ms;
}

static void defer(struct kw_hop *h, struct key_copy *copy, struct kw_text_list argv, struct kw_text temporary,
                  struct kw_text reply) {
    struct kw_step *s = h->step;
    struct kw_text stream_id =
        find_stream_id(argv) ? kw_reply_string(reply) : TEXT(""); /* NOMKSTREAM can return a null */
    kw_builder_strings(&h->deferred, stream_id.len ? with_stream_id(s, argv, stream_id) : argv);
    if (stream_id.len) {
        promise_stream_id(h, reply);
        copy->payload = stub_payload(s, stream_id);
    } else if (sets_absolute_expiry(argv)) {
        copy->payload = (struct kw_text){0};
    } else if (!is_stub(copy) || copy->expiry_ms == KW_NO_KEY) {
        copy->payload = dump(s, temporary, copy->expiry_ms);
    }
    if (copy->payload.data) copy->payload = kw_arena_copy(&s->arena, copy->payload);
}

/* Returns the copy on which the call can run, or NULL. Its only key must be its first argument. */
static struct key_copy *find_copy(struct kw_hop *h, const struct kw_journal_call *call) {
    if (h->journal.is_emulating) return NULL;
    if (call->keys.count != 1 || call->argv.count < 2) return NULL;
    if (call->argv.items[1].data != call->keys.items[0].data) return NULL;
    struct key_copy *copy = kw_arena_map_get(&h->copies, call->keys.items[0]);
    return copy && can_run_on(copy, call) ? copy : NULL;
}

static struct kw_text run_on(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text temporary) {
    struct kw_step *s = h->step;
    struct kw_text *argv = kw_arena_copy_list(&s->scratch, call->argv);
    argv[1] = temporary;
    unsigned flags = KW_CALL_CLIENT | KW_CALL_LOCAL | kw_step_command_resp_flag(h->resp);
    if (!call->writes) flags |= KW_CALL_READ;
    return s->server->call(&s->scratch, (struct kw_text_list){argv, call->argv.count}, flags);
}

static bool is_too_large_to_defer(const struct kw_hop *h, const struct kw_journal_call *call) {
    size_t bytes = h->deferred.len;
    for (size_t i = 0; i < call->argv.count; i++) bytes += call->argv.items[i].len + ARGUMENT_BYTES;
    return call->writes && bytes > MAX_DEFERRED_BYTES;
}

/* The temporary key exists only during one call, so a script that is killed leaves nothing behind. */
bool kw_key_copy_intercept(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply) {
    struct kw_step *s = h->step;
    struct key_copy *copy = find_copy(h, call);
    if (!copy) return false;
    if (is_too_large_to_defer(h, call)) h->copy_calls = MAX_CALLS; /* no later call may use a copy either */
    if (++h->copy_calls > MAX_CALLS) return false;
    struct kw_text temporary = kw_key_internal_name(&s->scratch, h->entry_slot, "tmp:1", TEXT(""));
    if (!restore(s, copy, temporary)) return false;
    long long restored_ms = copy->expiry_ms < 0 ? copy->expiry_ms : s->server->get_expiry(temporary);

    *reply = run_on(h, call, temporary);
    bool fails = kw_reply_is_error(*reply);
    /* The script must not see the temporary name in an error, so such a call runs again on the real key. */
    bool names_copy = fails && memmem(reply->data, reply->len, temporary.data, temporary.len);
    if (call->writes && !fails) {
        update_expiry(s, copy, temporary, restored_ms);
        defer(h, copy, call->argv, temporary, *reply);
    } else if (!names_copy) {
        (void)kw_journal_record(h, *reply);
    }
    (void)write_locally(s, LIST(TEXT("UNLINK"), temporary));
    return !names_copy;
}
