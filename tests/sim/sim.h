/*
 * A deterministic simulation of a libraft cluster with Keyway's guard. Time, disks, the network and faults are all
 * simulated and driven by one seeded generator, so a seed reproduces a run exactly. Each process runs one seed, frees
 * nothing, and exits on the first invariant violation.
 *
 *   sim_events.c   virtual time and random numbers    sim_server.c   node lifecycle, state machine, raft_io
 *   sim_memory.c   poisoning allocator for libraft    sim_check.c    invariants
 *   sim_disk.c     storage and crashes                sim_plan.c     load, faults and recovery for one seed
 *   sim_net.c      message delivery                   sim_main.c     parallel runner and mutation tests
 */
#pragma once

#include <raft.h>
#include <stddef.h>
#include <stdint.h>

#include "base/base.h"
#include "raft/guard.h"

enum { SIM_SERVERS_MAX = 5, SIM_MS = 1000 }; /* virtual time is in microseconds */

struct sim;
struct sim_server;
struct sim_event;

typedef void sim_run(struct sim *sim, struct sim_event *event);

struct sim_event {
    uint64_t at;
    uint64_t order;            /* breaks ties between events with the same time */
    struct sim_server *server; /* NULL for a global event */
    unsigned incarnation;      /* events from an earlier incarnation of the server are dropped */
    bool in_process;           /* runs in the server's process, so it is deferred while that is frozen */
    sim_run *run;
    void *subject;
    uint64_t number;
};

/* A log entry on disk. */
struct sim_entry {
    raft_term term;
    enum raft_entry_type type;
    uint64_t command; /* 0: not a command */
    size_t len;
    uint8_t *bytes;
};

struct sim_snapshot {
    raft_index index;
    raft_term term;
    raft_index conf_index;
    uint64_t applied; /* number of commands that it contains */
    size_t len;
    uint8_t *bytes;
};

struct sim_write;

struct sim_disk {
    raft_term term;
    raft_id vote;
    raft_index first; /* index of entries[0] */
    struct sim_entry *entries;
    uint64_t count, capacity;
    struct sim_snapshot snapshots[2]; /* oldest first */
    unsigned snapshot_count;
    /* The queue of pending writes, and the local snapshot that is being written concurrently. */
    struct sim_write *head, *tail;
    struct sim_write *local_snapshot;
    uint64_t last_callback_at; /* time of the latest callback, to keep callbacks in order */
    uint64_t slow_until;
};

struct sim_fsm {
    struct raft_fsm fsm;
    uint64_t applied;
};

struct sim_server {
    struct sim *sim;
    raft_id id;
    char address[12];
    struct sim_disk disk;
    /* State of the current incarnation. `raft` is NULL while the node is down. */
    unsigned incarnation;
    struct raft *raft;
    struct kw_raft_guard *guard;
    struct raft_io *io;
    struct sim_fsm *fsm;
    raft_io_tick_cb tick;
    raft_io_recv_cb receive;
    raft_io_close_cb closed;
    uint64_t tick_us;
    unsigned outstanding; /* raft_io requests whose callback has not run */
    bool closing;
    bool started_empty;
    uint64_t frozen_until;
    unsigned long long rule_hits[KW_GUARD_RULE_COUNT]; /* totals from earlier incarnations */
};

struct sim_link {
    unsigned cuts; /* number of active faults that cut this link */
    uint64_t slow_until;
    uint64_t sent, delivered; /* times of the latest message, to preserve order */
};

/* The outcome of a command. Commands are numbered from 1. */
struct sim_command {
    raft_index index;
    uint64_t position; /* 1-based position in the history; 0 until a node applies it */
    bool acked;
};

struct sim_options {
    uint64_t seed;
    unsigned nodes;
    unsigned rules; /* bitmask of enabled guard rules */
    bool disorder;
    bool trace;
    int report; /* file descriptor that receives the failure reason */
};

/* Parameters derived from the seed. Times are in microseconds unless the name has a unit. */
struct sim_plan {
    uint64_t load_gap, fault_gap;
    unsigned burst, entry_words;
    uint64_t disk_latency, net_latency;
    uint64_t load_latency; /* maximum extra delay in each half of a snapshot read, to mimic a large snapshot */
    unsigned snapshot_entries, trailing, install_timeout_ms;
    unsigned weights[8];                      /* per fault type */
    unsigned duplicates, failed_loads, stuck; /* probabilities per 1,000 */
    uint64_t faults_end, end;
    bool transfers;
};

struct sim {
    struct sim_options options;
    struct sim_plan plan;
    uint64_t random;
    uint64_t now, order;
    struct sim_event *heap;
    uint64_t heap_count, heap_capacity;
    struct sim_server servers[SIM_SERVERS_MAX];
    struct sim_link links[SIM_SERVERS_MAX][SIM_SERVERS_MAX]; /* from, to */
    bool healed;
    /* All commands, the global history of applied commands, and its running digest by position. */
    struct sim_command *commands;
    uint64_t command_count, command_capacity;
    uint64_t *history, *digests;
    uint64_t history_count, history_capacity;
    raft_id *leaders; /* by term */
    uint64_t leader_capacity;
    uint64_t acked, acked_since_healing;
};

/* sim_events.c */
uint64_t sim_random(struct sim *sim, uint64_t below); /* 0 .. below - 1 */
bool sim_chance(struct sim *sim, unsigned per_mille);
/* Returns a random delay that is usually near `typical`, with a long tail. */
uint64_t sim_delay(struct sim *sim, uint64_t typical);
void sim_at(struct sim *sim, uint64_t at, struct sim_server *server, bool in_process, sim_run *run, void *subject,
            uint64_t number);
/* Runs events until the time `until`, or until the optional `done` callback returns true. */
void sim_run_until(struct sim *sim, uint64_t until, bool (*done)(struct sim *sim));
void *sim_grow(void *array, uint64_t *capacity, uint64_t need, size_t size);

/* sim_memory.c: gives libraft an allocator that adds canaries and poisons freed memory. */
void sim_memory_install(struct sim *sim);
/* Fills the stack with a pattern to expose reads of uninitialized variables. */
void sim_poison_stack(struct sim *sim);

/* sim_disk.c */
/* Write directly to the log, to set up a disk before the node first starts. */
void sim_disk_put_copy(struct sim_disk *disk, const struct sim_entry *entry);
void sim_disk_put_entry(struct sim_disk *disk, raft_term term, uint64_t command, unsigned words);
void sim_disk_put_configuration(struct sim *sim, struct sim_disk *disk);
void sim_disk_crash(struct sim_server *server);
bool sim_disk_holds(const struct sim *sim, const struct sim_disk *disk, uint64_t command);
int sim_disk_load(struct raft_io *io, raft_term *term, raft_id *vote, struct raft_snapshot **snapshot,
                  raft_index *start, struct raft_entry **entries, size_t *count);
int sim_disk_append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned n,
                    raft_io_append_cb cb);
int sim_disk_truncate(struct raft_io *io, raft_index index);
int sim_disk_snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                          const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb);
int sim_disk_snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req, raft_io_snapshot_get_cb cb);
void sim_configuration(const struct sim *sim, struct raft_configuration *out);

/* sim_net.c */
int sim_net_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message, raft_io_send_cb cb);

/* sim_server.c */
void sim_server_start(struct sim_server *server);
void sim_server_crash(struct sim_server *server);
void sim_server_close(struct sim_server *server);
bool sim_server_up(const struct sim_server *server); /* running and not closing */
bool sim_server_is_leader(const struct sim_server *server);
void sim_server_submit(struct sim_server *server);
void sim_server_request_done(struct sim_server *server); /* completes a raft_io request */
uint64_t sim_command_read(struct sim *sim, const void *bytes, size_t len);
void sim_command_write(uint64_t command, uint8_t *bytes, size_t len);

/* sim_check.c */
[[noreturn]] void sim_fail(struct sim *sim, const char *fmt, ...) KW_PRINTF(2, 3);
void sim_trace(struct sim *sim, const struct sim_server *server, const char *fmt, ...) KW_PRINTF(3, 4);
uint64_t sim_check_new_command(struct sim *sim);
void sim_check_applied(struct sim_server *server, uint64_t command);
void sim_check_restored(struct sim_server *server, uint64_t applied, uint64_t digest);
uint64_t sim_check_digest(const struct sim *sim, uint64_t applied);
void sim_check_acked(struct sim_server *server, uint64_t command);
void sim_check_leader(struct sim_server *server);
void sim_record_leader(struct sim *sim, raft_term term, raft_id id);

/* Returns how often a guard rule has triggered, summed over all nodes. */
unsigned long long sim_rule_hits(const struct sim *sim, unsigned rule_bit);

/* sim_plan.c: runs one seed. Returns only if all invariants held. */
void sim_run_seed(struct sim *sim);
