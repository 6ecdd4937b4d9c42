/* What manage/migration.c (what is next, and its records) and migration/steps.c (the steps at the Redis nodes) share.
 */
#ifndef KW_RAFT_MIGRATION_INTERNAL_H
#define KW_RAFT_MIGRATION_INTERNAL_H

#include "cluster/migration/plan.h"
#include "raft/failover/failover.h"
#include "raft/leader/task.h"
#include "raft/migration/affinity.h"
#include "raft/migration/calls.h"
#include "raft/migration/migration.h"
#include "raft/store/node.h"

/* One of the two primaries. */
struct kw_move_end {
    struct kw_moves *moves;
    char id[KW_TOPO_ID_LEN + 1];
    struct kw_control_link *link; /* own; NULL: none */
};

/* What the nodes say of their own migration: atomic.c. */
struct kw_move_survey {
    bool kept;       /* the source owns the window still */
    bool subscribed; /* a proxy collects notifications from the target */
    unsigned begun;  /* migrations since the last one that succeeded */
};

/* The steps that had to be repeated since the migration last made progress. */
struct kw_move_stall {
    uint64_t first_ms, last_ms; /* 0: none */
    bool rejected;              /* the last one failed with an error reply */
    char reason[KW_TOPO_HOST_MAX + 256];
};

struct kw_moves {
    struct kw_task task;
    struct kw_moves_options options;
    struct kw_move_op op;        /* own */
    uint64_t op_version;         /* of its record; 0: none */
    uint64_t failover;           /* version of a failover's record; 0: none runs, or it waits for this move */
    struct kw_move_end from, to; /* of the first leg */
    struct kw_move_progress progress;
    struct kw_move_next doing; /* the step that is under way */
    bool busy, good;           /* ... and whether all answers so far were good */
    bool step_rejected;        /* a node has replied to this step with an error */
    unsigned waiting;          /* answers to come */
    uint64_t doing_us, step_ms;
    unsigned long long keys; /* of the window, moved so far */
    struct kw_pace pace;
    unsigned next_slot;     /* those of the window before it have no keys at the source any more */
    bool stops_compression; /* at the source, around each batch */
    bool target_holds;      /* proxies hold back the target's notifications until they learn the keys of this batch */
    struct kw_move_survey survey;
    char spare[40];              /* its name, of this window */
    struct kw_move_call repairs; /* own; the words of REPAIR */
    unsigned repair_count;
    struct kw_slot_set fit, refused; /* by MEASURE: the next window; slots that stay, and the reason for the last one */
    unsigned looked, fit_keys;       /* ... slots below this one were looked at; keys of the window */
    bool atomic;                     /* ... the nodes are to move it themselves */
    char why[KW_MOVE_WHY_SIZE];
    long long target_replicas; /* how many replicas of the target must confirm the migrated keys */
    bool heard;        /* by CONFIRM and SETTLE: the replicas have what they need to know; by MARK: nothing is locked */
    uint64_t epoch;    /* by SETTLE: of the target */
    const char *alarm; /* static, or stall.reason; NULL: none */
    struct kw_move_stall stall;
    struct kw_move_end *replying; /* the sender of the latest reply */
    struct kw_together together;
    struct kw_slot_set unasked; /* these move for its sake */
    bool leads;
};

static inline struct kw_map *kw_moves_map(const struct kw_moves *moves) {
    return kw_meta_state_map(kw_raft_node_state(moves->options.raft_node));
}

/* Of keys, that a node may be busy with at once: compressed and written twice it copies 25 KB in a millisecond. */
static inline long long kw_moves_bytes_most(const struct kw_moves *moves) {
    return moves->options.limits->max_block_ms * 25 * 1024;
}

static inline const struct kw_probe *kw_moves_probe(const struct kw_moves *moves, const struct kw_move_end *end) {
    return kw_failover_probe(moves->options.failover, end->id);
}

static inline bool kw_moves_is_valkey(const struct kw_moves *moves, const struct kw_move_end *end) {
    const struct kw_probe *probe = kw_moves_probe(moves, end);
    return probe && probe->info.valkey[0];
}

/* Begins the step `moves->doing` at the nodes. When all have answered, the progress is noted, and the next look
 * follows. */
void kw_moves_act(struct kw_moves *moves);
/* The step is over. The next look comes after `pause_ms`. */
void kw_moves_done_step(struct kw_moves *moves, unsigned pause_ms);
/* What was sent may still take effect: the window begins anew when that is over. */
void kw_moves_doubt(struct kw_moves *moves);

/* ---- migration/steps.c, for the steps in other files */

/* Begins a script, which does nothing when it comes too late. */
void kw_moves_script(struct kw_moves *moves, struct kw_move_end *end, struct kw_move_call *call,
                     enum kw_move_script script);
/* The same for a script whose first argument is the name of the spare. */
void kw_moves_spare_script(struct kw_moves *moves, struct kw_move_end *end, struct kw_move_call *call,
                           enum kw_move_script script);
/* Sends a command as a part of the step; `fn` ends with kw_moves_answered. */
void kw_moves_say(struct kw_moves *moves, struct kw_move_end *end, struct kw_move_call *call,
                  kw_control_link_reply_fn *fn);
/* The same for a short command, whose arguments are separated by single spaces and contain none. */
void kw_moves_command(struct kw_moves *moves, struct kw_move_end *end, kw_control_link_reply_fn *fn, const char *format,
                      ...) KW_PRINTF(4, 5);
/* The reply handler for a command that only has to succeed. */
void kw_moves_expect_success(void *ctx, const redisReply *reply);
/* As kw_moves_say(), for a script at the target that uses keys of the window. */
void kw_moves_say_asking(struct kw_moves *moves, struct kw_move_call *call);
/* Returns false if the reply is missing or an error, and records the error. */
bool kw_moves_is_good(struct kw_moves *moves, const redisReply *reply);
/* Returns true if a reply handler may send another command to this node. */
bool kw_moves_can_continue(const struct kw_moves *moves, const struct kw_move_end *end);
void kw_moves_answered(struct kw_moves *moves, bool good);
/* The step has kept the source busy until now, which has sent so many keys: its clients get a break. */
void kw_moves_worked(struct kw_moves *moves, unsigned keys);
/* Of a reply to CLUSTER NODES. Own; NULL: it is none. */
struct kw_topo_view *kw_moves_view(const redisReply *reply);

/* ---- steps in files of their own */

/* MEASURE, window.c. */
void kw_moves_measure(struct kw_moves *moves);
/* SEND, send.c; and what it needs of BEGIN. */
void kw_moves_send(struct kw_moves *moves);
void kw_moves_prepare_sending(struct kw_moves *moves);
/* SURVEY, atomic.c; and whether the next window goes that way. */
void kw_moves_survey(struct kw_moves *moves);
bool kw_moves_are_atomic(const struct kw_moves *moves);

#endif
