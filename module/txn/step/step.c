/* Parses a step's request, builds its reply, and finds out which slots are local. */
#include "module/txn/step/step.h"

#include <string.h>

enum { MIN_BULK_BYTES = sizeof("$0\r\n\r\n") - 1 };

/* ---- The request */

struct kw_text kw_step_take(struct kw_step *s) {
    struct kw_text argument = TEXT("");
    if (s->is_malformed) return argument;
    s->is_malformed = !kw_reply_read_bulk(&s->rest, &argument);
    return argument;
}

uint64_t kw_step_to_number(struct kw_step *s, struct kw_text text, uint64_t max) {
    uint64_t number;
    if (kw_text_to_number(text, max, &number)) return number;
    s->is_malformed = true;
    return 0;
}

struct kw_text_list kw_step_take_list(struct kw_step *s) {
    size_t count = kw_step_to_number(s, kw_step_take(s), s->rest.len / MIN_BULK_BYTES);
    struct kw_text *items = kw_arena_alloc(&s->arena, count * sizeof(*items));
    for (size_t i = 0; i < count; i++) items[i] = kw_step_take(s);
    return (struct kw_text_list){items, count};
}

/* Each name is followed by a space. */
static void parse_flags(struct kw_step *s, struct kw_text names) {
    for (size_t before = 0; names.len && names.len != before;) {
        before = names.len;
#define READ_FLAG(name)                                                                                                \
    if (names.len >= sizeof(#name) && memcmp(names.data, #name " ", sizeof(#name)) == 0) {                             \
        s->flags.name = true;                                                                                          \
        names = kw_text_from(names, sizeof(#name));                                                                    \
    }
        KW_STEP_FLAGS(READ_FLAG)
    }
    s->is_malformed |= names.len > 0;
}

static struct kw_text take_name(struct kw_step *s) {
    struct kw_text name = kw_step_take(s);
    s->is_malformed |= name.len == 0 || name.len > KW_MAX_ID_LEN || memchr(name.data, ' ', name.len);
    return name;
}

static void parse_header(struct kw_step *s) {
    s->id = take_name(s);
    parse_flags(s, kw_step_take(s));
    s->since_ms = kw_step_to_number(s, kw_step_take(s), INT64_MAX);
    s->reserve_ms = kw_step_to_number(s, kw_step_take(s), INT64_MAX);
    s->resp = (int)kw_step_to_number(s, kw_step_take(s), 3);
    s->is_malformed |= s->resp < 2;
    s->home_slot = (int)kw_step_to_number(s, kw_step_take(s), KW_SLOT_COUNT - 1);
    s->keys = kw_step_take_list(s);
    struct kw_text_list numbers = kw_step_take_list(s);
    int *slots = kw_arena_alloc(&s->arena, numbers.count * sizeof(*slots));
    for (size_t i = 0; i < numbers.count; i++)
        slots[i] = (int)kw_step_to_number(s, numbers.items[i], KW_SLOT_COUNT - 1);
    s->slots = slots;
    s->slot_count = numbers.count;
    if (s->flags.repeated) {
        s->ticket = take_name(s);
        s->known_failures = (long long)kw_step_to_number(s, kw_step_take(s), INT32_MAX);
    }
    if (s->flags.limits_prefetch) s->prefetch_prefix = kw_step_take(s);
    if (s->flags.lists_writes)
        s->written_keys = kw_step_to_number(s, kw_step_take(s), INT64_MAX >> KW_RESULT_FLAG_BITS);
    if (s->flags.checks_waiters) s->queues = kw_step_take_list(s);
    if (s->flags.expects_missing) s->missing = kw_step_take_list(s);
    if (s->flags.may_draft) {
        s->max_source_bytes = (long long)kw_step_to_number(s, kw_step_take(s), INT64_MAX);
        s->sources = kw_step_take_list(s);
    }
    if (s->flags.copies) s->copies = kw_step_take_list(s);
}

struct kw_step *kw_step_new(const struct kw_step_server *server, struct kw_text request, struct kw_text secret) {
    struct kw_arena arena = {0};
    struct kw_step *s = kw_arena_alloc(&arena, sizeof(*s));
    *s = (struct kw_step){.server = server, .arena = arena, .secret = secret, .reply.arena = &s->arena};
    s->expiry = (struct kw_expiry){server, &s->arena, &s->scratch, &s->id, .hash_calls.arena = &s->arena};
    /* A step that a script has started can pause, and then outlives the command that has passed its request. */
    s->rest = kw_step_is_in_script(s) ? kw_arena_copy(&s->arena, request) : request;
    s->name = kw_step_take(s);
    parse_header(s);
    kw_step_status(s, "OK");
    return s;
}

void kw_step_free(struct kw_step *s) {
    struct kw_arena arena = s->arena; /* which holds the step */
    atomic_store_explicit(&s->server->node->running, 0, memory_order_relaxed);
    kw_arena_deinit(&s->scratch);
    kw_arena_deinit(&arena);
}

/* ---- The reply */

void kw_step_status(struct kw_step *s, const char *status) {
    s->reply.len = 0;
    kw_builder_bulk(&s->reply, (struct kw_text){status, strlen(status)});
}

bool kw_step_refuse(struct kw_step *s, const char *status) {
    kw_step_status(s, status);
    return false;
}

bool kw_step_check(struct kw_step *s, bool condition, const char *status) {
    if (!condition) kw_step_status(s, status);
    return condition;
}

bool kw_step_check_request(struct kw_step *s, bool is_valid) {
    if (!is_valid || s->is_malformed || s->rest.len) s->error = TEXT("-ERR invalid step\r\n");
    return !s->error.len;
}

bool kw_step_check_not_paused(struct kw_step *s, const char *obstacle) {
    return kw_step_check(s, !kw_step_obstacle_is(obstacle, "PAUSED"), "PAUSED");
}

/* ---- Reads and writes */

void kw_step_require(struct kw_step *s, bool succeeded) {
    if (succeeded || kw_step_has_failed(s)) return;
    s->error = TEXT("-ERR A step of the transaction failed: the node cannot update its locks or unblock a client\r\n");
}

void kw_step_set_fields(struct kw_step *s, struct kw_text hash, struct kw_text_list pairs) {
    if (!kw_step_has_failed(s)) kw_step_require(s, s->server->set_fields(hash, pairs));
}

void kw_step_remove(struct kw_step *s, struct kw_text key) {
    if (!kw_step_has_failed(s)) kw_step_require(s, s->server->remove(key));
}

long long kw_step_get_count(struct kw_step *s, struct kw_text hash, struct kw_text field, long long otherwise) {
    uint64_t number;
    if (!kw_text_to_number(s->server->get_field(&s->scratch, hash, field), INT32_MAX, &number)) return otherwise;
    return (long long)number;
}

struct kw_text kw_step_call(struct kw_step *s, struct kw_text_list argv) {
    if (kw_step_has_failed(s)) return s->error;
    struct kw_text reply = s->server->call(&s->arena, argv, 0);
    if (kw_reply_is_error(reply))
        s->error =
            kw_arena_join(&s->arena, LIST(TEXT("-ERR A step of the transaction failed: "), kw_text_from(reply, 1)));
    return reply;
}

/* ---- Slots */

/*
 * The node rejects a missing key in a slot that it does not own or is migrating. Unlike EXISTS, this is not a miss.
 * Each step probes at least once, which also shows that the cluster is up, and that the node is still a primary.
 */
bool kw_step_is_local(struct kw_step *s, int slot) {
    struct kw_step_probe *probe = &s->probes[slot % KW_PROBED_SLOTS];
    if (probe->has_run && probe->slot == slot) return probe->is_local;
    if (s->is_serving && s->server->is_stable(slot)) return true;

    struct kw_text missing = kw_key_internal_name(&s->scratch, slot, "tmp:0", TEXT(""));
    struct kw_text reply = s->server->call(&s->scratch, LIST(TEXT("MEMORY"), TEXT("USAGE"), missing), KW_CALL_READ);
    *probe = (struct kw_step_probe){.slot = (uint16_t)slot, .has_run = true, .is_local = !kw_reply_is_error(reply)};
    s->is_serving |= probe->is_local;
    return probe->is_local;
}

bool kw_step_check_local(struct kw_step *s, int slot) {
    return kw_step_check(s, kw_step_is_local(s, slot), "MOVED");
}

bool kw_step_check_missing(struct kw_step *s) {
    for (size_t i = 0; i < s->missing.count; i++) {
        struct kw_text count = s->server->call(&s->scratch, LIST(TEXT("EXISTS"), s->missing.items[i]), KW_CALL_READ);
        if (!kw_text_equals(count, TEXT(":0\r\n"))) return kw_step_refuse(s, "CHANGED");
    }
    return true;
}

bool kw_step_check_memory(struct kw_step *s, int slot) {
    if (s->flags.needs_memory && !s->error.len) s->error = s->server->check_memory(&s->arena, slot);
    s->flags.needs_memory = false;
    return !s->error.len;
}
