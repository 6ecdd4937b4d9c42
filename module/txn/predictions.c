/*
 * Replies to a script's calls from prefetched reads, and from what its own writes have made of a member. The keys are
 * locked or watched, so only the script's writes can invalidate that knowledge. Each hop rebuilds it during the replay.
 *
 * A write on another shard is deferred only if it cannot fail and its reply is certain. It stays out of the journal, so
 * the next hop on that shard runs it during the replay, before any later call on its key.
 */
#include "module/txn/predictions.h"

#include <string.h>

enum { MAX_MEMBER_BYTES = 16 << 20 }; /* per hop; further writes count as changes of the whole key */

/* The first byte of a probe's ID. */
enum { RESP2_READ = '2', RESP3_READ = '3', PERSISTENT_FIELD = 'p' };

/* The script's last write to a member. */
typedef struct {
    kw_text id;
    size_t position;
    enum { UNKNOWN, PRESENT, ABSENT } outcome;
} member_write;

/* ---- Probes */

static kw_probe new_probe(kw_hop *h, char kind, kw_list argv, const kw_point_command *command) {
    kw_buffer id = {.arena = &h->step->scratch};
    kw_buffer_append(&id, &kind, 1);
    kw_buffer_strings(&id, argv);
    return (kw_probe){kw_buffer_contents(&id), command && command->member ? argv.items[2] : (kw_text){0}, command};
}

kw_probe kw_prediction_probe(kw_hop *h, const kw_call *call) {
    kw_list argv = call->argv;
    bool has_one_key = argv.count >= 2 && call->keys.count == 1 && kw_text_equals(argv.items[1], call->keys.items[0]);
    if (!has_one_key || h->journal.is_emulating) return (kw_probe){.id = TEXT("")};
    const kw_point_command *command = kw_point_command_find(argv);
    char kind = h->resp == 3 ? RESP3_READ : RESP2_READ;
    if (!call->writes) {
        bool is_random = strcasestr(kw_arena_copy(&h->step->scratch, call->name).bytes, "rand");
        return is_random ? (kw_probe){.id = TEXT("")} : new_probe(h, kind, argv, command);
    }
    if (!command || !command->probe) return (kw_probe){.id = TEXT("")};
    if (command->scope == KW_HASH_MEMBER && command->reply == KW_SUM) kind = PERSISTENT_FIELD;
    const kw_text read[] = {{command->probe, strlen(command->probe)}, argv.items[1], argv.items[command->member]};
    return new_probe(h, kind, (kw_list){read, command->member ? 3 : 2}, command);
}

kw_list kw_prediction_probe_argv(kw_hop *h, const kw_probe *probe) {
    return kw_reply_strings(&h->step->scratch, kw_text_from(probe->id, 1));
}

kw_probe kw_prediction_vary_probe(kw_hop *h, const kw_probe *model, kw_list argv) {
    return new_probe(h, model->id.bytes[0], argv, model->command);
}

static bool field_may_expire(kw_step *s, kw_text key, kw_text field) {
    kw_list argv = LIST(TEXT("HPTTL"), key, TEXT("FIELDS"), TEXT("1"), field);
    if (!s->server->describe(argv)) return false;
    return !kw_text_equals(s->server->call(&s->scratch, argv, KW_CALL_READ), TEXT("*1\r\n:-1\r\n"));
}

size_t kw_prediction_prefetch(kw_hop *h, const kw_probe *probe, kw_list argv) {
    kw_step *s = h->step;
    char kind = probe->id.bytes[0];
    kw_text reply = s->server->call(&s->scratch, argv, KW_CALL_CLIENT | (kind == RESP3_READ ? KW_CALL_RESP3 : 0));
    /*
     * A lock suspends the expiration of a key, but not of a field. If a field of 5 expired before a deferred HINCRBY
     * ran, the script would have seen 6, and the hash would have 1. After an error, the write is not deferred.
     */
    bool is_field = kind == PERSISTENT_FIELD && kw_reply_head(reply).type == '$';
    if (is_field && field_may_expire(s, argv.items[1], probe->member)) reply = TEXT("-EXPIRES\r\n");
    kw_journal_add(&h->journal, probe->id, (uint32_t)h->journal.position, reply);
    return probe->id.length + reply.length;
}

/* ---- What the script has written */

static kw_point_scope scope_of(const kw_probe *probe) {
    return probe->command ? probe->command->scope : KW_WHOLE_KEY;
}

static kw_text member_id(kw_hop *h, const kw_key *key, kw_text member) {
    uintptr_t address = (uintptr_t)key;
    kw_text prefix = {(const char *)&address, sizeof address};
    return kw_arena_join(&h->step->scratch, LIST(prefix, member));
}

/*
 * Returns the last write that can have changed the probe's reply. Writes to other members do not count, provided that
 * they are for the same type: after an SADD has created the key, a ZSCORE that used to return nil fails.
 */
static member_write last_change(kw_hop *h, const kw_probe *probe, const kw_key *key) {
    bool ignores_others = scope_of(probe) != KW_WHOLE_KEY && scope_of(probe) == key->write_scope;
    member_write last = {.position = ignores_others ? key->scope_since : key->last_write};
    if (last.position < h->journal.last_flush) last.position = h->journal.last_flush;
    if (!ignores_others) return last;
    const member_write *own = kw_table_get(&h->journal.members, member_id(h, key, probe->member));
    return own && own->position > last.position ? *own : last;
}

/* `reply` is empty if the write has yet to run. */
static void note_write(kw_hop *h, const kw_probe *probe, kw_key *key, kw_text reply) {
    kw_journal *journal = &h->journal;
    bool has_room = journal->member_bytes + probe->member.length < MAX_MEMBER_BYTES;
    kw_point_scope scope = has_room ? scope_of(probe) : KW_WHOLE_KEY;
    if (scope != key->write_scope) key->scope_since = key->last_write;
    key->write_scope = scope;
    key->last_write = journal->position;
    if (scope == KW_WHOLE_KEY) return;
    kw_text id = member_id(h, key, probe->member);
    member_write *write = kw_table_put(&journal->members, &h->step->arena, id, sizeof *write);
    if (!write->position) journal->member_bytes += sizeof *write + id.length;
    write->position = journal->position;
    write->outcome = UNKNOWN;
    if (reply.length == 0 || kw_reply_is_error(reply)) return;
    if (probe->command->reply == KW_IF_ABSENT) write->outcome = PRESENT;
    if (probe->command->reply == KW_IF_PRESENT) write->outcome = ABSENT;
}

/* ---- Replies */

const kw_entry *kw_prediction_find_prefetched(kw_hop *h, const kw_probe *probe, const kw_key *key) {
    const kw_entry *entry = kw_table_get(&h->journal.past, probe->id);
    return entry && entry->tag > last_change(h, probe, key).position ? entry : NULL;
}

/* Returns an empty text unless the call's reply is certain. */
static kw_text predict(kw_hop *h, const kw_call *call, const kw_probe *probe, const kw_key *key) {
    if (probe->id.length == 0) return TEXT("");
    const kw_entry *prefetched = kw_prediction_find_prefetched(h, probe, key);
    if (!call->writes) return prefetched ? prefetched->reply : TEXT("");
    if (!h->has_written) return TEXT(""); /* a script's first write fails if its node is above maxmemory */
    kw_arena *arena = &h->step->scratch;
    if (prefetched) return kw_point_command_predict(arena, probe->command, call->argv, prefetched->reply);
    member_write last = last_change(h, probe, key);
    if (last.outcome == UNKNOWN || probe->command->reply == KW_SUM) return TEXT("");
    kw_text presence = last.outcome == PRESENT ? TEXT(":1\r\n") : TEXT(":0\r\n");
    return kw_point_command_predict(arena, probe->command, call->argv, presence);
}

bool kw_prediction_intercept(kw_hop *h, const kw_call *call, const kw_probe *probe, kw_text *reply) {
    kw_journal *journal = &h->journal;
    if (call->keys.count == 0) return false;
    kw_key *key = kw_hop_key(h, call->keys.items[0]);
    const kw_entry *recorded = kw_journal_at(journal, journal->position);
    kw_text known = recorded ? recorded->reply : predict(h, call, probe, key);
    for (size_t i = 0; call->writes && i < call->keys.count; i++)
        note_write(h, probe, kw_hop_key(h, call->keys.items[i]), known);
    if (recorded || known.length == 0) return false;
    kw_call_note_use(h, call, key, known);
    if (call->writes && !kw_hop_acquire(h, key)) {
        if (!journal->deferred) journal->deferred = key;
        *reply = known;
        return true;
    }
    if (call->writes && kw_hop_prepare_write(h, call->keys)) {
        /* Earlier hops have continued with the predicted reply. */
        kw_text result = h->step->server->call(&h->step->scratch, call->argv, KW_CALL_CLIENT);
        if (kw_reply_is_error(result)) kw_journal_fail(h, result);
    }
    if (!h->is_suspended) *reply = kw_call_finish(h, known);
    return true;
}
