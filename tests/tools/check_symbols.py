#!/usr/bin/python3
"""Usage: check_symbols.py BIN_DIRECTORY...

Fails if Keyway's programs or its module need more than glibc 2.34 and OpenSSL 3.0, or cannot load on arm64 with 64 KB pages.
"""

import os
import re
import subprocess
import sys

FILES = ("keyway-proxy", "keyway-meta", "keyway-cli", "keyway.so")
LIBRARIES = {"libc.so.6", "libm.so.6", "ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1", "libssl.so.3", "libcrypto.so.3"}
NEWEST = {"GLIBC": (2, 34), "OPENSSL": (3, 0, 0)}


def is_available(version):
    match = re.fullmatch(r"(GLIBC|OPENSSL)_([\d.]+)", version)
    return match is not None and tuple(map(int, match[2].split("."))) <= NEWEST[match[1]]


def problems(path):
    command = ["readelf", "--wide", "--file-header", "--program-headers", "--dynamic", "--dyn-syms", "--version-info", path]
    text = subprocess.check_output(command, text=True, env={**os.environ, "LC_ALL": "C"})
    for library in re.findall(r"\(NEEDED\).*\[(.*)\]", text):
        if library not in LIBRARIES:
            yield f"needs {library}"
    for version in re.findall(r"Name: (\S+) +Flags:", text):
        if not is_available(version):
            symbols = re.findall(rf"(\w+)@{re.escape(version)} ", text)
            yield f"needs {version} ({', '.join(symbols)})"
    alignment = min(int(value, 16) for value in re.findall(r"^ +LOAD .* (0x\w+)$", text, re.M))
    if "AArch64" in text and alignment < 65536:
        yield "is not aligned for 64 KB pages"


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    paths = [os.path.join(directory, name) for directory in sys.argv[1:] for name in FILES]
    found = [f"{path} {problem}" for path in paths for problem in problems(path)]
    if found:
        sys.exit("\n".join([*found, "These files would not run on every supported system. Avoid the newer functions, and build on Debian 12."]))


if __name__ == "__main__":
    main()
