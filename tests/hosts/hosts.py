#!/usr/bin/python3
"""Runs test hosts for ansible/. Each is a set of namespaces with its own systemd, sshd, apt, disk and IP address.

    hosts.py tree               Build the Debian tree that the hosts share, unless it is up to date.
    hosts.py up N               Start the hosts h1 to hN. Builds the tree if necessary.
    hosts.py packages DEB ...   Add packages to the hosts' local apt repository, which is their only source.
    hosts.py exec H ARG ...     Run a command as root on a host.
    hosts.py ctl ARG ...        Run a local command on the hosts' network.
    hosts.py crash H            Kill a host immediately, and keep its disk.
    hosts.py boot H             Start a host again.
    hosts.py status             Show the address and state of each host.
    hosts.py down               Stop all hosts and delete their disks.

The hosts share a bridge in an isolated network namespace, so they reach only each other and the real network is not
modified. Requires root. Power loss (the page cache survives a crash), kernel settings, and memory and CPU limits cannot
be tested this way.
"""

import concurrent.futures
import contextlib
import ctypes
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import threading
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
STATE = pathlib.Path(os.environ.get("KEYWAY_HOSTS", ROOT / "build-hosts"))
RELEASE = os.environ.get("KEYWAY_HOSTS_RELEASE", "")  # bookworm or trixie; defaults to the local release
TREE, DISKS, PACKAGES, KEY = STATE / ("tree" + RELEASE), STATE / "disks", STATE / "packages", STATE / "key"
KEYWAY_PACKAGES = ROOT / "build-package/packages"
NETWORK = "10.78.0"
SWITCH = "keyway-switch"  # the network namespace of the bridge
# Capabilities that would affect the shared kernel: the clock, devices, modules and the kernel log.
DROPPED_CAPS = ",".join("-" + name for name in "sys_time sys_module sys_rawio sys_boot syslog mknod bpf perfmon".split())
CONFINED = ["setpriv", "--bounding-set=" + DROPPED_CAPS, "--inh-caps=" + DROPPED_CAPS]
TREE_PACKAGES = "systemd,systemd-sysv,dbus,openssh-server,python3-minimal,python3-apt,sudo,iproute2,procps"
# The packages that the playbooks install in addition to Keyway's.
PLAYBOOK_PACKAGES = ("redis-server redis-tools keepalived openssl adduser prometheus rclone ca-certificates "
                     "libjansson4 libjemalloc2 liblz4-1 libssl3 libuv1 libxxhash0 libzstd1").split()
BOOT_S = 60
FIRMWARE_S = 5  # longer than Keyway takes to notice that a host is lost


def run(*args, **kw):
    return subprocess.run([str(w) for w in args], check=True, **kw)


def text_of(*args):
    return subprocess.run([str(w) for w in args], capture_output=True, text=True, check=False).stdout


def ip(*args):
    run("ip", *args)


def are_possible():
    return os.geteuid() == 0 and subprocess.run(["unshare", "--net", "--mount", "--cgroup", "true"], capture_output=True).returncode == 0


# ---- the Debian tree


def mirror():
    """Returns the URI of the local apt mirror and the Debian release to use."""
    lines = text_of("apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT)", "Created-By: Packages")
    for line in lines.splitlines():
        uri, release, component = line.split(" ", 2)
        if component == "main" and re.fullmatch("bookworm|trixie", release):
            return uri, RELEASE or release
    sys.exit("hosts: apt has no Debian 12 or 13 mirror")


def index(directory):
    listing = run("dpkg-scanpackages", "-m", ".", cwd=directory, capture_output=True).stdout
    (directory / "Packages").write_bytes(listing)


def build():
    """Builds the Debian tree under a temporary name and then renames it, so an existing tree is always complete."""
    contents, record = " ".join([TREE_PACKAGES, *PLAYBOOK_PACKAGES]), "srv/contents"
    if (TREE / record).exists() and (TREE / record).read_text() == contents:
        return
    uri, release = mirror()
    fresh = STATE / "tree.new"
    shutil.rmtree(fresh, ignore_errors=True)
    STATE.mkdir(parents=True, exist_ok=True)
    run("mmdebstrap", "--quiet", "--mode=root", "--format=dir", "--variant=minbase", "--include=" + TREE_PACKAGES, release, fresh,
        "deb %s %s main" % (uri, release))  # fmt: skip
    repository = fresh / "srv/packages"
    repository.mkdir(parents=True)
    run("chroot", fresh, "apt-get", "-qq", "update")
    run("chroot", fresh, "apt-get", "-qq", "-y", "--no-install-recommends", "--download-only",
        "-o", "Dir::Cache::archives=/srv/packages", "install", *PLAYBOOK_PACKAGES)  # fmt: skip
    shutil.rmtree(repository / "partial")
    index(repository)
    (fresh / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/srv/packages ./\n")
    run("chroot", fresh, "apt-get", "-qq", "update")
    run("chroot", fresh, "useradd", "--create-home", "--shell", "/bin/bash", "deploy")
    (fresh / "etc/sudoers.d/deploy").write_text("deploy ALL=(ALL) NOPASSWD: ALL\n")
    for name in ("hostname", "resolv.conf"):
        (fresh / "etc" / name).unlink(missing_ok=True)
    (fresh / record).write_text(contents)
    shutil.rmtree(TREE, ignore_errors=True)
    fresh.rename(TREE)


def offer_packages(files):
    for file in files:
        shutil.copy(file, PACKAGES)
    index(PACKAGES)


def repackage(files, name, version, edit=lambda root: None):
    """Copies packages to a new directory and returns it. The copies get `version`, in which {} is the old version.

    `edit` may change the files of each unpacked package.
    """
    directory = STATE / name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    for package in files:
        opened = directory / "opened"
        run("dpkg-deb", "-R", package, opened)
        edit(opened)
        control = (opened / "DEBIAN/control").read_text()
        old = re.search(r"(?m)^Version: (.*)$", control)[1]
        (opened / "DEBIAN/control").write_text(re.sub(r"(?<=Version: ){0}|(?<=\(= ){0}".format(re.escape(old)), version.format(old), control))
        run("dpkg-deb", "-b", "-Zgzip", "-z1", "--root-owner-group", opened, directory, stdout=subprocess.DEVNULL)
        shutil.rmtree(opened)
    return directory


# ---- the network


def create_switch():
    if os.path.exists("/run/netns/" + SWITCH):
        return
    ip("netns", "add", SWITCH)
    ip("-n", SWITCH, "link", "set", "lo", "up")
    ip("-n", SWITCH, "link", "add", "bridge", "type", "bridge")
    ip("-n", SWITCH, "address", "add", NETWORK + ".1/24", "dev", "bridge")
    ip("-n", SWITCH, "link", "set", "bridge", "up")


def on_switch(*args):
    return ["nsenter", "--net=/run/netns/" + SWITCH, "--", *CONFINED, *args]


@contextlib.contextmanager
def joined_to_switch():
    """Puts this thread on the hosts' network, along with the threads and processes that it starts."""
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as own, open("/run/netns/" + SWITCH) as switch:
        assert setns(switch.fileno(), 0) == 0
        try:
            yield
        finally:
            assert setns(own.fileno(), 0) == 0


# ---- a host


class Host:
    def __init__(self, name):
        if not re.fullmatch(r"h\d{1,2}", name):
            sys.exit("hosts: unknown host '%s'; use h1, h2 and so on" % name)
        self.name, self.number = name, int(name[1:])
        self.directory = DISKS / name
        self.address = "%s.%d" % (NETWORK, 10 + self.number)
        self.mac = "02:4b:57:00:00:%02x" % self.number
        self.namespace = "keyway-" + name

    def pid(self):
        """Returns the PID of the host's systemd, or None if the host is not running."""
        try:
            starter = int((self.directory / "pid").read_text())
            if str(self.directory).encode() not in pathlib.Path("/proc/%d/cmdline" % starter).read_bytes():
                return None
            return int(text_of("pgrep", "-P", starter).split()[0])
        except (OSError, ValueError, IndexError):
            return None

    def create_disk(self):
        if self.directory.exists():
            return
        upper = self.directory / "upper"
        for name in ("upper/etc", "upper/home/deploy/.ssh", "work", "root"):
            (self.directory / name).mkdir(parents=True)
        (upper / "etc/hostname").write_text(self.name + "\n")
        (upper / "etc/machine-id").write_text(pathlib.Path("/proc/sys/kernel/random/uuid").read_text().replace("-", ""))
        (upper / "etc/hosts").write_text("127.0.0.1 localhost %s\n" % self.name)
        shutil.copy(KEY.with_suffix(".pub"), upper / "home/deploy/.ssh/authorized_keys")
        owner = (TREE / "home/deploy").stat()
        for path in (upper / "home/deploy", upper / "home/deploy/.ssh", upper / "home/deploy/.ssh/authorized_keys"):
            os.chown(path, owner.st_uid, owner.st_gid)
            path.chmod(0o600 if path.is_file() else 0o700)

    def plug_in(self):
        if os.path.exists("/run/netns/" + self.namespace):
            ip("-n", SWITCH, "link", "delete", self.name)
            ip("netns", "delete", self.namespace)
        ip("netns", "add", self.namespace)
        ip("link", "add", "eth0", "address", self.mac, "netns", self.namespace, "type", "veth", "peer", "name", self.name, "netns", SWITCH)
        ip("-n", SWITCH, "link", "set", self.name, "master", "bridge", "up")
        ip("-n", self.namespace, "link", "set", "lo", "up")
        ip("-n", self.namespace, "address", "add", self.address + "/24", "dev", "eth0")
        ip("-n", self.namespace, "link", "set", "eth0", "up")

    def boot(self):
        if self.pid():
            return
        self.plug_in()
        group = control_group() / self.name
        group.mkdir(parents=True, exist_ok=True)

        def enter_group():
            os.setsid()
            (group / "cgroup.procs").write_text(str(os.getpid()))

        args = ["nsenter", "--net=/run/netns/" + self.namespace, "unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork",
                 "--kill-child", "--", "sh", pathlib.Path(__file__).with_name("init.sh"), self.directory, TREE, PACKAGES, DROPPED_CAPS]  # fmt: skip
        with open(self.directory / "console", "wb") as console:
            process = subprocess.Popen([str(w) for w in args], stdin=subprocess.DEVNULL, stdout=console, stderr=console, preexec_fn=enter_group)
        (self.directory / "pid").write_text(str(process.pid))

    def power_cycle(self):
        """Boots a host that has shut down. A test host cannot do that by itself, even after `systemctl reboot`."""
        self.cable("down")
        time.sleep(FIRMWARE_S)
        self.boot()
        while not self.pid():
            time.sleep(0.05)

    def inside(self, *args):
        pid = self.pid()
        if not pid:
            sys.exit("hosts: %s is not running" % self.name)
        clean = ["env", "-i", "HOME=/root", "LANG=C.UTF-8", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
        return ["nsenter", "-t", str(pid), "-m", "-u", "-i", "-n", "-p", "-C", "--", *clean, *CONFINED, *args]

    def state(self):
        return text_of(*self.inside("systemctl", "is-system-running")).strip() if self.pid() else "off"

    def unit_property(self, unit, name):
        return text_of(*self.inside("systemctl", "show", "--value", "--property", name, unit)).strip()

    def wait_up(self):
        deadline = time.monotonic() + BOOT_S
        while self.state() not in ("running", "degraded"):
            if time.monotonic() > deadline:
                sys.exit("hosts: %s did not boot:\n%s" % (self.name, (self.directory / "console").read_text()))
            time.sleep(0.1)

    def cable(self, state):
        ip("-n", SWITCH, "link", "set", self.name, state)

    def crash(self):
        pid = self.pid()
        if pid:
            self.cable("down")  # otherwise, the kernel would close each connection cleanly
            os.kill(pid, signal.SIGKILL)
        while self.pid():
            time.sleep(0.05)

    def delete(self):
        self.crash()
        if os.path.exists("/run/netns/" + self.namespace):
            ip("netns", "delete", self.namespace)
        shutil.rmtree(self.directory)


@contextlib.contextmanager
def powered(hosts):
    """Boots each of these hosts again whenever it has shut down."""
    done = threading.Event()

    def watch():
        while not done.wait(0.5):
            for host in hosts:
                if not host.pid():
                    host.power_cycle()

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch)
        try:
            yield
        finally:
            done.set()
            watcher.result()


def control_group():
    unified = pathlib.Path("/sys/fs/cgroup/unified")
    return (unified if unified.exists() else pathlib.Path("/sys/fs/cgroup")) / "keyway-hosts"


def delete_groups():
    """Deletes the cgroups, innermost first. Retries until their processes have exited."""
    top = control_group()
    for _ in range(100):
        for directory, _, _ in os.walk(top, topdown=False):
            try:
                os.rmdir(directory)
            except OSError:
                pass
        if not top.exists():
            return
        time.sleep(0.05)


def all_hosts():
    names = [p.name for p in DISKS.glob("h*")] if DISKS.exists() else []
    return [Host(name) for name in sorted(names, key=lambda n: int(n[1:]))]


def up(count):
    build()
    create_switch()
    DISKS.mkdir(exist_ok=True)
    if not PACKAGES.exists():
        shutil.copytree(TREE / "srv/packages", PACKAGES)
    if not KEY.exists():
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", KEY)
    hosts = [Host("h%d" % (i + 1)) for i in range(count)]
    for host in hosts:
        host.create_disk()
        host.boot()
    for host in hosts:
        host.wait_up()
    return hosts


def down():
    for host in all_hosts():
        host.delete()
    if os.path.exists("/run/netns/" + SWITCH):
        ip("netns", "delete", SWITCH)
    delete_groups()
    shutil.rmtree(PACKAGES, ignore_errors=True)


def connection():
    """Returns the inventory variables that tunnel Ansible's SSH connections through the bridge's namespace."""
    relay = "nsenter --net=/run/netns/%s nc %%h %%p" % SWITCH
    options = "-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
    return {
        "ansible_user": "deploy",
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_ssh_private_key_file": str(KEY),
        "ansible_ssh_common_args": "%s -o ProxyCommand='%s'" % (options, relay),
    }


def main(args):
    verbs = {
        "tree": lambda: are_possible() and build(),
        "up": lambda count: up(int(count)),
        "packages": lambda *files: offer_packages(files),
        "exec": lambda name, *rest: os.execvp("nsenter", Host(name).inside(*rest)),
        "ctl": lambda *rest: os.execvp("nsenter", on_switch(*rest)),
        "crash": lambda name: Host(name).crash(),
        "boot": lambda name: (Host(name).boot(), Host(name).wait_up()),
        "status": lambda: [print(h.name, h.address, h.state()) for h in all_hosts()],
        "down": down,
    }
    if not args or args[0] not in verbs:
        sys.exit(__doc__.strip())
    verbs[args[0]](*args[1:])


if __name__ == "__main__":
    main(sys.argv[1:])
