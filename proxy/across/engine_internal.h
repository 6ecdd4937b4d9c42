/* What the files of this folder share. */
#ifndef KW_PROXY_ACROSS_ENGINE_INTERNAL_H
#define KW_PROXY_ACROSS_ENGINE_INTERNAL_H

#include <stdbool.h>
#include <stdint.h>
#include <uv.h>

#include "cluster/slot.h"
#include "lua/across/plan.h"

struct kw_node;
struct kw_worker;
struct run;
struct call;
struct batch;

enum { KW_ACROSS_SHUT_MAX = 16 };

struct kw_across_engine {
    struct kw_worker *worker;
    struct run *runs;
    struct call *ready, **ready_end; /* answered, in this order */
    struct batch *batches;           /* whose WAIT is not sent yet */
    uv_timer_t timer;
    uint64_t names;
    bool woken;     /* the time of some plan has come */
    unsigned swept; /* up to this slot */
    bool sweeping;
    struct kw_across_waits *waits; /* own; NULL: nothing has blocked yet */
    struct {
        unsigned slot;
        uint64_t seen_us;       /* 0: not in use */
    } shut[KW_ACROSS_SHUT_MAX]; /* slots that were found shut without a lock */
    struct kw_across_partner {
        uint16_t anchor, score;
    } partners[KW_SLOT_COUNT]; /* see meetings.c */
    uint64_t round_us;
};

/* The worker's; made when it is first needed. */
struct kw_across_engine *kw_across_engine(struct kw_worker *worker);

/* Whoever gets the reply in place of a client. */
struct kw_across_done {
    void (*done)(struct kw_across_done *done, struct kw_str *reply); /* once; `reply` may be changed */
};

/* Begins a job of the engine itself. `job` is emptied. */
void kw_across_start_for(struct kw_across_engine *engine, struct kw_across_job *job, bool resp3, uint64_t give_up_us,
                         struct kw_across_done *done);

struct kw_across_now kw_across_now(struct kw_worker *worker);

/* The id of any other primary: a shut slot names it, and it sends whoever asks there back. "": there is none. */
const char *kw_across_other(const struct kw_worker *worker, const struct kw_node *node);

/* Finishes, or undoes, what somebody has left behind. */
void kw_across_help(struct kw_across_engine *engine, const struct kw_across_old *old);

/* Counts the keys of a plan that has its reply. */
void kw_across_count(struct kw_across_engine *engine, const struct kw_across *plan, uint64_t start_us);

/* The next slots to look at; called about ten times a second. */
void kw_across_sweep_on(struct kw_across_engine *engine);

#endif
