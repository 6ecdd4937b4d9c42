"""Protected mode: a proxy whose default user needs no password serves only the clients on its own host."""

import json
import os
import shutil
import socket
import subprocess

import pytest

import harness
import net
from harness import HOST, free_port, wait_until
from tls_harness import Authority

BALANCER = "127.0.0.9"


def connect_from(address, port, tls=None):
    """Returns a client that a load balancer on this host reports to have `address`."""
    sock = socket.create_connection((HOST, port), 30 * harness.TIME_SCALE, (BALANCER, 0))
    sock.sendall(b"PROXY TCP4 %s 192.0.2.9 40000 6379\r\n" % address.encode())
    client = harness.Client.__new__(harness.Client)
    client.timeout, client.buf, client.pos, client.raw = 30 * harness.TIME_SCALE, bytearray(), 0, b""
    client.sock = tls.wrap_socket(sock) if tls else sock
    return client


def assert_denied(client, *command):
    reply = client(*command or ["PING"])
    assert isinstance(reply, harness.ReplyError) and reply.code == "DENIED", reply
    assert client.read_until_close() == b""


@pytest.mark.core
class ProtectedMode(harness.ProxyTest):
    PRIMARIES = 1

    def start(self, **directives):
        self.own = self.start_proxy({"proxy-protocol-from": BALANCER, "workers": 2, **directives})
        self.admin = self.own.client()
        self.addCleanup(self.admin.close)

    def remote(self, port=None, tls=None):
        client = connect_from("198.51.100.7", port or self.own.port, tls)
        self.addCleanup(client.close)
        return client

    def test_data_ports_deny_remote_clients(self):
        self.start(**{"cluster-port": free_port()})
        assert_denied(self.remote(), "SET", "planted", 1)
        assert_denied(self.remote(self.own.cluster_port))
        self.assertEqual(self.admin("EXISTS", "planted"), 0)
        with connect_from("127.0.0.1", self.own.port) as local:
            self.assertEqual(local("PING"), b"PONG")
        wait_until(lambda: "protected mode" in self.own.log(), what="the warning")

    def test_each_way_to_end_it(self):
        self.start()
        for change, undo, reply in (
            ("CONFIG SET protected-mode no", "CONFIG SET protected-mode yes", "PONG"),
            ("CONFIG SET requirepass secret", "ACL SETUSER default nopass", "NOAUTH"),
            ("ACL SETUSER default >secret", "ACL SETUSER default nopass", "NOAUTH"),
            ("ACL SETUSER default off", "ACL SETUSER default on", "NOAUTH"),
        ):
            self.admin.ok(*change.split())
            self.assertIn(reply, str(self.remote()("PING")), change)
            self.admin.ok(*undo.split())
            assert_denied(self.remote())

    def test_removing_the_password_does_not_admit_connected_strangers(self):
        self.start(requirepass="secret")
        self.admin.ok("ACL", "SETUSER", "reader", "on", ">pw", "+ping")
        silent, guessing, reader, trusted = (self.remote() for _ in range(4))
        for stranger in (silent, guessing):
            self.assertError(stranger("PING"), "NOAUTH")
        reader.ok("AUTH", "reader", "pw")
        trusted.ok("AUTH", "secret")
        self.admin.ok("CONFIG", "SET", "requirepass", "")
        assert_denied(silent)
        assert_denied(guessing, "AUTH", "default", "anything")
        reader.ok("RESET")
        assert_denied(reader)
        self.assertEqual(trusted("PING"), b"PONG")

    def test_a_trusted_certificate_counts_as_a_password(self):
        authority, port = Authority(), free_port()
        self.start(**{"tls-port": port, "tls-auth-clients": "optional", **authority.issue("proxy").directives()})
        assert_denied(self.remote(port, authority.client_context()))
        self.assertEqual(self.remote(port, authority.issue("ann").context())("PING"), b"PONG")


# ---- from another host


@pytest.fixture
def host():
    """A network namespace, for whose processes this one is a remote client."""
    if os.geteuid() != 0 or not shutil.which("ip"):
        pytest.skip("needs root and iproute2")
    network = net.Net()
    yield network.host()
    network.leave()


@pytest.fixture
def start_proxy(host):
    cluster, proxies = harness.Cluster(1, machines=[host]), []

    def start(directives):
        proxies.append(harness.Proxy(cluster, {"bind": "*", "protected-mode": "yes", **directives}, machine=host, wait=False))
        wait_until(lambda: harness.Client(proxies[-1].port, host.host).close() is None, what="the proxy")
        return proxies[-1]

    yield start
    for proxy in proxies:
        proxy.kill()
    cluster.stop()


def test_client_on_another_host(host, start_proxy):
    sentinel_port = free_port()
    proxy = start_proxy({"sentinel-port": sentinel_port, "proxy-protocol-from": "10.77.0.0/16", "proxy-protocol": "optional"})
    with proxy.client() as client:
        assert_denied(client)
    with proxy.client() as balancer:  # a client on the load balancer's host is not on the proxy's
        balancer.send(b"PROXY TCP4 127.0.0.1 127.0.0.1 40000 6379\r\n")
        assert_denied(balancer)
    with harness.Client(sentinel_port, host.host) as sentinel:
        assert sentinel("PING") == b"PONG"


@pytest.mark.skipif(not shutil.which("ansible-playbook"), reason="needs Ansible")
def test_upgrade_playbook_stops_at_a_proxy_without_a_password(host, start_proxy):
    def check(proxy, **variables):
        directory = harness.temp_dir("play")
        variables.update(ansible_python_interpreter="/usr/bin/python3", keyway_ip=host.host, keyway_proxy_port=proxy.port,
                         keyway_meta_secret="unused secret", keyway_cluster_password="unused", keyway_common_system="is not checked",
                         keyway_credentials_dir=directory, keyway_meta_nodes="unused")  # fmt: skip
        tasks = [{"include_role": {"name": "keyway_proxy", "tasks_from": "check_password"}}]
        with open(directory + "/play.yml", "w") as f:
            json.dump([{"hosts": "localhost", "gather_facts": False, "tasks": tasks}], f)
        env = dict(os.environ, ANSIBLE_HOME=directory, ANSIBLE_ROLES_PATH=harness.REPO + "/ansible/roles", LC_ALL="C.UTF-8")
        argv = ["ansible-playbook", "play.yml", "-e", json.dumps(variables)]
        done = subprocess.run(argv, cwd=directory, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300)
        assert done.returncode == 0 or "Nothing was upgraded" in done.stdout, done.stdout + done.stderr
        return done.returncode == 0

    with open(harness.REPO + "/ansible/rolling_upgrade.yml") as f:
        assert "tasks_from: check_password" in f.read().split("\n- name: ")[1]
    without, guarded = start_proxy({"protected-mode": "no"}), start_proxy({"requirepass": "secret"})
    assert not check(without, keyway_requirepass="in the inventory only")
    assert not check(guarded)  # site.yml would remove the password
    assert check(without, keyway_proxy_open=True)
    assert check(guarded, keyway_requirepass="secret")
