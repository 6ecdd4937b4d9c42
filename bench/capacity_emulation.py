"""Controls the emulated cores of emulated_core.c, which describes the method and defines the shared file."""

import ctypes
import mmap
import os
import time

import harness

LIBRARY = harness.bin_path("bench_emulated_core.so")
PERIODS_MAX = LOOPS_MAX = 16384
NOTICE_NS = 50_000_000  # how long before its start a period is announced


def integers(*names):
    return [(name, ctypes.c_int64) for name in names]


class Period(ctypes.Structure):
    _fields_ = integers("real_start_ns", "emulated_start_ns", "slowdown")


class LoopUsage(ctypes.Structure):
    _fields_ = integers("pid", "thread", "cpu_ns")


class SharedFile(ctypes.Structure):
    _fields_ = [
        *integers("period_count", "loop_count", "wall_offset_ns"),
        ("periods", Period * PERIODS_MAX),
        ("loops", LoopUsage * LOOPS_MAX),
    ]


def share(structure):
    """Returns the path of a new temporary file, and a zeroed `structure` that lives in it."""
    path = os.path.join(harness.temp_dir("capacity"), "shared")
    with open(path, "w+b") as file:
        file.truncate(ctypes.sizeof(structure))
        return path, structure.from_buffer(mmap.mmap(file.fileno(), 0))


class EmulatedMachine(harness.Machine):
    """A machine with one clock, and a core for every event loop. It starts at real speed."""

    def __init__(self):
        self.path, self.shared = share(SharedFile)
        now_ns = time.monotonic_ns()
        self.shared.wall_offset_ns = time.time_ns() - now_ns
        self._announce(Period(now_ns, now_ns, 1))

    def _announce(self, period):
        self.period = period
        self.shared.periods[self.shared.period_count] = period
        self.shared.period_count += 1

    def _emulated_ns(self, real_ns):
        return self.period.emulated_start_ns + (real_ns - self.period.real_start_ns) // self.period.slowdown

    def spawn(self, argv, *args, **options):
        return super().spawn(["env", "LD_PRELOAD=" + LIBRARY, "BENCH_EMULATION_FILE=" + self.path, *argv], *args, **options)

    def set_slowdown(self, slowdown):
        start_ns = time.monotonic_ns() + NOTICE_NS
        self._announce(Period(start_ns, self._emulated_ns(start_ns), slowdown))
        time.sleep(NOTICE_NS / 1e9)

    def seconds(self):
        return self._emulated_ns(time.monotonic_ns()) / 1e9

    def loops(self, pid):
        """Returns the CPU seconds of each event loop of a process, by thread ID."""
        return {loop.thread: loop.cpu_ns / 1e9 for loop in self.shared.loops[: self.shared.loop_count] if loop.pid == pid}

    def queued_seconds(self, thread):
        """Returns how long a thread has waited for a real core. Differences are in emulated time, while the slowdown stays the same."""
        with open("/proc/%d/schedstat" % thread) as file:
            return int(file.read().split()[1]) / 1e9 / self.period.slowdown
