"""Checks the Debian packages in build-package/packages. Run `./dev package` first."""

import pathlib
import subprocess

import pytest

pytestmark = pytest.mark.packages

ROOT = pathlib.Path(__file__).resolve().parents[2]

# Besides the changelog. The Ansible roles depend on these paths.
FILES = {
    "keyway-proxy": [
        "/usr/bin/keyway-proxy",
        "/etc/keyway/proxy.conf",
        "/usr/lib/systemd/system/keyway-proxy.service",
        "/usr/share/keyway-proxy/alerts.yml",
        "/usr/share/man/man8/keyway-proxy.8.gz",
    ],
    "keyway-meta": [
        "/usr/bin/keyway-meta",
        "/etc/keyway/meta.conf",
        "/usr/lib/systemd/system/keyway-meta.service",
        "/usr/share/keyway-meta/alerts.yml",
        "/usr/share/man/man8/keyway-meta.8.gz",
    ],
    "keyway-module": ["/usr/lib/keyway/keyway.so", "/usr/lib/systemd/system/redis-server@.service.d/keyway-node.conf"],
    "keyway-cli": [
        "/usr/bin/keyway-cli",
        "/usr/lib/systemd/system/keyway-host.service",
        "/usr/share/bash-completion/completions/keyway-cli",
        "/usr/share/doc/keyway/docs/deploy/module.md",
        "/usr/share/doc/keyway/examples/keyway_lock.py",
        "/usr/share/man/man1/keyway-cli.1.gz",
    ],
}


def package(name):
    found = list((ROOT / "build-package/packages").glob(f"{name}_*.deb"))
    assert len(found) == 1, f"expected one {name} package; run ./dev package"
    return found[0]


@pytest.mark.parametrize("name", FILES)
def test_contents(name):
    listing = subprocess.run(["dpkg-deb", "--contents", package(name)], check=True, capture_output=True, text=True).stdout
    paths = {line.split()[-1][1:] for line in listing.splitlines()}
    assert {f"/usr/share/doc/{name}/changelog.gz", *FILES[name]} <= paths


@pytest.mark.parametrize("name", FILES)
def test_the_gate_tests_the_packaged_program(name, tmp_path):
    """The gate runs build-package/bin/, because some tests need the symbols that packaging strips."""
    subprocess.run(["dpkg-deb", "--extract", package(name), tmp_path], check=True)
    packaged = tmp_path / FILES[name][0].lstrip("/")
    command = ["readelf", "--hex-dump=.note.gnu.build-id", "--hex-dump=.text", "--hex-dump=.rodata"]
    dumps = {subprocess.check_output([*command, path]) for path in (packaged, ROOT / "build-package/bin" / packaged.name)}
    assert len(dumps) == 1


@pytest.mark.skipif("bookworm" not in pathlib.Path("/etc/os-release").read_text(), reason="releases are built on Debian 12")
def test_programs_need_only_glibc_2_34_and_openssl_3():
    subprocess.run([ROOT / "tests/tools/check_symbols.py", ROOT / "build-package/bin"], check=True)


def test_lintian_reports_no_errors():
    command = ["lintian", "--no-cfg", "--no-override", "--fail-on", "none", *map(package, FILES)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    errors = [line for line in result.stdout.splitlines() if line.startswith("E:")]
    # The project has no license yet. Remove this exception when it has one.
    assert [line for line in errors if "no-copyright-file" not in line] == []
