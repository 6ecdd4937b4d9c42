#!/usr/bin/python3
"""Usage: screenshots.py DIRECTORY [SECONDS]

Takes screenshots of the status page. Run it on an idle host, because the page shows the latency.

It starts a cluster and runs traffic for SECONDS (default: 320, which fills the charts). readme.png shows that healthy cluster, and
is the source of docs/images/status-page.png. The others add locks, a slot migration and finally a failed shard. They cover
desktop and phone, light and dark.
"""

import math
import os
import random
import sys
import threading
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "support"))

import harness
import meta_harness
import web


def command():
    rank = int(random.paretovariate(0.5))
    return random.choice([("GET", "product:%d" % rank), ("HINCRBY", "cart:%d" % (4200 + rank), "items", 1),
                          ("SET", "session:%d" % random.randrange(50000), "x" * 100), ("ZINCRBY", "board:%d" % rank, 1, "ann")])


def traffic(proxy, seconds, stop):
    clients, end = [proxy.client() for _ in range(16)], time.monotonic() + seconds
    while (now := time.monotonic()) < end and not stop.is_set():
        batch = int(30 + 10 * math.sin(now / 35) + 4 * math.sin(now / 9))
        random.choice(clients).pipeline([command() for _ in range(batch)])
        time.sleep(0.01)


def main(directory, seconds="320"):
    cluster, meta = harness.Cluster(3, 1), meta_harness.MetaCluster(3, start=False)
    for node in meta.nodes:
        node.directives |= {"metrics-port": harness.free_port()}
    meta.start()
    meta.attach(cluster)
    port, settings = harness.free_port(), {"meta-nodes": meta.addresses(), "meta-secret": meta_harness.SECRET}
    proxy, other = (harness.Proxy(cluster, {**settings, "metrics-port": p}) for p in (port, 0))
    proxy.client().ok("CONFIG", "SET", "maxmemory", "2gb")
    stop = threading.Event()
    traffic(other, 1, stop)
    browser = web.Browser()
    # The traffic continues during the screenshots, because the page shows the current rates.
    load = threading.Thread(target=traffic, args=(proxy, math.inf, stop), daemon=True)
    load.start()
    time.sleep(float(seconds))

    def shoot(name, url="http://127.0.0.1:%d/" % port, height=None, **view):
        browser.open(url, **view)
        browser.wait_text("#hotKeys", "Share")
        harness.wait_until(lambda: browser.run("document.querySelector('#nodes td:nth-child(7)').textContent").endswith("%"))  # CPU needs two samples
        browser.run("document.querySelector('#spans button').click()")  # the last 5 minutes
        browser.screenshot(os.path.join(directory, name + ".png"), height)
        assert not browser.page_errors(), browser.page_errors()

    shoot("readme", width=1200, height=1096)
    browser.wait_text("header", "Healthy")
    assert b"total_error_replies:0\r\n" in proxy.client().ok("INFO", "stats"), "readme.png shows errors"

    clients = [proxy.client() for _ in range(8)]
    for i, c in enumerate(clients[:7]):
        c.cmd("LOCK", "ACQUIRE", ("invoice:2041", "cron:reports", "deploy")[i * i % 7 % 3], "OWNER", "worker-%d" % i, "PX", 600000, "WAIT", 600000)
    c = clients[-1]
    meta.leader().keyway("FAILOVER", cluster.primary_of(2).addr)
    c.ok("EVAL", "for i = 1, 5e6 do end", 1, "board:1")
    c.ok("KEYWAY", "RESHARD", 2000, "FROM", cluster.primary_of(0).addr, "TO", cluster.primary_of(1).addr)
    harness.wait_until(lambda: b"moved=0" not in c.ok("KEYWAY", "OPS")[0][-1])
    c.ok("KEYWAY", "PAUSE", "move")

    for scheme in ("light", "dark"):
        shoot("desktop-" + scheme, scheme=scheme)
        shoot("phone-" + scheme, scheme=scheme, width=390)
    stop.set()
    load.join()
    primary = cluster.primary_of(2)
    for node in cluster.replicas_of(primary) + [primary]:
        node.kill()
    shoot("meta-degraded", "http://default:%s@127.0.0.1:%d/" % (meta_harness.SECRET, meta.followers()[0].directives["metrics-port"]), scheme="dark")
    browser.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
