/*
 * Replies to a script's calls from prefetched reads, and from what its own writes have made of a member. The keys are
 * locked or watched, so only the script's writes can invalidate that knowledge. Each hop rebuilds it during the replay.
 *
 * A write on another shard is deferred only if it cannot fail and its reply is certain. It stays out of the journal, so
 * the next hop on that shard runs it during the replay, before any later call on its key.
 */
#include "module/txn/hop/prediction.h"

#include "module/txn/step/command.h"

#include <string.h>

enum { MAX_MEMBER_BYTES = 16 << 20 }; /* per hop; further writes count as changes of the whole key */

/* The first byte of a probe's ID. */
enum { RESP2_READ = '2', RESP3_READ = '3' };

/* The script's last write to a member. */
struct member_write {
    struct kw_text id;
    size_t position;
    enum { UNKNOWN, PRESENT, ABSENT } outcome;
};

/* ---- Probes */

static struct kw_prediction_probe new_probe(struct kw_hop *h, char kind, struct kw_text_list argv,
                                            const struct kw_point_command *command) {
    struct kw_builder id = {.arena = &h->step->scratch};
    kw_builder_append(&id, &kind, 1);
    kw_builder_strings(&id, argv);
    return (struct kw_prediction_probe){kw_builder_contents(&id),
                                        command && command->member ? argv.items[2] : (struct kw_text){0}, command};
}

struct kw_prediction_probe kw_prediction_probe_for(struct kw_hop *h, const struct kw_journal_call *call) {
    struct kw_text_list argv = call->argv;
    bool has_one_key = argv.count >= 2 && call->keys.count == 1 && kw_text_equals(argv.items[1], call->keys.items[0]);
    if (!has_one_key || h->journal.is_emulating) return (struct kw_prediction_probe){.id = TEXT("")};
    const struct kw_point_command *command = kw_point_command_find(argv);
    char kind = h->resp == 3 ? RESP3_READ : RESP2_READ;
    if (!call->writes) {
        bool is_random = strcasestr(kw_arena_copy(&h->step->scratch, call->name).data, "rand");
        return is_random ? (struct kw_prediction_probe){.id = TEXT("")} : new_probe(h, kind, argv, command);
    }
    if (!command || !command->probe) return (struct kw_prediction_probe){.id = TEXT("")};
    const struct kw_text read[] = {
        {command->probe, strlen(command->probe)}, argv.items[1], argv.items[command->member]};
    return new_probe(h, kind, (struct kw_text_list){read, command->member ? 3 : 2}, command);
}

struct kw_text_list kw_prediction_probe_argv(struct kw_hop *h, const struct kw_prediction_probe *probe) {
    return kw_reply_strings(&h->step->scratch, kw_text_from(probe->id, 1));
}

struct kw_prediction_probe kw_prediction_vary_probe(struct kw_hop *h, const struct kw_prediction_probe *model,
                                                    struct kw_text_list argv) {
    return new_probe(h, model->id.data[0], argv, model->command);
}

size_t kw_prediction_prefetch(struct kw_hop *h, const struct kw_prediction_probe *probe, struct kw_text_list argv) {
    struct kw_text reply = kw_step_command_call(h->step, argv, probe->id.data[0] == RESP3_READ ? KW_CALL_RESP3 : 0);
    kw_journal_add(&h->journal, probe->id, (uint32_t)h->journal.position, reply);
    return probe->id.len + reply.len;
}

/* ---- What the script has written */

static enum kw_point_scope scope_of(const struct kw_prediction_probe *probe) {
    return probe->command ? probe->command->scope : KW_WHOLE_KEY;
}

static struct kw_text member_id(struct kw_hop *h, const struct kw_hop_key *key, struct kw_text member) {
    uintptr_t address = (uintptr_t)key;
    struct kw_text prefix = {(const char *)&address, sizeof(address)};
    return kw_arena_join(&h->step->scratch, LIST(prefix, member));
}

/*
 * Returns the last write that can have changed the probe's reply. Writes to other members do not count, provided that
 * they are for the same type: after an SADD has created the key, a ZSCORE that used to return nil fails.
 */
static struct member_write last_change(struct kw_hop *h, const struct kw_prediction_probe *probe,
                                       const struct kw_hop_key *key) {
    bool ignores_others = scope_of(probe) != KW_WHOLE_KEY && scope_of(probe) == key->write_scope;
    struct member_write last = {.position = ignores_others ? key->scope_since : key->last_write};
    if (last.position < h->journal.last_flush) last.position = h->journal.last_flush;
    if (!ignores_others) return last;
    const struct member_write *own = kw_arena_map_get(&h->journal.members, member_id(h, key, probe->member));
    return own && own->position > last.position ? *own : last;
}

/* `reply` is empty if the write has yet to run. */
static void note_write(struct kw_hop *h, const struct kw_prediction_probe *probe, struct kw_hop_key *key,
                       struct kw_text reply) {
    struct kw_journal *journal = &h->journal;
    bool has_room = journal->member_bytes + probe->member.len < MAX_MEMBER_BYTES;
    enum kw_point_scope scope = has_room ? scope_of(probe) : KW_WHOLE_KEY;
    if (scope != key->write_scope) key->scope_since = key->last_write;
    key->write_scope = scope;
    key->last_write = journal->position;
    if (scope == KW_WHOLE_KEY) return;
    struct kw_text id = member_id(h, key, probe->member);
    struct member_write *write = kw_arena_map_put(&journal->members, &h->step->arena, id, sizeof(*write));
    if (!write->position) journal->member_bytes += sizeof(*write) + id.len;
    write->position = journal->position;
    write->outcome = UNKNOWN;
    if (reply.len == 0 || kw_reply_is_error(reply)) return;
    if (probe->command->reply == KW_IF_ABSENT) write->outcome = PRESENT;
    if (probe->command->reply == KW_IF_PRESENT) write->outcome = ABSENT;
}

/* ---- Replies */

const struct kw_journal_entry *kw_prediction_find_prefetched(struct kw_hop *h, const struct kw_prediction_probe *probe,
                                                             const struct kw_hop_key *key) {
    const struct kw_journal_entry *entry = kw_arena_map_get(&h->journal.past, probe->id);
    return entry && entry->tag > last_change(h, probe, key).position ? entry : NULL;
}

/* Returns an empty text unless the call's reply is certain. */
static struct kw_text predict(struct kw_hop *h, const struct kw_journal_call *call,
                              const struct kw_prediction_probe *probe, const struct kw_hop_key *key) {
    if (probe->id.len == 0) return TEXT("");
    const struct kw_journal_entry *prefetched = kw_prediction_find_prefetched(h, probe, key);
    if (!call->writes) return prefetched ? prefetched->reply : TEXT("");
    if (!kw_journal_may_defer(h)) return TEXT("");
    if (!h->has_written) return TEXT(""); /* a script's first write fails if its node is above maxmemory */
    struct kw_arena *arena = &h->step->scratch;
    if (prefetched) return kw_point_command_predict(arena, probe->command, call->argv, prefetched->reply);
    struct member_write last = last_change(h, probe, key);
    if (last.outcome == UNKNOWN || probe->command->reply == KW_SUM) return TEXT("");
    struct kw_text presence = last.outcome == PRESENT ? TEXT(":1\r\n") : TEXT(":0\r\n");
    return kw_point_command_predict(arena, probe->command, call->argv, presence);
}

/* Earlier hops have continued with the predicted reply, so a write that fails after all ends the script. */
static void run_predicted_write(struct kw_hop *h, const struct kw_journal_call *call) {
    if (!kw_hop_key_prepare_write(h, call->keys)) return;
    struct kw_text result = kw_step_command_call(h->step, call->argv, 0);
    if (kw_reply_is_error(result)) kw_journal_fail(h, result);
}

bool kw_prediction_intercept(struct kw_hop *h, const struct kw_journal_call *call,
                             const struct kw_prediction_probe *probe, struct kw_text *reply) {
    struct kw_journal *journal = &h->journal;
    if (call->keys.count == 0) return false;
    struct kw_hop_key *key = kw_hop_key_get(h, call->keys.items[0]);
    const struct kw_journal_entry *recorded = kw_journal_at(journal, journal->position);
    struct kw_text known = recorded ? recorded->reply : predict(h, call, probe, key);
    if (call->writes) {
        for (size_t i = 0; i < call->keys.count; i++)
            note_write(h, probe, kw_hop_key_get(h, call->keys.items[i]), known);
    }
    if (recorded || known.len == 0) return false;

    kw_journal_note_use(h, call, key, known);
    if (call->writes) {
        if (!kw_hop_key_acquire(h, key)) {
            if (!journal->deferred) journal->deferred = key;
            *reply = known;
            return true;
        }
        run_predicted_write(h, call);
    }
    if (!h->is_suspended) *reply = kw_journal_record(h, known);
    return true;
}
