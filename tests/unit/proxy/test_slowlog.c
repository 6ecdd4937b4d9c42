/*
 * The slow log: how requests are recorded and printed, which entries are evicted, and that a full ring needs no
 * allocation or system call. Peer addresses, the clock and the settings are stubbed.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <arpa/inet.h>
#include <cmocka.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/clock.h"
#include "base/str.h"
#include "proxy/core/request.h"
#include "proxy/core/server.h"
#include "proxy/core/slowlog.h"
#include "proxy/core/worker.h"
#include "proxy/request/fan_out.h"
#include "proxy/session/session.h"
#include "proxy/settings/settings.h"

enum { NOW_US = 5000000, WALL_S = 1700000000, SLOW_US = 700 };

static struct kw_limits limits;
static struct kw_server server = {.limits = &limits};
static struct kw_worker *worker;
static struct kw_session *session;
static struct kw_session_cold cold;
static struct kw_request *req;

static const char *peer_text; /* NULL: not connected */
static unsigned peer_lookups, clock_reads, allocations;

int __wrap_uv_tcp_getpeername(const uv_tcp_t *tcp, struct sockaddr *out, int *size);
int __wrap_uv_tcp_getpeername(const uv_tcp_t *tcp KW_UNUSED, struct sockaddr *out, int *size) {
    union kw_address address = {0};
    peer_lookups++;
    if (!peer_text) return UV_ENOTCONN;
    bool is_in6 = strchr(peer_text, ':') != NULL;
    void *host = is_in6 ? (void *)&address.in6.sin6_addr : (void *)&address.in.sin_addr;
    address.any.sa_family = is_in6 ? AF_INET6 : AF_INET;
    address.in.sin_port = htons(4321);
    assert_int_equal(inet_pton(address.any.sa_family, peer_text, host), 1);
    assert_true(*size >= (int)sizeof(address));
    memcpy(out, &address, sizeof(address));
    return 0;
}

uint64_t __wrap_kw_clock_wall_us(void);
uint64_t __wrap_kw_clock_wall_us(void) {
    return (WALL_S + clock_reads++) * 1000000ULL;
}

void *__real_kw_calloc(size_t count, size_t size);
void *__wrap_kw_calloc(size_t count, size_t size);
void *__wrap_kw_calloc(size_t count, size_t size) {
    allocations++;
    return __real_kw_calloc(count, size);
}

void *__real_kw_realloc(void *ptr, size_t size);
void *__wrap_kw_realloc(void *ptr, size_t size);
void *__wrap_kw_realloc(void *ptr, size_t size) {
    allocations++;
    return __real_kw_realloc(ptr, size);
}

static int set_up(void **state KW_UNUSED) {
    limits = (struct kw_limits){.slowlog_slower_us = SLOW_US, .slowlog_max_len = 128};
    worker = kw_calloc(1, sizeof(*worker));
    worker->server = &server;
    worker->pool = kw_pool_new();
    worker->slowlog = kw_slowlog_new();
    worker->clock.now_us = NOW_US;
    worker->clock.now_valid = true;
    session = kw_calloc(1, sizeof(*session));
    session->worker = session->pipeline.worker = worker;
    session->pipeline.id = 1;
    cold = (struct kw_session_cold){0};
    session->cold = &cold;
    req = kw_request_new(worker);
    req->pipeline = &session->pipeline;
    req->plan.cmd = kw_command_by_full_name("mget", 4);
    peer_text = "10.1.2.3";
    peer_lookups = clock_reads = allocations = 0;
    return 0;
}

static int tear_down(void **state KW_UNUSED) {
    kw_request_free(worker, req);
    kw_request_pool_deinit(worker);
    kw_slowlog_free(worker->slowlog);
    kw_pool_free(worker->pool);
    kw_free(session);
    kw_free(worker);
    return 0;
}

static void set_frame(struct kw_request *target, const void *bytes, size_t len) {
    kw_request_frame_clear(worker, &target->frame);
    assert_int_equal(kw_request_copy_frame(worker, target, bytes, len), 0);
}

static void set_frame_text(struct kw_request *target, const char *text) {
    set_frame(target, text, strlen(text));
}

/* Sets the frame to MGET with `arg_count` arguments of `len` bytes each. */
static void set_mget_frame(size_t arg_count, size_t len) {
    char arg[1024];
    struct kw_str frame = {0};
    assert_true(len <= sizeof(arg));
    memset(arg, 'w', sizeof(arg));
    kw_str_resp_array(&frame, arg_count + 1);
    kw_str_resp_text(&frame, "MGET");
    for (size_t i = 0; i < arg_count; i++) kw_str_resp_bulk(&frame, arg, len);
    set_frame(req, frame.data, frame.len);
    kw_str_deinit(&frame);
}

static void record(void) {
    kw_slowlog_observe(worker, req, SLOW_US);
}

/* Copies the newest `max` entries, newest first, and returns their number. The caller deinitializes each. */
static size_t copy_entries(struct kw_slowlog_entry *out, size_t max) {
    struct kw_slowlog_list list = {0};
    kw_slowlog_list_add(&list, worker->slowlog, max);
    for (size_t i = 0; i < list.count; i++) out[i] = list.entries[i];
    kw_free(list.entries);
    return list.count;
}

static size_t count_entries(void) {
    struct kw_slowlog_list list = {0};
    kw_slowlog_list_add(&list, worker->slowlog, SIZE_MAX);
    size_t count = list.count;
    kw_slowlog_list_deinit(&list);
    return count;
}

/* Returns a copy of the newest entry. The caller deinitializes it. */
static struct kw_slowlog_entry newest(void) {
    struct kw_slowlog_entry entry = {0};
    assert_int_equal(copy_entries(&entry, 1), 1);
    return entry;
}

static void assert_args_str(struct kw_str *want) {
    struct kw_str got = {0};
    record();
    struct kw_slowlog_entry entry = newest();
    kw_slowlog_entry_print_args(&got, &entry);
    assert_int_equal(got.len, want->len);
    assert_memory_equal(got.data, want->data, want->len);
    kw_slowlog_entry_deinit(&entry);
    kw_str_deinit(&got);
    kw_str_deinit(want);
}

static void assert_args(const char *text) {
    struct kw_str want = {0};
    kw_str_append_text(&want, text);
    assert_args_str(&want);
}

static void assert_client(const char *text) {
    struct kw_str got = {0};
    record();
    struct kw_slowlog_entry entry = newest();
    kw_slowlog_entry_print_client(&got, &entry);
    assert_string_equal(got.data, text);
    kw_slowlog_entry_deinit(&entry);
    kw_str_deinit(&got);
}

/* ---- Arguments ---- */

static void test_short_arguments(void **state KW_UNUSED) {
    static const char frame[] = "*3\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\na\0\r\n\r\n";
    struct kw_str want = {0};
    set_frame(req, frame, sizeof(frame) - 1);
    kw_str_append(&want, frame, sizeof(frame) - 1);
    assert_args_str(&want);
    /* Redis does not validate line terminators, so malformed ones are normalized in the output. */
    set_frame_text(req, "*2\rX$3\rXGETXX$1\rXkXX");
    assert_args("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
}

static void test_long_arguments(void **state KW_UNUSED) {
    static const struct {
        size_t len, shown;
        const char *more;
    } cases[] = {{127, 127, ""}, {128, 128, ""}, {129, 128, "... (1 more bytes)"}, {1000, 128, "... (872 more bytes)"}};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_str want = {0};
        kw_str_append_text(&want, "*3\r\n$4\r\nMGET\r\n");
        for (int arg = 0; arg < 2; arg++) {
            kw_str_printf(&want, "$%zu\r\n", cases[i].shown + strlen(cases[i].more));
            for (size_t n = 0; n < cases[i].shown; n++) kw_str_append(&want, "w", 1);
            kw_str_printf(&want, "%s\r\n", cases[i].more);
        }
        set_mget_frame(2, cases[i].len);
        assert_args_str(&want);
    }
}

static void test_many_arguments(void **state KW_UNUSED) {
    static const struct {
        size_t argc, shown;
        const char *last;
    } cases[] = {{31, 31, ""},
                 {32, 32, ""},
                 {33, 32, "$22\r\n... (2 more arguments)\r\n"},
                 {1000, 32, "$24\r\n... (969 more arguments)\r\n"}};
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct kw_str want = {0};
        size_t complete = cases[i].shown - (cases[i].last[0] != '\0');
        kw_str_resp_array(&want, cases[i].shown);
        kw_str_resp_text(&want, "MGET");
        for (size_t n = 1; n < complete; n++) kw_str_resp_text(&want, "w");
        kw_str_append_text(&want, cases[i].last);
        set_mget_frame(cases[i].argc - 1, 1);
        assert_args_str(&want);
    }
}

/* If the frame is missing or incomplete, only the command name is shown. */
static void test_unreadable_frame_shows_command_name(void **state KW_UNUSED) {
    static const char *const name = "*1\r\n$4\r\nmget\r\n";
    static const char *const broken[] = {
        "*",
        "key",
        "*2\r\n",
        "$1\r\n$4\r\nMGET\r\n",
        "*1\r\n*4\r\nMGET\r\n",
        "*1\r\n$4\r\nMGET",
        "*2\r\n$4\r\nMGET\r\n",
        "*2\r\n$4\r\nMGET\r\n$9\r\nk\r\n",
        "*1\r\n$18446744073709551615\r\nMGET\r\n",
    };
    assert_args(name);
    for (size_t i = 0; i < KW_ARRAY_LEN(broken); i++) {
        set_frame_text(req, broken[i]);
        assert_args(name);
    }
    set_mget_frame(1, 1);
    req->attempt.is_streamed = true;
    assert_args(name);
    req->plan.flags = 0;
    assert_non_null(kw_outq_copy_try(&req->frame.rest, worker->pool, "x", 1, 64));
    assert_args(name);
}

static void test_split_command_is_shown_by_its_first_part(void **state KW_UNUSED) {
    struct kw_request_group *group = kw_request_group_new(2, 0);
    req->group = group;
    set_frame_text(req, "*1\r\n$5\r\nWHOLE\r\n");
    for (uint32_t i = 0; i < group->part_count; i++) {
        group->parts[i] = kw_request_new(worker);
        group->parts[i]->plan.cmd = req->plan.cmd;
        group->parts[i]->attempt.sent_us = NOW_US - 300 + i;
        set_frame_text(group->parts[i], i ? "*1\r\n$6\r\nSECOND\r\n" : "*1\r\n$5\r\nFIRST\r\n");
    }
    assert_args("*1\r\n$5\r\nFIRST\r\n");
    struct kw_slowlog_entry entry = newest();
    assert_int_equal(entry.times.node_us, 300);
    kw_slowlog_entry_deinit(&entry);
}

/* ---- Client ---- */

static void test_addresses(void **state KW_UNUSED) {
    static const struct {
        const char *peer, *want;
    } cases[] = {
        {"10.1.2.3", "$13\r\n10.1.2.3:4321\r\n$0\r\n\r\n"},
        {"fe80::1", "$14\r\n[fe80::1]:4321\r\n$0\r\n\r\n"},
        {"::ffff:10.1.2.3", "$22\r\n[::ffff:10.1.2.3]:4321\r\n$0\r\n\r\n"},
        {NULL, "$3\r\n?:0\r\n$0\r\n\r\n"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        session->pipeline.id++;
        peer_text = cases[i].peer;
        assert_client(cases[i].want);
    }
    req->pipeline = NULL;
    assert_client("$0\r\n\r\n$0\r\n\r\n");
}

static void test_names(void **state KW_UNUSED) {
    char name[101] = "me";
    char want[128];
    cold.name = name;
    assert_client("$13\r\n10.1.2.3:4321\r\n$2\r\nme\r\n");
    memset(name, 'n', sizeof(name) - 1);
    snprintf(want, sizeof(want), "$13\r\n10.1.2.3:4321\r\n$63\r\n%.63s\r\n", name);
    assert_client(want);
    /* The name and the arguments do not overwrite each other. */
    set_mget_frame(1, 1);
    assert_args("*2\r\n$4\r\nMGET\r\n$1\r\nw\r\n");
    /* The entry keeps the name that the client had at the time. */
    struct kw_slowlog_entry entry = newest();
    struct kw_str got = {0};
    cold.name = NULL;
    kw_slowlog_entry_print_client(&got, &entry);
    assert_string_equal(got.data, want);
    kw_slowlog_entry_deinit(&entry);
    kw_str_deinit(&got);
}

/* Clients that collide in the address cache evict each other, but never get each other's address. */
static void test_peer_address_is_cached(void **state KW_UNUSED) {
    enum { ROWS = 1024 };
    for (int i = 0; i < 3; i++) {
        for (session->pipeline.id = 1; session->pipeline.id <= ROWS; session->pipeline.id++) record();
    }
    assert_int_equal(peer_lookups, ROWS);
    session->pipeline.id = ROWS + 1;
    peer_text = "10.9.9.9";
    assert_client("$13\r\n10.9.9.9:4321\r\n$0\r\n\r\n");
    session->pipeline.id = 1;
    peer_text = "10.1.2.3";
    assert_client("$13\r\n10.1.2.3:4321\r\n$0\r\n\r\n");
    assert_int_equal(peer_lookups, ROWS + 2);
    session->pipeline.id = 2 * ROWS + 1;
    peer_text = NULL;
    assert_client("$3\r\n?:0\r\n$0\r\n\r\n");
}

/* ---- Ring buffer ---- */

/* Checks the entries, newest first. The size of its argument identifies each one. */
static void assert_sizes(size_t newest_size, size_t oldest_size) {
    struct kw_slowlog_entry entries[256];
    size_t count = newest_size - oldest_size + 1;
    assert_int_equal(count_entries(), count);
    assert_int_equal(copy_entries(entries, KW_ARRAY_LEN(entries)), count);
    for (size_t i = 0; i < count; i++) {
        struct kw_str got = {0}, want = {0};
        kw_str_append_text(&want, "*2\r\n$4\r\nMGET\r\n$");
        kw_str_printf(&want, "%zu\r\n", newest_size - i);
        kw_slowlog_entry_print_args(&got, &entries[i]);
        assert_memory_equal(got.data, want.data, want.len);
        if (i) assert_true(entries[i].id < entries[i - 1].id);
        kw_str_deinit(&got);
        kw_str_deinit(&want);
        kw_slowlog_entry_deinit(&entries[i]);
    }
}

static void record_sizes(size_t first, size_t last) {
    for (size_t size = first; size <= last; size++) {
        set_mget_frame(1, size);
        record();
    }
}

static void test_keeps_newest_entries(void **state KW_UNUSED) {
    limits.slowlog_max_len = 5;
    record_sizes(1, 3);
    assert_sizes(3, 1);
    record_sizes(4, 40);
    assert_sizes(40, 36);
    /* Grow the limit while the ring is wrapped, then shrink it. */
    limits.slowlog_max_len = 60;
    record_sizes(41, 90);
    assert_sizes(90, 36);
    record_sizes(91, 120);
    assert_sizes(120, 61);
    limits.slowlog_max_len = 2;
    assert_sizes(120, 61);
    record_sizes(121, 121);
    assert_sizes(121, 120);
    limits.slowlog_max_len = 0;
    record_sizes(122, 122);
    assert_sizes(121, 120);
    kw_slowlog_clear(worker->slowlog);
    assert_int_equal(count_entries(), 0);
    struct kw_slowlog_entry none;
    assert_int_equal(copy_entries(&none, 1), 0);
    limits.slowlog_max_len = 5;
    record_sizes(10, 20);
    assert_sizes(20, 16);
}

static void test_logs_only_slow_commands(void **state KW_UNUSED) {
    kw_slowlog_observe(worker, req, SLOW_US - 1);
    assert_int_equal(count_entries(), 0);
    req->plan.flags = KW_REQF_UNBOUNDED;
    record();
    assert_int_equal(count_entries(), 0);
    req->plan.flags = 0;
    limits.slowlog_slower_us = -1;
    record();
    assert_int_equal(count_entries(), 0);
    limits.slowlog_slower_us = SLOW_US;
    req->attempt.sent_us = NOW_US - 200;
    record();
    struct kw_slowlog_entry entry = newest();
    assert_int_equal(entry.total_us, SLOW_US);
    assert_int_equal(entry.times.node_us, 200);
    assert_int_equal(entry.wall_s, WALL_S);
    kw_slowlog_entry_deinit(&entry);
}

static void test_full_ring_does_not_allocate(void **state KW_UNUSED) {
    set_mget_frame(3, 100);
    for (int i = 0; i < 128; i++) record();
    allocations = clock_reads = peer_lookups = 0;
    for (int i = 0; i < 1000; i++) record();
    assert_int_equal(allocations, 0);
    assert_int_equal(peer_lookups, 0);
    assert_int_equal(clock_reads, 0);
    worker->clock.now_us++; /* the next loop iteration */
    record();
    record();
    assert_int_equal(clock_reads, 1);
}

int main(void) {
#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_short_arguments),
        TEST(test_long_arguments),
        TEST(test_many_arguments),
        TEST(test_unreadable_frame_shows_command_name),
        TEST(test_split_command_is_shown_by_its_first_part),
        TEST(test_addresses),
        TEST(test_names),
        TEST(test_peer_address_is_cached),
        TEST(test_keeps_newest_entries),
        TEST(test_logs_only_slow_commands),
        TEST(test_full_ring_does_not_allocate),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
