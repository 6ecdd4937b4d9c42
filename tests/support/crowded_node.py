"""Makes a node's connections short, so that blocked clients sleep in the proxy. See proxy/request/blocking/wait_queue.h."""

ADMITTED = 16  # clients of one worker that still wait on such a node
BALLAST = 251


def crowd_node(node, add_cleanup):
    """Uses up just over half of the node's `maxclients`. Returns the connections."""
    clients = [node.client() for _ in range(BALLAST)]
    for client in clients:
        add_cleanup(client.close)
    add_cleanup(node, "CONFIG", "SET", *node("CONFIG", "GET", "maxclients"))
    clients[-1].ok("CONFIG", "SET", "maxclients", 2 * (BALLAST - 1))
    return clients
