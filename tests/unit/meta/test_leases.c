/*
 * Tests lock leases under a fake clock: expiry, leader changes, and notification of waiting clients. The Raft node is a
 * fake, and the test applies submitted records itself. The last tests use that fake to check replies of other features.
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
#include "meta/api/api_internal.h"
#include "meta/locks/leases.h"
#include "meta/locks/state/lock.h"
#include "meta/machine/machine.h"
#include "meta/state/entry.h"
#include "meta/state/snapshot.h"
#include "raft/node.h"

enum { SECOND = 1000, LEASE = 10 * SECOND };

static struct fixture {
    struct kw_meta_state *state;
    struct kw_leases *leases;
    uint64_t now_ms;
    uv_timer_t *timer;
    uv_timer_cb on_timer;
    uint64_t timer_ms; /* 0 if stopped */
    struct kw_str log; /* records submitted but not yet applied */
    unsigned log_count;
    bool leads, mute; /* mute drops submissions */
    bool inherits;    /* applied entries come from an earlier leader */
    unsigned submitted;
    kw_raft_node_done *on_applied; /* of the last submission */
} fixture;

uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return fixture.now_ms;
}

int __wrap_uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t timeout, uint64_t repeat);
int __wrap_uv_timer_start(uv_timer_t *timer, uv_timer_cb cb, uint64_t timeout, uint64_t repeat) {
    assert_int_equal(repeat, 0);
    fixture.timer = timer;
    fixture.on_timer = cb;
    fixture.timer_ms = fixture.now_ms + timeout;
    return 0;
}

int __wrap_uv_timer_stop(uv_timer_t *timer);
int __wrap_uv_timer_stop(uv_timer_t *timer) {
    (void)timer;
    fixture.timer_ms = 0;
    return 0;
}

void *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node);
void *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return fixture.state;
}

enum kw_raft_node_role __wrap_kw_raft_node_role(const struct kw_raft_node *raft_node);
enum kw_raft_node_role __wrap_kw_raft_node_role(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return fixture.leads ? KW_ROLE_LEADER : KW_ROLE_FOLLOWER;
}

bool __wrap_kw_raft_node_applying_local(const struct kw_raft_node *raft_node);
bool __wrap_kw_raft_node_applying_local(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return !fixture.inherits;
}

int __wrap_kw_raft_node_requests_submit(struct kw_raft_node *r, const struct kw_meta_record *record,
                                        kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_requests_submit(struct kw_raft_node *r, const struct kw_meta_record *record,
                                        kw_raft_node_done *done, void *ctx) {
    (void)r, (void)ctx;
    fixture.on_applied = done;
    assert_true(fixture.leads);
    fixture.submitted++;
    if (fixture.mute) return 0;
    kw_meta_record_encode(&fixture.log, record);
    fixture.log_count++;
    return 0;
}

/* ---- fixture ---- */

static void store_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    (void)nth;
    assert_int_equal(result->code, 0);
    *(uint64_t *)ctx = result->version & ~KW_LOCK_WAITS;
}

/* Applies the submitted records and returns the version of the last result. */
static uint64_t apply_log(void) {
    struct kw_str entry = {0};
    uint64_t version = 0;
    kw_entry_begin(&entry, 0);
    if (fixture.log.len) kw_str_append(&entry, fixture.log.data, fixture.log.len);
    kw_entry_end(&entry, fixture.log_count);
    fixture.log_count = 0;
    kw_str_clear(&fixture.log);
    uint64_t index = kw_meta_state_index(fixture.state) + 1;
    assert_int_equal(kw_meta_machine_apply(fixture.state, index, entry.data, entry.len, store_result, &version), 0);
    kw_str_deinit(&entry);
    return version;
}

static void finish_iteration(void) {
    if (fixture.log_count) apply_log();
    kw_leases_update(fixture.leases, fixture.leads);
}

static void advance_clock(uint64_t ms) {
    uint64_t until = fixture.now_ms + ms;
    while (fixture.timer_ms && fixture.timer_ms <= until) {
        if (fixture.now_ms < fixture.timer_ms) fixture.now_ms = fixture.timer_ms;
        fixture.timer_ms = 0;
        fixture.on_timer(fixture.timer);
        finish_iteration();
    }
    fixture.now_ms = until;
}

static void set_leader(bool leads) {
    fixture.leads = leads;
    kw_leases_update(fixture.leases, leads);
}

static uv_loop_t *loop;

static int set_up(void **state) {
    (void)state;
    loop = uv_default_loop();
    fixture = (struct fixture){.state = kw_meta_state_new(), .now_ms = 5000};
    fixture.leases = kw_leases_new(loop, NULL, NULL, NULL);
    set_leader(true);
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    kw_leases_close(fixture.leases);
    uv_run(loop, UV_RUN_DEFAULT);
    kw_meta_state_free(fixture.state);
    kw_str_deinit(&fixture.log);
    return 0;
}

/* ---- client requests ---- */

static struct kw_arg arg(const char *text) {
    return (struct kw_arg){text, strlen(text)};
}

static uint64_t claim_of(const char *owner, const char *name) {
    struct kw_arg owner_arg = arg(owner), name_arg = arg(name);
    return kw_lock_store_claim_id(&name_arg, &owner_arg);
}

static uint64_t apply_request(const struct kw_lock_request *request) {
    struct kw_str value = {0};
    kw_lock_request_write(&value, request);
    struct kw_meta_record record = {.type = KW_META_RECORD_LOCK, .value = value.data, .value_len = value.len};
    kw_meta_record_encode(&fixture.log, &record);
    fixture.log_count++;
    kw_str_deinit(&value);
    return apply_log();
}

/* Applies a request without finishing the loop iteration. `other` is a second lock name, or NULL. */
static uint64_t lock_op(enum kw_lock_op op, const char *owner, const char *name, const char *other, uint64_t wait_ms) {
    struct kw_lock_request request = {.op = op, .owner = arg(owner), .names = {arg(name)}, .name_count = 1};
    if (other) request.names[request.name_count++] = arg(other);
    if (op == KW_LOCK_ACQUIRE || op == KW_LOCK_RENEW) request.ttl_ms = LEASE;
    request.wait_ms = wait_ms;
    request.queue_max = 100;
    return apply_request(&request);
}

static uint64_t acquire_lock(const char *owner, const char *name) {
    uint64_t token = lock_op(KW_LOCK_ACQUIRE, owner, name, NULL, 0);
    finish_iteration();
    return token;
}

static bool holds(const char *owner, const char *name) {
    struct kw_claim claim;
    return kw_lock_store_read_claim(fixture.state, claim_of(owner, name), &claim) && claim.token;
}

static bool has_claim(const char *owner, const char *name) {
    struct kw_claim claim;
    return kw_lock_store_read_claim(fixture.state, claim_of(owner, name), &claim);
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
    lock_op(KW_LOCK_ACQUIRE, owner, name, other, wait_ms);
    kw_leases_await(fixture.leases, claim_of(owner, name), on_done, client);
    finish_iteration();
}

/* ---- leases ---- */

static void test_lease_expires_after_ttl(void **state) {
    (void)state;
    assert_true(acquire_lock("ann", "l") > 0);
    advance_clock(LEASE);
    assert_true(holds("ann", "l"));
    advance_clock(2);
    assert_false(holds("ann", "l"));
    acquire_lock("ann", "l");
    for (int i = 0; i < 5; i++) {
        advance_clock(LEASE - 1);
        lock_op(KW_LOCK_RENEW, "ann", "l", NULL, 0);
        finish_iteration();
    }
    assert_true(holds("ann", "l"));
    advance_clock(LEASE + 2);
    assert_false(holds("ann", "l"));
}

static void test_new_leader_restarts_leases(void **state) {
    (void)state;
    acquire_lock("ann", "l");
    set_leader(false);
    advance_clock(3 * LEASE);
    assert_true(holds("ann", "l")); /* a follower never expires leases */
    set_leader(true);
    advance_clock(LEASE);
    assert_true(holds("ann", "l"));
    advance_clock(2);
    assert_false(holds("ann", "l"));
}

static void test_lost_expiry_is_retried(void **state) {
    (void)state;
    acquire_lock("ann", "l");
    fixture.mute = true;
    advance_clock(LEASE + 500);
    assert_int_equal(fixture.submitted, 1);
    fixture.mute = false;
    advance_clock(SECOND);
    assert_false(holds("ann", "l"));
}

static void test_renewals_use_bounded_memory(void **state) {
    (void)state;
    acquire_lock("ann", "l");
    for (int i = 0; i < 20000; i++) {
        lock_op(KW_LOCK_RENEW, "ann", "l", NULL, 0);
        if (i % 10 == 0) finish_iteration();
    }
    finish_iteration();
    assert_in_range(kw_leases_count(fixture.leases), 1, 1100);
    advance_clock(LEASE + 2);
    assert_false(holds("ann", "l"));
}

static size_t claim_count(void) {
    return kw_pages_table_count(kw_meta_state_table(fixture.state, KW_META_CLAIMS));
}

/* Acquires groups of locks that all expire at once. Checks that at most one group is released per 5 ms. */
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
    finish_iteration();
    advance_clock(LEASE);
    assert_int_equal(claim_count(), GROUPS * GROUP_SIZE);
    for (unsigned ms = 0; ms < 100; ms += 5) {
        size_t before = claim_count();
        advance_clock(5);
        assert_in_range(before - claim_count(), 0, GROUP_SIZE);
    }
    assert_int_equal(claim_count(), 0);
}

static void test_mass_expiry_is_paced(void **state) {
    (void)state;
    check_expiry_is_paced(true);
    check_expiry_is_paced(false);
}

/* Leases loaded from a snapshot are tracked too. */
static void test_leases_from_snapshot_expire(void **state) {
    (void)state;
    acquire_lock("ann", "l");
    struct kw_meta_snapshot *image = kw_meta_snapshot_take(fixture.state);
    struct kw_str bytes = {0};
    size_t count;
    char why[128];
    const struct kw_image_piece *pieces = kw_meta_snapshot_pieces(image, &count);
    for (size_t i = 0; i < count; i++) kw_str_append(&bytes, pieces[i].base, pieces[i].len);
    kw_meta_snapshot_free(image);
    advance_clock(LEASE / 2);
    assert_int_equal(kw_meta_machine_load(fixture.state, bytes.data, bytes.len, why, sizeof(why)), 0);
    finish_iteration();
    advance_clock(LEASE);
    assert_true(holds("ann", "l"));
    advance_clock(2);
    assert_false(holds("ann", "l"));
    kw_str_deinit(&bytes);
}

/* ---- waiting clients ---- */

static void test_waiters_are_notified(void **state) {
    (void)state;
    static struct client bob, cat;
    acquire_lock("ann", "l");
    wait_for(&bob, "bob", "l", "m", LEASE / 2);
    wait_for(&cat, "cat", "l", NULL, 3 * LEASE);
    advance_clock(LEASE / 2);
    assert_int_equal(bob.calls, 0);
    advance_clock(2);
    assert_int_equal(bob.calls, 1); /* timed out */
    assert_false(has_claim("bob", "m"));
    advance_clock(LEASE / 2);
    assert_int_equal(cat.calls, 1);
    assert_int_equal(cat.code, 0);
    assert_true(holds("cat", "l"));
    advance_clock(LEASE - 10);
    assert_true(holds("cat", "l")); /* the lease started at the grant */
}

/* When one client waits for several locks, none of its claims may be treated as abandoned. */
static void test_multi_lock_grant_is_kept(void **state) {
    (void)state;
    static struct client bob;
    acquire_lock("ann", "m");
    wait_for(&bob, "bob", "l", "m", 3 * LEASE);
    lock_op(KW_LOCK_RELEASE, "ann", "m", NULL, 0);
    finish_iteration();
    assert_int_equal(bob.calls, 1);
    advance_clock(LEASE - 10);
    assert_true(holds("bob", "l") && holds("bob", "m"));
}

/* A request and the release that unblocks it can share a log entry. */
static void test_grant_before_await_notifies(void **state) {
    (void)state;
    static struct client bob = {0};
    acquire_lock("ann", "l");
    lock_op(KW_LOCK_ACQUIRE, "bob", "l", NULL, LEASE);
    lock_op(KW_LOCK_RELEASE, "ann", "l", NULL, 0);
    kw_leases_await(fixture.leases, claim_of("bob", "l"), on_done, &bob);
    assert_int_equal(bob.calls, 0);
    finish_iteration();
    assert_int_equal(bob.calls, 1);
    advance_clock(LEASE - 10);
    assert_true(holds("bob", "l"));
}

static void test_later_request_replaces_waiter(void **state) {
    (void)state;
    static struct client first, second;
    acquire_lock("ann", "l");
    wait_for(&first, "bob", "l", NULL, LEASE);
    wait_for(&second, "bob", "l", NULL, LEASE);
    assert_int_equal(first.calls, 1);
    assert_int_equal(first.code, KW_ECONFLICT);
    assert_false(kw_leases_cancel_wait(fixture.leases, claim_of("bob", "l"), &first));
    lock_op(KW_LOCK_RELEASE, "ann", "l", NULL, 0);
    finish_iteration();
    assert_int_equal(second.calls, 1);
    assert_int_equal(second.code, 0);
}

static void test_disconnected_waiter_is_removed(void **state) {
    (void)state;
    static struct client bob, cat;
    acquire_lock("ann", "l");
    wait_for(&bob, "bob", "l", NULL, LEASE);
    wait_for(&cat, "cat", "l", NULL, LEASE);
    assert_true(kw_leases_cancel_wait(fixture.leases, claim_of("bob", "l"), &bob));
    kw_leases_abandon(fixture.leases, claim_of("bob", "l"), 0);
    advance_clock(5);
    assert_false(has_claim("bob", "l"));
    assert_true(has_claim("cat", "l"));
    assert_int_equal(bob.calls, 0);
}

/* A new leader does not know the previous leader's waiters, so it gives them a grace period to retry. */
static void test_new_leader_gives_waiters_grace_period(void **state) {
    (void)state;
    static struct client bob, cat;
    acquire_lock("ann", "l");
    wait_for(&bob, "bob", "l", NULL, LEASE);
    wait_for(&cat, "cat", "l", NULL, LEASE);
    set_leader(false);
    assert_int_equal(bob.calls, 1);
    assert_int_equal(bob.code, KW_EINDOUBT);
    set_leader(true);
    lock_op(KW_LOCK_ACQUIRE, "dan", "l", NULL, LEASE); /* the previous leader's entry, applied late */
    finish_iteration();
    wait_for(&cat, "cat", "l", NULL, LEASE);
    advance_clock(KW_LEASES_GRACE_MS - 10);
    assert_true(has_claim("bob", "l"));
    advance_clock(20);
    assert_false(has_claim("bob", "l"));
    assert_false(has_claim("dan", "l"));
    assert_true(has_claim("cat", "l"));
    assert_int_equal(cat.calls, 0);
}

/* The previous leader may have reported a grant that this node applies only after taking over. */
static void test_previous_leader_grant_is_kept(void **state) {
    (void)state;
    acquire_lock("ann", "l");
    lock_op(KW_LOCK_ACQUIRE, "bob", "l", NULL, LEASE);
    lock_op(KW_LOCK_ACQUIRE, "cat", "l", NULL, 3 * LEASE);
    set_leader(false);
    set_leader(true);
    fixture.inherits = true;
    lock_op(KW_LOCK_RELEASE, "ann", "l", NULL, 0);
    finish_iteration();
    advance_clock(LEASE - 10);
    assert_true(holds("bob", "l"));
    fixture.inherits = false;
}

static void (*free_lock_call)(void *data);
static unsigned replies_freed;

static void count_freed_reply(void *data) {
    replies_freed++;
    free_lock_call(data);
}

/* During shutdown, a connection can close after the API has released the leases, which still refer to its reply. */
static void test_wait_outlives_its_connection_during_shutdown(void **state) {
    (void)state;
    const struct kw_api_feature *features[] = {&kw_lock_feature, NULL};
    void *states[] = {test_calloc(1, kw_lock_feature.state_size)};
    struct kw_meta_settings settings = {0};
    struct kw_api api = {
        .options = {.settings = &settings, .features = features}, .feature_states = states, .leases = fixture.leases};
    api.raft_node = (struct kw_raft_node *)&fixture; /* any address, because its functions are wrapped */
    struct kw_api_session session = {.api = &api, .resp = 2};
    struct kw_arg args[] = {arg("l"), arg("OWNER"), arg("bob"), arg("PX"), arg("1000"), arg("WAIT"), arg("1000")};
    struct kw_api_call call = {.api = &api,
                               .session = &session,
                               .command = kw_lock_feature.commands,
                               .args = args,
                               .arg_count = KW_ARRAY_LEN(args)};
    while (strcmp(call.command->name, "lock|acquire") != 0) call.command++;
    acquire_lock("ann", "l");
    call.command->run(&call);
    finish_iteration();
    fixture.on_applied(call.pending, 0, &(struct kw_meta_record_result){.version = KW_LOCK_WAITS});
    free_lock_call = call.pending->free_data;
    call.pending->free_data = count_freed_reply;

    kw_api_stop_serving(&api);
    kw_api_pending_detach_all(&session);
    assert_int_equal(replies_freed, 0);
    kw_leases_close(fixture.leases);
    assert_int_equal(replies_freed, 1);
    fixture.leases = kw_leases_new(loop, NULL, NULL, NULL); /* for tear_down() */
    test_free(states[0]);
}

/* ---- replies of other features ---- */

static struct {
    const struct kw_api_feature *features[2];
    void *state;
    struct kw_meta_settings settings;
    struct kw_api api;
    struct kw_api_session session;
} server;

static void run_hook(int hook) {
    if (server.features[0]->hooks[hook]) server.features[0]->hooks[hook](&server.api);
}

/* An unfinished reply keeps the later ones in the session, where the test can read them. */
static void open_feature(const struct kw_api_feature *feature) {
    server.features[0] = feature;
    server.state = test_calloc(1, feature->state_size);
    server.api = (struct kw_api){.options = {.settings = &server.settings, .features = server.features},
                                 .feature_states = &server.state,
                                 .loop = loop,
                                 .references = 1,
                                 .raft_node = (struct kw_raft_node *)&fixture};
    server.session = (struct kw_api_session){.api = &server.api, .resp = 2};
    run_hook(KW_API_ON_OPEN);
    (void)kw_api_pending_new(&server.session, NULL, 0);
}

static void close_feature(void) {
    server.session.head->done = true;
    kw_api_pending_detach_all(&server.session);
    run_hook(KW_API_ON_CLOSE);
    uv_run(loop, UV_RUN_NOWAIT);
    run_hook(KW_API_ON_FREE);
    test_free(server.state);
}

static struct kw_api_pending *start_command(const char *name, struct kw_arg *args, size_t count) {
    struct kw_api_call call = {.api = &server.api,
                               .session = &server.session,
                               .command = server.features[0]->commands,
                               .args = args,
                               .arg_count = count};
    while (strcmp(call.command->name, name) != 0) call.command++;
    call.command->run(&call);
    return call.pending;
}

static void test_script_is_not_read_during_shutdown(void **state) {
    (void)state;
    struct kw_arg sha1 = arg("0123456789012345678901234567890123456789");
    open_feature(&kw_meta_script_cache_feature);
    struct kw_api_pending *pending = start_command("keyway|scripts|get", &sha1, 1);
    kw_api_stop_serving(&server.api);
    fixture.on_applied(pending, 0, &(struct kw_meta_record_result){0});
    assert_true(kw_starts_with(pending->reply.data, pending->reply.len, "-NOLEADER "));
    close_feature();
}

int main(void) {
#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_lease_expires_after_ttl),
        TEST(test_new_leader_restarts_leases),
        TEST(test_lost_expiry_is_retried),
        TEST(test_renewals_use_bounded_memory),
        TEST(test_mass_expiry_is_paced),
        TEST(test_leases_from_snapshot_expire),
        TEST(test_waiters_are_notified),
        TEST(test_multi_lock_grant_is_kept),
        TEST(test_grant_before_await_notifies),
        TEST(test_later_request_replaces_waiter),
        TEST(test_disconnected_waiter_is_removed),
        TEST(test_new_leader_gives_waiters_grace_period),
        TEST(test_previous_leader_grant_is_kept),
        TEST(test_wait_outlives_its_connection_during_shutdown),
        TEST(test_script_is_not_read_during_shutdown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
