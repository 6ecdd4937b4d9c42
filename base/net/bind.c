#include "base/net/bind.h"

#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/base.h"
#include "base/config/config.h"
#include "base/error.h"

enum { NAME_SIZE = 256 };

struct opening {
    int *fds;
    int count;
    unsigned port;
    int backlog;
    char *why;
    size_t why_size;
};

bool kw_bind_everywhere(const char *host, size_t len) {
    static const char *const names[] = {"*", "::*", "0.0.0.0", "::"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++) {
        if (kw_arg_equals((struct kw_arg){host, len}, names[i])) return true;
    }
    return false;
}

bool kw_bind_next(const char **cursor, struct kw_bind_host *out) {
    out->host = kw_config_list_next(cursor, &out->len);
    if (!out->host) return false;
    out->optional = out->len > 1 && out->host[0] == '-';
    if (out->optional) {
        out->host++;
        out->len--;
    }
    return true;
}

/* Returns the descriptor of a listening socket, or a negative errno. */
static int listen_on(const struct addrinfo *at, int backlog) {
    int fd = socket(at->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return -errno;
    int on = 1;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    /* An IPv6 socket accepts no IPv4 clients, so that `bind` can name both families. */
    if (at->ai_family == AF_INET6) setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &on, sizeof(on));
    /* While neither listens, two processes can bind the same port. Only listen() shows that another one has it. */
    if (bind(fd, at->ai_addr, at->ai_addrlen) == 0 && listen(fd, backlog) == 0) return fd;
    int err = -errno;
    close(fd);
    return err;
}

/* Whether the error means that this machine does not have the address, or not its protocol. */
static bool machine_lacks(int err) {
    return err == -EADDRNOTAVAIL || err == -EAFNOSUPPORT || err == -EPROTONOSUPPORT;
}

static int refuse(const struct opening *o, const struct kw_bind_host *word, int err) {
    return kw_error_explain(KW_EIO, o->why, o->why_size, "cannot listen on %.*s:%u: %s", (int)word->len, word->host,
                            o->port, strerror(-err));
}

/*
 * Whether a socket listens on this address already: two words, or two results of the resolver, may mean the same one.
 */
static bool is_open(const struct opening *o, const struct addrinfo *at) {
    for (int i = 0; i < o->count; i++) {
        struct sockaddr_storage own = {0};
        socklen_t len = sizeof(own);
        if (getsockname(o->fds[i], (struct sockaddr *)&own, &len) != 0 || len != at->ai_addrlen) continue;
        /* The port is at the same offset for both families. It is copied because port 0 was replaced by a real one. */
        ((struct sockaddr_in *)&own)->sin_port = ((const struct sockaddr_in *)(const void *)at->ai_addr)->sin_port;
        if (memcmp(&own, at->ai_addr, len) == 0) return true;
    }
    return false;
}

static int open_all(struct opening *o, const struct kw_bind_host *word, const struct addrinfo *found) {
    bool any = false;
    int lacking = 0;
    for (const struct addrinfo *at = found; at; at = at->ai_next) {
        if (is_open(o, at)) {
            any = true;
            continue;
        }
        if (o->count == KW_BIND_MAX)
            return kw_error_explain(KW_EINVALID, o->why, o->why_size, "'bind' has more than %d addresses", KW_BIND_MAX);
        int fd = listen_on(at, o->backlog);
        if (fd >= 0) {
            o->fds[o->count++] = fd;
            any = true;
        } else if (machine_lacks(fd)) {
            lacking = fd;
        } else {
            return refuse(o, word, fd);
        }
    }
    return any || word->optional ? 0 : refuse(o, word, lacking);
}

static int open_word(struct opening *o, const struct kw_bind_host *word) {
    char name[NAME_SIZE], service[16];
    if (word->len >= sizeof(name))
        return kw_error_explain(KW_EINVALID, o->why, o->why_size,
                                "'bind' address '%.40s...' is too long for a host name", word->host);
    snprintf(name, sizeof(name), "%.*s", (int)word->len, word->host);
    snprintf(service, sizeof(service), "%u", o->port);
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE}, *found;
    if (strcmp(name, "*") == 0) hints.ai_family = AF_INET;
    if (strcmp(name, "::*") == 0) hints.ai_family = AF_INET6;
    int err = getaddrinfo(hints.ai_family == AF_UNSPEC ? name : NULL, service, &hints, &found);
    if (err)
        return kw_error_explain(KW_EINVALID, o->why, o->why_size, "cannot resolve 'bind' address '%.*s': %s",
                                (int)word->len, word->host, gai_strerror(err));
    err = open_all(o, word, found);
    freeaddrinfo(found);
    return err;
}

int kw_bind_open(int fds[KW_BIND_MAX], const char *bind, unsigned port, int backlog, char *why, size_t why_size) {
    struct opening o = {.fds = fds, .port = port, .backlog = backlog, .why = why, .why_size = why_size};
    struct kw_bind_host word;
    const char *cursor = bind;
    int err = 0, words = 0;
    for (; !err && kw_bind_next(&cursor, &word); words++) err = open_word(&o, &word);
    if (!err && o.count == 0) {
        snprintf(why, why_size,
                 words > 0 ? "none of the 'bind' addresses exist on this host" : "'bind' has no addresses");
        err = KW_EINVALID;
    }
    if (!err) return o.count;
    while (o.count > 0) close(fds[--o.count]);
    return err;
}

/* An address in numeric form. */
struct place {
    char host[NAME_SIZE], port[16];
};

static bool take_place(struct place *place, const struct sockaddr *addr, socklen_t len) {
    return getnameinfo(addr, len, place->host, sizeof(place->host), place->port, sizeof(place->port),
                       NI_NUMERICHOST | NI_NUMERICSERV) == 0;
}

static bool is_any(const struct place *place) {
    return strcmp(place->host, "0.0.0.0") == 0 || strcmp(place->host, "::") == 0;
}

/* Whether the address belongs to this machine: only such an address can be bound. */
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

static bool reaches(const struct place *own, int family, const struct addrinfo *found) {
    for (const struct addrinfo *at = found; at; at = at->ai_next) {
        struct place place;
        if (at->ai_family != family || !take_place(&place, at->ai_addr, at->ai_addrlen)) continue;
        /* A connection to 0.0.0.0 or :: reaches this machine itself. */
        if (is_any(&place) || (is_any(own) ? is_local(at) : strcmp(own->host, place.host) == 0)) return true;
    }
    return false;
}

bool kw_bind_is_at(const int *fds, unsigned count, const char *host, unsigned port) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found = NULL;
    char wanted[16];
    bool is = false;
    snprintf(wanted, sizeof(wanted), "%u", port);
    for (unsigned i = 0; i < count && !is; i++) {
        struct sockaddr_storage addr = {0};
        struct place own;
        socklen_t len = sizeof(addr);
        if (getsockname(fds[i], (struct sockaddr *)&addr, &len) != 0 ||
            !take_place(&own, (const struct sockaddr *)&addr, len) || strcmp(own.port, wanted) != 0) {
            continue;
        }
        if (!found && getaddrinfo(host, NULL, &hints, &found) != 0) return false;
        is = reaches(&own, addr.ss_family, found);
    }
    if (found) freeaddrinfo(found);
    return is;
}
