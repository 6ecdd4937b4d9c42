/* Parsing of the `bind` directive, and the listening sockets that it opens. */
#include <errno.h>
#include <netinet/in.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/base.h"
#include "base/error.h"
#include "base/net/bind.h"

/* From a block reserved for documentation (RFC 5737), so no host has it. */
#define UNASSIGNED "203.0.113.9"

struct opened {
    int fds[KW_BIND_MAX];
    int count;
    char why[200];
};

static struct opened open_port(const char *bind, unsigned port) {
    struct opened o = {.why = ""};
    o.count = kw_bind_open(o.fds, bind, port, 8, o.why, sizeof(o.why));
    return o;
}

static void close_all(struct opened *o) {
    for (int i = 0; i < o->count; i++) assert_int_equal(close(o->fds[i]), 0);
}

static struct sockaddr_storage address_of(int fd) {
    struct sockaddr_storage at = {0};
    socklen_t len = sizeof(at);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&at, &len), 0);
    return at;
}

static unsigned port_of(int fd) {
    struct sockaddr_storage at = address_of(fd);
    if (at.ss_family == AF_INET6) return ntohs(((struct sockaddr_in6 *)&at)->sin6_port);
    return ntohs(((struct sockaddr_in *)&at)->sin_port);
}

/* Returns true if a connection succeeds. `host` is an IPv4 address in host byte order, or 0 for ::1. */
static bool connects(uint32_t host, unsigned port) {
    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = htons((uint16_t)port)};
    v4.sin_addr.s_addr = htonl(host);
    v6.sin6_addr = in6addr_loopback;
    int fd = socket(host ? AF_INET : AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    int err = host ? connect(fd, (struct sockaddr *)&v4, sizeof(v4)) : connect(fd, (struct sockaddr *)&v6, sizeof(v6));
    close(fd);
    return err == 0;
}

static bool has_ipv6(void) {
    struct sockaddr_in6 at = {.sin6_family = AF_INET6, .sin6_addr = in6addr_loopback};
    int fd = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    int err = bind(fd, (struct sockaddr *)&at, sizeof(at));
    close(fd);
    return err == 0;
}

static const uint32_t loopback1 = 0x7f000001, loopback2 = 0x7f000002;

static void test_parses_entries(void **state) {
    (void)state;
    const char *cursor = "10.0.0.1,-::1  * -";
    struct kw_bind_host entry;
    static const struct {
        const char *host;
        bool optional;
    } want[] = {{"10.0.0.1", false}, {"::1", true}, {"*", false}, {"-", false}};
    for (size_t i = 0; i < KW_ARRAY_LEN(want); i++) {
        assert_true(kw_bind_next(&cursor, &entry));
        assert_int_equal(entry.len, strlen(want[i].host));
        assert_memory_equal(entry.host, want[i].host, entry.len);
        assert_int_equal(entry.optional, want[i].optional);
    }
    assert_false(kw_bind_next(&cursor, &entry));
}

static void test_detects_wildcards(void **state) {
    (void)state;
    static const char *const wildcards[] = {"*", "::*", "0.0.0.0", "::"};
    static const char *const specific[] = {"", "127.0.0.1", "::1", "*.example", "0.0.0.01"};
    for (size_t i = 0; i < KW_ARRAY_LEN(wildcards); i++) {
        assert_true(kw_bind_is_wildcard(wildcards[i], strlen(wildcards[i])));
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(specific); i++) {
        assert_false(kw_bind_is_wildcard(specific[i], strlen(specific[i])));
    }
}

static void test_listens_on_every_entry(void **state) {
    (void)state;
    struct opened o = open_port("127.0.0.1 127.0.0.2", 0);
    assert_int_equal(o.count, 2);
    unsigned first = port_of(o.fds[0]), second = port_of(o.fds[1]);
    assert_true(connects(loopback1, first) && connects(loopback2, second));
    assert_false(connects(loopback2, first));
    close_all(&o);
    assert_false(connects(loopback1, first));
}

static void test_star_binds_all_ipv4_addresses(void **state) {
    (void)state;
    struct opened o = open_port("*", 0);
    assert_int_equal(o.count, 1);
    unsigned port = port_of(o.fds[0]);
    assert_true(connects(loopback1, port) && connects(loopback2, port));
    assert_false(connects(0, port));
    close_all(&o);
}

/* The default in redis.conf: all available addresses of both families. */
static void test_accepts_redis_default(void **state) {
    (void)state;
    struct opened o = open_port("* -::*", 0);
    assert_int_equal(o.count, has_ipv6() ? 2 : 1);
    assert_true(connects(loopback1, port_of(o.fds[0])));
    if (o.count == 2) {
        assert_true(connects(0, port_of(o.fds[1])));
        assert_false(connects(loopback1, port_of(o.fds[1])));
    }
    close_all(&o);
}

static void test_host_name_binds_all_its_addresses(void **state) {
    (void)state;
    struct opened o = open_port("localhost", 0);
    assert_true(o.count >= 1);
    for (int i = 0; i < o.count; i++) {
        assert_true(connects(address_of(o.fds[i]).ss_family == AF_INET ? loopback1 : 0, port_of(o.fds[i])));
    }
    close_all(&o);
}

/* An address that is listed or resolved twice gets one socket and no "address in use" error. */
static void test_deduplicates_addresses(void **state) {
    (void)state;
    static const char *const binds[] = {"127.0.0.1 127.0.0.1", "127.0.0.1 -127.0.0.1", "* 0.0.0.0", "127.0.0.1,127.1"};
    for (size_t i = 0; i < KW_ARRAY_LEN(binds); i++) {
        struct opened o = open_port(binds[i], 0);
        assert_string_equal(o.why, "");
        assert_int_equal(o.count, 1);
        close_all(&o);
    }
    struct opened name = open_port("localhost", 0), both = open_port("localhost 127.0.0.1 localhost", 0);
    assert_int_equal(both.count, name.count);
    close_all(&name);
    close_all(&both);
}

static void test_skips_missing_optional_address(void **state) {
    (void)state;
    struct opened o = open_port("-" UNASSIGNED " 127.0.0.1", 0);
    assert_int_equal(o.count, 1);
    close_all(&o);
    o = open_port("127.0.0.1 " UNASSIGNED, 0);
    assert_int_equal(o.count, KW_EIO);
    assert_string_equal(o.why, "cannot listen on " UNASSIGNED ":0: Cannot assign requested address");
    o = open_port("-" UNASSIGNED, 0);
    assert_int_equal(o.count, KW_EINVALID);
    assert_string_equal(o.why, "none of the 'bind' addresses exist on this host");
}

/* An optional address must still be bindable if the host has it. */
static void test_fails_if_port_is_in_use(void **state) {
    (void)state;
    static const char *const binds[] = {"127.0.0.2 127.0.0.1", "127.0.0.2 -127.0.0.1"};
    struct opened holder = open_port("127.0.0.1", 0);
    unsigned port = port_of(holder.fds[0]);
    char want[100];
    snprintf(want, sizeof(want), "cannot listen on 127.0.0.1:%u: Address already in use", port);
    for (size_t i = 0; i < KW_ARRAY_LEN(binds); i++) {
        struct opened o = open_port(binds[i], port);
        assert_int_equal(o.count, KW_EIO);
        assert_string_equal(o.why, want);
        assert_false(connects(loopback2, port)); /* sockets opened earlier are closed again */
    }
    close_all(&holder);
}

static void test_rejects_invalid_lists(void **state) {
    (void)state;
    char many[17 * 16] = "", too_long[300];
    size_t len = 0;
    for (int i = 1; i <= 17; i++) len += (size_t)snprintf(many + len, sizeof(many) - len, "127.0.0.%d ", i);
    memset(too_long, 'x', sizeof(too_long));
    too_long[sizeof(too_long) - 1] = '\0';
    const struct {
        const char *bind, *why;
    } cases[] = {
        {"", "'bind' has no addresses"},
        {" , ", "'bind' has no addresses"},
        {many, "'bind' has more than 16 addresses"},
        {"127.0.0.1 999.1.1.1", "'bind' address '999.1.1.1': "},
        {"no.such.name.invalid", "'bind' address 'no.such.name.invalid': "},
        {too_long, "too long for a host name"},
    };
    for (size_t i = 0; i < KW_ARRAY_LEN(cases); i++) {
        struct opened o = open_port(cases[i].bind, 0);
        assert_int_equal(o.count, KW_EINVALID);
        if (!strstr(o.why, cases[i].why)) fail_msg("got '%s', expected '%s'", o.why, cases[i].why);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_parses_entries),          cmocka_unit_test(test_detects_wildcards),
        cmocka_unit_test(test_listens_on_every_entry),  cmocka_unit_test(test_star_binds_all_ipv4_addresses),
        cmocka_unit_test(test_accepts_redis_default),   cmocka_unit_test(test_host_name_binds_all_its_addresses),
        cmocka_unit_test(test_deduplicates_addresses),  cmocka_unit_test(test_skips_missing_optional_address),
        cmocka_unit_test(test_fails_if_port_is_in_use), cmocka_unit_test(test_rejects_invalid_lists),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
