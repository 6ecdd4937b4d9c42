#!/usr/bin/python3
"""
Acquire, renew and release locks while metadata nodes are killed, frozen and partitioned, and while their disks and clocks
fail. Some clients go through proxies that are frozen at random. They time out, and retry with the same REQ on another
proxy. Checks:

* Conflicting holders never overlap, for exclusive, read-write and counting locks. A client holds a lock from the reply
  until its lease expires, measured from before it sent the request.
* No client loses a lock before its lease expires.
* A grant requested after another one was returned has a higher fencing token, across all locks.
* Every lock can be acquired at the end.

The run prints its seed, which determines the faults, and ends with "N passed, N failed, N skipped".
"""

import os
import signal
import sys
import time

sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))

import meta  # noqa: E402

import harness  # noqa: E402

CLIENTS = 12
PROXIES, PROXY_CLIENTS = 3, 6
RETRY_TTL_MS = 4000  # outlasts a freeze and the two seconds after which an abandoned grant is withdrawn
EXCLUSIVE, SHARED, COUNTING = "exclusive", "shared", "counting"
# name -> lock type. There are few locks, so that clients contend for them.
LOCKS = {"one": EXCLUSIVE, "two": EXCLUSIVE, "three": EXCLUSIVE, "book": SHARED, "seats": COUNTING}
LIMIT = 3
TTLS_MS = (300, 1000, 4000)


class Hold:
    """The interval from `granted` to `until` in which a client relied on a lock, in time.monotonic() seconds."""

    def __init__(self, name, writes, token, requested, granted, until):
        self.name, self.writes, self.token = name, writes, token
        self.requested, self.granted, self.until = requested, granted, until

    def __repr__(self):
        return "token %d, requested %.4f, held %.4f to %.4f" % (self.token, self.requested, self.granted, self.until)


def find_overlaps(holds, kind):
    """Returns the pairs of holds that violate mutual exclusion. All `holds` must be for the same lock."""
    found, current = [], []
    for hold in sorted(holds, key=lambda h: h.granted):
        current = [other for other in current if other.until > hold.granted]
        if kind == COUNTING:
            found += [(current[0], hold)] if len(current) >= LIMIT else []
        else:
            found += [(other, hold) for other in current if hold.writes or other.writes]
        current.append(hold)
    return found


def find_token_inversions(holds):
    """Returns the pairs of grants in which the later one does not have a higher fencing token."""
    found, highest = [], None
    granted_order = sorted(holds, key=lambda h: h.granted)
    at = 0
    for hold in sorted(holds, key=lambda h: h.requested):
        while at < len(granted_order) and granted_order[at].granted < hold.requested:
            if highest is None or granted_order[at].token > highest.token:
                highest = granted_order[at]
            at += 1
        if highest is not None and highest.token >= hold.token:
            found.append((highest, hold))
    return found


class Checker(meta.Checker):
    def __init__(self):
        super().__init__()
        self.holds = []
        self.denied = self.renewed = self.switched = 0

    def held(self, hold):
        with self.lock:
            self.holds.append(hold)

    def summary(self):
        return "%d grants, %d renewals, %d denials, %d retries on another proxy" % (len(self.holds), self.renewed, self.denied, self.switched)

    def check_history(self):
        for name in {hold.name for hold in self.holds}:
            kind = LOCKS.get(name, EXCLUSIVE)
            for first, second in find_overlaps([hold for hold in self.holds if hold.name == name], kind):
                self.fail("%s (%s) had two owners: %r, and %r" % (name, kind, first, second))
        for first, second in find_token_inversions(self.holds):
            self.fail("tokens out of order: %s %r, then %s %r" % (first.name, first, second.name, second))


class Client:
    """Acquires random locks in a loop, with a new owner name each time."""

    def __init__(self, me, link, checker, rng, stop):
        self.me, self.link, self.checker, self.rng, self.stop = me, link, checker, rng, stop
        self.count = 0

    def run(self):
        while not self.stop.is_set():
            self.count += 1
            self.take(self.rng.choice(list(LOCKS)), "%d-%d" % (self.me, self.count))

    def request(self, *args, wait_s=0.0):
        reply = self.link.send_with_retry(("LOCK",) + args, meta.REPLY_TIMEOUT_S + wait_s)
        if isinstance(reply, Exception):
            self.checker.fail("LOCK %s returned %s" % (" ".join(map(str, args)), reply))
        return reply

    def take(self, name, owner):
        ttl, wait = self.rng.choice(TTLS_MS), self.rng.choice((0, 0, 200, 2000))
        writes = LOCKS[name] != SHARED or self.rng.random() < 0.3
        how = ("LIMIT", LIMIT) if LOCKS[name] == COUNTING else () if writes else ("SHARED",)
        requested = time.monotonic()
        token = self.request("ACQUIRE", name, "OWNER", owner, "PX", ttl, "WAIT", wait, "REQ", owner, *how, wait_s=wait / 1000)
        if not isinstance(token, int):
            self.checker.denied += 1
            time.sleep(self.rng.uniform(0, 0.02))
            return
        hold = Hold(name, writes, token, requested, time.monotonic(), requested + ttl / 1000)
        self.checker.wrote()
        self.keep(hold, owner, ttl)
        self.checker.held(hold)

    def keep(self, hold, owner, ttl):
        """Holds the lock for a while, renewing or checking it. Then releases it, or abandons it like a crashed client.
        """
        for _ in range(self.rng.choice((0, 1, 1, 3))):
            time.sleep(self.rng.uniform(0, ttl / 2500))
            if not self.renew_or_check(hold, owner, ttl):
                return
        if self.rng.random() < 0.2:
            return
        hold.until = min(hold.until, time.monotonic())
        self.request("RELEASE", hold.name, "OWNER", owner, "REQ", owner)

    def renew_or_check(self, hold, owner, ttl):
        """Renews the lock or checks its token. Returns False if the lock is lost or its state is unknown."""
        sent = time.monotonic()
        if self.rng.random() < 0.5:
            reply, expected = self.request("RENEW", hold.name, "OWNER", owner, "PX", ttl), 1
        else:
            reply, expected = self.request("CHECK", hold.name, "OWNER", owner), hold.token
        if isinstance(reply, Exception) or self.stop.is_set():
            return False
        if reply != expected:
            if time.monotonic() < hold.until:
                self.checker.fail("%s was lost early (%r): %r" % (hold.name, reply, hold))
            return False
        if expected == 1:
            hold.until = max(hold.until, sent + ttl / 1000)
            self.checker.renewed += 1
        return True


def client(me, link, checker, rng, stop):
    Client(me, link, checker, rng, stop).run()


class ProxyClient:
    """
    Retries on the next proxy after a timeout, and then relies on the lock without renewing it. A renewal would hide a
    wrong withdrawal. Each lock has a new name, and a rival tries to acquire it before the lease ends.
    """

    def __init__(self, me, ports, checker, rng, stop):
        self.me, self.ports, self.checker, self.rng, self.stop = me, ports, checker, rng, stop
        self.at = me % len(ports)
        self.holds = []  # not yet challenged

    def run(self):
        count = 0
        while not self.stop.is_set():
            count += 1
            self.acquire("retry-%d-%d" % (self.me, count), "holder", self.holds)
            while self.holds and time.monotonic() > self.holds[0].until - 0.7:
                self.acquire(self.holds.pop(0).name, "rival", [])
            self.at = self.rng.randrange(len(self.ports))
            time.sleep(self.rng.uniform(0, 0.1))

    def acquire(self, name, owner, holds):
        requested = time.monotonic()
        token = self.request("LOCK", "ACQUIRE", name, "OWNER", owner, "PX", RETRY_TTL_MS, "REQ", 1)
        if isinstance(token, int):
            holds.append(Hold(name, True, token, requested, time.monotonic(), requested + RETRY_TTL_MS / 1000))
            self.checker.held(holds[-1])
        elif token is not None:
            self.checker.fail("LOCK ACQUIRE %s through a proxy returned %s" % (name, token))

    def request(self, *args):
        while not self.stop.is_set():
            try:
                with harness.Client(self.ports[self.at], timeout=meta.REPLY_TIMEOUT_S) as c:
                    c.cmd(*args)
                    reply = c.read(meta.REPLY_TIMEOUT_S / 2)
                if not (isinstance(reply, Exception) and str(reply).encode().startswith(meta.RETRY)):
                    return reply
            except (OSError, harness.ConnectionClosed):
                pass
            self.at = (self.at + 1) % len(self.ports)
            self.checker.switched += 1
        return None


def freeze_proxies(proxies, rng, stop):
    """Freezes one proxy at a time, for longer than its clients wait."""
    while not stop.wait(rng.uniform(0, 0.3)):
        proc = rng.choice(proxies).proc
        proc.send_signal(signal.SIGSTOP)
        stop.wait(rng.uniform(0.3, 0.9))
        proc.send_signal(signal.SIGCONT)


class Run(meta.Run):
    checker_class = Checker
    shards, proxies = None, ()

    def start_proxy_load(self):
        self.shards, self.proxies = harness.Cluster(1, exact=True), []
        settings = {"meta-nodes": self.cluster.addresses(), "meta-secret": self.cluster.secret, "workers": 1}
        for _ in range(PROXIES):
            self.proxies.append(harness.Proxy(self.shards.addresses(), settings))
        ports = [proxy.port for proxy in self.proxies]
        for me in range(PROXY_CLIENTS):
            self._work(ProxyClient(me, ports, self.checker, meta.random.Random(self.rng.random()), self.stop).run)
        self._work(freeze_proxies, self.proxies, meta.random, self.stop)

    def close(self):
        self.stop.set()
        try:
            for proxy in self.proxies:
                proxy.proc.send_signal(signal.SIGCONT)
                proxy.stop()
        finally:
            if self.shards:
                self.shards.stop()
            super().close()

    def start_load(self):
        self.start_proxy_load()
        for me in range(CLIENTS):
            self._work(client, me, meta.LeaderClient, self.checker, meta.random, self.stop)
        self.progress("before the first fault")

    def progress(self, when, count=15):
        return super().progress(when, count)

    def check_records(self):
        self.checker.check_history()
        with self.cluster.leader().raw() as c:
            for name in LOCKS:
                args = ("ACQUIRE", name, "OWNER", "last", "PX", 1000, "WAIT", max(TTLS_MS) + 3000)
                if not isinstance(c("LOCK", *args), int):
                    self.checker.fail("%s can no longer be acquired" % name)


if __name__ == "__main__":
    sys.exit(meta.main(Run, __doc__))
