#!/usr/bin/python3
"""apply.py ACTION PLAN: installs the configuration of one component on this host, and restarts it without an outage.

    start     Validate the wanted configuration with the real program, start the services that are stopped, and list
              those that are outdated. All hosts may do this at once.
    restart   Restart the outdated services, each once the cluster can do without it. Only one host may do this at a time.
    rotate    Write the new passwords to the files of the Redis nodes, without a restart.

PLAN is JSON, which tasks/apply.yml describes. A file is installed only just before its service starts, so a failed run
leaves the other hosts as they were. FILE.previous keeps the old contents until the service is ready. It is restored if the
service fails, and it tells the next run about an interrupted one.
"""

import fcntl
import json
import os
import pathlib
import pwd
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time

HEADER = "# Written by Ansible"
POLL_S, QUERY_S, PRECONDITION_S = 0.2, 30, 60
MAX_FAILOVERS = 3  # Each attempt pauses writes.
MAX_TRANSFERS = 5  # A replica whose output buffer keeps overflowing would synchronize forever.


class Failure(Exception):
    """Stops the playbook."""


class NotYet(Failure):
    """A condition that may still be met."""


class Transferring(NotYet):
    """A node is loading, receiving or saving its data, which takes as long as the data is large."""


class Denied(NotYet):
    """A Redis node rejects the credentials."""


def run(*argv, error=Failure, **options):
    """Returns the output of a command. If it fails, raises `error` unless that is None."""
    try:
        done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, **options)
    except subprocess.TimeoutExpired:
        raise NotYet(f"{argv[0]} got no reply") from None
    if done.returncode != 0 and error:
        raise error((done.stderr + done.stdout).strip())
    return done.stdout


def wait_for(condition, timeout_s):
    """Calls `condition` until it no longer raises NotYet. The timeout starts again after each transfer of data."""
    deadline, transfers, transferring = time.monotonic() + timeout_s, 0, False
    while True:
        try:
            return condition()
        except NotYet as reason:
            transfers += isinstance(reason, Transferring) and not transferring
            transferring = isinstance(reason, Transferring)
            if transferring and transfers <= MAX_TRANSFERS:
                deadline = time.monotonic() + timeout_s
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_S)


def read(path):
    try:
        return pathlib.Path(path).read_text()
    except FileNotFoundError:
        return ""


def write(path, text, owner):
    """Replaces a file atomically."""
    with tempfile.NamedTemporaryFile("w", dir=os.path.dirname(path), delete=False) as file:
        file.write(text)
        file.flush()
        os.fchown(file.fileno(), owner.pw_uid, owner.pw_gid)
        os.fchmod(file.fileno(), 0o640)
        os.fsync(file.fileno())
    os.replace(file.name, path)


def directive(text, name):
    """Returns the last value of a directive, or an empty string."""
    values = re.findall(rf"(?mi)^{name} +(.+)", text)
    try:
        return " ".join(shlex.split(values[-1])) if values else ""
    except ValueError:  # The program reports unbalanced quotes.
        return values[-1]


def memory_limit(settings):
    """Returns maxmemory in bytes. The server has validated it."""
    number, prefix, binary = re.match(r"(\d*)([kmg]?)(b?)", directive(settings, "maxmemory").lower()).groups()
    return int(number or 0) * (1024 if binary else 1000) ** " kmg".index(prefix)


class Service:
    """A systemd service and its files. Subclasses define when it may stop, and when it is ready."""

    def __init__(self, plan, unit):
        self.plan, self.unit = plan, unit
        self.name, self.conf = unit["service"], unit["keyway_conf"]
        self.program = "/usr/bin/" + self.name.partition("@")[0]
        self.timeout_s = int(plan["timeout"])
        self.phase = int(plan["phase"])
        self.source = f"{plan['directory']}/{self.name}.conf" if plan.get("staged", True) else self.conf

    def owner(self):
        return pwd.getpwnam(self.plan.get("server", "keyway"))

    def pid(self):
        return int(run("systemctl", "show", "--value", "--property=MainPID", self.name))

    def query(self, *command):
        output = run("keyway-cli", *command, "--json", "--meta", self.plan["meta"], error=None, timeout=QUERY_S)
        reply = json.loads(output or '{"error": "no node accepts the connection and the secret"}')
        if "error" in reply:
            raise NotYet("the metadata service is unreachable: " + reply["error"])
        return reply

    def node_info(self, address, user):
        """Logs in to a Redis node with the inventory's password, and returns the fields of INFO."""
        host, _, port = address.rpartition(":")
        login = [word.encode() for word in ("AUTH", user, read(self.plan["directory"] + "/cluster-password"))]
        try:
            connection = socket.create_connection((host.strip("[]"), port), QUERY_S)
            if os.environ["KEYWAY_TLS"] == "yes":
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname = False
                context.load_verify_locations(os.environ["KEYWAY_TLS_CACERT"])
                context.load_cert_chain(os.environ["KEYWAY_TLS_CERT"], os.environ["KEYWAY_TLS_KEY"])
                connection = context.wrap_socket(connection)
            with connection, connection.makefile("rb") as replies:
                connection.sendall(b"*3\r\n" + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in login) + b"INFO\r\n")
                for expected in "+$":
                    line = replies.readline().decode(errors="replace").strip()
                    if line.startswith("-WRONGPASS"):
                        raise Denied(f"{address} rejects the password of the user {user}")
                    if not line.startswith(expected):
                        raise NotYet(f"{address} replied with '{line}'")
                return dict(re.findall(r"(?m)^(\w+):(.*)\r", replies.read(int(line[1:])).decode(errors="replace")))
        except OSError as error:
            raise NotYet(f"{address} is unreachable: {error}") from None

    # ---- Files

    def wanted(self):
        """Returns the contents that the service's files should have, by path."""
        return {self.conf: pathlib.Path(self.source).read_text()}

    def is_managed(self):
        return read(self.conf).startswith(HEADER)

    def is_outdated(self):
        if any(read(path) != text or os.path.exists(path + ".previous") for path, text in self.wanted().items()):
            return True
        # After a package upgrade, the kernel reports the process's program with the suffix "(deleted)".
        return self.plan.get("force") or os.path.realpath(f"/proc/{self.pid()}/exe") != os.path.realpath(self.program)

    def is_installed(self):
        """False in check mode, if the earlier tasks would have created a file that the program needs."""
        text = "".join(self.wanted().values())
        needed = re.findall(r"(?m)^(?:include|loadmodule|tls-key-file) (/\S+)", text)
        return all(path == self.conf or os.path.exists(path) for path in (self.program, *needed))

    def install(self):
        for path, text in self.wanted().items():
            if not os.path.exists(path + ".previous"):
                write(path + ".previous", read(path), self.owner())
            write(path, text, self.owner())

    def confirm(self):
        for path in self.wanted():
            pathlib.Path(path + ".previous").unlink(missing_ok=True)

    def validate(self):
        run(self.program, self.source, "--check-config")

    def changes_credentials(self):
        old, new = read(self.conf), read(self.source)
        secret, user, password = (directive(old, name) != directive(new, name) for name in ("meta-secret", "cluster-username", "cluster-password"))
        return self.pid() and (secret or ((user or password) and self.is_denied(directive(new, "cluster-username"))))

    def is_denied(self, user):
        """The password of an attached cluster changes outside the playbooks, so only a login shows whether it is right."""
        try:
            for node in self.query("status")["nodes"]:
                if node["reachable"] == 1:
                    self.node_info(node["address"], user)
        except Denied:
            return True
        return False

    def check(self):
        if self.source == self.conf and not self.is_managed():
            raise Failure(f"{self.name} has not been set up on this host. Run site.yml first.")
        if self.is_managed() and not self.phase and not self.plan["replaces_all"] and self.changes_credentials():
            raise Failure(f"The credentials of {self.name} differ from the inventory, and a restart would lock it out of the "
                          "cluster. No changes were made. To change 'keyway_meta_secret' or 'keyway_cluster_password', run "
                          "rotate_secrets.yml. 'keyway_cluster_username' cannot change.")  # fmt: skip
        try:
            self.validate()
        except Failure as error:
            raise Failure(f"The new configuration of {self.name} is invalid, so it was not installed. Fix the inventory. {error}") from None

    # ---- Process

    def enable(self, dry):
        """Returns True if that is a change."""
        disabled = run("systemctl", "is-enabled", self.name, error=None).strip() in ("disabled", "")
        if disabled and not dry:
            run("systemctl", "enable", self.name)
        return disabled

    def prepare_to_stop(self):
        """Raises Failure unless the cluster can do without this process."""

    def assert_ready(self, rejoins):
        """With `rejoins`, the service must also be a working member of the cluster again."""

    def launch(self, rejoins):
        run("systemctl", "reset-failed", self.name, error=None)
        run("systemctl", "restart", self.name)
        pid = self.pid()

        def is_ready():
            if not pid or self.pid() != pid:
                raise Failure("The process exited")
            self.assert_ready(rejoins)

        wait_for(is_ready, self.timeout_s)

    def wait_until_expendable(self):
        try:
            wait_for(self.prepare_to_stop, min(self.timeout_s, PRECONDITION_S))
        except Failure as error:
            raise Failure(f"Did not restart {self.name}, because {error}. Fix that, then run the playbook again.") from None

    def apply(self):
        """Starts or restarts the service with the wanted files, or else with the previous ones."""
        old_pid = self.pid()
        if old_pid:
            self.wait_until_expendable()
        interrupted = os.path.exists(self.conf + ".previous")
        self.install()
        try:
            self.launch(rejoins=bool(old_pid))
        except Failure as error:
            outcome = self.roll_back(None if interrupted else old_pid)
            log = self.unit.get("log", f"`journalctl -u {self.name}`")
            raise Failure(f"{self.name} failed with the new configuration: {str(error).rstrip('.')}. The previous configuration was "
                          f"restored. {outcome} Check {log}, then run the playbook again.") from None  # fmt: skip
        self.confirm()

    def roll_back(self, old_pid):
        """Restores the files, and returns a sentence about the service."""
        for path in self.wanted():
            write(path, read(path + ".previous"), self.owner())
        try:
            if not self.is_managed():
                run("systemctl", "stop", self.name)
            elif not old_pid or self.pid() != old_pid:
                if self.pid():
                    self.wait_until_expendable()
                self.launch(rejoins=bool(old_pid))
        except Failure as error:
            return f"The service is not ready with that one either: {str(error).rstrip('.')}."
        self.confirm()
        return "The service is running with it." if self.is_managed() else "The service is stopped."


class Proxy(Service):
    earlier = None  # the IDs of all proxies before this one stopped

    def registered(self):
        return {proxy["id"] for proxy in self.query("status")["proxies"]}

    def prepare_to_stop(self):
        self.earlier = self.registered()

    def launch(self, rejoins):
        if pid := self.plan["hot_restart"] and self.pid():
            done = subprocess.run([self.program, "--upgrade", str(pid)], capture_output=True, text=True, check=False)
            if done.returncode == 0:  # The new process serves.
                return
            if done.returncode != 3:  # 3: the running version has no hot restart
                raise Failure(f"The hot restart failed. {done.stderr.strip()} To drain and restart the proxy instead, pass "
                              "-e keyway_proxy_hot_restart=no")  # fmt: skip
        super().launch(rejoins)

    def assert_ready(self, rejoins):
        """systemd considers a proxy started before it has found the cluster."""
        if not rejoins:
            return
        if "Serving clients" not in run("systemctl", "show", "--property=StatusText", self.name) or self.registered() <= self.earlier:
            raise NotYet("It has not joined the cluster")


class Meta(Service):
    leader_index = None  # the leader's applied index before this node stopped, if there was a leader

    def members(self):
        """Returns all voters, this node, and the leader. The last two can be None."""
        voters = [member for member in self.query("meta", "list") if member["voter"]]
        me = next((member for member in voters if member["id"] == int(self.unit["id"])), None)
        return voters, me, next((member for member in voters if member.get("role") == "leader"), None)

    def prepare_to_stop(self):
        voters, me, leader = self.members()
        up = sum(member["answers"] for member in voters)
        # With fewer than three nodes, every restart interrupts the service. Without a majority, it is already down.
        if len(voters) >= 3 and me and up - me["answers"] <= len(voters) // 2 < up:
            raise NotYet(f"only {up} of {len(voters)} metadata nodes are running, so the service would lose its quorum")
        if me and leader:
            self.leader_index = leader["applied_index"]

    def assert_ready(self, rejoins):
        if self.leader_index is None:
            return
        _, me, leader = self.members()
        if not (leader and me and me["answers"] and me["term"] == leader["term"] and me["applied_index"] >= self.leader_index):
            raise NotYet("It has not caught up with the metadata leader")


class Redis(Service):
    # CONFIG REWRITE copies users and modules to the main file, and the server does not start if it finds one twice.
    # They therefore belong in the main file. keyway.conf lists the users as comments.
    MOVED = "# In the main file: "
    failovers = 0

    def settings(self, path):
        return read(path).replace(self.MOVED, "")

    def wanted(self):
        return self.files(self.settings(self.source))

    def files(self, settings):
        users = re.findall(r"(?m)^user .*", settings)
        names = re.findall(r"(?m)^user (\S+)", settings + self.settings(self.conf))
        ours = "|".join([r"loadmodule .*/keyway\.so", re.escape(f"include {self.conf}"), *(f"user {re.escape(name)} " for name in names)])
        main = [line for line in read(self.unit["conf"]).splitlines() if not re.match(ours, line)]
        module = f"loadmodule {self.plan['module']}"
        return {
            self.unit["conf"]: "\n".join([*main, *users, module, f"include {self.conf}", ""]),
            self.conf: re.sub(r"(?m)^(?=user )", self.MOVED, settings),
        }

    def credentials(self, settings):
        user = re.escape(directive(settings, "masteruser"))
        return re.findall(rf"(?m)^(?:masterauth|masteruser|user {user}) .*", settings)

    def changes_credentials(self):
        return self.is_member() and self.credentials(self.settings(self.conf)) != self.credentials(self.settings(self.source))

    def rotate(self, dry):
        """Returns True if that is a change. The other settings wait for site.yml, because they need a restart."""
        old = new = self.settings(self.conf)
        for before, after in zip(self.credentials(old), self.credentials(self.settings(self.source))):
            new = new.replace(before + "\n", after + "\n")
        if os.path.exists(self.conf + ".previous"):
            raise Failure(f"A restart of {self.name} was interrupted. Run site.yml with the old credentials, then rotate them.")
        if not dry or self.phase == 1:  # Each later phase depends on the changes of the one before.
            try:
                self.node_info(self.unit["address"], self.plan["user"])
            except NotYet as error:
                raise Failure(f"Did not change the passwords of {self.name}, because {error}. Check 'old_cluster_password'.") from None
        for path, text in () if dry else self.files(new).items():
            write(path, text, self.owner())
        return new != old

    def is_outdated(self):
        mapped = set(re.findall(r"(?m)/\S*/keyway\.so.*", read(f"/proc/{self.pid()}/maps")))
        return super().is_outdated() or mapped != {self.plan["module"]}

    def is_installed(self):
        return os.path.exists(self.unit["conf"]) and super().is_installed()

    def validate(self):
        """The server has no option to check its configuration, so this starts an empty one on unused ports."""
        main, settings = self.wanted().values()
        owner = self.owner()
        with tempfile.TemporaryDirectory(prefix="keyway-check-") as scratch:
            with socket.create_server(("", 0)) as one, socket.create_server(("", 0)) as other:
                port, bus_port = one.getsockname()[1], other.getsockname()[1]
            ports = f"port 0\ntls-port {port}" if directive(settings, "tls-port") else f"port {port}"
            isolation = (f'{ports}\ncluster-port {bus_port}\nunixsocket ""\ndir {scratch}\ncluster-config-file nodes.conf\npidfile {scratch}/pid\n'
                         'daemonize no\nsupervised no\nlogfile ""\nloglevel notice\nsyslog-enabled no\n')  # fmt: skip
            write(f"{scratch}/keyway.conf", settings, owner)
            write(f"{scratch}/main.conf", main.replace(f"include {self.conf}", f"include {scratch}/keyway.conf") + isolation, owner)
            shutil.chown(scratch, owner.pw_uid)
            as_owner = {"user": owner.pw_uid, "group": owner.pw_gid, "extra_groups": os.getgrouplist(owner.pw_name, owner.pw_gid)}
            argv, output = ["timeout", "--foreground", "--signal=KILL", str(self.timeout_s), self.program, f"{scratch}/main.conf"], []
            with subprocess.Popen(argv, cwd=scratch, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True, **as_owner) as server:
                for line in server.stdout:
                    if "Ready to accept connections" in line:
                        os.killpg(server.pid, signal.SIGKILL)
                        return
                    output += [re.sub(r"^>>> '(\S+).*", r"'\1':", line).strip()]  # The value may be a secret.
        raise Failure("The server reports: " + " ".join(output[-4:]).strip())

    def check(self):
        super().check()
        limit = memory_limit(read(self.source))
        if not limit or limit == memory_limit(read(self.conf)) or self.plan["replaces_all"] or not self.is_member():
            return
        try:
            info = self.info()
        except NotYet:
            return  # A restart may be what it needs.
        used = int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])
        if used > limit and int(info["maxmemory"]) != limit:
            raise Failure(f"{self.name} uses {used} bytes, so with 'maxmemory' {limit} it would reject writes or evict keys. The "
                          "configuration was not installed. Fix the inventory, or first apply that limit with CONFIG SET.")  # fmt: skip

    def is_member(self):
        """Returns True if the node has slots or knows another node. This needs no login, and works while it is stopped."""
        text = read(self.unit["conf"]) + read(self.conf)
        table = read(os.path.join(directive(text, "dir"), directive(text, "cluster-config-file") or "nodes.conf"))
        return bool(re.search(r"(?m)^[0-9a-f]{40} \S+ (?!myself)|connected \d", table))

    def info(self):
        """Raises Transferring while the node loads or receives data."""
        info = self.node_info(self.unit["address"], self.plan["user"])
        if "1" in (info["loading"], info.get("master_sync_in_progress")):
            raise Transferring("It is loading or synchronizing its data")
        return info

    def place(self):
        """Returns the cluster's status, the node's entry in it, and its shard, which is None if that has no slots."""
        status, address = self.query("status"), self.unit["address"]
        if status.get("metadata", {}).get("consistency") != "linearizable":
            raise NotYet("the metadata service has no leader, so the other copies of its shard are unknown")
        node = next((node for node in status["nodes"] if node["address"] == address), None)
        if not node:
            raise NotYet(f"the metadata service does not list {address}, so the other copies of its shard are unknown")
        return status, node, next((shard for shard in status["shards"] if address in (shard["address"], *shard["replicas"])), None)

    def prepare_to_stop(self):
        if not self.is_member():
            return
        status, node, shard = self.place()
        if status["operations"]:
            raise NotYet("a failover or slot migration is in progress")
        if shard and any(n["sync"] == "saving" and n["address"] in shard["replicas"] for n in status["nodes"]):
            raise Transferring(f"a replica of shard {shard['shard']} is rewriting its append-only file")
        if shard and shard["address"] == node["address"]:
            self.fail_over(shard)
        elif shard and (shard["down"] or not any(n["address"] == shard["address"] and n["reachable"] == 1 for n in status["nodes"])):
            raise NotYet(f"its primary {shard['address']} is down, so shard {shard['shard']} has no other in-sync copy")
        try:
            info = self.info()
        except NotYet:
            return  # A restart may be what it needs.
        # A node ignores SIGTERM while it writes its first append-only file, and systemd would wait forever.
        if "1" in (info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"]):
            raise Transferring("it is rewriting its append-only file")

    def fail_over(self, shard):
        if not shard["replicas"]:
            if not self.plan["downtime"]:
                raise Failure(f"shard {shard['shard']} has no replica, and would be unavailable. Add a replica, or pass "
                              "-e keyway_redis_downtime=yes to accept the outage")  # fmt: skip
            change = self.info()["aof_enabled"], directive(read(self.source), "appendonly")
            if change == ("0", "yes"):
                raise Failure("it has neither a replica nor an append-only file, and would start empty. Run CONFIG SET appendonly yes on it")
            if change == ("1", "no"):
                raise Failure("it has no replica, and would load an outdated snapshot or none. Run CONFIG SET appendonly no save '3600 1' on it")
            return
        if not shard["in_sync"]:
            raise NotYet(f"shard {shard['shard']} has no other in-sync copy")
        self.failovers += 1
        run("keyway-cli", "failover", shard["address"], "--meta", self.plan["meta"], error=NotYet if self.failovers < MAX_FAILOVERS else Failure)
        raise NotYet("it is still the primary after a failover")

    def assert_ready(self, rejoins):
        info = self.info()
        if not rejoins or not self.is_member():
            return
        if info["role"] != "master" and info["master_link_status"] != "up":
            raise NotYet("It has no link to its primary")
        _, node, shard = self.place()
        if node["reachable"] != 1 or (shard and (shard["down"] or node["sync"] in ("out-of-sync", "joining"))):
            raise NotYet("It is not in sync with its shard")
        if node["sync"] == "saving":
            raise Transferring("it is rewriting its append-only file")


def perform(action, services):
    """Yields one line for each change."""
    dry = services[0].plan["dry_run"]
    if action == "rotate":
        yield from (f"rotated {service.name}" for service in services if service.rotate(dry))
        return
    pending = [service for service in services if not service.pid() or service.is_outdated()]
    if action == "restart":
        for service in pending:
            service.apply()
            yield f"restarted {service.name}"
        return
    for service in pending:
        if not dry or service.is_installed():
            service.check()
    yield from (f"enabled {service.name}" for service in services if service.enable(dry))
    for service in pending:
        if service.pid():
            yield f"outdated {service.name}"
            continue
        if not dry:
            service.apply()
        yield f"started {service.name}"


def main(action, plan):
    # If the playbook is killed, finish the current change. The next run waits for the lock.
    signal.signal(signal.SIGHUP, lambda *_: None)
    kind = {"redis": Redis, "meta": Meta, "proxy": Proxy}[plan["kind"]]
    with open(plan["directory"] + "/lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            print("\n".join(perform(action, [kind(plan, unit) for unit in plan["units"]])), end="")
        except Failure as error:
            sys.exit(str(error))


if __name__ == "__main__":
    main(sys.argv[1], json.loads(sys.argv[2]))
