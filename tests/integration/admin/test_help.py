"""Checks that the proxy and the metadata service accept every syntax that KEYWAY HELP lists.

Usage lines are expanded with the usual notation: [optional], (this|that), <value>.
Also checks the --help pages of keyway-cli and the reference page that is generated from them.
"""

import itertools
import os
import re
import shlex
import subprocess

import cli_reference
import docs
import harness
import meta_harness
from harness import ReplyError

# Sample values for placeholders. A key includes the preceding words where they matter.
VALUES = {"CONFIG SET <key> <value>": "CONFIG SET timeout 0", "<count>": "2", "<number>": "1", "<ranges>": "0-1", "<version>": "1", "<cursor>": "0", "<n>": "5", "<name> <pattern>": "f f:{*}:*", "<option> <value>": "tag warn", "<table>": "config", "<32 hex digits>": "ab" * 16,
          "<host:port[:raftport]>": "127.0.0.1:1:2", "<address>": "127.0.0.1:1", "<workers>": "1", "<map_version>": "0",
          "<id>": "1", "<priority>": "1", "<client-id>": "0", "<question-id>": "1", "<token>": "1", "<host> <port>": "127.0.0.1 1", "<filter> <value>": "NAME x", "<write ...>": "CONFIG SET timeout 0", "<read ...>": "STATUS",
          "<words> <PUT or DELETE ...>": "4 PUT config x 1", "<slot> <anchor>": "1 2", "<slot> <node>": "1 x", "SLOT <slot>": "SLOT 1", "<has-queue>": "0", "<library> <prefix>": "rq rq", "<p99-us> <quiet-us> <waiting-percent>": "2 1 50",
          "<host>[:<port>]": "lb.test[:7379]", "FLUSHED <report>": "FLUSHED FLUSH_REPORT", "<seconds>": "600", "<milliseconds>": "600000",
          "<subcommand> [<arg> ...]": "STATUS"}  # fmt: skip
# Matches syntax errors. Errors that depend on state (no such record, no quorum) are acceptable.
SYNTAX_ERRORS = re.compile(r"unknown|wrong number|syntax|not available|takes|must be|is not(?! registered| set to auto)|invalid|expected|usage", re.I)


def expand_usage(line):
    """Returns every argument list that a usage line allows."""
    for name, value in VALUES.items():
        line = line.replace(name, value)
    line = re.sub(r"<text of CLUSTER NODES>", "TOPOLOGY", line)
    line = re.sub(r"^RESTORE <bytes>", "RESTORE METADATA", line)
    line = re.sub(r"<[^>]*>", "x", line)

    def expand(text):
        open_at = re.search(r"[\[(]", text)
        if not open_at:
            return [text]
        start, depth, end = open_at.start(), 0, None
        for end in range(start, len(text)):
            depth += (text[end] in "[(") - (text[end] in "])")
            if depth == 0:
                break
        inner, after = text[start + 1 : end], expand(text[end + 1 :])
        choices = inner.split("|") if text[start] == "(" else ["", inner]
        middles = [m for choice in choices for m in expand(choice)]
        return [text[:start] + m + a for m, a in itertools.product(middles, after)]

    return [[w for w in form.split() if w != "..."] for form in expand(line)]


class Help(harness.unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = harness.Cluster(1, 0)
        cls.addClassCleanup(cls.cluster.stop)
        cls.meta = meta_harness.MetaCluster(1)
        cls.addClassCleanup(cls.meta.close)
        cls.topology = cls.cluster.nodes[0]("CLUSTER", "NODES")
        cls.meta.leader().keyway("ATTACH", cls.topology)
        cls.placeholders = {"FLUSH_REPORT": "FLUSHALL 0 127.0.0.1:1 app", "TOPOLOGY": cls.topology, "METADATA": cls.meta.leader().keyway("BACKUP")}
        settings = {"meta-nodes": cls.meta.addresses(), "meta-secret": meta_harness.SECRET}
        cls.proxy = harness.Proxy(None, settings)
        cls.addClassCleanup(cls.proxy.stop)

    def check_help(self, connect, run_last=()):
        with connect() as c:
            lines = [line.decode() for line in c.ok("KEYWAY", "HELP")]
        usages = [line for line in lines[1:] if not line.startswith(" ")]
        self.assertGreater(len(usages), 5)
        self.assertEqual(len(usages) * 2, len(lines) - 1, "each usage line needs a description")
        usages = [usage for usage in usages if usage != "UPGRADE"]  # it has no arguments, and replaces the process
        for usage in sorted(usages, key=lambda u: u.split()[0] in run_last):
            for args in expand_usage(usage):
                with self.subTest(usage=usage, args=args), connect() as c:
                    reply = c("KEYWAY", *(self.placeholders.get(w, w) for w in args))
                    if isinstance(reply, ReplyError):
                        self.assertNotRegex(reply.text, SYNTAX_ERRORS, args)

    def test_proxy_help(self):
        self.check_help(self.proxy.client)

    def test_metadata_service_help(self):
        """Runs the destructive subcommands last."""
        self.check_help(self.meta.leader().raw, run_last=("DETACH", "RESTORE", "META"))


class CliHelp(harness.unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.program = harness.bin_path("keyway-cli")
        cls.pages = cli_reference.help_pages(cls.program)

    def test_every_page_is_reachable(self):
        defined = re.findall(r'\{"([a-z -]+)",', (docs.REPO / "cli/command/help_pages.c").read_text())
        self.assertEqual(sorted(self.pages), sorted(["", *defined]))

    def test_every_page_has_the_same_layout(self):
        for name, text in self.pages.items():
            with self.subTest(name):
                self.assertRegex(text, rf"\A[A-Z].*\.\n\nUsage:\n  keyway-cli {name}")
                self.assertIn("--help", cli_reference.section(text, "Options"))
                self.assertEqual([line for line in text.splitlines() if len(line) > 80], [])

    def test_every_page_has_an_example_that_parses(self):
        """Runs each example with --help as its last option, which parses the other arguments without acting on them."""
        directory = harness.temp_dir("help")
        os.close(os.open(os.path.join(directory, "credentials.conf"), os.O_CREAT, 0o600))
        for name, text in self.pages.items():
            shown = cli_reference.section(text, "Examples").replace("\\\n", "")
            examples = re.findall(r"^  (?:source <\()?keyway-cli ([^>)\n]*)", shown, re.M)
            with self.subTest(name):
                self.assertTrue(examples, "the page has no example")
                for example in examples:
                    self.assertTrue(example.startswith(name), example)
                    done = subprocess.run([self.program, *shlex.split(example.partition(" -- ")[0]), "--help"], capture_output=True, text=True, cwd=directory)
                    self.assertEqual((done.returncode, done.stderr), (0, ""), example)

    def test_usage_shows_action_specific_options(self):
        """The page of a command describes only the shared options, so its usage lines must show the others."""
        for name, text in self.pages.items():
            if " " in name and name != "families check":  # has its own option table
                for option in re.findall(r"^  (--[a-z-]+)", cli_reference.section(text, "Options"), re.M):
                    self.assertRegex(self.pages[name.split()[0]], option + r"(?![a-z-])", name)

    def test_reference_is_current(self):
        page = docs.read("reference/cli.md")
        self.assertEqual(page, cli_reference.render(self.program, page), "Run `./dev docs`.")

    def test_reference_omits_no_option_or_exit_code(self):
        page = docs.read("reference/cli.md")
        for name, text in self.pages.items():
            described = [row for heading in ("Options", "Exit codes") for row in cli_reference.rows(text, heading)]
            described += cli_reference.blocks(text)[:1] if name else []
            self.assertEqual([part for part in described if part not in page and "--help" not in part], [], name)

    def test_reference_lists_environment_variables(self):
        page = docs.read("reference/cli.md")
        for variable in set(re.findall(r"KEYWAY_[A-Z_]+", "".join(self.pages.values()))):
            self.assertRegex(page, rf"`{variable}`|\({variable}\)")
