"""`./dev release`, in a new repository that has a copy of the source tree."""

import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

import kube
import podman

pytestmark = [pytest.mark.release_only, pytest.mark.skipif(not shutil.which("git"), reason="needs git")]

ROOT = Path(__file__).resolve().parents[2]
VERSION = re.search(r"project\(keyway VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())[1]
CHART = "deploy/helm/keyway/Chart.yaml"


def commit(tree):
    for command in (["init"], ["add", "."], ["-c", "user.name=Test", "-c", "user.email=test@example.org", "commit", "-m", "Test"]):
        subprocess.run(["git", *command], cwd=tree, check=True, capture_output=True)


def commit_scripts(tree):
    """Creates a repository with only the files that a release reads before it builds."""
    scripts = ("dev", "tests/gate/run", "tests/gate/results.py", "tests/gate/stages.py", "tests/tools/servers.sh", *ROOT.glob("tools/*.sh"))
    for name in (".gitignore", "CMakeLists.txt", "CHANGELOG.md", "ansible/galaxy.yml", CHART, *scripts):
        copy = tree / (ROOT / name).relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, copy)
    commit(tree)


def release(tree, *options):
    return subprocess.run([tree / "dev", "release", *options], stdin=subprocess.DEVNULL, capture_output=True, text=True)


def member(archive, name):
    with tarfile.open(archive) as tar:
        return tar.extractfile(name).read().decode()


@pytest.mark.parametrize(
    "path, prefix", [(CHART, "\nversion: "), (CHART, "appVersion: "), ("ansible/galaxy.yml", "version: "), ("CHANGELOG.md", "## ")]
)
def test_rejects_uncommitted_changes_and_different_versions(tmp_path, path, prefix):
    commit_scripts(tmp_path)
    (tmp_path / path).write_text((ROOT / path).read_text().replace(prefix + VERSION, prefix + "99.0.0"))
    done = release(tmp_path)
    assert done.returncode == 1 and "uncommitted changes" in done.stderr, done.stderr
    commit(tmp_path)
    done = release(tmp_path)
    assert done.returncode == 1 and f"{path} has version '99.0.0'" in done.stderr, done.stderr


def test_rejects_sources_on_which_the_gate_has_not_passed(tmp_path):
    commit_scripts(tmp_path)
    done = release(tmp_path)
    assert done.returncode == 1 and "the gate has not passed on these sources" in done.stderr, done.stderr


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_release(tmp_path, monkeypatch):
    if podman.prepare():
        pytest.skip(podman.prepare())
    monkeypatch.setenv("PATH", os.path.dirname(kube.program("helm")), prepend=":")

    def generated(directory, names):
        return [name for name in names if name in (".git", ".keyway", "node_modules") or (Path(directory) == ROOT and name.startswith("build"))]

    tree = shutil.copytree(ROOT, tmp_path / "tree", symlinks=True, ignore=generated)
    (tree / "ansible/ignored.pyc").touch()
    (tree / "deploy/helm/keyway/ignored.pyc").touch()
    changelog = tree / "CHANGELOG.md"
    changelog.write_text(changelog.read_text().replace(VERSION + " (unreleased)", VERSION + " (2027-01-01)"))
    commit(tree)
    done = release(tree, "--untested", "--base", podman.BASE, "--podman", podman.__file__)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]

    output = tree / "build-release"
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    packages = {f"keyway-{name}": output / f"keyway-{name}_{VERSION}_{architecture}.deb" for name in ("cli", "meta", "module", "proxy")}
    image = output / f"keyway-image_{VERSION}_{architecture}.tar"
    chart, collection = output / f"keyway-{VERSION}.tgz", output / f"keyway-keyway-{VERSION}.tar.gz"
    files = {*packages.values(), image, chart, collection}
    files |= {output / f"{name}_{VERSION}_arm64.deb" for name in packages}
    for machine in ("x86_64", "aarch64"):
        files |= {output / f"{name}-{VERSION}-1.{machine}.rpm" for name in packages}
        files |= {output / f"keyway-{VERSION}-linux-{machine}.{suffix}" for suffix in ("tar.gz", "cdx.json")}
    assert set(output.iterdir()) == files | {output / "SHA256SUMS", output / "apt"}
    verified = subprocess.check_output(["sha256sum", "--check", "--strict", "SHA256SUMS"], cwd=output, text=True)
    assert set(verified.splitlines()) == {f"{file.name}: OK" for file in files}

    for name, package in packages.items():
        assert subprocess.check_output(["dpkg-deb", "--show", package], text=True).split() == [name, VERSION]
    assert f'"keyway:{VERSION}"' in subprocess.check_output(["helm", "template", chart], text=True)
    assert json.loads(member(collection, "MANIFEST.json"))["collection_info"]["version"] == VERSION
    assert member(collection, "roles/keyway_redis/tasks/main.yml")
    for archive in (chart, collection):
        with tarfile.open(archive) as tar:
            assert [name for name in tar.getnames() if "ignored" in name] == []

    name = f"localhost/keyway:{VERSION}"
    podman.run("rmi", name)
    podman.run("load", "--input", str(image))
    assert VERSION in podman.run("run", "--rm", "--network", "host", *podman.ULIMITS, name, "keyway-proxy", "--version")
    podman.run("rmi", name)
