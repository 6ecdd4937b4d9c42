#!/usr/bin/python3
"""find_settings.py DIRECTORY NAME...: prints "NAME PLACE" for each place on this host that has one of these settings.

The programs read settings from their files in DIRECTORY, from the files that those include, from the command line, and from
the environment. Values are never printed, because they can be passwords.
"""

import glob
import os
import pathlib
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator

FILES = {"keyway-meta": "meta.conf", "keyway-proxy": "proxy.conf"}
INCLUDE = re.compile(r"(?im)^\s*include\s+(.+)")


def read(path: str) -> str:
    try:
        return pathlib.Path(path).read_text(encoding="utf-8-sig", errors="replace")
    except FileNotFoundError:
        return ""


def has_variable(text: str, name: str) -> bool:
    """An empty variable counts as unset."""
    variable = "KEYWAY_" + name.upper().replace("-", "_")
    return re.search(rf"""(?m)^(?!\s*[#;]).*\b{variable}=["']?[^\s"']""", text) is not None


def search_file(path: str, name: str, seen: set[str]) -> Iterator[str]:
    if os.path.realpath(path) in seen:
        return
    seen.add(os.path.realpath(path))
    text = read(path)
    if re.search(rf"""(?im)^\s*["']?{name}["']?(\s|$)""", text):
        yield path
    for value in INCLUDE.findall(text):
        pattern = os.path.join(os.path.dirname(path), shlex.split(value)[0])
        for included in sorted(glob.glob(pattern)):
            yield from search_file(included, name, seen)


def unit_property(service: str, name: str) -> str:
    return subprocess.check_output(["systemctl", "show", "--value", "--property", name, service], text=True)


def search_unit(service: str, name: str) -> Iterator[str]:
    has_option = re.search(rf"(?i)\s--{name}[\s=]", unit_property(service, "ExecStart"))
    if has_option or has_variable(unit_property(service, "Environment"), name):
        yield f"the systemd unit {service}"
    for pattern in re.findall(r"(?m)^(.+) \(ignore_errors=", unit_property(service, "EnvironmentFiles")):
        yield from (path for path in sorted(glob.glob(pattern)) if has_variable(read(path), name))


def main(directory: str, names: list[str]) -> None:
    for name in names:
        seen: set[str] = set()
        for service, file in FILES.items():
            for place in (*search_file(os.path.join(directory, file), name, seen), *search_unit(service, name)):
                print(name, place)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
