/*
 * Copies a large sorted set, or board, in parts while clients trim it or pop from it. Those commands do not name what
 * they remove, and would remove other members from a partial copy. So, as in module/parts/collection.c, commands only
 * tell what to read again. A round reads:
 *
 *   1. The next page of a scan.
 *   2. The scores of the members that commands have named.
 *   3. Each trimmed end, up to its anchor. That is the first member that no recent command has named. Whatever was
 *      trimmed came before it, so the reply replaces that end of the copy.
 *
 * This makes the copy right, except for the members of late commands, which ran after the round was prepared. The next
 * round reads those. On a busy board, every round has some, so the last one replays the late commands instead.
 */
#include "cli/import/rebuild/board.h"

#include <stdlib.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/args.h"
#include "cli/import/keys/pipeline.h"
#include "cli/import/rebuild/rebuild.h"
#include "cli/import/servers/target.h"
#include "cluster/redis_reply.h"

enum { BOTTOM, TOP, ENDS };
enum { END_MIN = 16, END_MAX = 65536 }; /* members to read at an end */
enum { LAST_ROUNDS_MAX = 1000 };

struct member {
    struct kw_table_node node; /* its key is `name` */
    size_t reply;              /* one more than the index of its score in `earlier`, or 0 if this round lacks it */
    unsigned long long trims;  /* the board's, when a late command first named it */
    bool is_late;
    bool spans_trim; /* late commands have named it both before and after a trim */
    char name[];
};

struct end {
    size_t count;            /* members to read, or 0 if this end has never been trimmed */
    size_t reply;            /* as for a member */
    const redisReply *pairs; /* borrowed while the handler runs; NULL without an anchor */
    size_t anchor;           /* its index in `pairs` */
};

struct kw_rebuild_board {
    struct kw_table named; /* of struct member; owned */
    struct end ends[ENDS];
    struct kw_args late;     /* the late commands for the copy, in RESP, except for the trims of ends */
    struct kw_args removals; /* those of them that remove a range of scores */
    unsigned long long trims;
    unsigned last_rounds; /* after the scan */
    char cursor[24];      /* empty once the scan has ended */
};

static struct member *member_of(struct kw_table_node *node) {
    return node != NULL ? KW_CONTAINER_OF(node, struct member, node) : NULL;
}

static struct member *next_member(const struct kw_rebuild_board *board, const struct member *previous) {
    return member_of(kw_table_next(&board->named, previous != NULL ? &previous->node : NULL));
}

static void forget_members(struct kw_rebuild_board *board, bool keeps_late) {
    for (struct member *member = next_member(board, NULL), *next; member != NULL; member = next) {
        next = next_member(board, member);
        if (keeps_late && member->is_late) continue;
        kw_table_remove(&board->named, &member->node);
        kw_free(member);
    }
}

static void write_commands(struct kw_rebuild *job, const struct kw_args *commands) {
    for (size_t i = 0; i < commands->argc; i++)
        kw_import_pipeline_write(job->key, KW_IMPORT_WRITE_COPY, commands->argv[i].data, commands->argv[i].len);
}

/* ---- Commands */

static void note_member(struct kw_rebuild_board *board, struct kw_arg name) {
    struct member *member = member_of(kw_table_find(&board->named, name.data, name.len));
    if (member == NULL) {
        member = kw_calloc(1, sizeof(*member) + name.len);
        kw_table_add(&board->named, &member->node, memcpy(member->name, name.data, name.len), name.len);
    }
    if (!member->is_late) member->trims = board->trims;
    member->spans_trim = member->trims != board->trims;
    member->is_late = true;
}

/* Returns ENDS for any other command. */
static unsigned trimmed_end(const struct kw_arg *argv, size_t argc) {
    bool by_rank = argc == 4 && kw_arg_is(argv, "zremrangebyrank");
    bool by_name = argc == 4 && kw_arg_is(argv, "zremrangebylex");
    if (kw_arg_is(argv, "zpopmin")) return BOTTOM;
    if (kw_arg_is(argv, "zpopmax")) return TOP;
    if (!by_rank && !by_name) return ENDS;
    if (kw_arg_equals(argv[2], by_rank ? "0" : "-")) return BOTTOM;
    return kw_arg_equals(argv[3], by_rank ? "-1" : "+") ? TOP : ENDS;
}

static bool follow(struct kw_rebuild *job, const struct kw_arg *argv, size_t argc) {
    struct kw_rebuild_board *board = job->board;
    unsigned end = trimmed_end(argv, argc);
    if (end != ENDS) {
        board->ends[end].count = MAX(board->ends[end].count, END_MIN);
        board->trims++;
        return true;
    }
    bool by_score = kw_arg_is(argv, "zremrangebyscore");
    bool has_scores = kw_arg_is(argv, "zadd") || kw_arg_is(argv, "zincrby");
    if (!by_score && !has_scores && !kw_arg_is(argv, "zrem")) return false;
    /* Taking an option of ZADD for a member is harmless. */
    for (size_t i = argc - 1; i >= 2 && !by_score; i -= has_scores ? 2 : 1) note_member(board, argv[i]);
    struct kw_str out = {0};
    kw_rebuild_format_for_copy(&out, job, argv[0].data, argv + 2, argc - 2);
    kw_args_add(&board->late, &(struct kw_arg){out.data, out.len}, 1);
    if (by_score) kw_args_add(&board->removals, &(struct kw_arg){out.data, out.len}, 1);
    kw_str_deinit(&out);
    return true;
}

/* ---- Ends */

/* Returns false if the end has been trimmed, and this round has not read an anchor. */
static bool find_anchor(struct kw_rebuild *job, struct end *end) {
    end->pairs = NULL;
    if (end->reply == 0) return end->count == 0;
    const redisReply *pairs = job->earlier[end->reply - 1];
    for (size_t i = 0; i + 1 < kw_redis_reply_len(pairs); i += 2) {
        if (kw_table_find(&job->board->named, pairs->element[i]->str, pairs->element[i]->len) != NULL) continue;
        *end = (struct end){.count = i + END_MIN, .pairs = pairs, .anchor = i};
        return true;
    }
    end->count *= 2;
    return false;
}

/* Returns true if a trim cannot have removed a member with this score, because the anchor would have gone first. */
static bool is_behind_anchor(const struct end *end, bool is_top, const struct member *member, double score) {
    if (end->pairs == NULL) return true;
    const redisReply *name = end->pairs->element[end->anchor];
    double limit = strtod(kw_redis_reply_string(end->pairs->element[end->anchor + 1]), NULL);
    int order = (score > limit) - (score < limit);
    if (order == 0) order = memcmp(member->name, name->str, MIN(member->node.len, name->len));
    if (order == 0) order = member->node.len > name->len ? 1 : -1;
    return is_top ? order < 0 : order > 0;
}

/* Returns false if the target has failed. */
static bool replace_end(struct kw_rebuild *job, const struct end *end, bool is_top) {
    if (end->pairs == NULL) return true;
    const struct kw_import_key *key = job->key;
    const redisReply *name = end->pairs->element[end->anchor], *score = end->pairs->element[end->anchor + 1];
    kw_rebuild_write(job, "ZADD %b %s %b", key->copy, key->copy_len, kw_redis_reply_string(score), name->str,
                     name->len);
    long long count = kw_redis_reply_int(
        kw_rebuild_ask(job, "%s %b %b", is_top ? "ZREVRANK" : "ZRANK", key->copy, key->copy_len, name->str, name->len),
        -1);
    if (count > 0)
        kw_rebuild_write(job, "ZREMRANGEBYRANK %b %lld %lld", key->copy, key->copy_len, is_top ? -count : 0,
                         is_top ? -1 : count - 1);
    redisReply before = *end->pairs;
    before.elements = end->anchor;
    (void)kw_rebuild_write_elements(job, &before);
    return count >= 0;
}

/* ---- Rounds */

/*
 * A trim may have removed a member just before a late ZINCRBY added it again. The copy would add to the old score. That
 * is harmless if this round has read the member, and impossible if its old score is behind the anchors.
 */
static bool can_replay_late_commands(struct kw_rebuild *job) {
    const struct kw_rebuild_board *board = job->board;
    const struct kw_import_key *key = job->key;
    bool can_replay = true;
    kw_import_pipeline_flush(key->source->job);
    for (const struct member *member = NULL; (member = next_member(board, member)) != NULL;) {
        if (member->reply == 0)
            (void)redisAppendCommand(key->to, "ZSCORE %b %b", key->copy, key->copy_len, member->name, member->node.len);
    }
    for (const struct member *member = NULL; (member = next_member(board, member)) != NULL;) {
        if (member->reply != 0) continue;
        redisReply *old = kw_import_target_reply(key);
        double score = strtod(kw_redis_reply_string(old), NULL);
        bool has_stayed = kw_redis_reply_is(old, REDIS_REPLY_STRING) &&
                          is_behind_anchor(&board->ends[BOTTOM], false, member, score) &&
                          is_behind_anchor(&board->ends[TOP], true, member, score);
        can_replay = can_replay && !member->spans_trim && (has_stayed || kw_redis_reply_is(old, REDIS_REPLY_NIL));
        freeReplyObject(old);
    }
    return can_replay;
}

static void write_page(struct kw_rebuild *job, const redisReply *page) {
    const char *cursor = kw_redis_reply_string(kw_redis_reply_at(page, 0));
    (void)snprintf(job->board->cursor, sizeof(job->board->cursor), "%s", strcmp(cursor, "0") == 0 ? "" : cursor);
    kw_rebuild_adjust_batch(job, kw_rebuild_write_elements(job, kw_redis_reply_at(page, 1)));
}

static void write_scores(struct kw_rebuild *job) {
    const struct kw_import_key *key = job->key;
    for (const struct member *member = NULL; (member = next_member(job->board, member)) != NULL;) {
        if (member->reply == 0) continue;
        const char *score = kw_redis_reply_text(job->earlier[member->reply - 1]);
        if (score != NULL)
            kw_rebuild_write(job, "ZADD %b %s %b", key->copy, key->copy_len, score, member->name, member->node.len);
        else
            kw_rebuild_write(job, "ZREM %b %b", key->copy, key->copy_len, member->name, member->node.len);
    }
}

static void on_round(struct kw_rebuild *job, const redisReply *length) {
    struct kw_rebuild_board *board = job->board;
    struct end *bottom = &board->ends[BOTTOM], *top = &board->ends[TOP];
    bool is_scanning = board->cursor[0] != '\0', has_anchors = find_anchor(job, bottom);
    has_anchors = find_anchor(job, top) && has_anchors;
    bool is_last = !is_scanning && has_anchors && job->is_exact && can_replay_late_commands(job);
    if (is_scanning) write_page(job, job->earlier[0]);
    if (is_last) write_commands(job, &board->late);
    write_scores(job);
    bool is_valid = replace_end(job, bottom, false) && replace_end(job, top, true);
    if (has_anchors) forget_members(board, true);
    if (is_valid && is_last) {
        const redisReply *copied = kw_rebuild_ask(job, "ZCARD %b", job->key->copy, job->key->copy_len);
        is_valid = kw_redis_reply_int(copied, -1) == kw_redis_reply_int(length, 0);
    }
    board->last_rounds += !is_scanning;
    if (!is_valid || board->last_rounds > LAST_ROUNDS_MAX || MAX(bottom->count, top->count) > END_MAX)
        kw_rebuild_spoil(job);
    else if (is_last)
        kw_rebuild_finish(job);
}

/* The ends come last, so that they reveal the trims that ran between the other reads. */
static void read_round(struct kw_rebuild *job) {
    struct kw_rebuild_board *board = job->board;
    const struct kw_import_key *key = job->key;
    write_commands(job, &board->removals); /* they can be wrong only about the members that are read below */
    kw_args_deinit(&board->removals);
    kw_args_deinit(&board->late);
    if (board->cursor[0] != '\0')
        kw_rebuild_read(job, on_round, "ZSCAN %b %s COUNT %d", key->name, key->len, board->cursor, (int)job->batch);
    for (struct member *member = NULL; (member = next_member(board, member)) != NULL;) {
        kw_rebuild_read(job, on_round, "ZSCORE %b %b", key->name, key->len, member->name, member->node.len);
        member->reply = job->read_count;
        member->is_late = false;
    }
    for (unsigned i = 0; i < ENDS; i++) {
        if (board->ends[i].count == 0) continue;
        kw_rebuild_read(job, on_round, "%s %b 0 %d WITHSCORES", i == TOP ? "ZREVRANGE" : "ZRANGE", key->name, key->len,
                        (int)board->ends[i].count - 1);
        board->ends[i].reply = job->read_count;
    }
    kw_rebuild_read(job, on_round, "ZCARD %b", key->name, key->len);
}

void kw_rebuild_board_start(struct kw_rebuild *job) {
    job->board = kw_calloc(1, sizeof(*job->board));
    job->board->cursor[0] = '0';
    job->prepare = read_round;
    job->follow = follow;
    kw_rebuild_replace(job);
}

void kw_rebuild_board_free(struct kw_rebuild_board *board) {
    if (board == NULL) return;
    forget_members(board, false);
    kw_table_deinit(&board->named);
    kw_args_deinit(&board->late);
    kw_args_deinit(&board->removals);
    kw_free(board);
}
