/* Resolves `bind` entries, opens their listening sockets, and detects addresses that refer to this process. */
#include "base/net/bind.h"

#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/config/config.h"
#include "base/error.h"
#include "base/net/listening.h"

enum { NAME_SIZE = 256 };

struct bind_state {
    int *fds;
    int count;
    unsigned port;
    int backlog;
    char *why;
    size_t why_size;
};

bool kw_bind_is_wildcard(const char *host, size_t len) {
    static const char *const names[] = {"*", "::*", "0.0.0.0", "::"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (kw_arg_equals((struct kw_arg){host, len}, names[i])) return true;
    }
    return false;
}

bool kw_bind_next(const char **cursor, struct kw_bind_host *out) {
    out->host = kw_config_syntax_next_item(cursor, &out->len);
    if (!out->host) return false;
    out->optional = out->len > 1 && out->host[0] == '-';
    out->host += out->optional;
    out->len -= out->optional;
    return true;
}

/* Returns true if the error means that this host lacks the address or its protocol. */
static bool is_address_unavailable(int err) {
    return err == -EADDRNOTAVAIL || err == -EAFNOSUPPORT || err == -EPROTONOSUPPORT;
}

static int listen_error(const struct bind_state *o, const struct kw_bind_host *entry, int err) {
    return kw_error_explain(KW_EIO, o->why, o->why_size, "cannot listen on %.*s:%u: %s", (int)entry->len, entry->host,
                            o->port, strerror(-err));
}

/* Returns true if the address already has a socket. Entries and resolver results may contain duplicates. */
static bool is_open(const struct bind_state *o, const struct addrinfo *at) {
    for (int i = 0; i < o->count; i++) {
        struct sockaddr_storage bound = {0};
        socklen_t len = sizeof(bound);
        if (getsockname(o->fds[i], (struct sockaddr *)&bound, &len) != 0 || len != at->ai_addrlen) continue;
        /* The port is at the same offset for both families. It is copied because port 0 was replaced by a real one. */
        ((struct sockaddr_in *)&bound)->sin_port = ((const struct sockaddr_in *)(const void *)at->ai_addr)->sin_port;
        if (memcmp(&bound, at->ai_addr, len) == 0) return true;
    }
    return false;
}

static int open_all(struct bind_state *o, const struct kw_bind_host *entry, const struct addrinfo *found) {
    bool any = false;
    int unavailable_err = 0;
    for (const struct addrinfo *at = found; at; at = at->ai_next) {
        if (is_open(o, at)) {
            any = true;
            continue;
        }
        if (o->count == KW_BIND_MAX)
            return kw_error_explain(KW_EINVALID, o->why, o->why_size, "'bind' has more than %d addresses", KW_BIND_MAX);
        int fd = kw_listening_open(at->ai_addr, at->ai_addrlen, o->backlog);
        if (fd >= 0) {
            o->fds[o->count++] = fd;
            any = true;
        } else if (is_address_unavailable(fd)) {
            unavailable_err = fd;
        } else {
            return listen_error(o, entry, fd);
        }
    }
    return any || entry->optional ? 0 : listen_error(o, entry, unavailable_err);
}

static int open_entry(struct bind_state *o, const struct kw_bind_host *entry) {
    char name[NAME_SIZE], service[16];
    if (entry->len >= sizeof(name))
        return kw_error_explain(KW_EINVALID, o->why, o->why_size,
                                "'bind' address '%.40s...' is too long for a host name", entry->host);
    snprintf(name, sizeof(name), "%.*s", (int)entry->len, entry->host);
    snprintf(service, sizeof(service), "%u", o->port);
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE}, *found;
    if (strcmp(name, "*") == 0) hints.ai_family = AF_INET;
    if (strcmp(name, "::*") == 0) hints.ai_family = AF_INET6;
    int err = getaddrinfo(hints.ai_family == AF_UNSPEC ? name : NULL, service, &hints, &found);
    if (err)
        return kw_error_explain(KW_EINVALID, o->why, o->why_size, "cannot resolve 'bind' address '%.*s': %s",
                                (int)entry->len, entry->host, gai_strerror(err));
    err = open_all(o, entry, found);
    freeaddrinfo(found);
    return err;
}

int kw_bind_open(int fds[KW_BIND_MAX], const char *bind, unsigned port, int backlog, char *why, size_t why_size) {
    struct bind_state o = {.fds = fds, .port = port, .backlog = backlog, .why = why, .why_size = why_size};
    struct kw_bind_host entry;
    const char *cursor = bind;
    int err = 0, entries = 0;
    for (; !err && kw_bind_next(&cursor, &entry); entries++) err = open_entry(&o, &entry);
    if (!err && entries == 0) return kw_error_explain(KW_EINVALID, why, why_size, "'bind' has no addresses");
    if (!err && o.count == 0)
        return kw_error_explain(KW_EINVALID, why, why_size, "none of the 'bind' addresses exist on this host");
    if (!err) return o.count;
    while (o.count > 0) close(fds[--o.count]);
    return err;
}

/* Returns true if the address belongs to this host, by trying to bind it. */
static bool is_local(const struct addrinfo *at) {
    struct sockaddr_storage addr = {0};
    int fd = socket(at->ai_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    memcpy(&addr, at->ai_addr, at->ai_addrlen);
    ((struct sockaddr_in *)&addr)->sin_port = 0;
    bool local = bind(fd, (const struct sockaddr *)&addr, at->ai_addrlen) == 0;
    close(fd);
    return local;
}

/* Returns true if a connection to `at` reaches a socket of its family that is bound to the numeric address `bound`. */
static bool reaches(const struct addrinfo *at, const char *bound) {
    char host[NAME_SIZE];
    if (getnameinfo(at->ai_addr, at->ai_addrlen, host, sizeof(host), NULL, 0, NI_NUMERICHOST) != 0) return false;
    if (kw_bind_is_wildcard(host, strlen(host))) return true; /* a connection to 0.0.0.0 or :: reaches this host */
    return kw_bind_is_wildcard(bound, strlen(bound)) ? is_local(at) : strcmp(bound, host) == 0;
}

bool kw_bind_listens_on(int fd, const char *host, unsigned port) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
    struct sockaddr_storage storage = {0};
    struct sockaddr *addr = (struct sockaddr *)&storage;
    char bound[NAME_SIZE], service[16];
    socklen_t len = sizeof(storage);
    if (getsockname(fd, addr, &len) != 0 ||
        getnameinfo(addr, len, bound, sizeof(bound), service, sizeof(service), NI_NUMERICHOST | NI_NUMERICSERV) != 0)
        return false;
    if (strtoul(service, NULL, 10) != port || getaddrinfo(host, NULL, &hints, &found) != 0) return false;
    bool listening = false;
    for (const struct addrinfo *at = found; at && !listening; at = at->ai_next)
        listening = at->ai_family == storage.ss_family && reaches(at, bound);
    freeaddrinfo(found);
    return listening;
}
