/* When a proxy may trust its ACL users after a stall, and how the stored password of the default user is rotated. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/safety_times.h"
#include "cluster/acl/freshness.h"
#include "cluster/acl/shared_password.h"
#include "cluster/acl/users.h"

static unsigned below(uint64_t *seed, unsigned limit) {
    *seed = *seed * 6364136223846793005ULL + 1442695040888963407ULL;
    return (unsigned)(*seed >> 33) % limit;
}

/* A connected proxy that freezes at random moments, also between the start and the end of a read. */
struct world {
    struct kw_acl_freshness freshness;
    uint64_t now_ms, reported_ms;
    unsigned stored, confirmed;     /* the versions that the leader has, and for which it has replied OK */
    unsigned reported, read, known; /* those that the proxy has reported, is reading, and enforces */
    bool is_reading, must_read;
};

static void report(struct world *w) {
    w->reported = w->known;
    w->reported_ms = w->now_ms;
}

static void run_main_thread(struct world *w, uint64_t *seed) {
    if (w->is_reading && below(seed, 2)) {
        w->is_reading = false;
        w->known = w->read;
        kw_acl_freshness_end_read(&w->freshness);
        return;
    }
    w->must_read |= kw_acl_freshness_note_time(&w->freshness, w->now_ms, true);
    if (w->now_ms - w->reported_ms >= KW_USERS_REPORT_MS) report(w);
    if (w->is_reading || !w->must_read) return;
    if (!kw_acl_freshness_deadline_ms(&w->freshness)) report(w);
    kw_acl_freshness_begin_read(&w->freshness);
    w->is_reading = true;
    w->must_read = false;
    w->read = w->stored;
}

static void test_a_proxy_never_serves_with_revoked_rules(void **state KW_UNUSED) {
    unsigned skips = 0, served = 0;
    for (uint64_t run = 1; run <= 300; run++) {
        uint64_t seed = run;
        struct world w = {.freshness = {.noted_ms = 1, .was_connected = true}, .now_ms = 1, .reported_ms = 1};
        for (unsigned step = 0; step < 500; step++) {
            /* While it catches up, it is either fast or stalls again. Otherwise, it would give up by design. */
            bool freezes = below(&seed, 10) == 0;
            unsigned shortest_ms = w.freshness.give_up_ms ? KW_USERS_STALL_MS : 0;
            w.now_ms += freezes ? shortest_ms + below(&seed, 2 * KW_USERS_SILENT_MS) : below(&seed, 20);
            w.stored += below(&seed, 4) == 0;
            w.must_read |= w.stored > w.known && below(&seed, 8) == 0; /* the push can be arbitrarily late */
            bool is_skipped = w.now_ms - w.reported_ms >= KW_USERS_SILENT_MS;
            if (is_skipped || w.reported == w.stored) w.confirmed = w.stored;
            skips += is_skipped;
            for (unsigned check = 0; check < 2; check++) {
                bool serves = w.now_ms < kw_acl_freshness_deadline_ms(&w.freshness);
                if (serves && w.known < w.confirmed) fail_msg("seed %u, step %u", (unsigned)run, step);
                served += serves;
                run_main_thread(&w, &seed);
            }
        }
    }
    assert_true(skips > 1000 && served > 100000);
}

static void test_a_proxy_without_the_service_keeps_serving(void **state KW_UNUSED) {
    struct kw_acl_freshness freshness = {.noted_ms = 1};
    assert_false(kw_acl_freshness_note_time(&freshness, 9000, true)); /* it was not connected before the stall */
    assert_true(kw_acl_freshness_deadline_ms(&freshness) > 9000);

    assert_true(kw_acl_freshness_note_time(&freshness, 20000, false));
    for (uint64_t now_ms = 20100; now_ms <= 20000 + KW_USERS_CATCH_UP_MS; now_ms += 100) {
        assert_int_equal(kw_acl_freshness_deadline_ms(&freshness), 0);
        assert_false(kw_acl_freshness_note_time(&freshness, now_ms, false));
    }
    assert_true(kw_acl_freshness_deadline_ms(&freshness) > 20000 + KW_USERS_CATCH_UP_MS);
}

static bool accepts(const struct kw_user *user, const char *password) {
    struct kw_arg arg = kw_arg_of(password);
    return kw_user_check_password(user, &arg, "");
}

static void test_only_the_next_step_of_a_rotation_replaces_the_password(void **state KW_UNUSED) {
    struct kw_str errors = {0};
    struct kw_acl_context context = {.requirepass = "file"};
    struct kw_users *users = kw_users_parse(&(struct kw_arg){"", 0}, "", &context, &errors);
    struct kw_user *user = users->default_user;
    assert_false(kw_shared_password_is_rotated_by(user, "new", "file")); /* none is stored */

    kw_shared_password_set(user, "old", "");
    assert_false(accepts(user, "file") || kw_shared_password_is_rotated_by(user, "file", ""));
    assert_false(kw_shared_password_is_rotated_by(user, "new", "file"));
    assert_true(kw_shared_password_is_rotated_by(user, "new", "old"));

    kw_shared_password_set(user, "new", "old");
    assert_true(accepts(user, "old") && accepts(user, "new"));
    assert_false(kw_shared_password_is_rotated_by(user, "old", ""));     /* a proxy that has not been updated */
    assert_false(kw_shared_password_is_rotated_by(user, "old", "new"));  /* it accepts both already */
    assert_false(kw_shared_password_is_rotated_by(user, "file", "old")); /* an earlier rotation */
    assert_true(kw_shared_password_is_rotated_by(user, "new", ""));

    kw_shared_password_set_also(user, "");
    assert_true(accepts(user, "new") && !accepts(user, "old"));
    kw_users_unref(users);
    kw_str_deinit(&errors);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_proxy_never_serves_with_revoked_rules),
        cmocka_unit_test(test_a_proxy_without_the_service_keeps_serving),
        cmocka_unit_test(test_only_the_next_step_of_a_rotation_replaces_the_password),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
