"""Tests the archive installer that Ansible runs, using a temporary directory instead of /usr."""

import importlib.util
import shutil
from pathlib import Path

import pytest

pytestmark = [pytest.mark.core, pytest.mark.once, pytest.mark.release_only]

SCRIPT = Path(__file__).resolve().parents[2] / "ansible/roles/keyway_common/files/install_archive.py"
MODULE = "lib/keyway/keyway.so"
DROP_IN = "lib/systemd/system/redis-server.service.d/keyway-node.conf"


@pytest.fixture
def installer(tmp_path, monkeypatch):
    """The script as a module. Its `systemctl` does nothing."""
    (tmp_path / "usr/lib").mkdir(parents=True)
    (tmp_path / "systemctl").symlink_to(shutil.which("true"))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    spec = importlib.util.spec_from_file_location("install_archive", SCRIPT)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.PREFIX, module.RECORDS = tmp_path / "usr", tmp_path / "usr/lib/keyway"
    return module


def make_archive(directory, name):
    """Returns the path of an archive in which every file contains `name`."""
    for file in (MODULE, DROP_IN):
        path = directory / name / file
        path.parent.mkdir(parents=True)
        path.write_text(name)
    return shutil.make_archive(str(directory / name), "gztar", directory, name)


def test_an_interrupted_upgrade_is_not_recorded_as_either_version(tmp_path, installer):
    """Ansible skips an archive whose name is in the record, so a stale record would prevent the rollback."""
    record = installer.RECORDS / "keyway-module.archive"
    installer.main(make_archive(tmp_path, "old"), "keyway-module")
    assert record.read_text() == "old.tar.gz\n"

    (installer.PREFIX / (DROP_IN + ".new")).mkdir()  # The second file cannot be written.
    with pytest.raises(IsADirectoryError):
        installer.main(make_archive(tmp_path, "new"), "keyway-module")
    assert (installer.PREFIX / MODULE).read_text() == "new"
    assert not record.exists()


def test_the_manual_comes_with_keyway_cli(tmp_path, installer):
    files = {tmp_path / "tree" / name for name in (*installer.REQUIRED_FILES["keyway-cli"], "share/doc/keyway/docs/operate/backup.md")}
    for path in files:
        path.parent.mkdir(parents=True)
        path.touch()
    assert set(installer.find_files(tmp_path / "tree", "keyway-cli")) == files
