"""
Hosts of one's own, for partitions: each has a network namespace with an address, and all that they say to each other goes
through this process's namespace, which drops what it is told to, in one direction or both, as a pulled cable does.

    net = Net()                            from the main thread, before others are started
    a, b = net.host(), net.host()          machines for the classes of harness.py
    net.cut((a, b))                        what a sends to b is lost; nothing else is
    net.cut()                              nothing is

This process itself reaches every host at any time. The namespaces are held by open files only, so that nothing is left when the
process ends, however it does. Needs root, or a system that lets everybody make user namespaces; else Refused.
"""

import ctypes
import os
import subprocess

import harness

NEW_USER, NEW_NET = 0x10000000, 0x40000000  # linux/sched.h
RULE = "priority 10"  # before all tables but that of the own addresses


class Refused(Exception):
    """This process may not make a network."""


_libc = ctypes.CDLL(None, use_errno=True)


def _call(function, *args):
    if function(*args) != 0:
        number = ctypes.get_errno()
        raise Refused("no network of its own: %s. Run it as root" % os.strerror(number))


def _write(path, text):
    try:
        with open(path, "w") as f:
            f.write(text)
    except OSError as e:
        raise Refused("no network of its own: %s" % e)


def _become_root():
    """In a user namespace: whoever is root already stays what he is."""
    user, group = os.geteuid(), os.getegid()
    if user == 0:
        return
    _call(_libc.unshare, NEW_USER)
    _write("/proc/self/setgroups", "deny")
    _write("/proc/self/uid_map", "0 %d 1" % user)
    _write("/proc/self/gid_map", "0 %d 1" % group)


def _own_namespace():
    return os.open("/proc/self/ns/net", os.O_RDONLY)


def _ip(*lines):
    done = subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), capture_output=True, text=True)
    if done.returncode != 0:
        raise Refused("ip: %s" % done.stderr.strip())


class Host(harness.Machine):
    def __init__(self, net, number):
        self.net = net
        self.host = "10.77.%d.2" % number
        router = "10.77.%d.1" % number
        _call(_libc.unshare, NEW_NET)
        self.namespace = _own_namespace()
        _call(_libc.setns, net.namespace, NEW_NET)
        inside = "/proc/%d/fd/%d" % (os.getpid(), self.namespace)
        _ip(
            "link add host%d type veth peer name eth0 netns %s" % (number, inside),
            "address add %s/24 dev host%d" % (router, number),
            "link set host%d up" % number,
        )
        self._inside(_ip, "link set lo up", "address add %s/24 dev eth0" % self.host, "link set eth0 up", "route add default via " + router)

    def _inside(self, work, *args, **kw):
        """Of this thread only."""
        _call(_libc.setns, self.namespace, NEW_NET)
        try:
            return work(*args, **kw)
        finally:
            _call(_libc.setns, self.net.namespace, NEW_NET)

    def spawn(self, *args, **kw):
        return self._inside(super().spawn, *args, **kw)


class Net:
    def __init__(self):
        _become_root()
        _call(_libc.unshare, NEW_NET)
        self.namespace = _own_namespace()
        self.hosts = []
        self.cuts = frozenset()
        _write("/proc/sys/net/ipv4/ip_forward", "1")
        for name in ("all", "default"):
            # A packet whose answer would be dropped is not dropped itself.
            _write("/proc/sys/net/ipv4/conf/%s/rp_filter" % name, "0")
        _ip("link set lo up")

    def host(self):
        self.hosts.append(Host(self, len(self.hosts) + 1))
        return self.hosts[-1]

    def cut(self, *ways):
        """Only these (from, to) are cut from now on."""
        lines = []
        for cuts, word in ((self.cuts - set(ways), "delete"), (set(ways) - self.cuts, "add")):
            lines += ["rule %s %s from %s to %s type blackhole" % (word, RULE, a.host, b.host) for a, b in cuts]
        if lines:
            _ip(*lines)
        self.cuts = frozenset(ways)
