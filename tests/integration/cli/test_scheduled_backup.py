"""The script behind Ansible's backup timer, on a real cluster. tests/hosts/test_three_hosts.py covers the timer and rclone."""

import os
import pathlib
import shutil
import subprocess

import pytest

import harness
from cli_harness import AttachedTest
from meta_harness import SECRET

SCRIPT = os.path.join(harness.REPO, "ansible/roles/keyway_operations/files/scheduled_backup.py")


@pytest.mark.core
@pytest.mark.once
@pytest.mark.long
class ScheduledBackupTest(AttachedTest):
    def test_retention_deletes_only_its_own_expired_backups(self):
        directory = pathlib.Path(harness.temp_dir("scheduled"))

        def back_up(keep, secret=SECRET, error=None):
            """Returns the paths that were added to the directory, and those that were removed."""
            before = set(directory.iterdir())
            environment = {**os.environ, "PATH": os.path.dirname(harness.bin_path("keyway-cli")), "KEYWAY_META": self.meta.addresses()[0], "KEYWAY_META_SECRET": secret}
            done = subprocess.run([SCRIPT, directory, str(keep), ""], env=environment, capture_output=True, text=True, timeout=120)
            self.assertEqual(done.returncode, 1 if error else 0, done.stderr)
            self.assertIn(error or "", done.stderr)
            return list(set(directory.iterdir()) - before), sorted(before - set(directory.iterdir()))

        (first,), _ = back_up(2)
        manual = shutil.copytree(first, directory / "2001-01-01T000000Z")
        (directory / "scheduled-2001-01-01T000000Z").symlink_to(manual)
        annotated = shutil.copytree(first, directory / "scheduled-2002-01-01T000000Z")
        (annotated / "notes").touch()
        self.assertEqual(back_up(1, secret="wrong secret", error="All earlier backups were kept"), ([], []))
        self.assertEqual(back_up(0, error="Usage"), ([], []))

        (second,), removed = back_up(2)
        self.assertEqual((removed, os.listdir(annotated)), ([], ["notes"]))
        future = second.rename(directory / "scheduled-2999-01-01T000000Z")
        (third,), removed = back_up(1)
        self.assertEqual(removed, [first, future])
        for backup in (manual, third):
            self.assertSuccess(self.cli("backup", "verify", str(backup), meta=False))

        os.truncate(third / "metadata", shutil.disk_usage(directory).free)  # a sparse file
        self.addCleanup((third / "metadata").unlink)
        self.assertEqual(back_up(1, error="twice the size of the last backup"), ([], []))

    def test_time_is_recorded_only_if_every_step_succeeds(self):
        tools = pathlib.Path(harness.temp_dir("tools"))
        (tools / "rclone").write_text('#!/bin/sh\n[ "$1" != "$FAILING" ]\n')
        (tools / "keyway-cli").write_text('#!/bin/sh\n[ "$2" != "$FAILING" ] && exec "%s" "$@"\n' % harness.bin_path("keyway-cli"))
        for tool in tools.iterdir():
            tool.chmod(0o755)
        self.meta.leader().keyway("PUT", "families", "backup-time", 1)
        for failing in ("verify", "copy", "record", ""):
            environment = {**os.environ, "PATH": str(tools), "FAILING": failing, "KEYWAY_META": self.meta.addresses()[0], "KEYWAY_META_SECRET": SECRET}
            done = subprocess.run([SCRIPT, harness.temp_dir("scheduled"), "1", "offsite:"], env=environment, capture_output=True, text=True, timeout=120)
            recorded = self.meta.leader().keyway("GET", "families", "backup-time") != b"1"
            self.assertEqual((done.returncode, recorded), (1, False) if failing else (0, True), done.stderr)

    def test_doctor_warns_until_the_backups_are_uploaded(self):
        tools = pathlib.Path(harness.temp_dir("tools"))
        (tools / "rclone").symlink_to(shutil.which("true"))
        (tools / "keyway-cli").symlink_to(harness.bin_path("keyway-cli"))
        environment = {**os.environ, "PATH": str(tools), "KEYWAY_META": self.meta.addresses()[0], "KEYWAY_META_SECRET": SECRET}
        for remote in ("", "offsite:"):
            subprocess.run([SCRIPT, harness.temp_dir("scheduled"), "1", remote], env=environment, check=True, timeout=120)
            report = self.cli("doctor").stdout
            self.assertEqual("The scheduled backups are stored only on host" in report, not remote, report)
        self.assertRegex(self.cli("status").stdout, r"backup +taken \d+ minutes? ago")
