"""Runs the playbooks in ansible/ on test hosts (hosts.py), and checks their output, the hosts and a steady load."""

import contextlib
import hashlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

import pytest

import hosts
import processes

ROOT = hosts.ROOT
INVENTORY = hosts.STATE / "inventory.json"
ADDRESS = hosts.NETWORK + ".200"
# Every secret contains this marker, which survives any quoting. It must never appear in Ansible's output or a journal.
MARKER = "pl4nted"
CLIENT_PASSWORD = "clients-" + MARKER
SECRETS, SETTINGS = {}, {}  # the inventory's variables, which new_hosts() resets
PLANTED = set()  # every secret that the inventory has contained
BY_MITOGEN = set()


@contextlib.contextmanager
def new_hosts(count, by_mitogen=(), apt_has_keyway=True):
    """Boots hosts that have nothing installed. The playbooks in `by_mitogen` run through Mitogen instead of plain SSH."""
    if not hosts.are_possible():
        pytest.skip("the test hosts need root privileges and namespaces")
    for state in (SECRETS, SETTINGS, BY_MITOGEN):
        state.clear()
    SECRETS.update(keyway_meta_secret="metadata " + MARKER, keyway_cluster_password='no"des # $1 \\ ' + MARKER, keyway_requirepass=CLIENT_PASSWORD)
    BY_MITOGEN.update(by_mitogen)
    hosts.down()
    # SSH connections that are left over from an earlier run would hang, so use a new directory for them.
    with tempfile.TemporaryDirectory(prefix="keyway-ssh-") as ssh, pytest.MonkeyPatch.context() as patch:
        patch.setenv("ANSIBLE_SSH_CONTROL_PATH_DIR", ssh)
        try:
            hosts.up(count)
            if apt_has_keyway:
                hosts.offer_packages(hosts.KEYWAY_PACKAGES.glob("*.deb"))
            yield
        finally:
            if not processes.keep_files():
                hosts.down()


def run_step(run, completed_steps):
    """Runs one of several steps that build on each other. `completed_steps` has True for each step that has passed."""
    if not all(completed_steps):
        pytest.skip("an earlier step failed")
    completed_steps.append(False)
    run()
    assert_no_crashes()
    assert_no_secrets_on_hosts()
    completed_steps[-1] = True


def save_inventory(host_variables, groups):
    variables = {**hosts.connection(), **SECRETS, **SETTINGS}
    INVENTORY.write_text(json.dumps({"all": {"vars": variables, "hosts": host_variables, "children": groups}}, indent=1))
    PLANTED.update(SECRETS.values())


def issue_certificates(directory, authority, members):
    """Fills a directory for the variable keyway_tls."""
    directory.mkdir(exist_ok=True)
    shutil.copy(authority.cert, directory / "ca.crt")
    for host in members:
        certificate = authority.issue(host.name, "IP:%s,IP:%s" % (host.address, ADDRESS))
        shutil.copy(certificate.cert, directory / (host.name + ".crt"))
        shutil.copy(certificate.key, directory / (host.name + ".key"))


def proxy_hosts():
    return list(json.loads(INVENTORY.read_text())["all"]["children"]["keyway_proxies"]["hosts"])


def assert_no_secrets(text, where):
    """Also searches for the hashes that Redis ACLs and Ansible's file checksums use."""
    hashes = [hashlib.new(name, secret.encode()).hexdigest() for name in ("sha1", "sha256") for secret in PLANTED]
    leaks = [line[:2000] for line in text.splitlines() if any(needle in line for needle in (MARKER, *hashes))]
    assert not leaks, "secrets in %s:\n%s" % (where, "\n".join(leaks[:5]))


def extra(**values):
    """Returns the arguments that pass variables that are not secret."""
    return "-e", json.dumps(values)


def variables_file(**variables):
    """Returns the value for -e that passes variables without putting them on the command line."""
    path = hosts.STATE / "variables.json"
    path.write_text(json.dumps(variables))
    return "@%s" % path


def launch(name, *args):
    """Starts a file in ansible/ or with an absolute path, or a playbook of an installed collection, in its own process group."""
    path = ROOT / "ansible" / name
    environment = {**os.environ, "ANSIBLE_CONFIG": str(path.with_name("ansible.cfg")), "ANSIBLE_FORKS": "8", "LANG": "C.UTF-8"}
    environment.update(ANSIBLE_TIMEOUT="120")  # an SSH login can exceed the default of 10 seconds on a busy machine
    if not name.endswith(".yml"):
        environment.update(ANSIBLE_ROLES_PATH=os.devnull)  # The collection must not depend on the roles in this clone.
    environment.update(ANSIBLE_HOST_KEY_CHECKING="no")  # the hosts are new in each run
    environment["ANSIBLE_STRATEGY"] = "mitogen_linear" if name in BY_MITOGEN else "linear"
    verbosity = "-vv" if name in BY_MITOGEN else "-vvv"  # At -vvv, Mitogen logs all module arguments despite no_log.
    argv = ["ansible-playbook", verbosity, "--diff", "-i", str(INVENTORY), str(path) if name.endswith(".yml") else name, *args]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.Popen(argv, text=True, env={**environment, "PYTHONUNBUFFERED": "1"}, start_new_session=True, **streams)


@contextlib.contextmanager
def playing(name, *args):
    """Runs a playbook, and kills it on leaving the block."""
    with launch(name, *args) as process:
        try:
            yield process
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def read_until(process, task):
    """Returns as soon as the task whose name starts with `task` has begun."""
    lines = []
    for line in process.stdout:
        if re.match(r"TASK \[(\S+ : )?" + re.escape(task), line):
            return
        lines.append(line)
    raise AssertionError("the playbook ended before the task '%s':\n%s" % (task, "".join(lines)[-6000:]))


def play(name, *args, error=None):
    """Runs a playbook and returns (number of changes, output). If `error` is set, it must fail with that message."""
    with playing(name, *args) as process:
        output = process.communicate()[0]
    assert_no_secrets(output, "the output of " + name)
    # Verbose output repeats the arguments of successful tasks, so look for the message only after the last failure starts.
    failure = output[max(output.rfind("\nfatal: "), output.rfind("\nfailed: "), 0) :]
    if (process.returncode != 0) != bool(error) or (error or "") not in failure:
        raise AssertionError("%s failed:\n%s\n...\n%s" % (name, failure[:6000], output[-2000:]))
    return sum(int(n) for n in re.findall(r"changed=(\d+)", output)), output


class Load:
    """Runs load.py on the hosts' network."""

    def __init__(self, virtual):
        self.report = hosts.STATE / "load.json"
        self.report.unlink(missing_ok=True)
        proxies = [ADDRESS + ":7379"] if virtual else ["%s:7379" % hosts.Host(name).address for name in proxy_hosts()[:2]]
        argv = hosts.on_switch(sys.executable, str(pathlib.Path(__file__).with_name("load.py")), str(self.report), *proxies)
        self.process = subprocess.Popen(argv, env={**os.environ, "LOAD_PASSWORD": CLIENT_PASSWORD, "LOAD_TIMEOUT_S": "1" if virtual else "15"})

    def finish(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(120)
        return json.loads(self.report.read_text())


def cli(*args):
    first = next(host for host in hosts.all_hosts() if host.pid())
    if "keyway_tls" in SETTINGS:
        args += tuple("--tls --cacert {0}/ca.crt --cert {0}/host.crt --key {0}/host.key".format("/etc/keyway-tls").split())
    login = ("KEYWAY_META_SECRET=" + SECRETS["keyway_meta_secret"], "KEYWAY_CLUSTER_PASSWORD=" + SECRETS["keyway_cluster_password"])
    return hosts.text_of(*first.inside("env", *login, "keyway-cli", *args, "--meta", first.address + ":7380"))


def status():
    return json.loads(cli("status", "--json") or "{}")


def wait_for(condition, what):
    deadline = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for %s: %s" % (what, status().get("reasons"))
        time.sleep(0.2)


def wait_healthy():
    wait_for(lambda: status().get("state") == "healthy", "the cluster to be healthy")


def sudo(host, command):
    """Runs a command line as an operator would, and returns its output. The command must succeed."""
    done = subprocess.run(host.inside("runuser", "-u", "deploy", "--", "sudo", "sh", "-c", command), capture_output=True, text=True, timeout=180)
    assert done.returncode == 0, "%s on %s:\n%s%s" % (command, host.name, done.stdout, done.stderr)
    return done.stdout


def assert_cli_needs_no_options():
    """Also runs the documented cron line on every host, of which only the first may run the job."""
    (cron,) = re.findall(r"(?m)^keyway-cli lock run report --no-wait .*", (ROOT / "docs/develop/locks.md").read_text())
    cron, tokens = cron.replace("report", "report-%d" % time.time_ns()), []
    for host in hosts.all_hosts():
        assert "healthy" in sudo(host, "keyway-cli status")
        assert "No problems found" in sudo(host, "keyway-cli doctor")
        tokens += sudo(host, "env -i PATH=/usr/bin:/bin " + cron).split()
    assert len(tokens) == 1 and tokens[0].isdigit(), tokens


def snapshot():
    """Returns the configuration files' checksums and the services' process IDs, by host."""
    script = """md5sum /etc/redis/* /etc/keyway/* /etc/keyway-tls/* /etc/keepalived/* /var/lib/dpkg/status
                systemctl show --property=MainPID redis-server keyway-meta keyway-proxy keepalived"""
    return {host.name: hosts.text_of(*host.inside("sh", "-c", script)) for host in hosts.all_hosts() if host.pid()}


def assert_only_one_host_restarted(before):
    """Also checks that every file has its old contents."""
    changes = [set(before[name].splitlines()) ^ set(text.splitlines()) for name, text in snapshot().items() if text != before[name]]
    assert len(changes) == 1 and all(re.fullmatch("MainPID=[1-9][0-9]*", line) for line in changes[0]), changes


def assert_no_crashes():
    """systemd restarts a service that crashes, so only the journal shows it."""
    for host in (host for host in hosts.all_hosts() if host.pid()):
        journal = hosts.text_of(*host.inside("journalctl", "--no-pager", "--unit", "keyway-*"))
        assert not re.search(r"Main process exited, code=(dumped|killed, status=\d+/(SEGV|ABRT|BUS|ILL|FPE|SYS))", journal), journal[-6000:]


def assert_no_secrets_on_hosts():
    """The journal has the arguments of every Ansible module, and every command line that sudo ran."""
    as_deploy = ["setpriv", "--reuid=deploy", "--regid=deploy", "--clear-groups"]  # runuser would log the marker to the journal
    for host in (host for host in hosts.all_hosts() if host.pid()):
        assert_no_secrets(hosts.text_of(*host.inside("journalctl", "--no-pager", "--all", "--output", "json")), "the journal of " + host.name)
        exposed = hosts.text_of(*host.inside(*as_deploy, "grep", "-rlsD", "skip", MARKER, "/etc", "/home", "/run", "/tmp", "/var/tmp", "/var/log"))
        assert not exposed, "an ordinary user of %s can read secrets in:\n%s" % (host.name, exposed)


def redis(*args, host=ADDRESS, port=7379, password=CLIENT_PASSWORD, timeout_s=5):
    login = ["-a", password] if password else []
    return hosts.text_of(*hosts.on_switch("timeout", timeout_s, "redis-cli", "-h", host, "-p", port, *login, *args)).strip()


def under_load(work, sudden=False, virtual_ms=0, stay_connected=False):
    """Returns a step that runs `work` under load, and checks that no request fails and no acknowledged write is lost.

    With `sudden`, a host fails without warning. Each of the four clients may then get one INDOUBT error.
    With `virtual_ms`, the clients use the virtual IP and no request may take that
    long. With `stay_connected`, no client may lose its connection.
    """

    def check():
        load = Load(virtual_ms > 0)
        first = ADDRESS if "keyway_address" in SETTINGS else hosts.Host(proxy_hosts()[0]).address
        try:
            wait_for(lambda: redis("EXISTS", "load:%d:0:100" % load.process.pid, host=first) == "1", "the load to start")
            work()
        finally:
            stats = load.finish()
        print("        %s" % ", ".join("%s %s" % pair for pair in {**stats, "errors": len(stats["errors"])}.items()))
        assert stats["lost"] == 0 and len(stats["errors"]) <= 4 * sudden and all("INDOUBT" in e for e in stats["errors"]), stats
        assert not virtual_ms or stats["longest_ms"] < virtual_ms, stats
        assert not stay_connected or stats["reconnects"] == 0, stats

    return check
