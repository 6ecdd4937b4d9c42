"""--check-config of both servers, and durations with units."""

import socket
import subprocess

import pytest

from harness import ProxyTest, bin_path

pytestmark = pytest.mark.core

META = "peers 1=127.0.0.1:7380\n"


def check(program, text, directory):
    (directory / "test.conf").write_text(text)
    argv = [bin_path("keyway-" + program), "--check-config", "test.conf"]
    return subprocess.run(argv, capture_output=True, text=True, cwd=directory, timeout=60)


@pytest.mark.parametrize("program, text", [("proxy", ""), ("meta", "peers 1=127.0.0.1:{port}\nraft-port 1\nannounce a\ndir data\n")])
def test_a_valid_configuration_has_no_side_effects(program, text, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        result = check(program, (text + "port {port}\nlogfile log\npidfile pid\n").format(port=taken.getsockname()[1]), tmp_path)
    assert (result.returncode, result.stdout, result.stderr) == (0, "The configuration is valid.\n", "")
    assert [path.name for path in tmp_path.iterdir()] == ["test.conf"]


@pytest.mark.parametrize(
    "program, text, status, message",
    [
        ("proxy", "prot 1", 2, "test.conf:1"),
        ("proxy", "port 7000\ncluster-port 7000", 2, "Port conflict"),
        ("proxy", "tls-port 7000\ntls-cert-file no.crt\ntls-key-file no.key", 2, "TLS"),
        ("proxy", "user ann on sometimes", 2, "ann"),
        ("proxy", "user ann on -flushal", 0, "will exit unless"),
        ("proxy", "logfile no/log", 2, "Cannot open log file"),
        ("proxy", "logfile .", 2, "Is a directory"),
        ("proxy", "port 7000\nmetrics-port 7000", 2, "'metrics-port' 7000 is also used by 'port'"),
        ("proxy", "sentinel-port 7000\nmetrics-port 7000", 2, "'metrics-port' 7000 is also used by 'sentinel-port'"),
        ("proxy", "unixsocket no/socket", 0, "will exit unless that directory exists"),
        ("meta", META + "logfile .", 1, "Is a directory"),
        ("meta", META + "metrics-port 17380", 1, "'metrics-port' 17380 is also used by 'raft-port'"),
        ("meta", META + "announce a\nraft-port 7380", 1, "'raft-port' 7380 is also used by 'port'"),
        ("meta", "", 1, "'peers' is not set"),
        ("meta", META + "election-timeout 0.09s", 1, "must be between 100 and"),
        ("meta", META + "tls-port 7000\ntls-cert-file no.crt\ntls-key-file no.key", 1, "tls-"),
    ],
)
def test_problems_are_reported(program, text, status, message, tmp_path):
    result = check(program, text, tmp_path)
    assert result.returncode == status and message in result.stderr, result.stderr


@pytest.mark.parametrize("text", ["port 9379", "port 7000\nmetrics-port 7000\nmetrics-bind 127.0.0.2", "unixsocket socket"])
def test_listeners_that_would_start_are_accepted(text, tmp_path):
    result = check("proxy", text, tmp_path)
    assert (result.returncode, result.stderr) == (0, "")


class Durations(ProxyTest):
    DIRECTIVES = {"request-timeout": "1m30s"}

    def get(self, c, name):
        return c.ok("CONFIG", "GET", name)[1].decode()

    def test_units(self):
        c = self.client()
        self.assertEqual(self.get(c, "request-timeout"), "90000")
        for name, text, value in (
            ("script-kill-after", "250", "250"), ("script-kill-after", "250ms", "250"), ("script-kill-after", "1.5S", "1500"),
            ("tcp-keepalive", "1d", "86400"), ("tcp-keepalive", "1h2m", "3720"), ("tcp-keepalive", "2000ms", "2"),
            ("slowlog-log-slower-than", "5ms7us", "5007"), ("slowlog-log-slower-than", "-1", "-1"),
        ):  # fmt: skip
            c.ok("CONFIG", "SET", name, text)
            self.assertEqual(self.get(c, name), value, text)
        c.ok("CONFIG", "SET", "client-output-buffer-limit", "pubsub 2 1 2m")
        self.assertIn("pubsub 2 1 120", self.get(c, "client-output-buffer-limit"))

    def test_errors(self):
        c = self.client()
        self.assertIn("whole number of seconds", c("CONFIG", "SET", "timeout", "500ms").text)
        self.assertIn("must be between", c("CONFIG", "SET", "connect-timeout", "2m").text)
        for text in ("", "s", "5x", "5 s", "1m30", ".5s", "5.s", "-5s", "1.5", "9" * 18 + "d"):
            self.assertIn("couldn't be parsed", c("CONFIG", "SET", "timeout", text).text, text)
        self.assertError(c("CONFIG", "SET", "maxclients", "5s"), "ERR")
