/*
 * Lets a loop over many keys or members take a few hops per shard, instead of several per iteration.
 *
 * When such a loop is suspended, the hop guesses the list that it walks. It then repeats the last iteration's reads for
 * the next elements, as far as the keys are local, and locks those keys. Later hops on any shard use these replies (see
 * prediction.c). A wrong guess costs only time.
 *
 * It also locks keys in vain, so a script's first hops guess only if a loop is evident: the script has made the same
 * call for consecutive elements of a list, and many elements remain.
 *
 * After a sort, a filter or pairs(), any element can be next, so the hops prefetch the whole list. That is wasted on a
 * script that only wants the top 20. The coordinator learns of that, and delays the prefetch in the script's next
 * calls.
 */
#include "module/txn/hop/loop_prefetch.h"

#include <ctype.h>
#include <string.h>
#include <sys/param.h>

#include "module/txn/hop/prediction.h"

enum {
    MAX_ITERATION_CALLS = 128,
    LOOP_HOPS = 12,            /* after this many, any guess is worth trying */
    MIN_REMAINING = 16,        /* elements, for a guess before that */
    MIN_REMAINING_MEMBERS = 2, /* likewise, if the script already has their key */
    QUIET_CALLS = 32,          /* without a write to a key, before its members are prefetched again */
    /* The earlier iterations that make a loop evident. Neighbors in KEYS often get the same call without a loop. */
    REPLY_EVIDENCE = 1,
    ARGUMENT_EVIDENCE = 3,
    LOOKAHEAD = 8, /* iterations for each call so far, because the loop may end early */
    MIN_LOOKAHEAD = 128,
    MAX_LOOKAHEAD = 10000,
    MAX_PREFETCHED_BYTES = 4000000, /* per hop */
    MAX_PROBE_BYTES = 16384,        /* a larger one is not repeated, because each recent call keeps a copy */
    MAX_DIGITS = 14,
};

/* For a loop in another order than its list. A jump goes to an element that is not a neighbor of the previous one. */
enum {
    MIN_JUMPS = 16, /* each hop replays the list, so by then the hops have cost about as much as prefetching it */
    LONG_ITERATION_HOPS = 64,   /* after this many, fewer jumps do, because the recent calls may not hold that many */
    WORTHWHILE_ITERATIONS = 32, /* after the prefetch */
};

struct recent_call {
    struct kw_text key;
    struct kw_prediction_probe probe;
    struct kw_builder storage; /* for the texts of the probe */
    uint32_t command;          /* a hash of its name */
    bool writes;
};

struct kw_loop_prefetch {
    struct recent_call calls[MAX_ITERATION_CALLS + 1]; /* a ring, by position */
    size_t prefetched_bytes;
    bool needs_evidence;
    size_t hops;
    const struct kw_journal_entry *list_note; /* KW_NOTE_PREFETCHED_LIST, or NULL */
    long long list_uses;                      /* the calls since that note whose reads were prefetched */
};

/* Once a hop has a loop, so have all later ones, which may depend on what it has prefetched. */
struct kw_loop_prefetch *kw_loop_prefetch_new(struct kw_hop *h, size_t hops) {
    if (hops < (kw_hop_is_at_script(h) ? 1 : LOOP_HOPS)) return NULL;
    struct kw_loop_prefetch *loop = memset(kw_arena_alloc(&h->step->arena, sizeof(*loop)), 0, sizeof(*loop));
    loop->needs_evidence = hops < LOOP_HOPS;
    loop->hops = hops;
    loop->list_note = kw_journal_at(&h->journal, KW_NOTE_PREFETCHED_LIST);
    return loop;
}

static struct recent_call *call_at(const struct kw_hop *h, size_t position) {
    return &h->journal.loop->calls[position % (MAX_ITERATION_CALLS + 1)];
}

static size_t oldest_position(const struct kw_hop *h) {
    return h->journal.position > MAX_ITERATION_CALLS ? h->journal.position - MAX_ITERATION_CALLS : 1;
}

/* ---- Calls */

static void remember_call(struct kw_hop *h, const struct kw_journal_call *call, struct kw_prediction_probe probe) {
    struct recent_call *recent = call_at(h, h->journal.position);
    struct kw_text key = call->keys.count ? kw_hop_key_get(h, call->keys.items[0])->name : TEXT("");
    struct kw_builder storage = {&h->step->arena, recent->storage.data, 0, recent->storage.capacity};
    if (probe.id.len > MAX_PROBE_BYTES) probe = (struct kw_prediction_probe){.id = TEXT("")};
    kw_builder_text(&storage, probe.id);
    if (probe.member.data) {
        kw_builder_text(&storage, probe.member);
        probe.member.data = storage.data + probe.id.len;
    }
    probe.id.data = kw_builder_contents(&storage).data;
    *recent = (struct recent_call){key, probe, storage, kw_text_hash(call->name), call->writes};
}

bool kw_loop_prefetch_intercept(struct kw_hop *h, const struct kw_journal_call *call, struct kw_text *reply) {
    struct kw_journal *journal = &h->journal;
    if (journal->loop->needs_evidence && !journal->has_prefetched && h->keys.count >= KW_MAX_INDEXED_KEYS) {
        journal->loop = NULL; /* it would take memory for each key, and the script rarely leaves its shard */
        return false;
    }
    struct kw_prediction_probe probe = kw_prediction_probe_for(h, call);
    remember_call(h, call, probe);
    const struct kw_journal_entry *note = journal->loop->list_note;
    if (note && journal->position > note->tag && kw_arena_map_get(&journal->past, probe.id)) journal->loop->list_uses++;
    return kw_prediction_intercept(h, call, &probe, reply);
}

/* ---- Guessing the list */

/* The argument of a call that contains the loop's element. */
enum element_place { IN_KEY, IN_MEMBER };

/* A key or a member, as the text around one element of a list. */
struct name_pattern {
    struct kw_text before, after;
};

struct guess {
    struct kw_text_list list; /* an element that is not a string has no data */
    size_t index;             /* of the element in the call at which the script is suspended */
    int stride;               /* 0 if there is no such loop */
    struct name_pattern pattern;
    size_t previous;        /* the index in the last iteration */
    bool is_unordered;      /* any element can be next whose distance from `index` is a multiple of `stride` */
    size_t iteration_calls; /* the average, if it is unordered */
};

static size_t lookahead(const struct kw_hop *h) {
    size_t count = LOOKAHEAD * h->journal.position;
    if (count < MIN_LOOKAHEAD) return MIN_LOOKAHEAD;
    return count < MAX_LOOKAHEAD ? count : MAX_LOOKAHEAD;
}

/* Returns no bytes if the call has no such argument. */
static struct kw_text name_at(const struct kw_hop *h, size_t position, enum element_place place) {
    return place == IN_KEY ? call_at(h, position)->key : call_at(h, position)->probe.member;
}

static bool matches(struct kw_text name, struct name_pattern pattern, struct kw_text element) {
    size_t start = pattern.before.len;
    return name.data && name.len == start + element.len + pattern.after.len &&
           kw_text_equals((struct kw_text){name.data + start, element.len}, element) &&
           kw_text_equals((struct kw_text){name.data, start}, pattern.before) &&
           kw_text_equals(kw_text_from(name, start + element.len), pattern.after);
}

static struct name_pattern pattern_around(struct kw_text name, const char *start, size_t length) {
    size_t offset = (size_t)(start - name.data);
    return (struct name_pattern){{name.data, offset}, kw_text_from(name, offset + length)};
}

/* Updates `best` if the current call contains this element, and a recent one has its neighbor in the same place. */
static void match_element(const struct kw_hop *h, struct kw_text_list list, size_t index, enum element_place place,
                          struct guess *best) {
    static const int strides[] = {-1, 2, 1}; /* the last one that fits wins */
    struct kw_text element = list.items[index], name = name_at(h, h->journal.position, place);
    size_t best_length = best->stride ? best->list.items[best->index].len : 0;
    if (element.len <= best_length) return;
    const char *start = memmem(name.data, name.len, element.data, element.len);
    if (!start) return;

    struct name_pattern pattern = pattern_around(name, start, element.len);
    for (size_t i = 0; i < KW_ARRAY_LEN(strides); i++) {
        size_t previous = index - (size_t)strides[i];
        if (previous >= list.count || !list.items[previous].data) continue;
        for (size_t at = oldest_position(h); at < h->journal.position; at++)
            if (matches(name_at(h, at, place), pattern, list.items[previous]))
                *best = (struct guess){list, index, strides[i], pattern, .previous = previous};
    }
}

/* An element that a recent call has used in the same way as the current call uses its own. */
struct visit {
    struct kw_text element;
    size_t position; /* of the last such call */
    size_t index;    /* in the list */
    bool is_listed;
};

/* Guesses that the longest element in the current call is the loop's. */
static struct guess match_longest(const struct kw_hop *h, struct kw_text_list list, enum element_place place) {
    struct kw_text name = name_at(h, h->journal.position, place);
    struct guess best = {0};
    for (size_t i = 0, best_length = 0; i < list.count; i++) {
        struct kw_text element = list.items[i];
        if (element.len <= best_length) continue;
        const char *start = memmem(name.data, name.len, element.data, element.len);
        if (!start) continue;
        best = (struct guess){list, i, .stride = 1, .pattern = pattern_around(name, start, element.len)};
        best_length = element.len;
    }
    return best;
}

/* Lists the visits to the list's other elements, starting with the latest. Returns their number. */
static size_t find_visits(const struct kw_hop *h, const struct guess *loop, enum element_place place,
                          struct visit *visits[MAX_ITERATION_CALLS]) {
    struct kw_arena_map by_element = {0};
    size_t fixed_length = loop->pattern.before.len + loop->pattern.after.len, count = 0;
    for (size_t at = h->journal.position - 1; at >= oldest_position(h); at--) {
        struct kw_text name = name_at(h, at, place);
        if (name.len <= fixed_length || call_at(h, at)->command != call_at(h, h->journal.position)->command) continue;
        struct kw_text element = {name.data + loop->pattern.before.len, name.len - fixed_length};
        if (!matches(name, loop->pattern, element) || kw_text_equals(element, loop->list.items[loop->index])) continue;
        struct visit *visit = kw_arena_map_put(&by_element, &h->step->scratch, element, sizeof(*visit));
        if (visit->position) continue;
        visit->position = at;
        visits[count++] = visit;
    }
    for (size_t i = 0; i < loop->list.count && count > 0; i++) {
        struct visit *visit = loop->list.items[i].data ? kw_arena_map_get(&by_element, loop->list.items[i]) : NULL;
        if (!visit || visit->is_listed) continue;
        visit->is_listed = true;
        visit->index = i;
    }
    size_t listed = 0;
    for (size_t i = 0; i < count; i++)
        if (visits[i]->is_listed) visits[listed++] = visits[i];
    return listed;
}

static bool may_prefetch_list(const struct kw_hop *h) {
    if (h->journal.loop->needs_evidence) return false;
    const struct kw_journal_entry *delay = kw_journal_at(&h->journal, KW_NOTE_PREFETCH_DELAY);
    return !delay || h->journal.loop->hops >= delay->tag;
}

/* Returns a guess if most of the recent iterations have jumped within this list. */
static struct guess match_unordered(const struct kw_hop *h, struct kw_text_list list, enum element_place place) {
    const struct guess none = {0};
    if (list.count <= MIN_JUMPS || !may_prefetch_list(h)) return none;
    struct guess loop = match_longest(h, list, place);
    struct visit *visits[MAX_ITERATION_CALLS];
    size_t count = loop.stride ? find_visits(h, &loop, place, visits) : 0;
    if (count == 0) return none;

    size_t jumps = 0, next = loop.index;
    bool has_pairs = true; /* every other element is a score or a value */
    for (size_t i = 0; i < count; i++) {
        size_t index = visits[i]->index;
        bool is_neighbor = index <= next + 1 && next <= index + 2;
        if (!is_neighbor) jumps++;
        if (index % 2 != next % 2) has_pairs = false;
        next = index;
    }
    if (jumps <= count / 2) return none;
    if (jumps < MIN_JUMPS && h->journal.loop->hops < LONG_ITERATION_HOPS) return none;

    loop.is_unordered = true;
    loop.stride = has_pairs ? 2 : 1;
    loop.previous = visits[0]->index;
    loop.iteration_calls = (h->journal.position - visits[count - 1]->position) / count;
    return loop;
}

static struct guess match_reply(const struct kw_hop *h, struct kw_text reply, enum element_place place) {
    struct kw_text_list elements = kw_reply_elements(&h->step->scratch, reply);
    struct kw_text *strings = kw_arena_alloc(&h->step->scratch, elements.count * sizeof(*strings));
    for (size_t i = 0; i < elements.count; i++)
        strings[i] = elements.items[i].data[0] == '$' ? kw_reply_string(elements.items[i]) : (struct kw_text){0};
    struct guess best = match_unordered(h, (struct kw_text_list){strings, elements.count}, place);
    for (size_t i = 0; i < elements.count && !best.is_unordered; i++) {
        if (strings[i].data)
            match_element(h, (struct kw_text_list){strings, elements.count}, i, place, &best);
        else if (!best.stride)
            best = match_reply(h, elements.items[i], place); /* kw_reply_read() has limited the depth */
    }
    return best;
}

/* Returns the last sequence of digits in the name, which may be empty. */
static struct kw_text last_number(struct kw_text name) {
    size_t end = name.len;
    while (end > 0 && !isdigit((unsigned char)name.data[end - 1])) end--;
    size_t start = end;
    while (start > 0 && isdigit((unsigned char)name.data[start - 1])) start--;
    return (struct kw_text){name.data + start, end - start};
}

/* The guess is a list of the previous number, the current one and those of the next iterations. */
static struct guess match_counter(const struct kw_hop *h, enum element_place place) {
    struct kw_arena *arena = &h->step->scratch;
    struct kw_text digits = last_number(name_at(h, h->journal.position, place));
    struct guess found = {0};
    long long number;
    if (digits.len > MAX_DIGITS || !kw_text_to_integer(digits, &number)) return found;

    size_t count = lookahead(h) + 2;
    struct kw_text *numbers = kw_arena_alloc(arena, count * sizeof(*numbers));
    numbers[0] = kw_arena_integer(arena, number - 1);
    numbers[1] = kw_arena_integer(arena, number);
    match_element(h, (struct kw_text_list){numbers, 2}, 1, place, &found);
    if (!found.stride) return found;
    for (size_t i = 2; i < count; i++) numbers[i] = kw_arena_integer(arena, number - 1 + (long long)i);
    found.list.count = count;
    return found;
}

/* Returns true if a recent call has the current one's command, for this element. */
static bool has_visited(const struct kw_hop *h, const struct guess *loop, enum element_place place, size_t index) {
    if (index >= loop->list.count || !loop->list.items[index].data) return false;
    for (size_t at = oldest_position(h); at < h->journal.position; at++) {
        const struct recent_call *call = call_at(h, at);
        if (call->command == call_at(h, h->journal.position)->command &&
            matches(name_at(h, at, place), loop->pattern, loop->list.items[index]))
            return true;
    }
    return false;
}

/* Returns the guess, or none if it still needs evidence and has less than this many earlier iterations. */
static struct guess require_evidence(const struct kw_hop *h, struct guess loop, enum element_place place,
                                     size_t iterations) {
    if (!loop.stride || !h->journal.loop->needs_evidence) return loop;
    size_t remaining = place == IN_KEY ? MIN_REMAINING : MIN_REMAINING_MEMBERS;
    bool is_evident = loop.index + remaining * (size_t)loop.stride < loop.list.count;
    for (size_t i = 1; i <= iterations && is_evident; i++)
        is_evident = has_visited(h, &loop, place, loop.index - i * (size_t)loop.stride);
    return is_evident ? loop : (struct guess){0};
}

/* A loop walks an earlier reply, the script's keys or arguments, or a range of numbers. */
static struct guess find_loop(const struct kw_hop *h, enum element_place place) {
    struct guess found = {0};
    for (size_t at = h->journal.position - 1; at > 0 && !found.stride; at--) {
        const struct kw_journal_entry *entry = kw_journal_at(&h->journal, at);
        if (entry && entry->reply.data[0] == '*')
            found = require_evidence(h, match_reply(h, entry->reply, place), place, REPLY_EVIDENCE);
    }
    if (!found.stride) found = require_evidence(h, match_reply(h, h->frames.items[0], place), place, ARGUMENT_EVIDENCE);
    /* Nothing shows how far a counter goes. */
    return found.stride || h->journal.loop->needs_evidence ? found : match_counter(h, place);
}

/* ---- Prefetching */

/* Finds the loop's previous element in a key or a member. Returns false if that does not contain it. */
static bool split_name(struct kw_arena *arena, struct kw_text name, const struct guess *loop,
                       struct name_pattern *pattern) {
    struct kw_text previous = loop->list.items[loop->previous];
    *pattern = loop->pattern;
    if (matches(name, *pattern, previous)) return true;
    *pattern = (struct name_pattern){TEXT(""), TEXT("")};
    if (matches(name, *pattern, previous)) return true;
    struct kw_text part = kw_arena_join(arena, LIST(TEXT(":"), previous));
    const char *start = memmem(name.data, name.len, part.data, part.len);
    if (start) *pattern = pattern_around(name, start + 1, previous.len);
    return start && (pattern->after.len == 0 || !isalnum((unsigned char)pattern->after.data[0]));
}

/*
 * A guess bypasses the check of the user's permissions, which is part of the script. The proxy has checked declared
 * keys.
 */
static bool may_prefetch(const struct kw_hop *h, struct kw_text name) {
    const struct kw_hop_key *known = kw_arena_map_get(&h->keys, name);
    struct kw_text prefix = h->step->prefetch_prefix;
    if (kw_key_is_internal(name)) return false;
    if (prefix.len == 0 || (known && known->is_declared)) return true;
    return name.len >= prefix.len && kw_text_equals((struct kw_text){name.data, prefix.len}, prefix);
}

static bool has_room(const struct kw_hop *h) {
    return h->journal.loop->prefetched_bytes <= MAX_PREFETCHED_BYTES;
}

static struct kw_text name_for(struct kw_hop *h, struct name_pattern pattern, struct kw_text element) {
    return kw_arena_join(&h->step->scratch, LIST(pattern.before, element, pattern.after));
}

/* A loop that changes a score and then reads a rank would otherwise prefetch all ranks in each iteration. */
static bool is_worth_prefetching(struct kw_hop *h, const struct kw_prediction_probe *probe,
                                 const struct kw_hop_key *key) {
    if (!kw_arena_map_get(&h->journal.past, probe->id)) return true;
    return key->last_write + QUIET_CALLS < h->journal.position && !kw_prediction_find_prefetched(h, probe, key);
}

/* Returns the index of the element to prefetch this many iterations ahead. It is beyond the list if there is none. */
static size_t index_ahead(const struct kw_hop *h, const struct guess *loop, size_t iterations) {
    size_t stride = (size_t)loop->stride, distance = iterations * stride;
    if (!loop->is_unordered) return iterations <= lookahead(h) ? loop->index + distance : SIZE_MAX;
    size_t length = loop->list.count - loop->list.count % stride;
    return distance < length ? (loop->index + distance) % length : SIZE_MAX;
}

/* Repeats a probe of the last iteration for the local keys of the next ones. */
static void prefetch_keys(struct kw_hop *h, const struct kw_prediction_probe *model, struct name_pattern pattern,
                          const struct guess *loop) {
    struct kw_text_list original = kw_prediction_probe_argv(h, model);
    struct kw_text *argv = kw_arena_copy_list(&h->step->scratch, original);
    struct kw_text_list read = {argv, original.count};
    struct kw_text previous = loop->list.items[loop->previous];
    for (size_t ahead = 1, reads = 0; reads < MAX_LOOKAHEAD && has_room(h); ahead++) {
        size_t at = index_ahead(h, loop, ahead);
        if (at >= loop->list.count) return;
        struct kw_text element = loop->list.items[at];
        if (!element.data) continue;
        argv[1] = name_for(h, pattern, element);
        if (!may_prefetch(h, argv[1])) continue;
        struct kw_hop_key *key = kw_hop_key_get(h, argv[1]);
        if (h->kind == KW_HOP_WATCHED && !key->is_watched) kw_journal_want(h, key);
        for (size_t i = 2; i < read.count; i++)
            if (kw_text_equals(original.items[i], previous)) argv[i] = element;
        struct kw_prediction_probe probe = kw_prediction_vary_probe(h, model, read);
        if (loop->is_unordered && !is_worth_prefetching(h, &probe, key)) continue;
        if (!kw_hop_key_acquire(h, key)) continue;
        if (reads == 0 && kw_prediction_find_prefetched(h, &probe, key)) return; /* an earlier hop has been here */
        reads++;
        h->journal.loop->prefetched_bytes += kw_prediction_prefetch(h, &probe, read);
    }
}

/* Repeats a probe of the last iteration for the members of this one and the next ones, if its key is local. */
static void prefetch_members(struct kw_hop *h, const struct recent_call *call, struct name_pattern pattern,
                             const struct guess *loop) {
    struct kw_hop_key *key = kw_hop_key_get(h, call->key);
    if (!kw_hop_key_acquire(h, key)) return;
    struct kw_text_list read = kw_prediction_probe_argv(h, &call->probe);
    struct kw_text *argv = kw_arena_copy_list(&h->step->scratch, read);
    read.items = argv;
    for (size_t i = 0; has_room(h); i++) {
        size_t at = index_ahead(h, loop, i);
        if (at >= loop->list.count) return;
        if (!loop->list.items[at].data) continue;
        argv[2] = name_for(h, pattern, loop->list.items[at]);
        struct kw_prediction_probe probe = kw_prediction_vary_probe(h, &call->probe, read);
        if (is_worth_prefetching(h, &probe, key))
            h->journal.loop->prefetched_bytes += kw_prediction_prefetch(h, &probe, read);
        else if (i == 1 && !loop->is_unordered)
            return; /* an earlier hop has been here */
    }
}

/* Returns true if the call has the loop's previous element in its member, and its key stays the same. */
static bool varies_member(struct kw_hop *h, const struct recent_call *call, const struct guess *loop,
                          struct name_pattern *pattern) {
    struct kw_arena *arena = &h->step->scratch;
    if (!call->probe.member.data) return false;
    /* A declared key such as board:1 contains the player 1 by chance. */
    if (!kw_hop_key_get(h, call->key)->is_declared && split_name(arena, call->key, loop, pattern)) return false;
    return split_name(arena, call->probe.member, loop, pattern);
}

/* Each key needs a hop anyway if it gets an unpredictable call, or is used after a write. */
static bool has_predictable_keys(struct kw_hop *h, const struct guess *loop) {
    struct name_pattern pattern;
    for (size_t at = oldest_position(h); at < h->journal.position; at++) {
        const struct recent_call *call = call_at(h, at);
        if (!split_name(&h->step->scratch, call->key, loop, &pattern)) continue;
        if (call->probe.id.len == 0) return false;
        for (size_t later = at + 1; call->writes && later < h->journal.position; later++)
            if (kw_text_equals(call_at(h, later)->key, call->key)) return false;
    }
    return true;
}

static bool repeats_probe(const struct kw_hop *h, size_t position) {
    for (size_t at = oldest_position(h); at < position; at++)
        if (kw_text_equals(call_at(h, at)->probe.id, call_at(h, position)->probe.id)) return true;
    return false;
}

static void note_list(struct kw_hop *h, const struct guess *loop) {
    size_t iterations = MIN(WORTHWHILE_ITERATIONS, loop->list.count / 4);
    size_t calls = iterations * loop->iteration_calls;
    struct kw_builder uses = {.arena = &h->step->scratch};
    kw_builder_header(&uses, ':', (long long)calls);
    kw_journal_add_at(&h->journal, KW_NOTE_PREFETCHED_LIST, (uint32_t)h->journal.position, kw_builder_contents(&uses));
}

void kw_loop_prefetch_run(struct kw_hop *h, struct kw_text key) {
    const struct kw_prediction_probe *current = &call_at(h, h->journal.position)->probe;
    if (current->id.len == 0) return;
    bool may_walk_members = current->member.data && kw_hop_key_get(h, key)->last_use;
    struct guess loop = may_walk_members ? find_loop(h, IN_MEMBER) : (struct guess){0};
    if (!loop.stride) loop = find_loop(h, IN_KEY);
    if (!loop.stride) return;
    if (loop.is_unordered && !h->journal.loop->list_note) note_list(h, &loop);
    bool prefetches_keys = has_predictable_keys(h, &loop);
    for (size_t at = oldest_position(h); at < h->journal.position; at++) {
        const struct recent_call *call = call_at(h, at);
        struct name_pattern pattern;
        if (varies_member(h, call, &loop, &pattern)) {
            if (!repeats_probe(h, at)) prefetch_members(h, call, pattern, &loop);
        } else if (prefetches_keys && split_name(&h->step->scratch, call->key, &loop, &pattern)) {
            if (!repeats_probe(h, at)) prefetch_keys(h, &call->probe, pattern, &loop);
        }
    }
}

struct kw_text kw_loop_prefetch_report(struct kw_hop *h) {
    const struct kw_loop_prefetch *loop = h->journal.loop;
    if (!loop || !loop->list_note) return TEXT("");
    /* Without this note, the coordinator could take the segment for the journal of its next command. */
    if (!kw_journal_at(&h->journal, KW_NOTE_PREFETCH_DELAY)) return TEXT("");
    if (loop->list_uses < kw_reply_head(loop->list_note->reply).integer) return TEXT("");

    struct kw_journal report = {.log.arena = &h->step->arena};
    kw_journal_add_at(&report, KW_NOTE_USED_LIST, 0, TEXT(":0\r\n"));
    return kw_builder_contents(&report.log);
}
