"""
Compare the CPU time per TLS request of Keyway, HAProxy and Redis's own TLS port.

Keyway (one worker) and HAProxy (one thread, TCP mode) terminate TLS in front of a single Redis node. All three use the same
P-256 certificate and cipher suite, without client certificates. redis-benchmark generates the load. Results are the median
and range of the user and system CPU time of the process that terminates TLS. For Redis, that includes running the command.
"""

import argparse
import os
import statistics
import subprocess

import harness
import measure
import preflight
from tls_harness import Authority

SUITE = "TLS_AES_128_GCM_SHA256"
HAPROXY = """
global
    nbthread 1
    maxconn 400
listen redis
    mode tcp
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    bind {host}:{port} ssl crt {pem} ciphersuites {suite}
    server node {node}
"""

# (title, requests, clients, pipeline depth, command, value size in bytes)
LOADS = [
    ("GET, 1 client", 10000, 1, 1, "get", 100),
    ("GET, 50 clients", 50000, 50, 1, "get", 100),
    ("SET, 50 clients", 50000, 50, 1, "set", 100),
    ("GET, 50 clients, pipeline 16", 400000, 50, 16, "get", 100),
    ("GET, 50 clients, pipeline 128", 1280000, 50, 128, "get", 100),
    ("GET of 100 kB, 10 clients", 4000, 10, 1, "get", 100000),
    ("SET of 100 kB, 10 clients", 4000, 10, 1, "set", 100000),
]
CONNECTIONS = 300


def start_haproxy(certificate, node):
    directory, port = harness.temp_dir("haproxy"), harness.free_port()
    config = os.path.join(directory, "haproxy.cfg")
    os.link(certificate.key, certificate.cert + ".key")  # HAProxy expects the key at this path
    with open(config, "w") as f:
        f.write(HAPROXY.format(host=harness.HOST, port=port, pem=certificate.cert, suite=SUITE, node=node.addr))
    process = harness.spawn(["/usr/sbin/haproxy", "-db", "-f", config], None, None)
    harness.wait_until(lambda: harness.Client(port), what="haproxy").close()
    return process.pid, port


def requests(node, count, clients, depth, command, size):
    def load(port, ca):
        node("SET", "key:__rand_int__", bytes(size))
        argv = ["redis-benchmark", "-p", port, "-n", count, "-c", clients, "-P", depth, "-t", command, "-d", size, "-q"]
        subprocess.run(list(map(str, argv + (["--tls", "--cacert", ca.cert] if ca else []))), check=True, capture_output=True)
        return count

    return load


def connections(resume):
    def load(port, ca):
        context, session = ca and ca.client_context(), None
        for _ in range(CONNECTIONS):
            with harness.Client(port, tls=context, session=session) as c:
                c.ok("EXISTS", "key")
                if ca and resume:
                    assert not session or c.sock.session_reused, "port %d did not resume a session" % port
                    session = c.sock.session
        return CONNECTIONS

    return load


def microseconds(load, pid, port, ca):
    before = measure.cpu_seconds([pid])
    count = load(port, ca)
    return (measure.cpu_seconds([pid]) - before) * 1e6 / count


def main(args):
    parser = argparse.ArgumentParser("./dev bench tls", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="Run this many rounds (default: %(default)s)")
    options = parser.parse_args(args)
    preflight.end()
    ca, node_port, proxy_port = Authority(), harness.free_port(), harness.free_port()
    certificate = ca.issue("server")
    tls = {"tls-cert-file": certificate.cert, "tls-key-file": certificate.key, "tls-auth-clients": "no", "tls-ciphersuites": SUITE}
    cluster = measure.cluster(1, 0, config={"tls-port": node_port, **tls})  # only TLS is measured
    node, proxy = cluster.nodes[0], harness.Proxy(cluster, {"workers": 1, "tls-port": proxy_port, **tls})
    columns = {
        "Keyway": (proxy.pid, proxy_port, ca),
        "haproxy": (*start_haproxy(certificate, node), ca),
        "redis-server": (node.proc.pid, node_port, ca),
        "Keyway without TLS": (proxy.pid, proxy.port, None),
    }
    rows = [(title, requests(node, *load)) for title, *load in LOADS]
    rows += [("New connection, full handshake", connections(False)), ("New connection, resumed session", connections(True))]
    print("| CPU time, µs | %s | Keyway / haproxy |\n%s|" % (" | ".join(columns), "|---" * (len(columns) + 2)))
    for title, load in rows:
        samples = list(zip(*([microseconds(load, *column) for column in columns.values()] for _ in range(options.rounds))))
        medians = list(map(statistics.median, samples))
        digits = 2 if medians[0] < 3 else 1 if medians[0] < 50 else 0
        cells = ["{1:.{0}f} ({2:.{0}f}-{3:.{0}f})".format(digits, median, min(values), max(values)) for median, values in zip(medians, samples)]
        print("| %s | %s | %.2f |" % (title, " | ".join(cells), medians[0] / medians[1]), flush=True)
