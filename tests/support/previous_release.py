#!/usr/bin/python3
"""previous_release.py COMMAND ...: runs a command with the programs of the previous release in KEYWAY_PREVIOUS_BIN_DIR.

The first use builds that release's packages from its commit, in build-baseline/. That takes a few minutes.

previous_release.py --programs: builds only the programs, as quickly as `./dev up` does, and prints their directory. Prints
nothing if this clone lacks the commit.
"""

import os
import pathlib
import subprocess
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "bench"))

import baseline  # noqa: E402

VERSION, COMMIT = baseline.PREVIOUS_VERSION, baseline.PREVIOUS_COMMIT
# The steps with which that commit's `./dev release` builds the Debian packages.
BUILD_SCRIPT = ". tools/packages.sh && . tools/build.sh && build_packages -DKEYWAY_TESTS=OFF -DKEYWAY_RELEASE=ON"

SOURCE = pathlib.Path(baseline.source_dir(COMMIT))
PACKAGES = SOURCE / "build-package/packages"  # A build creates this directory last.
BIN_DIR = SOURCE / "build-package/bin"


def build():
    if not PACKAGES.exists():
        baseline.build_with(COMMIT, ["bash", "-c", BUILD_SCRIPT])


def print_programs():
    if subprocess.run(["git", "cat-file", "-e", COMMIT], cwd=pathlib.Path(__file__).parent, capture_output=True).returncode == 0:
        baseline.build_with(COMMIT, ["bash", "-c", ". tools/build.sh && build_programs"])
        print(SOURCE / "build/bin")


if __name__ == "__main__":
    if sys.argv[1:] == ["--programs"]:
        sys.exit(print_programs())
    if len(sys.argv) < 2:
        sys.exit(__doc__.strip())
    build()
    os.execvpe(sys.argv[1], sys.argv[1:], {**os.environ, "KEYWAY_PREVIOUS_BIN_DIR": str(BIN_DIR)})
