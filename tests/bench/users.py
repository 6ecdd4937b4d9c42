"""
Measure the cost of ACL checks for a restricted user:

* the proxy's instructions per GET, relative to the default user
* the run time of the user's scripts, as reported by the Redis node
* the time until ACL SETUSER on one proxy takes effect on another, with three metadata nodes
"""

import argparse
import statistics
import time

import cost_meter
import cost_workloads
import harness
from families import CALLS, SCRIPTS
from meta_harness import SECRET, MetaCluster

RULES = ["on", "nopass", "~key:*", "+@all", "-@dangerous"]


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


def node_us(proxy, node, user, call, text):
    with proxy.client() as client:
        client.ok("AUTH", user, "")
        sha1 = client.ok("SCRIPT", "LOAD", text)
        node("CONFIG", "RESETSTAT")
        assert not any(client.pipeline([(call, text if call == "eval" else sha1, 1, "key:1")] * CALLS))
    return float(node("INFO", "commandstats").decode().split("cmdstat_%s:" % call)[1].split("usec_per_call=")[1].split(",")[0])


def show_scripts(cluster, rounds):
    proxy = harness.Proxy(cluster, {"workers": 1, "user": ["ann"] + RULES})
    node = cluster.owner(harness.slot_of("key:1"))
    for call in ("evalsha", "eval"):
        for commands, text in SCRIPTS.items():
            samples = [[node_us(proxy, node, user, call, text) for user in ("ann", "default")] for _ in range(rounds)]
            ann, default = map(statistics.median, zip(*samples))
            print("%s (commands: %d) takes %.1f µs on the Redis node instead of %.1f µs." % (call.upper(), commands, ann, default), flush=True)
    proxy.stop()


def show_changes(cluster, users):
    with MetaCluster(3) as meta:
        meta.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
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
    options = parser.parse_args(args)
    cluster = harness.Cluster(3, node_timeout=15000)
    show_requests(cluster)
    show_scripts(cluster, options.rounds)
    show_changes(cluster, options.users)
    cluster.stop()
