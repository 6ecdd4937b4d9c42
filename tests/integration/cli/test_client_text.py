"""A client's text cannot control an operator's terminal, forge a line or reorder one."""

import json

import pytest

import web
from backup_harness import BackupTest, Deployment
from harness import free_port, wait_until

CONTROLS = "\x1b\x9b\u202e\u2066"
TEXT = "é\x1b[2J\x9b\u202e\u2066\nforged"
QUOTED = "é\\x1b[2J\\xc2\\x9b\\xe2\\x80\\xae\\xe2\\x81\\xa6\\x0aforged"


@pytest.mark.core
@pytest.mark.once
class ClientText(BackupTest):
    @classmethod
    def setUpClass(cls):
        cls.page_port = free_port()
        cls.source = Deployment(cls.addClassCleanup, 2, directives={"metrics-port": cls.page_port})

    def assertQuoted(self, output, shown=QUOTED):
        self.assertEqual([c for c in CONTROLS if c in output], [], output)
        self.assertNotIn("\nforged", output)
        self.assertIn(shown, output)

    def output(self, *args):
        return self.cli(*args, meta=self.source.meta.addresses()).stdout

    def test_locks(self):
        self.source("LOCK", "ACQUIRE", "report", "OWNER", TEXT, "PX", 600000)
        watch = self.start(["lock", "watch", "report"], self.source)
        self.assertQuoted(watch.stdout.readline())
        self.assertQuoted(self.output("lock", "list"))
        self.assertQuoted(self.output("lock", "info", "report"))
        listed = self.output("lock", "list", "--json")
        self.assertQuoted(listed, json.dumps(TEXT)[1:7].replace("e9", "E9"))
        self.assertIn(json.dumps(TEXT), json.dumps(json.loads(listed)))
        self.assertQuoted(self.output("lock", "release", "report", "--dry-run"))
        self.assertQuoted(self.output("lock", "release", "report"))

    def test_keys(self):
        self.source("SET", TEXT, "x" * 100000)
        self.assertQuoted(self.output("locate", TEXT))
        self.assertQuoted(self.output("memory"))

    def test_events_and_logs(self):
        self.source.keyway("PUT", "config", "name" + TEXT, 1)
        self.addCleanup(self.source.keyway, "DELETE", "config", "name" + TEXT)
        self.assertQuoted(self.output("events"))
        wait_until(lambda: "forged" in self.source.proxy.log(), what="the proxy to log the setting")
        self.assertQuoted(self.source.proxy.log())

    def test_advice_top_and_status_page(self):
        def advice():
            for _ in range(200):
                self.source("EVAL", "return redis.call('MSET', KEYS[1], 1, KEYS[2], 1)", 2, TEXT + "a", TEXT + "b")
            text = self.output("advice")
            return text if "Example" in text else None

        self.assertQuoted(wait_until(advice, 30, "the advice"), "Example")
        self.assertQuoted(self.output("top", "--once", "--interval", "200ms"), "Example")
        body = web.get(self.page_port, "/status.json").text
        self.assertQuoted(json.dumps(json.loads(body), ensure_ascii=False).replace("\\u001b", "\x1b"), "\\\\x1b")
