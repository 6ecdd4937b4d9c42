/*
 * STAGE, COPY, UNSTAGE and DISCARD, and LOCK and SEND for large keys. The source sends each part directly to the
 * target, and the leader passes only the acknowledgments. docs/internals/migration.md describes the protocol,
 * and module/mover/slot_copies.c has the nodes' side.
 *
 * In each step, the source gets the target's latest acknowledgment and sends the next part (on_sent()). The target then
 * applies it to a hidden copy (on_applied()). Clients keep using the keys, and later parts carry their changes. Once
 * the copies have caught up and the slot is open, LOCK locks the keys and COPY sends the last changes. SEND deletes the
 * keys on the source, and renames the copies on the target.
 *
 * While there is more to read and no key is locked, the nodes work at the same time: the source reads a part, the
 * target applies the previous one, and its replicas apply earlier ones. Otherwise, the nodes take turns.
 */
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "base/log.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

enum { STATUS, PART_ID, COST, CHANGE_COST, COPIED_BYTES, SOURCE_US, REPLY_FIELDS }; /* of send_part.lua */
enum { ACK, TARGET_US };                                                            /* of KW.PARTS APPLY */
enum { REPLICA_WAIT_MS = 100, UNCONFIRMED_MAX = 8, MISSES_MAX = 8 };
enum { OVERHEAD_US = 250 }; /* what a part costs a node outside the module: the script, the sockets and the AOF */

static bool on_waited(struct kw_migration *mig, const redisReply *reply) {
    if (!reply || mig->task.closing) return false;
    mig->step_achieved &= kw_redis_reply_int(reply, 0) >= kw_migration_replicas_count_in_sync(mig, &mig->to);
    if (!mig->step_achieved) mig->parts.unconfirmed = UNCONFIRMED_MAX - 1; /* the next part waits too */
    return true;
}

/* Keeps the copy from running ahead of the target's replicas, which durable writes and the lease depend on. */
static void wait_for_replicas(struct kw_migration *mig) {
    kw_migration_step_command(mig, &mig->to, on_waited, "WAIT %lld %d",
                              kw_migration_replicas_count_in_sync(mig, &mig->to), REPLICA_WAIT_MS);
}

/* ---- before the window opens */

/*
 * A node runs commands in another node's slot only while it imports that slot. It imports from itself here, so that
 * proxies do not take the slot for an open one.
 *
 * Valkey claims an importing slot, which makes the source delete its keys, once the node in the mark is a primary that
 * does not claim it. That can be a source without a lease, or the former primary of a replica that has inherited the
 * mark. Valkey therefore gets no mark (module/mover/foreign_keys.h), and some types only after the slot has opened.
 */
void kw_migration_parts_stage(struct kw_migration *mig) {
    mig->parts.has_ack = false;
    mig->parts.outcome = KW_COPY_RUNNING;
    kw_migration_repair_unknown_slots(mig);
    if (kw_migration_is_valkey(mig, &mig->to)) return;

    struct kw_node_command call = {0};
    kw_node_command_words(&call, "CLUSTER SETSLOT %d IMPORTING %s", mig->parts.slot, mig->to.id);
    kw_migration_step_send_native(mig, &mig->to, &call, kw_migration_step_check_reply);
}

/* Ends the import, because clients could otherwise follow ASK to the target between MARK and ACCEPT (see mark.c). */
void kw_migration_parts_unstage(struct kw_migration *mig) {
    if (kw_migration_is_valkey(mig, &mig->to)) return;
    kw_migration_step_unmark(mig, &mig->to, (unsigned)mig->parts.slot);
}

static bool on_discarded(struct kw_migration *mig, const redisReply *reply) {
    mig->step_achieved &= kw_redis_reply_int(reply, 0) == 1;
    return kw_migration_step_check_reply(mig, reply);
}

static void send_discard(struct kw_migration *mig, kw_migration_reply_fn *on_reply) {
    if (!kw_migration_probe(mig, &mig->to)->info.has_module) return;
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_parts, 0);
    kw_node_command_words(&call, "DISCARD %s", mig->from.id);
    kw_migration_step_append_slots(&call, &mig->op.window);
    kw_migration_step_send(mig, &mig->to, &call, on_reply);
}

void kw_migration_parts_delete_copies(struct kw_migration *mig) {
    send_discard(mig, on_discarded);
}

/*
 * After a failover or a change of the leader, MIGRATE sends a whole slot of which the target already has copies. If
 * both did not fit, the slot would stay open forever. Each call deletes at least as many copies as a batch has keys,
 * and the next batch makes up for one that fails. Only a slot with a window of its own has copies of small keys.
 */
void kw_migration_parts_make_room(struct kw_migration *mig) {
    if (kw_slot_set_count(&mig->op.window) == 1) send_discard(mig, kw_migration_step_ignore_error);
}

/* The step does not wait for the source, which may be down. It eventually stops tracking the keys by itself. */
void kw_migration_parts_discard(struct kw_migration *mig) {
    mig->parts.lacks_memory |= kw_migration_is_full(&kw_migration_probe(mig, &mig->to)->info);
    kw_migration_parts_delete_copies(mig);
    wait_for_replicas(mig);
    kw_migration_parts_unstage(mig);
    struct kw_node_command stop = {0};
    kw_node_command_words(&stop, "KW.PARTS START %s 0", mig->to.id);
    (void)kw_node_command_send(&stop, kw_migration_authority(mig), mig->from.link, NULL, NULL);
}

/* ---- one part */

/*
 * The slower node determines the size of a part and the pause after it. The nodes measure their own time, because a
 * round trip includes the network and the clients' commands, and a pause is up to nine times as long as the work. The
 * time for changes does not count, because a longer pause would only collect more of them.
 */
static void record_work(struct kw_migration *mig, uint64_t target_us) {
    const struct kw_migration_part *part = &mig->parts.applying;
    uint64_t busy_us = MAX(target_us, part->source_us);
    uint64_t change_us = busy_us * part->change_cost / (1ULL + part->cost + part->change_cost);
    struct kw_pace_work work = {part->cost / KW_MIGRATION_KEY_BYTES, mig->step_started_us + change_us,
                                OVERHEAD_US + busy_us - change_us};
    if (kw_migration_window_must_hurry(mig)) kw_pace_hurry(&mig->pace);
    kw_pace_record_work(&mig->pace, &mig->options.settings->migration, &work, kw_clock_us());
}

static void send_apply(struct kw_migration *mig);

/* APPLY can overtake its part, which travels on the cluster bus. Repeating it is much cheaper than taking turns. */
static bool may_repeat_apply(const struct kw_migration *mig) {
    if (mig->parts.misses >= MISSES_MAX || mig->parts.slot < 0) return false;
    return kw_migration_step_can_continue(mig, &mig->to);
}

static bool on_applied(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_parts *parts = &mig->parts;
    const redisReply *ack = kw_redis_reply_at(reply, ACK);

    /* A part can be repeated, so a late script does not fail the step. */
    if (!kw_migration_step_check_reply(mig, reply)) return mig->is_late;
    if (!kw_redis_reply_is(ack, REDIS_REPLY_STRING)) return false;

    bool is_missing = strncmp(ack->str, parts->applying.id, strlen(parts->applying.id)) != 0;
    if (is_missing) {
        parts->misses++;
        if (may_repeat_apply(mig)) {
            send_apply(mig);
            return true;
        }
    }

    record_work(mig, (uint64_t)kw_redis_reply_int(kw_redis_reply_at(reply, TARGET_US), 0));
    kw_str_set(&parts->ack, ack->str, ack->len);
    parts->has_ack = true;

    bool is_applied = parts->applying.id[0] && strcmp(ack->str, parts->applying.id) == 0;
    if (!is_applied) return true;
    mig->stall = (struct kw_migration_stall){0};
    if (parts->applying.is_ready) parts->outcome = KW_COPY_READY;
    return true;
}

/* lua/scripts/migration/send_part.lua describes the modes. */
static const char *mode_of(const struct kw_migration *mig) {
    if (mig->op.step == KW_MIGRATION_STAGING) return kw_migration_is_valkey(mig, &mig->to) ? "foreign" : "stage";
    switch (mig->step.action) {
    case KW_MIGRATION_COPY: return mig->progress.batch == KW_BATCH_LOCKED ? "finish" : "follow";
    case KW_MIGRATION_LOCK: return "lock";
    default: return "commit";
    }
}

static void send_apply(struct kw_migration *mig) {
    const struct kw_migration_parts *parts = &mig->parts;
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_parts, 0);
    kw_node_command_words(&call, "APPLY %s %d %s %s", mig->from.id, parts->slot, mode_of(mig), parts->applying.id);
    kw_control_link_cork(mig->to.link, true);
    kw_migration_step_send_asking(mig, &call, on_applied);
    if (parts->unconfirmed == 0) wait_for_replicas(mig);
    kw_control_link_cork(mig->to.link, false);
}

static void apply(struct kw_migration *mig, const struct kw_migration_part *part) {
    struct kw_migration_parts *parts = &mig->parts;
    parts->applying = *part;
    parts->misses = 0;
    parts->unconfirmed = parts->reads_ahead ? (parts->unconfirmed + 1) % UNCONFIRMED_MAX : 0;
    send_apply(mig);
}

/* Renames the copies of the keys that the source has deleted. After a failure, ACCEPT does so from the backup key. */
static void install(struct kw_migration *mig, const redisReply *reply) {
    struct kw_node_command call = kw_migration_repair_script(mig, 0);
    for (size_t i = REPLY_FIELDS; i < reply->elements; i++)
        kw_node_command_arg(&call, reply->element[i]->str, reply->element[i]->len);
    mig->keys += (reply->elements - REPLY_FIELDS) / 2;
    mig->copied_bytes.committed += mig->copied_bytes.pending;
    kw_migration_step_send_asking(mig, &call, kw_migration_step_check_reply);
}

/* A part that is neither applied nor kept here is not lost, because the source names it again in the next step. */
static void take_part(struct kw_migration *mig, redisReply *const *fields) {
    struct kw_migration_part part = {
        .is_ready = kw_redis_reply_text_is(fields[STATUS], "ready"),
        .cost = (unsigned)kw_redis_reply_int(fields[COST], 0),
        .change_cost = (unsigned)kw_redis_reply_int(fields[CHANGE_COST], 0),
        .source_us = (uint64_t)kw_redis_reply_int(fields[SOURCE_US], 0),
    };
    snprintf(part.id, sizeof(part.id), "%s", kw_redis_reply_string(fields[PART_ID]));
    mig->copied_bytes.pending = (unsigned long long)kw_redis_reply_int(fields[COPIED_BYTES], 0);

    bool is_unlocked = mig->step.action == KW_MIGRATION_COPY && mig->progress.batch == KW_BATCH_NONE;
    bool has_more_to_read = !part.is_ready && part.cost > 0;
    if (is_unlocked && has_more_to_read) {
        mig->parts.next = part;
    } else if (!mig->parts.reads_ahead) {
        apply(mig, &part);
    }
}

static bool on_sent(struct kw_migration *mig, const redisReply *reply) {
    struct kw_migration_parts *parts = &mig->parts;
    if (!kw_migration_step_can_continue(mig, &mig->to) || parts->slot < 0) return false;

    /* The next step makes up for a late script. A late LOCK must fail, because its keys would count as locked. */
    if (!kw_migration_step_check_reply(mig, reply)) return mig->is_late && mig->step.action != KW_MIGRATION_LOCK;
    if (kw_redis_reply_len(reply) < REPLY_FIELDS) return false;

    const redisReply *status = reply->element[STATUS];
    if (kw_redis_reply_text_is(status, "ready") || kw_redis_reply_text_is(status, "more")) {
        take_part(mig, reply->element);
        return true;
    }

    /* Every other status ends the copy. */
    if (kw_redis_reply_text_is(status, "committed")) install(mig, reply);
    mig->copied_bytes.pending = 0;
    parts->has_failed = kw_redis_reply_text_is(status, "failed");
    if (parts->has_failed)
        kw_log(KW_LOG_WARNING,
               "migration: Cannot copy a key of slot %d in parts. It is sent whole, which blocks both primaries.",
               parts->slot);
    parts->outcome = KW_COPY_NONE;
    return true;
}

/* On a busy host, a round takes long whatever its size, so the pacer's smallest batch would only add rounds. */
static long long part_bytes(const struct kw_migration *mig) {
    long long keys = kw_migration_max_bytes(mig) / 4 / KW_MIGRATION_KEY_BYTES;
    if (keys < kw_pace_keys(&mig->pace)) keys = kw_pace_keys(&mig->pace);
    return MIN(keys, KW_PACE_KEYS_MAX) * KW_MIGRATION_KEY_BYTES;
}

void kw_migration_parts_send(struct kw_migration *mig) {
    struct kw_migration_parts *parts = &mig->parts;
    KW_ASSERT(parts->slot >= 0);
    parts->outcome = KW_COPY_RUNNING;
    const struct kw_migration_part next = parts->next, none = {0};
    parts->next = none;
    parts->reads_ahead = parts->has_ack && next.id[0];
    mig->sending.batch = (struct kw_slot_set){0};
    kw_slot_set_add(&mig->sending.batch, (unsigned)parts->slot);

    /* The source needs to know how far the target is. An APPLY without a part only returns that acknowledgment. */
    if (!parts->has_ack) {
        apply(mig, &none);
        return;
    }
    if (parts->reads_ahead) apply(mig, &next);

    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_send_part);
    kw_node_command_words(&call, "%s %s %d", mig->to.id, mode_of(mig), parts->slot);
    kw_node_command_arg(&call, kw_slot_tag((unsigned)parts->slot), KW_SLOT_TAG_LEN);
    kw_node_command_arg(&call, parts->ack.data, parts->ack.len);
    kw_node_command_number(&call, kw_migration_max_bytes(mig));
    kw_node_command_number(&call, kw_migration_max_measured(mig) + 2LL * KW_PACE_KEYS_MAX); /* all that LOCK has seen */
    kw_node_command_number(&call, part_bytes(mig));
    kw_node_command_number(&call, parts->reads_ahead);
    kw_node_command_number(&call, kw_migration_window_crowded_keys(mig));
    kw_migration_step_send(mig, &mig->from, &call, on_sent);
}
