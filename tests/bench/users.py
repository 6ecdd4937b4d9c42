"""
`./dev bench users`: what it costs that a user may not do everything, and how soon another proxy knows of a change.

* instructions of the proxy for a GET of such a user, as a multiple of those for the default user;
* the time of its scripts at their node, as that one counts;
* the time from ACL SETUSER at one proxy until another one has the rule, with three metadata nodes.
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
    def make(proxy):
        talkers, units = cost_workloads.clients(lambda n: [("GET", "key:%d" % n)])(proxy)
        for talker in talkers:
            talker.client.ok("AUTH", user, "")
        return talkers, units

    return make


def show_requests(cluster):
    meter = cost_meter.Instructions(cluster, {"user": ["ann"] + RULES})
    ann, default = (meter.measure(cost_workloads.Row("", "request", gets_of(user), 20))["instructions"] for user in ("ann", "default"))
    meter.stop()
    print("GET takes the proxy %.2f times the instructions." % (ann / default), flush=True)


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
            print("%s with %d commands takes its node %.1f us in place of %.1f." % (call.upper(), commands, ann, default), flush=True)
    proxy.stop()


def show_changes(cluster, users):
    with MetaCluster(3) as meta:
        meta.leader().keyway("ATTACH", cluster.nodes[0]("CLUSTER", "NODES"))
        proxies = [harness.Proxy(None, {"workers": 1, "meta-nodes": meta.addresses(), "meta-secret": SECRET}) for _ in range(2)]
        here, there = (proxy.client() for proxy in proxies)
        samples = []
        for n in range(users):
            began = time.monotonic()
            here.ok("ACL", "SETUSER", n, *RULES)
            while there("ACL", "DRYRUN", n, "PING") != b"OK":
                pass
            samples.append((time.monotonic() - began) * 1000)
        for name, some in (("the first 50 users", samples[:50]), ("the last 50 of %d" % users, samples[-50:])):
            print("Another proxy has each of %s after %.1f ms, at most %.1f." % (name, statistics.median(some), max(some)))
        for proxy in proxies:
            proxy.stop()


def main(words):
    parser = argparse.ArgumentParser("./dev bench users", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="how often the two users take turns (%(default)s)")
    parser.add_argument("--users", type=int, default=1000, help="how many are made (%(default)s)")
    options = parser.parse_args(words)
    cluster = harness.Cluster(3, node_timeout=15000)
    show_requests(cluster)
    show_scripts(cluster, options.rounds)
    show_changes(cluster, options.users)
    cluster.stop()
