"""
Connects the test harness to pytest: process supervision, per-class cleanup, timeouts and shared clusters.

The markers are listed in pytest.ini, and tests/run selects the tiers. See docs/internals/testing.md.
"""

import signal
import threading

import pytest

import harness
import processes

DEFAULT_TIMEOUT_S = 300


def pytest_addoption(parser):
    parser.addoption("--skip-all", metavar="REASON", help="Report the selected tests as skipped instead of running them")


def pytest_configure():
    processes.adopt_daemons()
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGINT, signal.default_int_handler)  # pytest runs the teardowns and prints a summary


def pytest_report_header():
    sanitizer = " (%s sanitizer)" % harness.SANITIZER if harness.SANITIZER else ""
    return "programs: %s%s, server: %s, KEYWAY_TEST_SEED=%d" % (harness.bin_path(""), sanitizer, harness.redis_server(), harness.SEED)


def pytest_collection_modifyitems(config, items):
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        if "timing" in markers and markers & {"core", "asan", "tsan"}:
            raise pytest.UsageError("%s: a timing test runs alone, so it cannot be marked core, asan or tsan" % item.nodeid)
        if config.getoption("--skip-all"):
            item.add_marker(pytest.mark.skip(reason=config.getoption("--skip-all")))
        if "timeout" not in markers:
            seconds = getattr(item.cls, "TEST_TIMEOUT", DEFAULT_TIMEOUT_S)
            item.add_marker(pytest.mark.timeout(seconds * harness.TIME_SCALE))
        if harness.SANITIZER and "release_only" in markers:
            item.add_marker(pytest.mark.skip(reason="needs a build without sanitizers"))


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport():
    """Fails the setup, call or teardown during which a process crashed, and attaches the server logs to any failure."""
    report = (yield).get_result()
    if hasattr(report, "wasxfail") and report.when != "call":
        # An expected failure covers only the test itself, not the servers' startup and shutdown.
        del report.wasxfail
        report.outcome = "failed"
    if report.failed:
        report.sections += [("Log of " + title, text) for title, text in processes.server_logs()]
    failures = processes.take_failures()
    if failures:
        if report.failed:
            failures.append(report.longreprtext)
        report.outcome = "failed"
        report.longrepr = "\n\n".join(failures)
        vars(report).pop("wasxfail", None)


@pytest.fixture(scope="session", autouse=True)
def cluster_pool():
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
