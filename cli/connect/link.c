/* Wraps hiredis with timeouts, TLS and authentication. The caller owns the contexts and replies. */
#include "cli/connect/link.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/resp/wake.h"
#include "base/secret.h"
#include "cli/connect/options.h"
#include "cli/connect/tls.h"
#include "cli/lib/process.h"
#include "cluster/redis_reply.h"
#include "cluster/topology/seeds.h"

/*
 * Peer addresses by descriptor. A TLS relay hides the peer from getpeername, and hiredis 0.14 has no user data field.
 */
static struct sockaddr_storage *addresses;
static size_t address_count;

static void record_address(int fd) {
    socklen_t len = sizeof(*addresses);
    if ((size_t)fd >= address_count) {
        address_count = (size_t)fd + 1;
        addresses = kw_realloc(addresses, address_count * sizeof(*addresses));
    }
    if (getpeername(fd, (struct sockaddr *)&addresses[fd], &len) != 0) addresses[fd].ss_family = AF_UNSPEC;
}

bool kw_cli_link_peer_host(const redisContext *link, char *host, size_t size) {
    KW_ASSERT((size_t)link->fd < address_count);
    return uv_ip_name((const struct sockaddr *)&addresses[link->fd], host, size) == 0;
}

void kw_cli_link_set_timeout(redisContext *link, uint64_t timeout_ms) {
    (void)redisSetTimeout(link, (struct timeval){(long)(timeout_ms / 1000), (long)(timeout_ms % 1000) * 1000L});
}

/* Starts TLS and sends PING. In TLS 1.3, only the first reply shows whether the client certificate was accepted. */
static bool start_tls(redisContext *link, enum kw_tls_peer peer, const char *host, struct timeval timeout, char *error,
                      size_t error_size) {
    int err = kw_cli_tls_secure(link->fd, peer, host);
    if (err != 0) {
        (void)snprintf(error, error_size, "TLS: %s", uv_strerror(err));
        return false;
    }
    redisReply *reply = redisSetTimeout(link, timeout) == REDIS_OK ? kw_cli_link_command(link, "PING") : NULL;
    if (reply != NULL) {
        freeReplyObject(reply);
        return true;
    }
    if (!kw_cli_tls_failure(error, error_size))
        (void)snprintf(error, error_size,
                       "no response over TLS (the server is unresponsive, or this port does not use TLS)");
    return false;
}

static redisContext *connect_to(enum kw_tls_peer peer, const char *host, unsigned port, unsigned timeout_ms,
                                char *error, size_t error_size) {
    struct timeval timeout = {.tv_sec = timeout_ms / 1000, .tv_usec = (long)(timeout_ms % 1000) * 1000L};
    redisContext *link = redisConnectWithTimeout(host, (int)port, timeout);
    if (link != NULL && link->err == 0 && redisSetTimeout(link, timeout) == REDIS_OK) {
        record_address(link->fd);
        (void)fcntl(link->fd, F_SETFD, FD_CLOEXEC); /* a child must not inherit an authenticated connection */
        if (!kw_tls_enabled_for(peer) || start_tls(link, peer, host, timeout, error, error_size)) return link;
    } else {
        (void)snprintf(error, error_size, "%s",
                       link != NULL && link->errstr[0] != '\0' ? link->errstr : "cannot connect");
    }
    redisFree(link);
    return NULL;
}

static bool log_in(redisContext *link, const struct kw_cli_login *login, char *error, size_t error_size) {
    if (login->password == NULL || login->password[0] == '\0') return true;
    return login->user != NULL && login->user[0] != '\0'
               ? kw_cli_link_succeeds(link, error, error_size, "AUTH %s %s", login->user, login->password)
               : kw_cli_link_succeeds(link, error, error_size, "AUTH %s", login->password);
}

const char *kw_cli_link_login_options(const struct kw_cli_login *login) {
    static struct kw_str text;
    kw_str_clear(&text);
    kw_cli_tls_append_options(&text, login->peer, false);
    kw_connect_options_append(&text, "", "user", login->user);
    if (login->password != NULL && login->password[0] != '\0') kw_str_append_text(&text, " --askpass");
    return text.len > 0 ? text.data : "";
}

const char *kw_cli_link_explain_proxy_error(const char *error) {
    return strncmp(error, "NOAUTH", 6) == 0 ? "it requires a login. Set " KW_CLI_PROXY_LOGIN "." : error;
}

redisContext *kw_cli_link_open_local(uint16_t port, const struct kw_cli_login *login, unsigned timeout_ms) {
    char error[128];
    redisContext *link = connect_to(KW_TLS_NODES, "127.0.0.1", port, timeout_ms, error, sizeof(error));
    if (link != NULL) (void)log_in(link, login, error, sizeof(error));
    return link;
}

redisContext *kw_cli_link_open(const struct kw_cli_login *login, const char *host, unsigned port, unsigned timeout_ms,
                               char *error, size_t error_size) {
    redisContext *link = connect_to(login->peer, host, port, timeout_ms, error, error_size);
    if (link == NULL || log_in(link, login, error, error_size)) return link;
    redisFree(link);
    return NULL;
}

redisContext *kw_cli_link_open_any_proxy(const struct kw_seed *proxies, unsigned count, unsigned timeout_ms,
                                         char address[KW_CLI_ADDRESS_SIZE], char *error, size_t error_size) {
    enum { CONNECT_MS = 5000 };
    const struct kw_cli_login *login = &kw_cli_credentials()->proxy;
    (void)snprintf(error, error_size, "no proxy is known");
    for (unsigned i = 0; i < count; i++) {
        kw_cli_target_format_address(address, proxies[i].host, proxies[i].port);
        redisContext *link = kw_cli_link_open(login, proxies[i].host, proxies[i].port,
                                              timeout_ms < CONNECT_MS ? timeout_ms : CONNECT_MS, error, error_size);
        if (link == NULL) continue;
        kw_cli_link_set_timeout(link, timeout_ms);
        return link;
    }
    return NULL;
}

redisContext *kw_cli_link_open_at(const struct kw_cli_login *login, const char *address, unsigned timeout_ms,
                                  char *error, size_t error_size) {
    struct kw_seed *at = NULL;
    if (kw_seeds_parse(&at, address, error, error_size) < 1) return NULL;
    redisContext *link = kw_cli_link_open(login, at->host, at->port, timeout_ms, error, error_size);
    kw_free(at);
    return link;
}

bool kw_cli_link_should_retry(redisReply *reply, uint64_t deadline_ms) {
    enum { RETRY_MS = 10 };
    if (!kw_redis_reply_is_error(reply, "BUSY ") || kw_clock_ms() >= deadline_ms) return false;
    freeReplyObject(reply);
    kw_process_pause_ms(RETRY_MS);
    return true;
}

redisReply *kw_cli_link_ask(const struct kw_cli_login *login, const char *address, unsigned timeout_ms,
                            const char *command, char error[KW_CLI_LINK_ERROR_SIZE]) {
    (void)snprintf(error, KW_CLI_LINK_ERROR_SIZE, "no response");
    redisContext *link = kw_cli_link_open_at(login, address, timeout_ms, error, KW_CLI_LINK_ERROR_SIZE);
    uint64_t deadline_ms = kw_clock_ms() + timeout_ms;
    redisReply *reply = kw_cli_link_command(link, command);
    while (kw_cli_link_should_retry(reply, deadline_ms)) reply = kw_cli_link_command(link, command);
    redisFree(link);
    return reply;
}

redisReply *kw_cli_link_command(redisContext *link, const char *fmt, ...) {
    va_list args;
    va_start(args, fmt);
    redisReply *reply = link != NULL && link->err == 0 ? redisvCommand(link, fmt, args) : NULL;
    va_end(args);
    return reply;
}

bool kw_cli_link_flush(redisContext *link) {
    int done = 0;
    while (done == 0 && redisBufferWrite(link, &done) == REDIS_OK) continue;
    return done != 0;
}

void kw_cli_link_wake(redisContext *link) {
    (void)redisAppendFormattedCommand(link, KW_RESP_WAKE, strlen(KW_RESP_WAKE));
    (void)kw_cli_link_flush(link);
}

redisReply *kw_cli_link_reply(redisContext *link) {
    enum { WAKE_MS = 10 };
    void *reply = NULL;
    if (link == NULL || link->err != 0 || redisGetReplyFromReader(link, &reply) != REDIS_OK || reply != NULL)
        return reply;
    if (kw_cli_link_flush(link) && poll(&(struct pollfd){.fd = link->fd, .events = POLLIN}, 1, WAKE_MS) <= 0)
        kw_cli_link_wake(link);
    return redisGetReply(link, &reply) == REDIS_OK ? reply : NULL;
}

const char *kw_cli_link_failure(const redisContext *link) {
    return link->err == REDIS_ERR_IO && (errno == EAGAIN || errno == EWOULDBLOCK) ? "timed out" : link->errstr;
}

bool kw_cli_link_succeeds(redisContext *link, char *error, size_t error_size, const char *fmt, ...) {
    KW_ASSERT(error_size > 1);
    va_list args;
    va_start(args, fmt);
    redisReply *reply = link->err == 0 ? redisvCommand(link, fmt, args) : NULL;
    va_end(args);
    if (reply == NULL) {
        (void)snprintf(error, error_size, "no response: %s", kw_cli_link_failure(link));
        return false;
    }
    bool good = reply->type != REDIS_REPLY_ERROR;
    if (!good) (void)snprintf(error, error_size, "%.*s", (int)kw_secret_error_len(reply->str, reply->len), reply->str);
    freeReplyObject(reply);
    return good;
}

long long kw_cli_link_number(redisContext *link, const char *command, long long fallback) {
    redisReply *reply = kw_cli_link_command(link, command);
    long long number = kw_redis_reply_int(reply, fallback);
    freeReplyObject(reply);
    return number;
}
