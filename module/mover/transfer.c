/* A message consists of bulk strings: the round's ID, that of the target's previous round, and the entries. */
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
} source_state;

static struct {
    kw_arena arena, round_arena;
    target_state *targets;
    size_t count;
    char id[ID_LENGTH + 1], previous[ID_LENGTH + 1];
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

kw_part kw_transfer_part(kw_arena *arena, long long budget) {
    return (kw_part){call, 0, arena, rm.Milliseconds(), budget, .steps.arena = arena};
}

/* ---- On a target */

static void replace(rm_string **string, kw_text text) {
    if (*string) rm.FreeString(NULL, *string);
    *string = text.length ? kw_string_new(text) : NULL;
}

static kw_text contents(const rm_string *string) {
    return string ? kw_text_of(string) : KW_TEXT("");
}

static void on_message(rm_context *context KW_UNUSED, const char *sender, uint8_t type KW_UNUSED,
                       const unsigned char *payload, uint32_t length) {
    source_state *source = kw_table_put(&sources, &sources_arena, (kw_text){sender, RM_NODE_ID_LENGTH}, sizeof *source);
    replace(&source->message, (kw_text){(const char *)payload, length});
}

/* Returns true if the round is waiting to be applied. */
static bool open_round(const source_state *source, kw_text id, kw_text *previous, kw_text *entries) {
    kw_text arrived;
    *entries = contents(source ? source->message : NULL);
    return source && kw_text_read_bulk(entries, &arrived) && kw_text_read_bulk(entries, previous) &&
           id.length == ID_LENGTH && kw_text_equals(arrived, id) && !kw_text_equals(id_in(contents(source->ack)), id);
}

bool kw_transfer_is_first(kw_text source, kw_text id) {
    kw_text previous, entries;
    return open_round(kw_table_get(&sources, source), id, &previous, &entries) && previous.length == 0;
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
    kw_text previous, entries, error = KW_TEXT("");
    source_state *source = kw_table_get(&sources, node);
    if (open_round(source, id, &previous, &entries)) {
        bool is_next = previous.length == 0 || kw_text_equals(previous, id_in(contents(source->ack)));
        kw_buffer_text(&ack, id);
        if (is_next) error = apply_entries(context, entries, apply, &ack);
        replace(&source->ack, is_next && !error.length ? kw_buffer_contents(&ack) : KW_TEXT(""));
        replace(&source->message, KW_TEXT(""));
    }
    kw_text reply = contents(source ? source->ack : NULL);
    int result = error.length ? rm.ReplyWithError(context, error.bytes)
                              : rm.ReplyWithStringBuffer(context, reply.bytes, reply.length);
    kw_arena_clear(&arena);
    return result;
}

void kw_transfer_forget(kw_text node) {
    for (size_t i = 0; i < sources.capacity; i++) {
        source_state *source = (source_state *)(void *)sources.cells[i];
        if (!source || (node.length && !kw_text_equals(source->node, node))) continue;
        replace(&source->message, KW_TEXT(""));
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

static void begin_round(void) {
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
        target->header_length = target->message.length;
    }
}

kw_round kw_transfer_advance(kw_text ack) {
    if (!outgoing.id[0] || kw_text_equals(id_in(ack), kw_transfer_id())) {
        begin_round();
        return KW_ROUND_NEW;
    }
    if (outgoing.previous[0] && !kw_text_equals(id_in(ack), text_of(outgoing.previous))) return KW_ROUND_LOST;
    if (kw_server_clock_us() - outgoing.sent_us >= outgoing.resend_us) {
        outgoing.resend_us *= 2;
        kw_transfer_send();
    }
    return KW_ROUND_PENDING;
}

void kw_transfer_add(size_t target, const kw_transfer_entry *entry) {
    const kw_text fields[] = {entry->copy, entry->tag, entry->event, entry->steps};
    for (size_t i = 0; i < KW_ARRAY_LEN(fields) && target < outgoing.count; i++)
        kw_buffer_bulk(&outgoing.targets[target].message, fields[i]);
}
