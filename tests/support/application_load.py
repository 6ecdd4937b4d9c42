"""A light application load for tests of maintenance: the workloads of application_workloads.py, and a real arq queue.

    load = ApplicationLoad([(host, port), ...])
    ...                      # fail over, migrate or reboot
    load.wait_for_progress()
    counts = load.finish()   # fails if the application has noticed anything

Only `crash()` excuses an error or a loss, and only what docs/concepts/consistency.md allows.
"""

import collections
import contextlib
import json
import math
import os
import ssl
import subprocess
import threading
import time
import uuid

import harness
from application_workloads import WORKLOADS, Disconnected, RequestFailed, Span
from harness import ConnectionClosed, ReplyError, wait_until

CLOSED = (ConnectionClosed, ConnectionError, ssl.SSLError)
MAX_LOSS_S = 2  # A crash may lose the writes that were acknowledged this long before it.
RESUBSCRIBE_S = 2  # after a failover
CRASH_ERRORS = ("INDOUBT", "TRYAGAIN")


def find_errors(reply):
    if isinstance(reply, list):
        return [error for element in reply for error in find_errors(element)]
    return [reply] if isinstance(reply, ReplyError) else []


class Connection:
    """One client's connection. It starts at the address `index`, and reconnects as the load's options say."""

    def __init__(self, load, index):
        self.load, self.index = load, index
        self.client = None
        self.span = None  # of the last request

    def open(self):
        context = None
        if self.load.tls:
            context = ssl.create_default_context(cafile=self.load.tls[0])
            context.check_hostname = False
            if self.load.tls[1]:
                context.load_cert_chain(*self.load.tls[1:])

        def attempt():
            host, port = self.load.addresses[self.index % len(self.load.addresses)]
            if not self.load.pinned:
                self.index += 1
            try:
                return harness.Client(port, host, password=self.load.password, tls=context)
            except (OSError, ConnectionClosed):
                return None

        self.client = wait_until(attempt, 60, "a proxy to accept a connection")

    def close(self):
        if self.client:
            self.client.close()
        self.client = None

    @contextlib.contextmanager
    def _connected(self):
        if not self.client:
            self.open()
        try:
            yield
        except CLOSED as error:
            if not self.load.resend:
                raise
            self.load.count("resent")
            self.close()
            raise Disconnected from error

    def read(self, timeout):
        with self._connected():
            return self.client.read(timeout)

    def call(self, *command, **options):
        return self.pipeline([command], **options)[0]

    def pipeline(self, commands, resends=True, blocks=False):
        """Without `resends`, a closed connection raises Disconnected. With `blocks`, a long wait is not a stall."""
        sent = time.monotonic()
        while True:
            try:
                with self._connected():
                    replies = self.client.pipeline(commands)
                break
            except Disconnected:
                if not resends:
                    raise
        self.span = Span(sent, time.monotonic())
        errors = find_errors(replies)
        self.load.record(commands, self.span, errors, blocks)
        if errors:
            raise RequestFailed(any(error.code == "INDOUBT" for error in errors))
        return replies


class ApplicationLoad:
    """Starts at once, and returns when every client is working. Create it on the main thread.

    addresses   (host, port) of each proxy. The clients are spread over them.
    tls         (CA file, certificate file, key file). The last two may be None.
    resend      If a proxy closes the connection, sends the request again, to the next address. Otherwise that is a failure.
    pinned      Reconnects to the same address instead, so that every proxy keeps its clients. This does not apply to arq.
    workloads   Names from WORKLOADS, and "arq". With that one, the test is skipped if arq is not available.
    clients     The number of clients of each workload. Each of them runs at most `rate` rounds per second.
    """

    def __init__(self, addresses, password=None, tls=None, resend=False, pinned=False, workloads=("multi", "script", "arq"), clients=2, rate=10):
        self.addresses, self.password, self.tls, self.resend, self.rate = list(addresses), password, tls, resend, rate
        self.pinned = pinned
        self.prefix = "load-%s:" % uuid.uuid4().hex[:6]
        self.failures = []
        self.longest_wait_s = 0
        self.workloads = {name: WORKLOADS[name](self, name) for name in workloads if name != "arq"}
        self._counts, self._counts_lock = collections.Counter(resent=0, errors=0, lost=0), threading.Lock()
        self.crash_drops_messages = False
        self._crash_began = self._crash_killed = self._crash_ended = math.inf
        self._stop, self._threads = threading.Event(), []
        harness.add_cleanup(self._stop.set)
        self._arq = self._start_arq(clients) if "arq" in workloads else None
        for workload in self.workloads.values():
            with self._client() as client:
                workload.prepare(client)
        self._rounds = {(name, number): 0 for name in self.workloads for number in range(clients)}
        for name, number in self._rounds:
            self.start_thread(self._run_client, number, name, number)
        self.wait_for_progress()

    def wait_for_progress(self, timeout=60):
        """Waits until every client has completed another round, and arq another job. Fails early after any failure."""
        before = self._progress()
        wait_until(lambda: self._all_failures() or all(a < b for a, b in zip(before, self._progress())), timeout, "the load to progress")
        self._assert_no_failures()

    @contextlib.contextmanager
    def crash(self, kill, drops_messages=False):
        """Calls `kill` to crash a primary. The block must wait for the failover. A load supports one crash, and none with arq.

        Pass `drops_messages` for proxies of 0.2, which keep a subscriber connected although it has missed messages in flight.
        """
        assert self._crash_began == math.inf and not self._arq
        self.crash_drops_messages = drops_messages
        self._crash_began = time.monotonic()
        kill()
        self._crash_killed = time.monotonic()
        yield
        self._crash_ended = time.monotonic() + RESUBSCRIBE_S

    def finish(self):
        """Stops the load and checks it. Returns the rounds of each workload, and other counts such as the resent requests."""
        self._stop.set()
        for thread in self._threads:
            thread.join(60 * harness.TIME_SCALE)
            assert not thread.is_alive(), "a client is still waiting for a reply"
        if self._arq:
            self._arq.expect_exit()
            self._arq.stdin.close()
            self._arq.wait(120 * harness.TIME_SCALE)
            self.count("arq", len(self._arq_events("enqueued")))
            self._check_jobs()
        for workload in self.workloads.values():
            with self._client() as client:
                workload.check(client)
        self._assert_no_failures()
        return dict(self._counts)

    def _progress(self):
        jobs = [len(self._arq_events(event)) for event in ("enqueued", "ran")] if self._arq else []
        return [*self._rounds.values(), *jobs]

    def _all_failures(self):
        failures = self.failures + [repr(thread.error) for thread in self._threads if thread.error]
        if self._arq:
            failures += ["arq: " + text for text in self._arq_events("failure")]
        return failures

    def _assert_no_failures(self):
        failures = self._all_failures()
        assert not failures, "the application noticed %d failures:\n%s" % (len(failures), "\n".join(failures[:20]))

    @contextlib.contextmanager
    def _client(self):
        with self.connection(0) as connection:
            connection.open()
            yield connection.client

    def _run_client(self, connection, name, number):
        with contextlib.closing(self.workloads[name].rounds(number, connection)) as rounds:
            for _ in rounds:
                self._rounds[name, number] += 1
                self.count(name)
                if self._stop.wait(1 / self.rate):
                    return

    # ---- For the workloads

    def connection(self, index):
        return contextlib.closing(Connection(self, index))

    def start_thread(self, work, index, *args):
        """Calls `work` with a connection that starts at the address `index`, and with `args`."""

        def run():
            with self.connection(index) as connection:
                work(connection, *args)

        self._threads.append(harness.Worker(run))

    def is_stopping(self):
        return self._stop.is_set()

    def fail(self, text):
        self.failures.append("%s %s" % (time.strftime("%T"), text))

    def count(self, name, amount=1):
        with self._counts_lock:
            self._counts[name] += amount

    def record(self, commands, span, errors, blocks):
        self.count("requests", len(commands))
        self.count("errors", len(errors))
        if not blocks:
            with self._counts_lock:
                self.longest_wait_s = max(self.longest_wait_s, span.received - span.sent)
        for error in errors:
            self.count(error.code)
            if error.code not in CRASH_ERRORS or span.received < self._crash_began or span.sent > self._crash_ended:
                self.fail("%s failed with %s" % (" ".join(command[0] for command in commands), error.text))

    def may_lose(self, span):
        """Returns True if the crash may have lost a write that was acknowledged at that time."""
        return span.received >= self._crash_began - MAX_LOSS_S and span.sent <= self._crash_killed

    def is_disturbed(self, span):
        """Returns True if the crash may have closed a subscriber at that time."""
        return span.received >= self._crash_began - MAX_LOSS_S and span.sent <= self._crash_ended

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
