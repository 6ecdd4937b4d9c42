/*
 * Dialing with real sockets: refused and unresponsive peers, names with several addresses or none, and cancellation in
 * every loop iteration. Also covers streams and reconnect backoff.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <netinet/tcp.h>
#include <sys/resource.h>
#include <unistd.h>
#include <uv.h>

#include "base/base.h"
#include "base/net/backoff.h"
#include "base/net/dial.h"
#include "base/net/stream.h"

static uv_loop_t loop;

/* ---- fake resolver ---- */

/* Test host names. Their addresses are 127.0.0.1, 127.0.0.2, and so on. */
static const struct {
    const char *name;
    unsigned addresses;
} names[] = {{"one.test", 1}, {"two.test", 2}, {"three.test", 3}, {"none.test", 0}};
static unsigned lookups, wanted;
static uv_getaddrinfo_cb resolved;

typedef const char *text;
typedef const struct addrinfo *hints_ptr;
int __real_uv_getaddrinfo(uv_loop_t *on, uv_getaddrinfo_t *req, uv_getaddrinfo_cb cb, text name, text port,
                          hints_ptr as);
int __wrap_uv_getaddrinfo(uv_loop_t *on, uv_getaddrinfo_t *req, uv_getaddrinfo_cb cb, text name, text port,
                          hints_ptr as);

static void on_real(uv_getaddrinfo_t *req, int status, struct addrinfo *found) {
    const struct sockaddr_in *first = status ? NULL : (const struct sockaddr_in *)found->ai_addr;
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *last = found;
    if (!status && wanted == 0) {
        uv_freeaddrinfo(found);
        resolved(req, UV_EAI_NONAME, NULL);
        return;
    }
    for (unsigned i = 2; !status && i <= wanted; i++, last = last->ai_next) {
        char host[16], service[8];
        snprintf(host, sizeof(host), "127.0.0.%u", i);
        snprintf(service, sizeof(service), "%u", ntohs(first->sin_port));
        assert_int_equal(getaddrinfo(host, service, &hints, &last->ai_next), 0);
    }
    resolved(req, status, found);
}

int __wrap_uv_getaddrinfo(uv_loop_t *on, uv_getaddrinfo_t *req, uv_getaddrinfo_cb cb, text name, text port,
                          hints_ptr as) {
    size_t row = 0;
    while (strcmp(names[row].name, name) != 0) assert_true(++row < KW_ARRAY_LEN(names));
    wanted = names[row].addresses;
    resolved = cb;
    lookups++;
    return __real_uv_getaddrinfo(on, req, on_real, "127.0.0.1", port, as);
}

/* ---- listeners ---- */

static unsigned port_of(int fd) {
    struct sockaddr_in address;
    socklen_t len = sizeof(address);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &len), 0);
    return ntohs(address.sin_port);
}

/* Port 0 picks a free port. */
static int listen_at(const char *host, unsigned port, int backlog) {
    struct sockaddr_in address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    assert_true(fd >= 0);
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    assert_int_equal(uv_ip4_addr(host, (int)port, &address), 0);
    assert_int_equal(bind(fd, (const struct sockaddr *)&address, sizeof(address)), 0);
    assert_int_equal(listen(fd, backlog), 0);
    return fd;
}

static unsigned closed_port(void) {
    int fd = listen_at("127.0.0.1", 0, 1);
    unsigned port = port_of(fd);
    close(fd);
    return port;
}

enum { FILLERS = 3 };

/* A listener with a full backlog, so the kernel ignores new connections. */
struct blackhole {
    int fd, fillers[FILLERS];
};

static unsigned blackhole_open(struct blackhole *blackhole) {
    struct sockaddr_in address;
    blackhole->fd = listen_at("127.0.0.1", 0, 0);
    unsigned port = port_of(blackhole->fd);
    uv_ip4_addr("127.0.0.1", (int)port, &address);
    for (int i = 0; i < FILLERS; i++) {
        blackhole->fillers[i] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        (void)connect(blackhole->fillers[i], (const struct sockaddr *)&address, sizeof(address));
    }
    return port;
}

static void blackhole_close(const struct blackhole *blackhole) {
    for (int i = 0; i < FILLERS; i++) close(blackhole->fillers[i]);
    close(blackhole->fd);
}

/* ---- dialing ---- */

struct result {
    unsigned calls;
    int fd, err;
};

static void on_done(void *ctx, int fd, int err) {
    struct result *result = ctx;
    *result = (struct result){result->calls + 1, fd, err};
}

static int next_fd(void) {
    int fd = dup(0);
    close(fd);
    return fd;
}

/* Dials and runs the loop until it is idle. */
static struct result dial(const struct kw_dial_options *options) {
    struct result result = {.fd = -2};
    int before = next_fd();
    kw_dial_start(&loop, options, on_done, &result);
    assert_int_equal(result.calls, 0); /* never synchronous */
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(result.calls, 1);
    assert_int_equal(result.fd >= 0, result.err == 0);
    if (result.fd < 0) assert_int_equal(next_fd(), before);
    return result;
}

static int int_option(int fd, int level, int option) {
    int value = -1;
    socklen_t len = sizeof(value);
    assert_int_equal(getsockopt(fd, level, option, &value, &len), 0);
    return value;
}

static void test_connects(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    struct kw_dial_options options = {
        .host = "127.0.0.1", .port = port_of(server), .keepalive_s = 7, .user_timeout_ms = 1234};
    struct result result = dial(&options);
    assert_int_equal(result.err, 0);
    assert_int_equal(int_option(result.fd, IPPROTO_TCP, TCP_NODELAY), 1);
    assert_int_equal(int_option(result.fd, SOL_SOCKET, SO_KEEPALIVE), 1);
    assert_int_equal(int_option(result.fd, IPPROTO_TCP, TCP_KEEPIDLE), 7);
    assert_int_equal(int_option(result.fd, IPPROTO_TCP, TCP_USER_TIMEOUT), 1234);
    close(result.fd);
    close(server);
}

static void test_reports_connection_refused(void **state) {
    (void)state;
    unsigned port = closed_port();
    assert_int_equal(dial(&(struct kw_dial_options){.host = "127.0.0.1", .port = port}).err, UV_ECONNREFUSED);
    assert_int_equal(dial(&(struct kw_dial_options){.host = "three.test", .port = port}).err, UV_ECONNREFUSED);
}

static void test_reports_immediate_failure(void **state) {
    (void)state;
    struct kw_dial_options options = {.host = "255.255.255.255", .port = 1}; /* connect() fails immediately */
    assert_true(dial(&options).err < 0);
}

static void check_peer(int fd, const char *host) {
    struct sockaddr_in peer;
    socklen_t len = sizeof(peer);
    char ip[INET_ADDRSTRLEN];
    assert_int_equal(getpeername(fd, (struct sockaddr *)&peer, &len), 0);
    uv_ip4_name(&peer, ip, sizeof(ip));
    assert_string_equal(ip, host);
    close(fd);
}

static void test_falls_back_to_next_address(void **state) {
    (void)state;
    int server = listen_at("127.0.0.3", 0, 8);
    struct kw_dial_options options = {.host = "three.test", .port = port_of(server)};
    check_peer(dial(&options).fd, "127.0.0.3");
    close(server);
}

/* Dials to a name reuse the same address until the caller advances the index. */
static void test_reuses_working_address(void **state) {
    (void)state;
    int first = listen_at("127.0.0.1", 0, 8), second = listen_at("127.0.0.2", port_of(first), 8);
    struct kw_dial_history history = {0};
    struct kw_dial_options options = {.host = "two.test", .port = port_of(first), .history = &history};
    for (unsigned round = 0; round < 2; round++) {
        check_peer(dial(&options).fd, "127.0.0.1");
        check_peer(dial(&options).fd, "127.0.0.1");
        history.next_index++;
        check_peer(dial(&options).fd, "127.0.0.2");
        check_peer(dial(&options).fd, "127.0.0.2");
        history.next_index++;
    }
    assert_int_equal(history.address_count, 2);
    close(first);
    close(second);
}

static void test_unresolved_name_uses_last_good_address(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    struct kw_dial_history history = {0};
    struct kw_dial_options options = {.host = "none.test", .port = port_of(server), .history = &history};
    for (int i = 0; i < 2; i++) {
        assert_int_equal(dial(&options).err, UV_EAI_NONAME);
        assert_true(history.unresolved);
    }
    /* After a failed resolution, the last good address is tried once without resolving. */
    uv_ip4_addr("127.0.0.1", (int)options.port, (struct sockaddr_in *)&history.last_good);
    lookups = 0;
    check_peer(dial(&options).fd, "127.0.0.1");
    assert_int_equal(lookups, 0);
    assert_int_equal(dial(&options).err, UV_EAI_NONAME);
    assert_int_equal(lookups, 1);
    close(server);
}

static void test_unresponsive_address_times_out(void **state) {
    (void)state;
    struct blackhole blackhole;
    struct kw_dial_options options = {
        .host = "127.0.0.1", .port = blackhole_open(&blackhole), .address_timeout_ms = 30};
    assert_int_equal(dial(&options).err, UV_ETIMEDOUT);
    int server = listen_at("127.0.0.2", options.port, 8);
    options.host = "two.test";
    options.address_timeout_ms = 2000; /* also applies to the second address, which must not time out */
    check_peer(dial(&options).fd, "127.0.0.2");
    close(server);
    blackhole_close(&blackhole);
}

/* The timeout is already due when the loop runs, as after a long iteration. */
static void test_busy_loop_does_not_hide_the_result(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    const unsigned ports[] = {closed_port(), port_of(server)};
    struct result results[2] = {{0}};
    for (size_t i = 0; i < KW_ARRAY_LEN(ports); i++) {
        struct kw_dial_options options = {.host = "127.0.0.1", .port = ports[i], .address_timeout_ms = 1};
        kw_dial_start(&loop, &options, on_done, &results[i]);
    }
    uv_sleep(100);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(results[0].err, UV_ECONNREFUSED);
    assert_int_equal(results[1].err, 0);
    close(results[1].fd);
    close(server);
}

static void test_reports_descriptor_exhaustion(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    struct kw_dial_options options = {.host = "127.0.0.1", .port = port_of(server)};
    struct result result = {0};
    struct rlimit limit, none;
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &limit), 0);
    none = limit;
    none.rlim_cur = (rlim_t)next_fd();
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &none), 0);
    kw_dial_start(&loop, &options, on_done, &result);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &limit), 0);
    assert_int_equal(result.calls, 1);
    assert_int_equal(result.err, UV_EMFILE);
    close(server);
}

/* ---- cancellation ---- */

struct canceler {
    uv_check_t check;
    struct kw_dial *dial;
    struct result result;
    unsigned iterations;
};

/* Runs after I/O callbacks and before close callbacks. */
static void on_check(uv_check_t *check) {
    struct canceler *canceler = check->data;
    if (canceler->result.calls == 0 && canceler->iterations-- > 0) return;
    if (canceler->result.calls == 0) kw_dial_cancel(canceler->dial);
    uv_close((uv_handle_t *)check, NULL);
}

/* Cancels after `iterations` loop iterations. Returns true if the dial completed first. */
static bool cancel_after(const struct kw_dial_options *options, unsigned iterations) {
    struct canceler canceler = {.iterations = iterations, .result.fd = -1};
    int before = next_fd();
    uv_check_init(&loop, &canceler.check);
    canceler.check.data = &canceler;
    uv_check_start(&canceler.check, on_check);
    canceler.dial = kw_dial_start(&loop, options, on_done, &canceler.result);
    uv_run(&loop, UV_RUN_DEFAULT);
    if (canceler.result.fd >= 0) close(canceler.result.fd);
    assert_int_equal(next_fd(), before);
    return canceler.result.calls == 1;
}

static void test_cancel_in_every_iteration(void **state) {
    (void)state;
    int server = listen_at("127.0.0.3", 0, 8);
    struct kw_dial_options options = {.host = "three.test", .port = port_of(server)};
    unsigned iterations = 0;
    while (!cancel_after(&options, iterations)) assert_true(++iterations < 100);
    assert_true(iterations > 2); /* the lookup, and two refused addresses */
    close(server);
}

static void on_cancel_timer(uv_timer_t *timer) {
    kw_dial_cancel(timer->data);
    uv_close((uv_handle_t *)timer, NULL);
}

static void test_cancel_while_connecting(void **state) {
    (void)state;
    struct blackhole blackhole;
    struct kw_dial_history history = {0};
    struct kw_dial_options options = {.host = "127.0.0.1", .port = blackhole_open(&blackhole), .history = &history};
    struct result result = {0};
    kw_dial_cancel(kw_dial_start(&loop, &options, on_done, &result));
    assert_false(history.unresolved);
    options.host = "one.test";
    kw_dial_cancel(kw_dial_start(&loop, &options, on_done, &result));
    assert_true(history.unresolved); /* the resolver may be hanging */
    options.host = "127.0.0.1";
    uv_timer_t late = {.data = kw_dial_start(&loop, &options, on_done, &result)};
    uv_timer_init(&loop, &late);
    uv_timer_start(&late, on_cancel_timer, 20, 0);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(result.calls, 0);
    assert_int_equal(history.next_index, 1); /* the next dial starts with another address */
    blackhole_close(&blackhole);
}

/* ---- streams ---- */

struct conn {
    struct kw_stream stream;
    char buffer[4], received[32];
    size_t received_len;
    int err;
    bool closed;
};

static char *alloc_read_buffer(struct kw_stream *stream, size_t *size) {
    struct conn *conn = KW_CONTAINER_OF(stream, struct conn, stream);
    *size = sizeof(conn->buffer);
    return conn->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct conn *conn = KW_CONTAINER_OF(stream, struct conn, stream);
    assert_true(conn->received_len + len <= sizeof(conn->received));
    memcpy(conn->received + conn->received_len, conn->buffer, len);
    conn->received_len += len;
}

static void on_end(struct kw_stream *stream, int err) {
    KW_CONTAINER_OF(stream, struct conn, stream)->err = err;
    kw_stream_close(stream);
}

static void on_closed(struct kw_stream *stream) {
    KW_CONTAINER_OF(stream, struct conn, stream)->closed = true;
}

static const struct kw_stream_ops conn_ops = {
    .alloc = alloc_read_buffer, .on_read = on_read, .on_end = on_end, .on_closed = on_closed};

static void test_stream(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    struct conn conn = {0};
    struct kw_dial_options options = {.host = "127.0.0.1", .port = port_of(server)};
    int fd = dial(&options).fd, peer = accept(server, NULL, NULL);
    char got[8];
    kw_stream_init(&conn.stream, &loop, &conn_ops);
    assert_int_equal(kw_stream_open(&conn.stream, fd), 0);
    kw_stream_read(&conn.stream, true);
    assert_int_equal(kw_stream_write(&conn.stream, "hello", 5), 0);
    assert_int_equal(kw_stream_unsent(&conn.stream), 0);
    assert_int_equal(read(peer, got, sizeof(got)), 5);
    struct sockaddr_storage address = kw_stream_peer(&conn.stream);
    assert_int_equal(ntohs(((struct sockaddr_in *)&address)->sin_port), options.port);
    address = kw_stream_local(&conn.stream);
    assert_int_equal(ntohl(((struct sockaddr_in *)&address)->sin_addr.s_addr), INADDR_LOOPBACK);
    assert_int_equal(write(peer, "good morning", 12), 12);
    close(peer);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_true(conn.closed);
    assert_int_equal(conn.err, UV_EOF);
    assert_int_equal(conn.received_len, 12);
    assert_memory_equal(conn.received, "good morning", 12);
    close(server);
}

static void test_stream_rejects_invalid_socket(void **state) {
    (void)state;
    struct conn conn = {0};
    kw_stream_init(&conn.stream, &loop, &conn_ops);
    assert_true(kw_stream_open(&conn.stream, -1) < 0);
    kw_stream_close(&conn.stream);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_true(conn.closed);
}

/* ---- backoff ---- */

static void test_backoff(void **state) {
    (void)state;
    static const unsigned delays[] = {50, 100, 200, 400, 800, 1000, 1000};
    struct kw_backoff backoff = {.min_ms = 50, .max_ms = 1000};
    for (int round = 0; round < 2; round++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(delays); i++) assert_int_equal(kw_backoff_next(&backoff, 0), delays[i]);
        kw_backoff_reset(&backoff);
    }
    for (uint64_t random = 0; random < 1000; random++) {
        unsigned ms = kw_backoff_jitter(100, random);
        assert_true(ms >= 50 && ms <= 100);
    }
    assert_int_equal(kw_backoff_jitter(0, 12345), 0);
}

static int open_loop(void **state) {
    (void)state;
    return uv_loop_init(&loop);
}

/* Fails when a handle was left open. */
static int close_loop(void **state) {
    (void)state;
    return uv_loop_close(&loop);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_connects, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_reports_connection_refused, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_reports_immediate_failure, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_falls_back_to_next_address, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_reuses_working_address, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_unresolved_name_uses_last_good_address, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_unresponsive_address_times_out, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_busy_loop_does_not_hide_the_result, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_reports_descriptor_exhaustion, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_cancel_in_every_iteration, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_cancel_while_connecting, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_stream, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_stream_rejects_invalid_socket, open_loop, close_loop),
        cmocka_unit_test(test_backoff),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
