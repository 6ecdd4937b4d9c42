/*
 * The private definition of the guard, shared by guard_receive.c (rules 1, 2, 6, 7, 11), guard_send.c (3, 4, 5, 9),
 * guard_disk.c (8, 10, and snapshot tracking) and guard_election.c (12, 13).
 */
#ifndef KW_RAFT_STORE_GUARD_INTERNAL_H
#define KW_RAFT_STORE_GUARD_INTERNAL_H

#include "raft/store/guard.h"

struct kw_guard {
    struct raft_io io;    /* must be first: callbacks get only this address */
    struct raft_io inner; /* the backend's original functions */
    struct kw_guard_options options;
    raft_io_recv_cb receive; /* libraft's callbacks */
    raft_io_tick_cb tick;
    bool closing;
    unsigned snapshot_puts; /* in flight */
    raft_term stored_term;  /* on disk */
    /* The newest snapshot that libraft has; index 0 if none. */
    raft_index snapshot_index;
    raft_term snapshot_term;
    /* The message being processed, which bounds what a synchronous reply may acknowledge. */
    struct {
        bool active;
        raft_term term;
        raft_index end;
    } received;
    /* The snapshot that libraft just loaded and is about to send. */
    struct {
        bool active;
        bool lost; /* it must not be sent */
        raft_term term;
    } loaded;
    unsigned long long counts[KW_GUARD_RULE_COUNT];
};

static inline struct kw_guard *kw_guard_of(struct raft_io *io) {
    return (struct kw_guard *)(void *)io;
}

/* Test whether a rule is enabled, and count that it was triggered. */
bool kw_guard_enabled(const struct kw_guard *guard, enum kw_guard_rule rule);
void kw_guard_triggered(struct kw_guard *guard, enum kw_guard_rule rule);

/* Handle the messages of an election. A false result drops the message. */
void kw_guard_receive_vote(struct kw_guard *guard, struct raft_request_vote *request);
bool kw_guard_receive_vote_result(struct kw_guard *guard, const struct raft_request_vote_result *result);
int kw_guard_send_vote_result(struct kw_guard *guard, struct raft_io_send *req, const struct raft_message *message,
                              raft_io_send_cb cb);

/* Wrappers for the backend's functions. */
void kw_guard_tick(struct raft_io *io);
int kw_guard_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb receive);
void kw_guard_receive(struct raft_io *io, struct raft_message *message);
int kw_guard_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message, raft_io_send_cb cb);
int kw_guard_snapshot_get(struct raft_io *io, struct raft_io_snapshot_get *req, raft_io_snapshot_get_cb cb);
int kw_guard_load(struct raft_io *io, raft_term *term, raft_id *voted_for, struct raft_snapshot **snapshot,
                  raft_index *start_index, struct raft_entry *entries[], size_t *n_entries);
int kw_guard_set_term(struct raft_io *io, raft_term term);
int kw_guard_set_vote(struct raft_io *io, raft_id id);
int kw_guard_append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned n,
                    raft_io_append_cb cb);
int kw_guard_truncate(struct raft_io *io, raft_index index);
int kw_guard_snapshot_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                          const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb);

#endif
