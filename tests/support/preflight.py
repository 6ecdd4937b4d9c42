"""Lets ./dev check a tool's arguments before it installs or builds anything.

./dev first runs the tool with KEYWAY_TEST_PREFLIGHT set. The tool prints its help, a list or an error as usual, and ./dev
exits with it. A tool that reaches end() has real work to do, so ./dev prepares the programs and runs it again.
"""

import os
import sys

NEEDS_PROGRAMS = 75  # the exit status that ./dev expects


def is_active():
    return "KEYWAY_TEST_PREFLIGHT" in os.environ


def end():
    """Call this after the last check of the arguments, and before anything needs a package or a program."""
    if is_active():
        sys.exit(NEEDS_PROGRAMS)
