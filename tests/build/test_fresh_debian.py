"""Runs the README commands on minimal Debian 12 and 13 systems with empty apt lists, as root and through sudo.

Requires root, mmdebstrap, and access to the host's Debian mirror. Each test starts from a pristine system: an overlay
on the bootstrapped tree, in private mount and PID namespaces, so that no mount or process outlives the test.

Set KEYWAY_FRESH_CACHE to a directory to keep the bootstrapped trees and the compiler caches between runs.
"""

import fcntl
import os
import pathlib
import shutil
import socket
import subprocess
import tempfile

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(3600),
    pytest.mark.skipif(os.geteuid() != 0, reason="requires root"),
    pytest.mark.skipif(not shutil.which("mmdebstrap"), reason="requires mmdebstrap"),
    pytest.mark.parametrize("user", ["root", "sudo"]),
    pytest.mark.parametrize("release", ["bookworm", "trixie"]),
]

# Arguments: the bootstrapped tree, the work directory, the compiler cache, the account and the commands.
ENTER = r"""
set -eu
tree=$1 work=$2 ccache=$3 account=$4 commands=$5
cd "$work"
mkdir upper scratch system
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$work/upper,workdir=$work/scratch" system
mount --rbind /dev system/dev
mount -t proc proc system/proc
mount --rbind /sys system/sys
mkdir system/ccache system/srv/keyway
mount --bind "$ccache" system/ccache
cp /etc/hosts /etc/resolv.conf system/etc/
tar -xf source.tar -C system/srv/keyway
chroot system chown -R "$account:" /srv/keyway /ccache
exec chroot system runuser --login "$account" --command \
    "set -eux; export CCACHE_DIR=/ccache CCACHE_COMPILERCHECK=content; cd /srv/keyway; $commands"
"""


def output_of(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def host_mirror():
    uris = output_of("apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", "Label: Debian").split()
    if not uris:
        pytest.skip("the host's apt configuration has no Debian mirror")
    return uris[0]


def host_proxy_settings():
    settings = output_of("apt-config", "dump", "--no-empty", "Acquire::http", "Acquire::https").splitlines()
    settings = [line for line in settings if "::proxy" in line.lower()]
    for scheme in ("http", "https"):
        if proxy := os.environ.get(f"{scheme}_proxy"):
            settings.insert(0, f'Acquire::{scheme}::Proxy "{proxy}";')
    return settings


def bootstrap(release, tree):
    """Creates a minimal system with sudo and an unprivileged account, unless it already exists."""
    if tree.exists():
        return
    partial = tree.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    mirror = host_mirror()
    packages = "sudo,ca-certificates" if mirror.startswith("https:") else "sudo"
    output_of(
        "unshare", "--mount", "mmdebstrap", "--quiet", "--mode=root", "--format=dir", "--variant=minbase",
        f"--include={packages}", *(f"--aptopt={setting}" for setting in host_proxy_settings()),
        release, partial, f"deb {mirror} {release} main",
    )  # fmt: skip
    output_of("chroot", partial, "useradd", "--create-home", "--shell", "/bin/bash", "developer")
    (partial / "etc/sudoers.d/developer").write_text("Defaults !fqdn\ndeveloper ALL=(ALL) NOPASSWD: ALL\n")
    # The tree is disposable, so dpkg does not need to sync its files.
    (partial / "etc/dpkg/dpkg.cfg.d/unsafe-io").write_text("force-unsafe-io\n")
    shutil.rmtree(partial / "var/lib/apt/lists")
    (partial / "var/lib/apt/lists").mkdir()
    partial.rename(tree)


@pytest.fixture(scope="module")
def cache():
    if path := os.environ.get("KEYWAY_FRESH_CACHE"):
        os.makedirs(path, exist_ok=True)
        yield pathlib.Path(path).resolve()
    else:
        with tempfile.TemporaryDirectory(prefix="keyway-fresh-") as path:
            yield pathlib.Path(path)


def run_on_fresh_system(cache, release, user, commands):
    """Runs shell commands in a copy of the tracked files, and returns their combined output."""
    tree, ccache = cache / release, cache / f"ccache-{release}"
    ccache.mkdir(exist_ok=True)
    with open(cache / f"{release}.lock", "w") as lock, tempfile.TemporaryDirectory(dir=cache) as work:
        # The compiler cache belongs to one account at a time.
        fcntl.flock(lock, fcntl.LOCK_EX)
        bootstrap(release, tree)
        files = [name for name in output_of("git", "ls-files", "-z", cwd=ROOT).split("\0") if (ROOT / name).is_file()]
        output_of("tar", "-cf", f"{work}/source.tar", "--null", "-T", "-", cwd=ROOT, input="\0".join(files))
        account = "root" if user == "root" else "developer"
        result = subprocess.run(
            ["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", ENTER, "sh", tree, work, ccache, account, commands],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )  # fmt: skip
    print(result.stdout)
    assert result.returncode == 0, "the commands failed; see the captured output"
    return result.stdout


def free_port():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]


def test_dev_up(cache, release, user):
    # The system shares the host's network, where the default port may be in use.
    port = free_port()
    commands = f"""
        ./dev up --port {port}
        test "$(redis-cli -p {port} PING)" = PONG
        test "$(redis-cli -p {port} MSET user:1 ann user:3 bob user:4 eve)" = OK
        test "$(redis-cli -p {port} GET user:3)" = bob
        ./dev down
        test ! -e /usr/sbin/policy-rc.d
    """
    output = run_on_fresh_system(cache, release, user, commands)
    assert "Installing these packages" in output
    assert ("keyway-backports.sources" in output) == (release == "bookworm")
    assert "warning:" not in output


def test_dev_test(cache, release, user):
    run_on_fresh_system(cache, release, user, "./dev test")
