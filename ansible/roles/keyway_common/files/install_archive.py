#!/usr/bin/python3
"""install_archive.py ARCHIVE COMPONENT ...: installs components from the portable archive. It restarts nothing.

The files get the same paths as those of the packages. Debian's Redis service cannot load a module outside /usr/lib, and
sudo does not search /usr/local/bin on RHEL. /usr/lib/keyway/COMPONENT.archive records the archive's name. It is written
last, so the next run repeats an interrupted installation.
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile

PREFIX = pathlib.Path("/usr")
RECORDS = PREFIX / "lib/keyway"
CONFIG_DIR = pathlib.Path("/etc/keyway")
SERVICES = ("keyway-meta", "keyway-proxy")
REQUIRED_FILES = {
    "keyway-cli": ["bin/keyway-cli", "lib/systemd/system/keyway-host.service"],
    "keyway-meta": ["bin/keyway-meta", "lib/systemd/system/keyway-meta.service", "share/keyway-meta/*"],
    "keyway-proxy": ["bin/keyway-proxy", "lib/systemd/system/keyway-proxy.service", "share/keyway-proxy/*"],
    "keyway-module": ["lib/keyway/keyway.so", "lib/systemd/system/*.service.d/keyway-node.conf"],
}
OPTIONAL_FILES = ["share/man/*/{}.*", "share/bash-completion/completions/{}", "share/doc/{}/*", "share/licenses/{}/*"]


def find_files(tree, component):
    files = []
    for pattern in REQUIRED_FILES[component]:
        found = list(tree.glob(pattern))
        if not found:
            sys.exit(f"The archive has no {pattern}, so it was not installed. Check 'keyway_archive'.")
        files += found
    for pattern in OPTIONAL_FILES:
        files += tree.glob(pattern.format(component))
    if component == "keyway-cli":
        files += (path for path in tree.glob("share/doc/keyway/**/*") if path.is_file())
    return files


def check_program(program):
    """A program for another processor, or one that lacks a library, must not replace one that works."""
    try:
        done = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
        if done.returncode == 0:
            return
        reason = done.stderr.strip()
    except OSError as error:
        reason = error.strerror
    sys.exit(f"{program.name} does not run on this host, so it was not installed. Use the archive for {os.uname().machine}, "
             f"on a system with glibc 2.34 or later and OpenSSL 3. {reason}")  # fmt: skip


def replace_file(path, contents, mode):
    """Overwriting the module in place would crash the Redis nodes that have loaded it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_name(path.name + ".new")
    with open(new, "wb") as file:
        file.write(contents)
        file.flush()
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    new.replace(path)


def install_file(tree, file):
    contents = file.read_bytes()
    if file.suffix == ".service":
        contents = re.sub(rb"/\S*bin/keyway-", b"/usr/bin/keyway-", contents)
        contents = re.sub(rb"/\S*etc/keyway", b"/etc/keyway", contents)
    replace_file(PREFIX / file.relative_to(tree), contents, file.stat().st_mode & 0o755)


def create_account():
    """The services own their configuration directory, because CONFIG REWRITE replaces the files in it."""
    subprocess.run(["systemd-sysusers", "--inline", "u keyway - Keyway"], check=True)
    CONFIG_DIR.mkdir(exist_ok=True)
    CONFIG_DIR.chmod(0o750)
    shutil.chown(CONFIG_DIR, "keyway", "keyway")


def main(archive, *components):
    os.umask(0o022)
    RECORDS.mkdir(exist_ok=True)
    # /tmp and /var can be mounted with noexec.
    with tempfile.TemporaryDirectory(dir=RECORDS) as scratch, tarfile.open(archive) as opened:
        opened.extractall(scratch)
        (tree,) = pathlib.Path(scratch).iterdir()
        files = [file for component in components for file in find_files(tree, component)]
        for file in files:
            if file.parent == tree / "bin":
                check_program(file)
        # Otherwise, the rollback of an interrupted upgrade would find the old archive's name, and keep the new files.
        for component in components:
            (RECORDS / f"{component}.archive").unlink(missing_ok=True)
        for file in files:
            install_file(tree, file)

    if any(component in SERVICES for component in components):
        create_account()
    subprocess.run(["systemctl", "daemon-reload"], check=True)
    for component in components:
        replace_file(RECORDS / f"{component}.archive", os.path.basename(archive).encode() + b"\n", 0o644)


if __name__ == "__main__":
    main(*sys.argv[1:])
