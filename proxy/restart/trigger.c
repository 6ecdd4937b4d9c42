/* The result is one line of text after "+" for success or "-" for failure. */
#include "proxy/restart/trigger.h"

#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/arg.h"
#include "base/file.h"

enum { EXIT_USAGE = 2, EXIT_UNSUPPORTED = 3, CONNECT_TIMEOUT_MS = 30 * 1000, BACKLOG = 8 };

static socklen_t address_of(pid_t pid, struct sockaddr_un *address) {
    *address = (struct sockaddr_un){.sun_family = AF_UNIX};
    int len = snprintf(address->sun_path + 1, sizeof(address->sun_path) - 1, "keyway-proxy-upgrade-%d", (int)pid);
    return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)len);
}

/* Any local user can listen on the address, but only these may request a restart and read its result. */
static bool is_trusted(int fd) {
    struct ucred peer;
    socklen_t len = sizeof(peer);
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0 && (peer.uid == 0 || peer.uid == geteuid());
}

int kw_restart_trigger_connect(void) {
    struct sockaddr_un address;
    socklen_t len = address_of(getpid(), &address);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0 || (connect(fd, (struct sockaddr *)&address, len) == 0 && is_trusted(fd))) return fd;
    close(fd);
    return -1;
}

void kw_restart_trigger_reply(int fd, bool ok, const char *text) {
    /* A failure means that the command was interrupted. The result is also in the log. */
    send(fd, ok ? "+" : "-", 1, MSG_NOSIGNAL);
    send(fd, text, strlen(text), MSG_NOSIGNAL);
    close(fd);
}

KW_PRINTF(1, 2) static int fail(const char *format, ...) {
    va_list values;
    va_start(values, format);
    fputs("keyway-proxy: ", stderr);
    vfprintf(stderr, format, values);
    fputc('\n', stderr);
    va_end(values);
    return EXIT_FAILURE;
}

/* SIGUSR2 terminates a process that does not handle it. Returns 0 or the exit code. */
static int check_target(pid_t pid) {
    static const char field[] = "\nSigCgt:";
    char path[64], status[8192];
    snprintf(path, sizeof(path), "/proc/%d/status", (int)pid);
    if (kw_file_read_text(AT_FDCWD, path, status, sizeof(status)) < 0)
        return fail("Cannot find process %d: %s.", (int)pid, strerror(errno));
    const char *caught = strstr(status, field);
    bool handles_signal = caught && strtoull(caught + strlen(field), NULL, 16) >> (SIGUSR2 - 1) & 1;
    if (handles_signal && kw_starts_with(status, strlen(status), "Name:\tkeyway-proxy")) return 0;
    fail("Process %d is not a keyway-proxy that is ready for a hot restart.", (int)pid);
    return EXIT_UNSUPPORTED;
}

/* Returns the connection from process `pid`, or -1 after a timeout. Any local user can connect to the address. */
static int accept_from(int listener, pid_t pid) {
    while (poll(&(struct pollfd){.fd = listener, .events = POLLIN}, 1, CONNECT_TIMEOUT_MS) > 0) {
        struct ucred peer;
        socklen_t len = sizeof(peer);
        int fd = accept(listener, NULL, NULL);
        if (fd < 0 || (getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0 && peer.pid == pid)) return fd;
        close(fd);
    }
    return -1;
}

static int await_result(int listener, pid_t pid) {
    char result[2048];
    if (kill(pid, SIGUSR2) != 0) return fail("Cannot signal process %d: %s.", (int)pid, strerror(errno));
    int fd = accept_from(listener, pid);
    if (fd < 0) return fail("Process %d did not respond. Check its log for the result of the hot restart.", (int)pid);
    ssize_t len = kw_file_read_fd(fd, result, sizeof(result) - 1);
    close(fd);
    if (len <= 0) return fail("Process %d exited during the hot restart. Check its log.", (int)pid);
    result[len] = '\0';
    if (result[0] != '+') return fail("%s", result + 1);
    puts(result + 1);
    return 0;
}

int kw_restart_trigger_run(const char *pid_text) {
    uint64_t number;
    if (!kw_arg_uint(kw_arg_of(pid_text), INT_MAX, &number) || number == 0) {
        fail("--upgrade takes one argument, the process ID of a running proxy.");
        return EXIT_USAGE;
    }
    pid_t pid = (pid_t)number;
    struct sockaddr_un address;
    socklen_t len = address_of(pid, &address);
    int code = check_target(pid);
    if (code) return code;
    int listener = socket(AF_UNIX, SOCK_STREAM, 0);
    if (listener < 0) return fail("Cannot create a socket: %s.", strerror(errno));
    if (bind(listener, (struct sockaddr *)&address, len) == 0 && listen(listener, BACKLOG) == 0) {
        code = await_result(listener, pid);
    } else {
        code = fail("Cannot wait for the result: %s. Another --upgrade of process %d may be running. If not, find the "
                    "process that holds the socket with `ss -xlp`, or use `keyway-cli proxy upgrade`.",
                    strerror(errno), (int)pid);
    }
    close(listener);
    return code;
}
