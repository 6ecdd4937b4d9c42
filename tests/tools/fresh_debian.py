#!/usr/bin/python3
"""Runs the README's commands on a minimal Debian system with empty apt lists, and an uptime of one minute.

Requires root, mmdebstrap and the host's Debian mirror. The system runs in private mount and PID namespaces, so that no
mount or process outlives this program. It shares only the network with the host, the host's GCC and CMake, which Debian
lacks in the required versions, and root's compiler cache. The cache hides no missing package, because ccache reads the
compiler and every header before it reuses an object.
"""

import argparse
import os
import pathlib
import platform
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
DEFAULT_PORT = 7379
TIMEOUT_S = 3600
UPTIME_S = 60

# Arguments: the system's directory, the account, the host's compiler cache, the commands and the toolchain's
# directories. This shell is process 1, and stays to reap the daemons.
ENTER = r"""
set -eu
system=$1 account=$2 ccache=$3 commands=$4
shift 4
mount --bind "$system" "$system"
for prefix; do mount --mkdir --bind --read-only "$prefix" "$system$prefix"; done
mount --rbind /dev "$system/dev"
mount --rbind /sys "$system/sys"
mount -t proc proc "$system/proc"
cp /etc/hosts /etc/resolv.conf "$system/etc/"
mkdir -p "$system/ccache"
chroot "$system" chown -R "$account:" /srv/keyway /ccache
[ "$account" != root ] || mount --bind "$ccache" "$system/ccache"
chroot "$system" runuser --login "$account" --whitelist-environment KEYWAY_TEST_SEED,KEYWAY_TEST_WORKERS,KEYWAY_TIME_SCALE \
    --session-command "set -eux -o pipefail; export CCACHE_DIR=/ccache; cd /srv/keyway; $commands"
exit
"""

CHECK_UPTIME = f"""
test "$(cut -d . -f 1 /proc/uptime)" -lt {2 * UPTIME_S}
"""

UP = """
./dev up {options} 2>&1 | tee ~/output
test "$(redis-cli -p {port} MSET user:1 ann user:3 bob user:4 eve)" = OK
test "$(redis-cli -p {port} RENAME user:1 user:4)" = OK
test "$(redis-cli -p {port} GET user:4)" = ann
./dev down
test ! -e /usr/sbin/policy-rc.d
"""

# The tests run next to both things that a developer may have: the files of a stopped cluster in .keyway, and a running
# cluster on the default ports. A test that finds either one fails, or changes the number of keys.
TEST = """
build/bin/keyway-cli local up --dir ~/other {options} >/dev/null
./dev test 2>&1 | tee ~/output
test "$(redis-cli -p {port} DBSIZE)" = 0
"""

CHECK_WARNINGS = """
if grep -E '^[^ ]+:[0-9]+:[0-9]+: warning: ' ~/output; then exit 1; fi
"""


def output_of(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def isolated(*command, options=()):
    """Runs a command in new mount and PID namespaces, which end with it or with this program. Returns its status."""
    wrapper = ["setpriv", "--pdeathsig", "KILL", "unshare", "--mount", "--pid", "--mount-proc", "--kill-child", *options]
    return subprocess.run([*wrapper, *command], stdin=subprocess.DEVNULL, timeout=TIMEOUT_S).returncode


def just_booted():
    """Returns the options of unshare for a time namespace, in which the clocks that count from boot show UPTIME_S."""
    clocks = {"--monotonic": time.CLOCK_MONOTONIC, "--boottime": time.CLOCK_BOOTTIME}
    return ["--time", *(f"{option}={UPTIME_S - int(time.clock_gettime(clock))}" for option, clock in clocks.items())]


def host_mirror():
    """The mirror that the host uses. Labels are unknown until `apt-get update` has run, so the first source is next."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages"]
    uris = output_of(*query, "Label: Debian").split() or output_of(*query, "--no-release-info").split()
    if not uris:
        sys.exit("apt has no package sources. Add a Debian mirror to its sources list.")
    return uris[0]


def host_apt_settings():
    """The settings that apt needs to use the host's mirror."""
    settings = output_of("apt-config", "dump", "--no-empty", "Acquire").splitlines()
    settings = [line for line in settings if "::proxy" in line.lower() or line.startswith("Acquire::Check-")]
    for scheme in ("http", "https"):
        if proxy := os.environ.get(f"{scheme}_proxy"):
            settings.insert(0, f'Acquire::{scheme}::Proxy "{proxy}";')
    return settings


def bootstrap(release, system):
    """Creates a minimal system with sudo and an unprivileged account."""
    mirror = host_mirror()
    packages = "sudo,ca-certificates" if mirror.startswith("https:") else "sudo"
    status = isolated(
        "mmdebstrap", "--mode=root", "--format=dir", "--variant=minbase", f"--include={packages}", "--quiet",
        "--dpkgopt=force-unsafe-io", *(f"--aptopt={setting}" for setting in host_apt_settings()),
        release, system, f"deb {mirror} {release} main",
    )  # fmt: skip
    if status != 0:
        sys.exit(f"mmdebstrap failed to install Debian {release} from {mirror}.")
    output_of("chroot", system, "useradd", "--create-home", "--shell", "/bin/bash", "developer")
    (system / "etc/sudoers.d/developer").write_text("Defaults !fqdn\ndeveloper ALL=(ALL) NOPASSWD: ALL\n")
    shutil.rmtree(system / "var/lib/apt/lists")
    (system / "var/lib/apt/lists").mkdir()


def lend_toolchain(system):
    """Puts the host's GCC and CMake on the system's PATH. Returns the directories that must be mounted for them."""
    # GCC's answer is PREFIX/lib/gcc/TARGET/VERSION/include, also through a wrapper script.
    gcc = pathlib.Path(output_of("gcc", "-print-file-name=include").strip()).resolve().parents[4]
    cmake = pathlib.Path(shutil.which("cmake")).resolve().parents[1]
    prefixes = sorted({gcc, cmake})
    if pathlib.Path("/usr") in prefixes:
        sys.exit("Cannot lend a GCC or CMake in /usr to the minimal system. Install them as in docs/getting-started/install.md.")
    for name in ("gcc", "cc", "cmake", "ctest"):
        program = pathlib.Path(shutil.which("gcc" if name == "cc" else name)).resolve()
        if any(program.is_relative_to(prefix) for prefix in prefixes):
            (system / "usr/local/bin" / name).symlink_to(program)
        else:
            shutil.copy2(program, system / "usr/local/bin" / name)  # ccache recognizes a compiler by its size and time.
    return prefixes


def copy_sources(clone):
    for name in output_of("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT).split("\0"):
        if (ROOT / name).is_file():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, clone / name, follow_symlinks=False)


def proxy_port():
    """The default port, unless the host uses it."""
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", DEFAULT_PORT))
        except OSError:
            probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    host = platform.freedesktop_os_release().get("VERSION_CODENAME")
    parser.add_argument("--release", default="bookworm" if host == "bookworm" else "trixie", help="Install this release (default: %(default)s)")
    parser.add_argument("--sudo", action="store_true", help="Run the commands as a user with sudo instead of as root")
    parser.add_argument("--reports", metavar="PREFIX", help="Copy the JUnit reports to paths that start with PREFIX")
    options = parser.parse_args()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))

    ccache = output_of("ccache", "--get-config", "cache_dir").strip()
    os.makedirs(ccache, exist_ok=True)
    # /tmp may be in memory, or mounted with noexec.
    with tempfile.TemporaryDirectory(prefix="keyway-fresh-", dir="/var/tmp", ignore_cleanup_errors=True) as work:
        system = pathlib.Path(work, "system")
        clone = system / "srv/keyway"
        bootstrap(options.release, system)
        toolchain = lend_toolchain(system)
        account = "developer" if options.sudo else "root"
        copy_sources(clone)
        port = proxy_port()
        for name, script in {"./dev up": UP, "./dev test": TEST}.items():
            commands = (CHECK_UPTIME + script + CHECK_WARNINGS).format(port=port, options="" if port == DEFAULT_PORT else f"--port {port}")
            began = time.monotonic()
            status = isolated("sh", "-c", ENTER, "sh", system, account, ccache, commands, *toolchain, options=just_booted())
            print("%s took %d:%02d." % (name, *divmod(time.monotonic() - began, 60)), flush=True)
            if status != 0:
                break
        for report in clone.glob("build/test-results/*.xml") if options.reports else ():
            shutil.copyfile(report, options.reports + report.name)
    return status


if __name__ == "__main__":
    sys.exit(main())
