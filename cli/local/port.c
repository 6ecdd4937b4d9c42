/* Finds out which ports on 127.0.0.1 are free. */
#include <arpa/inet.h>
#include <unistd.h>

#include "base/random.h"
#include "cli/lib/report.h"
#include "cli/local/local.h"

/*
 * Ports between the nodes' bus ports (plan.c) and the default ephemeral range at 32768, leaving space for the cluster
 * client port 100 above.
 */
enum { ANY_PORT_FIRST = 32000, ANY_PORT_COUNT = 668 };

bool kw_cli_local_port_is_free(uint16_t port) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), on = 1;
    if (fd < 0) return false;
    struct sockaddr_in addr = {.sin_family = AF_INET, .sin_port = htons(port)};
    addr.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on)); /* as a server would */
    bool is_free = bind(fd, (struct sockaddr *)&addr, sizeof(addr)) == 0 && listen(fd, 1) == 0;
    close(fd);
    return is_free;
}

uint16_t kw_cli_local_port_find_any(void) {
    /* A random start makes it unlikely that concurrent commands choose the same port. */
    unsigned first = (unsigned)(kw_random_u64() % ANY_PORT_COUNT);
    for (unsigned i = 0; i < ANY_PORT_COUNT; i++) {
        uint16_t port = (uint16_t)(ANY_PORT_FIRST + (first + i) % ANY_PORT_COUNT);
        if (kw_cli_local_port_is_free(port)) return port;
    }
    return 0;
}

bool kw_cli_local_port_check_pair(uint16_t port, uint16_t other, const char *what) {
    uint16_t taken = !kw_cli_local_port_is_free(port) ? port : !kw_cli_local_port_is_free(other) ? other : 0;
    if (taken == 0) return true;
    return kw_report_error(
        "Port %u is in use by another process, but the %s on port %u needs it. Stop that process first.",
        (unsigned)taken, what, (unsigned)port);
}
