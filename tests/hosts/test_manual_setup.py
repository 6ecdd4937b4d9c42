"""
Follows the manual procedures in the docs on real systemd hosts (hosts.py): docs/deploy/systemd.md, the virtual IP in
docs/deploy/load-balancing.md, the hot restart in docs/operate/restart.md, and docs/operate/backup.md.

The first line of a code block is either "# Run on HOSTS" or "# /PATH on HOSTS". The tests change only what the pages
tell the reader to change. The one exception is `sysctl`, because the hosts share this machine's kernel.
"""

import concurrent.futures
import contextlib
import json
import re
import subprocess

import pytest

import docs
import hosts
import processes
from harness import wait_until

pytestmark = [pytest.mark.packages, pytest.mark.timing, pytest.mark.release_only, pytest.mark.timeout(900)]

SETUP, BALANCING, BACKUP = "deploy/systemd.md", "deploy/load-balancing.md", "operate/backup.md"
PASSWORDS = {"<redis-password>": "1" * 32, "<metadata-secret>": "2" * 32, "<client-password>": "3" * 32}
ALL = range(1, 7)
VIRTUAL_IP = hosts.NETWORK + ".10"
KEYS = ["key:%d" % n for n in range(30)]  # Enough to put keys on every shard.


def host(number):
    return hosts.Host("h%d" % number)


def shell(number, script, stdin=b""):
    """Runs a script as root on a host, and returns its output. Fails if any command in the script fails."""
    argv = host(number).inside("bash", "-e", "-o", "pipefail", "-c", script)
    done = subprocess.run(argv, input=stdin, capture_output=True, check=False)
    assert done.returncode == 0, "host %d:\n%s\n%s" % (number, script, (done.stdout + done.stderr).decode(errors="replace")[-4000:])
    return done.stdout


def in_parallel(function, numbers):
    with concurrent.futures.ThreadPoolExecutor(len(numbers)) as pool:
        return dict(zip(numbers, pool.map(function, numbers)))


def parse_hosts(text):
    """Converts "host 1", "hosts 4 and 5" or "hosts 1 to 3" to host numbers."""
    numbers = [int(n) for n in re.findall(r"\d+", text)]
    return range(numbers[0], numbers[1] + 1) if " to " in text else numbers


def follow(block, numbers=None, edits=lambda number: {}):
    """Runs a block or writes it to its file, on the hosts that its first line lists. Returns each host's output."""
    header = re.match(r"# (Run|/\S+) on (.+)\n", block.text)
    assert header, "the block at line %d does not state where it applies" % block.line

    def on_host(number):
        text = block.text.replace("10.0.0.", hosts.NETWORK + ".")
        for old, new in {**PASSWORDS, "<host-address>": host(number).address, **edits(number)}.items():
            text = text.replace(old, new)
        assert not re.search(r"<[a-z-]+>", text), "unknown placeholder in:\n" + text
        if header[1] != "Run":
            return shell(number, "cat > " + header[1], text.encode())
        return shell(number, 'sysctl() { test "$1" = -p && test -s "$2"; }\n' + text)

    return in_parallel(on_host, numbers or parse_hosts(header[2]))


def status():
    return json.loads(shell(1, '. /root/keyway.env; keyway-cli status --json --meta "$META" || true') or "{}")


def wait_healthy():
    def healthy():
        report = status()
        replicas = [len(shard["replicas"]) for shard in report.get("shards", [])]
        return report.get("state") == "healthy" and replicas == [1, 1, 1] and len(report["proxies"]) == 2 and not report["operations"]

    wait_until(healthy, 60, "three shards with a replica each, and two proxies")


def primaries():
    return {shard["address"] for shard in status()["shards"]}


def redis(*args, address=None):
    argv = ["timeout", "10", "redis-cli", "-h", address or host(5).address, "-p", 7379, "-a", PASSWORDS["<client-password>"]]
    return hosts.text_of(*hosts.on_switch(*argv, *args)).split()


@pytest.fixture(scope="module")
def setup_output():
    """Follows the setup guide on new hosts. Returns everything that its commands printed on host 1."""
    if not hosts.are_possible():
        pytest.skip("the test hosts need root privileges and namespaces")
    hosts.down()
    try:
        hosts.up(len(ALL))
        hosts.offer_packages(hosts.KEYWAY_PACKAGES.glob("*.deb"))
        in_parallel(lambda number: shell(number, "cp /srv/packages/keyway-*.deb /root"), ALL)
        outputs = [follow(block, edits=lambda number: {"\nid 1\n": "\nid %d\n" % number}) for block in docs.blocks(SETUP)]
        yield b"".join(output.get(1, b"") for output in outputs).decode()
    finally:
        if not processes.keep_files():
            hosts.down()


def test_setup_guide_creates_a_working_cluster(setup_output):
    wait_healthy()
    assert status()["shards"]
    assert "OK\nann\nbob\n" in setup_output
    assert primaries() == {host(number).address + ":6379" for number in (4, 2, 3)}
    assert "NOAUTH" in shell(1, "redis-cli PING").decode()
    assert "NOAUTH" in shell(4, "redis-cli -p 7379 PING").decode()
    for number, path in ((1, "/etc/redis/keyway.conf"), (1, "/etc/keyway/meta.conf"), (1, "/etc/keyway/cli.conf"), (4, "/etc/keyway/proxy.conf")):
        assert shell(number, "stat -c %a " + path).strip() in (b"600", b"640"), path


def test_node_starts_after_config_rewrite(setup_output):
    shell(6, "redis-cli -e --user keyway --pass %s CONFIG REWRITE; systemctl restart redis-server" % PASSWORDS["<redis-password>"])
    wait_healthy()


@pytest.mark.slow
def test_cluster_survives_a_host_crash_and_reboot(setup_output):
    for number, service in ((2, "redis-server"), (2, "keyway-meta"), (4, "keyway-proxy")):
        shell(number, "systemctl is-enabled " + service)
    wait_healthy()
    host(2).crash()
    wait_until(lambda: redis("MSET", *(arg for key in KEYS for arg in (key, "1"))) == ["OK"], 60, "every shard to accept writes")
    host(2).boot()
    host(2).wait_up()
    wait_healthy()


@pytest.mark.slow
def test_clean_reboot_hands_over_the_primary(setup_output):
    def journal():
        return shell(3, "journalctl -u keyway-host").decode()

    wait_healthy()
    hosts.text_of(*host(3).inside("systemctl", "reboot"))
    wait_until(lambda: not host(3).pid(), 120, "the host to shut down")
    host(3).power_cycle()
    host(3).wait_up()
    wait_until(lambda: "is in service" in journal(), 60, "the host to resume")
    assert "Promoted %s:6379" % host(6).address in journal()
    wait_healthy()


def test_virtual_ip_moves_when_its_proxy_stops(setup_output):
    for block in docs.blocks(BALANCING, heading="Use a virtual IP"):
        follow(block, edits=lambda number: {"priority 200": "priority 100"} if number == 5 else {})
    wait_until(lambda: redis("PING", address=VIRTUAL_IP) == ["PONG"], 30, "the virtual IP")
    holder = next(number for number in (4, 5) if shell(number, "ip address show to " + VIRTUAL_IP))
    shell(holder, "systemctl stop keyway-proxy")
    wait_until(lambda: redis("PING", address=VIRTUAL_IP) == ["PONG"], 30, "the virtual IP to move")
    shell(holder, "systemctl start keyway-proxy")


@contextlib.contextmanager
def connection(number):
    """Yields a function that returns the ID of the process that serves one connection to a proxy. It never reconnects."""
    with subprocess.Popen(hosts.on_switch("nc", host(number).address, "7379"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as relay:

        def request(line):
            relay.stdin.write(line.encode() + b"\r\n")
            relay.stdin.flush()
            return relay.stdout.readline()

        def process_id():
            header = request("INFO server")
            assert header.startswith(b"$"), header
            return re.search(r"process_id:(\d+)", relay.stdout.read(int(header[1:]) + 2).decode())[1]

        try:
            assert request("AUTH " + PASSWORDS["<client-password>"]) == b"+OK\r\n"
            yield process_id
        finally:
            relay.kill()


def assert_hot_restart(script):
    """Runs a script on a proxy's host. The client must move to the new main process, and the service must stay up."""
    wait_healthy()
    invocation = host(5).unit_property("keyway-proxy", "InvocationID")
    with connection(5) as process_id:
        old = process_id()
        shell(5, script)
        assert old != process_id() == host(5).unit_property("keyway-proxy", "MainPID")
        wait_until(lambda: old not in shell(5, "pidof keyway-proxy").decode().split(), 60, "the old process to exit")
        assert process_id() == host(5).unit_property("keyway-proxy", "MainPID")
    assert host(5).unit_property("keyway-proxy", "ActiveState") == "active" and host(5).unit_property("keyway-proxy", "InvocationID") == invocation


def test_reload_keeps_connections(setup_output):
    for _ in range(2):  # The second reload starts from a process that systemd did not start.
        assert_hot_restart("systemctl reload keyway-proxy")
    invocation = host(5).unit_property("keyway-proxy", "InvocationID")
    shell(5, "systemctl kill --kill-who=main --signal=KILL keyway-proxy")
    wait_until(lambda: host(5).unit_property("keyway-proxy", "InvocationID") != invocation and redis("PING") == ["PONG"], 60, "systemd to restart the proxy")
    wait_healthy()


def test_failed_reload_leaves_the_old_process_serving(setup_output):
    wait_healthy()
    with connection(5) as process_id:
        old = process_id()
        shell(5, "echo 'no-such-directive 1' >>/etc/keyway/proxy.conf")
        try:
            shell(5, "if systemctl reload keyway-proxy; then exit 1; fi")
        finally:
            shell(5, "sed -i /no-such-directive/d /etc/keyway/proxy.conf")
        assert old == process_id() == host(5).unit_property("keyway-proxy", "MainPID")
    assert host(5).unit_property("keyway-proxy", "ActiveState") == "active" and redis("PING") == ["PONG"]
    wait_until(lambda: b"no-such-directive" in shell(5, "journalctl -u keyway-proxy"), 30, "the reason in the journal")
    assert_hot_restart("systemctl reload keyway-proxy")


def test_package_upgrade_keeps_connections(setup_output):
    (package,) = hosts.repackage(hosts.KEYWAY_PACKAGES.glob("keyway-proxy_*.deb"), "newer", "{}+newer").iterdir()
    shell(5, "cat >/root/newer.deb", package.read_bytes())
    assert_hot_restart("apt-get install -y /root/newer.deb")
    shell(5, 'test "/proc/$(systemctl show --value --property=MainPID keyway-proxy)/exe" -ef /usr/bin/keyway-proxy')


def test_manual_backup_and_restore(setup_output):
    wait_healthy()
    assert redis("MSET", *(arg for key in KEYS for arg in (key, key))) == ["OK"]
    assert redis("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all") == ["OK"]

    def run_section(heading):
        for block in docs.blocks(BACKUP, "sh", heading):
            shell(1, ". /root/keyway.env\n" + block.text)

    run_section("Back up")
    (token,) = redis("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 1)
    assert redis("FLUSHALL") == redis("SET", "later", 1) == ["OK"] and redis("ACL", "DELUSER", "app") == ["1"]
    run_section("Restore")

    wait_healthy()
    assert redis("MGET", *KEYS, "later") == KEYS
    assert "app" in redis("ACL", "USERS")
    assert int(redis("LOCK", "ACQUIRE", "job", "OWNER", "me", "PX", 1)[0]) > int(token)


def test_reinstall_without_the_configuration_and_purge(setup_output):
    shell(5, "systemctl stop keyway-proxy; rm /etc/keyway/proxy.conf; dpkg-reconfigure keyway-proxy")
    shell(5, "apt-get purge -y keyway-proxy")
    assert shell(5, "find /etc/systemd -name keyway-proxy.service") == b""
