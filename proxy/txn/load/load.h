/* Limits the load that a proxy's runs put on the nodes. Worker thread only. */
#pragma once

#include "proxy/txn/runs/run.h"

/* Each combination of these bits is a class of runs with its own limit on their load. */
enum { KW_LOAD_LARGE = 1, KW_LOAD_STALLED = 2, KW_LOAD_READS = 4, KW_LOAD_CLASSES = 8 };

/* Creates and frees scheduler->load. */
void kw_txn_load_init(struct kw_txn_scheduler *scheduler);
void kw_txn_load_deinit(struct kw_txn_scheduler *scheduler);

/* Returns the shards of the program's keys. */
struct kw_txn_shards kw_txn_load_shards(const struct kw_worker *worker, const struct kw_txn_program *program);

/* Returns true if there are several. */
bool kw_txn_load_spans_shards(const struct kw_worker *worker, const struct kw_txn_program *program);

/* Records that the run depends on the slot's current owner. */
void kw_txn_load_note_slot(struct kw_txn_run *run, unsigned slot);

bool kw_txn_load_is_large(const struct kw_txn_program *program);

unsigned kw_txn_load_class(const struct kw_txn_run *run);

bool kw_txn_load_has_room(const struct kw_txn_scheduler *scheduler, unsigned load_class);

/* Returns true if the proxy is running several small transactions or has just done so. More are then likely. */
bool kw_txn_load_is_busy(const struct kw_txn_scheduler *scheduler);

/* Counts the proxy as busy for this long, because the clients of a batch that has just finished are expected back. */
void kw_txn_load_expect_more(struct kw_txn_scheduler *scheduler, uint64_t duration_us);

/* Counts the run against the limit of its class. Removing it twice is harmless. */
void kw_txn_load_add(struct kw_txn_run *run);
void kw_txn_load_remove(struct kw_txn_run *run);

/* Updates the runs' classes and the throttle. Call it after the unresponsive shards have been updated. */
void kw_txn_load_tick(struct kw_txn_scheduler *scheduler);
