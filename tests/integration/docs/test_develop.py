"""Runs the code samples in docs/develop/. Go samples are not run, and their sections must say so."""

import os
import select
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
import unittest
from pathlib import Path

import docs
import harness
import samples
from cli_harness import AttachedTest
from harness import HOST, ProxyTest
from meta_harness import SECRET
from samples import Section

HERE = Path(__file__).parent
CONNECTING, FRAMEWORKS = "develop/connecting.md", "develop/frameworks.md"
FUNCTIONS, LOCKS, SCRIPTS = "develop/functions.md", "develop/locks.md", "develop/scripts.md"
CLIENTS = ("redis-py", "ioredis", "node-redis", "Ruby", "PHP")
CACHES = {"Django": [sys.executable, str(HERE / "django_app.py")], "Laravel": ["php", str(HERE / "laravel_app.php")]}
TESTED = {
    CONNECTING: {*CLIENTS, "Make writes idempotent"},
    FRAMEWORKS: {*CACHES, "BullMQ", "Sidekiq", "Celery", "Bun"},
    FUNCTIONS: {"Python", "Node.js", "PHP"},
    LOCKS: {"Python", "Node.js", "From an application", "The Python class", "The Node.js class"},
    SCRIPTS: {"Variables of a library"},
    "develop/leaderboards.md": {"Name the keys", "Record a score", "List the top users", "Look up a rank"},  # test_leaderboards.py
}


class Relay(socketserver.ThreadingTCPServer):
    """Forwards to a proxy, but replaces the reply to the first INCR. A `reply` of None closes the connection instead."""

    daemon_threads = True

    def __init__(self, proxy, reply):
        super().__init__((HOST, 0), None)
        self.proxy, self.reply, self.armed = proxy, reply, True
        self.port = self.server_address[1]
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, client, _address):
        intercept = False
        with socket.create_connection((HOST, self.proxy.port)) as upstream:
            while True:
                source = select.select([client, upstream], [], [])[0][0]
                data = source.recv(65536)
                if source is client and self.armed and b"INCR" in data.upper():
                    intercept, self.armed = True, False
                elif source is upstream and intercept and data.startswith(b":"):
                    intercept, data = False, self.reply
                if not data:
                    return
                (upstream if source is client else client).sendall(data)


class Coverage(unittest.TestCase):
    def test_every_sample_is_run_or_marked_untested(self):
        for path in (docs.DOCS / "develop").glob("*.md"):
            page = "develop/" + path.name
            for block in docs.blocks(page):
                if block.language in ("console", "text", "conf", "sh") or block.heading in TESTED.get(page, ()):
                    continue
                introduction = "\n".join(docs.read(page).split("\n")[: block.line]).rpartition("# " + block.heading)[2]
                self.assertIn("untested", introduction, "%s:%d" % (page, block.line))


class Connecting(ProxyTest):
    def check_client(self, heading):
        c = self.client()
        c.ok("DEL", "visits")
        self.assertEqual(Section(CONNECTING, heading, self.proxy.port).run(), "1\n")
        for visits, reply in ((b"2", None), (b"3", b"-INDOUBT The command may have run.\r\n")):
            with Relay(self.proxy, reply) as relay:
                self.assertEqual(Section(CONNECTING, heading, relay.port).run(), "outcome unknown\n", reply)
            self.assertEqual(c("GET", "visits"), visits, "the client must not resend the command")
        with Relay(self.proxy, b"-NOREPLICAS The command did not run.\r\n") as relay:
            result = Section(CONNECTING, heading, relay.port).attempt()
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("The command did not run", result.stdout + result.stderr)

    def test_redis_py(self):
        self.check_client("redis-py")

    def test_ioredis(self):
        self.check_client("ioredis")

    def test_node_redis(self):
        self.check_client("node-redis")

    def test_ruby(self):
        self.check_client("Ruby")

    def test_php(self):
        self.check_client("PHP")

    def test_idempotent_write_is_applied_once(self):
        c = self.client()
        for reply in (None, b"-INDOUBT The command may have run.\r\n", b"-CLUSTERDOWN No node.\r\n"):
            c.ok("DEL", "{ann}:balance")
            with Relay(self.proxy, reply) as relay:
                self.assertEqual(Section(CONNECTING, "Make writes idempotent", relay.port).run(), "30\n")
            self.assertFalse(relay.armed)
            self.assertEqual(c("GET", "{ann}:balance"), b"30")


class Functions(ProxyTest):
    def setUp(self):
        self.client().ok("FLUSHALL")
        harness.load_library(self.proxy)

    def output(self, heading):
        return Section(FUNCTIONS, heading, self.proxy.port).run()

    def test_python(self):
        self.assertEqual(self.output("Python"), "1 ann 25\nsend to: ann\n")

    def test_node(self):
        self.assertEqual(self.output("Node.js"), "run 30000\n")

    def test_library_with_state_is_rejected(self):
        (library,) = docs.blocks(SCRIPTS, "lua", "Variables of a library")
        self.assertIn("'last'", self.client()("FUNCTION", "LOAD", library.text).text)

    def test_php(self):
        self.client().ok("FCALL", "kw_board_set", 1, "board:march", "bob", 40)
        self.assertEqual(self.output("PHP"), "1 bob 40\nfields added: 1\n")


class Frameworks(ProxyTest):
    """The recipes work with the default settings and without the metadata service."""

    def check_worker(self, heading):
        section = Section(FRAMEWORKS, heading, self.proxy.port)
        enqueue, worker = section.commands
        section.run(enqueue)
        section.run_until(worker, "Sent mail to ann")

    def test_bullmq(self):
        self.assertEqual(Section(FRAMEWORKS, "BullMQ", self.proxy.port).run(), "Sent mail to ann\n")

    def test_sidekiq(self):
        self.check_worker("Sidekiq")

    def test_celery(self):
        self.check_worker("Celery")

    def test_django(self):
        output = Section(FRAMEWORKS, "Django", self.proxy.port).run(CACHES["Django"])
        self.assertEqual(output, "single keys work\nbulk writes work\n")

    def test_laravel(self):
        output = Section(FRAMEWORKS, "Laravel", self.proxy.port).run(CACHES["Laravel"])
        self.assertEqual(output, "Sent mail to ann\nSent mail to bob\nsingle keys work\nbulk writes work\n")


class Bun(unittest.TestCase):
    PROGRAM = """
        import { subscriber } from "./subscriber.js";
        console.log("subscribed");
        process.stdin.once("data", () => subscriber.subscribe("sports", () => {}).catch(() => {}));
    """

    @classmethod
    def setUpClass(cls):
        directory = harness.temp_dir("bun")
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund", "--prefix", directory, "bun@1.5.0"], check=True)
        cls.bun = os.path.join(directory, "node_modules/.bin/bun")

    def subscribe_during_an_outage(self, settings):
        self.node = self.enterContext(harness.SingleNode())
        self.proxy = harness.Proxy([self.node.addr], {"request-timeout": 500, **settings})
        self.addCleanup(self.proxy.stop)
        directory = Section(FRAMEWORKS, "Bun", self.proxy.port).directory
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = self.enterContext(subprocess.Popen([self.bun, "-e", self.PROGRAM], cwd=directory, text=True, **pipes))
        self.addCleanup(process.kill)
        self.assertEqual(process.stdout.readline(), "subscribed\n")
        self.node.kill()
        print(file=process.stdin, flush=True)
        return process

    def test_the_subscriptions_survive_an_outage(self):
        process = self.subscribe_during_an_outage(samples.directives(FRAMEWORKS, "Bun"))
        harness.wait_until(lambda: "'on-outage'" in self.proxy.log() or process.poll(), what="SUBSCRIBE to fail")
        harness.Server.start(self.node)

        def has_output():
            self.node("PUBLISH", "news", "back")
            return select.select([process.stdout], [], [], 0.1)[0]

        harness.wait_until(has_output, 30)
        self.assertEqual(process.stdout.readline(), "back\n")

    def test_without_the_setting_the_process_exits(self):
        process = self.subscribe_during_an_outage({})
        self.assertEqual(process.wait(30), 1)
        self.assertIn("The subscriptions have ended", process.stdout.read())


class DistributedCacheWithoutMetadataService(ProxyTest):
    DIRECTIVES = {"databases-spread": 1}

    def test_only_bulk_writes_fail(self):
        for heading, argv in CACHES.items():
            result = Section(FRAMEWORKS, heading, self.proxy.port).attempt(argv)
            self.assertIn("single keys work", result.stdout, result.stderr)
            self.assertNotIn("bulk writes work", result.stdout)


class WithMetadataService(AttachedTest):
    shards = {"primaries": 2, "replicas": 0}

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        (command,) = docs.blocks("develop/databases.md", "text", "Distribute a database across all shards")
        cls.meta.wait_leader().keyway(*command.text.split()[1:])
        settings = samples.directives(FRAMEWORKS, "Set up a distributed cache")
        cls.proxy = harness.Proxy(cls.cluster, {"meta-nodes": cls.meta.addresses(), "meta-secret": SECRET, **settings})
        cls.addClassCleanup(cls.proxy.stop)

    def setUp(self):
        self.c = self.proxy.client()
        self.addCleanup(self.c.close)

    def test_distributed_cache(self):
        for heading, argv in CACHES.items():
            self.assertIn("bulk writes work", Section(FRAMEWORKS, heading, self.proxy.port).run(argv))
            self.assertTrue(all(node("KEYS", "<db1h>*") for node in self.cluster.nodes), heading)

    def check_withdrawal(self, heading):
        self.c.ok("SET", "balance:7", 100)
        Section(LOCKS, heading, self.proxy.port).run()
        self.assertEqual(self.c("GET", "balance:7"), b"70")
        self.assertEqual(self.c("LOCK", "FORCE", "account:7"), 0, "the sample must release its lock")

    def test_lock_in_python(self):
        self.check_withdrawal("Python")

    def test_lock_in_node(self):
        self.check_withdrawal("Node.js")

    def test_lock_classes(self):
        for heading, example in (("The Python class", "keyway_lock.py"), ("The Node.js class", "keyway-lock.js")):
            section = Section(LOCKS, heading, self.proxy.port)
            shutil.copy(docs.REPO / "examples" / example, section.directory)
            self.assertEqual(section.run(), "")
            self.assertEqual(self.c("GETDEL", "export:page"), b"2")
            self.assertEqual(self.c("LOCK", "FORCE", "export"), 0, "the sample must release its lock")

    def test_cron_line(self):
        (line,) = [block.text for block in docs.blocks(LOCKS) if block.heading == "From cron or a script"]
        program, *args = line.split()
        environment = {**os.environ, "KEYWAY_PROXY": "127.0.0.1:%d" % self.proxy.port}
        self.addCleanup(self.c, "LOCK", "FORCE", "report")
        first, second = (subprocess.check_output([harness.bin_path(program), *args], env=environment, text=True) for _ in range(2))
        self.assertRegex(first, r"^\d+\n$")
        self.assertEqual(second, "")

    def test_job_runs_on_one_host(self):
        job = Section(LOCKS, "From an application", self.proxy.port)
        self.c.ok("LOCK", "ACQUIRE", "report", "OWNER", "other", "PX", 600000)
        self.assertEqual(job.run(), "Another host is running the report.\n")
        self.c.ok("LOCK", "RELEASE", "report", "OWNER", "other")
        self.assertEqual(job.run(), "Running the report.\n")
        self.assertEqual(job.run(), "The report has already run today.\n")
