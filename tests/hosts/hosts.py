#!/usr/bin/python3
"""
Hosts for the tests of ansible/: each has its own systemd, sshd, apt, disk and address, in namespaces of this machine.

    hosts.py up N         start N hosts, h1 to hN; the first time this makes a Debian tree that they share
    hosts.py packages DEB ...   offer packages to their apt, which has no other source than what lies on this machine
    hosts.py exec H WORD ...    run a command as root on a host
    hosts.py ctl WORD ...       run a command here, on the hosts' network
    hosts.py crash H      end it at once; its disk stays as it was
    hosts.py boot H       start it again
    hosts.py status
    hosts.py down         end all hosts and delete their disks

The hosts hang on a bridge in a namespace of its own: they reach each other and nothing else, and nothing of this machine's
network changes. Needs root. What cannot be tried here: loss of power (the page cache survives a crash), settings of the
kernel, limits of memory and processor.
"""

import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
STATE = pathlib.Path(os.environ.get("KEYWAY_HOSTS", ROOT / "build-hosts"))
RELEASE = os.environ.get("KEYWAY_HOSTS_RELEASE", "")  # bookworm or trixie; empty: that of this machine
TREE, DISKS, PACKAGES, KEY = STATE / ("tree" + RELEASE), STATE / "disks", STATE / "packages", STATE / "key"
NETWORK = "10.78.0"
SWITCH = "keyway-switch"  # the namespace of the bridge
# Of the machine, not of a host: the clock, devices, modules, the kernel's log.
KEPT = ",".join("-" + name for name in "sys_time sys_module sys_rawio sys_boot syslog mknod bpf perfmon".split())
CONFINED = ["setpriv", "--bounding-set=" + KEPT, "--inh-caps=" + KEPT]
TREE_PACKAGES = "systemd,systemd-sysv,dbus,openssh-server,python3-minimal,python3-apt,sudo,iproute2,procps"
# What the playbooks install, beside Keyway's own packages.
WANTED = "redis-server redis-tools keepalived openssl adduser libjemalloc2 liblua5.1-0 liblz4-1 libssl3 libuv1".split()
BOOT_S = 60


def run(*words, **kw):
    return subprocess.run([str(w) for w in words], check=True, **kw)


def text_of(*words):
    return subprocess.run([str(w) for w in words], capture_output=True, text=True, check=False).stdout


def ip(*words):
    run("ip", *words)


# ---- the Debian tree


def mirror():
    """The archive that this machine itself uses, and its release."""
    lines = text_of("apt-get", "indextargets", "--format", "$(REPO_URI) $(RELEASE) $(COMPONENT)", "Created-By: Packages")
    for line in lines.splitlines():
        uri, release, component = line.split(" ", 2)
        if component == "main" and re.fullmatch("bookworm|trixie", release):
            return uri, RELEASE or release
    sys.exit("hosts: apt has no source of Debian 12 or 13 here")


def index(folder):
    listing = run("dpkg-scanpackages", "-m", ".", cwd=folder, capture_output=True).stdout
    (folder / "Packages").write_bytes(listing)


def build():
    """Made whole, then renamed: a tree that is there is complete."""
    if TREE.exists():
        return
    uri, release = mirror()
    fresh = STATE / "tree.new"
    shutil.rmtree(fresh, ignore_errors=True)
    STATE.mkdir(parents=True, exist_ok=True)
    run("mmdebstrap", "--quiet", "--mode=root", "--format=dir", "--variant=minbase", "--include=" + TREE_PACKAGES, release, fresh,
        "deb %s %s main" % (uri, release))  # fmt: skip
    offer = fresh / "srv/packages"
    offer.mkdir(parents=True)
    run("chroot", fresh, "apt-get", "-qq", "update")
    run("chroot", fresh, "apt-get", "-qq", "-y", "--no-install-recommends", "--download-only",
        "-o", "Dir::Cache::archives=/srv/packages", "install", *WANTED)  # fmt: skip
    shutil.rmtree(offer / "partial")
    index(offer)
    (fresh / "etc/apt/sources.list").write_text("deb [trusted=yes] file:/srv/packages ./\n")
    run("chroot", fresh, "apt-get", "-qq", "update")
    run("chroot", fresh, "useradd", "--create-home", "--shell", "/bin/bash", "deploy")
    (fresh / "etc/sudoers.d/deploy").write_text("deploy ALL=(ALL) NOPASSWD: ALL\n")
    for name in ("hostname", "resolv.conf"):
        (fresh / "etc" / name).unlink(missing_ok=True)
    fresh.rename(TREE)


def offer_packages(files):
    for file in files:
        shutil.copy(file, PACKAGES)
    index(PACKAGES)


# ---- the network


def make_switch():
    if os.path.exists("/run/netns/" + SWITCH):
        return
    ip("netns", "add", SWITCH)
    ip("-n", SWITCH, "link", "set", "lo", "up")
    ip("-n", SWITCH, "link", "add", "bridge", "type", "bridge")
    ip("-n", SWITCH, "address", "add", NETWORK + ".1/24", "dev", "bridge")
    ip("-n", SWITCH, "link", "set", "bridge", "up")


def on_switch(*words):
    return ["nsenter", "--net=/run/netns/" + SWITCH, "--", *CONFINED, *words]


# ---- a host


class Host:
    def __init__(self, name):
        if not re.fullmatch(r"h\d{1,2}", name):
            sys.exit("hosts: there is no host '%s'; they are h1, h2 ..." % name)
        self.name, self.number = name, int(name[1:])
        self.folder = DISKS / name
        self.address = "%s.%d" % (NETWORK, 10 + self.number)
        self.mac = "02:4b:57:00:00:%02x" % self.number
        self.namespace = "keyway-" + name

    def pid(self):
        """Of its systemd; None: it is not running."""
        try:
            starter = int((self.folder / "pid").read_text())
            if str(self.folder).encode() not in pathlib.Path("/proc/%d/cmdline" % starter).read_bytes():
                return None
            return int(text_of("pgrep", "-P", starter).split()[0])
        except (OSError, ValueError, IndexError):
            return None

    def make_disk(self):
        if self.folder.exists():
            return
        upper = self.folder / "upper"
        for name in ("upper/etc", "upper/home/deploy/.ssh", "work", "root"):
            (self.folder / name).mkdir(parents=True)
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

        words = ["nsenter", "--net=/run/netns/" + self.namespace, "unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork",
                 "--kill-child", "--", "sh", pathlib.Path(__file__).with_name("init.sh"), self.folder, TREE, PACKAGES, KEPT]  # fmt: skip
        with open(self.folder / "console", "wb") as console:
            process = subprocess.Popen([str(w) for w in words], stdin=subprocess.DEVNULL, stdout=console, stderr=console, preexec_fn=enter_group)
        (self.folder / "pid").write_text(str(process.pid))

    def inside(self, *words):
        pid = self.pid()
        if not pid:
            sys.exit("hosts: %s is not running" % self.name)
        clean = ["env", "-i", "HOME=/root", "LANG=C.UTF-8", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
        return ["nsenter", "-t", str(pid), "-m", "-u", "-i", "-n", "-p", "-C", "--", *clean, *CONFINED, *words]

    def state(self):
        return text_of(*self.inside("systemctl", "is-system-running")).strip() if self.pid() else "off"

    def wait_up(self):
        end = time.monotonic() + BOOT_S
        while self.state() not in ("running", "degraded"):
            if time.monotonic() > end:
                sys.exit("hosts: %s did not boot:\n%s" % (self.name, (self.folder / "console").read_text()))
            time.sleep(0.1)

    def cable(self, state):
        ip("-n", SWITCH, "link", "set", self.name, state)

    def crash(self):
        pid = self.pid()
        if pid:
            self.cable("down")  # or its kernel would say goodbye on every connection
            os.kill(pid, signal.SIGKILL)
        while self.pid():
            time.sleep(0.05)

    def delete(self):
        self.crash()
        if os.path.exists("/run/netns/" + self.namespace):
            ip("netns", "delete", self.namespace)
        shutil.rmtree(self.folder)


def control_group():
    unified = pathlib.Path("/sys/fs/cgroup/unified")
    return (unified if unified.exists() else pathlib.Path("/sys/fs/cgroup")) / "keyway-hosts"


def delete_groups():
    """A group can be deleted once its processes are gone, the innermost first."""
    top = control_group()
    for _ in range(100):
        for folder, _, _ in os.walk(top, topdown=False):
            try:
                os.rmdir(folder)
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
    make_switch()
    DISKS.mkdir(exist_ok=True)
    if not PACKAGES.exists():
        shutil.copytree(TREE / "srv/packages", PACKAGES)
    if not KEY.exists():
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", KEY)
    hosts = [Host("h%d" % (i + 1)) for i in range(count)]
    for host in hosts:
        host.make_disk()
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
    """Variables for an inventory: Ansible's ssh goes through the namespace of the switch, from wherever it runs."""
    relay = "nsenter --net=/run/netns/%s nc %%h %%p" % SWITCH
    options = "-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR"
    return {
        "ansible_user": "deploy",
        "ansible_python_interpreter": "/usr/bin/python3",
        "ansible_ssh_private_key_file": str(KEY),
        "ansible_ssh_common_args": "%s -o ProxyCommand='%s'" % (options, relay),
    }


def main(words):
    verbs = {
        "up": lambda count: up(int(count)),
        "packages": lambda *files: offer_packages(files),
        "exec": lambda name, *rest: os.execvp("nsenter", Host(name).inside(*rest)),
        "ctl": lambda *rest: os.execvp("nsenter", on_switch(*rest)),
        "crash": lambda name: Host(name).crash(),
        "boot": lambda name: (Host(name).boot(), Host(name).wait_up()),
        "status": lambda: [print(h.name, h.address, h.state()) for h in all_hosts()],
        "down": down,
    }
    if not words or words[0] not in verbs:
        sys.exit(__doc__.strip())
    verbs[words[0]](*words[1:])


if __name__ == "__main__":
    main(sys.argv[1:])
