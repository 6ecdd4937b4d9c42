"""A light application load for tests of maintenance: cross-slot MULTIs, cross-slot scripts, and a real arq queue.

    load = ApplicationLoad([(host, port), ...])
    ...                      # fail over, migrate or reboot
    load.wait_for_progress()
    counts = load.finish()   # fails if the application has noticed anything
"""

import collections
import json
import os
import ssl
import subprocess
import threading
import uuid

import harness
from harness import ConnectionClosed, wait_until

PLAYERS = 8  # of each client
SCRIPT = "return {redis.call('INCR', KEYS[1]), redis.call('ZINCRBY', KEYS[2], 1, ARGV[1])}"
CLOSED = (ConnectionClosed, ConnectionError, ssl.SSLError)


class ApplicationLoad:
    """Starts at once, and returns when every client is working. Create it on the main thread.

    addresses   (host, port) of each proxy. The clients are spread over them.
    tls         (CA file, certificate file, key file). The last two may be None.
    resend      If a proxy closes the connection, sends the request again, to the next address. Otherwise that is a failure.
    workloads   With "arq", the test is skipped if arq is not available.
    clients     The number of clients of each workload. Each of them sends at most `rate` requests per second.
    """

    def __init__(self, addresses, password=None, tls=None, resend=False, workloads=("multi", "script", "arq"), clients=2, rate=10):
        self.addresses, self.password, self.tls, self.resend, self.rate = list(addresses), password, tls, resend, rate
        self.failures = []
        self._prefix = "load-%s:" % uuid.uuid4().hex[:6]
        self._resent = []
        self._stop = threading.Event()
        self._arq = self._start_arq(clients) if "arq" in workloads else None
        self._scores = {(kind, number): collections.Counter() for kind in workloads if kind != "arq" for number in range(clients)}
        self._threads = [harness.Worker(self._play, *client) for client in self._scores]
        harness.add_cleanup(self._stop.set)
        self.wait_for_progress()

    def wait_for_progress(self, timeout=60):
        """Waits until every client has completed another request, and arq another job. Fails early after any failure."""
        before = self._progress()
        wait_until(lambda: self._all_failures() or all(a < b for a, b in zip(before, self._progress())), timeout, "the load to progress")
        self._assert_no_failures()

    def finish(self):
        """Stops the load and checks it. Returns the number of requests of each workload, and how many were resent."""
        self._stop.set()
        for thread in self._threads:
            thread.finish()
        counts = collections.Counter(resent=len(self._resent))
        if self._arq:
            self._arq.expect_exit()
            self._arq.stdin.close()
            self._arq.wait(120 * harness.TIME_SCALE)
            counts["arq"] = len(self._arq_events("enqueued"))
            self._check_jobs()
        with self._connect(0)[0] as client:
            for (kind, _), scores in self._scores.items():
                counts[kind] += scores.total()
                for player, score in scores.items():
                    stored = client.pipeline([("GET", self._prefix + player), ("ZSCORE", self._prefix + kind, player)])
                    if stored != [b"%d" % score] * 2:
                        self.failures.append("%s has %r after %d acknowledged increments" % (player, stored, score))
        self._assert_no_failures()
        return dict(counts)

    def _progress(self):
        jobs = [len(self._arq_events(event)) for event in ("enqueued", "ran")] if self._arq else []
        return [scores.total() for scores in self._scores.values()] + jobs

    def _all_failures(self):
        failures = self.failures + [repr(thread.error) for thread in self._threads if thread.error]
        if self._arq:
            failures += ["arq: " + text for text in self._arq_events("failure")]
        return failures

    def _assert_no_failures(self):
        failures = self._all_failures()
        assert not failures, "the application noticed %d failures:\n%s" % (len(failures), "\n".join(failures[:20]))

    # ---- Leaderboards

    def _connect(self, index):
        """Connects to the first address from `index` on that accepts. Returns the client and the index after it."""
        context = None
        if self.tls:
            context = ssl.create_default_context(cafile=self.tls[0])
            context.check_hostname = False
            if self.tls[1]:
                context.load_cert_chain(*self.tls[1:])

        def attempt():
            nonlocal index
            host, port = self.addresses[index % len(self.addresses)]
            index += 1
            try:
                return harness.Client(port, host, password=self.password, tls=context)
            except (OSError, ConnectionClosed):
                return None

        return wait_until(attempt, 60, "a proxy to accept a connection"), index

    def _increment(self, kind, player):
        counter, board = self._prefix + player, self._prefix + kind
        if kind == "script":
            return [("EVAL", SCRIPT, 2, counter, board, player)]
        return [("MULTI",), ("INCR", counter), ("ZINCRBY", board, 1, player), ("EXEC",)]

    def _play(self, kind, number):
        """Only this client increments its players, so it knows every reply in advance."""
        scores = self._scores[kind, number]
        client, index = self._connect(number)
        try:
            while not self._stop.is_set():
                player = "%s-%d-%d" % (kind, number, scores.total() % PLAYERS)
                try:
                    replies = client.pipeline(self._increment(kind, player))
                except CLOSED:
                    if not self.resend:
                        raise
                    self._resent.append(player)
                    client.close()
                    client, index = self._connect(index)
                    continue
                scores[player] += 1
                if replies[-1] != [scores[player], b"%d" % scores[player]]:
                    self.failures.append("increment %d of %s returned %r" % (scores[player], player, replies))
                self._stop.wait(1 / self.rate)
        finally:
            client.close()

    # ---- arq

    def _start_arq(self, producers):
        python = os.path.join(os.path.dirname(harness.newer_server("arq-0.26")), "python3")
        program = os.path.join(os.path.dirname(os.path.abspath(__file__)), "arq_application.py")
        options = {name: getattr(self, name) for name in ("addresses", "password", "tls", "resend", "rate")}
        self._arq_log = os.path.join(harness.temp_dir("arq"), "arq.log")
        with open(self._arq_log, "w") as log:
            return harness.spawn([python, "-I", program, json.dumps(dict(options, producers=producers))], log, log, stdin=subprocess.PIPE)

    def _arq_events(self, event):
        with open(self._arq_log) as log:
            return [line[len(event) :].strip() for line in log if line.startswith(event + " ")]

    def _check_jobs(self):
        runs = collections.Counter(self._arq_events("ran"))
        self.failures += ["arq: job %s ran %d times" % (job, runs[job]) for job in self._arq_events("enqueued") if runs[job] != 1]
        if self._arq.returncode != 0:
            self.failures.append("arq exited with status %d" % self._arq.returncode)
