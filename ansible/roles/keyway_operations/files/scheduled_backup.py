#!/usr/bin/python3
"""Usage: keyway-scheduled-backup DIRECTORY KEEP REMOTE

Saves a backup in DIRECTORY/scheduled-TIMESTAMP, uploads it with rclone unless REMOTE is empty, and keeps the newest KEEP.

Nothing is deleted until the new backup is verified, and then only the backup files in directories with such a name. A
remote copy is deleted only with its local original, and after a successful upload. A replacement host therefore leaves
the uploads of its predecessor alone.
"""

import pathlib
import re
import shutil
import subprocess
import sys
import time

MANIFEST = "manifest.json"
FILES = (MANIFEST, "metadata", "shard-*.rdb")
RCLONE_NOT_FOUND = 3


def run(*argv):
    return subprocess.run(argv, check=False).returncode


def files_of(backup):
    return [file for pattern in FILES for file in backup.glob(pattern)]


def find_backups(directory):
    """Returns the scheduled backups, newest first."""
    named = (path for path in directory.iterdir() if re.fullmatch(r"scheduled-\d{4}-\d\d-\d\dT\d{6}Z", path.name))
    return sorted((path for path in named if not path.is_symlink() and (path / MANIFEST).is_file()), reverse=True)


def check_space(directory, previous):
    """A Redis node may share the disk, and would reject writes if it could not save."""
    needed = 2 * sum(file.stat().st_size for file in files_of(previous))
    free = shutil.disk_usage(directory).free
    if free < needed:
        sys.exit(f"{directory} has {free >> 20} MB free, but needs {needed >> 20} MB, twice the size of the last backup. "
                 "No backup was taken. Free some space, or change 'keyway_backup_dir'.")  # fmt: skip


def take_backup(directory, earlier):
    staging = directory / "scheduled-incomplete"
    shutil.rmtree(staging, ignore_errors=True)
    if earlier:
        check_space(directory, earlier[0])
    if run("keyway-cli", "backup", staging, "--no-record", "--timeout", "600") != 0 or run("keyway-cli", "backup", "verify", staging) != 0:
        shutil.rmtree(staging, ignore_errors=True)
        sys.exit("The backup failed. All earlier backups were kept. Fix the error above, then run `systemctl start keyway-backup`.")
    while (backup := directory / time.strftime("scheduled-%Y-%m-%dT%H%M%SZ", time.gmtime())).exists():
        time.sleep(0.1)  # The previous run ended in the same second.
    staging.rename(backup)
    print(f"Saved the backup as {backup}.")
    return backup


def remote_path(remote, backup):
    return remote + ("" if remote.endswith((":", "/")) else "/") + backup.name


def upload(backup, target):
    """The manifest goes last, because it marks the copy as complete."""
    if any(run("rclone", "copy", option, MANIFEST, backup, target) != 0 for option in ("--exclude", "--include")):
        return False
    print(f"Uploaded it to {target}.")
    return True


def delete_upload(target):
    status = run("rclone", "delete", *(f"--include=/{pattern}" for pattern in FILES), target)
    if status == 0:
        subprocess.run(["rclone", "rmdir", "--retries=1", target], capture_output=True, check=False)  # fails unless it is empty
    elif status != RCLONE_NOT_FOUND:
        print(f"Cannot delete the expired backup {target}. Delete it manually.")


def delete(backup):
    for file in files_of(backup):
        file.unlink()
    if not any(backup.iterdir()):
        backup.rmdir()
    print(f"Deleted the expired backup {backup}.")


def record(backup, uploaded):
    return run("keyway-cli", "backup", "record", backup, *([] if uploaded else ["--local-only"]))


def main(directory, keep, remote):
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    earlier = find_backups(directory)  # The new backup is never a candidate, even if the clock went back.
    backup = take_backup(directory, earlier)
    uploaded = remote and upload(backup, remote_path(remote, backup))
    for expired in earlier[keep - 1 :]:
        if uploaded:
            delete_upload(remote_path(remote, expired))
        delete(expired)
    if remote and not uploaded:
        sys.exit(f"Cannot upload to {remote}, so the backup exists only on this host. Fix the error above, then run `systemctl start keyway-backup`.")
    if record(backup, uploaded) != 0:
        sys.exit(f"The backup is complete, but monitoring does not know it. Fix the error above, then run `keyway-cli backup record {backup}`.")


if __name__ == "__main__":
    if len(sys.argv) != 4 or not re.fullmatch("[1-9][0-9]*", sys.argv[2]):
        sys.exit(__doc__.strip())
    sys.stdout.reconfigure(line_buffering=True)
    main(pathlib.Path(sys.argv[1]).absolute(), int(sys.argv[2]), sys.argv[3])
