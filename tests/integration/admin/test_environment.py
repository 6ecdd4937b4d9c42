"""Directives from the environment, for both servers."""

import os
import re
import subprocess
import unittest


import harness
from harness import bin_path, free_port, wait_until


def variable(directive):
    return "KEYWAY_" + directive.upper().replace("-", "_")


def environment(directives):
    return dict(os.environ, **{variable(name): str(value) for name, value in directives.items()})


class TestEnvironment(unittest.TestCase):
    def start(self, program, directives, *args, password=None):
        """Starts a server on a port from the environment. Returns a client, and the path of its standard output."""
        directory, port = harness.temp_dir("environment"), free_port()
        output = os.path.join(directory, "stdout")
        env = environment({"port": port, "metrics-port": 0, **directives(port)})
        with open(output, "wb") as out:
            process = harness.spawn([bin_path(program), *args], out, subprocess.DEVNULL, cwd=directory, env=env)
        self.addCleanup(harness.stop_process, process)
        client = wait_until(lambda: harness.Client(port, password=password), 30, program)
        self.addCleanup(client.close)
        return client, output

    def test_proxy_takes_every_kind_of_directive(self):
        path = os.path.join(harness.temp_dir("conf"), "proxy.conf")
        with open(path, "w") as f:
            f.write("timeout 11\n")
        directives = {
            "cluster-nodes": "127.0.0.1:%d" % free_port(),
            "requirepass": "two words",
            "proto-max-bulk-len": "2mb",
            "read-from": "nearest",
            "cluster-client-username": '""',
            "user": "ann on >secret ~* +@all\n\nbob on >other ~b:* +get\n",
            "timeout": 22,
            "maxclients": 33,
            "slowlog-max-len": "",
            "cluster-port": "tcp://10.0.0.1:7479",  # from a Kubernetes service named keyway-cluster
            "family": "unrelated",
        }
        c, output = self.start("keyway-proxy", lambda port: directives, path, "--maxclients", "44", password="two words")
        expected = {"proto-max-bulk-len": 2097152, "read-from": "nearest", "cluster-client-username": "", "timeout": 11}
        expected.update({"maxclients": 44, "slowlog-max-len": 128, "cluster-port": 0})
        for name, value in expected.items():
            self.assertEqual(c("CONFIG", "GET", name), [name.encode(), str(value).encode()])
        self.assertEqual(c("ACL", "USERS"), [b"ann", b"bob", b"default"])
        self.assertGreater(os.path.getsize(output), 0)

    def test_metadata_node_needs_no_arguments(self):
        def directives(port):
            raft_port = free_port()
            peers = "7=127.0.0.1:%d:%d" % (port, raft_port)
            return {"id": 7, "raft-port": raft_port, "peers": peers, "meta-secret": "long enough", "keep-lost": "yes", "dir": "data"}

        c, _ = self.start("keyway-meta", directives, password="long enough")
        self.assertEqual(c("CONFIG", "GET", "keep-lost"), [b"keep-lost", b"yes"])
        self.assertEqual(c("CONFIG", "GET", "id"), [b"id", b"7"])

    def test_every_directive_is_read_and_an_error_names_the_variable(self):
        """No directive accepts a value of this length."""
        value = "x " * 8000
        for program in ("keyway-proxy", "keyway-meta"):
            usage = subprocess.check_output([bin_path(program), "--help"], text=True)
            for directive in re.findall(r"^  --(\S+) <", usage, re.M):
                done = subprocess.run([bin_path(program)], env=environment({directive: value}), capture_output=True, text=True, timeout=60)
                self.assertRegex(done.stderr, "^%s: %s:" % (program, variable(directive)))
