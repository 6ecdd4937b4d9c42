/*
 * A message consists of bulk strings: the round's ID, that of the target's previous round, "ahead" if that one was not
 * acknowledged yet, and the entries.
 */
#include "module/mover/transfer.h"

#include "module/lease/fence.h"
#include "module/lib/resp.h"
#include "module/server/arguments.h"
#include "module/server/calls.h"
#include "module/server/clock.h"
#include "module/server/node_table.h"

enum { MESSAGE_PART = 194, ID_LENGTH = 24, RESEND_US = 250 * 1000, BYTES_PER_US = 10 };

typedef struct {
    kw_text node;
    char previous[ID_LENGTH + 1];
    kw_buffer message;
    size_t header_length;
} target_state;

typedef struct {
    kw_text node;
    rm_string *message, *ack; /* owned, or NULL */
    rm_string *earlier;       /* the same; the message before one that was read ahead */
} source_state;

typedef struct {
    kw_text id, previous, ahead, entries;
} round_message;

static struct {
    kw_arena arena, round_arena;
    target_state *targets;
    size_t count;
    char id[ID_LENGTH + 1], previous[ID_LENGTH + 1];
    rm_string *earlier; /* owned; the previous round's message if this one was read ahead, or NULL */
    uint64_t sent_us,
        resend_us; /* the delay doubles, because the bus buffers whatever a stalled target does not read */
} outgoing;

static kw_arena sources_arena;
static kw_table sources; /* the server accepts messages only from the nodes that it knows */
static rm_context *calling;

static kw_text text_of(const char *id) {
    return (kw_text){id, strlen(id)};
}

static kw_text id_in(kw_text ack) {
    return (kw_text){ack.bytes, ack.length < ID_LENGTH ? ack.length : ID_LENGTH};
}

static kw_text call(kw_arena *arena, kw_list argv, unsigned flags KW_UNUSED) {
    rm_string **strings = kw_arena_alloc(arena, argv.count * sizeof(rm_string *));
    for (size_t i = 1; i < argv.count; i++) strings[i] = kw_string_new(argv.items[i]);
    const char *name = kw_arena_copy(arena, argv.items[0]).bytes;
    rm_reply *reply = rm.Call(calling, name, "E!v", strings + 1, argv.count - 1);
    for (size_t i = 1; i < argv.count; i++) rm.FreeString(NULL, strings[i]);
    if (!reply) return KW_TEXT("-ERR the server could not run the command\r\n");
    return kw_call_peek(reply).length ? kw_call_copy(arena, reply) : kw_call_recover_error(calling, arena, reply);
}

int kw_transfer_command(rm_context *context, rm_string **argv, int argc, kw_transfer_fn *run) {
    if (!(rm.GetContextFlags(context) & RM_IS_CLUSTER))
        return rm.ReplyWithError(context, "ERR this is not a cluster node");
    if (kw_fenced) return kw_fence_unleased_command(context, argv, argc);
    kw_arena arena = {0};
    kw_buffer args = {.arena = &arena};
    for (int i = 0; i < argc; i++) kw_buffer_push(&args, kw_text_of(argv[i]));
    calling = context;
    kw_is_calling = true;
    int result = run(context, &arena, kw_buffer_list(&args));
    kw_is_calling = false;
    kw_arena_clear(&arena);
    return result;
}

static bool look_up_score(rm_key *key, kw_text name, double *score) {
    rm_string *member = kw_string_new(name);
    bool is_found = rm.ZsetScore(key, member, score) == RM_OK;
    rm.FreeString(NULL, member);
    return is_found;
}

/* An iterator is much cheaper than lookups, but it can start only where the score changes. */
static bool walk_scores(rm_key *key, kw_list members, double *scores) {
    size_t at = 0;
    for (; at < members.count; at++) {
        if (!look_up_score(key, members.items[at], &scores[at])) return false;
        if (scores[at] < scores[0]) break;
    }
    if (at == members.count) return true;
    bool agrees = rm.ZsetLastInScoreRange(key, -__builtin_inf(), scores[at], 0, 0) == RM_OK;
    for (; agrees && at < members.count; at++) {
        rm_string *member = rm.ZsetRangeCurrentElement(key, &scores[at]);
        if (!member) return false;
        agrees = kw_text_equals(kw_text_of(member), members.items[at]);
        rm.FreeString(NULL, member);
        (void)rm.ZsetRangePrev(key);
    }
    return agrees;
}

static bool read_scores(kw_text name, kw_list members, double *scores) {
    rm_string *key_name = kw_string_new(name);
    rm_key *key = rm.OpenKey(calling, key_name, RM_OPEN_READ | RM_OPEN_NO_TOUCH | RM_OPEN_NO_EVENT | RM_OPEN_NO_STATS);
    bool succeeded = key && walk_scores(key, members, scores);
    if (key) rm.CloseKey(key);
    rm.FreeString(NULL, key_name);
    return succeeded;
}

kw_part kw_transfer_part(kw_arena *arena, long long budget) {
    return (kw_part){call, 0, arena, rm.Milliseconds(), budget, .steps.arena = arena, .read_scores = read_scores};
}

/* ---- On a target */

static void replace(rm_string **string, kw_text text) {
    if (*string) rm.FreeString(NULL, *string);
    *string = text.length ? kw_string_new(text) : NULL;
}

static kw_text contents(const rm_string *string) {
    return string ? kw_text_of(string) : KW_TEXT("");
}

/* The ID is empty if the message is invalid. */
static round_message parse_message(kw_text text) {
    round_message round = {.entries = text};
    bool is_valid = kw_text_read_bulk(&round.entries, &round.id) &&
                    kw_text_read_bulk(&round.entries, &round.previous) &&
                    kw_text_read_bulk(&round.entries, &round.ahead);
    return is_valid ? round : (round_message){0};
}

static void on_message(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                       const unsigned char *payload, uint32_t length) {
    source_state *source = kw_table_put(&sources, &sources_arena, (kw_text){sender, RM_NODE_ID_LENGTH}, sizeof *source);
    kw_text message = {(const char *)payload, length};
    replace(&source->earlier, KW_TEXT(""));
    if (parse_message(message).ahead.length) {
        source->earlier = source->message;
        source->message = NULL;
    }
    replace(&source->message, message);
}

/* Returns true if the round is waiting to be applied. One that was read ahead also waits for its turn. */
static bool open_round(const source_state *source, kw_text id, round_message *round) {
    if (!source || id.length != ID_LENGTH) return false;
    kw_text applied = id_in(contents(source->ack));
    *round = parse_message(contents(source->message));
    if (!kw_text_equals(round->id, id)) *round = parse_message(contents(source->earlier));
    if (round->ahead.length && !kw_text_equals(round->previous, applied)) return false;
    return kw_text_equals(round->id, id) && !kw_text_equals(applied, id);
}

bool kw_transfer_is_first(kw_text source, kw_text id) {
    round_message round;
    return open_round(kw_table_get(&sources, source), id, &round) && round.previous.length == 0;
}

/* Returns the error of a whole value, or else adds the tags that have failed to `ack`. */
static kw_text apply_entries(rm_context *context, kw_text entries, kw_apply_fn *apply, kw_buffer *ack) {
    kw_arena scratch = {0};
    kw_text fatal = KW_TEXT("");
    for (kw_transfer_entry entry;
         !fatal.length && kw_text_read_bulk(&entries, &entry.copy) && kw_text_read_bulk(&entries, &entry.tag) &&
         kw_text_read_bulk(&entries, &entry.event) && kw_text_read_bulk(&entries, &entry.steps);
         kw_arena_reset(&scratch)) {
        kw_part part = kw_transfer_part(&scratch, 0);
        apply(context, &part, &entry);
        if (!part.error.length) continue;
        kw_text error = kw_arena_copy(ack->arena, kw_reply_head(part.error).text);
        rm.Log(context, "notice", "Discarding the copy of a key: %s", error.bytes);
        kw_buffer_text(ack, kw_arena_join(ack->arena, KW_LIST(KW_TEXT(" "), entry.tag)));
        if (!entry.tag.length) fatal = error;
    }
    kw_arena_clear(&scratch);
    return fatal;
}

int kw_transfer_apply(rm_context *context, kw_text node, kw_text id, kw_apply_fn *apply) {
    kw_arena arena = {0};
    kw_buffer ack = {.arena = &arena};
    round_message round;
    kw_text error = KW_TEXT("");
    source_state *source = kw_table_get(&sources, node);
    if (open_round(source, id, &round)) {
        bool is_next = round.previous.length == 0 || kw_text_equals(round.previous, id_in(contents(source->ack)));
        kw_buffer_text(&ack, id);
        /* The source may never see the previous acknowledgment, and would then commit a copy that lacks a part. */
        if (round.ahead.length) kw_buffer_text(&ack, kw_text_from(contents(source->ack), round.previous.length));
        if (is_next) error = apply_entries(context, round.entries, apply, &ack);
        replace(&source->ack, is_next && !error.length ? kw_buffer_contents(&ack) : KW_TEXT(""));
        replace(&source->earlier, KW_TEXT(""));
        if (kw_text_equals(parse_message(contents(source->message)).id, id)) replace(&source->message, KW_TEXT(""));
    }
    kw_text reply = contents(source ? source->ack : NULL);
    int result = error.length ? rm.ReplyWithError(context, error.bytes)
                              : rm.ReplyWithStringBuffer(context, reply.bytes, reply.length);
    kw_arena_clear(&arena);
    return result;
}

bool kw_transfer_is_applied(kw_text node, kw_text id) {
    const source_state *source = kw_table_get(&sources, node);
    return source && id.length == ID_LENGTH && kw_text_equals(id_in(contents(source->ack)), id);
}

void kw_transfer_forget(kw_text node) {
    for (size_t i = 0; i < sources.capacity; i++) {
        source_state *source = (source_state *)(void *)sources.cells[i];
        if (!source || (node.length && !kw_text_equals(source->node, node))) continue;
        replace(&source->message, KW_TEXT(""));
        replace(&source->earlier, KW_TEXT(""));
        replace(&source->ack, KW_TEXT(""));
    }
}

void kw_transfer_init(rm_context *context) {
    if (rm.RegisterClusterMessageReceiver) rm.RegisterClusterMessageReceiver(context, MESSAGE_PART, on_message);
}

/* ---- On a source */

void kw_transfer_start(kw_list ids) {
    kw_arena_clear(&outgoing.arena);
    kw_arena_clear(&outgoing.round_arena);
    replace(&outgoing.earlier, KW_TEXT(""));
    memset(&outgoing, 0, sizeof outgoing);
    if (ids.count) outgoing.targets = kw_arena_alloc(&outgoing.arena, ids.count * sizeof *outgoing.targets);
    for (size_t i = 0; i < ids.count; i++)
        outgoing.targets[outgoing.count++] = (target_state){.node = kw_arena_copy(&outgoing.arena, ids.items[i])};
}

kw_text kw_transfer_id(void) {
    return text_of(outgoing.id);
}

bool kw_transfer_has_entries(size_t target) {
    return target < outgoing.count && outgoing.targets[target].message.length > outgoing.targets[target].header_length;
}

void kw_transfer_send(void) {
    outgoing.sent_us = kw_server_clock_us();
    for (size_t i = 0; i < outgoing.count; i++) {
        target_state *target = &outgoing.targets[i];
        kw_text message = kw_buffer_contents(&target->message);
        bool is_local = kw_text_equals(target->node, text_of(kw_node_own_id()));
        if (target->node.length != RM_NODE_ID_LENGTH ||
            (!kw_transfer_has_entries(i) && (outgoing.count > 1 || is_local)))
            continue;
        memcpy(target->previous, outgoing.id, sizeof outgoing.id);
        outgoing.resend_us += message.length / BYTES_PER_US;
        if (is_local)
            on_message(NULL, target->node.bytes, MESSAGE_PART, (const unsigned char *)message.bytes,
                       (uint32_t)message.length);
        else
            rm.SendClusterMessage(kw_context, target->node.bytes, MESSAGE_PART, message.bytes,
                                  (uint32_t)message.length);
    }
}

static void begin_round(bool is_ahead) {
    replace(&outgoing.earlier, is_ahead ? kw_buffer_contents(&outgoing.targets[0].message) : KW_TEXT(""));
    memcpy(outgoing.previous, outgoing.id, sizeof outgoing.id);
    rm.GetRandomBytes((unsigned char *)outgoing.id, ID_LENGTH);
    for (size_t i = 0; i < ID_LENGTH; i++) outgoing.id[i] = (char)('a' + (outgoing.id[i] & 15));
    outgoing.resend_us = RESEND_US;
    kw_arena_clear(&outgoing.round_arena);
    for (size_t i = 0; i < outgoing.count; i++) {
        target_state *target = &outgoing.targets[i];
        target->message = (kw_buffer){.arena = &outgoing.round_arena};
        kw_buffer_bulk(&target->message, kw_transfer_id());
        kw_buffer_bulk(&target->message, text_of(target->previous));
        kw_buffer_bulk(&target->message, is_ahead ? KW_TEXT("ahead") : KW_TEXT(""));
        target->header_length = target->message.length;
    }
}

static bool lacks_one_round(kw_text ack) {
    return outgoing.previous[0] && kw_text_equals(id_in(ack), text_of(outgoing.previous));
}

static bool lacks_two_rounds(kw_text ack) {
    return outgoing.earlier && kw_text_equals(id_in(ack), parse_message(contents(outgoing.earlier)).previous);
}

bool kw_transfer_read_ahead(kw_text ack) {
    if (outgoing.count != 1 || !lacks_one_round(ack)) return false;
    begin_round(true);
    return true;
}

kw_text kw_transfer_next_id(kw_text ack) {
    return text_of(lacks_two_rounds(ack) ? outgoing.previous : outgoing.id);
}

kw_round kw_transfer_advance(kw_text ack) {
    if (!outgoing.id[0] || kw_text_equals(id_in(ack), kw_transfer_id())) {
        begin_round(false);
        return KW_ROUND_NEW;
    }
    if (outgoing.previous[0] && !lacks_one_round(ack) && !lacks_two_rounds(ack)) return KW_ROUND_LOST;
    if (kw_server_clock_us() - outgoing.sent_us >= outgoing.resend_us) {
        outgoing.resend_us *= 2;
        kw_text earlier = contents(outgoing.earlier);
        if (lacks_two_rounds(ack))
            rm.SendClusterMessage(kw_context, outgoing.targets[0].node.bytes, MESSAGE_PART, earlier.bytes,
                                  (uint32_t)earlier.length);
        kw_transfer_send();
    }
    return KW_ROUND_PENDING;
}

void kw_transfer_add(size_t target, const kw_transfer_entry *entry) {
    const kw_text fields[] = {entry->copy, entry->tag, entry->event, entry->steps};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields) && target < outgoing.count; i++)
        kw_buffer_bulk(&outgoing.targets[target].message, fields[i]);
}
