"""
Starts, supervises and cleans up the processes that tests use.

Every process, temporary directory and port belongs to a Scope and is released when that scope closes. Under pytest,
each test class has its own scope. Standalone programs (chaos, benchmarks) have one scope that closes at exit. Only
processes that were started here are ever signaled.

The supervisor records these failures, whether or not a test notices them:

- A Keyway program crashes. Its path must be an element of the argument list, not part of a shell command string.
- A proxy or metadata node started with spawn() exits although the test did not terminate it, wait for it, or call
  expect_exit(). Or the test terminated it, and it exits with an error.
- A sanitizer writes a report.
- A Redis server logs a crash report, or a CRITICAL line that the test did not declare with Server.expect_critical(). Such
  a line means that it has skipped a command from its primary or its append-only file.

tests/conftest.py fails the current test with them. A standalone program prints them and exits with status 1.
"""

import atexit
import contextlib
import copy
import ctypes
import glob
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time

HOST = "127.0.0.1"
SERVERS = ("keyway-proxy", "keyway-meta")
PROGRAMS = SERVERS + ("keyway-cli",)

_CRASH_SIGNALS = {signal.SIGSEGV, signal.SIGABRT, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGTRAP, signal.SIGSYS}
_STOP_SIGNALS = {signal.SIGTERM, signal.SIGINT, signal.SIGKILL}
_SANITIZER_MARKERS = ("AddressSanitizer", "LeakSanitizer", "ThreadSanitizer", "UndefinedBehaviorSanitizer", "runtime error:")
_CRITICAL_MARKER, _CRASH_MARKER = "== CRITICAL ==", "BUG REPORT START"
# Valkey checks the record of an old import against the current node table. It has no data (tests/servers/test_known_faults.py).
_REPLAYED_IMPORT = re.compile(r"AOF-loading-client: '(Slot \d+ has no node served|Requested slots span|No such slot migration job).*\|syncslots'")
_LOG_LINES = 60
_STOP_TIMEOUT = 60  # seconds
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36

_libc = ctypes.CDLL(None, use_errno=True)
_supervised = []  # Keyway processes whose exit has not been checked yet
_child_pids = set()  # every child that a Process object will reap
_node_logs = []  # (process, open log, expected texts) of the Redis servers whose logs may still grow
_failures = []
_lock = threading.RLock()


def keep_files():
    """True if temporary directories should be left in place for debugging."""
    return os.environ.get("KEYWAY_KEEP") == "1"


def read_logs(paths):
    """The concatenated contents of the files that exist."""
    text = ""
    for path in paths:
        with contextlib.suppress(OSError), open(path, errors="replace") as f:
            text += f.read()
    return text


def thread_states(pid):
    """The state letters of a process's threads, as in ps(1). Empty if the process no longer exists."""
    return {stat.rsplit(")", 1)[1].split()[0] for path in glob.glob("/proc/%d/task/*/stat" % pid) if (stat := read_logs([path]))}


def _tail(log, lines=_LOG_LINES):
    return "\n".join(log.splitlines()[-lines:]) or "(the log is empty)"


def _describe_exit(returncode):
    return "was killed by %s" % signal.Signals(-returncode).name if returncode < 0 else "exited with status %d" % returncode


# ------------------------------------------------------------------------------------------------------- supervision


class Process(subprocess.Popen):
    """
    A Popen that reports to the supervisor if it runs a Keyway program, directly or through a wrapper such as valgrind.

    It replaces subprocess.Popen in this interpreter, so that subprocess.run() is covered too. Otherwise, a test that
    only expects "keyway-cli fails" would accept a segmentation fault.
    """

    def __init__(self, args, *positional, server=False, **options):
        argv = [] if isinstance(args, (str, bytes)) else [os.fsdecode(arg) for arg in args]
        self.program = next((os.path.basename(w) for w in argv if "/" in w and os.path.basename(w) in PROGRAMS), None)
        self.exit_expected = not (server and self.program in SERVERS)
        self.log_paths = _log_paths(argv, options)
        self.terminated = False  # asked to shut down with SIGTERM or SIGINT
        self._final_log = None
        with _lock:
            super().__init__(args, *positional, **options)
            _child_pids.add(self.pid)
            if self.program:
                _supervised.append(self)

    def expect_exit(self):
        """Declares that the process may exit on its own from now on. A crash still fails the test."""
        self.exit_expected = True

    def send_signal(self, sig):
        if sig in _STOP_SIGNALS and self.poll() is None:
            self.expect_exit()
            self.terminated |= sig != signal.SIGKILL
        super().send_signal(sig)
        if sig == signal.SIGSTOP:
            # The signal is asynchronous. Without this, a thread could still serve the test's next request.
            deadline = time.monotonic() + _STOP_TIMEOUT
            while not thread_states(self.pid) <= set("TtZX"):
                assert time.monotonic() < deadline, "process %d did not stop" % self.pid
                time.sleep(0.0002)

    def poll(self):
        return self._reaped(super().poll())

    def wait(self, timeout=None):
        """Waiting for a process declares that it will exit. The caller checks the status."""
        returncode = self._reaped(super().wait(timeout))
        self.expect_exit()
        return returncode

    def log(self):
        """Everything that the process wrote to its log file, standard output and standard error."""
        return read_logs(self.log_paths) if self._final_log is None else self._final_log

    def _reaped(self, returncode):
        # Copy the log now, because the test may delete the directory or restart the server before the next check.
        if returncode is not None and self._final_log is None:
            self._final_log = self.log() if self.program else ""
            _child_pids.discard(self.pid)
        return returncode


def _log_paths(argv, options):
    paths = [getattr(options.get(stream), "name", None) for stream in ("stdout", "stderr")]
    paths += [value for name, value in zip(argv, argv[1:]) if name == "--logfile"]
    paths = [os.path.join(options.get("cwd") or "", path) for path in paths if isinstance(path, str)]
    return [path for path in dict.fromkeys(paths) if not path.startswith("/dev/")]


subprocess.Popen = Process

# Sanitizers write their reports here instead of to standard error, which tests often discard. The variables are
# inherited, so this also covers daemons and the children of other programs.
_reports = tempfile.mkdtemp(prefix="keyway-sanitizer-")
for _name in ("ASAN_OPTIONS", "UBSAN_OPTIONS", "TSAN_OPTIONS"):
    os.environ[_name] = "%s:log_path=%s/report" % (os.environ.get(_name, ""), _reports)


def _check_sanitizer_reports():
    for path in sorted(glob.glob(os.path.join(_reports, "report.*"))):
        pid = int(path.rpartition(".")[2])
        text = "Sanitizer report from process %d:\n%s" % (pid, read_logs([path]))
        os.unlink(path)
        for process in _supervised:
            if process.pid == pid:
                text += "\nLog of %s:\n%s" % (process.program, _tail(process.log()))
        _failures.append(text)


def _check_exit(process):
    name = "%s (pid %d)" % (process.program, process.pid)
    lines = process.log().splitlines()
    report = next((i for i, line in enumerate(lines) if any(marker in line for marker in _SANITIZER_MARKERS)), None)
    failed_shutdown = process.program in SERVERS and process.terminated and process.returncode > 0
    if report is not None:
        _failures.append("Sanitizer report in the log of %s:\n%s" % (name, "\n".join(lines[max(0, report - 10) : report + _LOG_LINES])))
    elif -process.returncode in _CRASH_SIGNALS or not process.exit_expected or failed_shutdown:
        command = " ".join(map(str, process.args))
        _failures.append("Unplanned exit: %s %s.\nCommand: %s\nLog:\n%s" % (name, _describe_exit(process.returncode), command, _tail(process.log())))


def watch_node_log(process, path, start, expected):
    """Checks what a Redis server logs from offset `start` on. The file stays open, so the test may delete it."""
    log = open(path, "rb")
    log.seek(start)
    with _lock:
        for earlier in [entry for entry in _node_logs if entry[1].name == path]:  # the same server before a restart
            _check_node_log(*earlier, end=start)
        _node_logs.append((process, log, expected))


def _check_node_log(process, log, expected, end=None):
    is_complete = end is not None or process.poll() is not None
    text = log.read(-1 if end is None else max(0, end - log.tell()))
    if is_complete:
        _node_logs.remove((process, log, expected))
        log.close()
    else:
        text, _, partial_line = text.rpartition(b"\n")
        log.seek(-len(partial_line), os.SEEK_CUR)
    check_node_text(log.name, text.decode(errors="replace"), expected)


def check_node_text(path, text, expected=()):
    """Records a failure for the first crash report or unexpected CRITICAL line in a part of a Redis server's log."""
    lines = text.splitlines()
    for i, line in enumerate(lines):
        if _CRASH_MARKER in line or (_CRITICAL_MARKER in line and not _REPLAYED_IMPORT.search(line) and not any(part in line for part in expected)):
            what, after = ("Crash report", _LOG_LINES) if _CRASH_MARKER in line else ("CRITICAL line", 5)
            _failures.append("%s in the node log %s:\n%s" % (what, path, "\n".join(lines[max(0, i - 10) : i + after])))
            return


def adopt_daemons():
    """Makes this process the parent of orphaned descendants, so that check_daemons() sees how they exit."""
    if _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_CHILD_SUBREAPER)")


def supervise_in_child():
    """Prepares a forked process to start its own servers. If its parent dies, it stops them and exits."""
    adopt_daemons()
    _libc.prctl(_PR_SET_PDEATHSIG, int(signal.SIGTERM), 0, 0, 0)


def adopt_successor(process, pid):
    """Supervises the daemon that has replaced `process` in a hot restart, and returns it. Requires adopt_daemons()."""
    with _lock:
        successor = copy.copy(process)
        successor.pid, successor.returncode, successor._final_log = pid, None, None
        successor.exit_expected = successor.terminated = False
        successor._waitpid_lock = threading.Lock()
        _child_pids.add(pid)
        _supervised.append(successor)
        _scopes[-1].processes.append(successor)
    return successor


def reap_daemons():
    """Reaps the adopted daemons that have exited, and returns their exit codes. The caller checks them."""
    with _lock:
        return [os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid, name in list(_exited_orphans()) if name in PROGRAMS]


def _exited_orphans():
    """Yields (pid, program name) for each adopted process that has exited."""
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
        before, _, after = read_logs(["/proc/%d/stat" % pid]).rpartition(") ")
        if after.split()[:2] == ["Z", str(os.getpid())] and pid not in _child_pids:
            yield pid, before.partition("(")[2]


def check_daemons(log_paths=()):
    """
    Reaps adopted daemons, such as those of `keyway-cli local up`. Other programs stop them, so a clean exit and a stop
    signal count as planned. Call this with the daemons' logs before deleting them.
    """
    with _lock:
        for pid, program in _exited_orphans():
            reaped, status = os.waitpid(pid, os.WNOHANG)
            returncode = os.waitstatus_to_exitcode(status) if reaped else 0
            if program in PROGRAMS and returncode != 0 and -returncode not in _STOP_SIGNALS:
                logs = "".join("\nLog %s:\n%s" % (path, _tail(read_logs([path]))) for path in log_paths)
                _failures.append("Unplanned exit: %s (pid %d) %s.%s" % (program, pid, _describe_exit(returncode), logs))


def take_failures():
    """Returns the failures since the last call, each as a message that includes the process's log."""
    with _lock:
        exited = [process for process in _supervised if process.poll() is not None]
        _check_sanitizer_reports()
        for process in exited:
            _supervised.remove(process)
            _check_exit(process)
        check_daemons()
        for entry in _node_logs[:]:
            _check_node_log(*entry)
        failures = _failures[:]
        _failures.clear()
    return failures


def check():
    """Raises AssertionError if the supervisor has recorded a failure."""
    failures = take_failures()
    if failures:
        raise AssertionError("\n\n".join(failures))


def server_logs(lines=40):
    """The last log lines of each supervised server, as (title, text) pairs."""
    servers = [process for process in _supervised if process.program in SERVERS and process.log_paths]
    return [("%s (pid %d)" % (p.program, p.pid), _tail(p.log(), lines)) for p in servers]


# ------------------------------------------------------------------------------------------------------------ scopes


class Scope:
    """The processes, temporary directories, ports and cleanup callbacks that are released together."""

    def __init__(self):
        self.callbacks = []
        self.processes = []
        self.directories = []
        self.port_claims = []

    @contextlib.contextmanager
    def active(self):
        """Assigns the resources that are created inside the block to this scope."""
        _scopes.append(self)
        try:
            yield self
        finally:
            _scopes.pop()

    def close(self):
        """Releases everything, even if a step raises an exception."""
        with contextlib.ExitStack() as steps:  # runs in reverse order
            for claim in self.port_claims:
                steps.callback(claim.close)
            for path in [] if keep_files() else self.directories:
                steps.callback(shutil.rmtree, path, ignore_errors=True)
            for process in self.processes:
                steps.callback(stop_process, process)
            for callback in self.callbacks:
                steps.callback(callback)
            self.__init__()


_scopes = [Scope()]


def process_scope():
    """The scope that closes when this process exits."""
    return _scopes[0]


def _die_with_parent():
    os.setpgid(0, 0)
    _libc.prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0)


def spawn(argv, stdout, stderr, cwd=None, env=None, stdin=subprocess.DEVNULL):
    """Starts a process in its own process group. Call it from the main thread: the child dies with its parent thread."""
    process = Process(argv, stdin=stdin, stdout=stdout, stderr=stderr, cwd=cwd, env=env, preexec_fn=_die_with_parent, server=True)
    _scopes[-1].processes.append(process)
    return process


def stop_process(process, sig=signal.SIGKILL, timeout=20):
    """Signals a process if it is still running (or stopped), reaps it, and returns its exit status."""
    if process.poll() is None:
        # SIGCONT must come first. During the exit, it would cancel the SIGSTOP that LeakSanitizer waits for.
        if sig != signal.SIGKILL:
            process.send_signal(signal.SIGCONT)
        process.send_signal(sig)
        process.wait(timeout)
    return process.returncode


def temp_dir(name):
    """Creates a directory that is deleted when the current scope closes."""
    path = tempfile.mkdtemp(prefix="keyway-%s-" % name)
    _scopes[-1].directories.append(path)
    return path


def add_cleanup(callback):
    """Calls callback() when the current scope closes, even after a signal. Use it for what stop_process() cannot stop."""
    _scopes[-1].callbacks.append(callback)


def hold_port(port):
    """
    Reserves a port against all other tests on this host until the current scope closes. Returns False if it is taken.

    The reservation is an abstract Unix socket. The TCP port stays unbound, so a server can restart on it.
    """
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind("\0keyway-test-port-%d" % port)
    except OSError:
        claim.close()
        return False
    _scopes[-1].port_claims.append(claim)
    return True


def free_port():
    """Reserves a free loopback port, outside the ephemeral range and the ranges that `keyway-cli local` searches."""
    rng = random.SystemRandom()
    for _ in range(1000):
        port = rng.choice((rng.randrange(10000, 18000), rng.randrange(22000, 28000)))
        if not hold_port(port):
            continue
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((HOST, port))
            return port
    raise AssertionError("no free port found")


@atexit.register
def _shut_down(status=0):
    """Closes every scope. Exits with `status` if it is nonzero, or with 1 if there are unreported failures."""
    try:
        for scope in reversed(_scopes):
            scope.close()
    finally:
        failures = take_failures()
        shutil.rmtree(_reports, ignore_errors=True)
        if failures or status:
            sys.stdout.flush()
            print(*failures, sep="\n\n", end="\n" if failures else "", file=sys.stderr, flush=True)
            os._exit(status or 1)


# Exit immediately: an exception would only end the current test or chaos step.
if threading.current_thread() is threading.main_thread():
    for _number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(_number, lambda number, _frame: _shut_down(128 + number))
