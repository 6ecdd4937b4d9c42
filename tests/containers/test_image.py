"""The container image, run by Podman on the host's network."""

import os
import pathlib
import re
import unittest
import urllib.request

import pytest

import harness
import podman
from harness import free_port, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.packages]

LOCKED_DOWN = ("--network", "host", "--read-only", "--cap-drop", "ALL", "--security-opt", "no-new-privileges")


def volume():
    path = harness.temp_dir("volume")
    os.chown(path, 10001, 10001)
    return "--volume=%s:/data" % path


def env(**variables):
    return ["--env=KEYWAY_%s=%s" % (name.upper(), value) for name, value in variables.items()]


def print_logs(container):
    """Prints both output streams, and the log files on the volume, of which the demo shows only the last lines."""
    done = podman.call("logs", container.id)
    print("---- container %.12s\n%s%s" % (container.id, done.stdout, done.stderr))
    for directory in podman.run("inspect", "--format", "{{range .Mounts}}{{println .Source}}{{end}}", container.id).splitlines():
        for path in sorted(pathlib.Path(directory).rglob("*.log")):
            print("---- %s\n%s" % (path, path.read_text(errors="replace")))


def wait_for_log(container, text):
    def logged():
        assert container.state("Running") == "true", "the container has exited"
        return text in container.logs()

    try:
        wait_until(logged, 120, "the log to contain " + text)
    except AssertionError:
        print_logs(container)
        raise


class TestImage(unittest.TestCase):
    TEST_TIMEOUT = 3600

    def check_demo(self, image):
        port = free_port()
        options = [*LOCKED_DOWN, volume(), *env(port=port, requirepass="open sesame"), image]
        demo = podman.Container(*options)
        wait_for_log(demo, "Connect:")
        # Not 127.0.0.1, because a published port arrives on another address too.
        with harness.Client(port, "127.0.0.2", password="open sesame") as c:
            c.ok("MSET", "user:1", "ann", "user:4", "eve")
            c.ok("RENAME", "user:1", "user:4")  # needs the module and the metadata service
        self.assertIn("healthy", podman.run("exec", demo.id, "keyway-cli", "status"))
        with harness.Client(port, password="open sesame") as c:
            self.assertIn("'hot-restart-timeout' is 0", str(c("KEYWAY", "UPGRADE")))
        self.assertEqual(demo.stop(), 0)
        self.assertNotIn("SIGKILL", demo.logs())

        demo = podman.Container(*options)
        wait_for_log(demo, "Connect:")
        with harness.Client(port, password="open sesame") as c:
            self.assertEqual(c("GET", "user:4"), b"ann")
            wait_until(lambda: {b"durable:auto", b"shards_protected:3"} <= set(c.ok("INFO", "keyway").split()), 60, "every shard to be protected")
        return demo

    def test_demo_cluster(self):
        demo = self.check_demo(podman.image())

        # The killed node is an orphan, so only PID 1 can reap it.
        processes = podman.run("top", demo.id, "pid", "user", "args")
        self.assertNotIn("root", processes)
        pid = re.search(r"^(\d+) .*redis-server", processes, re.M)[1]
        podman.run("exec", demo.id, "sh", "-c", "kill -9 " + pid)
        wait_until(lambda: podman.call("exec", demo.id, "test", "-e", "/proc/" + pid).returncode == 1, 30, "the node to be reaped")
        wait_for_log(demo, "Connection lost")

        podman.run("exec", demo.id, "sh", "-c", "kill -9 $(cat .keyway/local/proxy.pid)")
        self.assertEqual(podman.run("wait", demo.id), "1")

    def test_valkey(self):
        if podman.RELEASE == "bookworm":
            self.skipTest("Debian 12 has no Valkey")
        demo = self.check_demo(podman.image(server="valkey"))
        self.assertIn("Valkey", podman.run("exec", demo.id, "redis-server", "--version"))

    def test_one_program_per_container(self):
        image, password = podman.image(), 'a "hard" $password\\'
        redis_port, bus_port, meta_port, raft_port, port, metrics_port = (free_port() for _ in range(6))
        common = [*LOCKED_DOWN, *env(cluster_username="keyway", cluster_password=password, meta_secret="long enough")]
        meta_address = "127.0.0.1:%d" % meta_port
        redis = podman.Container(*common, volume(), image, "redis-node", "--port", str(redis_port), "--cluster-port", str(bus_port))
        settings = env(port=meta_port, raft_port=raft_port, peers="1=%s:%d" % (meta_address, raft_port), metrics_port=0)
        meta = podman.Container(*common, volume(), *settings, image, "keyway-meta")
        # Without tini, the proxy itself is PID 1.
        settings = env(port=port, meta_nodes=meta_address, metrics_port=metrics_port, log_format="json")
        proxy = podman.Container(*common, *settings, "--entrypoint", "keyway-proxy", image)
        wait_for_log(redis, "Ready to accept connections")
        self.assertNotIn("hard", podman.run("top", redis.id, "args"))
        podman.run("run", "--rm", *podman.ULIMITS, *common, image, "keyway-cli", "create", "127.0.0.1:%d" % redis_port, "--meta", meta_address)

        wait_until(lambda: urllib.request.urlopen("http://127.0.0.1:%d/readyz" % metrics_port).status == 200, 60, "the proxy")
        with harness.Client(port) as c:
            c.ok("SET", "k", "v")
        self.assertRegex(proxy.logs(), r"^\{")
        self.assertNotEqual(meta.logs(), "")
        self.assertEqual([container.stop() for container in (proxy, meta, redis)], [0, 0, 0])
