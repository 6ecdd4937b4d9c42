"""A virtual IP refuses no connection while its proxy stops."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import time

import pytest

import harness
import net
from harness import wait_until
from meta_harness import SECRET, MetaCluster, pairs

TEMPLATE = os.path.join(harness.REPO, "ansible/roles/keyway_address/templates/keepalived.conf.j2")
VIRTUAL_IP = "10.79.0.100"


def acquire(name):
    return ("LOCK", "ACQUIRE", name, "OWNER", "ann", "PX", 10000, "KEEPALIVE", "CONNECTION")


@pytest.fixture
def stack():
    with contextlib.ExitStack() as cleanups:
        yield cleanups


def start_service(stack, machine=harness.LOCAL):
    cluster = harness.Cluster(2, 0, machines=[machine] * 2)
    stack.callback(cluster.stop)
    meta = MetaCluster(1, machines=[machine])
    stack.callback(meta.close)
    meta.attach(cluster)
    return meta


def start_proxy(stack, meta, settings, **options):
    proxy = harness.Proxy(None, {"meta-nodes": meta.addresses(), "meta-secret": SECRET, "requirepass": SECRET, **settings}, **options)
    stack.callback(proxy.kill)
    return proxy


def registered(meta):
    return [pairs(proxy) for proxy in meta.leader().keyway("PROXIES")]


@pytest.mark.core
@pytest.mark.long
def test_serves_until_the_locks_are_released_and_then_holds_connections(stack):
    address = "127.0.0.2"  # it never moves
    meta = start_service(stack)
    proxy = start_proxy(stack, meta, {"bind": "*", "virtual-ip": address, "drain-timeout": 60})
    status = [harness.bin_path("keyway-cli"), "status", "--meta", meta.addresses()[0]]
    env = dict(os.environ, KEYWAY_META_SECRET=SECRET)
    wait_until(lambda: "has virtual IP " + address in subprocess.run(status, env=env, capture_output=True, text=True).stdout)

    holder = stack.enter_context(proxy.client())
    holder.ok(*acquire("report"))
    proxy.proc.send_signal(signal.SIGTERM)
    wait_until(lambda: registered(meta)[0]["draining"], what="the drain")
    latecomer = stack.enter_context(harness.Client(proxy.port, address, password=SECRET))
    assert latecomer("BLPOP", "empty", 0.5) is None
    latecomer.cmd(*acquire("late"))
    holder.ok(*acquire("nested"))
    for name in ("nested", "report"):
        holder.ok("LOCK", "RELEASE", name, "OWNER", "ann")

    with pytest.raises(harness.ConnectionClosed):
        latecomer.read()
    with pytest.raises(TimeoutError):
        socket.create_connection((address, proxy.port), 0.5)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((harness.HOST, proxy.port))
    assert proxy.proc.wait(30) == 0
    assert "has not left this host" in proxy.log()


# ---- with keepalived and the playbooks' configuration


def bridged_hosts(stack, count):
    network = net.Net()
    stack.callback(network.leave)
    net._ip("link add switch type bridge", "address add 10.79.0.254/24 dev switch", "link set switch up")
    for number in range(1, count + 1):
        host = network.host()
        host.host = "10.79.0.%d" % number
        net._ip("link set host%d master switch" % number)
        host._inside(net._ip, "address flush dev eth0", "address add %s/24 dev eth0" % host.host)
    return network.hosts


def start_keepalived(stack, host, hosts, port):
    jinja = pytest.importorskip("jinja2").Environment()
    jinja.filters["from_json"] = json.loads
    directory = harness.temp_dir("keepalived")
    variables = {
        "groups": {"keyway_proxies": hosts},
        "inventory_hostname": host,
        "keyway_ip": host.host,
        "keyway_proxy_port": port,
        "keyway_address": VIRTUAL_IP,
        "keyway_address_route": {"stdout": '[{"dev": "eth0"}]'},
        "keyway_address_router_id": 73,
        "keyway_address_interval": 0.3,
    }
    with open(TEMPLATE) as template, open(directory + "/conf", "w") as config:
        config.write(jinja.from_string(template.read()).render(variables))
    argv = ["keepalived", "--dont-fork", "--vrrp", "-f", directory + "/conf", "-p", directory + "/pid", "-r", directory + "/vrrp"]
    process = host.spawn(argv, subprocess.DEVNULL, subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.terminate)


def write_until_moved(proxy):
    """Returns the refused connections and the longest stall. Resends each write without a reply, which must not have run."""
    refused = count = stall_s = 0
    served_at = time.monotonic()
    while time.monotonic() - served_at < 30:
        try:
            with harness.Client(proxy.port, VIRTUAL_IP, password=SECRET) as client:
                while True:
                    has_exited = proxy.proc.poll() is not None
                    assert client("INCR", "count") == count + 1
                    count += 1
                    stall_s = max(stall_s, time.monotonic() - served_at)
                    served_at = time.monotonic()
                    if has_exited:
                        return refused, stall_s
                    time.sleep(0.005)
        except (ConnectionError, harness.ConnectionClosed) as error:
            refused += isinstance(error, ConnectionRefusedError)
            time.sleep(0.02)
    raise AssertionError("the virtual IP has not moved")


@pytest.mark.timing
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("keepalived"), reason="needs root and keepalived")
@pytest.mark.parametrize("case", ["plain", "holder", "interrupt", "holder-without-setting"])
def test_address_moves_without_refusing_a_connection(stack, case):
    is_control = case == "holder-without-setting"
    hosts = bridged_hosts(stack, 2)
    meta = start_service(stack, hosts[1])
    port = harness.free_port()
    settings = {"bind": "*", "virtual-ip": None if is_control else VIRTUAL_IP}
    proxies = [start_proxy(stack, meta, settings, machine=host, port=port) for host in hosts]
    start_keepalived(stack, hosts[0], hosts, port)
    holder = stack.enter_context(wait_until(lambda: harness.Client(port, VIRTUAL_IP, password=SECRET), what="the virtual IP"))
    start_keepalived(stack, hosts[1], hosts, port)

    def wait_reported(host):
        expected = [] if is_control else ["%s:%d" % (host.host, port)]
        wait_until(lambda: [proxy["address"] for proxy in registered(meta) if proxy["virtual_ip"]] == expected)

    wait_reported(hosts[0])
    if case.startswith("holder"):
        holder.ok(*acquire("report"))
    proxies[0].proc.send_signal(signal.SIGINT if case == "interrupt" else signal.SIGTERM)
    refused, stall_s = write_until_moved(proxies[0])
    print("%s: %d refused connections, longest stall %.1f s" % (case, refused, stall_s))
    assert proxies[0].wait() == 0
    assert (refused > 0) == is_control
    assert stall_s <= 4
    wait_reported(hosts[1])
