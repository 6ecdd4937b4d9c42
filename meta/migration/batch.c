/*
 * LOCK, SEND and UNLOCK: migrate one batch of the window's keys to the target.
 *
 * MIGRATE normally deletes a key once the target has it, so the key would be lost if the target died before replicating
 * it. Keys are therefore copied, and the source keeps each value in a hash, the spare, until a replica of the target
 * has it. The spare also lists the keys that are about to be sent. It is in the window's first slot, under a name that
 * SCAN hides from clients. lua/scripts/migration/prologue.lua describes its content.
 *
 * For large values, compressing the dump (rdbcompression) takes most of the time for which the source is blocked. A
 * transaction therefore disables it around the batch, so other clients never see the change and no failure leaves it
 * off. If the transaction is rejected for lack of memory or permissions, batches run without it.
 *
 * MIGRATE uses its own connection to the target, so a script cannot mute its keyspace notifications there. Instead, the
 * target publishes a "hold" marker before the batch and a "release" marker with the keys afterward (see
 * lua/scripts/event_markers.h).
 *
 * If MIGRATE fails, the target may have the keys all the same, or get them later. The batch then stays locked until
 * ACCEPT has deleted those copies.
 */
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/redis_reply.h"
#include "meta/migration/internal.h"

enum {
    BATCH_SLOTS_MAX = 32,  /* each nonempty slot costs a round trip to the target */
    BATCH_SLOTS_FIRST = 4, /* until the round-trip time is known */
    LARGE_BYTES = 1 << 20, /* a larger key must be recorded in the operation first */
    SIZES_VALID_MS = 5000, /* how long the sizes from MEASURE are trusted */
    RETRY_US = 300 * 1000, /* after a failed batch, so that clients get through between the attempts */
};

/* The replies of lock.lua and send.lua. */
enum { NEXT_SLOT, BATCH_BYTES, TOO_LARGE, LARGEST, LOCKED_SLOTS, LOCKED_KEYS, NEEDS_PARTS, LOCKED_FIELDS };
enum { SENT_KEYS, SENT_EXPIRIES, SENT_NAMES, SENT_FAILURE, SENT_FIELDS };

static bool is_array(const redisReply *reply, size_t elements) {
    return reply && reply->type == REDIS_REPLY_ARRAY && reply->elements == elements;
}

static bool on_setting(struct kw_migration *mig, const redisReply *reply) {
    mig->sending.stops_compression = kw_redis_reply_text_is(kw_redis_reply_at(kw_redis_reply_at(reply, 0), 1), "yes");
    return reply != NULL;
}

/* Reads the setting in a transaction, which also tests whether transactions are allowed. */
void kw_migration_batch_prepare(struct kw_migration *mig) {
    mig->sending.next_slot = 0;
    kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "MULTI");
    kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "CONFIG GET rdbcompression");
    kw_migration_step_command(mig, &mig->from, on_setting, "EXEC");
}

/* MIGRATE sends relative TTLs, which extends them by the transfer time. CONFIRM restores the absolute expiry times. */
static void record_expiries(struct kw_migration *mig, const redisReply *expiries) {
    struct kw_migration_sending *sending = &mig->sending;
    long long took_ms = (long long)((kw_clock_us() - mig->step_started_us) / 1000) + 2; /* both nodes round */
    if (sending->expiries.count == 0 || took_ms > sending->max_shift_ms) sending->max_shift_ms = took_ms;
    for (size_t i = 0; i < expiries->elements; i++)
        kw_node_command_arg(&sending->expiries, expiries->element[i]->str, expiries->element[i]->len);
}

static bool on_expiries_fixed(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply);
    if (reply && !mig->is_late) kw_node_command_deinit(&mig->sending.expiries);
    return ok;
}

void kw_migration_batch_fix_expiries(struct kw_migration *mig) {
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_fix_expiry, 0);
    kw_node_command_number(&call, mig->sending.max_shift_ms);
    kw_node_command_append(&call, &mig->sending.expiries);
    kw_migration_step_send_asking(mig, &call, on_expiries_fixed);
    mig->to.offset = 0; /* the replicas need this write too */
}

static void publish_marker(struct kw_migration *mig, const char *verb, struct kw_arg names, kw_migration_reply_fn *fn) {
    struct kw_str marker = {0};
    kw_str_printf(&marker, "%s ", verb);
    kw_str_append(&marker, names.data, names.len);
    struct kw_node_command call = kw_migration_step_script(mig, &mig->to, kw_lua_migration_marker, 0);
    kw_node_command_arg(&call, marker.data, marker.len);
    kw_str_deinit(&marker);
    kw_migration_step_send(mig, &mig->to, &call, fn);
}

static void release_notifications(struct kw_migration *mig, struct kw_arg names) {
    if (mig->sending.target_holds && kw_migration_step_can_continue(mig, &mig->to)) {
        publish_marker(mig, "release", names, kw_migration_step_ignore_error);
        if (mig->step_halted) kw_str_append(&mig->sending.unreleased, names.data, names.len); /* ACCEPT sends it */
    }
    mig->sending.target_holds = false;
}

void kw_migration_batch_release_failed(struct kw_migration *mig) {
    struct kw_str *names = &mig->sending.unreleased;
    if (names->len)
        publish_marker(mig, "release", (struct kw_arg){names->data, names->len}, kw_migration_step_ignore_error);
    if (!mig->step_halted) kw_str_clear(names);
}

/* With a distant target, the round trips of many slots would block the source for too long. */
static void adapt_slot_count(struct kw_migration *mig) {
    bool slow = kw_clock_us() - mig->step_started_us > (uint64_t)mig->options.settings->migration.max_block_ms * 1000;
    unsigned slots = slow ? (mig->sending.max_slots + 1) / 2 : mig->sending.max_slots * 2;
    mig->sending.max_slots = slots < BATCH_SLOTS_MAX ? slots : BATCH_SLOTS_MAX;
}

static void record_sent(struct kw_migration *mig, redisReply *const *sent) {
    long long keys = sent[SENT_KEYS]->integer, weight = mig->sending.bytes / KW_MIGRATION_KEY_BYTES;
    if (keys > 0) mig->stall = (struct kw_migration_stall){0};
    kw_migration_step_record_work(mig, (unsigned)(weight > keys ? weight : keys));
    mig->sending.bytes = 0;
    mig->confirmed = ++mig->sending.parts_sent == mig->sending.part_count;
    adapt_slot_count(mig);
    release_notifications(mig, (struct kw_arg){sent[SENT_NAMES]->str, sent[SENT_NAMES]->len});
}

/* Restarts the window at once, because clients wait for the locks. None of the leader's commands is in flight. */
static void record_failure(struct kw_migration *mig, redisReply *const *sent) {
    kw_str_append(&mig->sending.unreleased, sent[SENT_NAMES]->str, sent[SENT_NAMES]->len);
    mig->sending.target_holds = false;
    mig->confirmed = false;
    mig->sending.small = (struct kw_slot_set){0};
    mig->progress = (struct kw_migration_progress){.quiet_ms = mig->progress.quiet_ms};
    mig->sending.max_slots = 1; /* the source waits longer for each slot from now on */
    mig->pace.resume_us = kw_clock_us() + RETRY_US;
}

static bool on_sent(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && is_array(reply, SENT_FIELDS) &&
              kw_migration_step_can_continue(mig, &mig->from) && kw_migration_step_can_continue(mig, &mig->to);
    if (ok) mig->keys += (unsigned long long)reply->element[SENT_KEYS]->integer;
    if (ok) record_expiries(mig, reply->element[SENT_EXPIRIES]);
    if (!ok) {
        release_notifications(mig, kw_arg_of(""));
    } else if (kw_migration_step_check_reply(mig, reply->element[SENT_FAILURE])) {
        record_sent(mig, reply->element);
    } else {
        record_failure(mig, reply->element);
    }
    return ok;
}

static bool on_executed(struct kw_migration *mig, const redisReply *reply) {
    if (is_array(reply, 3)) return on_sent(mig, reply->element[1]);
    mig->sending.stops_compression = false; /* nothing has run */
    release_notifications(mig, kw_arg_of(""));
    mig->confirmed = false;
    return reply != NULL;
}

/* Appends the credentials that SEND uses on the target, padded so that SLOWLOG truncates them. */
static void append_login(struct kw_node_command *call, const struct kw_control_link_auth *auth) {
    enum { SLOWLOG_SHOWS = 128 };
    struct kw_str login = {0};
    kw_str_printf(&login, "%*s", SLOWLOG_SHOWS, "");
    if (auth && auth->password && auth->password[0]) {
        bool named = auth->user && auth->user[0];
        kw_str_printf(&login, named ? "\nAUTH2\n%s\n%s" : "\nAUTH%s\n%s", named ? auth->user : "", auth->password);
    }
    kw_node_command_arg(call, login.data, login.len);
    kw_str_deinit(&login);
}

/* Returns how long the source waits for the target. Its clients wait too, so this starts at 100 ms. */
static unsigned migrate_ms(const struct kw_migration *mig) {
    return mig->expire_ms - KW_MIGRATION_EXPIRE_MS * 2 / 3;
}

/* See lua/scripts/migration/send.lua for the arguments. */
static void send_batch(struct kw_migration *mig, kw_migration_reply_fn *fn) {
    const struct kw_migration_sending *sending = &mig->sending;
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    bool is_large = sending->largest_bytes > LARGE_BYTES;
    struct kw_node_command call = kw_migration_step_spare_script(mig, &mig->from, kw_lua_migration_send);
    kw_node_command_text(&call, target->host);
    kw_node_command_number(&call, target->port);
    append_login(&call, mig->options.auth);
    kw_node_command_number(&call, is_large ? kw_migration_block_ms(mig->op.large_bytes) / 2 : migrate_ms(mig));
    kw_node_command_number(&call, sending->keeps_values);
    kw_node_command_number(&call, sending->target_holds);
    kw_node_command_number(&call, sending->ticket);
    kw_node_command_append(&call, &sending->parts[sending->parts_sent]);
    kw_migration_step_send(mig, &mig->from, &call, fn);
}

/* EXEC reports the errors of the queued commands. */
static void send_to_source(struct kw_migration *mig) {
    mig->step_started_us = kw_clock_us(); /* the pace measures how long the source is busy */
    if (!mig->sending.stops_compression) {
        send_batch(mig, on_sent);
        return;
    }
    kw_control_link_cork(mig->from.link, true);
    kw_migration_step_command(mig, &mig->from, kw_migration_step_check_reply, "MULTI");
    kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "CONFIG SET rdbcompression no");
    send_batch(mig, kw_migration_step_ignore_error);
    kw_migration_step_command(mig, &mig->from, kw_migration_step_ignore_error, "CONFIG SET rdbcompression yes");
    kw_migration_step_command(mig, &mig->from, on_executed, "EXEC");
    kw_control_link_cork(mig->from.link, false);
}

static bool on_held(struct kw_migration *mig, const redisReply *reply) {
    bool ok = kw_migration_step_check_reply(mig, reply) && kw_migration_step_can_continue(mig, &mig->from) &&
              kw_migration_step_can_continue(mig, &mig->to);
    mig->sending.target_holds = reply && reply->integer == 1;
    /* A client has subscribed since the last batch. Another source's marker could end this hold, so wait for a turn. */
    if (mig->sending.target_holds && mig->sending.shares_target) mig->confirmed = false;
    mig->sending.shares_target = ok && !mig->sending.target_holds;
    if (ok && mig->confirmed) {
        mig->after_replies = send_to_source;
    } else {
        release_notifications(mig, kw_arg_of(""));
    }
    return ok;
}

void kw_migration_batch_send(struct kw_migration *mig) {
    publish_marker(mig, "hold", kw_arg_of(""), on_held);
}

/* ---- LOCK and UNLOCK */

static bool on_locked(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_reply(mig, reply) || !is_array(reply, LOCKED_FIELDS)) return false;
    redisReply *const *locked = reply->element;
    struct kw_migration_sending *sending = &mig->sending;
    const redisReply *slots = locked[LOCKED_SLOTS], *keys = locked[LOCKED_KEYS];
    sending->next_slot = (unsigned)locked[NEXT_SLOT]->integer;
    sending->bytes = locked[BATCH_BYTES]->integer;
    sending->largest_bytes = locked[LARGEST]->integer;
    sending->batch = (struct kw_slot_set){0};
    sending->part_count = sending->parts_sent = 0;
    for (size_t i = 0, at = 0; i < slots->elements && at < keys->elements; i++) {
        kw_slot_set_add(&sending->batch, (unsigned)slots->element[i]->integer % KW_SLOT_COUNT);
        if (i % sending->max_slots == 0 && sending->part_count < KW_MIGRATION_BATCH_PARTS)
            kw_node_command_deinit(&sending->parts[sending->part_count++]);
        struct kw_node_command *part = &sending->parts[sending->part_count - 1];
        for (size_t end = at + 1 + strtoul(keys->element[at]->str, NULL, 10); at < end && at < keys->elements; at++)
            kw_node_command_arg(part, keys->element[at]->str, keys->element[at]->len);
    }
    mig->confirmed = sending->part_count > 0;
    mig->progress.empty = kw_slot_set_next(&mig->op.window, sending->next_slot) == KW_SLOT_COUNT;
    mig->progress.unconfirmed = mig->progress.empty;                                /* covers the last UNLOCK */
    mig->progress.large_bytes = 2 * (unsigned long long)locked[TOO_LARGE]->integer; /* room to grow */
    if (!mig->confirmed && locked[NEEDS_PARTS]->integer) {
        mig->parts.slot = (int)(sending->next_slot % KW_SLOT_COUNT);
        mig->parts.has_ack = false;
        mig->progress.copy = KW_COPY_RUNNING;
    }
    kw_migration_step_record_work(mig, 0);
    return true;
}

/* The pacer aims far below 'move-max-block-ms', so its batches spend most of their time on round trips. */
static long long batch_keys(const struct kw_migration *mig) {
    long long paced = kw_pace_keys(&mig->pace), allowed = kw_migration_max_bytes(mig) / KW_MIGRATION_KEY_BYTES;
    if (!kw_migration_window_must_hurry(mig) || allowed < paced) return paced;
    return allowed < KW_PACE_KEYS_MAX ? allowed : KW_PACE_KEYS_MAX;
}

/* See lua/scripts/migration/lock.lua for the arguments. */
void kw_migration_batch_lock(struct kw_migration *mig) {
    struct kw_migration_sending *sending = &mig->sending;
    long long keys = batch_keys(mig), bytes = keys * KW_MIGRATION_KEY_BYTES;
    long long max_bytes = kw_migration_max_bytes(mig) / 2; /* the last key may exceed the limit */
    bool sizes_valid = kw_clock_ms() - mig->phase_started_ms < SIZES_VALID_MS;
    if (sending->max_slots == 0) sending->max_slots = BATCH_SLOTS_FIRST;
    struct kw_node_command call = kw_migration_step_spare_script(mig, &mig->from, kw_lua_migration_lock);
    kw_node_command_number(&call, kw_migration_probe(mig, &mig->from)->info.has_module);
    kw_node_command_number(&call, keys);
    kw_node_command_number(&call, bytes < max_bytes ? bytes : max_bytes);
    kw_node_command_number(&call, mig->op.large_bytes > LARGE_BYTES ? (long long)mig->op.large_bytes : LARGE_BYTES);
    kw_node_command_number(&call, kw_migration_max_bytes(mig));
    kw_node_command_number(&call, kw_migration_parts_are_supported(mig));
    kw_node_command_number(&call, (long long)sending->max_slots * KW_MIGRATION_BATCH_PARTS);
    unsigned slot = kw_slot_set_next(&mig->op.window, sending->next_slot);
    for (unsigned i = 0; i < BATCH_SLOTS_MAX * KW_MIGRATION_BATCH_PARTS && slot < KW_SLOT_COUNT; i++) {
        kw_node_command_number(&call, slot);
        kw_node_command_arg(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
        kw_node_command_number(&call, sizes_valid && kw_slot_set_has(&sending->small, slot));
        slot = kw_slot_set_next(&mig->op.window, slot + 1);
    }
    kw_migration_step_send(mig, &mig->from, &call, on_locked);
    kw_migration_parts_make_room(mig);
}

void kw_migration_batch_unlock(struct kw_migration *mig) {
    const struct kw_slot_set *batch = &mig->sending.batch;
    struct kw_node_command call = kw_migration_step_spare_script(mig, &mig->from, kw_lua_migration_unlock);
    for (unsigned slot = kw_slot_set_next(batch, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(batch, slot + 1))
        kw_node_command_arg(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    kw_migration_step_send(mig, &mig->from, &call, kw_migration_step_check_reply);
}
