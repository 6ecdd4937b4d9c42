"""Every command and action of keyway-cli rejects a malformed option with exit code 2 and a message that names it."""

import functools
import re
import subprocess

import pytest

from cli_harness import USAGE
from harness import bin_path


def run(*args, cwd=None):
    return subprocess.run([bin_path("keyway-cli"), *args], stdin=subprocess.DEVNULL, capture_output=True, text=True, cwd=cwd, timeout=60)


@functools.cache
def help_text(*args):
    result = run(*args, "--help")
    assert result.returncode == 0, result.stderr
    return result.stdout


def row_names(text):
    return re.findall(r"(?m)^  ([a-z]+)  +[A-Z]", text)


def actions(command):
    return row_names(help_text(command).partition("\nActions:\n")[2].partition("\n\n")[0])


@functools.cache
def pages():
    """Returns the argument tuple of each action and of each command that runs without one."""
    commands = [name for name in row_names(help_text().partition("\nExamples:")[0]) if name != "help"]
    found = [page for command in commands for page in [(command, action) for action in actions(command)] or [(command,)]]
    assert {("status",), ("families", "check"), ("local", "up"), ("completion",)} <= set(found)
    return found + [("failover",)]


def options(*page):
    """Maps each option on a help page to whether it takes a value."""
    return {name: bool(value) for name, value in re.findall(r"(?m)^  (--[a-z-]+)( \S)?", help_text(*page))}


def valued_options(*page):
    return [name for name, takes_value in options(*page).items() if takes_value]


def unknown_option(page):
    return [(["--no-such-option"], "Unknown option '--no-such-option'"), (["-Z", "1"], "Unknown option '-Z'")]


def missing_value(page):
    return [([name, *rest], f"Option {name} requires a value") for name in valued_options(*page) for rest in ([], ["--help"])]


def empty_value(page):
    return [(args, f"Option {name} requires a non-empty value") for name in valued_options(*page) for args in ([name, ""], [name + "="])]


def unexpected_value(page):
    return [([name + "=1"], f"Option {name} takes no value") for name, takes_value in options(*page).items() if not takes_value]


def sibling_option(page):
    siblings = {name: takes_value for action in actions(page[0]) for name, takes_value in options(page[0], action).items()}
    return [([name, "1"] if takes_value else [name], name) for name, takes_value in siblings.items() if name not in options(*page)]


def assert_rejected(cases, directory):
    assert cases
    failures = []
    for args, message in cases:
        result = run(*args, cwd=directory)
        if result.returncode != USAGE or message not in result.stderr or len(result.stderr.splitlines()) != 1 or result.stdout:
            failures.append((args, result.returncode, result.stderr))
    assert failures == []


@pytest.mark.parametrize("mistake", [unknown_option, missing_value, empty_value, unexpected_value, sibling_option])
def test_every_command(mistake, tmp_path):
    assert_rejected([([*page, *args], message) for page in pages() for args, message in mistake(page)], tmp_path)


def test_misplaced_address(tmp_path):
    assert_rejected([(["status", "--host", "redis://127.0.0.1:1"], "Pass a URL with --proxy")], tmp_path)
    assert_rejected([(["backup", word], "not an address") for word in ("redis://:secret@127.0.0.1:1", "127.0.0.1:7379")], tmp_path)


def test_misplaced_login_is_not_printed(tmp_path):
    login = "ann:hunter2==@127.0.0.1:1"
    for args in ([], ["help"], ["status"], ["meta"], ["meta", "remove"], ["local", "up"], ["backup"], ["top", "--interval"], ["status", "--credentials"]):
        result = run(*args, login, cwd=tmp_path)
        assert result.returncode == USAGE and "hunter2" not in result.stdout + result.stderr, (args, result.stderr)


def test_global_options(tmp_path):
    cases = [(["status", *args], message) for args, message in missing_value(()) + empty_value(())]
    # An empty value must not turn TLS off.
    assert_rejected(cases + [(["status", "--tls="], "Option --tls requires a non-empty value")], tmp_path)
