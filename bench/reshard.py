"""`./dev bench reshard`: migrates slots under load, next to `redis-cli`, raw server commands and an earlier commit.

  keys         Add a fourth shard to a cluster with a million small keys
  mixed        The same with 5 GB of 50 KB strings, hashes, lists, sets, sorted sets and streams
  cpu          The same as `keys` on the default server and without load, for the sources' CPU time per key
  database     Migrate a numbered database with a million keys
  leaderboard  Migrate a sorted set with 5 million members
  slot         Migrate one idle slot with 100 keys on the default server
  scale-in     Empty a shard that has such a sorted set, a stream and a queue, all busy
  empty-slots  Migrate 2,048 empty slots
  large-commands
               Run RENAME and ZUNIONSTORE on a million members across shards, next to a plain server
  learning     Learn a busy BullMQ queue that has a million finished jobs
  scripts      Migrate a numbered database with 100,000 jobs, whose script computes its keys

The last five run only if --only lists them. Their baseline is commit 765f4c56, or e99e8600 for scale-in.

Every migration starts from a new cluster with the same data, and the methods take turns. The load always goes through
a Keyway proxy, so only the migration method differs. Afterward, every node must have the expected number of keys, and
every migrated key its value and expiration time.

  ./dev bench reshard --scale 0.02 --runs 1 --only keys,cpu      a quick run
"""

import argparse
import collections
import contextlib
import json
import os
import statistics
import subprocess
import threading
import time
import unittest

import baseline
import harness
import measure
import meta_harness
import preflight
import reshard_data as data
import reshard_key_by_key
import reshard_large_values
import reshard_scripts

JSON = os.path.join(harness.REPO, "build", "bench-reshard.json")
BASELINE = "997cb7a"
ROWS = ("keys", "mixed", "cpu", "database", "leaderboard", "slot")
GOSSIP_MS = 15000
CONNECTIONS = 16
CHUNK_S = 0.5  # the load runs in chunks of this length until the migration ends
TIMEOUT_S = 900

# `sets` are the data, and the first one also defines the load. `tag` selects the only slot that migrates, if any.
Row = collections.namedtuple("Row", "name title server sets methods loaded tag database", defaults=(True, None, 0))


def parse(args):
    parser = argparse.ArgumentParser("./dev bench reshard", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", default=",".join(ROWS), help="Run only these comma-separated rows")
    parser.add_argument("--runs", type=int, default=3, help="Run each method this many times (default: %(default)s)")
    parser.add_argument("--scale", type=float, default=1, help="Multiply the amount of data by this factor (default: %(default)s)")
    parser.add_argument("--load", type=int, default=15, help="Run the load at this percentage of the maximum request rate (default: %(default)s)")
    parser.add_argument("--size", type=int, default=100, help="Use small values of this many bytes (default: %(default)s)")
    parser.add_argument("--server", default="redis-8.8", help="Use redis-8.8, valkey-9.1 or this server binary, except for cpu and slot (default: %(default)s)")
    parser.add_argument("--baseline", action="store_true", help="Also run commit %s, which is built in build-baseline/ on first use" % BASELINE)
    parser.add_argument("--no-controls", dest="controls", action="store_false", help="Skip redis-cli and the run without a migration in scale-in and empty-slots")
    parser.add_argument("--floor", action="store_true", help="Also run the server's atomic migration with raw commands")
    parser.add_argument("--json", default=JSON, help="Save the samples to this file (default: %(default)s)")
    options = parser.parse_args(args)
    options.only = options.only.split(",")
    rows = ROWS + reshard_key_by_key.ROWS + reshard_large_values.ROWS + reshard_scripts.ROWS
    if not set(options.only) <= set(rows):
        parser.error("--only takes %s" % ", ".join(rows))
    return options


# ---- migration methods


class Keyway:
    name = "Keyway"
    directory = None  # of the proxy and the metadata service
    options = ()  # of keyway-cli

    def __init__(self, cluster, fresh, tag):
        self.cluster, self.fresh, self.tag = cluster, fresh, tag
        self.meta = meta_harness.MetaCluster(1, baseline.meta_directives(self.directory), start=False)
        self.meta.nodes[0].program = self.program("keyway-meta")
        self.meta.start().wait_format_level()
        baseline.attach(self.meta, cluster)
        settings = {"meta-nodes": self.meta.addresses(), "meta-secret": meta_harness.SECRET}
        self.proxy = harness.Proxy(None, settings, program=self.program("keyway-proxy"))

    def program(self, name):
        return os.path.join(self.directory, name) if self.directory else harness.bin_path(name)

    def join(self):
        """`shard add` joins the node itself."""

    def migrate(self):
        if self.tag:
            slot = harness.slot_of(self.tag)
            args = ["reshard", "--only", str(slot), "--from", self.cluster.owner(slot).addr, "--to", self.fresh.addr]
        else:
            args = ["shard", "add", self.fresh.addr]
        return run_command([harness.bin_path("keyway-cli"), *args, *self.options, "--meta", ",".join(self.meta.addresses())])

    def close(self):
        self.proxy.stop()
        self.meta.close()


class Baseline(Keyway):
    name = "Commit " + BASELINE

    def __init__(self, *args):
        self.directory = baseline.build(BASELINE)
        super().__init__(*args)


class External:
    """A method that works without the metadata service."""

    def __init__(self, cluster, fresh, tag):
        self.cluster, self.fresh, self.tag = cluster, fresh, tag
        self.proxy = harness.Proxy(cluster)

    def join(self):
        if self.fresh in self.cluster.nodes:
            return
        for node in self.cluster.nodes:
            node("CLUSTER", "MEET", self.fresh.machine.host, self.fresh.port, self.fresh.bus_port)

        def joined(node):
            info = harness.parse_info(node("CLUSTER", "INFO"))
            return (info["cluster_state"], info["cluster_slots_ok"]) == ("ok", "16384") and self.fresh.id.encode() in node("CLUSTER", "NODES")

        harness.wait_until(lambda: all(map(joined, self.cluster.nodes + [self.fresh])), 60, "the new node to join")

    def plan(self):
        """Returns (source, first slot, last slot) for each range that a rebalancing would migrate."""
        if self.tag:
            slot = harness.slot_of(self.tag)
            return [(self.cluster.owner(slot), slot, slot)]
        firsts = [self.cluster.shard_slot(shard) for shard in range(3)]
        return [(node, first, first + harness.SLOTS // 12 - 1) for node, first in zip(self.cluster.nodes, firsts)]

    def close(self):
        self.proxy.stop()


class RedisCli(External):
    name = "redis-cli"

    def migrate(self):
        """Uses the redis-cli that is installed next to the server, with its default options."""
        program = os.path.join(os.path.dirname(self.fresh.program), "redis-cli")
        return run_command([program, "--cluster", "rebalance", self.cluster.nodes[0].addr, "--cluster-use-empty-masters"])


class BareMigrate(External):
    """Sends one MIGRATE per slot. Only those count as CPU time, not listing the keys or assigning the slots."""

    name = "Bare MIGRATE"
    source_seconds = 0

    def migrate(self):
        for source, first, last in self.plan():
            with source.client() as old, self.fresh.client() as new:
                slots = range(first, last + 1)
                new.pipeline([("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id) for slot in slots])
                old.pipeline([("CLUSTER", "SETSLOT", slot, "MIGRATING", self.fresh.id) for slot in slots])
                batches = [old.ok("CLUSTER", "GETKEYSINSLOT", slot, 100000) for slot in slots]
                with measure.CpuTimer({"source": [source.proc.pid]}) as timer:
                    for keys in filter(None, batches):
                        old.ok("MIGRATE", harness.HOST, self.fresh.port, "", 0, 10000, "KEYS", *keys)
                self.source_seconds += timer.spent["source"]
                for node in (new, old):
                    node.pipeline([("CLUSTER", "SETSLOT", slot, "NODE", self.fresh.id) for slot in slots])
        return True


class BareAtomic(External):
    name = "Bare atomic migration"

    def migrate(self):
        for source, first, last in self.plan():
            if "valkey_version" in source.info("server"):
                source("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", self.fresh.id)
            else:
                self.fresh("CLUSTER", "MIGRATION", "IMPORT", first, last)
            harness.wait_until(lambda: last not in data.slots_of(source), TIMEOUT_S, "the atomic migration")  # noqa: B023
        return True


def run_command(argv):
    env = dict(os.environ, KEYWAY_META_SECRET=meta_harness.SECRET)
    done = subprocess.run(argv, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_S)
    if done.returncode != 0:
        print("%s failed: %s" % (os.path.basename(argv[0]), done.stdout.strip()[-400:]), flush=True)
    return done.returncode == 0


# ---- clients


def run_load(proxy, row, *args):
    argv = [harness.bin_path("bench_load"), "--targets", "%s:%d" % (harness.HOST, proxy.port), "--connections", CONNECTIONS]
    argv += [*row.sets[0].load, "--seconds", CHUNK_S, *args]
    return json.loads(subprocess.run(list(map(str, argv)), stdout=subprocess.PIPE, check=True).stdout)


class Probe(threading.Thread):
    """Increments counters every 2 ms, alternately with INCR and a script. Finds the longest write pause and lost writes."""

    def __init__(self, proxy, row):
        super().__init__(daemon=True)
        self.client = proxy.client(timeout=120)
        self.client.ok("SELECT", row.database)
        self.keys = ["{%s}probe" % row.tag] if row.tag else ["probe:%d" % n for n in range(25)]
        self.counts = dict.fromkeys(self.keys, 0)
        self.longest_s = self.errors = self.lost = 0
        self.stop = threading.Event()
        for key in self.keys:
            self.client.ok("SET", key, 0)

    def run(self):
        sent = 0
        while not self.stop.wait(0.002):
            sent += 1
            key, began = self.keys[sent % len(self.keys)], time.monotonic()
            reply = self.client("INCR", key) if sent % 2 else self.client("EVAL", "return redis.call('INCR', KEYS[1])", 1, key)
            self.longest_s = max(self.longest_s, time.monotonic() - began)
            if isinstance(reply, harness.ReplyError):
                self.errors += 1
            else:
                self.lost += reply <= self.counts[key]
                self.counts[key] = reply

    def finish(self):
        """Stops the probe and deletes its keys."""
        self.stop.set()
        if self.is_alive():
            self.join()
        with self.client:
            self.lost += sum(int(self.client.ok("GETDEL", key) or 0) < count for key, count in self.counts.items())


# ---- one migration


def wrong_keys(row, nodes, target):
    """Counts the keys that are missing or left over on any node, and those with a wrong value on the target."""
    expected = [sum(keys.size_on(node) for keys in row.sets) for node in nodes]

    def surplus():
        return sum(abs(node("DBSIZE") - len(node("KEYS", "keyway:*")) - size) for node, size in zip(nodes, expected))

    with contextlib.suppress(harness.WaitTimeout):
        # A source may delete the migrated keys in the background.
        harness.wait_until(lambda: [node("DBSIZE") for node in nodes] == expected, 20)
    exact = [node("DBSIZE") for node in nodes] == expected
    return (0 if exact else surplus()) + sum(keys.wrong_on(target) for keys in row.sets)


def commands_used(sources):
    migrate = any(node.calls("migrate") for node in sources)
    atomic = any(node.calls("cluster|syncslots") for node in sources)
    return " and ".join(["atomic"] * atomic + ["MIGRATE"] * migrate) or "none"


def timed_migration(method, target):
    """Returns the seconds until the target has joined, the seconds in total, and whether the method succeeded."""
    began = time.monotonic()
    method.join()
    work = harness.Worker(method.migrate)
    while work.is_alive() and b"cluster_state:ok" not in target("CLUSTER", "INFO"):
        time.sleep(0.01)
    joined = time.monotonic()
    succeeded = work.finish(TIMEOUT_S)
    return joined - began, time.monotonic() - began, succeeded


def measure_once(row, method_class, options, rates):
    """Migrates on a new cluster. `rates` keeps the request rate of each row, so that all methods get the same load."""
    with contextlib.ExitStack() as stack:
        cluster = measure.cluster(3, 1, GOSSIP_MS, program=row.server)
        stack.callback(cluster.stop)
        primaries = cluster.nodes[:3]
        if row.tag:
            source = cluster.owner(harness.slot_of(row.tag))
            target = primaries[primaries.index(source) - 1]
        else:
            target = stack.enter_context(harness.Server(row.server, config=cluster.nodes[0].config, cluster=True))
            target.id = target("CLUSTER", "MYID").decode()
        sources = [node for node in primaries if node is not target]
        for keys in row.sets:
            if isinstance(keys, data.MixedValues) and not keys.payloads:
                keys.create_templates(cluster.nodes[0])
            data.on_each(keys.fill, primaries)
        method = method_class(cluster, target, row.tag)
        stack.callback(method.close)
        probe, chunks, quiet = Probe(method.proxy, row), [], None
        if row.loaded:
            if row.name not in rates:
                rates[row.name] = int(statistics.median(run_load(method.proxy, row)["per_second"] for _ in range(3)) * options.load / 100)
            quiet = run_load(method.proxy, row, "--rate", rates[row.name])
            probe.start()
        with measure.CpuTimer({"sources": [node.proc.pid for node in sources], "target": [target.proc.pid]}) as timer:
            migration = harness.Worker(timed_migration, method, target)
            while row.loaded and migration.is_alive():
                chunks.append(run_load(method.proxy, row, "--rate", rates[row.name], "--seed", len(chunks) + 2))
            join_s, seconds, succeeded = migration.finish(TIMEOUT_S)
        if row.loaded:  # the sources may still be deleting keys
            chunks.append(run_load(method.proxy, row, "--rate", rates[row.name]))
        probe.finish()
        moved = max(1, target("DBSIZE"))
        return {
            "row": row.name,
            "method": method.name,
            "commands": commands_used(sources),
            "succeeded": succeeded,
            "seconds": seconds,
            "join_s": join_s,
            "source_us": getattr(method, "source_seconds", timer.spent["sources"]) / moved * 1e6,
            "target_us": timer.spent["target"] / moved * 1e6,
            "quiet_p99_ms": quiet["p99_us"] / 1e3 if quiet else 0,
            "p99_ms": statistics.median(chunk["p99_us"] for chunk in chunks[:-1] or chunks) / 1e3 if chunks else 0,
            "pause_ms": max([probe.longest_s * 1e3] + [chunk["max_us"] / 1e3 for chunk in chunks]),
            "errors": probe.errors + sum(chunk["errors"] + chunk["nils"] for chunk in chunks),
            "wrong": probe.lost + wrong_keys(row, sources + [target], target),
        }


def chosen_server(options):
    try:
        return os.path.abspath(options.server) if os.sep in options.server else harness.newer_server(options.server)
    except unittest.SkipTest as e:
        raise SystemExit("bench: %s" % e)


def create_row(name, options):
    keys, megabytes, members = (max(1, int(size * options.scale)) for size in (1000000, 5000, 5000000))
    ours = [Keyway] + [Baseline] * options.baseline
    if name == "cpu":
        title = "`shard add` with {:,} keys and no load".format(keys)
        return Row(name, title, harness.redis_server(), [data.SmallKeys(keys, options.size)], ours + [BareMigrate], loaded=False)
    server = chosen_server(options)
    ours += [BareAtomic] * options.floor
    if name == "keys":
        return Row(name, "`shard add` with {:,} keys".format(keys), server, [data.SmallKeys(keys, options.size)], ours + [RedisCli])
    if name == "mixed":
        sets = [data.SmallKeys(max(2, keys // 10), options.size), data.MixedValues(megabytes)]
        return Row(name, "`shard add` with {:,} MB of mixed values".format(megabytes), server, sets, ours + [RedisCli])
    if name == "database":
        keyset = data.DatabaseKeys(keys, options.size)
        title = "A numbered database with {:,} keys".format(keys)
        return Row(name, title, server, [keyset], ours, tag=keyset.PREFIX.strip("{}"), database=keyset.DATABASE)
    return Row(name, "A leaderboard with {:,} members".format(members), server, [data.Leaderboard(members)], ours, tag="board")


def one_slot_ms():
    """Returns the median time to migrate an idle slot of 100 small keys, with RESHARD and with raw Redis commands."""
    cluster, times = measure.cluster(3, 1, GOSSIP_MS), {"keyway": [], "bare": []}
    tool = Keyway(cluster, None, None)
    source, target = cluster.nodes[:2]
    try:
        with tool.meta.leader().raw() as meta, source.client() as old, target.client() as new:

            def keyway(slot, _):
                meta.ok("KEYWAY", "RESHARD", "SLOTS", slot, "FROM", source.id, "TO", target.id)
                while meta.ok("KEYWAY", "OPS"):
                    time.sleep(0.0002)

            def bare(slot, keys):
                new.ok("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
                old.ok("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
                old.ok("MIGRATE", harness.HOST, target.port, "", 0, 1000, "KEYS", *keys)
                for node in (new, old):
                    node.ok("CLUSTER", "SETSLOT", slot, "NODE", target.id)

            tags = {harness.slot_of(str(n)): n for n in range(200)}
            for nth, slot in enumerate(sorted(tags)[:42]):
                keys, migration = ["{%d}%d" % (tags[slot], i) for i in range(100)], (keyway, bare)[nth % 2]
                old.pipeline([("SET", key, "x" * 100) for key in keys])
                time.sleep(0.1)  # let gossip about the previous slot settle
                began = time.monotonic()
                migration(slot, keys)
                times[migration.__name__].append((time.monotonic() - began) * 1e3)
                assert new("CLUSTER", "COUNTKEYSINSLOT", slot) == len(keys)
    finally:
        tool.close()
        cluster.stop()
    return {name: statistics.median(samples) for name, samples in times.items()}


# ---- results


def render_row(row, runs):
    """Renders the medians of each method. Pauses are the longest of all runs, and counts are totals."""
    by_method = collections.defaultdict(list)
    for run in runs:
        by_method[run["method"]].append(run)
    medians = {method: {name: statistics.median(run[name] for run in samples) for name, value in samples[0].items() if not isinstance(value, str)}
               for method, samples in by_method.items()}  # fmt: skip
    if row["name"] == "cpu":
        columns = {"Seconds": "seconds", "Source CPU per key, us": "source_us", "Target CPU per key, us": "target_us"}
    else:
        columns = {"Seconds": "seconds", "Of which joining": "join_s", "p99, ms": "p99_ms", "p99 before, ms": "quiet_p99_ms"}
    headers = ["Method", "Commands", *columns, "Longest pause, ms (median, max)", "Failed requests", "Wrong keys", "Incomplete runs"]
    lines = ["%(title)s, server %(version)s, %(rate)d requests per second:\n" % row, "| %s |" % " | ".join(headers), "|---" * len(headers) + "|"]
    for method, samples in by_method.items():
        cells = [method, ", ".join(sorted({run["commands"] for run in samples}))] + ["%.1f" % medians[method][name] for name in columns.values()]
        cells.append("%.0f, %.0f" % (medians[method]["pause_ms"], max(run["pause_ms"] for run in samples)) if row["rate"] else "-")
        cells += [str(sum(run[name] for run in samples)) for name in ("errors", "wrong")] + [str(sum(not run["succeeded"] for run in samples))]
        lines.append("| %s |" % " | ".join(cells))
    lines.append("")
    for method in sorted(set(medians) & {Keyway.name, Baseline.name}, reverse=True):
        if RedisCli.name in medians:
            ours, theirs = medians[method], medians[RedisCli.name]
            rebalance_s = theirs["seconds"] - theirs["join_s"]
            ratios = (rebalance_s / ours["seconds"], rebalance_s / (ours["seconds"] - ours["join_s"]))
            lines.append("- %s: `shard add` is %.1f times as fast as `rebalance` alone, or %.1f times without joining the node." % (method, *ratios))
        if BareMigrate.name in medians:
            lines.append("- %s: %.2f times the source CPU of bare MIGRATE." % (method, medians[method]["source_us"] / medians[BareMigrate.name]["source_us"]))
    return "\n".join(lines).rstrip()


def render(stored):
    parts = [render_row(row, [run for run in stored["runs"] if run["row"] == row["name"]]) for row in stored["rows"]]
    if stored["one_slot_ms"]:
        parts.append("Migrating one slot with 100 keys: %(keyway).1f ms with Keyway, %(bare).1f ms with raw Redis commands." % stored["one_slot_ms"])
    return "\n\n".join(parts)


def main(args):
    options = parse(args)
    preflight.end()
    stored, rates = {"kind": "reshard", "machine": measure.host_info(), "rows": [], "runs": [], "one_slot_ms": None}, {}
    for name in options.only:
        if name in reshard_key_by_key.ROWS:
            reshard_key_by_key.run(name, chosen_server(options), options)
        elif name in reshard_large_values.ROWS:
            reshard_large_values.run(name, chosen_server(options), options)
        elif name in reshard_scripts.ROWS:
            reshard_scripts.run(name, chosen_server(options), options)
        elif name == "slot":
            stored["one_slot_ms"] = one_slot_ms()
        else:
            row = create_row(name, options)
            for nth in range(options.runs):
                for method in row.methods[:: -1 if nth % 2 else 1]:
                    run = measure_once(row, method, options, rates)
                    stored["runs"].append(run)
                    print("%(row)s, %(method)s: %(seconds).1f s, longest pause %(pause_ms).0f ms, %(errors)d errors, %(wrong)d wrong keys" % run, flush=True)
            stored["rows"].append({"name": name, "title": row.title, "version": measure.version_of(row.server), "rate": rates.get(name, 0)})
        with open(options.json, "w") as f:
            json.dump(stored, f, indent=1)
    if stored["rows"] or stored["one_slot_ms"]:
        print("\nMedians of %d runs each\n\n%s" % (options.runs, render(stored)))
