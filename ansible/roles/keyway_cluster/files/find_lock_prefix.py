#!/usr/bin/python3
"""find_lock_prefix.py DIRECTORY: prints each place on this host that sets 'lock-prefix' or 'lock-prefix-user-quota'.

The programs read settings from their files in DIRECTORY, from the files that those include, from the command line, and from
the environment. A later version does not start if it finds one of these two in any of them.
"""

import glob
import os
import pathlib
import re
import shlex
import subprocess
import sys

FILES = {"keyway-meta": "meta.conf", "keyway-proxy": "proxy.conf"}
DIRECTIVE = re.compile(r"""(?im)^\s*["']?lock-prefix""")
INCLUDE = re.compile(r"(?im)^\s*include\s+(.+)")
OPTION = re.compile(r"(?i)--lock-prefix")
# An empty variable counts as unset.
VARIABLE = re.compile(r"""(?m)^(?!\s*[#;]).*\bKEYWAY_LOCK_PREFIX(_USER_QUOTA)?=["']?[^\s"']""")


def read(path):
    try:
        return pathlib.Path(path).read_text(encoding="utf-8-sig", errors="replace")
    except FileNotFoundError:
        return ""


def search_file(path, seen):
    if os.path.realpath(path) in seen:
        return
    seen.add(os.path.realpath(path))
    text = read(path)
    if DIRECTIVE.search(text):
        yield path
    for value in INCLUDE.findall(text):
        pattern = os.path.join(os.path.dirname(path), shlex.split(value)[0])
        for included in sorted(glob.glob(pattern)):
            yield from search_file(included, seen)


def unit_property(service, name):
    return subprocess.check_output(["systemctl", "show", "--value", "--property", name, service], text=True)


def search_unit(service):
    if OPTION.search(unit_property(service, "ExecStart")) or VARIABLE.search(unit_property(service, "Environment")):
        yield f"the systemd unit {service}"
    for pattern in re.findall(r"(?m)^(.+) \(ignore_errors=", unit_property(service, "EnvironmentFiles")):
        yield from (path for path in sorted(glob.glob(pattern)) if VARIABLE.search(read(path)))


def main(directory):
    seen = set()
    for service, name in FILES.items():
        for place in (*search_file(os.path.join(directory, name), seen), *search_unit(service)):
            print(place)


if __name__ == "__main__":
    main(sys.argv[1])
