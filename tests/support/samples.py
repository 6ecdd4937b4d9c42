"""Runs the code samples of the documentation as they are written. Only the proxy's port is replaced."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import docs
import harness

DOCUMENTED_PORT = "7379"
INTERPRETERS = {"python": sys.executable, "js": "node", "php": "php", "ruby": "ruby"}

_FILE_NAME = re.compile(r"\A(?:<\?php\n)?(?:#|//) ([\w/]+\.\w+)\n")


def directives(page, heading):
    """Returns the settings in the section's conf block, in the form that harness.Proxy takes."""
    (block,) = docs.blocks(page, "conf", heading)
    lines = (shlex.split(line, comments=True) for line in block.text.splitlines())
    return {fields[0]: fields[1:] for fields in lines if fields}


class Section:
    """
    The samples under one heading, saved in a temporary directory and pointed at `port`.

    A block that starts with a comment such as "# tasks.py" is saved under that name. A block without one is the
    section's program. `commands` holds the argument lists of the section's sh blocks.
    """

    def __init__(self, page, heading, port):
        self.directory = Path(harness.temp_dir("sample"))
        self.environment = dict(os.environ, NODE_PATH=str(docs.REPO / "tests/compat/node_modules"), PYTHONPATH=str(self.directory))
        self.program = None
        self.commands = []
        blocks = docs.blocks(page, heading=heading)
        assert any(DOCUMENTED_PORT in block.text for block in blocks), "%s has no sample under '%s'" % (page, heading)
        for block in blocks:
            text = block.text.replace(DOCUMENTED_PORT, str(port))
            if block.language == "sh":
                self.commands += [self._arguments(line) for line in text.splitlines()]
            elif block.language in INTERPRETERS:
                self._save(block.language, text)

    @staticmethod
    def _arguments(line):
        program, *rest = shlex.split(line)
        return [sys.executable if program == "python3" else program, *rest]

    def _save(self, language, text):
        if language == "js":
            harness.ensure_node_packages()
        named = _FILE_NAME.match(text)
        path = self.directory / (named[1] if named else "sample." + language)
        assert not path.exists(), "the section has two samples named " + path.name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")
        if not named:
            self.program = [INTERPRETERS[language], str(path)]

    def attempt(self, argv=None):
        """Runs a command, by default the section's program, and returns its subprocess.CompletedProcess."""
        return subprocess.run(
            argv or self.program, cwd=self.directory, env=self.environment, capture_output=True, text=True, timeout=60 * harness.TIME_SCALE
        )

    def run(self, argv=None):
        """Like attempt(), but requires success and returns the standard output."""
        result = self.attempt(argv)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def run_until(self, argv, text):
        """Runs a server, such as a queue worker, until it prints `text`, and then stops it."""
        path = self.directory / "server.log"
        with open(path, "wb") as log:
            process = harness.spawn(argv, log, log, cwd=self.directory, env=self.environment)
        try:
            harness.wait_until(lambda: process.poll() is not None or text in path.read_text(), 60, repr(text))
        finally:
            print(path.read_text())  # pytest shows this if the test fails
            harness.stop_process(process)
        assert text in path.read_text()
