"""The proxy's cost for a command grows linearly with the number of keys or channels."""

import pytest

from cross_slot_comparison import ComparisonTest
from harness import ReplyError, encode

pytestmark = [pytest.mark.core, pytest.mark.once, pytest.mark.release_only]

FEW, MANY = 500, 10000


def pairs(names):
    return [word for name in names for word in (name, 1)]


# Each function returns the commands for a list of names.
CASES = {
    "subscribe": lambda names: [("SUBSCRIBE", *names), ("UNSUBSCRIBE",)],
    "psubscribe": lambda names: [("PSUBSCRIBE", *names), ("PUNSUBSCRIBE", *names)],
    "ssubscribe": lambda names: [("SSUBSCRIBE", *names), ("SUNSUBSCRIBE",)],
    "numsub": lambda names: [("PUBSUB", "NUMSUB", *names)],
    "shardnumsub": lambda names: [("PUBSUB", "SHARDNUMSUB", *names)],
    "mset": lambda names: [("MSET", *pairs(names)), ("MGET", *names), ("DEL", *names)],
    "msetnx": lambda names: [("MSETNX", *pairs(names)), ("UNLINK", *names)],
    "sunion": lambda names: [("SUNION", *names)],
    "zunionstore": lambda names: [("ZUNIONSTORE", "union", len(names), *names)],
    "lmpop": lambda names: [("LMPOP", len(names), *names, "LEFT")],
    "blpop": lambda names: [("BLPOP", *names, 0.01)],
    "xread": lambda names: [("XREAD", "STREAMS", *names, *["0"] * len(names))],
    "multi": lambda names: [("MULTI",), *(("DEL", name) for name in names), ("EXEC",)],
    "eval": lambda names: [("EVAL", "for i = 1, #KEYS do redis.call('DEL', KEYS[i]) end", len(names), *names)],
}


class ManyArguments(ComparisonTest):
    def seconds_per_name(self, case, count):
        c = self.client()
        began = self.proxy.cpu_seconds()
        c.send(b"".join(encode(*command) for command in case(["n%d" % n for n in range(count)])) + encode("ECHO", "end"))
        while (reply := c.read(120)) != b"end":
            self.assertNotIsInstance(reply, ReplyError)
        return (self.proxy.cpu_seconds() - began) / count

    @pytest.mark.long
    def test_cost_per_name(self):
        costs = {name: [self.seconds_per_name(case, count) for count in (FEW, MANY)] for name, case in CASES.items()}
        print(*("%s: %.1f and %.1f us" % (name, few * 1e6, many * 1e6) for name, (few, many) in costs.items()), sep="\n")
        self.assertEqual([name for name, (few, many) in costs.items() if many > 4 * few], [])

    @pytest.mark.long
    def test_subscribe_stays_linear_if_another_shard_confirms_last(self):
        """That shard must resume after the channels' own has confirmed, but before the proxy gives up on it."""

        def after_pause(pause_ms):
            def commands(names):
                self.cluster.owner(16383)("CLIENT", "PAUSE", pause_ms, "ALL")
                return CASES["subscribe"](names)

            return self.seconds_per_name(commands, MANY)

        with self.proxy.client() as earlier:
            earlier("SUBSCRIBE", "opens the connections")
            costs = [after_pause(pause_ms) for pause_ms in (0, 30, 60, 100, 150)]
        self.assertLess(max(costs), 4 * min(costs), costs)
