"""
Compare a hot restart of the proxy with a plain restart, under load.

Each connection increments its own key, one request at a time, and checks every result. A plain restart sends SIGTERM and
starts the proxy again as soon as it has exited. Its clients reconnect immediately. The pause is the highest latency of any
request. It includes the queueing delay of the load itself, which the row without a restart shows.
"""

import argparse
import statistics
import time

import harness
import preflight
import processes
import restart_harness

STEADY_S = 0.5


def hot_restart(proxy):
    status = restart_harness.upgrade(proxy).wait()
    assert status == 0, "the old proxy exited with status %d" % status


def plain_restart(proxy):
    proxy.stop()
    proxy.start()


CASES = {"No restart": lambda proxy: time.sleep(STEADY_S), "Hot restart": hot_restart, "Plain restart": plain_restart}


def measure(load, proxy, restart):
    """Returns the errors, the reconnects and the pause in milliseconds."""
    time.sleep(STEADY_S)
    errors, reconnects = load.errors, load.reconnects
    load.take_longest()
    restart(proxy)
    load.wait_for_all()
    return load.errors - errors, load.reconnects - reconnects, load.take_longest() * 1000


def main(args):
    parser = argparse.ArgumentParser("./dev bench restart", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--connections", type=int, default=1000, help="Keep this many connections busy (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=10, help="Restart this many times in each way (default: %(default)s)")
    options = parser.parse_args(args)
    if options.connections < 1 or options.rounds < 1:
        parser.error("--connections and --rounds must be at least 1")
    preflight.end()
    processes.adopt_daemons()
    proxy = harness.Proxy(harness.Cluster(3), {"workers": 2, "metrics-port": 0, "maxclients": options.connections + 100})
    load = restart_harness.Load(proxy.port, options.connections)
    rounds = [[measure(load, proxy, restart) for restart in CASES.values()] for _ in range(options.rounds)]
    load.stop()
    print("%d connections, %d rounds. Errors and reconnects are totals.\n" % (options.connections, options.rounds))
    print("| | Errors | Reconnects | Median pause | Longest pause |\n|---|--:|--:|--:|--:|")
    for title, results in zip(CASES, zip(*rounds)):
        errors, reconnects, pauses = zip(*results)
        print("| %s | %d | %d | %.0f ms | %.0f ms |" % (title, sum(errors), sum(reconnects), statistics.median(pauses), max(pauses)))
