"""The credentials file of keyway-cli, and logins in URLs."""

import itertools
import os
import subprocess
from urllib.parse import quote

import pytest

import cli_reference
import harness
import meta_harness
import tls_harness
from cli_harness import FAILED, USAGE, CliTest
from harness import bin_path

pytestmark = pytest.mark.core

SECRET = "pl4nted"


def credentials(text, mode=0o600):
    path = os.path.join(harness.temp_dir("credentials"), "credentials.conf")
    with open(path, "w") as file:
        file.write(text)
    os.chmod(path, mode)
    return path


def run(*args):
    argv = [bin_path("keyway-cli"), *map(str, args)]
    return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=90 * harness.TIME_SCALE)


@pytest.mark.parametrize(
    "text, mode, message",
    [
        (f"meta-secret {SECRET}", 0o644, "chmod 600"),
        (f"meta-secret {SECRET}", 0o602, "chmod 600"),
        (f"proxy redis://:{SECRET}@127.0.0.1:1", 0o644, "chmod 600"),
        (SECRET, 0o600, "credentials.conf:1: unknown directive"),
        (f"# comment\nKEYWAY_SECRET={SECRET}", 0o600, "credentials.conf:2: unknown directive"),
        (f"meta-secret {SECRET} {SECRET}", 0o600, "'meta-secret'"),
        (f'meta-secret "{SECRET}', 0o600, "unbalanced quotes"),
        ("include /dev/null", 0o600, "'include' is not allowed"),
        ("proxy-username ann", 0o600, "Add 'proxy-password'"),
    ],
    ids=["readable", "writable", "readable_url", "bare_secret", "shell_syntax", "two_values", "open_quote", "include", "user_without_password"],
)
def test_bad_file_is_rejected_without_quoting_it(text, mode, message):
    result = run("status", "--credentials", credentials(text, mode))
    assert result.returncode == USAGE and message in result.stdout and SECRET not in result.stdout, result.stdout


def test_unreadable_file_is_rejected(tmp_path):
    for path, message in ((tmp_path / "missing", "No such file"), (tmp_path, "Is a directory")):
        result = run("status", "--credentials", path)
        assert result.returncode == USAGE and message in result.stdout, result.stdout


def test_tls_key_passphrase(tmp_path):
    certificate = tls_harness.Authority().issue("ann")
    key = tmp_path / "encrypted.pem"
    tls_harness.openssl("pkey", "-in", certificate.key, "-out", key, "-aes128", "-passout", "pass:" + SECRET)
    args = ["databases", "--port", harness.free_port(), *certificate.flags(), "--key", key, "--credentials"]
    assert "Cannot set up TLS" in run(*args, credentials("tls-key-file-pass wrong")).stdout
    assert "Connection refused" in run(*args, credentials("tls-key-file-pass " + SECRET)).stdout


@pytest.mark.once
@pytest.mark.long
def test_errors_hide_passwords(tmp_path):
    url = f"redis://ann:{SECRET}@127.0.0.1:1"
    malformed = [url + "x", url + "/x", url + "?a=b", "http" + url[5:], url[8:], url.replace("@", ",x@"), url.replace("@", "%@"), url.partition("@")[0]]
    cases = [args for text in [url, *malformed] for args in (["databases", "--proxy", text], ["import", text])]
    cases += [["status", "--host", url], ["status", "--port", url], [url], ["rebalance", "--weights", url], ["status", "--pasword=" + SECRET]]
    cases += [["--pasword=" + SECRET, "status"], ["status", "-a" + SECRET]]
    # More arguments than any of these take, so that no command waits for a server.
    cases += [[*name.split(), url, url + "x", url, url] for name in cli_reference.help_pages(bin_path("keyway-cli")) if name not in ("lock run", "families set")]
    for args in cases:
        result = run(*args)
        assert result.returncode in (FAILED, USAGE) and SECRET not in result.stdout, (args, result.stdout)
    for program, name in (("keyway-proxy", "cluster-nodes"), ("keyway-proxy", "meta-nodes"), ("keyway-proxy", "port"), ("keyway-meta", "cluster-nodes"), ("keyway-meta", "peers")):
        for text, mode in itertools.product((url, url.replace("@", 300 * "x" + "@")), ([], ["--check-config"])):  # a long one is truncated
            done = subprocess.run([bin_path(program), *mode, "--" + name, text], capture_output=True, text=True, cwd=tmp_path, timeout=60)
            assert done.returncode != 0 and name in done.stderr and SECRET not in done.stdout + done.stderr, done


def test_server_without_auth_does_not_reveal_the_password(tmp_path):
    (tmp_path / "renamed.conf").write_text("rename-command AUTH LOGIN")
    with harness.Server(config={"include": tmp_path / "renamed.conf"}) as server:
        result = run("doctor", f"redis://:{SECRET}@{server.addr}")
    assert "unknown command 'AUTH'" in result.stdout and SECRET not in result.stdout, result.stdout


@pytest.mark.once
def test_rediss_uses_tls():
    authority = tls_harness.Authority()
    certificate = authority.issue("node")
    with harness.Server(machine=tls_harness.TlsOnly(certificate)) as server:
        flags = [flag for flag in certificate.flags() if flag != "--tls"] + ["--credentials", os.devnull]
        assert "not in cluster mode" in run("attach", "rediss://" + server.addr, *flags).stdout
        assert "requires --tls" in run("attach", "redis://" + server.addr, *flags).stdout
        for command, role in (("import", "source"), ("export", "target")):
            args = ["--proxy", "127.0.0.1:1", f"--{role}-insecure"]
            assert run(command, "redis://" + server.addr, *args).returncode == USAGE
            assert run(command, "rediss://" + server.addr, *args).returncode == FAILED


@pytest.mark.ci
class Logins(CliTest):
    meta_nodes = 1
    shards = {"primaries": 1, "replicas": 0, "node_timeout": 15000, "user": "default", "password": 'no"des # 1'}
    META = f'meta-secret "{meta_harness.SECRET}"\n'
    NODES = 'cluster-password "no\\"des # 1"\n'

    def start_proxy(self):
        proxy = harness.Proxy(self.cluster, {"requirepass": "clients"})
        self.addCleanup(proxy.stop)
        return proxy

    def test_sources_and_their_precedence(self):
        right, wrong = credentials(self.META, 0o640), credentials("meta-secret incorrect")
        self.assertSuccess(self.cli("--credentials", right, "meta", "list", secret=None))
        self.assertSuccess(self.cli("meta", "list", secret="incorrect", env={"KEYWAY_CREDENTIALS": right}))
        self.assertSuccess(self.cli("meta", "list", "--credentials=" + right, secret=None, env={"KEYWAY_CREDENTIALS": wrong}))
        self.assertSuccess(self.cli("meta", "list", "--credentials", "/dev/stdin", secret=None, stdin=self.META))
        self.assertSuccess(self.cli("meta", "list", "--credentials", credentials('meta-secret ""')))
        self.assertSuccess(self.cli("meta", "list", "--credentials", wrong, "--secret-file", credentials(meta_harness.SECRET)))
        self.assertExit(self.cli("meta", "list", "--credentials", wrong), FAILED, "rejected the secret", "credentials file")

    def test_redis_login(self):
        self.cluster.nodes[0]("ACL", "SETUSER", "ann", "on", ">hers", "~*", "+@all")
        args = ["slots", self.cluster.nodes[0].addr, "--credentials"]
        self.assertSuccess(run(*args, credentials(self.NODES)))
        self.assertSuccess(run(*args, credentials("cluster-username ann\ncluster-password hers")))
        self.assertSuccess(run(*args, credentials("cluster-username bob\ncluster-password hers"), "--username", "ann"))
        self.assertExit(run(*args, credentials("cluster-password hers")), FAILED, "WRONGPASS", "credentials file")

    def test_proxy_login(self):
        args = ["families", "list", "--port", self.start_proxy().port, "--credentials"]
        other_user = {"KEYWAY_PROXY_USER": "bob", "KEYWAY_PROXY_PASSWORD": "his"}
        self.assertSuccess(self.cli(*args, credentials("proxy-password clients"), meta=False, env=other_user))
        self.assertSuccess(self.cli(*args, credentials("requirepass clients"), meta=False, env=other_user))
        self.assertSuccess(run(*args, credentials("requirepass wrong\nproxy-username default\nproxy-password clients")))
        self.assertExit(run(*args, credentials("proxy-username bob\nproxy-password clients")), FAILED, "WRONGPASS")

    def test_logins_in_urls(self):
        node, proxy = self.cluster.nodes[0], "127.0.0.1:%d" % self.start_proxy().port
        node("ACL", "SETUSER", "bea", "on", ">p@ss:/", "~*", "+@all")
        self.assertSuccess(run("slots", "redis://:%s@%s" % (quote(self.shards["password"]), node.addr)))
        self.assertSuccess(run("slots", "redis://bea:p@ss:/@%s/0" % node.addr, "--credentials", credentials(self.NODES)))
        self.assertSuccess(run("slots", "redis://bea@" + node.addr, "--credentials", credentials("cluster-password p@ss:/")))
        self.assertSuccess(run("meta", "list", "--meta", "redis://:%s@%s" % (quote(meta_harness.SECRET), self.meta.addresses()[0])))
        self.assertSuccess(run("databases", "--proxy", "127.0.0.1:1,redis://default:clients@" + proxy))
        self.assertSuccess(self.cli("databases", meta=False, env={"KEYWAY_PROXY": "redis://:clients@" + proxy}))
        self.assertSuccess(run("proxy", "drain", "redis://:clients@" + proxy, "--cancel"), proxy + " is in service")
        self.assertExit(run("databases", "--proxy", "redis://no.such.host.invalid"), FAILED, "invalid:6379")
        self.assertExit(run("databases", "--proxy", "redis://:clients@%s/3" % proxy), USAGE, "database")
        self.assertExit(run("databases", "--proxy", "redis://:a@%s,redis://:b@%s" % (proxy, proxy)), USAGE, "another user, password")

        with harness.Server(password="old") as source, source.client() as client:
            client.pipeline([("SET", "skipped", 1), ("SELECT", 3), ("SET", "copied", 1)])
            args = ["import", "redis://:old@%s/3" % source.addr, "--proxy", "redis://:clients@" + proxy, "--no-follow"]
            self.assertExit(self.cli(*args, "--db", 2, meta=False), USAGE, "not both")
            self.assertSuccess(self.cli(*args, meta=False))
        with harness.Client(int(proxy.split(":")[1]), password="clients") as client:
            self.assertEqual(client.pipeline([("GET", "skipped"), ("SELECT", 3), ("GETDEL", "copied")]), [None, b"OK", b"1"])

    def test_import_uses_only_the_source_login(self):
        with harness.Server() as source:
            source("SET", "imported", "1")
            source("ACL", "SETUSER", "reader", "on", ">reads", "~*", "&*", "+@all")
            args = ["import", source.addr, "--proxy", "127.0.0.1:%d" % self.start_proxy().port, "--no-follow"]
            shared = self.NODES + "proxy-password clients\n"

            def attempt(text, *more):
                return self.cli(*args, *more, "--credentials", credentials(text), meta=False)

            self.assertExit(attempt(shared, "--username", "reader"), USAGE, "'source-password'")
            self.assertExit(attempt(shared + "source-username reader\nsource-password wrong"), FAILED, "WRONGPASS")
            self.assertSuccess(attempt(shared + "source-username reader\nsource-password reads"))
        self.assertEqual(self.cluster.nodes[0]("GET", "imported"), b"1")
