/*
 * A message consists of bulk strings: the round's ID, that of the target's previous round, "ahead" if that one was not
 * acknowledged yet, and the entries.
 */
#include "module/mover/transfer.h"

#include "module/lease/fence.h"
#include "module/lib/reply.h"
#include "module/mover/scores.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/clock.h"
#include "module/server/node_table.h"

enum { MESSAGE_PART = 194, ID_LEN = 24, RESEND_US = 250 * 1000, BYTES_PER_US = 10 };

struct target_state {
    struct kw_text node;
    char previous[ID_LEN + 1];
    struct kw_builder message;
    size_t header_length;
};

struct source_state {
    struct kw_text node;
    rm_string *message, *ack; /* owned, or NULL */
    rm_string *earlier;       /* the same; the message before one that was read ahead */
};

struct round_message {
    struct kw_text id, previous, ahead, entries;
};

static struct {
    struct kw_arena arena, round_arena;
    struct target_state *targets;
    size_t count;
    char id[ID_LEN + 1], previous[ID_LEN + 1];
    rm_string *earlier; /* owned; the previous round's message if this one was read ahead, or NULL */
    uint64_t sent_us;
    uint64_t resend_us; /* the delay doubles, because the bus buffers whatever a stalled target does not read */
} outgoing;

static struct kw_arena sources_arena;
static struct kw_arena_map sources; /* the server accepts messages only from the nodes that it knows */
static rm_context *calling;

static struct kw_text text_of(const char *id) {
    return (struct kw_text){id, strlen(id)};
}

static struct kw_text id_in(struct kw_text ack) {
    return (struct kw_text){ack.data, ack.len < ID_LEN ? ack.len : ID_LEN};
}

static struct kw_text call(struct kw_arena *arena, struct kw_text_list argv, unsigned flags KW_UNUSED) {
    rm_string **strings = kw_arena_alloc(arena, argv.count * sizeof(rm_string *));
    for (size_t i = 1; i < argv.count; i++) strings[i] = kw_string_new(argv.items[i]);
    const char *name = kw_arena_copy(arena, argv.items[0]).data;
    rm_reply *reply = rm.Call(calling, name, "E!v", strings + 1, argv.count - 1);
    for (size_t i = 1; i < argv.count; i++) rm.FreeString(NULL, strings[i]);
    if (!reply) return KW_TEXT("-ERR the server could not run the command\r\n");
    return kw_server_call_peek(reply).len ? kw_server_call_copy(arena, reply)
                                          : kw_server_call_recover_error(calling, arena, reply);
}

int kw_transfer_command(rm_context *context, rm_string **argv, int argc, kw_transfer_fn *run) {
    if (!(rm.GetContextFlags(context) & RM_IS_CLUSTER))
        return rm.ReplyWithError(context, "ERR this is not a cluster node");
    if (kw_fence_is_rejecting) return kw_fence_unleased_command(context, argv, argc);
    struct kw_arena arena = {0};
    struct kw_builder args = {.arena = &arena};
    for (int i = 0; i < argc; i++) kw_builder_push(&args, kw_text_of(argv[i]));
    calling = context;
    kw_server_call_is_running = true;
    int result = run(context, &arena, kw_builder_list(&args));
    kw_server_call_is_running = false;
    kw_arena_deinit(&arena);
    return result;
}

struct kw_part kw_transfer_part(struct kw_arena *arena, long long budget) {
    return (struct kw_part){
        call, 0, arena, rm.Milliseconds(), budget, .steps.arena = arena, .read_scores = kw_scores_read};
}

/* ---- On a target */

static void replace(rm_string **string, struct kw_text text) {
    if (*string) rm.FreeString(NULL, *string);
    *string = text.len ? kw_string_new(text) : NULL;
}

static struct kw_text contents(const rm_string *string) {
    return string ? kw_text_of(string) : KW_TEXT("");
}

/* The ID is empty if the message is invalid. */
static struct round_message parse_message(struct kw_text text) {
    struct round_message round = {.entries = text};
    bool is_valid = kw_reply_read_bulk(&round.entries, &round.id) &&
                    kw_reply_read_bulk(&round.entries, &round.previous) &&
                    kw_reply_read_bulk(&round.entries, &round.ahead);
    return is_valid ? round : (struct round_message){0};
}

static void on_message(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                       const unsigned char *payload, uint32_t length) {
    struct source_state *source =
        kw_arena_map_put(&sources, &sources_arena, (struct kw_text){sender, RM_NODE_ID_LEN}, sizeof(*source));
    struct kw_text message = {(const char *)payload, length};
    replace(&source->earlier, KW_TEXT(""));
    if (parse_message(message).ahead.len) {
        source->earlier = source->message;
        source->message = NULL;
    }
    replace(&source->message, message);
}

/* Returns true if the round is waiting to be applied. One that was read ahead also waits for its turn. */
static bool open_round(const struct source_state *source, struct kw_text id, struct round_message *round) {
    if (!source || id.len != ID_LEN) return false;

    *round = parse_message(contents(source->message));
    if (!kw_text_equals(round->id, id)) *round = parse_message(contents(source->earlier));
    if (!kw_text_equals(round->id, id)) return false;

    /* A source repeats a round whose acknowledgment is late. Applying it twice would duplicate a list's elements. */
    struct kw_text applied = id_in(contents(source->ack));
    if (kw_text_equals(applied, id)) return false;

    if (round->ahead.len) return kw_text_equals(round->previous, applied);
    return true;
}

bool kw_transfer_is_first(struct kw_text source, struct kw_text id) {
    struct round_message round;
    return open_round(kw_arena_map_get(&sources, source), id, &round) && round.previous.len == 0;
}

static bool read_entry(struct kw_text *entries, struct kw_transfer_entry *entry) {
    struct kw_text *fields[] = {&entry->copy, &entry->tag, &entry->event, &entry->steps};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields); i++)
        if (!kw_reply_read_bulk(entries, fields[i])) return false;
    return true;
}

/*
 * Adds the tags of the entries that fail to `ack`, so that the source starts those keys over. A whole value has no tag,
 * so its failure ends the round. Returns that error, or an empty text.
 */
static struct kw_text apply_entries(rm_context *context, struct kw_text entries, kw_transfer_apply_fn *apply,
                                    struct kw_builder *ack) {
    struct kw_arena scratch = {0};
    struct kw_text fatal = KW_TEXT("");
    while (!fatal.len) {
        struct kw_transfer_entry entry;
        if (!read_entry(&entries, &entry)) break;

        struct kw_part part = kw_transfer_part(&scratch, 0);
        apply(context, &part, &entry);
        if (part.error.len) {
            struct kw_text error = kw_arena_copy(ack->arena, kw_reply_head(part.error).text);
            rm.Log(context, "notice", "Discarding the copy of a key: %s", error.data);
            kw_builder_text(ack, kw_arena_join(ack->arena, KW_LIST(KW_TEXT(" "), entry.tag)));
            if (!entry.tag.len) fatal = error;
        }
        kw_arena_reset(&scratch);
    }
    kw_arena_deinit(&scratch);
    return fatal;
}

/* Applies an open round, and updates the acknowledgment. Returns the error of a whole value, or an empty text. */
static struct kw_text apply_round(rm_context *context, struct kw_arena *arena, struct source_state *source,
                                  const struct round_message *round, kw_transfer_apply_fn *apply) {
    /*
     * If this node has restarted or was flushed since the previous round, its copies may lack earlier parts. An empty
     * acknowledgment keeps the source from going on.
     */
    bool is_next = round->previous.len == 0 || kw_text_equals(round->previous, id_in(contents(source->ack)));
    if (!is_next) {
        replace(&source->ack, KW_TEXT(""));
        return KW_TEXT("");
    }

    /*
     * A source that reads ahead may never see the previous acknowledgment, and would then commit a copy that lacks a
     * part. This one therefore repeats the tags that have failed.
     */
    struct kw_builder ack = {.arena = arena};
    kw_builder_text(&ack, round->id);
    if (round->ahead.len) kw_builder_text(&ack, kw_text_from(contents(source->ack), round->previous.len));

    struct kw_text error = apply_entries(context, round->entries, apply, &ack);
    replace(&source->ack, error.len ? KW_TEXT("") : kw_builder_contents(&ack));
    return error;
}

int kw_transfer_apply(rm_context *context, struct kw_text node, struct kw_text id, kw_transfer_apply_fn *apply) {
    struct source_state *source = kw_arena_map_get(&sources, node);
    if (!source) return rm.ReplyWithStringBuffer(context, "", 0);

    struct kw_arena arena = {0};
    struct kw_text error = KW_TEXT("");
    struct round_message round;
    if (open_round(source, id, &round)) {
        error = apply_round(context, &arena, source, &round, apply);

        /* Only a later round that was read ahead is still needed. */
        replace(&source->earlier, KW_TEXT(""));
        if (kw_text_equals(parse_message(contents(source->message)).id, id)) replace(&source->message, KW_TEXT(""));
    }

    struct kw_text ack = contents(source->ack);
    int result =
        error.len ? rm.ReplyWithError(context, error.data) : rm.ReplyWithStringBuffer(context, ack.data, ack.len);
    kw_arena_deinit(&arena);
    return result;
}

bool kw_transfer_is_applied(struct kw_text node, struct kw_text id) {
    const struct source_state *source = kw_arena_map_get(&sources, node);
    return source && id.len == ID_LEN && kw_text_equals(id_in(contents(source->ack)), id);
}

void kw_transfer_forget(struct kw_text node) {
    for (size_t i = 0; i < sources.capacity; i++) {
        struct source_state *source = (struct source_state *)(void *)sources.cells[i];
        if (!source) continue;
        if (node.len && !kw_text_equals(source->node, node)) continue;

        replace(&source->message, KW_TEXT(""));
        replace(&source->earlier, KW_TEXT(""));
        replace(&source->ack, KW_TEXT(""));
    }
}

void kw_transfer_init(rm_context *context) {
    if (rm.RegisterClusterMessageReceiver) rm.RegisterClusterMessageReceiver(context, MESSAGE_PART, on_message);
}

/* ---- On a source */

void kw_transfer_start(struct kw_text_list ids) {
    kw_arena_deinit(&outgoing.arena);
    kw_arena_deinit(&outgoing.round_arena);
    replace(&outgoing.earlier, KW_TEXT(""));
    memset(&outgoing, 0, sizeof(outgoing));
    if (ids.count) outgoing.targets = kw_arena_alloc(&outgoing.arena, ids.count * sizeof(*outgoing.targets));
    for (size_t i = 0; i < ids.count; i++)
        outgoing.targets[outgoing.count++] =
            (struct target_state){.node = kw_arena_copy(&outgoing.arena, ids.items[i])};
}

struct kw_text kw_transfer_id(void) {
    return text_of(outgoing.id);
}

bool kw_transfer_has_entries(size_t target) {
    return target < outgoing.count && outgoing.targets[target].message.len > outgoing.targets[target].header_length;
}

void kw_transfer_send(void) {
    outgoing.sent_us = kw_server_clock_us();
    for (size_t i = 0; i < outgoing.count; i++) {
        struct target_state *target = &outgoing.targets[i];
        struct kw_text message = kw_builder_contents(&target->message);
        bool is_local = kw_text_equals(target->node, text_of(kw_node_table_own_id()));
        if (target->node.len != RM_NODE_ID_LEN) continue;

        /* The target of a slot migration acknowledges every round, even an empty one. */
        bool gets_empty_rounds = outgoing.count == 1 && !is_local;
        if (!kw_transfer_has_entries(i) && !gets_empty_rounds) continue;

        memcpy(target->previous, outgoing.id, sizeof(outgoing.id));
        outgoing.resend_us += message.len / BYTES_PER_US;
        if (is_local)
            on_message(NULL, target->node.data, MESSAGE_PART, (const unsigned char *)message.data,
                       (uint32_t)message.len);
        else
            rm.SendClusterMessage(kw_context, target->node.data, MESSAGE_PART, message.data, (uint32_t)message.len);
    }
}

static void begin_round(bool is_ahead) {
    replace(&outgoing.earlier, is_ahead ? kw_builder_contents(&outgoing.targets[0].message) : KW_TEXT(""));
    memcpy(outgoing.previous, outgoing.id, sizeof(outgoing.id));
    rm.GetRandomBytes((unsigned char *)outgoing.id, ID_LEN);
    for (size_t i = 0; i < ID_LEN; i++) outgoing.id[i] = (char)('a' + (outgoing.id[i] & 15));
    outgoing.resend_us = RESEND_US;
    kw_arena_deinit(&outgoing.round_arena);
    for (size_t i = 0; i < outgoing.count; i++) {
        struct target_state *target = &outgoing.targets[i];
        target->message = (struct kw_builder){.arena = &outgoing.round_arena};
        kw_builder_bulk(&target->message, kw_transfer_id());
        kw_builder_bulk(&target->message, text_of(target->previous));
        kw_builder_bulk(&target->message, is_ahead ? KW_TEXT("ahead") : KW_TEXT(""));
        target->header_length = target->message.len;
    }
}

static bool lacks_one_round(struct kw_text ack) {
    return outgoing.previous[0] && kw_text_equals(id_in(ack), text_of(outgoing.previous));
}

static bool lacks_two_rounds(struct kw_text ack) {
    return outgoing.earlier && kw_text_equals(id_in(ack), parse_message(contents(outgoing.earlier)).previous);
}

bool kw_transfer_read_ahead(struct kw_text ack) {
    if (outgoing.count != 1 || !lacks_one_round(ack)) return false;
    begin_round(true);
    return true;
}

struct kw_text kw_transfer_next_id(struct kw_text ack) {
    return text_of(lacks_two_rounds(ack) ? outgoing.previous : outgoing.id);
}

/* Sends the rounds that follow `ack` again, because the cluster bus drops messages when a connection breaks. */
static void resend(struct kw_text ack) {
    outgoing.resend_us *= 2;
    if (lacks_two_rounds(ack)) {
        struct kw_text earlier = contents(outgoing.earlier);
        rm.SendClusterMessage(kw_context, outgoing.targets[0].node.data, MESSAGE_PART, earlier.data,
                              (uint32_t)earlier.len);
    }
    kw_transfer_send();
}

/* Returns true if the source still has every round that follows `ack`. */
static bool can_resend(struct kw_text ack) {
    if (!outgoing.previous[0]) return true; /* the first round depends on no other */
    return lacks_one_round(ack) || lacks_two_rounds(ack);
}

enum kw_transfer_round kw_transfer_advance(struct kw_text ack) {
    bool is_pending = outgoing.id[0] && !kw_text_equals(id_in(ack), kw_transfer_id());
    if (!is_pending) {
        begin_round(false);
        return KW_TRANSFER_ROUND_NEW;
    }

    if (!can_resend(ack)) return KW_TRANSFER_ROUND_LOST;
    if (kw_server_clock_us() - outgoing.sent_us >= outgoing.resend_us) resend(ack);
    return KW_TRANSFER_ROUND_PENDING;
}

void kw_transfer_add(size_t target, const struct kw_transfer_entry *entry) {
    const struct kw_text fields[] = {entry->copy, entry->tag, entry->event, entry->steps};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields) && target < outgoing.count; i++)
        kw_builder_bulk(&outgoing.targets[target].message, fields[i]);
}
