/*
 * Time for locks, with a clock of our own: when leases end, what a change of the leader does to them, and what clients
 * that wait are told. The replica is a state to which the test applies what was submitted.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>
#include <uv.h>

#include "base/base.h"
#include "base/error.h"
#include "base/str.h"
#include "raft/leader/leases.h"
#include "raft/state/lock.h"
#include "raft/store/node.h"

enum { SECOND = 1000, LEASE = 10 * SECOND };

static struct world {
    struct kw_meta_state *state;
    struct kw_leases *leases;
    uint64_t now_ms;
    uv_timer_t *timer;
    uv_timer_cb on_timer;
    uint64_t timer_ms; /* 0: it does not run */
    struct kw_str log; /* records that were submitted, not applied yet */
    unsigned log_count;
    bool leads, mute; /* mute: what is submitted is lost */
    bool inherits;    /* what is applied comes from an earlier leader */
    unsigned submitted;
} world;

uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return world.now_ms;
}

int __wrap_uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t timeout, uint64_t repeat);
int __wrap_uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t timeout, uint64_t repeat) {
    assert_int_equal(repeat, 0);
    world.timer = timer;
    world.on_timer = cb;
    world.timer_ms = world.now_ms + timeout;
    return 0;
}

int __wrap_uv_timer_stop(uv_timer_t *timer);
int __wrap_uv_timer_stop(uv_timer_t *timer) {
    (void)timer;
    world.timer_ms = 0;
    return 0;
}

const struct kw_meta_state *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node);
const struct kw_meta_state *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return world.state;
}

bool __wrap_kw_raft_node_applies_own(const struct kw_raft_node *raft_node);
bool __wrap_kw_raft_node_applies_own(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return !world.inherits;
}

void __wrap_kw_raft_node_listen(struct kw_raft_node *raft_node, kw_lock_event_fn *fn, void *ctx);
void __wrap_kw_raft_node_listen(struct kw_raft_node *raft_node, kw_lock_event_fn *fn, void *ctx) {
    (void)raft_node;
    kw_lock_listen(world.state, fn, ctx);
}

int __wrap_kw_raft_node_submit(struct kw_raft_node *r, const struct kw_record *record, kw_raft_node_done *done,
                               void *ctx);
int __wrap_kw_raft_node_submit(struct kw_raft_node *r, const struct kw_record *record, kw_raft_node_done *done,
                               void *ctx) {
    (void)r, (void)done, (void)ctx;
    assert_true(world.leads);
    world.submitted++;
    if (world.mute) return 0;
    kw_record_encode(&world.log, record, KW_FORMAT_LEVEL);
    world.log_count++;
    return 0;
}

/* ---- a world ---- */

static void note_result(void *ctx, unsigned nth, const struct kw_meta_result *result) {
    (void)nth;
    assert_int_equal(result->code, 0);
    *(uint64_t *)ctx = result->version & ~KW_LOCK_WAITS;
}

/* Applies what was submitted; the version that its last record answers. */
static uint64_t apply_log(void) {
    struct kw_str entry = {0};
    uint64_t version = 0;
    kw_entry_begin(&entry, 0);
    if (world.log.len) kw_str_append(&entry, world.log.data, world.log.len);
    kw_entry_end(&entry, world.log_count);
    world.log_count = 0;
    kw_str_clear(&world.log);
    uint64_t index = kw_meta_state_index(world.state) + 1;
    assert_int_equal(kw_meta_state_apply(world.state, index, entry.data, entry.len, note_result, &version), 0);
    kw_str_deinit(&entry);
    return version;
}

static void turn_end(void) {
    if (world.log_count) apply_log();
    kw_leases_update(world.leases, world.leads);
}

static void pass(uint64_t ms) {
    uint64_t until = world.now_ms + ms;
    while (world.timer_ms && world.timer_ms <= until) {
        if (world.now_ms < world.timer_ms) world.now_ms = world.timer_ms;
        world.timer_ms = 0;
        world.on_timer(world.timer);
        turn_end();
    }
    world.now_ms = until;
}

static void set_leader(bool leads) {
    world.leads = leads;
    kw_leases_update(world.leases, leads);
}

static uv_loop_t *loop;

static int set_up(void **state) {
    unsigned char value[KW_LEVEL_VALUE];
    struct kw_record level = kw_record_level(value, KW_FORMAT_LEVEL);
    (void)state;
    loop = uv_default_loop();
    world = (struct world){.state = kw_meta_state_new(), .now_ms = 5000};
    kw_record_encode(&world.log, &level, KW_FORMAT_LEVEL);
    world.log_count = 1;
    apply_log();
    world.leases = kw_leases_new(loop, NULL);
    set_leader(true);
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    kw_leases_close(world.leases, NULL, NULL);
    uv_run(loop, UV_RUN_DEFAULT);
    kw_meta_state_free(world.state);
    kw_str_deinit(&world.log);
    return 0;
}

/* ---- what clients ask ---- */

static struct kw_arg arg(const char *text) {
    return (struct kw_arg){text, strlen(text)};
}

static uint64_t claim_of(const char *owner, const char *name) {
    struct kw_arg who = arg(owner), what = arg(name);
    return kw_claim_id(&what, &who);
}

static uint64_t apply_request(const struct kw_lock_request *request) {
    struct kw_str value = {0};
    kw_lock_request_write(&value, request);
    struct kw_record record = {.type = KW_RECORD_LOCK, .value = value.data, .value_len = value.len};
    kw_record_encode(&world.log, &record, KW_FORMAT_LEVEL);
    world.log_count++;
    kw_str_deinit(&value);
    return apply_log();
}

/* Applied, but the turn has not ended yet. `other`: a second lock, or NULL. */
static uint64_t ask(enum kw_lock_op op, const char *owner, const char *name, const char *other, uint64_t wait_ms) {
    struct kw_lock_request request = {.op = op, .owner = arg(owner), .names = {arg(name)}, .name_count = 1};
    if (other) request.names[request.name_count++] = arg(other);
    if (op == KW_LOCK_ACQUIRE || op == KW_LOCK_RENEW) request.ttl_ms = LEASE;
    request.wait_ms = wait_ms;
    request.queue_max = 100;
    return apply_request(&request);
}

static uint64_t take(const char *owner, const char *name) {
    uint64_t token = ask(KW_LOCK_ACQUIRE, owner, name, NULL, 0);
    turn_end();
    return token;
}

static bool has(const char *owner, const char *name) {
    struct kw_claim claim;
    return kw_claim_read(world.state, claim_of(owner, name), &claim) && claim.token;
}

static bool is_there(const char *owner, const char *name) {
    struct kw_claim claim;
    return kw_claim_read(world.state, claim_of(owner, name), &claim);
}

struct client {
    unsigned calls;
    int code;
};

static void on_done(void *ctx, int code) {
    struct client *client = ctx;
    client->calls++;
    client->code = code;
}

static void wait_for(struct client *client, const char *owner, const char *name, const char *other, uint64_t wait_ms) {
    *client = (struct client){0};
    ask(KW_LOCK_ACQUIRE, owner, name, other, wait_ms);
    kw_leases_await(world.leases, claim_of(owner, name), on_done, client);
    turn_end();
}

/* ---- leases ---- */

static void a_lease_lasts_as_long_as_was_said(void **state) {
    (void)state;
    assert_true(take("ann", "l") > 0);
    pass(LEASE);
    assert_true(has("ann", "l"));
    pass(2);
    assert_false(has("ann", "l"));
    take("ann", "l");
    for (int i = 0; i < 5; i++) {
        pass(LEASE - 1);
        ask(KW_LOCK_RENEW, "ann", "l", NULL, 0);
        turn_end();
    }
    assert_true(has("ann", "l"));
    pass(LEASE + 2);
    assert_false(has("ann", "l"));
}

static void a_new_leader_gives_it_anew(void **state) {
    (void)state;
    take("ann", "l");
    set_leader(false);
    pass(3 * LEASE);
    assert_true(has("ann", "l")); /* nobody ends it */
    set_leader(true);
    pass(LEASE);
    assert_true(has("ann", "l"));
    pass(2);
    assert_false(has("ann", "l"));
}

static void an_end_that_was_lost_is_tried_again(void **state) {
    (void)state;
    take("ann", "l");
    world.mute = true;
    pass(LEASE + 500);
    assert_int_equal(world.submitted, 1);
    world.mute = false;
    pass(SECOND);
    assert_false(has("ann", "l"));
}

static void old_signs_of_life_take_no_memory(void **state) {
    (void)state;
    take("ann", "l");
    for (int i = 0; i < 20000; i++) {
        ask(KW_LOCK_RENEW, "ann", "l", NULL, 0);
        if (i % 10 == 0) turn_end();
    }
    turn_end();
    assert_in_range(kw_leases_count(world.leases), 1, 1100);
    pass(LEASE + 2);
    assert_false(has("ann", "l"));
}

static size_t claim_count(void) {
    return kw_ptable_count(kw_meta_state_table(world.state, KW_META_CLAIMS));
}

/* Acquires groups of locks that all expire at once. Checks that no 5 ms see the end of more than one group. */
static void check_expiry_is_paced(bool in_sessions) {
    enum { GROUPS = 4, GROUP_SIZE = 2048 };
    char name[16];
    struct kw_lock_request open = {.op = KW_SESSION_OPEN, .ttl_ms = LEASE};
    struct kw_lock_request acquire = {.op = KW_LOCK_ACQUIRE, .owner = arg("ann"), .name_count = 1};
    acquire.ttl_ms = in_sessions ? 0 : LEASE;
    for (unsigned i = 0; i < GROUPS * GROUP_SIZE; i++) {
        if (in_sessions && i % GROUP_SIZE == 0) acquire.session = apply_request(&open);
        snprintf(name, sizeof(name), "%u", i);
        acquire.names[0] = arg(name);
        apply_request(&acquire);
    }
    turn_end();
    pass(LEASE);
    assert_int_equal(claim_count(), GROUPS * GROUP_SIZE);
    for (unsigned ms = 0; ms < 100; ms += 5) {
        size_t before = claim_count();
        pass(5);
        assert_in_range(before - claim_count(), 0, GROUP_SIZE);
    }
    assert_int_equal(claim_count(), 0);
}

static void mass_expiry_is_paced(void **state) {
    (void)state;
    check_expiry_is_paced(true);
    check_expiry_is_paced(false);
}

/* A node that has just loaded a snapshot watches what is in it. */
static void a_loaded_state_is_watched(void **state) {
    (void)state;
    take("ann", "l");
    struct kw_meta_image *image = kw_meta_state_freeze(world.state);
    struct kw_str bytes = {0};
    size_t count;
    char why[128];
    const struct kw_piece *pieces = kw_meta_image_pieces(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(&bytes, pieces[i].base, pieces[i].len);
    kw_meta_image_free(image);
    pass(LEASE / 2);
    assert_int_equal(kw_meta_state_load(world.state, bytes.data, bytes.len, why, sizeof(why)), 0);
    turn_end();
    pass(LEASE);
    assert_true(has("ann", "l"));
    pass(2);
    assert_false(has("ann", "l"));
    kw_str_deinit(&bytes);
}

/* ---- clients that wait ---- */

static void who_waits_is_told(void **state) {
    (void)state;
    static struct client bob, cat;
    take("ann", "l");
    wait_for(&bob, "bob", "l", "m", LEASE / 2);
    wait_for(&cat, "cat", "l", NULL, 3 * LEASE);
    pass(LEASE / 2);
    assert_int_equal(bob.calls, 0);
    pass(2);
    assert_int_equal(bob.calls, 1); /* in vain */
    assert_false(is_there("bob", "m"));
    pass(LEASE / 2);
    assert_int_equal(cat.calls, 1);
    assert_int_equal(cat.code, 0);
    assert_true(has("cat", "l"));
    pass(LEASE - 10);
    assert_true(has("cat", "l")); /* its lease began with the grant */
}

/* One client, several claims: none of them may be taken for forgotten. */
static void several_locks_are_kept(void **state) {
    (void)state;
    static struct client bob;
    take("ann", "m");
    wait_for(&bob, "bob", "l", "m", 3 * LEASE);
    ask(KW_LOCK_RELEASE, "ann", "m", NULL, 0);
    turn_end();
    assert_int_equal(bob.calls, 1);
    pass(LEASE - 10);
    assert_true(has("bob", "l") && has("bob", "m"));
}

/* Its request and the release that lets it in may share an entry of the log. */
static void granted_before_anybody_could_wait(void **state) {
    (void)state;
    static struct client bob = {0};
    take("ann", "l");
    ask(KW_LOCK_ACQUIRE, "bob", "l", NULL, LEASE);
    ask(KW_LOCK_RELEASE, "ann", "l", NULL, 0);
    kw_leases_await(world.leases, claim_of("bob", "l"), on_done, &bob);
    assert_int_equal(bob.calls, 0);
    turn_end();
    assert_int_equal(bob.calls, 1);
    pass(LEASE - 10);
    assert_true(has("bob", "l"));
}

static void a_later_request_takes_the_wait_over(void **state) {
    (void)state;
    static struct client first, second;
    take("ann", "l");
    wait_for(&first, "bob", "l", NULL, LEASE);
    wait_for(&second, "bob", "l", NULL, LEASE);
    assert_int_equal(first.calls, 1);
    assert_int_equal(first.code, KW_ECONFLICT);
    assert_false(kw_leases_leave(world.leases, claim_of("bob", "l"), &first));
    ask(KW_LOCK_RELEASE, "ann", "l", NULL, 0);
    turn_end();
    assert_int_equal(second.calls, 1);
    assert_int_equal(second.code, 0);
}

static void who_left_waits_no_more(void **state) {
    (void)state;
    static struct client bob, cat;
    take("ann", "l");
    wait_for(&bob, "bob", "l", NULL, LEASE);
    wait_for(&cat, "cat", "l", NULL, LEASE);
    assert_true(kw_leases_leave(world.leases, claim_of("bob", "l"), &bob));
    kw_leases_abandon(world.leases, claim_of("bob", "l"), 0);
    pass(5);
    assert_false(is_there("bob", "l"));
    assert_true(is_there("cat", "l"));
    assert_int_equal(bob.calls, 0);
}

/* The clients of the leader before are not known here: they have some time to ask again. */
static void a_new_leader_waits_for_those_who_waited(void **state) {
    (void)state;
    static struct client bob, cat;
    take("ann", "l");
    wait_for(&bob, "bob", "l", NULL, LEASE);
    wait_for(&cat, "cat", "l", NULL, LEASE);
    set_leader(false);
    assert_int_equal(bob.calls, 1);
    assert_int_equal(bob.code, KW_EINDOUBT);
    set_leader(true);
    ask(KW_LOCK_ACQUIRE, "dan", "l", NULL, LEASE); /* of the leader before, and applied only now */
    turn_end();
    wait_for(&cat, "cat", "l", NULL, LEASE);
    pass(KW_LEASES_RETURN_MS - 10);
    assert_true(is_there("bob", "l"));
    pass(20);
    assert_false(is_there("bob", "l"));
    assert_false(is_there("dan", "l"));
    assert_true(is_there("cat", "l"));
    assert_int_equal(cat.calls, 0);
}

/* What the leader before had committed may be applied here only now, and it may have told the client. */
static void a_grant_of_the_leader_before_lasts(void **state) {
    (void)state;
    take("ann", "l");
    ask(KW_LOCK_ACQUIRE, "bob", "l", NULL, LEASE);
    ask(KW_LOCK_ACQUIRE, "cat", "l", NULL, 3 * LEASE);
    set_leader(false);
    set_leader(true);
    world.inherits = true;
    ask(KW_LOCK_RELEASE, "ann", "l", NULL, 0);
    turn_end();
    pass(LEASE - 10);
    assert_true(has("bob", "l"));
    world.inherits = false;
}

int main(void) {
#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(a_lease_lasts_as_long_as_was_said),
        TEST(a_new_leader_gives_it_anew),
        TEST(an_end_that_was_lost_is_tried_again),
        TEST(old_signs_of_life_take_no_memory),
        TEST(mass_expiry_is_paced),
        TEST(a_loaded_state_is_watched),
        TEST(who_waits_is_told),
        TEST(several_locks_are_kept),
        TEST(granted_before_anybody_could_wait),
        TEST(a_later_request_takes_the_wait_over),
        TEST(who_left_waits_no_more),
        TEST(a_new_leader_waits_for_those_who_waited),
        TEST(a_grant_of_the_leader_before_lasts),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
