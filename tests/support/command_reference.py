"""The reference pages as tests/tools/reference/ generates them."""

import re
import subprocess

import harness


def printed(page="commands"):
    result = subprocess.run([harness.bin_path("reference_page"), page], capture_output=True, text=True, check=True)
    return result.stdout


def commands():
    """Returns (name, whether only Valkey has it, routing, notes) for each command of the page."""
    return [
        (name, bool(valkey), routing, notes)
        for names, routing, notes in re.findall(r"^\| (`.*?) \| (.*?) \| (.*) \|$", printed(), re.M)
        for name, valkey in re.findall(r"`([^`]+)`( \(Valkey 8\))?", names)
    ]
