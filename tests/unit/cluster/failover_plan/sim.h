/*
 * The world in which failover is simulated: a fake clock, processes that freeze and die, Redis nodes (nodes.c), proxies
 * with clients (clients.c) and the metadata service (service.c). There is one world at a time, `sim`.
 *
 * The product's own code runs in it: the leader's runner (raft/failover/failover.c) with votes, plan, map and state
 * machine. What it calls is replaced: clock, timers, log, the prober and the replica.
 */
#ifndef KW_TESTS_FAILOVER_SIM_H
#define KW_TESTS_FAILOVER_SIM_H

#include <stdbool.h>
#include <stdint.h>

#include "base/base.h"
#include "cluster/failover/plan.h"
#include "raft/state/map.h"

enum { SHARDS_MAX = 4, NODES_MAX = 16, METAS = 3, PROXIES = 2, ITEMS_MAX = 1 << 15, NOBODY = -1, DOWN_AFTER_MS = 1000 };

/* ---- time and processes */

/* Something that happens at `self`. */
typedef void event_fn(int self, int a, uint64_t b);

enum process_state { RUNS, FROZEN, DEAD };

/* What is sent to a frozen process waits until it thaws; what is sent to a dead one is lost. The metadata nodes come
 * first, then the Redis nodes. */
struct process {
    enum process_state state;
    unsigned run; /* counts its starts */
};

#define META(nth) (nth)
#define NODE(nth) (METAS + (nth))

/* `to`: the process that it is for, or NOBODY. */
void sim_post(int to, uint64_t in_ms, event_fn *fn, int self, int a, uint64_t b);
unsigned sim_pick(unsigned below);
bool sim_chance(unsigned in_thousand);
/* A message's way: mostly 0 to 2 ms, and now and then much longer. */
uint64_t sim_way(void);
void sim_trace(const char *format, ...) KW_PRINTF(1, 2);
/* Notes what must never happen; the first one counts. */
void sim_wrong(const char *what);
/* Something that matters has happened: a good moment for the next fault. */
void sim_moment(void);

/* ---- Redis nodes */

/* A write, or a PING of the replication. Each names the one before it, so that histories can fork. */
struct item {
    int before;
    unsigned offset;
    int node; /* that executed it */
    uint64_t at_ms, nth;
    bool acked;
};

struct node {
    char id[KW_TOPO_ID_LEN + 1];
    int shard;
    bool primary;
    int master;            /* of a replica */
    int owner[SHARDS_MAX]; /* what it has heard of each shard */
    uint64_t owner_epoch[SHARDS_MAX];
    uint64_t epoch, current_epoch;
    int head; /* the newest item that it has */
    unsigned lag_ms;
    bool linked, syncing, loading;
    uint64_t link_down_ms;         /* 0: never linked */
    uint64_t serves_ms, paused_ms; /* from, until */
    uint64_t held[PROXIES];        /* links with a write that waits for the end of the pause; 0: none */
    uint64_t up_ms;                /* since when the process has run without a stop */
    uint64_t stopped_ms;           /* its last stop */
    bool promoted;                 /* by a TAKEOVER, and the map has named no other since */
};

enum command { CMD_INFO, CMD_PAUSE, CMD_RESUME, CMD_TAKEOVER, CMD_VIEW, CMD_BUMP, CMD_REJOIN };

void nodes_begin(void);
void node_kill(int nth);
void node_freeze(int nth);
void node_thaw(int nth);
void node_restart(int nth, bool with_data);
void node_info(int nth, struct kw_node_info *info);
/* The nodes' clocks do not agree. */
uint64_t node_clock_ms(int nth);
/* NULL: done; or the error. */
const char *node_run(int nth, enum command command);
event_fn node_write; /* a: proxy, b: its link */
/* Brings `head` up to date. */
void node_catch_up(int nth);
bool node_fit(int nth);
/* Returns the newest item that `count` replicas of the primary have, which is what "durable" acknowledges. */
int node_confirmed(int primary, unsigned count);
bool item_in(int item, int head);

/* ---- proxies and their clients */

struct proxy {
    int owner[SHARDS_MAX];
    uint64_t epoch[SHARDS_MAX];
    int fenced;
    uint64_t told;            /* the last push that it knows */
    uint64_t hears_ms;        /* that push: the next does not overtake it */
    uint64_t link[NODES_MAX]; /* rises when it is lost */
    int waits_at[SHARDS_MAX]; /* the node that has the client's write; NOBODY: none */
};

void clients_begin(void);
event_fn client_hears; /* a: proxy, b: the item; 0: MOVED */
event_fn proxy_loses;  /* self: proxy, a: node */
/* The committed map or operation has changed. */
void proxies_told(void);

/* ---- the metadata service */

void service_begin(void);
void service_end(void);
void meta_kill(int nth);
void meta_restart(int nth);
void meta_freeze(int nth);
void meta_thaw(int nth);
/* Cut off from the Redis nodes, or not any more. */
void meta_blind(int nth, bool blind);
void leader_moves(void);
void leader_fenced(int proxy, uint64_t version);
void leader_asked(int from, int to, bool force);
/* The metadata nodes will notice that the node has changed. */
void service_notice(int node);
/* It stops answering now. */
void service_last_heard(int node);
bool service_quiet(void);

struct sim {
    uint64_t now_ms, seed, random, count;
    unsigned shards, nodes_count;
    unsigned loss, late; /* messages in a thousand */
    unsigned durable;    /* the promised level; 0: none */
    bool told;           /* traces are printed */
    bool planned_only, calm, writes, healed;
    bool slow_news;                                    /* between the nodes, and to the observer */
    bool aimed;                                        /* the first replica that is promoted freezes at once */
    enum { NO_SNAG, SNAG_CHOSEN, SNAG_PROMOTED } snag; /* when the first replica that is chosen freezes, for good */
    const char *wrong;
    struct process processes[METAS + NODES_MAX];
    struct node nodes[NODES_MAX];
    struct proxy proxies[PROXIES];
    int item_count;
    /* As committed. */
    int leader; /* NOBODY: none */
    struct kw_map *map;
    struct kw_failover_op op;
    uint64_t op_version;
    int primary[SHARDS_MAX];
    uint64_t epochs[SHARDS_MAX]; /* of these primaries */
    unsigned pushes;
    unsigned steps, begun; /* records of the present operation, and operations */
    /* The last promotion in each shard. */
    struct promotion {
        int node, head;
        uint64_t nth;
        enum kw_failover_reason reason;
    } promotions[SHARDS_MAX];
    unsigned asked, answered;
    unsigned faults_left, faults;
    struct item items[ITEMS_MAX]; /* the last: not emptied between seeds */
};
extern struct sim sim;

int node_of(const char *id);

/* The test's: what is judged, and when. */
void judge_takeover(int node);
void judge_ack(const struct item *item);
void judge_record(void);
void judge_map(void);

#endif
