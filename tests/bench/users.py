"""
Measure the cost of ACL checks for a restricted user:

* the proxy's instructions per GET, relative to the default user
* the Redis node's CPU time for the user's scripts, relative to the default user and next to an earlier commit
* the time until ACL SETUSER on one proxy takes effect on another, with three metadata nodes

  ./dev bench users --only scripts --rounds 3
"""

import argparse
import collections
import os
import statistics
import time

import baseline
import cost_meter
import cost_workloads
import harness
import measure
from meta_harness import SECRET, MetaCluster

RULES = ["on", "nopass", "~key:*", "+@all", "-@dangerous"]
BASELINE = "997cb7a"
CALLS = 3000

SCRIPTS = {  # the text and its arguments
    "GET": ["return redis.call('GET', KEYS[1])"],
    "11 GETs": ["local k = KEYS[1] for i = 1, 10 do redis.call('GET', k) end return redis.call('GET', k)"],
    "lock release": ["if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0", "token"],
    "rate limiter": ["""local key = KEYS[1]
                        local count = redis.call('INCRBY', key, ARGV[1])
                        if redis.call('PTTL', key) < 0 then redis.call('PEXPIRE', key, ARGV[2]) end
                        return {count, count <= tonumber(ARGV[3]) and 1 or 0}""", 1, 60000, 100],
}
# The proxy cannot tell from the text which keys these use, so they get the ACL preamble.
SCRIPTS.update({name + " with a computed key": [text.replace("KEYS[1]", "KEYS[#KEYS]"), *args] for name, (text, *args) in SCRIPTS.items()})
SCRIPTS["EXISTS with two computed keys"] = ["return redis.call('EXISTS', KEYS[#KEYS], KEYS[#KEYS])"]
LIBRARY = "#!lua name=bench\nredis.register_function('%s', function(KEYS, ARGV) %s end)"

Row = collections.namedtuple("Row", "call script rules")
TYPICAL = "~app:* +@all -@dangerous"
ROWS = [Row("EVALSHA", script, TYPICAL) for script in SCRIPTS] + [
    Row("EVALSHA", "GET with a computed key", "~* +@all -@dangerous"),
    Row("EVALSHA", "GET with a computed key", "~app:[0-9]* +@all"),
    Row("EVALSHA", "rate limiter with a computed key", "%R~config:* ~jobs:* ~app:* +@all"),
    Row("EVALSHA", "rate limiter with a computed key", "%R~* +@read (~app:* +@all)"),
    Row("EVAL", "GET", TYPICAL),
    Row("EVAL", "rate limiter", TYPICAL),
    Row("EVAL", "rate limiter with a computed key", TYPICAL),
    Row("FCALL", "rate limiter", TYPICAL),
]


def gets_of(user):
    def setup(proxy):
        conns, units = cost_workloads.clients(lambda n: [("GET", "key:%d" % n)])(proxy)
        for conn in conns:
            conn.client.ok("AUTH", user, "")
        return conns, units

    return setup


def show_requests(cluster):
    meter = cost_meter.Instructions(cluster, {"user": ["ann"] + RULES})
    ann, default = (meter.measure(cost_workloads.Row("", "request", gets_of(user), 20))["instructions"] for user in ("ann", "default"))
    meter.stop()
    print("A restricted user's GET takes %.2f times as many proxy instructions." % (ann / default), flush=True)


def node_us(cluster, client, command):
    """Returns the node's CPU time per call. A pipeline leaves the node little other work, so it gives the highest ratios."""
    client.ok(*command)
    with measure.CpuTimer({"node": [cluster.nodes[0].proc.pid]}) as cpu:
        replies = client.pipeline([command] * CALLS)
    assert not any(isinstance(reply, harness.ReplyError) for reply in replies), replies[0]
    return cpu.spent["node"] * 1e6 / CALLS


def log_in(proxy, user):
    client = proxy.client(timeout=120)
    client.ok("AUTH", user, "")
    return client


def command_for(admin, row):
    text, *args = SCRIPTS[row.script]
    if row.call == "FCALL":
        admin.ok("FUNCTION", "LOAD", "REPLACE", LIBRARY % (row.script.replace(" ", "_"), text))
        text = row.script.replace(" ", "_")
    return (row.call, admin.ok("SCRIPT", "LOAD", text) if row.call == "EVALSHA" else text, 1, "app:1", *args)


def show_scripts(options):
    cluster = measure.cluster(1, node_timeout=60000)
    programs = {"Restricted user": None}
    if not options.no_baseline:
        programs["Restricted user, " + BASELINE] = os.path.join(baseline.build(BASELINE), "keyway-proxy")
    proxies = {name: harness.Proxy(cluster, {"workers": 1}, program=program) for name, program in programs.items()}
    admins = {name: proxy.client(timeout=120) for name, proxy in proxies.items()}
    for admin in admins.values():
        harness.wait_until(lambda: admin("EXISTS", "app:1") == 0, 120, "the proxy to reach the node")
    print("| Call | Script | Rules | Default user, node CPU time | %s |" % " | ".join(proxies))
    print("|---" * (4 + len(proxies)) + "|")
    for row in ROWS:
        sides = {}
        for name, proxy in proxies.items():
            admins[name].ok("ACL", "SETUSER", "ann", "reset", "on", "nopass", *row.rules.split())
            sides[name] = (log_in(proxy, "ann"), command_for(admins[name], row))
        sides["default"] = (admins["Restricted user"], sides["Restricted user"][1])
        samples = collections.defaultdict(list)
        for number in range(options.rounds):
            for name in sorted(sides, reverse=number % 2 == 0):
                samples[name].append(node_us(cluster, *sides[name]))
        ratios = ["%.2f" % statistics.median(a / b for a, b in zip(samples[name], samples["default"])) for name in proxies]
        default = "%.1f µs" % statistics.median(samples["default"])
        print("| %s | %s | `%s` | %s | %s |" % (row.call, row.script, row.rules, default, " | ".join(ratios)), flush=True)
        for name in proxies:
            sides[name][0].close()
    for name, proxy in proxies.items():
        admins[name].close()
        proxy.stop()
    cluster.stop()


def show_changes(cluster, users):
    with MetaCluster(3) as meta:
        meta.attach(cluster)
        proxies = [harness.Proxy(None, {"workers": 1, "meta-nodes": meta.addresses(), "meta-secret": SECRET}) for _ in range(2)]
        writer, reader = (proxy.client() for proxy in proxies)
        samples = []
        for n in range(users):
            began = time.monotonic()
            writer.ok("ACL", "SETUSER", n, *RULES)
            while reader("ACL", "DRYRUN", n, "PING") != b"OK":
                pass
            samples.append((time.monotonic() - began) * 1000)
        for name, some in (("the first 50 users", samples[:50]), ("the last 50 of %d" % users, samples[-50:])):
            print("Propagation to another proxy for %s: median %.1f ms, max %.1f ms." % (name, statistics.median(some), max(some)))
        for proxy in proxies:
            proxy.stop()


def main(args):
    parser = argparse.ArgumentParser("./dev bench users", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="Run this many rounds (default: %(default)s)")
    parser.add_argument("--users", type=int, default=1000, help="Create this many users (default: %(default)s)")
    parser.add_argument("--only", choices=["requests", "scripts", "changes"], help="Run only this part")
    parser.add_argument("--no-baseline", action="store_true", help="Do not build or run commit " + BASELINE)
    options = parser.parse_args(args)
    if options.only in (None, "scripts"):
        show_scripts(options)
    if options.only != "scripts":
        cluster = measure.cluster(3, node_timeout=15000)
        if options.only != "changes":
            show_requests(cluster)
        if options.only != "requests":
            show_changes(cluster, options.users)
        cluster.stop()
