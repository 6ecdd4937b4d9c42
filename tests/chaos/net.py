"""A virtual network for partition tests.

Each host has its own network namespace and address. All traffic between hosts is routed through this process's
namespace, where blackhole rules silently drop packets in one direction or both.

    net = Net()                            call from the main thread, before starting other threads
    a, b = net.host(), net.host()          machines for the classes in harness.py
    net.cut((a, b))                        drops the packets from a to b, and no others
    net.cut()                              heals the partition

This process can always reach every host. Only file descriptors keep the namespaces alive, so they disappear when the
process exits. Raises NetworkUnavailable without root or unprivileged user namespaces.
"""

import ctypes
import os
import subprocess

import harness

NEW_USER, NEW_NET = 0x10000000, 0x40000000  # linux/sched.h
RULE = "priority 10"  # takes precedence over all routing tables except the local one
HOST_RULE = "priority 11"  # with the same priority, the kernel would take a route's rule for that of its whole host


class NetworkUnavailable(Exception):
    """This process is not permitted to create network namespaces."""


_libc = ctypes.CDLL(None, use_errno=True)


def _call(function, *args):
    if function(*args) != 0:
        number = ctypes.get_errno()
        raise NetworkUnavailable("Cannot create a network namespace: %s" % os.strerror(number))


def _write(path, text):
    try:
        with open(path, "w") as f:
            f.write(text)
    except OSError as e:
        raise NetworkUnavailable("Cannot set up a network namespace: %s" % e)


def _become_root():
    """Becomes root in a new user namespace, unless the process is already root."""
    user, group = os.geteuid(), os.getegid()
    if user == 0:
        return
    _call(_libc.unshare, NEW_USER)
    _write("/proc/self/setgroups", "deny")
    _write("/proc/self/uid_map", "0 %d 1" % user)
    _write("/proc/self/gid_map", "0 %d 1" % group)


def _open_current_namespace():
    return os.open("/proc/self/ns/net", os.O_RDONLY)


def _ip(*lines):
    done = subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), capture_output=True, text=True)
    if done.returncode != 0:
        raise NetworkUnavailable("ip: %s" % done.stderr.strip())


class Host(harness.Machine):
    def __init__(self, net, number):
        self.net = net
        self.reachable = True
        self.host = "10.77.%d.2" % number
        router = "10.77.%d.1" % number
        _call(_libc.unshare, NEW_NET)
        self.namespace = _open_current_namespace()
        _call(_libc.setns, net.namespace, NEW_NET)
        inside = "/proc/%d/fd/%d" % (os.getpid(), self.namespace)
        _ip(
            "link add host%d type veth peer name eth0 netns %s" % (number, inside),
            "address add %s/24 dev host%d" % (router, number),
            "link set host%d up" % number,
        )
        self._inside(_ip, "link set lo up", "address add %s/24 dev eth0" % self.host, "link set eth0 up", "route add default via " + router)

    def _inside(self, work, *args, **kw):
        """Calls work() in this host's network namespace. Affects only the calling thread."""
        _call(_libc.setns, self.namespace, NEW_NET)
        try:
            return work(*args, **kw)
        finally:
            _call(_libc.setns, self.net.namespace, NEW_NET)

    def set_reachable(self, reachable):
        """Drops all packets to this host, even those of this process, or stops doing so."""
        if reachable != self.reachable:
            _ip("rule %s %s to %s type blackhole" % ("delete" if reachable else "add", HOST_RULE, self.host))
        self.reachable = reachable

    def spawn(self, *args, **kw):
        return self._inside(super().spawn, *args, **kw)


class Net:
    def __init__(self):
        _become_root()
        self.outside = _open_current_namespace()
        _call(_libc.unshare, NEW_NET)
        self.namespace = _open_current_namespace()
        self.hosts = []
        self.cuts = frozenset()
        _write("/proc/sys/net/ipv4/ip_forward", "1")
        for name in ("all", "default"):
            # Disable reverse path filtering, so that one-way partitions stay one-way.
            _write("/proc/sys/net/ipv4/conf/%s/rp_filter" % name, "0")
        _ip("link set lo up")

    def leave(self):
        """Returns the calling thread to the network that it started in. This needs real root."""
        _call(_libc.setns, self.outside, NEW_NET)

    def host(self):
        self.hosts.append(Host(self, len(self.hosts) + 1))
        return self.hosts[-1]

    def cut(self, *routes):
        """Replaces the set of blocked (from, to) routes."""
        lines = []
        for cuts, action in ((self.cuts - set(routes), "delete"), (set(routes) - self.cuts, "add")):
            lines += ["rule %s %s from %s to %s type blackhole" % (action, RULE, a.host, b.host) for a, b in cuts]
        if lines:
            _ip(*lines)
        self.cuts = frozenset(routes)
