/* Tests ports by binding and closing them. Callers must handle another process taking a port before they use it. */
#include "cli/lib/port.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/error.h"
#include "base/random.h"

/* Client ports. The highest bus port is 31999, below the default ephemeral range at 32768. */
enum { NODE_PORT_FIRST = 18000, NODE_PORT_COUNT = 4000 };
/* Ports between those two ranges, leaving space for the cluster client port 100 above. */
enum { ANY_PORT_FIRST = 32000, ANY_PORT_COUNT = 668 };

/* Binds 127.0.0.1:port as a server would. Returns the socket, or -1. */
static int bind_loopback(uint16_t port) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return -1;
    int on = 1;
    struct sockaddr_in addr = {.sin_family = AF_INET, .sin_port = htons(port)};
    addr.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
    if (bind(fd, (struct sockaddr *)&addr, sizeof(addr)) != 0 || listen(fd, 1) != 0) {
        close(fd);
        return -1;
    }
    return fd;
}

bool kw_port_is_free(uint16_t port) {
    int fd = bind_loopback(port);
    if (fd < 0) return false;
    close(fd);
    return true;
}

int kw_port_find_nodes(uint16_t *ports, unsigned count, uint64_t seed, uint16_t avoid) {
    unsigned first = (unsigned)(seed % NODE_PORT_COUNT);
    unsigned found = 0;
    for (unsigned i = 0; i < NODE_PORT_COUNT && found < count; i++) {
        uint16_t port = (uint16_t)(NODE_PORT_FIRST + (first + i) % NODE_PORT_COUNT);
        uint16_t bus = (uint16_t)(port + KW_PORT_BUS_OFFSET);
        if (port == avoid || bus == avoid) continue;
        if (kw_port_is_free(port) && kw_port_is_free(bus)) ports[found++] = port;
    }
    return found == count ? 0 : KW_ELIMIT;
}

uint16_t kw_port_find_any(void) {
    /* A random start makes it unlikely that concurrent commands choose the same port. */
    unsigned first = (unsigned)(kw_random_u64() % ANY_PORT_COUNT);
    for (unsigned i = 0; i < ANY_PORT_COUNT; i++) {
        uint16_t port = (uint16_t)(ANY_PORT_FIRST + (first + i) % ANY_PORT_COUNT);
        if (kw_port_is_free(port)) return port;
    }
    return 0;
}
