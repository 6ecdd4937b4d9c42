/*
 * Lets a loop over many keys take a few hops per shard, instead of one per key.
 *
 * When such a loop is suspended, the hop guesses its next keys, locks the local ones, and prefetches the reads that the
 * last iteration has made. A later hop on any shard uses such a reply, unless the script has written to the key since.
 * A prefetched read also determines the reply of some writes, which are then deferred until a hop reaches their shard.
 * A wrong guess costs only time.
 *
 * It also locks keys in vain, so a script's first hops guess only if a loop is evident: the script has made the same
 * call for consecutive elements of a list, and many elements remain.
 */
#include <ctype.h>
#include <string.h>

#include "module/txn/steps_internal.h"

enum {
    MAX_ITERATION_CALLS = 32,
    LOOP_HOPS = 12,     /* after this many, any guess is worth trying */
    MIN_REMAINING = 16, /* elements, for a guess before that */
    /* The earlier iterations that make a loop evident. Neighbors in KEYS often get the same call without a loop. */
    REPLY_EVIDENCE = 1,
    ARGUMENT_EVIDENCE = 3,
    LOOKAHEAD = 8, /* iterations for each call so far, because the loop may end early */
    MIN_LOOKAHEAD = 128,
    MAX_LOOKAHEAD = 10000,
    MAX_PREFETCHED_BYTES = 4000000, /* per hop */
    MAX_DIGITS = 14,
};

typedef struct {
    kw_text key;
    kw_buffer read;   /* the journal's ID of the read that determines the reply, or empty */
    uint32_t command; /* a hash of its name */
    bool writes;
} recent_call;

struct kw_loop {
    recent_call calls[2 * MAX_ITERATION_CALLS]; /* a ring, by position */
    size_t prefetched_bytes;
    bool needs_evidence;
};

/* Once a hop has a loop, so have all later ones, which may depend on what it has prefetched. */
struct kw_loop *kw_loop_new(kw_hop *h, size_t hops) {
    if (hops < (h->kinds.bytes[h->finished] == 's' ? 1 : LOOP_HOPS)) return NULL;
    struct kw_loop *loop = memset(kw_arena_alloc(&h->step->arena, sizeof *loop), 0, sizeof *loop);
    loop->needs_evidence = hops < LOOP_HOPS;
    return loop;
}

static recent_call *call_at(const kw_hop *h, size_t position) {
    return &h->journal.loop->calls[position % (size_t)(2 * MAX_ITERATION_CALLS)];
}

static size_t oldest_position(const kw_hop *h) {
    return h->journal.position > MAX_ITERATION_CALLS ? h->journal.position - MAX_ITERATION_CALLS : 1;
}

/* ---- Writes */

typedef struct {
    const char *name;
    size_t argc;
    const char *read;
    enum { IF_PRESENT, IF_ABSENT, ALWAYS_OK, SUM } reply;
    size_t member; /* the argument that the read needs too, or 0 */
    size_t
        number; /* an argument that must be a small integer, or 0. It is the amount of a sum, which is otherwise 1. */
} predictable_write;

static const predictable_write predictable_writes[] = {
    {"del", 2, "EXISTS", IF_PRESENT, 0, 0},
    {"unlink", 2, "EXISTS", IF_PRESENT, 0, 0},
    {"set", 3, "EXISTS", ALWAYS_OK, 0, 0},
    {"expire", 3, "EXISTS", IF_PRESENT, 0, 2},
    {"pexpire", 3, "EXISTS", IF_PRESENT, 0, 2},
    {"incr", 2, "GET", SUM, 0, 0},
    {"incrby", 3, "GET", SUM, 0, 2},
    {"lpush", 3, "LLEN", SUM, 0, 0},
    {"rpush", 3, "LLEN", SUM, 0, 0},
    {"sadd", 3, "SISMEMBER", IF_ABSENT, 2, 0},
    {"srem", 3, "SISMEMBER", IF_PRESENT, 2, 0},
    {"hset", 4, "HEXISTS", IF_ABSENT, 2, 0},
    {"hdel", 3, "HEXISTS", IF_PRESENT, 2, 0},
    {"hincrby", 4, "HGET", SUM, 2, 3},
    {"zadd", 4, "ZSCORE", IF_ABSENT, 3, 2},
    {"zrem", 3, "ZSCORE", IF_PRESENT, 2, 0},
};

static bool to_small_integer(kw_text text, long long *integer) {
    return text.length <= MAX_DIGITS && kw_text_to_integer(text, integer);
}

/* Returns the write's reply, or an empty text if it may fail. */
static kw_text predict(kw_arena *arena, const predictable_write *write, kw_list argv, kw_text read_reply) {
    kw_token old = kw_reply_head(read_reply);
    kw_buffer sum = {.arena = arena};
    long long amount = 1, value = 0;
    bool is_present = old.type != '_' && !(old.type == ':' && old.integer == 0);
    if (old.type == '-' || (write->number && !to_small_integer(argv.items[write->number], &amount))) return TEXT("");
    if (write->reply == ALWAYS_OK) return TEXT("+OK\r\n");
    if (write->reply != SUM) return is_present == (write->reply == IF_PRESENT) ? TEXT(":1\r\n") : TEXT(":0\r\n");
    if (old.type == '_' || to_small_integer(old.text, &value)) kw_buffer_header(&sum, ':', value + amount);
    return kw_buffer_contents(&sum);
}

/* ---- Calls */

/* A read's ID is the protocol version and the frame. */
static kw_text read_id(const kw_hop *h, kw_list read) {
    kw_buffer id = {.arena = &h->step->scratch};
    kw_buffer_append(&id, h->resp == 3 ? "3" : "2", 1);
    kw_buffer_strings(&id, read);
    return kw_buffer_contents(&id);
}

/* Returns the ID of the read that determines a call's reply, or an empty text, as for SRANDMEMBER. */
static kw_text read_for(kw_hop *h, const kw_call *call, const predictable_write **write) {
    kw_list argv = call->argv;
    if (argv.count < 2 || call->keys.count != 1 || h->journal.is_emulating ||
        !kw_text_equals(argv.items[1], call->keys.items[0]))
        return TEXT("");
    if (!call->writes)
        return strcasestr(kw_arena_copy(&h->step->scratch, call->name).bytes, "rand") ? TEXT("") : read_id(h, argv);
    for (size_t i = 0; i < sizeof predictable_writes / sizeof *predictable_writes; i++) {
        *write = &predictable_writes[i];
        if ((*write)->argc != argv.count || !kw_text_is(call->name, (*write)->name)) continue;
        const kw_text read[] = {{(*write)->read, strlen((*write)->read)}, argv.items[1], argv.items[(*write)->member]};
        return read_id(h, (kw_list){read, (*write)->member ? 3 : 2});
    }
    return TEXT("");
}

/* Returns the prefetched reply if it is still valid, or NULL. */
static const kw_entry *find_prefetched(const kw_hop *h, kw_text id, const kw_key *key) {
    const kw_entry *entry = id.length ? kw_table_get(&h->journal.past, id) : NULL;
    return entry && entry->tag > key->last_write && entry->tag > h->journal.last_flush ? entry : NULL;
}

static void remember_call(kw_hop *h, const kw_call *call, const kw_key *key, kw_text id) {
    recent_call *recent = call_at(h, h->journal.position);
    kw_buffer read = {&h->step->arena, recent->read.bytes, 0, recent->read.capacity};
    kw_buffer_text(&read, id);
    *recent = (recent_call){key ? key->name : TEXT(""), read, kw_text_hash(call->name), call->writes};
}

bool kw_loop_intercept(kw_hop *h, const kw_call *call, kw_text *reply) {
    kw_journal *journal = &h->journal;
    const predictable_write *write = NULL;
    if (journal->loop->needs_evidence && !journal->has_prefetched && h->keys.count >= KW_MAX_INDEXED_KEYS) {
        journal->loop = NULL; /* it would take memory for each key, and the script rarely leaves its shard */
        return false;
    }
    kw_key *key = call->keys.count ? kw_hop_key(h, call->keys.items[0]) : NULL;
    kw_text id = read_for(h, call, &write);
    const kw_entry *prefetched = !key || kw_journal_at(journal, journal->position) ? NULL : find_prefetched(h, id, key);
    remember_call(h, call, key, id);
    for (size_t i = 0; call->writes && i < call->keys.count; i++)
        kw_hop_key(h, call->keys.items[i])->last_write = journal->position;
    if (!prefetched) return false;
    kw_text known = write ? predict(&h->step->scratch, write, call->argv, prefetched->reply) : prefetched->reply;
    if (known.length == 0) return false;
    key->last_use = journal->position;
    if (write && !kw_hop_acquire(h, key)) {
        if (!journal->deferred) journal->deferred = key;
        *reply = known;
        return true;
    }
    if (write && kw_hop_prepare_write(h, call->keys)) {
        /* Earlier hops have continued with the predicted reply. */
        kw_text result = h->step->server->call(&h->step->scratch, call->argv, KW_CALL_CLIENT);
        if (kw_reply_is_error(result)) kw_journal_fail(h, result);
    }
    if (!h->is_suspended) *reply = kw_call_finish(h, known);
    return true;
}

/* ---- Guessing the next keys */

/* A key, as the text around one element of a list. */
typedef struct {
    kw_text before, after;
} key_pattern;

typedef struct {
    kw_list list; /* an element that is not a string has no bytes */
    size_t index; /* of the element in the key at which the script is suspended */
    int stride;   /* 0 if there is no such loop */
    key_pattern pattern;
} guess;

static size_t lookahead(const kw_hop *h) {
    size_t count = LOOKAHEAD * h->journal.position;
    return count < MIN_LOOKAHEAD ? MIN_LOOKAHEAD : count < MAX_LOOKAHEAD ? count : MAX_LOOKAHEAD;
}

static bool matches(kw_text key, key_pattern pattern, kw_text element) {
    size_t start = pattern.before.length;
    return key.length == start + element.length + pattern.after.length &&
           kw_text_equals((kw_text){key.bytes + start, element.length}, element) &&
           kw_text_equals((kw_text){key.bytes, start}, pattern.before) &&
           kw_text_equals(kw_text_from(key, start + element.length), pattern.after);
}

static key_pattern pattern_around(kw_text key, const char *start, size_t length) {
    size_t offset = (size_t)(start - key.bytes);
    return (key_pattern){{key.bytes, offset}, kw_text_from(key, offset + length)};
}

/* Updates `best` if the key contains this element, and a recent key has one of its neighbors in the same place. */
static void match_element(const kw_hop *h, kw_list list, size_t index, kw_text key, guess *best) {
    static const int strides[] = {-1, 2, 1}; /* the last one that fits wins */
    kw_text element = list.items[index];
    bool is_longer = element.length > (best->stride ? best->list.items[best->index].length : 0);
    const char *start = is_longer ? memmem(key.bytes, key.length, element.bytes, element.length) : NULL;
    for (size_t i = 0; start && i < sizeof strides / sizeof *strides; i++) {
        size_t previous = index - (size_t)strides[i];
        key_pattern pattern = pattern_around(key, start, element.length);
        if (previous >= list.count || !list.items[previous].bytes) continue;
        for (size_t at = oldest_position(h); at < h->journal.position; at++)
            if (matches(call_at(h, at)->key, pattern, list.items[previous]))
                *best = (guess){list, index, strides[i], pattern};
    }
}

static guess match_reply(const kw_hop *h, kw_text reply, kw_text key) {
    kw_list elements = kw_reply_elements(&h->step->scratch, reply);
    kw_text *strings = kw_arena_alloc(&h->step->scratch, elements.count * sizeof *strings);
    guess best = {0};
    for (size_t i = 0; i < elements.count; i++)
        strings[i] = elements.items[i].bytes[0] == '$' ? kw_reply_string(elements.items[i]) : (kw_text){0};
    for (size_t i = 0; i < elements.count; i++) {
        if (strings[i].bytes)
            match_element(h, (kw_list){strings, elements.count}, i, key, &best);
        else if (!best.stride)
            best = match_reply(h, elements.items[i], key); /* kw_text_read_reply() has limited the depth */
    }
    return best;
}

static guess match_counter(const kw_hop *h, kw_text key) {
    size_t end = key.length, start;
    long long number;
    guess found = {0};
    while (end > 0 && !isdigit((unsigned char)key.bytes[end - 1])) end--;
    for (start = end; start > 0 && isdigit((unsigned char)key.bytes[start - 1]);) start--;
    if (!to_small_integer((kw_text){key.bytes + start, end - start}, &number)) return found;
    kw_text *numbers = kw_arena_alloc(&h->step->scratch, (lookahead(h) + 2) * sizeof *numbers);
    for (size_t i = 0; i < lookahead(h) + 2 && (i < 2 || found.stride); i++) {
        numbers[i] = kw_arena_integer(&h->step->scratch, number - 1 + (long long)i);
        if (i == 1) match_element(h, (kw_list){numbers, 2}, 1, key, &found);
        found.list.count = i + 1;
    }
    return found;
}

/* Returns true if a recent call has the current one's command, for the key of this element. */
static bool has_visited(const kw_hop *h, const guess *loop, size_t index) {
    if (index >= loop->list.count || !loop->list.items[index].bytes) return false;
    for (size_t at = oldest_position(h); at < h->journal.position; at++) {
        const recent_call *call = call_at(h, at);
        if (call->command == call_at(h, h->journal.position)->command &&
            matches(call->key, loop->pattern, loop->list.items[index]))
            return true;
    }
    return false;
}

/* Returns the guess, or none if it still needs evidence and has less than this many earlier iterations. */
static guess require_evidence(const kw_hop *h, guess loop, size_t iterations) {
    if (!loop.stride || !h->journal.loop->needs_evidence) return loop;
    bool is_evident = loop.index + MIN_REMAINING * (size_t)loop.stride < loop.list.count;
    for (size_t i = 1; i <= iterations && is_evident; i++)
        is_evident = has_visited(h, &loop, loop.index - i * (size_t)loop.stride);
    return is_evident ? loop : (guess){0};
}

/* A loop walks an earlier reply, the script's keys or arguments, or a range of numbers. */
static guess find_loop(const kw_hop *h, kw_text key) {
    guess found = {0};
    for (size_t at = h->journal.position - 1; at > 0 && !found.stride; at--) {
        const kw_entry *entry = kw_journal_at(&h->journal, at);
        if (entry && entry->reply.bytes[0] == '*')
            found = require_evidence(h, match_reply(h, entry->reply, key), REPLY_EVIDENCE);
    }
    if (!found.stride) found = require_evidence(h, match_reply(h, h->frames.items[0], key), ARGUMENT_EVIDENCE);
    /* Nothing shows how far a counter goes. */
    return found.stride || h->journal.loop->needs_evidence ? found : match_counter(h, key);
}

/* Finds the loop's previous element in a key. Returns false if the key does not contain it. */
static bool split_key(kw_arena *arena, kw_text key, const guess *loop, key_pattern *pattern) {
    kw_text previous = loop->list.items[loop->index - (size_t)loop->stride];
    *pattern = loop->pattern;
    if (matches(key, *pattern, previous)) return true;
    kw_text part = kw_arena_join(arena, LIST(TEXT(":"), previous));
    const char *start = memmem(key.bytes, key.length, part.bytes, part.length);
    if (start) *pattern = pattern_around(key, start + 1, previous.length);
    return start && (pattern->after.length == 0 || !isalnum((unsigned char)pattern->after.bytes[0]));
}

/* A guess bypasses the check of the user's permissions, which is part of the script. The proxy has checked declared
 * keys. */
static bool may_prefetch(const kw_hop *h, kw_text name) {
    const kw_key *known = kw_table_get(&h->keys, name);
    kw_text prefix = h->step->prefetch_prefix;
    if (kw_key_is_internal(name)) return false;
    if (prefix.length == 0 || (known && known->is_declared)) return true;
    return name.length >= prefix.length && kw_text_equals((kw_text){name.bytes, prefix.length}, prefix);
}

/* Repeats one read of the last iteration for the local keys of the next ones. */
static void prefetch_read(kw_hop *h, kw_text id, key_pattern pattern, const guess *loop) {
    kw_arena *arena = &h->step->scratch;
    kw_list model = kw_reply_strings(arena, kw_text_from(id, 1));
    kw_text *argv = kw_arena_alloc(arena, model.count * sizeof *argv);
    kw_text previous = loop->list.items[loop->index - (size_t)loop->stride];
    size_t at = loop->index;
    bool is_first = true;
    for (size_t left = lookahead(h); left > 0 && (at += (size_t)loop->stride) < loop->list.count; left--) {
        kw_text element = loop->list.items[at],
                name = kw_arena_join(arena, LIST(pattern.before, element, pattern.after));
        if (h->journal.loop->prefetched_bytes > MAX_PREFETCHED_BYTES) return;
        if (!element.bytes || !may_prefetch(h, name)) continue;
        kw_key *key = kw_hop_key(h, name);
        if (h->is_watched && !key->is_watched) kw_journal_want(h, key);
        if (!kw_hop_acquire(h, key)) continue;
        for (size_t i = 0; i < model.count; i++)
            argv[i] = i == 1 ? name : i > 1 && kw_text_equals(model.items[i], previous) ? element : model.items[i];
        kw_list read = {argv, model.count};
        id = read_id(h, read);
        if (is_first && find_prefetched(h, id, key)) return; /* an earlier hop has been here */
        is_first = false;
        kw_text reply = h->step->server->call(arena, read, KW_CALL_CLIENT | (h->resp == 3 ? KW_CALL_RESP3 : 0));
        kw_journal_add(&h->journal, id, (uint32_t)h->journal.position, reply);
        h->journal.loop->prefetched_bytes += reply.length;
    }
}

void kw_loop_prefetch(kw_hop *h, kw_text key) {
    size_t position = h->journal.position;
    guess loop = call_at(h, position)->read.length ? find_loop(h, key) : (guess){0};
    key_pattern pattern;
    if (!loop.stride) return;
    /* Each iteration needs a hop anyway if it has an unpredictable call, or uses a key after writing to it. */
    for (size_t at = oldest_position(h); at < position; at++) {
        const recent_call *call = call_at(h, at);
        if (!split_key(&h->step->scratch, call->key, &loop, &pattern)) continue;
        if (call->read.length == 0) return;
        for (size_t later = at + 1; call->writes && later < position; later++)
            if (kw_text_equals(call_at(h, later)->key, call->key)) return;
    }
    for (size_t at = oldest_position(h); at < position; at++) {
        if (split_key(&h->step->scratch, call_at(h, at)->key, &loop, &pattern))
            prefetch_read(h, kw_buffer_contents(&call_at(h, at)->read), pattern, &loop);
    }
}
