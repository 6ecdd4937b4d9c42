/*
 * Opens listening sockets, and keeps two lists of their descriptors: opened and inherited. Owners close their sockets
 * without telling this module, so each entry has its socket's inode, which reveals a descriptor that was closed or
 * reused.
 */
#include "base/net/listening.h"

#include <errno.h>
#include <netinet/in.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/error.h"

enum { SOCKETS_MAX = 256 }; /* more than all port directives can open on the most addresses that `bind` allows */

struct sockets {
    struct {
        int fd;
        ino_t inode;
    } each[SOCKETS_MAX];
    size_t count;
};

static struct sockets opened, inherited;
static bool is_handed_over;

static ino_t inode_of(int fd) {
    struct stat info;
    return fstat(fd, &info) == 0 && S_ISSOCK(info.st_mode) ? info.st_ino : 0;
}

static void forget_closed(void) {
    for (size_t i = opened.count; i-- > 0;) {
        if (inode_of(opened.each[i].fd) != opened.each[i].inode) opened.each[i] = opened.each[--opened.count];
    }
}

/* Returns false if the list is full. */
static bool add(struct sockets *list, int fd) {
    if (list->count == SOCKETS_MAX) return false;
    list->each[list->count].fd = fd;
    list->each[list->count++].inode = inode_of(fd);
    return true;
}

static bool is_bound_to(int fd, const struct sockaddr *address, socklen_t len) {
    union {
        struct sockaddr any;
        struct sockaddr_un local;
        struct sockaddr_storage storage;
    } bound = {.storage = {0}};
    socklen_t bound_len = sizeof(bound);
    if (getsockname(fd, &bound.any, &bound_len) != 0 || bound.any.sa_family != address->sa_family) return false;
    if (address->sa_family != AF_UNIX) return bound_len == len && memcmp(&bound, address, len) == 0;
    const struct sockaddr_un *local = (const void *)address;
    return strncmp(bound.local.sun_path, local->sun_path, sizeof(local->sun_path)) == 0;
}

/* Returns the index of the inherited socket with this address, or inherited.count. */
static size_t find_inherited(const struct sockaddr *address, socklen_t len) {
    size_t at = 0;
    while (at < inherited.count && !is_bound_to(inherited.each[at].fd, address, len)) at++;
    return at;
}

static int close_with_errno(int fd) {
    int err = -errno;
    close(fd);
    return err;
}

static void share_port(int fd, int on) {
    setsockopt(fd, SOL_SOCKET, SO_REUSEPORT, &on, sizeof(on));
}

static in_port_t port_of(const struct sockaddr *address) {
    bool is_ip = address->sa_family == AF_INET || address->sa_family == AF_INET6;
    return is_ip ? ((const struct sockaddr_in *)(const void *)address)->sin_port : 0; /* the same offset in both */
}

/* Sets SO_REUSEPORT on the inherited sockets with this port. Returns true if there are any. */
static bool share_inherited_port(const struct sockaddr *address, int on) {
    bool found = false;
    for (size_t i = 0; i < inherited.count; i++) {
        struct sockaddr_storage bound = {0};
        struct sockaddr *any = (struct sockaddr *)&bound;
        socklen_t len = sizeof(bound);
        if (getsockname(inherited.each[i].fd, any, &len) != 0 || !port_of(any) || port_of(any) != port_of(address))
            continue;
        share_port(inherited.each[i].fd, on);
        found = true;
    }
    return found;
}

/*
 * Returns a new listening socket, or a negative errno. If `bind` has changed to or from a wildcard, the predecessor's
 * socket would conflict with it, so the two share the port for the duration of this call.
 */
static int listen_new(const struct sockaddr *address, socklen_t len, int backlog) {
    int on = 1, fd = socket(address->sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return -errno;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    /* This lets `bind` name both families. */
    if (address->sa_family == AF_INET6) setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &on, sizeof(on));
    bool shared = share_inherited_port(address, 1);
    if (shared) share_port(fd, 1);
    /* Two processes can bind the same port while neither listens, so only listen() detects the conflict. */
    if (bind(fd, address, len) != 0 || listen(fd, backlog) != 0) fd = close_with_errno(fd);
    if (shared && fd >= 0) share_port(fd, 0);
    share_inherited_port(address, 0);
    return fd;
}

static int listen_inherited(size_t at, int backlog) {
    int fd = inherited.each[at].fd;
    inherited.each[at] = inherited.each[--inherited.count];
    return listen(fd, backlog) == 0 ? fd : close_with_errno(fd);
}

int kw_listening_open(const struct sockaddr *address, socklen_t len, int backlog) {
    size_t at = find_inherited(address, len);
    int fd = at < inherited.count ? listen_inherited(at, backlog) : listen_new(address, len, backlog);
    if (fd < 0) return fd;
    forget_closed();
    if (add(&opened, fd)) return fd;
    close(fd);
    return -EMFILE;
}

void kw_listening_inherit(int fd) {
    if (!add(&inherited, fd)) close(fd);
}

void kw_listening_close_unused(void) {
    while (inherited.count > 0) close(inherited.each[--inherited.count].fd);
}

void kw_listening_each(void (*visit)(void *ctx, int fd), void *ctx) {
    forget_closed();
    for (size_t i = 0; i < opened.count; i++) visit(ctx, opened.each[i].fd);
}

void kw_listening_set_handed_over(bool handed_over) {
    is_handed_over = handed_over;
}

bool kw_listening_is_handed_over(void) {
    return is_handed_over;
}

/* ---- the file of a Unix socket ---- */

/* Unlike Redis, this never takes the path from a process that is still listening. */

static bool is_stale(const struct sockaddr_un *address) {
    struct stat info;
    if (lstat(address->sun_path, &info) != 0 || !S_ISSOCK(info.st_mode)) return false;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    bool refused = connect(fd, (const struct sockaddr *)address, sizeof(*address)) != 0 && errno == ECONNREFUSED;
    close(fd);
    return refused;
}

int kw_listening_check_unix(const char *path, char *why, size_t why_size) {
    size_t len_max = sizeof((struct sockaddr_un){0}.sun_path) - 1;
    if (strlen(path) <= len_max) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "the 'unixsocket' path is longer than %zu bytes", len_max);
}

int kw_listening_open_unix(const char *path, unsigned mode, int backlog, char *why, size_t why_size) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (kw_listening_check_unix(path, why, why_size)) return KW_EINVALID;
    memcpy(address.sun_path, path, strlen(path));
    const struct sockaddr *any = (const struct sockaddr *)&address;
    if (find_inherited(any, sizeof(address)) == inherited.count && is_stale(&address)) unlink(path);
    /* With chmod() alone, a client that the mode excludes could connect first. */
    mode_t previous = mode ? umask(~mode & 0777) : 0;
    int fd = kw_listening_open(any, sizeof(address), backlog);
    if (mode) umask(previous);
    if (fd < 0) return kw_error_explain(KW_EIO, why, why_size, "cannot listen on %s: %s", path, strerror(-fd));
    /* The umask affects neither an inherited socket nor a directory with a default ACL. */
    if (!mode || chmod(path, mode) == 0) return fd;
    int err = kw_error_explain(KW_EIO, why, why_size, "cannot set the permissions of %s: %s", path, strerror(errno));
    close(fd);
    return err;
}

void kw_listening_remove_unix(const char *path) {
    if (!kw_listening_is_handed_over()) unlink(path);
}
