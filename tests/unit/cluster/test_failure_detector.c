/* Tests when the failure detector opens a connect probe. The clock and the node's connection are mocked. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/net/dial.h"
#include "cluster/nodes/failure_detector.h"

static uint64_t clock_ms = 200; /* a PING is due, but no INFO yet */
static void *pinged_monitor;
static unsigned probe_count;

/* Each reading is later than the previous one, even within one tick. */
uint64_t __wrap_kw_clock_ms(void);
uint64_t __wrap_kw_clock_ms(void) {
    return ++clock_ms;
}

bool __wrap_kw_control_link_is_up(const struct kw_control_link *link);
bool __wrap_kw_control_link_is_up(const struct kw_control_link *link KW_UNUSED) {
    return true;
}

/* The node never replies. */
int __wrap_kw_control_link_command(struct kw_control_link *link, kw_control_link_reply_fn *fn, void *ctx, int argc,
                                   const char **argv, const size_t *argv_len);
int __wrap_kw_control_link_command(struct kw_control_link *link KW_UNUSED, kw_control_link_reply_fn *fn KW_UNUSED,
                                   void *ctx, int argc KW_UNUSED, const char **argv, const size_t *argv_len KW_UNUSED) {
    assert_string_equal(argv[0], "PING");
    pinged_monitor = ctx;
    return 0;
}

/* The link dials too, but with a context of its own. */
struct kw_dial *__wrap_kw_dial_start(uv_loop_t *loop, const struct kw_dial_options *options, kw_dial_fn *fn, void *ctx);
struct kw_dial *__wrap_kw_dial_start(uv_loop_t *loop KW_UNUSED, const struct kw_dial_options *options KW_UNUSED,
                                     kw_dial_fn *fn KW_UNUSED, void *ctx) {
    if (ctx == pinged_monitor) probe_count++;
    return NULL;
}

static void on_update(void *ctx KW_UNUSED, const struct kw_probe *probe KW_UNUSED) {
}

static void on_closed(void *ctx KW_UNUSED) {
}

static void test_probes_only_after_a_reply_is_late(void **state KW_UNUSED) {
    const long long timeout_ms = 60000;
    const struct kw_control_link_auth auth = {0};
    const struct kw_failure_detector_options options = {
        .auth = &auth, .down_after_ms = &timeout_ms, .busy_timeout_ms = &timeout_ms, .on_update = on_update};
    uv_loop_t loop;
    assert_int_equal(uv_loop_init(&loop), 0);
    struct kw_failure_detector *detector = kw_failure_detector_new(&loop, &options);
    kw_failure_detector_set_targets(detector, &(struct kw_probe_target){"node", "127.0.0.1", 1}, 1);

    while (!pinged_monitor) uv_run(&loop, UV_RUN_ONCE);
    assert_int_equal(probe_count, 0);

    /* The clock advances in small steps, because the detector would discount a leap as its own stall. */
    for (uint64_t end_ms = clock_ms + 500; probe_count == 0 && clock_ms < end_ms; clock_ms += 40)
        uv_run(&loop, UV_RUN_ONCE);
    assert_true(probe_count > 0);

    kw_failure_detector_close(detector, on_closed, NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&loop), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_probes_only_after_a_reply_is_late)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
