/*
 * Per-client, per-slot request ordering, on hand-built pipelines: which requests may be sent and on which link, which
 * must wait, and which were overtaken. Also checks that invalid request state transitions abort.
 */
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include <sys/resource.h>
#include <sys/wait.h>

#include "base/alloc.h"
#include "base/base.h"
#include "proxy/core/pipeline.h"
#include "proxy/core/request.h"
#include "proxy/core/worker.h"
#include "proxy/order/order.h"
#include "proxy/upstream/link.h"

static struct kw_worker *worker;
static struct kw_pipeline *pipeline;
static struct kw_link *links[2];

static int set_up(void **state KW_UNUSED) {
    worker = kw_calloc(1, sizeof(*worker));
    worker->pool = kw_pool_new();
    pipeline = kw_calloc(1, sizeof(*pipeline));
    pipeline->worker = worker;
    for (int i = 0; i < 2; i++) links[i] = kw_calloc(1, sizeof(struct kw_link));
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    while (pipeline->order.head) {
        struct kw_request *req = pipeline->order.head;
        pipeline->order.head = req->order.next;
        kw_request_free(worker, req);
    }
    kw_request_pool_deinit(worker);
    kw_pool_free(worker->pool);
    kw_free(links[0]);
    kw_free(links[1]);
    kw_free(pipeline);
    kw_free(worker);
    return 0;
}

/* Appends an active request that is in flight on `link`, or parked if `link` is NULL. */
static struct kw_request *add(int slot, struct kw_link *link, unsigned flags) {
    struct kw_request *req = kw_request_new(worker);
    req->pipeline = pipeline;
    req->plan.slot = (int16_t)slot;
    req->plan.flags = (uint16_t)flags;
    req->attempt.link = link;
    kw_request_set_state(req, KW_REQ_PARKED);
    if (link) kw_request_set_state(req, KW_REQ_INFLIGHT);
    req->order.prev = pipeline->order.tail;
    if (pipeline->order.tail) {
        pipeline->order.tail->order.next = req;
    } else {
        pipeline->order.head = req;
    }
    pipeline->order.tail = req;
    return req;
}

/* Runs a dispatch pass. Returns how many parked requests may be sent, and the last one's link in *prefer. */
static unsigned pass(struct kw_link **prefer) {
    unsigned sendable = 0;
    struct kw_order_pass pass;
    struct kw_order_step step;
    kw_order_pass_begin(&pass, pipeline);
    while (kw_order_pass_next(&pass, &step)) {
        assert_int_equal(step.action, KW_ORDER_SEND);
        sendable++;
        *prefer = step.link;
        kw_order_pass_report(&pass, &step, KW_ORDER_HELD); /* it stays parked, which is the strictest case */
    }
    return sendable;
}

static void assert_pass(unsigned sendable, struct kw_link *prefer) {
    struct kw_link *got = NULL;
    assert_int_equal(pass(&got), sendable);
    assert_ptr_equal(got, prefer);
}

static void test_first_request_is_sent(void **state KW_UNUSED) {
    add(5, NULL, 0);
    assert_pass(1, NULL);
}

static void test_reuses_link_of_earlier_request(void **state KW_UNUSED) {
    add(5, links[1], 0);
    add(5, NULL, 0);
    assert_pass(1, links[1]);
}

static void test_waits_for_requests_on_two_links(void **state KW_UNUSED) {
    add(5, links[0], 0);
    add(5, links[1], 0);
    add(5, NULL, 0);
    assert_pass(0, NULL);
}

static void test_waits_for_parked_request(void **state KW_UNUSED) {
    add(5, NULL, 0);
    add(5, NULL, 0);
    assert_pass(1, NULL); /* only the first */
}

static void test_other_slots_do_not_wait(void **state KW_UNUSED) {
    add(5, links[0], 0);
    add(5, links[1], 0);
    add(5, NULL, 0);
    add(6, NULL, 0);
    add(-1, NULL, 0);
    assert_pass(2, NULL);
}

static void test_waits_for_later_inflight_request(void **state KW_UNUSED) {
    struct kw_request *parked = add(5, NULL, 0);
    struct kw_request *later = add(5, links[0], 0);
    pipeline->order.has_retries = true;
    assert_pass(0, NULL);
    assert_true(parked->order.hold == KW_HOLD_LATER_INFLIGHT);
    kw_request_set_state(later, KW_REQ_DONE);
    pipeline->order.tail = parked;
    parked->order.next = NULL;
    kw_request_free(worker, later);
    assert_pass(1, NULL);
    assert_false(parked->order.hold == KW_HOLD_LATER_INFLIGHT);
}

static void test_migrating_slot_allows_one_at_a_time(void **state KW_UNUSED) {
    worker->routes.open_slots[5 / 64] |= 1ULL << 5;
    assert_true(kw_routing_is_open(&worker->routes, 5));
    struct kw_request *first = add(5, NULL, 0);
    assert_pass(1, NULL);
    kw_request_set_state(first, KW_REQ_INFLIGHT);
    first->attempt.link = links[0];
    add(5, NULL, 0);
    add(6, NULL, 0);
    assert_pass(1, NULL); /* slot 6 */
}

static void test_all_slot_request_is_a_barrier(void **state KW_UNUSED) {
    add(5, links[0], 0);
    add(-1, NULL, KW_REQF_ANY_SLOT);
    add(6, NULL, 0);
    add(-1, NULL, 0);
    assert_pass(0, NULL);
}

static void test_parts_of_one_broadcast_do_not_wait_for_each_other(void **state KW_UNUSED) {
    struct kw_request parent = {0}, other = {0};
    add(-1, links[0], KW_REQF_ANY_SLOT)->parent = &parent;
    add(-1, NULL, KW_REQF_ANY_SLOT)->parent = &parent;
    add(-1, NULL, KW_REQF_ANY_SLOT)->parent = &parent;
    add(-1, NULL, KW_REQF_ANY_SLOT)->parent = &other;
    add(7, NULL, 0);
    assert_pass(2, NULL);
}

/* Completes the request and removes it from the active list. */
static void finish(struct kw_request *req) {
    if (req->state == KW_REQ_PARKED) kw_request_set_state(req, KW_REQ_INFLIGHT);
    kw_request_set_state(req, KW_REQ_DONE);
    if (req->order.prev) {
        req->order.prev->order.next = req->order.next;
    } else {
        pipeline->order.head = req->order.next;
    }
    if (req->order.next) {
        req->order.next->order.prev = req->order.prev;
    } else {
        pipeline->order.tail = req->order.prev;
    }
    kw_request_free(worker, req);
}

static void add_parts(struct kw_request *parent, unsigned count) {
    while (count-- > 0) add(-1, NULL, KW_REQF_ANY_SLOT)->parent = parent;
}

/* A SET waits for two same-slot requests on different links. DBSIZE must see the SET, so all its parts wait too. */
static void test_broadcast_waits_for_parked_requests(void **state KW_UNUSED) {
    struct kw_request dbsize = {0};
    struct kw_request *first = add(5, links[0], 0), *second = add(5, links[1], 0), *set = add(5, NULL, 0);
    add_parts(&dbsize, 3);
    assert_pass(0, NULL);
    finish(first);
    assert_pass(1, links[1]); /* only the SET */
    kw_request_set_state(set, KW_REQ_INFLIGHT);
    set->attempt.link = links[1];
    assert_pass(0, NULL);
    finish(second);
    assert_pass(0, NULL);
    finish(set);
    assert_pass(3, NULL);
}

/* One part is in flight and another must be resent. Later requests wait for both. */
static void test_resent_part_precedes_later_requests(void **state KW_UNUSED) {
    struct kw_request dbsize = {0};
    add_parts(&dbsize, 2);
    kw_request_set_state(pipeline->order.head, KW_REQ_INFLIGHT);
    pipeline->order.head->attempt.link = links[0];
    add(5, NULL, 0);
    assert_pass(1, NULL); /* the second part */
    finish(pipeline->order.tail->order.prev);
    assert_pass(0, NULL);
    finish(pipeline->order.head);
    assert_pass(1, NULL); /* the single-slot request */
}

static void test_request_between_two_broadcasts(void **state KW_UNUSED) {
    struct kw_request before = {0}, after = {0};
    add_parts(&before, 2);
    struct kw_request *set = add(5, NULL, 0);
    add_parts(&after, 2);
    assert_pass(2, NULL); /* the first broadcast's parts */
    finish(pipeline->order.head);
    finish(pipeline->order.head);
    assert_pass(1, NULL); /* the SET */
    finish(set);
    assert_pass(2, NULL);
}

static void test_exclusive_request_blocks_later_ones(void **state KW_UNUSED) {
    add(5, NULL, KW_REQF_EXCLUSIVE);
    assert_pass(1, NULL);
    add(6, NULL, 0);
    assert_pass(1, NULL); /* still only the first */
}

static void test_exclusive_request_waits_for_earlier_ones(void **state KW_UNUSED) {
    add(6, links[0], 0);
    add(5, NULL, KW_REQF_EXCLUSIVE);
    assert_pass(0, NULL);
}

static void test_stamps_survive_the_generation_wrapping(void **state KW_UNUSED) {
    add(5, links[0], 0);
    add(5, links[1], 0);
    add(5, NULL, 0);
    worker->order.generation = UINT32_MAX - 2;
    for (int i = 0; i < 6; i++) assert_pass(0, NULL);
    assert_true(worker->order.generation > 0 && worker->order.generation < 100);
}

/* ---- Overtaking ---- */

static void set_command(struct kw_request *req, const char *frame, const char *name) {
    req->plan.cmd = kw_command_lookup(name, strlen(name));
    assert_non_null(req->plan.cmd);
    if (req->plan.cmd->flags & KW_CMD_READONLY) req->plan.flags |= KW_REQF_READONLY;
    assert_int_equal(kw_request_copy_frame(worker, req, frame, strlen(frame)), 0);
}

static void note_reply(struct kw_request *req) {
    pipeline->order.parked = 1;
    pipeline->order.has_retries = true;
    kw_order_retry_note_reply(req);
}

#define SET_A   "*3\r\n$3\r\nSET\r\n$4\r\n{t}a\r\n$1\r\n1\r\n"
#define SET_B   "*3\r\n$3\r\nSET\r\n$4\r\n{t}b\r\n$1\r\n1\r\n"
#define GET_A   "*2\r\n$3\r\nGET\r\n$4\r\n{t}a\r\n"
#define MGET_BA "*3\r\n$4\r\nMGET\r\n$4\r\n{t}b\r\n$4\r\n{t}a\r\n"

/* Returns true if `rejected` (parked with a reply) is overtaken when the later request `ran` completes. */
static bool overtaken(const char *rejected, const char *rejected_name, int slot, const char *ran,
                      const char *ran_name) {
    struct kw_request *first = add(5, NULL, 0);
    struct kw_request *second = add(slot, links[0], 0);
    set_command(first, rejected, rejected_name);
    set_command(second, ran, ran_name);
    kw_request_reply_text(worker, first, "-MOVED 5 x:1\r\n", 14);
    note_reply(second);
    bool result = first->order.must_fail;
    assert_false(second->order.must_fail);
    while (pipeline->order.head) {
        struct kw_request *req = pipeline->order.head;
        pipeline->order.head = req->order.next;
        kw_request_free(worker, req);
    }
    pipeline->order.tail = NULL;
    return result;
}

static void test_only_the_same_key_overtakes(void **state KW_UNUSED) {
    assert_true(overtaken(SET_A, "set", 5, SET_A, "set"));
    assert_true(overtaken(SET_A, "set", 5, GET_A, "get"));
    assert_true(overtaken(GET_A, "get", 5, SET_A, "set"));
    assert_true(overtaken(SET_A, "set", 5, MGET_BA, "mget"));
    assert_false(overtaken(GET_A, "get", 5, MGET_BA, "mget")); /* reads commute */
    assert_false(overtaken(SET_A, "set", 5, SET_B, "set"));
    assert_false(overtaken(SET_A, "set", 6, SET_A, "set")); /* different slot */
    /* If the keys cannot be determined, assume a conflict. */
    assert_true(overtaken(SET_A, "set", 5, "*3\r\n$3\r\nSET\r\n$9\r\n", "set"));
}

static void test_unsent_request_is_not_overtaken(void **state KW_UNUSED) {
    struct kw_request *first = add(5, NULL, 0);
    struct kw_request *second = add(5, links[0], 0);
    set_command(first, SET_A, "set");
    set_command(second, SET_A, "set");
    note_reply(second);
    assert_false(first->order.must_fail);
}

/* ---- State machine ---- */

/* Returns true if the transition aborts. Runs it in a child process. */
static bool transition_aborts(enum kw_request_state from, enum kw_request_state to) {
    pid_t child = fork();
    assert_true(child >= 0);
    if (child == 0) {
        struct rlimit none = {0, 0};
        setrlimit(RLIMIT_CORE, &none);
        signal(SIGABRT, SIG_DFL);
        if (!freopen("/dev/null", "w", stderr)) _exit(2);
        struct kw_request req = {.state = (uint8_t)from};
        kw_request_set_state(&req, to);
        _exit(req.state == to ? 0 : 3);
    }
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_true(WIFSIGNALED(status) || (WIFEXITED(status) && WEXITSTATUS(status) == 0));
    return WIFSIGNALED(status);
}

static void test_invalid_transitions_abort(void **state KW_UNUSED) {
    enum { STATES = KW_REQ_DONE + 1 };
    static const bool allowed[STATES][STATES] = {
        [KW_REQ_NEW] =
            {[KW_REQ_COALESCED] = true, [KW_REQ_PARKED] = true, [KW_REQ_INFLIGHT] = true, [KW_REQ_DONE] = true},
        [KW_REQ_COALESCED] = {[KW_REQ_PARKED] = true, [KW_REQ_INFLIGHT] = true, [KW_REQ_DONE] = true},
        [KW_REQ_PARKED] =
            {[KW_REQ_NEW] = true, [KW_REQ_INFLIGHT] = true, [KW_REQ_BATCHED] = true, [KW_REQ_DONE] = true},
        [KW_REQ_INFLIGHT] = {[KW_REQ_PARKED] = true, [KW_REQ_REPLICATING] = true, [KW_REQ_DONE] = true},
        [KW_REQ_REPLICATING] = {[KW_REQ_PARKED] = true, [KW_REQ_ANSWERED] = true, [KW_REQ_DONE] = true},
        [KW_REQ_ANSWERED] = {[KW_REQ_PARKED] = true, [KW_REQ_DONE] = true},
        [KW_REQ_BATCHED] = {[KW_REQ_PARKED] = true, [KW_REQ_DONE] = true},
        [KW_REQ_DONE] = {[KW_REQ_NEW] = true},
    };
    for (int from = 0; from < STATES; from++) {
        for (int to = 0; to < STATES; to++) {
            bool aborts = transition_aborts((enum kw_request_state)from, (enum kw_request_state)to);
            if (aborts == allowed[from][to]) print_error("%d to %d\n", from, to);
            assert_int_equal(aborts, !allowed[from][to]);
        }
    }
}

/* ---- A resend that loses its link too. The simulator reaches these cases with about one seed in 100,000. */

enum { FIRST_LINK_ID = 1, SECOND_LINK_ID = 2 };

static struct kw_request *add_resend(void) {
    struct kw_request *resend = add(5, links[1], 0);
    resend->attempt.mark = 1;
    resend->order.loss = (struct kw_order_loss){.link_id = FIRST_LINK_ID, .mark = 1};
    resend->order.is_in_doubt = true;
    return resend;
}

static void lose_second_link(struct kw_request *resend) {
    assert_int_equal(kw_order_loss_begin(resend, SECOND_LINK_ID, KW_NODE_LOSS_NONE, KW_RISK_ORDINARY),
                     KW_VERDICT_IN_DOUBT);
}

static void test_lost_resend_stops_writes_of_its_first_link(void **state KW_UNUSED) {
    struct kw_request *resend = add_resend(), *later = add(6, NULL, 0), *unsent = add(7, NULL, 0);
    later->order.loss = resend->order.loss;
    lose_second_link(resend);
    assert_int_equal(later->order.failed_link_id, FIRST_LINK_ID);
    assert_int_equal(unsent->order.failed_link_id, 0);
}

static void test_stopped_resend_stops_writes_of_its_second_link(void **state KW_UNUSED) {
    struct kw_request *resend = add_resend(), *later = add(6, links[1], 0);
    resend->order.failed_link_id = FIRST_LINK_ID;
    lose_second_link(resend);
    assert_int_equal(later->order.failed_link_id, SECOND_LINK_ID);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_first_request_is_sent),
        TEST(test_reuses_link_of_earlier_request),
        TEST(test_waits_for_requests_on_two_links),
        TEST(test_waits_for_parked_request),
        TEST(test_other_slots_do_not_wait),
        TEST(test_waits_for_later_inflight_request),
        TEST(test_migrating_slot_allows_one_at_a_time),
        TEST(test_all_slot_request_is_a_barrier),
        TEST(test_parts_of_one_broadcast_do_not_wait_for_each_other),
        TEST(test_broadcast_waits_for_parked_requests),
        TEST(test_resent_part_precedes_later_requests),
        TEST(test_lost_resend_stops_writes_of_its_first_link),
        TEST(test_stopped_resend_stops_writes_of_its_second_link),
        TEST(test_request_between_two_broadcasts),
        TEST(test_exclusive_request_blocks_later_ones),
        TEST(test_exclusive_request_waits_for_earlier_ones),
        TEST(test_stamps_survive_the_generation_wrapping),
        TEST(test_only_the_same_key_overtakes),
        TEST(test_unsent_request_is_not_overtaken),
        cmocka_unit_test(test_invalid_transitions_abort),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
