/*
 * SEND: migrates one batch of the window's keys to the target.
 *
 * For large values, compressing the dump (rdbcompression) takes most of the time for which the source is blocked. A
 * transaction therefore disables it around the batch, so other clients never see the change and no failure leaves it
 * off. If the transaction is rejected for lack of memory or permissions, batches run without it.
 *
 * MIGRATE uses its own connection to the target, so a script cannot mute its keyspace notifications there. Instead, the
 * target publishes a "hold" marker before the batch and a "release" marker with the keys afterward (see
 * lua/rewrite/events.h).
 */
#include <hiredis/hiredis.h>
#include <string.h>

#include "base/clock.h"
#include "raft/migration/internal.h"

enum {
    BATCH_SLOTS_MAX = 32, /* each nonempty slot costs a round trip to the target */
    MIGRATE_MS = 100,     /* how long the source waits for a frozen target */
    KEY_BYTES = 1024,     /* bytes that the pacer counts as one key */
};

/* The reply of KW_SCRIPT_SEND. */
enum { SENT_KEYS, SENT_BYTES, SENT_EXPIRIES, SENT_NEXT_SLOT, SENT_NAMES, SENT_FIELDS };

static bool is_array(const redisReply *reply, size_t elements) {
    return reply && reply->type == REDIS_REPLY_ARRAY && reply->elements == elements;
}

/* Ignores errors, which EXEC reports. */
static void on_queued(void *ctx, const redisReply *reply) {
    kw_migration_reply_done(ctx, reply != NULL);
}

static void on_setting(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    const char *value =
        is_array(reply, 1) && is_array(reply->element[0], 2) ? reply->element[0]->element[1]->str : NULL;
    mig->stops_compression = value && strcmp(value, "yes") == 0;
    kw_migration_reply_done(mig, reply != NULL);
}

/* Reads the setting in a transaction, which also tests whether transactions are allowed. */
void kw_migration_prepare_sending(struct kw_migration *mig) {
    mig->next_slot = 0;
    kw_migration_command(mig, &mig->from, on_queued, "MULTI");
    kw_migration_command(mig, &mig->from, on_queued, "CONFIG GET rdbcompression");
    kw_migration_command(mig, &mig->from, on_setting, "EXEC");
}

/* MIGRATE sends relative TTLs, which extends them by the transfer time. Restores the absolute expiry times. */
static void fix_expiries(struct kw_migration *mig, const redisReply *expiries) {
    struct kw_migration_call call = {0};
    kw_migration_start_script(mig, &mig->to, &call, KW_SCRIPT_FIX_EXPIRY);
    kw_migration_call_number(&call,
                             (long long)((kw_clock_us() - mig->step_started_us) / 1000) + 2); /* both nodes round */
    for (size_t i = 0; i < expiries->elements; i++) {
        kw_migration_call_arg(&call, expiries->element[i]->str, expiries->element[i]->len);
    }
    kw_migration_send_asking(mig, &call);
}

static void publish_marker(struct kw_migration *mig, const char *verb, const redisReply *names,
                           kw_control_link_reply_fn *fn) {
    struct kw_migration_call call = {0};
    struct kw_str marker = {0};
    kw_str_printf(&marker, "%s ", verb);
    if (names) kw_str_append(&marker, names->str, names->len);
    kw_migration_start_script(mig, &mig->to, &call, KW_SCRIPT_MARKER);
    kw_migration_call_arg(&call, marker.data, marker.len);
    kw_str_deinit(&marker);
    kw_migration_send_call(mig, &mig->to, &call, fn);
}

/* `names` is NULL if the batch has failed. */
static void release_notifications(struct kw_migration *mig, const redisReply *names) {
    if (mig->target_holds && kw_migration_can_continue(mig, &mig->to)) publish_marker(mig, "release", names, on_queued);
    mig->target_holds = false;
}

static void record_sent(struct kw_migration *mig, redisReply *const *sent) {
    long long keys = sent[SENT_KEYS]->integer, weight = sent[SENT_BYTES]->integer / KEY_BYTES;
    mig->keys += (unsigned long long)keys;
    mig->next_slot = (unsigned)sent[SENT_NEXT_SLOT]->integer;
    mig->progress.empty = kw_slot_set_next(&mig->op.window, mig->next_slot) == KW_SLOT_COUNT;
    mig->progress.unconfirmed = keys > 0;
    kw_migration_record_work(mig, (unsigned)(weight > keys ? weight : keys));
    if (sent[SENT_EXPIRIES]->elements) fix_expiries(mig, sent[SENT_EXPIRIES]);
}

static void on_sent(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && is_array(reply, SENT_FIELDS) && mig->to.link &&
              kw_migration_probe(mig, &mig->to);
    unsigned long long keys_before = mig->keys;
    release_notifications(mig, ok ? reply->element[SENT_NAMES] : NULL);
    if (ok) record_sent(mig, reply->element);
    if (mig->keys > keys_before) mig->stall = (struct kw_migration_stall){0};
    kw_migration_reply_done(mig, ok);
}

static void on_executed(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    if (is_array(reply, 3)) {
        on_sent(mig, reply->element[1]);
    } else {
        mig->stops_compression = false; /* nothing has run */
        release_notifications(mig, NULL);
        kw_migration_reply_done(mig, reply != NULL);
    }
}

static void send_batch(struct kw_migration *mig, kw_control_link_reply_fn *fn) {
    struct kw_migration_call call = {0};
    const struct kw_probe *target = kw_migration_probe(mig, &mig->to);
    long long keys = kw_pace_keys(&mig->pace), bytes = keys * KEY_BYTES;
    long long max_bytes = kw_migration_max_bytes(mig) / 2; /* the last key may exceed the limit */
    kw_migration_start_spare_script(mig, &mig->from, &call, KW_SCRIPT_SEND);
    kw_migration_call_text(&call, target->info.run_id);
    kw_migration_call_text(&call, target->host);
    kw_migration_call_number(&call, target->port);
    kw_migration_call_number(&call, MIGRATE_MS);
    kw_migration_call_number(&call, keys);
    kw_migration_call_number(&call, bytes < max_bytes ? bytes : max_bytes);
    kw_migration_call_login(&call, mig->options.auth);
    unsigned slot = kw_slot_set_next(&mig->op.window, mig->next_slot);
    for (unsigned i = 0; i < BATCH_SLOTS_MAX && slot < KW_SLOT_COUNT; i++) {
        kw_migration_call_number(&call, slot);
        slot = kw_slot_set_next(&mig->op.window, slot + 1);
    }
    kw_migration_send_call(mig, &mig->from, &call, fn);
}

static void send_to_source(struct kw_migration *mig) {
    if (!mig->stops_compression) {
        send_batch(mig, on_sent);
        return;
    }
    kw_migration_command(mig, &mig->from, kw_migration_expect_success, "MULTI");
    kw_migration_command(mig, &mig->from, on_queued, "CONFIG SET rdbcompression no");
    send_batch(mig, on_queued);
    kw_migration_command(mig, &mig->from, on_queued, "CONFIG SET rdbcompression yes");
    kw_migration_command(mig, &mig->from, on_executed, "EXEC");
}

static void on_held(void *ctx, const redisReply *reply) {
    struct kw_migration *mig = ctx;
    bool ok = kw_migration_check_reply(mig, reply) && kw_migration_can_continue(mig, &mig->from) &&
              kw_migration_can_continue(mig, &mig->to);
    if (ok) {
        mig->target_holds = reply->integer == 1;
        mig->step_started_us = kw_clock_us(); /* the pace measures how long the source is busy */
        kw_control_link_cork(mig->from.link, true);
        send_to_source(mig);
        kw_control_link_cork(mig->from.link, false);
    }
    kw_migration_reply_done(mig, ok);
}

void kw_migration_send_keys(struct kw_migration *mig) {
    publish_marker(mig, "hold", NULL, on_held);
}
