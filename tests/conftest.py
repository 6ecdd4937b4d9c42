"""
Connects the test harness to pytest: process supervision, per-class cleanup, timeouts and shared clusters.

The markers are listed in pytest.ini, and tests/run and tests/gate/stages.py select the tests. See docs/internals/testing.md.
"""

import functools
import os
import pathlib
import re
import signal
import threading

import pytest

import harness
import node_settings
import processes

DEFAULT_TIMEOUT_S = 300

# The variables that control the tests. Any other KEYWAY_ variable may be a directive, an address or a password that is
# meant for the developer's own cluster. Start the name of a new one with KEYWAY_TEST_.
TEST_VARIABLES = re.compile(
    r"KEYWAY_(TEST_\w+|(PREVIOUS_)?BIN_DIR|KEEP|TIME_SCALE|NO_APT|(REDIS|VALKEY)_(SERVER|\d+_\d+)|REDIS_(CLI|BENCHMARK|PY)|IMAGE_\w+"
    r"|HOSTS(_RELEASE)?|EVERY_LIMIT|MOVES|OLD_META|PROBE_CFLAGS|SERVERS_COMMANDS|SHAPES_SERVERS|TRANSFER_KEYS)"
)


def pytest_addoption(parser):
    parser.addoption("--skip-all", metavar="REASON", help="Report the selected tests as skipped instead of running them")
    parser.addoption("--part", metavar="K/N", help="Split the selected tests into N parts, and run only part K")


class FailureLog:
    """Writes each failure to a file at once. pytest prints them only at the end, which a run that is killed never reaches."""

    def __init__(self, path):
        self.path = path
        path.unlink(missing_ok=True)

    def pytest_runtest_logreport(self, report):
        if not report.failed:
            return
        with open(self.path, "a", errors="backslashreplace") as log:
            print("==== %s (%s)\n%s" % (report.nodeid, report.when, report.longreprtext), file=log)
            for title, text in report.sections:
                print("---- %s\n%s" % (title, text), file=log)


def pytest_configure(config):
    processes.adopt_daemons()
    if config.option.xmlpath and not hasattr(config, "workerinput"):
        config.pluginmanager.register(FailureLog(pathlib.Path(config.option.xmlpath).resolve().with_suffix(".failures")))
    for _ in range(0 if hasattr(config, "workerinput") else harness.BUSY_PROCESSES):
        harness.busy_process()
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGINT, signal.default_int_handler)  # pytest runs the teardowns and prints a summary


def pytest_report_header():
    sanitizer = " (%s sanitizer)" % harness.SANITIZER if harness.SANITIZER else ""
    return "programs: %s%s, server: %s, KEYWAY_TEST_SEED=%d" % (harness.bin_path(""), sanitizer, harness.redis_server(), harness.SEED)


@functools.cache
def is_dev_build():
    cache = pathlib.Path(harness.bin_path("../CMakeCache.txt"))
    return cache.exists() and "CMAKE_BUILD_TYPE:STRING=Dev\n" in cache.read_text()


def keep_part(config, items):
    """Applies --part. The tests of a class stay together, because they share their servers."""
    part, parts = map(int, config.getoption("--part").split("/"))
    numbers = {}
    items[:] = [item for item in items if numbers.setdefault(item.cls or item.nodeid, len(numbers)) % parts == part - 1]


@pytest.hookimpl(trylast=True)  # after -k and -m
def pytest_collection_modifyitems(config, items):
    if config.getoption("--part"):
        keep_part(config, items)
    if hasattr(config, "workerinput"):
        # A class with a long timeout is slow. Start it first, so that the other workers do not wait for it at the end.
        items.sort(key=lambda item: getattr(item.cls, "TEST_TIMEOUT", 0) <= DEFAULT_TIMEOUT_S)
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        if "timing" in markers and markers & {"core", "asan", "tsan"}:
            raise pytest.UsageError("%s: a timing test runs in its own stage, so it cannot be marked core, asan or tsan" % item.nodeid)
        if config.getoption("--skip-all"):
            item.add_marker(pytest.mark.skip(reason=config.getoption("--skip-all")))
        if "timeout" not in markers:
            seconds = getattr(item.cls, "TEST_TIMEOUT", DEFAULT_TIMEOUT_S)
            item.add_marker(pytest.mark.timeout(seconds * harness.TIME_SCALE))
        if harness.SANITIZER and "release_only" in markers:
            item.add_marker(pytest.mark.skip(reason="needs a build without sanitizers"))
        if "previous_release" in markers and not harness.PREVIOUS_BIN_DIR:
            item.add_marker(pytest.mark.skip(reason="needs the previous release: run it with tests/support/previous_release.py"))
        if "optimized" in markers and is_dev_build():
            item.add_marker(pytest.mark.skip(reason="needs full optimization: run it with ./dev test optimized"))


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    """Fails the setup, call or teardown during which a process crashed, and attaches the server logs to any failure."""
    report = (yield).get_result()
    if hasattr(report, "wasxfail") and report.when != "call":
        # An expected failure covers only the test itself, not the servers' startup and shutdown.
        del report.wasxfail
        report.outcome = "failed"
    if report.failed:
        if report.when == "call" and item.get_closest_marker("checker"):
            report.sections.append(("A checker's finding", "Repeat it with KEYWAY_TEST_SEED=%d." % harness.SEED))
        report.sections += [("Log of " + title, text) for title, text in processes.server_logs()]
    failures = processes.take_failures()
    if failures:
        if report.failed:
            failures.append(report.longreprtext)
        report.outcome = "failed"
        report.longrepr = "\n\n".join(failures)
        vars(report).pop("wasxfail", None)


@pytest.fixture(scope="session", autouse=True)
def hide_own_cluster():
    """Hides the variables, the credentials files and the .keyway directory that lead to the developer's own cluster."""
    directory = harness.temp_dir("cwd")
    os.chmod(directory, 0o755)  # Some tests run programs as another user.
    node_settings.install_cli_credentials()  # The user's file takes precedence over the system's file.
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(("KEYWAY_", "REDISCLI_", "VALKEYCLI_")) and not TEST_VARIABLES.fullmatch(name):
                patch.delenv(name)
        patch.chdir(directory)
        yield


@pytest.fixture(scope="session", autouse=True)
def cluster_pool(hide_own_cluster):
    """Lets the test classes of one worker reuse idle clusters."""
    harness.CLUSTER_POOL = harness.ClusterPool()
    yield harness.CLUSTER_POOL
    harness.CLUSTER_POOL.close()


@pytest.fixture(scope="class", autouse=True)
def class_scope(request):
    """Stops whatever a test class (or a test function outside a class) leaves running."""
    scope = processes.Scope()
    try:
        with scope.active():
            yield
    finally:
        scope.close()
    # pytest 7 runs the callbacks of addClassCleanup() but discards their exceptions.
    for _, error, _ in vars(request.cls or object).get("tearDown_exceptions", []):
        raise error
