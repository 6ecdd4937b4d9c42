/*
 * Moves the keys of an open window with MIGRATE, one batch at a time. These steps run on the source:
 *
 *   LOCK     Chooses the keys, locks them against clients, and lists them in the backup key as unsent.
 *   SEND     Copies them to the target, stores their values in the backup key, and deletes them.
 *   FORGET   Empties the backup key.
 *   UNLOCK   Unlocks the keys. Clients are now redirected to the target.
 *   CLEAR    Follows the last batch. It verifies that the window is empty, and deletes the backup key.
 *
 * The backup key is a hash in the window's first slot, under a name that SCAN hides from clients.
 * lua/scripts/migration/prologue.lua describes its content, and repair.c uses it after an interruption.
 *
 * CONFIRM waits for the in-sync replicas between the steps. This is what would happen without each wait:
 *
 *   After LOCK     The source copies a key and dies. Its successor has the key, but no record of the copy. A client
 *                  deletes the key there, and the next read is redirected to the target, where it still exists.
 *   After SEND     The source forgets a value, and the target dies before it has replicated the key. No node has it.
 *   After FORGET   A client deletes an unlocked key on the target, and the source dies. Its successor still has the
 *                  value in the backup key, so the repair brings the key back.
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
#include <sys/param.h>

#include "base/clock.h"
#include "base/safety_times.h"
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

/* The reply of the transaction around send.lua. */
enum { EXEC_COMPRESSION_OFF, EXEC_SENT, EXEC_COMPRESSION_ON, EXEC_FIELDS };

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

/* ---- expiry times */

/* MIGRATE sends relative TTLs, which extends them by the transfer time. CONFIRM restores the absolute expiry times. */
static void record_expiries(struct kw_migration *mig, const redisReply *expiries) {
    struct kw_migration_sending *sending = &mig->sending;
    long long took_ms = (long long)((kw_clock_us() - mig->step_started_us) / 1000) + 2; /* both nodes round */
    if (sending->expiries.count == 0 || took_ms > sending->max_shift_ms) sending->max_shift_ms = took_ms;
    for (size_t i = 0; i < expiries->elements; i++)
        kw_node_command_arg(&sending->expiries, expiries->element[i]->str, expiries->element[i]->len);
}

/* Keeps the times for another attempt if the script was late, or may not have run. */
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

/* ---- keyspace notifications */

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

/* ---- SEND */

/* With a distant target, the round trips of many slots would block the source for too long. */
static void adapt_slot_count(struct kw_migration *mig) {
    uint64_t took_us = kw_clock_us() - mig->step_started_us;
    bool is_slow = took_us > (uint64_t)mig->options.settings->migration.max_block_ms * 1000;
    unsigned slots = is_slow ? (mig->sending.max_slots + 1) / 2 : mig->sending.max_slots * 2;
    mig->sending.max_slots = MIN(slots, BATCH_SLOTS_MAX);
}

static void record_sent(struct kw_migration *mig, redisReply *const *sent) {
    struct kw_migration_sending *sending = &mig->sending;
    long long keys = sent[SENT_KEYS]->integer;
    if (keys > 0) mig->stall = (struct kw_migration_stall){0};

    kw_migration_step_record_work(mig, (unsigned)MAX(keys, sending->bytes / KW_MIGRATION_KEY_BYTES));
    sending->bytes = 0; /* the first SEND accounts for the bytes of the whole batch */

    sending->sends_done++;
    mig->step_achieved = sending->sends_done == sending->send_count;
    adapt_slot_count(mig);
    release_notifications(mig, (struct kw_arg){sent[SENT_NAMES]->str, sent[SENT_NAMES]->len});
}

/* Restarts the window at once, because clients wait for the locks. None of the leader's commands is in flight. */
static void record_failure(struct kw_migration *mig, redisReply *const *sent) {
    kw_str_append(&mig->sending.unreleased, sent[SENT_NAMES]->str, sent[SENT_NAMES]->len);
    mig->sending.target_holds = false;
    mig->step_achieved = false;
    mig->sending.small = (struct kw_slot_set){0};
    mig->progress = (struct kw_migration_progress){.quiet_ms = mig->progress.quiet_ms};
    mig->sending.max_slots = 1; /* the source waits longer for each slot from now on */
    mig->pace.resume_us = kw_clock_us() + RETRY_US;
}

static bool on_sent(struct kw_migration *mig, const redisReply *reply) {
    bool is_valid = kw_migration_step_check_fields(mig, reply, SENT_FIELDS);
    if (!is_valid || !kw_migration_step_can_continue_both(mig)) {
        release_notifications(mig, kw_arg_of(""));
        return false;
    }

    /* Even if MIGRATE has failed in one slot, the keys of the earlier slots have moved. */
    mig->keys += (unsigned long long)reply->element[SENT_KEYS]->integer;
    record_expiries(mig, reply->element[SENT_EXPIRIES]);

    bool has_sent_all = kw_migration_step_check_reply(mig, reply->element[SENT_FAILURE]);
    if (has_sent_all) {
        record_sent(mig, reply->element);
    } else {
        record_failure(mig, reply->element);
    }
    return true;
}

static bool on_executed(struct kw_migration *mig, const redisReply *reply) {
    bool has_run = kw_redis_reply_is(reply, REDIS_REPLY_ARRAY) && reply->elements == EXEC_FIELDS;
    if (has_run) return on_sent(mig, reply->element[EXEC_SENT]);

    /* A rejected transaction has done nothing, so SEND is repeated without one. A lost reply fails the step. */
    mig->sending.stops_compression = false;
    release_notifications(mig, kw_arg_of(""));
    mig->step_achieved = false;
    return reply != NULL;
}

static bool is_set(const char *text) {
    return text && text[0];
}

/* Appends the credentials that SEND uses on the target, padded so that SLOWLOG truncates them. */
static void append_login(struct kw_node_command *call, const struct kw_control_link_auth *auth) {
    enum { SLOWLOG_SHOWS = 128 };
    struct kw_str login = {0};
    kw_str_printf(&login, "%*s", SLOWLOG_SHOWS, "");
    if (auth && is_set(auth->password)) {
        if (is_set(auth->user)) {
            kw_str_printf(&login, "\nAUTH2\n%s\n%s", auth->user, auth->password);
        } else {
            kw_str_printf(&login, "\nAUTH\n%s", auth->password);
        }
    }
    kw_node_command_arg(call, login.data, login.len);
    kw_str_deinit(&login);
}

/* Returns how long the source waits for the target. Its clients wait too, so this starts at 100 ms. */
static unsigned migrate_timeout_ms(const struct kw_migration *mig) {
    if (mig->sending.largest_bytes > LARGE_BYTES) return kw_migration_block_ms(mig->op.large_bytes) / 2;
    return mig->expire_ms - KW_MIGRATION_EXPIRE_MS * 2 / 3;
}

/* See lua/scripts/migration/send.lua for the arguments. */
static void send_batch(struct kw_migration *mig, kw_migration_reply_fn *fn) {
    const struct kw_migration_sending *sending = &mig->sending;
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);

    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_send);
    kw_node_command_text(&call, target->host);
    kw_node_command_number(&call, target->port);
    append_login(&call, mig->options.auth);
    kw_node_command_number(&call, migrate_timeout_ms(mig));
    kw_node_command_number(&call, sending->target_holds);
    kw_node_command_number(&call, sending->ticket);
    kw_node_command_append(&call, &sending->sends[sending->sends_done]);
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
    struct kw_migration_sending *sending = &mig->sending;
    bool ok = kw_migration_step_check_reply(mig, reply);
    if (!kw_migration_step_can_continue_both(mig)) ok = false;
    sending->target_holds = reply && reply->integer == 1;

    /* A client has subscribed since the last batch. Another source's marker could end this hold, so wait for a turn. */
    if (sending->target_holds && sending->shares_target) mig->step_achieved = false;
    sending->shares_target = ok && !sending->target_holds;

    if (ok && mig->step_achieved) {
        mig->after_replies = send_to_source;
    } else {
        release_notifications(mig, kw_arg_of(""));
    }
    return ok;
}

/* The step continues in on_held(), send_to_source() and on_sent(). */
void kw_migration_batch_send(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.opened && !mig->progress.unconfirmed);
    publish_marker(mig, "hold", kw_arg_of(""), on_held);
}

/* ---- LOCK */

/* Divides the batch into SENDs of `max_slots` slots. For each slot, `keys` has the number of keys and their names. */
static void divide_batch(struct kw_migration_sending *sending, const redisReply *slots, const redisReply *keys) {
    sending->batch = (struct kw_slot_set){0};
    sending->send_count = 0;
    sending->sends_done = 0;

    size_t at = 0;
    for (size_t i = 0; i < slots->elements && at < keys->elements; i++) {
        kw_slot_set_add(&sending->batch, (unsigned)slots->element[i]->integer % KW_SLOT_COUNT);

        bool starts_send = i % sending->max_slots == 0 && sending->send_count < KW_MIGRATION_BATCH_SENDS;
        if (starts_send) {
            kw_node_command_deinit(&sending->sends[sending->send_count]);
            sending->send_count++;
        }

        struct kw_node_command *part = &sending->sends[sending->send_count - 1];
        size_t key_count = strtoul(keys->element[at]->str, NULL, 10);
        size_t end = MIN(at + 1 + key_count, keys->elements);
        for (; at < end; at++) kw_node_command_arg(part, keys->element[at]->str, keys->element[at]->len);
    }
}

static bool on_locked(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_fields(mig, reply, LOCKED_FIELDS)) return false;
    redisReply *const *locked = reply->element;
    struct kw_migration_sending *sending = &mig->sending;

    sending->next_slot = (unsigned)locked[NEXT_SLOT]->integer;
    sending->bytes = locked[BATCH_BYTES]->integer;
    sending->largest_bytes = locked[LARGEST]->integer;
    divide_batch(sending, locked[LOCKED_SLOTS], locked[LOCKED_KEYS]);
    bool has_batch = sending->send_count > 0;
    mig->step_achieved = has_batch;

    /* The last UNLOCK needs a CONFIRM, because nothing would remove a replica's locks once the slots have moved. */
    mig->progress.empty = kw_slot_set_next(&mig->op.window, sending->next_slot) == KW_SLOT_COUNT;
    mig->progress.unconfirmed = mig->progress.empty;

    /*
     * A large key that moves whole blocks both primaries. Its size is recorded first, with room to grow, so that no
     * leader mistakes their silence for a failure.
     */
    mig->progress.large_bytes = 2 * (unsigned long long)locked[TOO_LARGE]->integer;

    if (!has_batch && locked[NEEDS_PARTS]->integer) {
        mig->parts.slot = (int)(sending->next_slot % KW_SLOT_COUNT);
        mig->parts.has_ack = false;
        mig->progress.copy = KW_COPY_RUNNING;
    }
    kw_migration_step_record_work(mig, 0);
    return true;
}

/*
 * Returns the size of the next batch. The pacer aims far below 'move-max-block-ms', so its batches spend most of their
 * time on round trips. A window that must hurry uses the whole limit instead.
 */
static long long batch_keys(const struct kw_migration *mig) {
    long long paced = kw_pace_keys(&mig->pace), allowed = kw_migration_max_bytes(mig) / KW_MIGRATION_KEY_BYTES;
    if (!kw_migration_window_must_hurry(mig) || allowed < paced) return paced;
    return MIN(allowed, KW_PACE_KEYS_MAX);
}

/* See lua/scripts/migration/lock.lua for the arguments. */
void kw_migration_batch_lock(struct kw_migration *mig) {
    struct kw_migration_sending *sending = &mig->sending;
    long long keys = batch_keys(mig), bytes = keys * KW_MIGRATION_KEY_BYTES;
    long long max_bytes = kw_migration_max_bytes(mig) / 2; /* the last key may exceed the limit */
    bool sizes_valid = kw_clock_ms() - mig->phase_started_ms < SIZES_VALID_MS;
    if (sending->max_slots == 0) sending->max_slots = BATCH_SLOTS_FIRST;

    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_lock);
    kw_node_command_number(&call, keys);
    kw_node_command_number(&call, MIN(bytes, max_bytes));
    kw_node_command_number(&call, (long long)MAX(mig->op.large_bytes, LARGE_BYTES));
    kw_node_command_number(&call, kw_migration_max_bytes(mig));
    kw_node_command_number(&call, (long long)sending->max_slots * KW_MIGRATION_BATCH_SENDS);

    unsigned slot = kw_slot_set_next(&mig->op.window, sending->next_slot);
    for (unsigned i = 0; i < BATCH_SLOTS_MAX * KW_MIGRATION_BATCH_SENDS && slot < KW_SLOT_COUNT; i++) {
        kw_node_command_number(&call, slot);
        kw_node_command_arg(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
        kw_node_command_number(&call, sizes_valid && kw_slot_set_has(&sending->small, slot));
        slot = kw_slot_set_next(&mig->op.window, slot + 1);
    }
    kw_migration_step_send(mig, &mig->from, &call, on_locked);
    kw_migration_parts_make_room(mig);
}

/* ---- FORGET, UNLOCK and CLEAR */

void kw_migration_batch_forget(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.batch == KW_BATCH_SENT && !mig->progress.unconfirmed);
    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_forget);
    kw_migration_step_send(mig, &mig->from, &call, kw_migration_step_check_reply);
}

void kw_migration_batch_unlock(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.batch == KW_BATCH_FORGOTTEN && !mig->progress.unconfirmed);
    const struct kw_slot_set *batch = &mig->sending.batch;
    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_unlock);
    for (unsigned slot = kw_slot_set_next(batch, 0); slot < KW_SLOT_COUNT; slot = kw_slot_set_next(batch, slot + 1))
        kw_node_command_arg(&call, kw_slot_tag(slot), KW_SLOT_TAG_LEN);
    kw_migration_step_send(mig, &mig->from, &call, kw_migration_step_check_reply);
}

/* The reply is the number of keys left in the window. If there are any, the batches start over at its first slot. */
static bool on_cleared(struct kw_migration *mig, const redisReply *reply) {
    if (!kw_migration_step_check_type(mig, reply, REDIS_REPLY_INTEGER)) return false;
    mig->progress.cleared = reply->integer == 0;
    if (!mig->progress.cleared) mig->progress.empty = false;
    mig->sending.next_slot = 0;
    return true;
}

void kw_migration_batch_clear(struct kw_migration *mig) {
    KW_ASSERT(mig->progress.batch == KW_BATCH_NONE);
    struct kw_node_command call = kw_migration_step_backup_script(mig, &mig->from, kw_lua_migration_clear);
    kw_migration_step_append_slots(&call, &mig->op.window);
    kw_migration_step_send(mig, &mig->from, &call, on_cleared);
}
