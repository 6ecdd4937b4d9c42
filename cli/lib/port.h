/* Finds free TCP ports on the loopback interface. Main thread. */
#ifndef KW_CLI_LIB_PORT_H
#define KW_CLI_LIB_PORT_H

#include <stdbool.h>
#include <stdint.h>

/* The distance from a Redis node's client port to its cluster bus port, which is the Redis default. */
#define KW_PORT_BUS_OFFSET 10000

/* The distance from a metadata node's client port to its Raft port. */
#define KW_PORT_RAFT_OFFSET 10000

/* Returns true if 127.0.0.1:port can be bound. */
bool kw_port_is_free(uint16_t port);

/*
 * Finds `count` free ports whose bus ports are also free. All are below the ephemeral range, so no outgoing connection
 * takes one while the cluster is down. `seed` selects where the search starts, and the port `avoid` is skipped. Returns
 * 0, or KW_ELIMIT if there are too few.
 */
int kw_port_find_nodes(uint16_t *ports, unsigned count, uint64_t seed, uint16_t avoid);

/* Returns a free port below the ephemeral range, or 0 if there is none. */
uint16_t kw_port_find_any(void);

#endif
