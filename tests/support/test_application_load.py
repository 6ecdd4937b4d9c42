"""Each check of the application load notices the damage that it is meant to find."""

import functools
import time

import pytest

import application_load
import application_workloads
import harness
from application_load import ApplicationLoad
from harness import wait_until
from meta_harness import LONG_TIMEOUTS, SECRET, MetaCluster


def change_score(amount, client, workload):
    client.ok("EVAL", "redis.call('INCRBY', KEYS[1], ARGV[1]) redis.call('ZINCRBY', KEYS[2], ARGV[1], '0-0')", 2,
              workload.prefix + "0-0", workload.board, amount)  # fmt: skip


def steal_job(client, workload):
    assert client.ok("BRPOP", *workload.queues, 60)


def repeat_job(client, workload):
    client.ok("LPUSH", workload.queues[0], "0-0")


def overwrite_totals(client, workload):
    client.ok("EVAL", "for _, key in ipairs(KEYS) do redis.call('DECR', key) end", 3, *workload.totals)


def drop_ttl(client, workload):
    client.ok("SET", workload.distant_keys("window")[0], 0)


def spoil_counter(client, workload):
    client.ok("SET", workload.distant_keys("window")[0], "text")


def drop_message(client, workload):
    """The subscriber never asks for one of the channels."""
    subscriber = application_workloads.Subscriber(workload.load, application_load.Connection(workload.load, 0), [b"heard"])
    subscriber.channels.append(b"unheard")
    client.ok("PUBLISH", "heard", 0)
    subscriber.expect(0, application_workloads.Span(0, 0))


def break_lock(client, workload):
    def has_failed():
        client.ok("LOCK", "FORCE", workload.lock)
        return workload.load.failures

    wait_until(has_failed, 60, "the lock to be released while it is held")


DAMAGE = {
    "lost write": ("multi", functools.partial(change_score, -1), "a write was lost"),
    "repeated write": ("script", functools.partial(change_score, 1), "a write was repeated"),
    "torn transaction": ("multi", lambda client, workload: client.ok("INCR", workload.prefix + "0-0"), "was torn"),
    "error reply": ("limiter", spoil_counter, "EVAL failed with ERR value is not an integer"),
    "lost update": ("watch", overwrite_totals, "the watched totals"),
    "lost TTL": ("limiter", drop_ttl, "has lost its TTL"),
    "lost job": ("queue", steal_job, "was lost"),
    "repeated job": ("queue", repeat_job, "job 0-0 was repeated"),
    "lost message": ("pubsub", drop_message, "a subscriber has missed"),
    "repeated message": ("pubsub", lambda client, workload: client.ok("PUBLISH", workload.channels(0)[0], 0), "a subscriber got the message"),
    "lost lock": ("lock", break_lock, "has lost its lock"),
    "older token": ("lock", lambda _, workload: setattr(workload, "token", 2**63), "was granted after"),
}


@pytest.fixture(scope="class")
def proxy(class_scope):
    cluster = harness.Cluster(3, 0, 60000)
    with MetaCluster(1, LONG_TIMEOUTS) as meta:
        meta.attach(cluster)
        proxy = harness.Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET})
        wait_until(lambda: proxy.info()["meta_cross_slot_writes"] == "enabled", 30, "cross-slot writes")
        yield proxy
        proxy.stop()
    cluster.stop()


def start_load(proxy, *workloads):
    return ApplicationLoad([(harness.HOST, proxy.port)], workloads=workloads, clients=1, rate=50)


def wait_for_rounds(load):
    """The round that is in progress may have begun earlier."""
    for _ in range(2):
        load.wait_for_progress()


class TestChecks:
    def test_no_damage(self, proxy):
        load = start_load(proxy, *application_workloads.WORKLOADS)
        wait_for_rounds(load)
        assert load.finish()["errors"] == 0

    @pytest.mark.parametrize("name", DAMAGE)
    def test_damage(self, proxy, name, monkeypatch):
        workload, damage, message = DAMAGE[name]
        if damage is drop_message:
            monkeypatch.setattr(application_workloads, "MESSAGE_TIMEOUT_S", 3)
        load = start_load(proxy, workload)
        with pytest.raises(AssertionError, match=message), proxy.client() as client:
            try:
                damage(client, load.workloads[workload])
                wait_for_rounds(load)
            finally:
                load.finish()

    def test_a_crash_excuses_only_the_writes_around_it(self, proxy):
        load = start_load(proxy, "multi")
        with load.crash(lambda: None):
            now = time.monotonic()
        load.finish()
        spans = [application_workloads.Span(now + sent, now + received) for sent, received in ((-9, -3), (-9, 0), (1, 1))]
        assert [load.may_lose(span) for span in spans] == [False, True, False]
