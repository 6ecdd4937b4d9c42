"""The archives, the RPMs and the apt repository. Run `./dev package` and `tools/arm64.sh package` first."""

import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

import harness
from harness import wait_until
from local_cluster import LocalCluster, run_captured

pytestmark = [pytest.mark.packages, pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]

ROOT = Path(__file__).resolve().parents[2]
X86_64, ARM64 = ROOT / "build-package", ROOT / "build-arm64"
EMULATED = [ROOT / "tools/arm64.sh", "run"]
PROGRAMS = ("keyway-proxy", "keyway-meta", "keyway-cli")


def run(*argv, **options):
    done = run_captured(argv, **options)
    assert done.returncode == 0, done.stdout
    return done.stdout


def shell_function(script, *argv):
    """Calls a function of a script, and returns its output."""
    return subprocess.check_output(["bash", "-c", f'. {script} && "$@"', "bash", *argv], cwd=ROOT, text=True).strip()


def unpack(build, directory):
    """Unpacks the build's archive, and returns its top directory."""
    (archive,) = build.glob("packages/*.tar.gz")
    run("tar", "-xf", archive, "-C", directory)
    return directory / archive.name.removesuffix(".tar.gz")


def copy(source, target):
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def libraries_of(program):
    return [Path(path) for path in re.findall(r"(/\S+) \(0x", run("ldd", program))]


# ---- The archives


class ArchiveCluster(LocalCluster):
    """A local cluster whose keyway-cli is the command `cli`, which runs with `root` as its root directory."""

    def __init__(self, cli, root="/"):
        super().__init__()
        self.cli = cli
        self.inner_dir = self.dir
        self.dir = str(Path(root, self.dir.lstrip("/")))

    def argv(self, action, *args):
        return [*self.cli, "local", action, "--dir", self.inner_dir, *map(str, args)]


def increment_atomically(client, keys):
    client.ok("MULTI")
    for key in keys:
        client.ok("INCR", key)
    return client.ok("EXEC")


def check_transactions_across_a_failover(cluster, *options):
    run(*cluster.argv("up", "--port", cluster.port, "--timeout", 120, *options))
    # These bytes are negative as a char on x86-64, and positive on arm64.
    keys = [b"counter\xff" + bytes([byte]) for byte in range(0x80, 0x8A)]
    with cluster.client() as client:
        assert increment_atomically(client, keys) == [1] * len(keys)
        wait_until(lambda: client("WAIT", 1, 1000) == 1, 60, "the replicas to have the counters")
        primary = next(node for node in cluster.status()["nodes"] if node["role"] == "primary")
        with harness.Client(primary["port"]) as node:
            assert 0 < len(node.ok("KEYS", "counter*")) < len(keys)

        os.kill(primary["pid"], signal.SIGKILL)
        wait_until(lambda: client("MGET", *keys) == [b"1"] * len(keys), 60, "the failover")
        assert increment_atomically(client, keys) == [2] * len(keys)
    run(*cluster.argv("down"))
    assert cluster.running() == []


def test_cluster_in_a_root_with_only_glibc_2_34_and_openssl(tmp_path):
    glibc = Path(shell_function("tests/tools/servers.sh", "oldest_glibc_path"))
    tree = unpack(X86_64, tmp_path)
    for name in ("ld-linux-x86-64.so.2", "libc.so.6", "libm.so.6", "libdl.so.2", "libpthread.so.0", "librt.so.1"):
        copy(glibc / name, tmp_path / "lib64" / name)
    for name in ("libssl.so.3", "libcrypto.so.3"):
        copy(Path("/usr/lib/x86_64-linux-gnu", name), tmp_path / "lib64" / name)
    copy(shell_function("tests/tools/servers.sh", "server_path", "valkey-9.1"), tmp_path / "usr/bin/valkey-server")

    script = 'for name in dev proc; do mount --mkdir --rbind /$name "$0/$name"; done; LC_ALL=C exec chroot "$0" "$@"'
    inside = ["unshare", "--mount", "sh", "-ec", script, tmp_path]
    assert "version 2.34" in run(*inside, "/lib64/libc.so.6")
    check_transactions_across_a_failover(ArchiveCluster([*inside, f"/{tree.name}/bin/keyway-cli"], tmp_path))


def test_the_readme_names_only_files_of_the_archive(tmp_path):
    tree = unpack(X86_64, tmp_path)
    paths = re.findall(r"\b(?:bin|lib|share)/[\w./-]+", (tree / "README.md").read_text())
    assert len(paths) > 10
    assert [path for path in paths if not (tree / path).exists()] == []


def test_arm64_cluster(tmp_path):
    cluster = ArchiveCluster([*EMULATED, unpack(ARM64, tmp_path) / "bin/keyway-cli"])
    check_transactions_across_a_failover(cluster, "--server", ARM64 / "root/usr/bin/redis-server")


@pytest.mark.parametrize("name", PROGRAMS)
def test_arm64_allocator_supports_64_kb_pages(name):
    """jemalloc reports the page size that it was built for, and aborts on a kernel with a larger one."""
    output = run(*EMULATED, "env", "MALLOC_CONF=stats_print:true", ARM64 / "bin" / name, "--version")
    assert "Page size: 65536" in output


def test_arm64_symbols():
    run(ROOT / "tests/tools/check_symbols.py", ARM64 / "bin")


@pytest.mark.parametrize("build", [X86_64, ARM64], ids=["x86_64", "arm64"])
def test_every_component_has_a_notice(build, tmp_path):
    tree = unpack(build, tmp_path)
    assert {path.name for path in tree.iterdir()} == {"README.md", "bin", "lib", "share"}
    page = (ROOT / "docs/reference/third-party.md").read_text()
    documented = set(re.findall(r"^\| (\w+)", page, re.M)) - {"Library", "OpenSSL"}
    for name in PROGRAMS:
        notices = (tree / "share/licenses" / name / "THIRD-PARTY-NOTICES").read_text()
        components = json.loads((tree / "share/licenses" / name / "components.cdx.json").read_text())["components"]
        assert {component["name"] for component in components} == documented
        assert set(re.findall(r"^======== (\S+)", notices, re.M)) == documented | {"LGPL-3", "GPL-3"}


# ---- The RPMs


def test_rpm_install_upgrade_and_removal(tmp_path):
    """Runs rpm in a root that has this host's tools, and a systemctl that only records its arguments."""
    shell_function("tools/build.sh", "build_cpack", X86_64, "RPM", tmp_path)
    packages = list(tmp_path.glob("*.rpm"))
    root = tmp_path / "root"
    for program in map(Path, ("/bin/sh", "/usr/bin/getent", "/usr/bin/openssl", "/usr/sbin/useradd", "/usr/sbin/groupadd")):
        for path in (program, *libraries_of(program), *libraries_of(X86_64 / "bin/keyway-cli")):
            copy(path, root / path.relative_to("/"))
    for name in ("dev", "etc", "run/systemd/system"):
        (root / name).mkdir(parents=True)
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")
    (root / "bin/systemctl").write_text('#!/bin/sh\necho "$*" >>/calls\n[ "$2" != is-active ] || [ -e /active ]\n')
    (root / "bin/systemctl").chmod(0o755)

    def rpm(*arguments):
        """Returns what the scripts did to the services."""
        (root / "calls").write_text("")
        output = run("rpm", "--root", root, "--nodeps", *arguments)
        assert "failed" not in output and "does not exist" not in output, output
        return {call for call in (root / "calls").read_text().splitlines() if call != "daemon-reload" and "is-active" not in call}

    assert rpm("--install", *packages) == set()
    for name in PROGRAMS:
        run("chroot", root, "/usr/bin/" + name, "--version")
    assert os.access(root / "usr/lib/keyway/keyway.so", os.X_OK)
    config = root / "etc/keyway/proxy.conf"
    assert re.search(f"keyway:.:{config.stat().st_uid}:", (root / "etc/passwd").read_text())
    assert config.stat().st_mode & 0o777 == 0o640

    config.write_text("port 7000\n")
    (root / "active").touch()
    assert rpm("--reinstall", *packages) == {"reload keyway-proxy.service", "restart keyway-meta.service"}
    assert config.read_text() == "port 7000\n"

    assert rpm("--erase", *PROGRAMS, "keyway-module") == {"disable --now keyway-proxy.service", "disable --now keyway-meta.service"}
    assert list(root.glob("usr/bin/keyway-*")) == []


# ---- The apt repository


@pytest.fixture
def signing_key(monkeypatch):
    monkeypatch.setenv("GNUPGHOME", harness.temp_dir("gpg"))
    run("gpg", "--batch", "--passphrase", "", "--quick-generate-key", "test@example.org", "ed25519")
    yield "test@example.org"
    run("gpgconf", "--kill", "gpg-agent")


def create_repository(directory, key):
    run(ROOT / "tools/apt_repository.sh", directory, key, *X86_64.glob("packages/*.deb"), *ARM64.glob("packages/*.deb"))
    return directory


def apt_get(directory, repository, trust):
    """Returns an apt-get command that knows only this repository, and keeps its state in a new directory."""
    (directory / "lists/partial").mkdir(parents=True)
    (directory / "status").touch()
    (directory / "sources.list").write_text(f"deb [{trust}] copy:{repository} stable main\n")
    settings = [f"Dir::{name}={directory}" for name in ("State", "Cache", "Etc")]
    settings += [f"Dir::State::status={directory}/status", "APT::Architectures=amd64,arm64", "APT::Sandbox::User=root"]
    return ["apt-get", *("--option=" + setting for setting in settings)]


@pytest.mark.parametrize("signed", [True, False])
def test_apt_downloads_both_architectures(tmp_path, signing_key, signed):
    repository = create_repository(tmp_path / "apt", signing_key if signed else "")
    apt = apt_get(tmp_path / "state", repository, f"signed-by={repository}/keyway.gpg" if signed else "trusted=yes")
    run(*apt, "update", "--error-on=any")
    names = [f"{name}:{architecture}" for name in (*PROGRAMS, "keyway-module") for architecture in ("amd64", "arm64")]
    run(*apt, "download", *names, cwd=tmp_path)
    assert len(list(tmp_path.glob("*.deb"))) == len(names)


def test_apt_rejects_a_changed_repository(tmp_path, signing_key):
    repository = create_repository(tmp_path / "apt", signing_key)
    release = repository / "dists/stable/InRelease"
    release.write_text(release.read_text().replace("Label: Keyway", "Label: Forged"))
    done = run_captured([*apt_get(tmp_path / "state", repository, f"signed-by={repository}/keyway.gpg"), "update"])
    assert done.returncode != 0 and "BADSIG" in done.stdout, done.stdout
