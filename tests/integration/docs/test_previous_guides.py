"""The guides and the examples of the previous release still work. That release's own tests follow them, with today's programs."""

import os
import subprocess
import sys
from xml.etree import ElementTree

import pytest

import harness
from previous_release import SOURCE

GUIDES = ["alerts", "develop", "leaderboards", "metadata_service", "migrate", "options", "quick_start_failover", "security_pages", "transcripts"]
# The old pages cannot list what is new.
NOT_PROMISES = "not (test_every_status_field_is_documented or test_every_subcommand_is_documented)"
# Each needs an upgrade step in the changelog.
BREAKS = {"test_page[docs/deploy/ansible.md]": "--atomic", "test_page[docs/operate/scaling.md]": "--atomic"}


@pytest.mark.previous_release
@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_only_the_announced_breaks_fail(tmp_path):
    files = [*("tests/integration/docs/test_%s.py" % name for name in GUIDES), "tests/integration/locks/test_lock_examples.py"]
    report = tmp_path / "report.xml"
    environment = {**os.environ, "KEYWAY_BIN_DIR": os.path.dirname(harness.bin_path("keyway-proxy"))}
    subprocess.run([sys.executable, "-m", "pytest", "-n", "3", "-k", NOT_PROMISES, "--junitxml", report, *files], cwd=SOURCE, env=environment)

    cases = list(ElementTree.parse(report).iter("testcase"))
    problems = {case.get("name"): problem.get("message") for case in cases for problem in case if problem.tag in ("failure", "error", "skipped")}
    assert len(cases) > len(files)
    assert problems.keys() == BREAKS.keys()
    with open(os.path.join(harness.REPO, "CHANGELOG.md"), encoding="utf-8") as file:
        changelog = file.read()
    for name, option in BREAKS.items():
        assert "unknown option " + option in problems[name]
        assert "`%s`" % option in changelog
