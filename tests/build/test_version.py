"""cmake/version.cmake gives each commit a higher version, also in a shallow clone or an archive."""

import json
import os
import pathlib
import shutil
import subprocess

import pytest

import harness

pytestmark = [pytest.mark.core, pytest.mark.once, pytest.mark.release_only]

ROOT = pathlib.Path(__file__).resolve().parents[2]
PROJECT = """cmake_minimum_required(VERSION 4.4)
project(probe VERSION 0.1.0 LANGUAGES NONE)
include(cmake/version.cmake)
file(WRITE ${PROJECT_BINARY_DIR}/version ${KEYWAY_VERSION})
"""


def run(tree, command, **variables):
    subprocess.run(command, shell=True, cwd=tree, env={**os.environ, **variables}, check=True)


def version(tree):
    """Configures only once, because the build itself must notice a new commit."""
    run(tree, "[ -d build ] || cmake -B build -G Ninja; ninja -C build")
    return (tree / "build/version").read_text()


@pytest.mark.skipif(not shutil.which("git") or not (ROOT / ".git").exists(), reason="needs git and a clone")
def test_version_increases_with_each_commit(tmp_path):
    def commit(second):
        run(tmp_path, "git -c user.name=Test -c user.email=test@example.org commit --allow-empty -m Test", GIT_COMMITTER_DATE=f"2026-03-01T14:00:{second}+0200")
        return version(tmp_path)

    def copy(command):
        run(tmp_path, "rm -rf copy; mkdir copy; " + command)
        return version(tmp_path / "copy")

    archive, shallow = "git archive HEAD | tar -x -C copy", "git clone --depth 1 file://$PWD copy"
    run(ROOT, f"cp --parents .gitattributes cmake/version.cmake {tmp_path}")
    (tmp_path / "CMakeLists.txt").write_text(PROJECT)
    (tmp_path / "CHANGELOG.md").write_text("## 0.1.0 (unreleased)\n\n## 0.0.9 (2026-01-01)\n")
    run(tmp_path, "git init && git add .")
    versions = [commit(second) for second in (10, 10, 10, 11)]
    assert [text.split(".g")[0] for text in versions] == ["0.1.0~202603011200" + end for end in ("10.1", "10.2", "10.3", "11.1")]
    assert copy(archive) == copy(shallow) == versions[-1]
    release = shallow + " && cmake -S copy -B copy/build -G Ninja -DKEYWAY_RELEASE=ON"
    assert copy(release) == versions[-1], "an undated version was released"
    versions.insert(0, copy("cp -r cmake CMakeLists.txt CHANGELOG.md copy"))

    run(tmp_path, "sed -i s/unreleased/2026-03-01/ CHANGELOG.md && git add CHANGELOG.md")
    versions += ["0.1.0", commit(12), commit(13)]
    assert copy(release) == "0.1.0"
    assert copy(archive) == copy(shallow) == versions[-1]
    for older, newer in zip(versions, versions[1:] + ["0.1.1~0"]):
        run(tmp_path, f"dpkg --compare-versions {older} lt {newer}")


def test_only_one_file_is_compiled_with_the_version():
    entries = json.loads((pathlib.Path(harness.bin_path("keyway-cli")).parents[1] / "compile_commands.json").read_text())
    assert [os.path.basename(entry["file"]) for entry in entries if "KW_BUILD_VERSION=" in entry["command"]] == ["version.c"]
