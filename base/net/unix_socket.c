/* Creates and removes the socket file. Unlike Redis, it never takes the path from a process that is still listening. */
#include "base/net/unix_socket.h"

#include <errno.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/error.h"
#include "base/net/listening.h"

static bool is_stale(const struct sockaddr_un *address) {
    struct stat info;
    if (lstat(address->sun_path, &info) != 0 || !S_ISSOCK(info.st_mode)) return false;
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    bool refused = connect(fd, (const struct sockaddr *)address, sizeof(*address)) != 0 && errno == ECONNREFUSED;
    close(fd);
    return refused;
}

int kw_unix_socket_check(const char *path, char *why, size_t why_size) {
    size_t len_max = sizeof((struct sockaddr_un){0}.sun_path) - 1;
    if (strlen(path) <= len_max) return 0;
    return kw_error_explain(KW_EINVALID, why, why_size, "the 'unixsocket' path is longer than %zu bytes", len_max);
}

int kw_unix_socket_open(const char *path, unsigned mode, int backlog, char *why, size_t why_size) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (kw_unix_socket_check(path, why, why_size)) return KW_EINVALID;
    memcpy(address.sun_path, path, strlen(path));
    const struct sockaddr *any = (const struct sockaddr *)&address;
    if (!kw_listening_is_inherited(any, sizeof(address)) && is_stale(&address)) unlink(path);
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

void kw_unix_socket_remove(const char *path) {
    if (!kw_listening_is_handed_over()) unlink(path);
}
