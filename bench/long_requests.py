"""Workloads that consist of single large requests: a very large value, and an MGET of many keys.

They measure the proxy's memory and CPU time, so a plain Python client is enough and bench_load is not needed.
"""

import statistics
import time

import harness
import measure

MB = 1 << 20
BLOCK = bytes(range(256)) * (MB // 256)
VALUE = "v" * 64
SCRATCH = memoryview(bytearray(MB))


def receive(client, size):
    """Reads exactly `size` bytes. The returned buffer is valid until the next call."""
    buffer = SCRATCH[:size]
    got = 0
    while got < size:
        more = client.sock.recv_into(buffer[got:])
        if not more:
            raise harness.ConnectionClosed("closed after %d of %d bytes" % (got, size))
        got += more
    return buffer


def expect(client, wanted):
    """Checks that the next bytes equal `wanted`. Raises ReplyError for an error reply."""
    begin = bytes(receive(client, min(len(wanted), 5)))
    if begin[:1] == b"-" != wanted[:1]:
        rest = client.sock.recv(200)
        raise harness.ReplyError((begin[1:] + rest).decode("latin1").split("\r\n")[0])
    if begin + bytes(receive(client, len(wanted) - len(begin))) != wanted:
        raise AssertionError("the value read differs from the value written")


def one_value(target, megabytes):
    """Writes one value and reads it back. Returns the times and the growth of the proxy's peak memory."""
    pid = target.pids[0]
    size = b"$%d\r\n" % (megabytes * MB)
    with target.client() as client:
        client.ok("GET", "large")
        measure.reset_peak(pid)
        before = measure.peak_bytes(pid)
        times = [time.monotonic()]
        client.send(b"*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n" + size)
        for _ in range(megabytes):
            client.send(BLOCK)
        client.send(b"\r\n")
        expect(client, b"+OK\r\n")
        times.append(time.monotonic())
        client.cmd("GET", "large")
        expect(client, size)
        for _ in range(megabytes):
            expect(client, BLOCK)
        expect(client, b"\r\n")
        times.append(time.monotonic())
        grown = max(0, measure.peak_bytes(pid) - before)
        client.ok("UNLINK", "large")
    return {"megabytes": megabytes, "growth_mb": grown / MB, "write_seconds": times[1] - times[0], "read_seconds": times[2] - times[1]}


def key(number):
    return "mget:%d" % number


def write_keys(target, count):
    """Creates the keys for many_keys(), 1,000 per request."""
    with target.client() as client:
        for first in range(0, count, 1000):
            args = [arg for number in range(first, min(first + 1000, count)) for arg in (key(number), VALUE)]
            client.ok("MSET", *args)


def many_keys(target, keys, requests):
    """Sends cross-slot MGETs of `keys` keys, one at a time. Returns the proxy's CPU time and the elapsed time per key.
    """
    request = harness.encode("MGET", *[key(number) for number in range(keys)])
    header = b"*%d\r\n" % keys
    value = b"$%d\r\n%s\r\n" % (len(VALUE), VALUE.encode())
    batch = value * min(keys, 1000)
    times = []
    with target.client() as client:
        with measure.CpuTimer({"proxy": target.pids, "redis": target.backend.pids}) as cpu:
            for _ in range(requests):
                began = time.monotonic()
                client.send(request)
                expect(client, header)
                for _ in range(keys // 1000):
                    expect(client, batch)
                times.append(time.monotonic() - began)
    return {"requests": requests, "keys": keys, "key_cpu_us": cpu.spent["proxy"] * 1e6 / (requests * keys),
            "key_us": statistics.median(times) * 1e6 / keys, "redis_cpu": cpu.spent["redis"]}
