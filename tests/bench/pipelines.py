"""
Compare Keyway with standalone Redis for clients that send an entire pipeline before reading any reply. The clients use
small socket buffers. The goal is to finish every pipeline that Redis finishes, in at most 1.5 times as long.
"""

import argparse
import socket
import statistics
import time

import harness
import measure

BUFFER = 64 * 1024


def encode_gets(keys, count):
    return b"".join(harness.encode("GET", keys[i % len(keys)]) for i in range(count))


def raw(port, data, size):
    """Writes all of `data` before reading, and returns the seconds until `size` bytes have arrived."""
    with socket.socket() as sock:
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            sock.setsockopt(socket.SOL_SOCKET, option, BUFFER)
        sock.settimeout(120)
        sock.connect((harness.HOST, port))
        began = time.perf_counter()
        sock.sendall(data)
        while size > 0:
            got = len(sock.recv(1 << 20))
            if not got:
                raise SystemExit("bench: The connection closed with %d bytes outstanding." % size)
            size -= got
        return time.perf_counter() - began


def redis_py(port, keys, count):
    import redis

    with redis.Redis(harness.HOST, port) as client:
        pipe = client.pipeline(transaction=False)
        for i in range(count):
            pipe.get(keys[i % len(keys)])
        began = time.perf_counter()
        replies = pipe.execute()
        assert len(replies) == count and None not in replies
        return time.perf_counter() - began


def workloads():
    small, large = ["s%d" % i for i in range(100)], ["l%d" % i for i in range(100)]
    gets = encode_gets(large, 20000)
    sets = b"".join(harness.encode("SET", large[i % 100], b"v" * 1024) for i in range(200000))
    return small, large, [
        ("20,000 GETs of 1 KB", lambda port: raw(port, gets, 20000 * (1024 + 9))),
        ("100,000 GETs of 200 bytes with redis-py", lambda port: redis_py(port, small, 100000)),
        ("200,000 SETs of 1 KB", lambda port: raw(port, sets, 200000 * 5)),
    ]


def main(args):
    parser = argparse.ArgumentParser(prog="./dev bench pipelines", description=__doc__)
    parser.add_argument("--rounds", type=int, default=7, help="Run this many rounds (default: %(default)s)")
    options = parser.parse_args(args)
    small, large, rows = workloads()
    cluster = measure.cluster()
    with harness.Server() as plain:
        proxy = harness.Proxy(cluster.addresses(), {"workers": 1})
        targets = {"Redis": plain, "Keyway": proxy}
        for target in targets.values():
            with target.client() as client:
                for key in small:
                    client.ok("SET", key, b"v" * 200)
                for key in large:
                    client.ok("SET", key, b"v" * 1024)
        print("| Pipeline | Redis, s | Keyway, s | Keyway / Redis | Redis CPU, s | Proxy CPU, s |")
        print("|---|---|---|---|---|---|")
        for name, work in rows:
            seen = {label: [] for label in targets}
            used = {label: [] for label in targets}
            for i in range(options.rounds):
                for label in sorted(targets, reverse=i % 2 == 0):
                    before = measure.cpu_seconds([targets[label].proc.pid])
                    seen[label].append(work(targets[label].port))
                    used[label].append(measure.cpu_seconds([targets[label].proc.pid]) - before)
            ratio = statistics.median(k / r for k, r in zip(seen["Keyway"], seen["Redis"]))
            cells = ["%.2f (%.2f-%.2f)" % (statistics.median(seen[w]), min(seen[w]), max(seen[w])) for w in targets]
            cells += ["%.2f" % ratio] + ["%.2f" % statistics.median(used[w]) for w in targets]
            print("| %s | %s |" % (name, " | ".join(cells)), flush=True)
        proxy.stop()
    cluster.stop()
