"""The messages of scripts and transactions keep their order among all others on a channel, and count every subscriber."""

import itertools
import socket

import pytest

import harness
from cross_slot_comparison import ComparisonTest
from harness import wait_until

CHANNEL = "events"
# Keys on the three shards. The first shard has the channels.
ON_HOME, ELSEWHERE, THIRD = "b", "c", "a"
PUBLISH = "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', 'events', ARGV[1])"
ACROSS = "redis.call('SPOP', KEYS[1]) redis.call('SPOP', KEYS[2]) return redis.call('PUBLISH', 'events', ARGV[1])"
COMPUTED = "redis.call('SET', ARGV[2], 1) return redis.call('PUB' .. 'LISH', 'eve' .. 'nts', ARGV[1])"
LIBRARY = "#!lua name=messages\nredis.register_function('announce', function(KEYS, ARGV) %s end)" % PUBLISH
COUNTER = "local n = redis.call('INCR', KEYS[1]) redis.call('SPOP', KEYS[2]) redis.call('PUBLISH', 'events', n)"


def publishers(number):
    """Returns each way to publish the number, as a list of commands."""
    message = ("PUBLISH", CHANNEL, number)
    return [
        [message],
        [("EVAL", PUBLISH, 1, ELSEWHERE, number)],
        [("EVAL", PUBLISH, 1, ON_HOME, number)],
        [("EVAL", ACROSS, 2, "{c}set", "{a}set", number)],
        [("EVAL", COMPUTED, 1, THIRD, number, "{a}other")],
        [("FCALL", "announce", 1, THIRD, number)],
        [("MULTI",), ("SET", ELSEWHERE, 1), message, ("EXEC",)],
        [("MULTI",), ("GET", THIRD), message, ("EXEC",)],
        [("MULTI",), ("SET", ELSEWHERE, 1), ("SET", THIRD, 1), message, ("EXEC",)],
        [("MULTI",), ("EVAL", PUBLISH, 1, THIRD, number), ("EXEC",)],
    ]


WAYS = len(publishers(0))


@pytest.mark.ci
class MessageOrder(ComparisonTest):
    SHARED_SETTINGS = {"channels-spread": "one"}

    def setUp(self):
        super().setUp()
        self.c.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        self.other = self.start_proxy(self.DIRECTIVES)
        wait_until(lambda: self.other.info()["meta_cross_slot_writes"] == "enabled", 30, "the second proxy")

    def subscribe(self, command="SUBSCRIBE", name=CHANNEL, proxy=None):
        subscriber = (proxy or self.other).client()
        self.addCleanup(subscriber.close)
        subscriber.ok(command, name)
        return subscriber

    def assertInOrder(self, subscriber, count):
        self.assertEqual([int(subscriber.read()[-1]) for _ in range(count)], list(range(1, count + 1)))

    def counts(self):
        replies = [self.c.pipeline(commands)[-1] for commands in publishers(0)]
        return [reply[-1] if isinstance(reply, list) else reply for reply in replies]

    def pairs(self):
        """Returns the commands that publish 1, 2 and so on, such that each way follows each other one."""
        ways = [way for pair in itertools.product(range(WAYS), repeat=2) for way in pair]
        return [publishers(number)[way] for number, way in enumerate(ways, 1)]

    @pytest.mark.core
    def test_one_client(self):
        subscriber, messages = self.subscribe(), self.pairs()
        for commands in messages:
            self.assertNoErrors(self.c.pipeline(commands))
        self.assertInOrder(subscriber, len(messages))
        self.assertNoErrors(self.c.pipeline([command for commands in messages for command in commands]))
        self.assertInOrder(subscriber, len(messages))

    def test_several_publishers_on_the_same_keys(self):
        def publish(proxy, other_key):
            with proxy.client() as c:
                for _ in range(rounds):
                    c.ok("EVAL", COUNTER, 2, ELSEWHERE, other_key)

        rounds, subscriber = 150, self.subscribe("PSUBSCRIBE", "eve*")
        cases = list(itertools.product((self.proxy, self.other), ("{c}set", "{a}set", "{b}set")))
        for thread in [harness.Worker(publish, *case) for case in cases]:
            thread.finish()
        self.assertInOrder(subscriber, rounds * len(cases))

    @pytest.mark.core
    def test_every_way_counts_the_subscribers_of_all_proxies(self):
        self.assertEqual(self.counts(), [0] * WAYS)
        first, second = self.subscribe(), self.subscribe()
        others = [self.subscribe(proxy=self.proxy), self.subscribe("PSUBSCRIBE", "e*"), self.subscribe("PSUBSCRIBE", "*")]
        self.subscribe("PSUBSCRIBE", "other*")
        # A node that is slow for a moment may get a report after the SUBSCRIBE has returned.
        wait_until(lambda: self.counts() == [5] * WAYS, 10, "five subscribers")
        self.assertEqual(self.c("PUBSUB", "NUMPAT"), 3)
        for subscriber in (first, *others):
            subscriber.close()
        wait_until(lambda: self.counts() == [1] * WAYS, 10, "one subscriber")
        self.other.kill()
        wait_until(lambda: self.counts() == [0] * WAYS, 10, "the dead proxy's subscriber to stop counting")
        second.close()

    def test_a_count_is_exact_as_soon_as_a_subscription_is_confirmed(self):
        with self.other.client() as subscriber:
            for _ in range(50):
                subscriber.ok("SUBSCRIBE", CHANNEL)
                self.assertEqual(self.c("EVAL", PUBLISH, 1, THIRD, 1), 1)
                subscriber.read()
                subscriber.ok("UNSUBSCRIBE", CHANNEL)
                self.assertEqual(self.c("EVAL", PUBLISH, 1, THIRD, 1), 0)

    def test_a_node_gets_the_counts_again_after_a_lost_connection(self):
        self.subscribe()
        self.node_of(THIRD.encode())("CLIENT", "KILL", "TYPE", "pubsub")
        wait_until(lambda: self.counts() == [1] * WAYS, 10, "the report")

    def test_a_write_and_its_readers_wait_for_the_message_but_not_for_long(self):
        home, node = self.node_of(ON_HOME.encode()), self.node_of(ELSEWHERE.encode())
        subscriber, reader = self.subscribe(), self.client()
        self.c.ok("EVAL", PUBLISH, 1, ELSEWHERE, 1)
        before = node.calls("set")
        home.freeze()
        try:
            self.c.cmd("EVAL", PUBLISH, 1, ELSEWHERE, 2)
            wait_until(lambda: node.calls("set") > before, 10, "the script to run")
            reader.cmd("GET", ELSEWHERE)
            for client in (self.c, reader):
                self.assertRaises(socket.timeout, client.read, timeout=0.03)
            self.assertEqual((self.c.read(), reader.read()), (1, b"1"))
        finally:
            home.thaw()
        self.assertInOrder(subscriber, 2)

    def test_a_message_survives_the_proxy_of_its_script(self):
        subscriber, home = self.subscribe(proxy=self.proxy), self.node_of(ON_HOME.encode())
        node = self.node_of(ELSEWHERE.encode())
        before = node.calls("set")
        with self.other.client() as c:
            home.freeze()
            try:
                c.cmd("EVAL", PUBLISH, 1, ELSEWHERE, 1)
                wait_until(lambda: node.calls("set") > before, 10, "the script to run")
                self.other.kill()
            finally:
                home.thaw()
        self.assertInOrder(subscriber, 1)

    def test_a_subscription_does_not_need_the_other_shards(self):
        node = self.node_of(THIRD.encode())
        node.freeze()
        try:
            self.subscribe().ok("UNSUBSCRIBE", CHANNEL)
        finally:
            node.thaw()

    def test_only_a_script_can_use_the_counting_command(self):
        with self.node_of(THIRD.encode()).client() as direct:
            self.assertError(direct("KW.PUBLISH", CHANNEL, 1), "ERR only the filter")
        self.subscribe()
        self.assertError(self.c("EVAL_RO", "return redis.call('PUBLISH', 'events', 1)", 1, THIRD), "ERR Write commands are not allowed")


@pytest.mark.ci
class SpreadMessageOrder(MessageOrder):
    SHARED_SETTINGS = {"channels-spread": "all"}
    test_a_write_and_its_readers_wait_for_the_message_but_not_for_long = None
    test_a_subscription_does_not_need_the_other_shards = None
    test_a_node_gets_the_counts_again_after_a_lost_connection = None


@pytest.mark.ci
class BroadcastMessageOrder(MessageOrder):
    SHARED_SETTINGS = {"channels-spread": "no"}

    def test_a_node_gets_the_counts_again_after_a_lost_connection(self):
        """Broadcasts from that node may have been lost, so the subscriber must subscribe again."""
        subscriber, origin = self.subscribe(), self.node_of(THIRD.encode())
        with origin.client() as markers:
            markers.ok("SUBSCRIBE", "__keyway__:events:bus")
            self.c.ok("EVAL", PUBLISH, 1, THIRD, 1)
            wait_until(lambda: markers.read()[-1].endswith(b" broadcasts"), 30, "the node to announce that its clients publish")
            markers.ok("UNSUBSCRIBE")
        self.c.ok("EVAL", PUBLISH, 1, THIRD, 2)  # It follows the announcement.
        self.assertInOrder(subscriber, 2)
        wait_until(lambda: origin("CLIENT", "KILL", "TYPE", "pubsub"), 30, "the proxy to connect to the node that has published")
        self.assertRaises(harness.ConnectionClosed, subscriber.read)
        self.subscribe()
        wait_until(lambda: self.counts() == [1] * WAYS, 10, "the report")
