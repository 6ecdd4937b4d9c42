"""Every command, option, directive and environment variable in the documentation exists in the programs."""

import functools
import re
import subprocess

import pytest

import docs
from harness import bin_path

pytestmark = [pytest.mark.core, pytest.mark.once]

# A program at the start of a command or after a wrapper, with its arguments up to the next shell operator.
INVOCATION = re.compile(
    r"(?:^\s*(?:\$ )?|[|(;&] *|\bsudo (?:-\S+ (?:\w+ )??)*|=\S* +|=(?=/))(?:\S*/)?(keyway-(?:cli|proxy|meta))(?= |$)([^|;&#)\n]*)", re.M
)


@functools.cache
def help_text(program, *args):
    """Returns the help of a program or subcommand, or None if there is no such subcommand."""
    result = subprocess.run([bin_path(program), *args, "--help"], capture_output=True, text=True, timeout=60)
    return result.stdout if result.returncode == 0 else None


def options(text):
    return set(re.findall(r"(?<![\w-])--[a-z][a-z0-9-]*", text))


def invocation_errors(program, arguments):
    known = options(help_text(program))
    command = re.match(r" +([a-z][a-z-]*)(?: +([a-z]+))?(?= |$)", arguments)
    if program == "keyway-cli" and command and command[1] not in ("help", "version"):
        text = help_text(program, command[1])
        if text is None:
            return [f"unknown command: keyway-cli {command[1]}"]
        actions = set(re.findall(rf"^ +keyway-cli {command[1]} ([a-z]+)\b", text, re.M))
        takes_directory = f"keyway-cli {command[1]} DIRECTORY" in text
        if command[2] in actions:
            text = help_text(program, command[1], command[2]) or text
        elif actions and command[2] and not takes_directory:
            return [f"unknown command: keyway-cli {command[1]} {command[2]}"]
        known |= options(text)
    return [f"unknown option {option}: {program}{arguments}" for option in options(arguments) - known]


def command_errors(code):
    return [error for found in INVOCATION.findall(code.replace("\\\n", " ")) for error in invocation_errors(*found)]


def directive_errors(configuration):
    first = configuration.split("\n")[0]
    programs = [f"keyway-{name}" for name in ("proxy", "meta") if f"{name}.conf" in first] or ["keyway-proxy", "keyway-meta"]
    known = {option[2:] for program in programs for option in options(help_text(program))} | {"include"}
    return [f"unknown directive: {name}" for name in re.findall(r"^([^#\s]\S*)", configuration, re.M) if name not in known]


@functools.cache
def known_variables():
    sources = ["dev", "CMakeLists.txt", "cmake/*.cmake", "tools/*.sh", "tests/run", "tests/*/run", "tests/*/*.py", "tests/*/*.sh", "ansible/**/*.yml"]
    sources += [f"{part}/**/*.[ch]" for part in ("base", "cli", "proxy", "raft", "meta")] + ["base/**/*.inc", "deploy/*.sh"]
    text = "".join(path.read_text(errors="replace") for pattern in sources for path in docs.REPO.glob(pattern))
    # The servers derive a variable from the name of each directive.
    directives = re.findall(r"--([a-z0-9-]+) <", help_text("keyway-proxy") + help_text("keyway-meta"))
    return set(re.findall(r"KEYWAY_[A-Z0-9_]+", text)) | {"KEYWAY_" + name.upper().replace("-", "_") for name in directives}


@pytest.mark.parametrize("page", docs.pages(), ids=lambda page: str(page.relative_to(docs.REPO)))
def test_page(page):
    errors = []
    for span in re.findall(r"`([^`]+)`", docs.prose(page)):
        errors += command_errors(" ".join(span.split()))
    for block in docs.blocks(page):
        if block.language in ("sh", "console"):
            errors += command_errors(block.text)
        elif block.language == "conf":
            errors += directive_errors(block.text)
    variables = set(re.findall(r"\bKEYWAY_[A-Z0-9_]*[A-Z0-9]\b", docs.read(page)))
    errors += [f"unknown variable: {name}" for name in variables - known_variables()]
    assert errors == []


@pytest.mark.parametrize(
    "code",
    [
        "keyway-cli statuses",
        "keyway-cli meta lost",
        "sudo keyway-cli status \\\n  --jsonl",
        "KEYWAY_META_SECRET=x build/bin/keyway-proxy --cluster-node 127.0.0.1:7000",
    ],
)
def test_detects_a_wrong_command(code):
    assert len(command_errors(code)) == 1


def test_detects_a_directive_of_the_other_program():
    assert directive_errors("# /etc/keyway/meta.conf\nid 1\nmeta-nodes 127.0.0.1:7380\n") == ["unknown directive: meta-nodes"]
