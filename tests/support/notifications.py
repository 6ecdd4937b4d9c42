"""A client that collects keyspace notifications."""

import harness

BARRIER = b"barrier:"


class Subscriber:
    """Subscribes on a proxy or a plain server. The nodes must emit keyspace events for strings (classes K and $)."""

    def __init__(self, server, channels=(), patterns=()):
        self.server, self.client = server, server.client()
        self.barrier = BARRIER + b"%d:" % id(self)  # other subscribers ignore it
        self.barrier_pattern = b"__keyspace@0__:" + self.barrier + b"*"
        commands = [("SUBSCRIBE", name) for name in channels] + [("PSUBSCRIBE", name) for name in (*patterns, self.barrier_pattern)]
        self.client.pipeline(commands)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.client.close()

    def drain(self, nodes):
        """Returns all messages so far, as tuples. Writes a key on each primary, and reads until its notification arrives."""
        keys = [self._write_barrier(node) for node in nodes if node.info("replication")["role"] == "master"]
        pending, messages = {b"__keyspace@0__:" + key for key in keys}, []
        while pending:
            message = tuple(self.client.read(30))
            if message[1] == self.barrier_pattern and message[-1] == b"set":
                pending.discard(message[2])
            elif BARRIER not in message[-2] + message[-1]:
                messages.append(message)
        return messages

    def _write_barrier(self, node):
        with node.client() as c:
            key = next(key for key in (self.barrier + b"%d" % i for i in range(10000)) if not isinstance(c("SET", key, ""), harness.ReplyError))
            c.ok("DEL", key)
        return key
