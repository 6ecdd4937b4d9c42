/*
 * Keys of small slots, some hundred at a time. MIGRATE takes keys of one slot only, and meanwhile the source waits for
 * the target and serves nobody. Here the leader carries the keys:
 *
 *   PICK at the source: copies are in the spare, and here.
 *   CLIENT PAUSE: writes at the source wait. CHECK: which keys have changed since; they come later.
 *   RESTORE at the target.
 *   CLIENT UNPAUSE and DROP, in one packet: the source has the keys no more, and sends clients to the target.
 *
 * What can fail: whatever comes late has no effect, and the pause is longer than that. Then BEGIN finds the keys in the
 * spare, and the target forgets them.
 */
#include <hiredis/hiredis.h>

#include "base/base.h"
#include "raft/leader/moves_internal.h"

enum {
    PAUSE_MS = KW_MOVE_EXPIRE_MS + 100,
    KEYS_EACH_MS = 10, /* that a node may be busy: clients wait for a tenth of that, or for the network */
    KEYS_MOST = 500,   /* Lua passes no more than some thousand words to a command */
    KEYS_FIRST = 4,    /* in the words of HSET */
};

/* ---- the end */

static void on_dropped(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(reply) && reply->type == REDIS_REPLY_INTEGER;
    if (good) {
        moves->keys += (unsigned long long)reply->integer;
        moves->progress.unconfirmed = true;
        moves->progress.empty = moves->batch.passed;
    }
    kw_moves_answered(moves, good);
}

static void on_resumed(void *ctx, const redisReply *reply) {
    kw_moves_answered(ctx, kw_moves_is_good(reply));
}

/* A failover of the source has its own pause, which must not end. */
static void resume(struct kw_moves *moves, bool drops) {
    struct kw_move_call unpause = {0};
    if (kw_moves_fails_over(moves, &moves->from)) {
        moves->good = false;
        return;
    }
    kw_control_link_gather(moves->from.link, true);
    kw_move_call_text(&unpause, "CLIENT");
    kw_move_call_text(&unpause, "UNPAUSE");
    kw_moves_say(moves, &moves->from, &unpause, on_resumed);
    if (drops) kw_moves_say(moves, &moves->from, &moves->batch.drop, on_dropped);
    kw_control_link_gather(moves->from.link, false);
}

/* ---- while writes wait */

static void on_restored(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(reply);
    if (!moves->closing) resume(moves, good);
    kw_moves_answered(moves, good);
}

static void on_asking(void *ctx, const redisReply *reply) {
    kw_moves_answered(ctx, kw_moves_is_good(reply));
}

static void restore(struct kw_moves *moves, const redisReply *changed) {
    struct kw_move_batch *batch = &moves->batch;
    struct kw_move_call asking = {0};
    for (size_t i = 0; i < changed->elements; i++) {
        const redisReply *key = changed->element[i];
        kw_move_call_word(&batch->restore, key->str, key->len);
        kw_move_call_word(&batch->drop, key->str, key->len);
    }
    kw_move_call_number(&batch->restore, (long long)changed->elements);
    kw_control_link_gather(moves->to.link, true);
    kw_move_call_text(&asking, "ASKING");
    kw_moves_say(moves, &moves->to, &asking, on_asking);
    kw_moves_say(moves, &moves->to, &batch->restore, on_restored);
    kw_control_link_gather(moves->to.link, false);
}

static void on_checked(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(reply) && reply->type == REDIS_REPLY_ARRAY;
    if (good) {
        restore(moves, reply);
    } else if (!moves->closing) {
        resume(moves, false);
    }
    kw_moves_answered(moves, good);
}

static void on_paused(void *ctx, const redisReply *reply) {
    kw_moves_answered(ctx, kw_moves_is_good(reply));
}

static void hold(struct kw_moves *moves) {
    struct kw_move_call pause = {0}, check = {0};
    kw_control_link_gather(moves->from.link, true);
    kw_move_call_text(&pause, "CLIENT");
    kw_move_call_text(&pause, "PAUSE");
    kw_move_call_number(&pause, PAUSE_MS);
    kw_move_call_text(&pause, "WRITE");
    kw_moves_say(moves, &moves->from, &pause, on_paused);
    kw_moves_script(moves, &moves->from, &check, KW_SCRIPT_CHECK);
    kw_moves_put_spare(moves, &check);
    kw_moves_say(moves, &moves->from, &check, on_checked);
    kw_control_link_gather(moves->from.link, false);
}

/* ---- the begin */

/* Written before the pause begins, these have no effect after its end. */
static void prepare(struct kw_moves *moves, const redisReply *kept) {
    struct kw_move_batch *batch = &moves->batch;
    kw_move_call_deinit(&batch->restore);
    kw_move_call_deinit(&batch->drop);
    kw_moves_script(moves, &moves->to, &batch->restore, KW_SCRIPT_RESTORE);
    for (size_t i = KEYS_FIRST; i < kept->elements; i++) {
        kw_move_call_word(&batch->restore, kept->element[i]->str, kept->element[i]->len);
    }
    kw_moves_script(moves, &moves->from, &batch->drop, KW_SCRIPT_DROP);
    kw_moves_put_spare(moves, &batch->drop);
    kw_move_call_text(&batch->drop, kw_moves_probe(moves, &moves->to)->info.run_id);
}

static void on_picked(void *ctx, const redisReply *reply) {
    struct kw_moves *moves = ctx;
    bool good = kw_moves_is_good(reply) && reply->type == REDIS_REPLY_ARRAY && reply->elements == 2;
    if (good) {
        const redisReply *kept = reply->element[1];
        long long next = reply->element[0]->integer;
        moves->batch.passed = next < 0;
        moves->batch.next = next < 0 ? 0 : (unsigned)next;
        moves->progress.empty = moves->batch.passed;
        if (kept->elements > KEYS_FIRST) {
            prepare(moves, kept);
            hold(moves);
        }
    }
    kw_moves_answered(moves, good);
}

void kw_moves_send_batch(struct kw_moves *moves) {
    struct kw_move_call call = {0};
    struct kw_slot_set left = moves->op.window;
    long long most = *moves->options.max_block_ms * KEYS_EACH_MS;
    for (unsigned slot = 0; slot < moves->batch.next; slot++) kw_slot_set_remove(&left, slot);
    kw_moves_script(moves, &moves->from, &call, KW_SCRIPT_PICK);
    kw_moves_put_spare(moves, &call);
    kw_move_call_text(&call, kw_moves_probe(moves, &moves->to)->info.run_id);
    kw_move_call_number(&call, most < KEYS_MOST ? most : KEYS_MOST);
    kw_move_call_number(&call, kw_moves_bytes_most(moves) / 2);
    kw_move_call_slots(&call, &left);
    kw_moves_say(moves, &moves->from, &call, on_picked);
}
