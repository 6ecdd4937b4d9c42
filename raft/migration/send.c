/*
 * SEND: one batch of the window's keys goes to the target.
 *
 * A node compresses what it dumps (rdbcompression), which for large values takes most of the time in which its clients
 * wait. So that is switched off around the batch, in one transaction: nothing else sees it, and no failure leaves it
 * off. Where the transaction is refused, for lack of memory or rights, batches go without it.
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
    SLOTS_MOST = 32,  /* of a batch: each with keys is a round trip to the target */
    MIGRATE_MS = 100, /* for so long the source waits for a frozen target */
    KEY_BYTES = 1024, /* of large values, that the pace counts as one key */
};

/* The reply of KW_SCRIPT_SEND. */
enum { SENT_KEYS, SENT_BYTES, SENT_EXPIRIES, SENT_NEXT_SLOT, SENT_NAMES, SENT_FIELDS };

static bool is_array(const redisReply *reply, size_t elements) {
    return reply && reply->type == REDIS_REPLY_ARRAY && reply->elements == elements;
}

/* EXEC will tell of a refusal. */
static void on_queued(void *ctx, const redisReply *reply) {
    kw_moves_answered(ctx, reply != NULL);
}

static void on_setting(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    const char *value =
        is_array(reply, 1) && is_array(reply->element[0], 2) ? reply->element[0]->element[1]->str : NULL;
    moves->stops_compression = value && strcmp(value, "yes") == 0;
    kw_moves_answered(moves, reply != NULL);
}

/* In a transaction, to see whether there may be one. */
void kw_moves_prepare_sending(struct kw_moves *moves) {
    moves->next_slot = 0;
    kw_moves_command(moves, &moves->from, on_queued, "MULTI");
    kw_moves_command(moves, &moves->from, on_queued, "CONFIG GET rdbcompression");
    kw_moves_command(moves, &moves->from, on_setting, "EXEC");
}

/* MIGRATE says how long a key has to live, not until when: so it lives longer by the time of its way. */
static void mend_expiries(struct kw_moves *moves, const redisReply *expiries) {
    struct kw_move_call call = {0};
    kw_moves_script(moves, &moves->to, &call, KW_SCRIPT_EXACT);
    kw_move_call_number(&call, (long long)((kw_clock_us() - moves->doing_us) / 1000) + 2); /* both nodes round */
    for (size_t i = 0; i < expiries->elements; i++) {
        kw_move_call_word(&call, expiries->element[i]->str, expiries->element[i]->len);
    }
    kw_moves_say_asking(moves, &call);
}

static void publish_marker(struct kw_moves *moves, const char *verb, const redisReply *names,
                           kw_control_link_reply_fn *fn) {
    struct kw_move_call call = {0};
    struct kw_str marker = {0};
    kw_str_printf(&marker, "%s ", verb);
    if (names) kw_str_append(&marker, names->str, names->len);
    kw_moves_script(moves, &moves->to, &call, KW_SCRIPT_MARKER);
    kw_move_call_word(&call, marker.data, marker.len);
    kw_str_deinit(&marker);
    kw_moves_say(moves, &moves->to, &call, fn);
}

/* `names` is NULL if the batch has failed. */
static void release_notifications(struct kw_moves *moves, const redisReply *names) {
    if (moves->target_holds && kw_moves_can_continue(moves, &moves->to))
        publish_marker(moves, "release", names, on_queued);
    moves->target_holds = false;
}

static void note_sent(struct kw_moves *moves, redisReply *const *sent) {
    long long keys = sent[SENT_KEYS]->integer, weight = sent[SENT_BYTES]->integer / KEY_BYTES;
    moves->keys += (unsigned long long)keys;
    moves->next_slot = (unsigned)sent[SENT_NEXT_SLOT]->integer;
    moves->progress.empty = kw_slot_set_next(&moves->op.window, moves->next_slot) == KW_SLOT_COUNT;
    moves->progress.unconfirmed = keys > 0;
    kw_moves_worked(moves, (unsigned)(weight > keys ? weight : keys));
    if (sent[SENT_EXPIRIES]->elements) mend_expiries(moves, sent[SENT_EXPIRIES]);
}

static void on_sent(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && is_array(reply, SENT_FIELDS) && moves->to.link &&
                kw_moves_probe(moves, &moves->to);
    unsigned long long keys_before = moves->keys;
    release_notifications(moves, good ? reply->element[SENT_NAMES] : NULL);
    if (good) note_sent(moves, reply->element);
    if (moves->keys > keys_before) moves->stall = (struct kw_move_stall){0};
    kw_moves_answered(moves, good);
}

static void on_executed(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    if (is_array(reply, 3)) {
        on_sent(moves, reply->element[1]);
    } else {
        moves->stops_compression = false; /* nothing has run */
        release_notifications(moves, NULL);
        kw_moves_answered(moves, reply != NULL);
    }
}

static void send_batch(struct kw_moves *moves, kw_control_link_reply_fn *fn) {
    struct kw_move_call call = {0};
    const struct kw_probe *target = kw_moves_probe(moves, &moves->to);
    long long keys = kw_pace_keys(&moves->pace), bytes = keys * KEY_BYTES;
    long long bytes_most = kw_moves_bytes_most(moves) / 2; /* the last key comes on top */
    kw_moves_spare_script(moves, &moves->from, &call, KW_SCRIPT_SEND);
    kw_move_call_text(&call, target->info.run_id);
    kw_move_call_text(&call, target->host);
    kw_move_call_number(&call, target->port);
    kw_move_call_number(&call, MIGRATE_MS);
    kw_move_call_number(&call, keys);
    kw_move_call_number(&call, bytes < bytes_most ? bytes : bytes_most);
    kw_move_call_login(&call, moves->options.auth);
    unsigned slot = kw_slot_set_next(&moves->op.window, moves->next_slot);
    for (unsigned i = 0; i < SLOTS_MOST && slot < KW_SLOT_COUNT; i++) {
        kw_move_call_number(&call, slot);
        slot = kw_slot_set_next(&moves->op.window, slot + 1);
    }
    kw_moves_say(moves, &moves->from, &call, fn);
}

static void send_to_source(struct kw_moves *moves) {
    if (!moves->stops_compression) {
        send_batch(moves, on_sent);
        return;
    }
    kw_moves_command(moves, &moves->from, kw_moves_expect_success, "MULTI");
    kw_moves_command(moves, &moves->from, on_queued, "CONFIG SET rdbcompression no");
    send_batch(moves, on_queued);
    kw_moves_command(moves, &moves->from, on_queued, "CONFIG SET rdbcompression yes");
    kw_moves_command(moves, &moves->from, on_executed, "EXEC");
}

static void on_held(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(moves, reply) && kw_moves_can_continue(moves, &moves->from) &&
                kw_moves_can_continue(moves, &moves->to);
    if (good) {
        moves->target_holds = reply->integer == 1;
        moves->doing_us = kw_clock_us(); /* the pace measures how long the source is busy */
        kw_control_link_gather(moves->from.link, true);
        send_to_source(moves);
        kw_control_link_gather(moves->from.link, false);
    }
    kw_moves_answered(moves, good);
}

void kw_moves_send(struct kw_moves *moves) {
    publish_marker(moves, "hold", NULL, on_held);
}
