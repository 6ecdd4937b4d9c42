"""Text files as other editors and systems save them."""

import os
import subprocess
from pathlib import Path

import pytest

import harness
from harness import Proxy, ProxyTest, Server, bin_path, temp_dir
from tls_harness import Authority

pytestmark = [pytest.mark.core, pytest.mark.once]

SAME = {
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "no final newline": lambda text: text.rstrip("\n").encode(),
}
REJECTED = {"UTF-16": lambda text: text.encode("utf-16"), "UTF-16 without a mark": lambda text: text.encode("utf-16-le")}


def run(program, *args, env=None):
    argv = [bin_path(program), *map(str, args)]
    return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env={**os.environ, **(env or {})}, timeout=60 * harness.TIME_SCALE)


def check_proxy(*args):
    return run("keyway-proxy", *args, "--cluster-nodes", "127.0.0.1:1", "--port", harness.free_port(), "--metrics-port", 0, "--check-config")


def save(content):
    path = Path(temp_dir("saved")) / "file"
    path.touch(0o600)
    path.write_bytes(content)
    return path


def assert_reads_all_forms(text, use):
    for name, encode in {**SAME, **REJECTED}.items():
        done = use(save(encode(text)))
        assert (done.returncode == 0) == (name in SAME), (name, done.stdout)
        assert name in SAME or "is not UTF-8" in done.stdout and "UTF-16" in done.stdout, (name, done.stdout)


@pytest.fixture(scope="module")
def source():
    with Server(password="secret") as server:
        yield server


def assess(server, *args, **env):
    return run("keyway-cli", "assess", server.addr, "--duration", "100ms", *args, env=env)


def test_configuration_and_acl_file():
    assert_reads_all_forms("# Shop\nrequirepass secret\ntimeout 5\n", check_proxy)
    assert_reads_all_forms("# The shop\nuser shop on >secret ~* +@all\n  # nobody else\n", lambda path: check_proxy("--aclfile", path))


def test_no_break_space_is_named():
    assert "no-break space" in check_proxy("--aclfile", save("user\xa0shop on".encode())).stdout
    assert "timeout\\xc2\\xa05" in check_proxy(save("timeout\xa05".encode())).stdout


def test_password_and_credentials_file(source):
    assert_reads_all_forms("secret\n", lambda path: assess(source, "--source-password-file", path))
    assert_reads_all_forms("# Old server\nsource-password secret\n", lambda path: assess(source, "--credentials", path))
    assert "ends with a space" in assess(source, "--source-password-file", save(b"secret \r\n")).stdout


def test_capture():
    capture = 'OK\n1700000000.000001 [0 10.0.0.7:5000] "GET" "a"\n1700000001.000001 [0 10.0.0.7:5000] "GET" "b"\n'
    assert_reads_all_forms(capture, lambda path: run("keyway-cli", "assess", "--file", path))
    assert "Skipped" not in run("keyway-cli", "assess", "--file", save(capture.encode() + b"  \n")).stdout


@pytest.mark.parametrize("directive", ["tls-cert-file", "tls-key-file", "tls-ca-cert-file"])
def test_certificates(directive):
    files = Authority().issue("proxy").directives()

    def use(path):
        return check_proxy("--tls-port", harness.free_port(), *harness.directive_args({**files, directive: str(path)}))

    assert_reads_all_forms(Path(files[directive]).read_text(), use)


@pytest.mark.parametrize("line", ["sentinel-master-names shop # the old name", "sentinel-master-names shop #old", "family cart cart:{*} # carts", "timeout 5 # s"])
def test_comment_after_a_value_is_an_error(line):
    done = check_proxy(save(line.encode()))
    assert done.returncode != 0 and "put comments on their own line" in done.stdout, done.stdout


@pytest.mark.parametrize("command", [["assess", "--duration", "100ms"], ["import", "--dry-run"], ["import", "verify"]], ids=" ".join)
def test_source_never_gets_the_passwords_of_the_cluster(command):
    """The variables are those that the deployment guides export."""
    env = {name: "not-for-the-source" for name in ("KEYWAY_CLUSTER_PASSWORD", "KEYWAY_REQUIREPASS", "KEYWAY_META_SECRET", "KEYWAY_TARGET_PASSWORD")}
    with Server(password="") as server:
        run("keyway-cli", *command, server.addr, "--proxy", "127.0.0.1:%d" % harness.free_port(), env=env)
        statistics = server("INFO", "commandstats", "stats")
        assert b"cmdstat_auth" not in statistics and b"cmdstat_info" in statistics


class RunningProxy(ProxyTest):
    PRIMARIES = 1

    def start(self, path):
        argv = [str(path), *harness.directive_args({**self.cluster.login, "cluster-nodes": self.cluster.addresses(), "port": (port := harness.free_port())})]
        proxy = Proxy(directives={"requirepass": "secret"}, argv=argv, port=port)
        self.addCleanup(proxy.stop)
        return proxy

    def test_password_after_a_comment_and_a_carriage_return(self):
        with self.start(save(b"# Shop\rrequirepass secret\r")).client(password=None) as client:
            self.assertError(client("GET", "a"), "NOAUTH")

    def test_writes_only_files_that_it_can_read(self):
        users = save(b"")
        path = save(b"\xef\xbb\xbfrequirepass secret\r\naclfile %s\r\n" % bytes(users))
        with self.start(path).client() as client:
            client.ok("CONFIG", "SET", "requirepass-also", b"caf\xe9")
            client.ok("CONFIG", "REWRITE")
            client.ok("ACL", "SETUSER", "binary", b"~\xff*")
            self.assertError(client("ACL", "SAVE"), "ERR")
        self.assertIn('requirepass-also "caf\\xe9"', path.read_text())
        self.assertEqual(users.read_bytes(), b"")
