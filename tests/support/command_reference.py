"""The command reference that `keyway-proxy --commands` prints."""

import re
import subprocess

import harness

ROW = re.compile(r"^\| `([^`]+)`( \(Valkey 8\))? \| (.*?) \| (.*) \|$", re.M)


def printed():
    result = subprocess.run([harness.bin_path("keyway-proxy"), "--commands"], capture_output=True, text=True, check=True)
    return result.stdout
