/*
 * Tests each guard rule, enabled and disabled. A fake raft_io records what reaches the I/O backend, and fake callbacks
 * record what reaches libraft.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "base/base.h"
#include "raft/guard.h"

/* The fixture. Records the most recent call of each kind. */
static struct {
    struct raft raft;
    struct raft_fsm fsm;
    struct kw_raft_guard *guard;
    struct raft_io *io;
    /* Backend side. */
    raft_io_recv_cb receive;
    raft_io_tick_cb tick;
    struct raft_message sent;
    struct raft_io_send *send_req;
    raft_io_send_cb send_cb;
    unsigned sends;
    struct raft_io_append *append_req;
    raft_io_append_cb append_cb;
    struct raft_io_snapshot_put *put_req;
    raft_io_snapshot_put_cb put_cb;
    struct raft_io_snapshot_get *get_req;
    raft_io_snapshot_get_cb get_cb;
    int result; /* returned by the fake I/O functions */
    unsigned terms_stored;
    /* libraft side. */
    struct raft_message received;
    unsigned receives, sent_back, ticks;
    struct raft_message reply; /* sent from within a receive */
    bool replies;
    unsigned appends_open, disk_errors;
    const char *operation;
} fixture;

static int fake_start(struct raft_io *io, unsigned msecs, raft_io_tick_cb tick, raft_io_recv_cb receive) {
    (void)io, (void)msecs;
    fixture.tick = tick;
    fixture.receive = receive;
    return 0;
}

static void fake_close(struct raft_io *io, raft_io_close_cb cb) {
    (void)io, (void)cb;
}

static int fake_load(struct raft_io *io, raft_term *term, raft_id *vote, struct raft_snapshot **snapshot,
                     raft_index *start, struct raft_entry *entries[], size_t *count) {
    static struct raft_snapshot loaded = {.index = 40, .term = 4};
    (void)io;
    *term = 5;
    *vote = 0;
    *snapshot = &loaded;
    *start = 41;
    *entries = NULL;
    *count = 0;
    return 0;
}

static int fake_set_term(struct raft_io *io, raft_term term) {
    (void)io, (void)term;
    fixture.terms_stored++;
    return fixture.result;
}

static int fake_set_vote(struct raft_io *io, raft_id id) {
    (void)io, (void)id;
    return fixture.result;
}

static int fake_truncate(struct raft_io *io, raft_index index) {
    (void)io, (void)index;
    return fixture.result;
}

static int fake_append(struct raft_io *io, struct raft_io_append *req, const struct raft_entry entries[], unsigned n,
                       raft_io_append_cb cb) {
    (void)io, (void)entries, (void)n;
    fixture.append_req = req;
    fixture.append_cb = cb;
    return fixture.result;
}

static int fake_send(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                     raft_io_send_cb cb) {
    (void)io;
    fixture.sent = *message;
    fixture.send_req = req;
    fixture.send_cb = cb;
    fixture.sends++;
    return fixture.result;
}

static int fake_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                    const struct raft_snapshot *snapshot, raft_io_snapshot_put_cb cb) {
    (void)io, (void)trailing, (void)snapshot;
    fixture.put_req = req;
    fixture.put_cb = cb;
    return fixture.result;
}

static int fake_get(struct raft_io *io, struct raft_io_snapshot_get *req, raft_io_snapshot_get_cb cb) {
    (void)io;
    fixture.get_req = req;
    fixture.get_cb = cb;
    return fixture.result;
}

static void sent_back(struct raft_io_send *req, int status) {
    (void)req, (void)status;
    fixture.sent_back++;
}

/* Fakes libraft's receive callback. Replies synchronously if the test set a reply. */
static void libraft_receive(struct raft_io *io, struct raft_message *message) {
    static struct raft_io_send req;
    fixture.received = *message;
    fixture.receives++;
    if (fixture.replies) assert_int_equal(io->send(io, &req, &fixture.reply, sent_back), 0);
}

static void libraft_tick(struct raft_io *io) {
    (void)io;
    fixture.ticks++;
}

static raft_time fake_time(struct raft_io *io) {
    (void)io;
    return 1000;
}

static void on_disk_error(void *ctx, const char *operation, int code) {
    assert_ptr_equal(ctx, &fixture);
    assert_int_not_equal(code, 0);
    fixture.operation = operation;
    fixture.disk_errors++;
}

static void on_append(void *ctx, bool started) {
    assert_ptr_equal(ctx, &fixture);
    fixture.appends_open += started ? 1 : -1u;
}

static void start_guard_with_mute(unsigned rules, bool (*muted)(void *ctx)) {
    memset(&fixture, 0, sizeof(fixture));
    struct kw_raft_guard_options options = {.raft = &fixture.raft,
                                            .rules = rules,
                                            .on_disk_error = on_disk_error,
                                            .on_append = on_append,
                                            .suppress_appends = muted,
                                            .ctx = &fixture};
    fixture.guard = kw_raft_guard_new(&options);
    fixture.io = kw_raft_guard_io(fixture.guard);
    fixture.io->version = 2;
    fixture.io->start = fake_start;
    fixture.io->close = fake_close;
    fixture.io->load = fake_load;
    fixture.io->set_term = fake_set_term;
    fixture.io->set_vote = fake_set_vote;
    fixture.io->truncate = fake_truncate;
    fixture.io->append = fake_append;
    fixture.io->send = fake_send;
    fixture.io->time = fake_time;
    fixture.io->snapshot_put = fake_put;
    fixture.io->snapshot_get = fake_get;
    kw_raft_guard_wrap(fixture.guard);
    assert_int_equal(fixture.io->start(fixture.io, 50, libraft_tick, libraft_receive), 0);
}

static void start_guard(unsigned rules) {
    start_guard_with_mute(rules, NULL);
}

static void stop_guard(void) {
    kw_raft_guard_free(fixture.guard);
}

static unsigned without(enum kw_raft_guard_rule rule) {
    return KW_GUARD_ALL & ~(unsigned)rule;
}

static unsigned long long rule_count(enum kw_raft_guard_rule rule) {
    return kw_raft_guard_count(fixture.guard, (unsigned)__builtin_ctz((unsigned)rule));
}

static struct raft_message append_message(raft_term term, raft_index prev, unsigned entries, raft_index commit) {
    struct raft_message message = {.type = RAFT_APPEND_ENTRIES, .server_id = 2};
    message.append_entries = (struct raft_append_entries){
        .term = term, .prev_log_index = prev, .prev_log_term = prev ? term : 0, .leader_commit = commit};
    if (entries == 0) return message;
    message.append_entries.n_entries = entries;
    message.append_entries.entries = raft_calloc(entries, sizeof(struct raft_entry));
    char *batch = raft_malloc((size_t)entries * 8);
    memset(batch, 'x', (size_t)entries * 8);
    for (unsigned i = 0; i < entries; i++) {
        message.append_entries.entries[i] = (struct raft_entry){
            .term = term, .type = RAFT_COMMAND, .buf = {.base = batch + (size_t)i * 8, .len = 8}, .batch = batch};
    }
    return message;
}

static void free_append(struct raft_message *message) {
    if (message->append_entries.n_entries == 0) return;
    raft_free(message->append_entries.entries[0].batch);
    raft_free(message->append_entries.entries);
}

static struct raft_message install_message(raft_term term, raft_index last) {
    struct raft_message message = {.type = RAFT_INSTALL_SNAPSHOT, .server_id = 2};
    message.install_snapshot =
        (struct raft_install_snapshot){.term = term, .last_index = last, .last_term = term, .conf_index = 1};
    raft_configuration_init(&message.install_snapshot.conf);
    assert_int_equal(raft_configuration_add(&message.install_snapshot.conf, 1, "1", RAFT_VOTER), 0);
    message.install_snapshot.data = (struct raft_buffer){.base = raft_malloc(8), .len = 8};
    return message;
}

static void free_install(struct raft_message *message) {
    raft_configuration_close(&message->install_snapshot.conf);
    raft_free(message->install_snapshot.data.base);
}

static struct raft_message result_message(raft_term term, raft_index rejected, raft_index last) {
    struct raft_message message = {.type = RAFT_APPEND_ENTRIES_RESULT, .server_id = 2};
    message.append_entries_result =
        (struct raft_append_entries_result){.term = term, .rejected = rejected, .last_log_index = last};
    return message;
}

static void test_commit_is_clamped(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    struct raft_message message = append_message(3, 7, 0, 90);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.leader_commit, 7);
    assert_int_equal(rule_count(KW_GUARD_CLAMP_COMMIT), 1);
    message = append_message(3, 7, 2, 90);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.leader_commit, 9);
    free_append(&message);
    message = append_message(3, 7, 0, 5);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.leader_commit, 5);
    stop_guard();

    start_guard(without(KW_GUARD_CLAMP_COMMIT));
    message = append_message(3, 7, 0, 90);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.leader_commit, 90);
    stop_guard();
}

static void put_done(struct raft_io_snapshot_put *req, int status) {
    (void)req;
    assert_int_equal(status, 0);
}

static void put_snapshot(void) {
    static struct raft_io_snapshot_put req;
    struct raft_snapshot snapshot = {.index = 10, .term = 2};
    assert_int_equal(fixture.io->snapshot_put(fixture.io, 5, &req, &snapshot, put_done), 0);
}

static void test_install_waits_for_own_snapshot(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    put_snapshot();
    struct raft_message message = install_message(3, 20);
    fixture.receive(fixture.io, &message); /* the guard must free it */
    assert_int_equal(fixture.receives, 0);
    assert_int_equal(rule_count(KW_GUARD_DROP_INSTALL), 1);
    fixture.put_cb(fixture.put_req, 0);
    message = install_message(3, 20);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.receives, 1);
    free_install(&message);
    stop_guard();

    start_guard(without(KW_GUARD_DROP_INSTALL));
    put_snapshot();
    message = install_message(3, 20);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.receives, 1);
    free_install(&message);
    fixture.put_cb(fixture.put_req, 0);
    stop_guard();
}

/* Delivers `message`, makes libraft send `reply`, and returns the last log index that was actually sent. */
static raft_index reported_index(struct raft_message message, struct raft_message reply) {
    fixture.replies = true;
    fixture.reply = reply;
    fixture.receive(fixture.io, &message);
    fixture.replies = false;
    if (message.type == RAFT_INSTALL_SNAPSHOT) free_install(&message);
    if (message.type == RAFT_APPEND_ENTRIES) free_append(&message);
    return fixture.sent.append_entries_result.last_log_index;
}

static void test_result_reports_only_verified_index(void **state) {
    (void)state;
    static struct raft_io_send req;
    start_guard(KW_GUARD_ALL);
    assert_int_equal(reported_index(append_message(3, 7, 2, 0), result_message(3, 0, 50)), 9);
    assert_int_equal(reported_index(append_message(3, 7, 2, 0), result_message(3, 0, 8)), 8);
    assert_int_equal(reported_index(append_message(3, 7, 2, 0), result_message(4, 0, 50)), 0); /* older term */
    assert_int_equal(reported_index(install_message(3, 20), result_message(3, 0, 50)), 20);
    assert_int_equal(reported_index(install_message(3, 20), result_message(4, 0, 50)), 0);
    assert_int_equal(reported_index(append_message(3, 7, 2, 0), result_message(3, 7, 50)), 50); /* a rejection */
    assert_int_equal(rule_count(KW_GUARD_HONEST_RESULT), 4);
    struct raft_message later = result_message(3, 0, 50); /* sent after the disk write */
    assert_int_equal(fixture.io->send(fixture.io, &req, &later, sent_back), 0);
    assert_int_equal(fixture.sent.append_entries_result.last_log_index, 50);
    stop_guard();

    start_guard(without(KW_GUARD_HONEST_RESULT));
    assert_int_equal(reported_index(install_message(3, 20), result_message(4, 0, 50)), 50);
    stop_guard();
}

static struct raft_message to_install;

/* Fakes libraft's snapshot load callback: frees the snapshot and sends the message. */
static void libraft_loaded(struct raft_io_snapshot_get *get, struct raft_snapshot *snapshot, int status) {
    static struct raft_io_send req;
    (void)get;
    assert_int_equal(status, 0);
    raft_free(snapshot->bufs);
    raft_free(snapshot);
    assert_int_equal(fixture.io->send(fixture.io, &req, &to_install, sent_back), 0);
}

static struct raft_snapshot *new_snapshot(raft_index index, raft_term term) {
    struct raft_snapshot *snapshot = raft_calloc(1, sizeof(*snapshot));
    snapshot->index = index;
    snapshot->term = term;
    snapshot->bufs = raft_calloc(1, sizeof(*snapshot->bufs));
    snapshot->n_bufs = 1;
    return snapshot;
}

static void load_and_send(struct raft_snapshot *snapshot, int status) {
    static struct raft_io_snapshot_get req;
    to_install = (struct raft_message){.type = RAFT_INSTALL_SNAPSHOT, .server_id = 2};
    to_install.install_snapshot.last_term = 2;
    assert_int_equal(fixture.io->snapshot_get(fixture.io, &req, libraft_loaded), 0);
    fixture.get_cb(fixture.get_req, snapshot, status);
}

static void test_snapshot_is_sent_with_its_term(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    load_and_send(new_snapshot(30, 5), 0);
    assert_int_equal(fixture.sent.install_snapshot.last_term, 5);
    assert_int_equal(rule_count(KW_GUARD_SNAPSHOT_TERM), 1);
    load_and_send(new_snapshot(30, 2), 0);
    assert_int_equal(rule_count(KW_GUARD_SNAPSHOT_TERM), 1);
    stop_guard();

    start_guard(without(KW_GUARD_SNAPSHOT_TERM));
    load_and_send(new_snapshot(30, 5), 0);
    assert_int_equal(fixture.sent.install_snapshot.last_term, 2);
    stop_guard();
}

static void test_entries_are_sent_from_a_copy(void **state) {
    (void)state;
    static struct raft_io_send req;
    start_guard(KW_GUARD_ALL);
    struct raft_message message = append_message(3, 7, 2, 0);
    assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), 0);
    assert_int_equal(fixture.sent_back, 1);
    memset(message.append_entries.entries[0].batch, 'y', 16);
    assert_int_equal(fixture.sent.append_entries.n_entries, 2);
    for (unsigned i = 0; i < 2; i++)
        assert_memory_equal(fixture.sent.append_entries.entries[i].buf.base, "xxxxxxxx", 8);
    fixture.send_cb(fixture.send_req, 0);
    assert_int_equal(fixture.sent_back, 1);
    /* If the send fails, libraft keeps ownership of the entries. */
    fixture.result = RAFT_NOCONNECTION;
    assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), RAFT_NOCONNECTION);
    assert_int_equal(fixture.sent_back, 1);
    stop_guard();

    start_guard(without(KW_GUARD_COPY_ENTRIES));
    assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), 0);
    assert_int_equal(fixture.sent_back, 0);
    assert_ptr_equal(fixture.sent.append_entries.entries, message.append_entries.entries);
    free_append(&message);
    stop_guard();
}

static int no_init(struct raft_io *io, raft_id id, const char *address) {
    (void)io, (void)id, (void)address;
    return 0;
}

static raft_time no_time(struct raft_io *io) {
    (void)io;
    return 1000;
}

static int no_random(struct raft_io *io, int min, int max) {
    (void)io, (void)max;
    return min;
}

static int one_node_load(struct raft_io *io, raft_term *term, raft_id *vote, struct raft_snapshot **snapshot,
                         raft_index *start, struct raft_entry *entries[], size_t *count) {
    struct raft_configuration conf;
    (void)io;
    raft_configuration_init(&conf);
    assert_int_equal(raft_configuration_add(&conf, 1, "1", RAFT_VOTER), 0);
    *entries = raft_calloc(1, sizeof(struct raft_entry));
    (*entries)->term = 1;
    (*entries)->type = RAFT_CHANGE;
    assert_int_equal(raft_configuration_encode(&conf, &(*entries)->buf), 0);
    (*entries)->batch = (*entries)->buf.base;
    raft_configuration_close(&conf);
    *term = 1;
    *vote = 0;
    *snapshot = NULL;
    *start = 1;
    *count = 1;
    return 0;
}

static void close_now(struct raft_io *io, raft_io_close_cb cb) {
    cb(io);
}

/* Starts a real single-node leader with match index 1. */
static void become_leader(unsigned rules) {
    memset(&fixture, 0, sizeof(fixture));
    struct kw_raft_guard_options options = {
        .raft = &fixture.raft, .rules = rules, .on_disk_error = on_disk_error, .ctx = &fixture};
    fixture.guard = kw_raft_guard_new(&options);
    fixture.io = kw_raft_guard_io(fixture.guard);
    *fixture.io = (struct raft_io){.version = 2,
                                   .init = no_init,
                                   .time = no_time,
                                   .random = no_random,
                                   .start = fake_start,
                                   .close = close_now,
                                   .load = one_node_load,
                                   .set_term = fake_set_term,
                                   .set_vote = fake_set_vote,
                                   .append = fake_append,
                                   .truncate = fake_truncate,
                                   .send = fake_send,
                                   .snapshot_put = fake_put,
                                   .snapshot_get = fake_get};
    kw_raft_guard_wrap(fixture.guard);
    fixture.fsm.version = 1;
    assert_int_equal(raft_init(&fixture.raft, fixture.io, &fixture.fsm, 1, "1"), 0);
    assert_int_equal(raft_start(&fixture.raft), 0);
    assert_int_equal(raft_state(&fixture.raft), RAFT_LEADER);
}

static void test_late_rejection_is_dropped(void **state) {
    (void)state;
    become_leader(KW_GUARD_ALL);
    raft_index match = 0;
    assert_int_equal(raft_match_index(&fixture.raft, 1, &match), 0);
    assert_int_equal(match, 1);
    struct raft_message message = result_message(raft_current_term(&fixture.raft), 1, 0);
    message.server_id = 1;
    fixture.receive(fixture.io, &message);
    assert_int_equal(rule_count(KW_GUARD_STALE_REJECTION), 1);
    assert_int_equal(fixture.sends, 0);
    message.append_entries_result.term--; /* another term: passed to libraft */
    fixture.receive(fixture.io, &message);
    assert_int_equal(rule_count(KW_GUARD_STALE_REJECTION), 1);
    message = result_message(raft_current_term(&fixture.raft), 2, 1); /* not matched yet */
    fixture.receive(fixture.io, &message);
    assert_int_equal(rule_count(KW_GUARD_STALE_REJECTION), 1);
    raft_close(&fixture.raft, NULL);
    stop_guard();

    /* Without the rule, libraft resends entries that already matched. */
    become_leader(without(KW_GUARD_STALE_REJECTION));
    message = result_message(raft_current_term(&fixture.raft), 1, 0);
    message.server_id = 1;
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.sends, 1);
    fixture.send_cb(fixture.send_req, 0);
    raft_close(&fixture.raft, NULL);
    stop_guard();
}

static void load(void) {
    raft_term term;
    raft_id vote;
    raft_index start;
    size_t count;
    struct raft_snapshot *snapshot;
    struct raft_entry *entries;
    assert_int_equal(fixture.io->load(fixture.io, &term, &vote, &snapshot, &start, &entries, &count), 0);
}

static void test_compacted_entries_are_dropped(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    struct raft_message message = append_message(5, 0, 3, 3);
    fixture.receive(fixture.io, &message); /* no snapshot yet, so unchanged */
    assert_int_equal(fixture.received.append_entries.n_entries, 3);
    free_append(&message);
    load();
    message = append_message(5, 0, 3, 3);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.n_entries, 0);
    assert_int_equal(fixture.received.append_entries.prev_log_index, 40);
    assert_int_equal(fixture.received.append_entries.prev_log_term, 4);
    assert_int_equal(fixture.received.append_entries.leader_commit, 0);
    assert_int_equal(rule_count(KW_GUARD_PREV_ZERO), 1);
    stop_guard();

    start_guard(without(KW_GUARD_PREV_ZERO));
    load();
    message = append_message(5, 0, 3, 3);
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.n_entries, 3);
    free_append(&message);
    stop_guard();
}

static void test_config_change_starts_a_batch(void **state) {
    (void)state;
    static const struct {
        unsigned entries, change, stay; /* `change` is a zero-based index */
    } rows[] = {{5, 3, 3}, {5, 1, 1}, {5, 4, 4}, {5, 0, 5}, {1, 0, 1}};
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        start_guard(KW_GUARD_ALL);
        struct raft_message message = append_message(3, 7, rows[i].entries, 90);
        message.append_entries.entries[rows[i].change].type = RAFT_CHANGE;
        fixture.receive(fixture.io, &message);
        assert_int_equal(fixture.received.append_entries.n_entries, rows[i].stay);
        assert_int_equal(fixture.received.append_entries.leader_commit,
                         7 + rows[i].stay); /* clamped to the remaining entries */
        assert_int_equal(rule_count(KW_GUARD_CHANGE_FIRST), rows[i].stay < rows[i].entries);
        free_append(&message);
        stop_guard();
    }
    start_guard(without(KW_GUARD_CHANGE_FIRST));
    struct raft_message message = append_message(3, 7, 5, 90);
    message.append_entries.entries[3].type = RAFT_CHANGE;
    fixture.receive(fixture.io, &message);
    assert_int_equal(fixture.received.append_entries.n_entries, 5);
    free_append(&message);
    stop_guard();
}

static void append_done(struct raft_io_append *req, int status) {
    (void)req, (void)status;
}

static void test_disk_errors_are_fatal(void **state) {
    (void)state;
    static struct raft_io_append req;
    start_guard(KW_GUARD_ALL);
    assert_int_equal(fixture.io->set_term(fixture.io, 2), 0);
    assert_int_equal(fixture.io->append(fixture.io, &req, NULL, 0, append_done), 0);
    assert_int_equal(fixture.appends_open, 1);
    fixture.append_cb(fixture.append_req, 0);
    assert_int_equal(fixture.appends_open, 0);
    assert_int_equal(fixture.disk_errors, 0);
    assert_int_equal(fixture.io->append(fixture.io, &req, NULL, 0, append_done), 0);
    fixture.append_cb(fixture.append_req, RAFT_CANCELED); /* canceled by close */
    assert_int_equal(fixture.disk_errors, 0);
    assert_int_equal(fixture.io->append(fixture.io, &req, NULL, 0, append_done), 0);
    fixture.append_cb(fixture.append_req, RAFT_IOERR);
    assert_int_equal(fixture.disk_errors, 1);
    fixture.result = RAFT_IOERR;
    assert_int_equal(fixture.io->append(fixture.io, &req, NULL, 0, append_done), RAFT_IOERR);
    assert_int_equal(fixture.appends_open, 0);
    assert_int_equal(fixture.io->set_term(fixture.io, 3), RAFT_IOERR);
    assert_string_equal(fixture.operation, "storing the term");
    assert_int_equal(fixture.io->set_vote(fixture.io, 2), RAFT_IOERR);
    assert_int_equal(fixture.io->truncate(fixture.io, 2), RAFT_IOERR);
    assert_int_equal(fixture.disk_errors, 5);
    stop_guard();

    start_guard(without(KW_GUARD_DISK_ERRORS));
    fixture.result = RAFT_IOERR;
    assert_int_equal(fixture.io->set_term(fixture.io, 2), RAFT_IOERR);
    assert_int_equal(fixture.disk_errors, 0);
    stop_guard();
}

static void test_term_is_stored_once(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    load(); /* term 5 */
    assert_int_equal(fixture.io->set_term(fixture.io, 5), 0);
    assert_int_equal(fixture.terms_stored, 0);
    assert_int_equal(rule_count(KW_GUARD_KEEP_VOTE), 1);
    assert_int_equal(fixture.io->set_term(fixture.io, 6), 0);
    assert_int_equal(fixture.io->set_term(fixture.io, 6), 0);
    assert_int_equal(fixture.terms_stored, 1);
    fixture.result = RAFT_IOERR;
    assert_int_equal(fixture.io->set_term(fixture.io, 7), RAFT_IOERR);
    fixture.result = 0;
    assert_int_equal(fixture.io->set_term(fixture.io, 7), 0); /* the failed write is retried */
    assert_int_equal(fixture.terms_stored, 3);
    stop_guard();

    start_guard(without(KW_GUARD_KEEP_VOTE));
    load();
    assert_int_equal(fixture.io->set_term(fixture.io, 5), 0);
    assert_int_equal(fixture.terms_stored, 1);
    stop_guard();
}

static void test_lost_snapshot_is_not_sent(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    load_and_send(NULL, RAFT_IOERR);
    assert_int_equal(fixture.sends, 0);
    assert_int_equal(fixture.sent_back, 1); /* libraft frees what it holds */
    fixture.io->close(fixture.io, NULL);
    load_and_send(new_snapshot(30, 5), 0);
    assert_int_equal(fixture.sends, 0);
    assert_int_equal(fixture.sent_back, 2);
    assert_int_equal(rule_count(KW_GUARD_LOST_SNAPSHOT), 2);
    stop_guard();

    start_guard(without(KW_GUARD_LOST_SNAPSHOT));
    fixture.io->close(fixture.io, NULL);
    load_and_send(new_snapshot(30, 5), 0);
    assert_int_equal(fixture.sends, 1);
    stop_guard();
}

static bool always_muted(void *ctx) {
    (void)ctx;
    return true;
}

static void test_muted_leader_sends_no_appends(void **state) {
    (void)state;
    start_guard_with_mute(KW_GUARD_ALL, always_muted);
    struct raft_message message = append_message(5, 2, 3, 3);
    struct raft_io_send req = {0};
    assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), 0);
    assert_int_equal(fixture.sends, 0);
    assert_int_equal(fixture.sent_back, 1);
    free_append(&message);
    message = append_message(5, 2, 0, 3);
    assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), 0);
    assert_int_equal(fixture.sends, 0);
    message = (struct raft_message){.type = RAFT_REQUEST_VOTE};
    assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), 0);
    assert_int_equal(fixture.sends, 1);
    stop_guard();
}

static struct raft_message pre_vote_result(raft_term term, bool granted) {
    struct raft_message message = {.type = RAFT_REQUEST_VOTE_RESULT, .server_id = 2};
    message.request_vote_result =
        (struct raft_request_vote_result){.version = 2, .term = term, .vote_granted = granted, .pre_vote = true};
    return message;
}

static void test_pre_vote_is_rejected_with_current_term(void **state) {
    (void)state;
    struct raft_io_send req;
    struct raft_message message = pre_vote_result(3, false);
    for (int enabled = 0; enabled <= 1; enabled++) {
        start_guard(enabled ? KW_GUARD_ALL : without(KW_GUARD_PRE_VOTE_TERM));
        fixture.raft.current_term = 7;
        assert_int_equal(fixture.io->send(fixture.io, &req, &message, sent_back), 0);
        assert_int_equal(fixture.sent.request_vote_result.term, enabled ? 7 : 3);
        stop_guard();
    }
}

static void test_late_pre_vote_result_is_dropped(void **state) {
    (void)state;
    static const struct {
        unsigned short role;
        bool in_pre_vote;
        raft_term term;
        unsigned receives;
    } rows[] = {{RAFT_CANDIDATE, true, 6, 1},
                {RAFT_CANDIDATE, true, 5, 0},
                {RAFT_CANDIDATE, false, 6, 0},
                {RAFT_FOLLOWER, true, 6, 0},
                {RAFT_LEADER, true, 6, 0}};
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        struct raft_message message = pre_vote_result(rows[i].term, true);
        start_guard(KW_GUARD_ALL);
        fixture.raft.current_term = 5;
        fixture.raft.state = rows[i].role;
        fixture.raft.candidate_state.in_pre_vote = rows[i].in_pre_vote;
        fixture.receive(fixture.io, &message);
        assert_int_equal(fixture.receives, rows[i].receives);
        stop_guard();
    }
}

static void test_failed_election_returns_to_pre_vote(void **state) {
    (void)state;
    for (int enabled = 0; enabled <= 1; enabled++) {
        start_guard(enabled ? KW_GUARD_ALL : without(KW_GUARD_PRE_VOTE_AGAIN));
        fixture.raft.state = RAFT_CANDIDATE;
        fixture.raft.candidate_state.disrupt_leader = true;
        fixture.raft.candidate_state.randomized_election_timeout = 300;
        fixture.raft.election_timer_start = 701;
        fixture.tick(fixture.io);
        assert_false(kw_raft_guard_in_pre_vote(&fixture.raft));
        fixture.raft.election_timer_start = 700;
        fixture.tick(fixture.io);
        assert_int_equal(kw_raft_guard_in_pre_vote(&fixture.raft), enabled);
        assert_int_equal(fixture.raft.candidate_state.disrupt_leader, !enabled);
        assert_int_equal(fixture.ticks, 2);
        stop_guard();
    }
}

static void append_finished(struct raft_io_append *req KW_UNUSED, int status) {
    assert_int_equal(status, 0);
    fixture.raft.last_stored++;
}

static void store_one_entry(void) {
    struct raft_io_append req;
    assert_int_equal(fixture.io->append(fixture.io, &req, NULL, 0, append_finished), 0);
    fixture.append_cb(fixture.append_req, 0);
}

static void test_early_transfer_waits_for_the_log(void **state KW_UNUSED) {
    for (int enabled = 0; enabled <= 1; enabled++) {
        start_guard(enabled ? KW_GUARD_ALL : without(KW_GUARD_HOLD_TRANSFER));
        struct raft_message message = {
            .type = RAFT_TIMEOUT_NOW, .server_id = 2, .timeout_now = {.term = 5, .last_log_index = 12}};
        fixture.raft.last_stored = 10;
        fixture.receive(fixture.io, &message);
        store_one_entry();
        assert_int_equal(fixture.receives, !enabled);
        store_one_entry();
        assert_int_equal(fixture.receives, 1);
        assert_int_equal(fixture.received.server_id, 2);
        assert_int_equal(fixture.received.timeout_now.last_log_index, 12);
        fixture.receive(fixture.io, &message);
        store_one_entry();
        assert_int_equal(fixture.receives, 2);
        stop_guard();
    }
}

static void test_campaign_expires_the_timeout(void **state) {
    (void)state;
    start_guard(KW_GUARD_ALL);
    fixture.raft.state = RAFT_FOLLOWER;
    fixture.raft.follower_state.randomized_election_timeout = 300;
    kw_raft_guard_campaign(fixture.guard);
    assert_int_equal(fixture.raft.follower_state.randomized_election_timeout, 0);
    assert_int_equal(fixture.ticks, 1);
    fixture.io->close(fixture.io, NULL);
    kw_raft_guard_campaign(fixture.guard);
    assert_int_equal(fixture.ticks, 1);
    stop_guard();
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_commit_is_clamped),
        cmocka_unit_test(test_install_waits_for_own_snapshot),
        cmocka_unit_test(test_result_reports_only_verified_index),
        cmocka_unit_test(test_snapshot_is_sent_with_its_term),
        cmocka_unit_test(test_entries_are_sent_from_a_copy),
        cmocka_unit_test(test_late_rejection_is_dropped),
        cmocka_unit_test(test_compacted_entries_are_dropped),
        cmocka_unit_test(test_config_change_starts_a_batch),
        cmocka_unit_test(test_disk_errors_are_fatal),
        cmocka_unit_test(test_term_is_stored_once),
        cmocka_unit_test(test_lost_snapshot_is_not_sent),
        cmocka_unit_test(test_muted_leader_sends_no_appends),
        cmocka_unit_test(test_pre_vote_is_rejected_with_current_term),
        cmocka_unit_test(test_late_pre_vote_result_is_dropped),
        cmocka_unit_test(test_failed_election_returns_to_pre_vote),
        cmocka_unit_test(test_early_transfer_waits_for_the_log),
        cmocka_unit_test(test_campaign_expires_the_timeout),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
