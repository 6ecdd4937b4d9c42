"""A migrating slot denies a script every missing key. Such a script must wait or fail before its first write."""

import itertools

import pytest

import harness
from harness import ReplyError, wait_until
from migration_harness import reserved
from mirrored_slot import SLOT, TAG, MirroredSlot

BODIES = {
    "undeclared": "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1] .. ':new')",
    "recreated": "redis.call('DEL', KEYS[1]) return redis.call('INCR', KEYS[1])",
}
LIBRARY = "#!lua name=halfway\n" + "".join("redis.register_function('%s', function(KEYS) %s end)\n" % item for item in BODIES.items())


class OpenSlot(MirroredSlot):
    def run_all(self):
        """Calls each script in each way, on a key of its own. Returns the replies by key."""
        def call(key, name, verb, mode):
            command = (verb, BODIES[name] if verb == "EVAL" else name, 1, key)
            with self.proxy.client() as c:
                if mode == "tracking":
                    c.ok("HELLO", 3)
                    c.ok("CLIENT", "TRACKING", "ON")
                if mode == "fenced":
                    command = ("FENCED", "door", self.token, *command)
                reply = c.pipeline([("MULTI",), command, ("EXEC",)] if mode == "multi" else [command])[-1]
                while isinstance(reply, harness.Push):
                    reply = c.read()
                replies[key] = reply[0] if isinstance(reply, list) else reply

        replies = {}
        for worker in [harness.Worker(call, key, *case) for key, case in self.cases.items()]:
            worker.finish()
        return replies

    @pytest.mark.core
    @pytest.mark.long
    def test_no_script_fails_partway(self):
        cases = itertools.product(BODIES, ("EVAL", "FCALL"), ("plain", "multi", "tracking", "fenced"))
        self.cases = {TAG + ":".join(case): case for case in cases}
        self.c.ok("FUNCTION", "LOAD", LIBRARY)
        self.c.ok("MSET", *(word for key in self.cases for word in (key, 0)))
        self.token = self.c.ok("LOCK", "ACQUIRE", "door", "OWNER", "ann", "PX", 600000)
        self.c.ok("FENCED", "door", self.token, "SET", TAG + "first", 1)
        with reserved(self.source):
            self.start()
            wait_until(lambda: b"[%d-<" % SLOT in self.target("CLUSTER", "NODES"), 30, "the slot to open")
            self.c.ok("CONFIG", "SET", "request-timeout", 2000)
            replies = self.run_all()
            self.client().ok("CONFIG", "SET", "request-timeout", 30000)
        wait_until(lambda: self.record().startswith("move ended"), 60, "the slot to move")
        self.assertEqual({key: reply for key, reply in replies.items() if isinstance(reply, ReplyError) and self.c("GET", key) != b"0"}, {})
        self.assertEqual(self.run_all(), dict.fromkeys(self.cases, 1))
