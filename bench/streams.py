"""
Measure reads of many streams, next to the previous release and a plain server.

Keyway gets three shards with one replica each, a metadata node and one proxy. Commands and CPU time are those of the
primaries, and include their background work. The systems take turns in every round, and results are medians. With unequal
delays, two of the shards are a round trip of 6 ms away. The plain server is then as far away as those.

  ./dev bench streams
  ./dev bench streams --only torn --rounds 5
"""

import argparse
import concurrent.futures
import contextlib
import functools
import itertools
import statistics
import time

import baseline
import harness
import measure
import preflight
import transaction_costs
from delay_relay import DelayRelay
from transactions import print_table

ROUND_TRIP_S = 0.006
ENTRIES, IDLE_SECONDS = 40, 3
STREAM_SETS, WRITERS, TRANSACTIONS = 8, 3, 50
GROUP = ("XREADGROUP", "GROUP", "workers", "one")
READS = {"XREAD BLOCK": ("XREAD", "BLOCK", 10000), "XREAD": ("XREAD",), "XREADGROUP BLOCK": (*GROUP, "BLOCK", 10000), "XREADGROUP": GROUP}


class System:
    """The build of Keyway in `bin_dir`, or a plain server if that is None."""

    def __init__(self, bin_dir, round_trip):
        if bin_dir:
            keyway = transaction_costs.Keyway(bin_dir, round_trip=round_trip and (0, round_trip, round_trip))
            self.primaries, self.port, self.close = keyway.primaries, keyway.proxy.port, keyway.close
        else:
            server = measure.PlainServer(replicas=1).start()
            self.primaries, self.port, self.close = [server], server.port, server.kill
            if round_trip:
                self.port = DelayRelay(server.port, round_trip / 2).listener.getsockname()[1]
        self.serial = itertools.count()
        self.client = self.connect()

    def connect(self):
        return harness.Client(self.port, timeout=120)

    def create_streams(self, count):
        """Each has one entry with the ID 1, which its group has already passed."""
        keys = ["stream:%d" % next(self.serial) for _ in range(count)]
        self.client.pipeline([step for key in keys for step in (("XADD", key, 1, "n", 0), ("XGROUP", "CREATE", key, "workers", "$"))])
        return keys

    def totals(self):
        commands = sum(int(node.info("stats")["total_commands_processed"]) for node in self.primaries)
        return commands, 1000 * measure.cpu_seconds([node.proc.pid for node in self.primaries])

    def cost_since(self, before, units):
        return [(now - then) / units for now, then in zip(self.totals(), before)]


def entry_cost(read, count, system):
    keys = system.create_streams(count)
    ids = [1 if read[0] == "XREAD" else ">"] * count

    def deliver(reader, nth):
        command = (*read, "STREAMS", *keys, *ids)
        if "BLOCK" in read:
            reader.cmd(*command)
            time.sleep(0.02)  # the entry arrives while the client is blocked
        system.client.ok("XADD", keys[nth], 2, "n", 1)
        reply = reader.read() if "BLOCK" in read else reader(*command)
        assert reply == [[keys[nth].encode(), [[b"2-0", [b"n", b"1"]]]]], reply
        if read[0] == "XREAD":
            ids[nth] = 2

    with system.connect() as reader:
        deliver(reader, ENTRIES)
        before, began = system.totals(), time.monotonic()
        for nth in range(ENTRIES):
            deliver(reader, nth)
        commands, cpu_ms = system.cost_since(before, ENTRIES)
    seconds_per_entry = (time.monotonic() - began) / ENTRIES
    return commands, cpu_ms, cpu_ms - background_cost(system, 0.5)[1] * seconds_per_entry


def idle_cost(count, system):
    command = ("XREAD", "BLOCK", 200, "STREAMS", *system.create_streams(count), *[1] * count)
    system.client.ok(*command)
    before, began = system.totals(), time.monotonic()
    while time.monotonic() - began < IDLE_SECONDS:
        assert system.client(*command) is None
    return system.cost_since(before, time.monotonic() - began)


def background_cost(system, seconds=IDLE_SECONDS):
    before = system.totals()
    time.sleep(seconds)
    return system.cost_since(before, seconds)


def append_to_all(system, keys, writer):
    """Returns the time of each transaction, in milliseconds."""
    times = []
    with system.connect() as client:
        for number in range(TRANSACTIONS):
            began = time.perf_counter()
            reply = client.pipeline([("MULTI",), *[("XADD", key, "*", writer, number) for key in keys], ("EXEC",)])[-1]
            assert isinstance(reply, list), reply
            times.append(1000 * (time.perf_counter() - began))
            time.sleep(0.003)
    return times


def torn_reads(system):
    """A transaction is torn if an entry arrives without the one before it. Even Redis 7.0 can deliver the first one alone."""
    torn, times = set(), []
    for _ in range(STREAM_SETS):
        keys = system.create_streams(3)
        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(append_to_all, system, keys, "%s:%d" % (keys[0], n)) for n in range(WRITERS)]
            seen = set()
            while len(seen) < len(keys) * WRITERS * TRANSACTIONS:
                reply = system.client.ok(*READS["XREADGROUP BLOCK"], "STREAMS", *keys, *">" * len(keys))
                new = {(keys.index(key.decode()), tuple(fields)) for key, entries in reply for _, fields in entries}
                seen.update(new)
                torn.update(name for nth, name in new if nth > 0 and (nth - 1, name) not in seen)
            times += [ms for writer in writers for ms in writer.result()]
    return len(torn), statistics.median(times)


# Each has a title, the round trip of the distant shards, and rows. A row's function returns a count, and then times.
TORN_TITLE = "Torn transactions of %d; the writers' latency in ms" % (STREAM_SETS * WRITERS * TRANSACTIONS)
TABLES = {
    "entry": ("One entry: commands; CPU time in ms; the same without background work", 0, {
        "`%s`, %d streams" % (name, count): functools.partial(entry_cost, read, count) for name, read in READS.items() for count in (100, 2000)}),
    "idle": ("Commands; CPU time in ms, per second", 0, {
        "No client": background_cost, "`XREAD BLOCK 200`, 2000 idle streams": functools.partial(idle_cost, 2000)}),
    "torn": (TORN_TITLE, 0, {"Loopback": torn_reads}),
    "torn-delays": (TORN_TITLE, ROUND_TRIP_S, {"Unequal delays": torn_reads}),
}


def measure_row(sample, systems, rounds):
    results = [[sample(system) for system in systems] for _ in range(rounds)]
    medians = [map(statistics.median, zip(*samples)) for samples in zip(*results)]
    return ["; ".join(["%.0f" % count, *("%.2f" % ms for ms in times)]) for count, *times in medians]


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench streams", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=TABLES, action="append", help="Measure only this table; can be repeated (default: all)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="Measure each row N times (default: 3)")
    parser.add_argument("--no-baseline", action="store_true", help="Leave out the previous release")
    options = parser.parse_args(args)
    preflight.end()
    builds = {"Keyway": harness.bin_path("")}
    if not options.no_baseline:
        builds[baseline.PREVIOUS_VERSION] = baseline.build(baseline.PREVIOUS_COMMIT, ["keyway-proxy", "keyway-meta", "keyway-module"])
    builds["Plain server"] = None
    for name in options.only or TABLES:
        title, round_trip, rows = TABLES[name]
        with contextlib.ExitStack() as stack:
            systems = [stack.enter_context(contextlib.closing(System(bin_dir, round_trip))) for bin_dir in builds.values()]
            print_table(title, ["Case", *builds], [[case, *measure_row(sample, systems, options.rounds)] for case, sample in rows.items()])
