"""new_files.py tells new files from older ones, even if those have moved."""

import random
import subprocess

import pytest

import harness
import new_files
from new_files import OlderFile, new_paths

pytestmark = pytest.mark.release_only


def lines(rng, count):
    return [b"    call_function(%d);\n" % rng.getrandbits(64) for _ in range(count)]


@pytest.mark.parametrize("round_number", range(20))
def test_random_moves(round_number):
    rng = random.Random(f"{harness.SEED} {round_number}")
    before = {f"old/{number}.c": lines(rng, rng.randrange(1, 400)) for number in range(30)}
    after, expected = {}, set()
    for path, content in before.items():
        moved, added = "moved/" + path, "added/" + path
        change = rng.choice(["rewrite", "move", "edit and move", "copy", "replace", "absorb"])
        if change == "rewrite":
            after[path] = lines(rng, 50)
        elif change == "move":
            after[moved] = [b'#include "moved/header.h"\n', *content]
        elif change == "edit and move":
            after[moved] = content[len(content) // 40 :] + lines(rng, len(content) // 4)
        else:
            expected.add(added)
            after[added] = {"copy": content, "replace": lines(rng, 50), "absorb": content + lines(rng, 3 * len(content))}[change]
            if change == "copy":
                after[path] = content
    older = [OlderFile.parse(OlderFile.of(path, b"".join(content)).row()) for path, content in before.items()]
    assert new_paths({path: b"".join(content) for path, content in after.items()}, older) == sorted(expected)


def test_a_file_has_only_one_successor():
    content = b"".join(lines(random.Random(harness.SEED), 100))
    sources = {"moved.c": content, "copied.c": content + b"one_more_line();\n"}
    assert new_paths(sources, [OlderFile.of("old.c", content)]) == ["copied.c"]


def test_the_list_exempts_only_the_files_of_the_release():
    commit = new_files.LAST_OLDER_COMMIT
    if subprocess.run(["git", "cat-file", "-e", commit], cwd=new_files.ROOT, capture_output=True).returncode != 0:
        pytest.skip(f"needs commit {commit}")
    recorded = [OlderFile.of(path, content) for path, content in new_files.sources_in_commit(commit).items()]
    # The paths may have been corrected.
    assert sorted((older.line_count, older.sample) for older in new_files.read_older_files()) == sorted(
        (older.line_count, older.sample) for older in recorded
    )
