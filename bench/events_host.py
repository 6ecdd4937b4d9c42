"""Real CPU quotas and disks for `./dev bench events`. Raises Unavailable if this host does not permit one."""

import contextlib
import ctypes
import os
import pathlib
import subprocess

import harness

CGROUPS = pathlib.Path("/sys/fs/cgroup")
NEW_MOUNTS = 0x20000  # linux/sched.h


class Unavailable(Exception):
    """This host cannot stage the event. The argument is the reason."""


@contextlib.contextmanager
def _needs(what):
    try:
        yield
    except subprocess.CalledProcessError as e:
        raise Unavailable("needs %s (%s)" % (what, e.stderr.strip().partition("\n")[0]))
    except OSError as e:
        raise Unavailable("needs %s (%s)" % (what, e.strerror))


def _run(*argv):
    subprocess.run(argv, check=True, capture_output=True, text=True)


@contextlib.contextmanager
def _limited(pid, v1, v2):
    """Runs a process in a new cgroup. `v1` and `v2` are the file and the value of the limit in each version of cgroups."""
    unified = (CGROUPS / "cgroup.controllers").exists()
    name, value = v2 if unified else v1
    controller = name.partition(".")[0]
    root = CGROUPS if unified else CGROUPS / controller
    group = root / ("keyway-bench-%d" % pid)

    def remove():
        if group.exists():
            for member in (group / "cgroup.procs").read_text().split():
                with contextlib.suppress(ProcessLookupError):
                    (home / "cgroup.procs").write_text(member)
            if not unified and controller == "blkio":  # release the writes that still wait
                (group / name).write_text(value.split()[0] + " 0")
            group.rmdir()

    with _needs("a writable cgroup with the %s controller" % controller):
        memberships = [line.split(":", 2) for line in pathlib.Path("/proc/%d/cgroup" % pid).read_text().splitlines()]
        home = root / next((path[1:] for _, names, path in memberships if ("" if unified else controller) in names.split(",")), "")
        group.mkdir()
        harness.add_cleanup(remove)
        (group / name).write_text(value)
        (group / "cgroup.procs").write_text(str(pid))
    try:
        yield
    finally:
        remove()


def cpu_quota(node, percent):
    """Limits a node to a share of one core, in periods of 100 ms."""
    return _limited(node.proc.pid, ("cpu.cfs_quota_us", "%d" % (percent * 1000)), ("cpu.max", "%d" % (percent * 1000)))


def write_limit(node, bytes_per_s):
    """Limits the rate at which a node writes to its block_device()."""
    number = os.stat(node.dir).st_dev
    device = "%d:%d" % (os.major(number), os.minor(number))
    return _limited(node.proc.pid, ("blkio.throttle.write_bps_device", "%s %d" % (device, bytes_per_s)), ("io.max", "%s wbps=%d" % (device, bytes_per_s)))


def _mount(directory, *arguments):
    """Mounts in a private namespace, so that nothing remains even if this process is killed."""
    if ctypes.CDLL(None, use_errno=True).unshare(NEW_MOUNTS) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    _run("mount", "--make-rprivate", "/")
    _run("mount", *arguments, directory)
    harness.add_cleanup(lambda: _run("umount", "--lazy", directory))


def block_device(directory):
    """Gives a directory its own ext4 file system, so that a limit affects no other process."""
    with _needs("a loop device"):
        _run("mkfs.ext4", "-q", directory + ".img", "256M")
        _mount(directory, "-o", "loop", directory + ".img")


def small_disk(directory):
    with _needs("permission to mount a tmpfs"):
        _mount(directory, "-t", "tmpfs", "-o", "size=16m", "tmpfs")


def require_memory(gigabytes):
    with open("/proc/meminfo") as f:
        available_kb = next(int(line.split()[1]) for line in f if line.startswith("MemAvailable:"))
    if available_kb < gigabytes * (1 << 20):
        raise Unavailable("needs %g GB of free memory" % gigabytes)
