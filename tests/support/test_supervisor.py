"""
The harness cannot hide a failure. Each test runs pytest on a small file whose own assertions all hold, and checks that
the run fails, or passes, for the right reason.
"""

import os
import subprocess
import sys
import textwrap

import pytest

import harness

pytestmark = pytest.mark.release_only

PREAMBLE = """
import os, signal, subprocess, unittest
import pytest
import harness, meta_harness

@pytest.fixture(autouse=True)
def in_own_directory(monkeypatch):
    monkeypatch.chdir(os.path.dirname(__file__))

def crash(process, sig=signal.SIGSEGV):
    os.kill(process.pid, sig)
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

@pytest.fixture
def proxy():
    with harness.SingleNode() as server:
        yield harness.Proxy([server.addr], server.login)
"""
PROXY_LOG = "16384 slots"  # every proxy logs this at startup


@pytest.fixture
def run(tmp_path):
    """Runs pytest with the project's configuration on the given tests. Returns the CompletedProcess."""

    def run_pytest(tests, *arguments):
        path = tmp_path / "test_inner.py"
        path.write_text(PREAMBLE + textwrap.dedent(tests))
        env = dict(os.environ, PYTHONPATH=os.pathsep.join(os.path.join(harness.REPO, "tests", name) for name in ("", "support")))
        argv = [sys.executable, "-m", "pytest", "-c", os.path.join(harness.REPO, "pytest.ini"), "--rootdir", str(tmp_path)]
        argv += ["-p", "conftest", str(path), *arguments]
        return subprocess.run(argv, cwd=tmp_path, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    return run_pytest


def assert_fails(result, *texts):
    assert result.returncode == 1, result.stdout
    for text in texts:
        assert text in result.stdout


@pytest.mark.core
@pytest.mark.once
@pytest.mark.long
def test_sigsegv_of_a_proxy_fails_the_run_and_prints_its_log(run, tmp_path):
    result = run(
        """
        def test_crash(proxy):
            with open("runs", "a") as runs:
                runs.write("x")
            crash(proxy.proc)

        def test_next(proxy):
            pass
        """,
        "-n", "1",
    )  # fmt: skip
    assert_fails(result, "Unplanned exit: keyway-proxy", "was killed by SIGSEGV", PROXY_LOG, "1 failed, 1 passed")
    assert (tmp_path / "runs").read_text() == "x", "the test was retried"


@pytest.mark.parametrize(
    "after_the_crash",
    ["proxy.start()", "proxy.wait()", "proxy.proc.expect_exit()", "harness.stop_process(proxy.proc)", "pytest.skip()", "pytest.xfail()"],
)
def test_nothing_excuses_a_crash(run, after_the_crash):
    assert_fails(run("def test_crash(proxy):\n    crash(proxy.proc)\n    " + after_the_crash), "was killed by SIGSEGV", PROXY_LOG)


@pytest.mark.parametrize("name, message", [("SIGKILL", "was killed by SIGKILL"), ("SIGTERM", "exited with status 0")])
def test_exit_that_the_test_did_not_ask_for_fails(run, name, message):
    assert_fails(run("def test_exit(proxy):\n    crash(proxy.proc, signal.%s)" % name), "Unplanned exit: keyway-proxy", message)


def test_error_exit_after_sigterm_fails(run, tmp_path):
    stub = tmp_path / "keyway-meta"
    stub.write_text("#!/bin/sh\ntrap 'exit 3' TERM\ntouch ready\nwhile :; do sleep 0.05; done\n")
    stub.chmod(0o755)
    result = run(
        """
        def test_shutdown():
            process = harness.spawn(["./keyway-meta"], None, None)
            harness.wait_until(lambda: os.path.exists("ready"))
            harness.stop_process(process, signal.SIGTERM)
        """
    )
    assert_fails(result, "Unplanned exit: keyway-meta", "exited with status 3")


def test_expected_failure_does_not_cover_setup_and_teardown(run):
    result = run(
        """
        @pytest.fixture
        def bad_setup():
            assert False

        @pytest.fixture
        def bad_teardown():
            yield
            assert False

        @pytest.mark.xfail
        def test_setup(bad_setup):
            assert False

        @pytest.mark.xfail
        def test_teardown(bad_teardown):
            assert False
        """
    )
    assert_fails(result, "1 xfailed, 2 errors")


def test_planned_exits_pass(run):
    result = run(
        """
        def test_kill_and_stop(proxy):
            harness.stop_process(proxy.proc)
            proxy.start().stop()

        def test_declared(proxy):
            proxy.proc.expect_exit()
            crash(proxy.proc, signal.SIGTERM)

        def test_awaited():
            assert harness.Proxy(argv=["--no-such-directive", "1"], wait=False).wait() == 2
        """
    )
    assert result.returncode == 0, result.stdout


def test_crash_of_a_metadata_node_survives_restart_and_cleanup(run):
    result = run(
        """
        def test_crash():
            with meta_harness.MetaCluster(1) as meta:
                crash(meta.nodes[0].proc, signal.SIGABRT)
                meta.heal()
        """
    )
    assert_fails(result, "Unplanned exit: keyway-meta", "was killed by SIGABRT", "leader")


def test_crash_of_the_cli_does_not_pass_for_an_error_exit(run):
    result = run(
        """
        def test_crash():
            with harness.Server() as server:
                server.freeze()
                cli = subprocess.Popen([harness.bin_path("keyway-cli"), "databases", "--port", str(server.port)])
                crash(cli)
                assert cli.wait() != 0
        """
    )
    assert_fails(result, "Unplanned exit: keyway-cli", "was killed by SIGSEGV")


def test_crash_of_a_daemon_fails(run):
    result = run(
        """
        def test_crash():
            with harness.SingleNode() as server:
                port = harness.free_port()
                start = "%s --port %d --cluster-nodes %s >log 2>&1 & echo $!" % (harness.bin_path("keyway-proxy"), port, server.addr)
                pid = int(subprocess.check_output(start, shell=True))
                harness.wait_until(lambda: harness.Client(port)("PING"))
                os.kill(pid, signal.SIGSEGV)
                os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        """
    )
    assert_fails(result, "Unplanned exit: keyway-proxy", "was killed by SIGSEGV")


@pytest.mark.parametrize("sanitizer, bug", [("address", "AddressSanitizer: heap-use-after-free"), ("undefined", "signed integer overflow")])
def test_sanitizer_report_fails_even_if_the_output_is_discarded(run, tmp_path, sanitizer, bug):
    source = "#include <stdlib.h>\nint main(int n, char **v) { char *p = malloc(1); free(p); return *p * 0 + (n + 2147483647 > *p); }"
    subprocess.run(["clang-22", "-w", "-fsanitize=" + sanitizer, "-x", "c", "-", "-o", tmp_path / "buggy"], input=source, text=True, check=True)
    result = run("def test_bug():\n    subprocess.run(['setarch', '-R', './buggy'], stderr=subprocess.DEVNULL)")
    assert_fails(result, "Sanitizer report", bug)


def test_failure_in_a_class_cleanup_fails(run):
    result = run(
        """
        class Test(unittest.TestCase):
            @classmethod
            def setUpClass(cls):
                cls.addClassCleanup(int, "from the cleanup")

            def test_nothing(self):
                pass
        """
    )
    assert_fails(result, "invalid literal for int() with base 10: 'from the cleanup'")


def test_crash_fails_a_standalone_program():
    program = PREAMBLE + "crash(harness.Proxy([harness.SingleNode().start().addr], harness.NO_LOGIN).proc)"
    result = subprocess.run([sys.executable, "-c", program], cwd=os.path.dirname(harness.__file__), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert_fails(result, "was killed by SIGSEGV", PROXY_LOG)


@pytest.mark.core
@pytest.mark.once
def test_critical_line_of_a_node_fails_unless_it_is_expected(run):
    result = run(
        """
        def log(text, expected=None):
            with harness.Server() as server:
                if expected:
                    server.expect_critical(expected)
                server("DEBUG", "LOG", text)
                server.restart()
            os.unlink(server.log_path)

        def test_critical():
            log("== CRITICAL == first", "something else")

        def test_crash_report():
            log("=== REDIS BUG REPORT START ===", "BUG")

        def test_expected():
            log("== CRITICAL == second", "second")
        """
    )
    assert_fails(result, "CRITICAL line in the node log", "== CRITICAL == first", "Crash report in the node log", "2 failed, 1 passed")


def test_skipped_command_in_the_aof_fails_a_standalone_program():
    program = PREAMBLE + textwrap.dedent(
        """
        server = harness.Server(config={"appendonly": "yes"}).start()
        server.kill()
        with open(os.path.join(server.dir, "appendonlydir", "appendonly.aof.1.incr.aof"), "ab") as aof:
            aof.write(harness.encode("SET", "key", "text") + harness.encode("INCR", "key"))
        server.start()
        """
    )
    result = subprocess.run([sys.executable, "-c", program], cwd=os.path.dirname(harness.__file__), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert_fails(result, "CRITICAL line in the node log", "not an integer")


def test_nodes_have_the_production_settings():
    names = ("appendonly", "masteruser", "cluster-node-timeout", "enable-debug-command")
    for exact, expected in ((True, [b"yes", b"keyway", b"15000", b"no"]), (False, [b"yes", b"keyway", b"1000", b"yes"])):
        with harness.Server(cluster=True, exact=exact) as node, node.client(password=None) as anonymous:
            assert [node("CONFIG", "GET", name)[1] for name in names] == expected
            assert anonymous("DBSIZE").code == "NOAUTH"


def test_pool_reuses_only_clusters_that_it_can_reset():
    pool = harness.ClusterPool()
    harness.add_cleanup(pool.close)
    cluster = pool.acquire(primaries=1)
    node = cluster.nodes[0]
    node("SET", "key", "value")
    node("ACL", "SETUSER", "guest")
    script = node("SCRIPT", "LOAD", "return 1")
    pool.release(cluster)
    assert pool.acquire(primaries=1) is cluster
    assert (node("DBSIZE"), node("ACL", "USERS"), node("SCRIPT", "EXISTS", script)) == (0, [b"default", b"keyway"], [0])

    node("CONFIG", "SET", "maxmemory", "1gb")
    pool.release(cluster)
    assert not node.alive()
