/* The world of the batch simulator. test_batch_sim.c describes it. */
#pragma once

#include "cluster/batch/coordinator.h"
#include "module/batch/protocol/part_node.h"

enum { SHARDS = 3, KEYS = 2 * SHARDS, CLIENTS = 4, MAX_ENTRIES = 4, MAX_OPERATIONS = 60 };
enum { MAX_LIST = MAX_OPERATIONS * MAX_ENTRIES, MESSAGE_SIZE = 100 * MAX_OPERATIONS /* for LIST */ };
enum { MS = 1000, SECOND = 1000 * MS };

/* A key's value is the list of the operations that have appended to it. Every command returns that list. */
struct list {
    uint8_t items[MAX_LIST];
    size_t len;
};

enum access { READ, APPEND, SCRIPTED_APPEND };
enum outcome { UNKNOWN, COMMITTED, ABORTED };

/* One attempt of a client. A retry is another operation. */
struct operation {
    struct {
        enum access access;
        int key;
        bool is_seen;
        struct list seen;
    } entries[MAX_ENTRIES];
    int entry_count;
    enum outcome outcome;
    uint64_t start_us, end_us; /* the end counts only if it has committed */
};

enum event_kind {
    CALL_ARRIVES,
    REPLY_ARRIVES,
    ACTOR_WAKES,
    CLIENT_STARTS,
    REPLICA_APPLIES,
    STAGE_TIMER,
    AWAIT_TIMER,
    SHARD_FAILS
};

/* A step, or a plain command if `is_plain`. It becomes its own reply. */
struct message {
    int actor, server;
    unsigned connection; /* the server's, when it was sent */
    struct kw_batch_call call;
    bool is_plain, may_write;
    bool is_abandoned;                     /* its proxy has been told that it is lost */
    uint64_t send_delay_us, read_delay_us; /* of a proxy that stalls */
    unsigned keys;                         /* a bit for each key that it uses */
    int operation;                         /* of a plain command that appends, or -1 */
    uint32_t ages_us;                      /* the lowest age of a plain command's keys */
    size_t needed_effects;                 /* what the replica must have before the reply counts */
    enum kw_batch_delivery delivery;
    struct message *next;
    size_t len;
    char bytes[MESSAGE_SIZE];
};

struct statistics {
    size_t commits, aborts, recovered_commits, read_only_commits, aged_reads, stages, overtaken, inherited_scripts;
};

extern struct simulation {
    uint64_t seed, random, now_us;
    bool has_faults; /* for now */
    unsigned loss_odds, delay_odds, stall_odds, waiter_odds;
    unsigned ambush_odds; /* of a fault right after a step that has decided something */
    struct operation operations[MAX_OPERATIONS];
    int operation_count;
    unsigned terms[SHARDS]; /* how often each has had a new primary */
    struct statistics total;
} sim;

/* test_batch_sim.c */
unsigned below(unsigned limit);
bool one_in(unsigned odds); /* never for 0 */
[[noreturn]] void report_violation(const char *what);
void post(enum event_kind kind, uint64_t delay_us, int target, struct message *message);
uint64_t network_delay_us(void);

static inline void check(bool holds, const char *what) {
    if (!holds) report_violation(what);
}

static inline int shard_of(int key) {
    return key % SHARDS;
}

/* servers.c */
struct kw_text key_name(int key);
int shard_of_slot(int slot);
void servers_start(void);
void servers_stop(void);
void servers_send(int shard, struct message *message);
void servers_on_event(enum event_kind kind, int target, struct message *message);
void servers_tick(void);
void servers_inject_fault(int shard);
/* Returns the reply to LIST, which is valid until the next call. */
struct kw_text servers_list_parts(int shard);
bool servers_are_clean(void);
const struct list *servers_value(int key);

/* proxies.c */
void proxies_start(void);
void proxies_on_event(enum event_kind kind, int target, struct message *message);
bool proxies_need_replicas(const struct message *reply);
void proxies_sweep(void);
void proxies_kill_some(void);
bool proxies_are_idle(void);

/* history.c */
void history_check(void);
