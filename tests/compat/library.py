"""The examples of docs/develop/functions.md, run as they stand there; those in a language that this machine lacks are skipped."""

import os
import re
import shutil
import subprocess
import tempfile
import unittest

import redis
import support

ROOT = os.path.dirname(os.path.dirname(support.HERE))
CLI = os.path.join(os.environ.get("KEYWAY_BIN_DIR") or os.path.join(ROOT, "build", "bin"), "keyway-cli")


def blocks(language):
    with open(os.path.join(ROOT, "docs", "develop/functions.md")) as page:
        return re.findall(r"^```%s\n(.*?)^```$" % language, page.read(), re.M | re.S)


class Examples(unittest.TestCase):
    def setUp(self):
        with redis.Redis(support.HOST, support.PORT) as r:
            r.flushall()
        subprocess.run([CLI, "library", "load", "--port", str(support.PORT)], check=True, stdout=subprocess.DEVNULL)

    def output(self, language, program, *options):
        """What the page's only program in this language prints."""
        if not shutil.which(program):
            self.skipTest("no %s here" % program)
        (text,) = blocks(language)
        with tempfile.NamedTemporaryFile("w", suffix="." + language) as source:
            source.write(text)
            source.flush()
            env = dict(os.environ, NODE_PATH=os.path.join(support.HERE, "node_modules"))
            done = subprocess.run([program, *options, source.name], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def test_python(self):
        self.assertEqual(self.output("python", "/usr/bin/python3"), "1 ann 25\nsend to: ann\n")

    def test_node(self):
        self.assertRegex(self.output("js", "node"), r"^run 30000\n$")

    def test_php(self):
        if shutil.which("php") and "redis" not in subprocess.run(["php", "-m"], stdout=subprocess.PIPE, text=True).stdout.split():
            self.skipTest("no phpredis here")
        with redis.Redis(support.HOST, support.PORT) as r:
            r.execute_command("FCALL", "kw_board_set", 1, "board:march", "bob", 40)
        self.assertRegex(self.output("php", "php"), r"(?m)^\d bob 40$[^$]*^balance 500$")


if __name__ == "__main__":
    support.main()
