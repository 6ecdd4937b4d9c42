"""Unmodified lock libraries stay exclusive through failovers with the default settings and one replica.

tests/compat/lock_libraries.* run the libraries. Five clients of each contend for one lock, through two proxies.
"""

import contextlib
import json
import os
import pathlib
import time

import pytest

import harness
from harness import wait_until
from meta_harness import SECRET, MetaCluster

# The libraries that each program in tests/compat runs.
PROGRAMS = {
    "js": {"redlock4", "redlock5", "sesamecare", "universal", "ioredisLock", "warlock", "redisLock", "mutex", "semaphore",
           "redisson", "simple"},
    "py": {"django", "django_add", "kombu", "rq"},
    "php": {"symfony", "laravel"},
}
LIBRARIES = set().union(*PROGRAMS.values())
INTERPRETERS = {"js": ["node"], "py": ["/usr/bin/python3", "-B"], "php": ["php"]}
CLIENTS = 5
CUT_S = 0.4  # A replica that is cut off for a second leaves the in-sync set.
RETRY_S = 1  # Every waiting client tries to acquire its lock again within this time.


class LibraryTest(harness.ProxyTest):
    """A new shard with one replica for each test."""

    TEST_TIMEOUT = 400
    DURABLE = None

    @classmethod
    def setUpClass(cls):
        harness.ensure_node_packages()

    def setUp(self):
        self.cluster = harness.Cluster(1, 1, 60000, {"appendonly": "yes"})
        self.addCleanup(self.cluster.stop)
        self.meta = self.enterContext(MetaCluster(1))
        self.meta.attach(self.cluster)
        self.primary = self.cluster.primary_of(0)
        (self.replica,) = self.cluster.replicas_of(self.primary)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": SECRET, "workers": 1, "request-timeout": 15000}
        self.proxies = [harness.Proxy(None, {**settings, "durable": self.DURABLE}) for _ in range(2)]
        for proxy in self.proxies:
            self.addCleanup(proxy.stop)
            with proxy.client() as c:
                wait_until(lambda: c("MSET", "a", 1, "b", 1) == b"OK", 30, "cross-slot writes")  # noqa: B023

    # ---- the libraries; lock_libraries.js describes the files

    def prepare_libraries(self, rounds):
        self.rounds, self.directory = rounds, pathlib.Path(harness.temp_dir("libraries"))
        arguments = [*(str(proxy.port) for proxy in self.proxies), str(rounds), str(self.directory)]
        program = os.path.join(harness.REPO, "tests/compat/lock_libraries.")
        with open(self.directory / "output", "ab") as output, open(self.directory / "log", "ab") as log:
            self.programs = [harness.spawn([*INTERPRETERS[kind], program + kind, *arguments], output, log, env=os.environ) for kind in PROGRAMS]
        for process in self.programs:
            self.addCleanup(harness.stop_process, process)
        self.wait_for_all("ready")

    def signal(self, name):
        (self.directory / name).touch()

    def libraries_that_are(self, state):
        return {path.stem for path in self.directory.glob("*." + state)}

    def wait_for_all(self, state):
        with contextlib.suppress(harness.WaitTimeout):
            wait_until(lambda: self.libraries_that_are(state) == LIBRARIES, 90)
        self.assertEqual(self.libraries_that_are(state), LIBRARIES, (self.directory / "log").read_text())

    def finish(self):
        """Lets the holders release their locks, and returns the counts of each library."""
        self.signal("release")
        statuses = [process.wait(200 * harness.TIME_SCALE) for process in self.programs]
        self.assertEqual(statuses, [0] * len(statuses), (self.directory / "log").read_text())
        counts = [json.loads(line) for line in (self.directory / "output").read_text().splitlines()]
        self.assertEqual({count["library"] for count in counts}, LIBRARIES)
        return counts

    def assertExclusive(self, counts):
        for count in counts:
            self.assertEqual((count["taken"], count["together"]), (CLIENTS * self.rounds, 0), count)
            self.assertTrue(count["expired"] >= 1000 or count["library"] == "rq", count)

    # ---- faults

    def start_without_replication(self):
        """The replica stays reachable, but gets none of the locks."""
        self.replica("CONFIG", "SET", "masterauth", "wrong")
        self.primary("CLIENT", "KILL", "TYPE", "replica")
        self.signal("start")

    def kill_primary(self):
        self.primary.kill()
        self.replica("CONFIG", "SET", "masterauth", self.replica.password)

    def fail_over(self):
        self.kill_primary()
        wait_until(lambda: self.replica("ROLE")[0] == b"master", 30, "the replica to be promoted")
        self.primary, self.replica = self.replica, self.primary

    def restart_replica(self):
        self.replica.start()
        wait_until(lambda: self.meta.in_sync().get(self.replica.id), 30, "the old primary to join the in-sync set")

    def lose_unreplicated_locks(self):
        """Fails over right after the primary has stored locks that its replica lacks."""
        self.prepare_libraries(rounds=1)
        self.start_without_replication()
        time.sleep(CUT_S)
        stored = self.primary("DBSIZE")
        self.fail_over()
        self.assertGreater(stored, 2, "no lock was acquired while replication was cut")

    def let_clients_retry(self):
        self.wait_for_all("held")
        time.sleep(RETRY_S * harness.TIME_SCALE)


class InSync(LibraryTest):
    @pytest.mark.timing
    def test_locks_stay_exclusive_through_failovers(self):
        """The first failover loses locks that were not acknowledged yet. During the second one, every lock is held."""
        self.lose_unreplicated_locks()
        self.let_clients_retry()
        self.restart_replica()
        self.fail_over()
        self.let_clients_retry()
        self.assertExclusive(self.finish())

    def test_a_replica_without_the_locks_is_not_promoted(self):
        self.prepare_libraries(rounds=1)
        self.start_without_replication()
        self.wait_for_all("held")
        self.kill_primary()
        self.let_clients_retry()
        self.assertEqual(self.replica("ROLE")[0], b"slave")
        self.primary.start()
        with self.proxies[0].client() as c:
            wait_until(lambda: c("SET", "a", 2) == b"OK", 30, "the primary to serve again")
        self.let_clients_retry()
        self.assertExclusive(self.finish())

    @pytest.mark.slow
    def test_failovers_while_the_locks_change_hands(self):
        """A client that gets INDOUBT can leave its lock behind. The others then wait for the lease to expire."""
        self.prepare_libraries(rounds=40)
        self.signal("release")
        self.signal("start")
        self.wait_for_all("held")
        for _ in range(3):
            self.fail_over()
            self.restart_replica()
        self.assertExclusive(self.finish())

    def test_a_restricted_user_gets_no_errors(self):
        """The proxy adds its ACL checks to the scripts of such a user."""
        with self.proxies[0].client() as first, self.proxies[1].client() as second:
            first.ok("ACL", "SETUSER", "default", "-flushall")
            wait_until(lambda: second("ACL", "DRYRUN", "default", "flushall") != b"OK", what="the rule to reach the other proxy")
        self.prepare_libraries(rounds=2)
        self.signal("start")
        counts = self.finish()
        self.assertExclusive(counts)
        self.assertEqual([count for count in counts if count["thrown"]], [])


class Asynchronous(LibraryTest):
    """Shows that the tests above can fail."""

    DURABLE = "off"

    @pytest.mark.timing
    def test_a_failover_gives_a_lock_two_holders(self):
        self.lose_unreplicated_locks()
        wait_until(lambda: self.libraries_that_are("twice"), 30, "a second holder")
        self.let_clients_retry()
        violated = sorted(count["library"] for count in self.finish() if count["together"])
        print("Two holders:", *violated)
        self.assertTrue(violated)
