"""The reference pages as tests/tools/reference/ generates them."""

import re
import subprocess

import harness

ROW = re.compile(r"^\| `([^`]+)`( \(Valkey 8\))? \| (.*?) \| (.*) \|$", re.M)


def printed(page="commands"):
    result = subprocess.run([harness.bin_path("reference_page"), page], capture_output=True, text=True, check=True)
    return result.stdout
