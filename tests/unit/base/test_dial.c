/*
 * Connecting out with real sockets: what refuses, is deaf, has several addresses or none; cancelling at every turn of
 * the loop; then a stream over the connection, and the pauses between attempts.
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

/* ---- names ---- */

/* Names of the test: the first of their addresses is 127.0.0.1, the next 127.0.0.2, and so on. */
static const struct {
    const char *name;
    unsigned addresses;
} names[] = {{"one.test", 1}, {"two.test", 2}, {"three.test", 3}, {"none.test", 0}};
static unsigned look_ups, wanted;
static uv_getaddrinfo_cb resolved;

typedef const char *text;
typedef const struct addrinfo *wish;
int __real_uv_getaddrinfo(uv_loop_t *on, uv_getaddrinfo_t *req, uv_getaddrinfo_cb cb, text name, text port, wish as);
int __wrap_uv_getaddrinfo(uv_loop_t *on, uv_getaddrinfo_t *req, uv_getaddrinfo_cb cb, text name, text port, wish as);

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

int __wrap_uv_getaddrinfo(uv_loop_t *on, uv_getaddrinfo_t *req, uv_getaddrinfo_cb cb, text name, text port, wish as) {
    size_t row = 0;
    while (strcmp(names[row].name, name) != 0) assert_true(++row < KW_ARRAY_LEN(names));
    wanted = names[row].addresses;
    resolved = cb;
    look_ups++;
    return __real_uv_getaddrinfo(on, req, on_real, "127.0.0.1", port, as);
}

/* ---- listeners ---- */

static unsigned port_of(int fd) {
    struct sockaddr_in address;
    socklen_t len = sizeof(address);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &len), 0);
    return ntohs(address.sin_port);
}

/* Port 0: any. */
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

/* Listens, but the kernel answers nobody any more: its queue is full. */
struct deaf {
    int fd, fillers[FILLERS];
};

static unsigned deaf_open(struct deaf *deaf) {
    struct sockaddr_in address;
    deaf->fd = listen_at("127.0.0.1", 0, 0);
    unsigned port = port_of(deaf->fd);
    uv_ip4_addr("127.0.0.1", (int)port, &address);
    for (int i = 0; i < FILLERS; i++) {
        deaf->fillers[i] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        (void)connect(deaf->fillers[i], (const struct sockaddr *)&address, sizeof(address));
    }
    return port;
}

static void deaf_close(const struct deaf *deaf) {
    for (int i = 0; i < FILLERS; i++) close(deaf->fillers[i]);
    close(deaf->fd);
}

/* ---- dialling ---- */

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

/* Dials until the loop has nothing more to do. */
static struct result dial(const struct kw_dial_options *options) {
    struct result result = {.fd = -2};
    int before = next_fd();
    kw_dial_start(&loop, options, on_done, &result);
    assert_int_equal(result.calls, 0); /* never inline */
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

static void test_refused(void **state) {
    (void)state;
    unsigned port = closed_port();
    assert_int_equal(dial(&(struct kw_dial_options){.host = "127.0.0.1", .port = port}).err, UV_ECONNREFUSED);
    assert_int_equal(dial(&(struct kw_dial_options){.host = "three.test", .port = port}).err, UV_ECONNREFUSED);
}

static void test_fails_without_waiting(void **state) {
    (void)state;
    struct kw_dial_options options = {.host = "255.255.255.255", .port = 1}; /* connect() itself says no */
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

static void test_another_address_works(void **state) {
    (void)state;
    int server = listen_at("127.0.0.3", 0, 8);
    struct kw_dial_options options = {.host = "three.test", .port = port_of(server)};
    check_peer(dial(&options).fd, "127.0.0.3");
    close(server);
}

/* All who connect to a name get the same address, until somebody says that it is of no use. */
static void test_stays_with_an_address(void **state) {
    (void)state;
    int first = listen_at("127.0.0.1", 0, 8), second = listen_at("127.0.0.2", port_of(first), 8);
    struct kw_dial_memory memory = {0};
    struct kw_dial_options options = {.host = "two.test", .port = port_of(first), .memory = &memory};
    for (unsigned round = 0; round < 2; round++) {
        check_peer(dial(&options).fd, "127.0.0.1");
        check_peer(dial(&options).fd, "127.0.0.1");
        memory.turn++;
        check_peer(dial(&options).fd, "127.0.0.2");
        check_peer(dial(&options).fd, "127.0.0.2");
        memory.turn++;
    }
    assert_int_equal(memory.addresses, 2);
    close(first);
    close(second);
}

static void test_name_without_address(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    struct kw_dial_memory memory = {0};
    struct kw_dial_options options = {.host = "none.test", .port = port_of(server), .memory = &memory};
    for (int i = 0; i < 2; i++) {
        assert_int_equal(dial(&options).err, UV_EAI_NONAME);
        assert_true(memory.unresolved);
    }
    /* Where the peer was before, it is sought without its name; once. */
    uv_ip4_addr("127.0.0.1", (int)options.port, (struct sockaddr_in *)&memory.served);
    look_ups = 0;
    check_peer(dial(&options).fd, "127.0.0.1");
    assert_int_equal(look_ups, 0);
    assert_int_equal(dial(&options).err, UV_EAI_NONAME);
    assert_int_equal(look_ups, 1);
    close(server);
}

static void test_deaf_address(void **state) {
    (void)state;
    struct deaf deaf;
    struct kw_dial_options options = {.host = "127.0.0.1", .port = deaf_open(&deaf), .address_timeout_ms = 30};
    assert_int_equal(dial(&options).err, UV_ETIMEDOUT);
    int server = listen_at("127.0.0.2", options.port, 8);
    options.host = "two.test";
    options.address_timeout_ms = 2000; /* also applies to the second address, which must not time out */
    check_peer(dial(&options).fd, "127.0.0.2");
    close(server);
    deaf_close(&deaf);
}

static void test_no_descriptor(void **state) {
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

/* ---- cancelling ---- */

struct canceller {
    uv_check_t check;
    struct kw_dial *dial;
    struct result result;
    unsigned turns;
};

/* Between what the sockets said and the end of the turn, when handles are closed. */
static void on_check(uv_check_t *check) {
    struct canceller *canceller = check->data;
    if (canceller->result.calls == 0 && canceller->turns-- > 0) return;
    if (canceller->result.calls == 0) kw_dial_cancel(canceller->dial);
    uv_close((uv_handle_t *)check, NULL);
}

/* Cancelled after so many turns. True when it came to its end before. */
static bool cancel_after(const struct kw_dial_options *options, unsigned turns) {
    struct canceller canceller = {.turns = turns, .result.fd = -1};
    int before = next_fd();
    uv_check_init(&loop, &canceller.check);
    canceller.check.data = &canceller;
    uv_check_start(&canceller.check, on_check);
    canceller.dial = kw_dial_start(&loop, options, on_done, &canceller.result);
    uv_run(&loop, UV_RUN_DEFAULT);
    if (canceller.result.fd >= 0) close(canceller.result.fd);
    assert_int_equal(next_fd(), before);
    return canceller.result.calls == 1;
}

static void test_cancelled_at_every_turn(void **state) {
    (void)state;
    int server = listen_at("127.0.0.3", 0, 8);
    struct kw_dial_options options = {.host = "three.test", .port = port_of(server)};
    unsigned turns = 0;
    while (!cancel_after(&options, turns)) assert_true(++turns < 100);
    assert_true(turns > 2); /* the look-up, and two addresses that refuse */
    close(server);
}

static void on_late(uv_timer_t *timer) {
    kw_dial_cancel(timer->data);
    uv_close((uv_handle_t *)timer, NULL);
}

static void test_cancelled_while_it_waits(void **state) {
    (void)state;
    struct deaf deaf;
    struct kw_dial_memory memory = {0};
    struct kw_dial_options options = {.host = "127.0.0.1", .port = deaf_open(&deaf), .memory = &memory};
    struct result result = {0};
    kw_dial_cancel(kw_dial_start(&loop, &options, on_done, &result));
    assert_false(memory.unresolved);
    options.host = "one.test";
    kw_dial_cancel(kw_dial_start(&loop, &options, on_done, &result));
    assert_true(memory.unresolved); /* it may be the resolver that hangs */
    options.host = "127.0.0.1";
    uv_timer_t late = {.data = kw_dial_start(&loop, &options, on_done, &result)};
    uv_timer_init(&loop, &late);
    uv_timer_start(&late, on_late, 20, 0);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_int_equal(result.calls, 0);
    assert_int_equal(memory.turn, 1); /* the next one begins with another address */
    deaf_close(&deaf);
}

/* ---- a stream ---- */

struct talk {
    struct kw_stream stream;
    char buffer[4], heard[32];
    size_t heard_len;
    int err;
    bool closed;
};

static char *room(struct kw_stream *stream, size_t *size) {
    struct talk *talk = KW_CONTAINER_OF(stream, struct talk, stream);
    *size = sizeof(talk->buffer);
    return talk->buffer;
}

static void on_read(struct kw_stream *stream, size_t len) {
    struct talk *talk = KW_CONTAINER_OF(stream, struct talk, stream);
    assert_true(talk->heard_len + len <= sizeof(talk->heard));
    memcpy(talk->heard + talk->heard_len, talk->buffer, len);
    talk->heard_len += len;
}

static void on_end(struct kw_stream *stream, int err) {
    KW_CONTAINER_OF(stream, struct talk, stream)->err = err;
    kw_stream_close(stream);
}

static void on_closed(struct kw_stream *stream) {
    KW_CONTAINER_OF(stream, struct talk, stream)->closed = true;
}

static const struct kw_stream_user talker = {
    .room = room, .on_read = on_read, .on_end = on_end, .on_closed = on_closed};

static void test_stream(void **state) {
    (void)state;
    int server = listen_at("127.0.0.1", 0, 8);
    struct talk talk = {0};
    struct kw_dial_options options = {.host = "127.0.0.1", .port = port_of(server)};
    int fd = dial(&options).fd, peer = accept(server, NULL, NULL);
    char got[8];
    kw_stream_init(&talk.stream, &loop, &talker);
    assert_int_equal(kw_stream_open(&talk.stream, fd), 0);
    kw_stream_read(&talk.stream, true);
    assert_int_equal(kw_stream_write(&talk.stream, "hello", 5), 0);
    assert_int_equal(kw_stream_unsent(&talk.stream), 0);
    assert_int_equal(read(peer, got, sizeof(got)), 5);
    struct sockaddr_storage address = kw_stream_peer(&talk.stream);
    assert_int_equal(ntohs(((struct sockaddr_in *)&address)->sin_port), options.port);
    address = kw_stream_local(&talk.stream);
    assert_int_equal(ntohl(((struct sockaddr_in *)&address)->sin_addr.s_addr), INADDR_LOOPBACK);
    assert_int_equal(write(peer, "good morning", 12), 12);
    close(peer);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_true(talk.closed);
    assert_int_equal(talk.err, UV_EOF);
    assert_int_equal(talk.heard_len, 12);
    assert_memory_equal(talk.heard, "good morning", 12);
    close(server);
}

static void test_stream_of_no_socket(void **state) {
    (void)state;
    struct talk talk = {0};
    kw_stream_init(&talk.stream, &loop, &talker);
    assert_true(kw_stream_open(&talk.stream, -1) < 0);
    kw_stream_close(&talk.stream);
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_true(talk.closed);
}

/* ---- pauses ---- */

static void test_backoff(void **state) {
    (void)state;
    static const unsigned pauses[] = {50, 100, 200, 400, 800, 1000, 1000};
    struct kw_backoff backoff = {.first_ms = 50, .last_ms = 1000};
    for (int round = 0; round < 2; round++) {
        for (size_t i = 0; i < KW_ARRAY_LEN(pauses); i++) assert_int_equal(kw_backoff_next(&backoff, 0), pauses[i]);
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
        cmocka_unit_test_setup_teardown(test_refused, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_fails_without_waiting, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_another_address_works, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_stays_with_an_address, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_name_without_address, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_deaf_address, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_no_descriptor, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_cancelled_at_every_turn, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_cancelled_while_it_waits, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_stream, open_loop, close_loop),
        cmocka_unit_test_setup_teardown(test_stream_of_no_socket, open_loop, close_loop),
        cmocka_unit_test(test_backoff),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
