"""This build keeps the names of every release in recorded/. See docs/reference/compatibility.md.

With KEYWAY_RECORD_RELEASE=VERSION, the test first records this build as that release. Never record a published release again.
"""

import json
import os
import re

import pytest

import docs
from harness import wait_until
from stored_data import RECORDED, Deployment

pytestmark = [pytest.mark.core, pytest.mark.long, pytest.mark.once]

NEW_RELEASE = os.environ.get("KEYWAY_RECORD_RELEASE")
RELEASES = [NEW_RELEASE] if NEW_RELEASE else sorted(path.name for path in RECORDED.iterdir())


def documented_names():
    """Other tests compare these pages with the programs."""
    for program in ("proxy", "meta"):
        for name in re.findall(r"(?m)^### `(.+)`$", docs.read(f"reference/{program}-configuration.md")):
            yield f"{program}-setting {name}"
    for block in docs.blocks("reference/cli.md", "text"):
        if block.heading.startswith("keyway-cli "):
            yield block.heading
            own, _, shared = block.text.partition("\nShared options:")
            for option in re.findall(r"(?m)^  (?:-\w, )?(--[a-z-]+)", own) + re.findall(r"--[a-z-]+", shared):
                yield f"{block.heading} {option}"
    for name in re.findall(r"(?m)^\| `(keyway_\w+)", docs.read("reference/metrics.md")):
        yield f"metric {name}"


def ansible_variables():
    for path in docs.REPO.glob("ansible/roles/*/meta/argument_specs.yml"):
        for name in re.findall(r"(?m)^ +(keyway_\w+):", path.read_text()):
            yield f"ansible-variable {name}"


def status_fields(deployment):
    status = json.loads(deployment.cli("status", "--json", exit_codes=(0, 3, 4)))
    for name in status:
        yield f"status-field {name}"
    for table in ("shards", "nodes", "proxies"):
        for name in status[table][0]:
            yield f"status-field {table}.{name}"


def module_commands(deployment):
    """The name of one command contains the module's version. An older proxy looks for it during a rolling upgrade."""
    for name in deployment.cluster.nodes[0]("COMMAND", "LIST", "FILTERBY", "MODULE", "keyway"):
        yield f"module-command {name.decode()}"


def names(deployment):
    return {*documented_names(), *ansible_variables(), *status_fields(deployment), *module_commands(deployment)}


@pytest.fixture(scope="module")
def current_names(request):
    deployment = Deployment(request.addfinalizer)
    wait_until(lambda: deployment.meta.leader().keyway("PROXIES"), 60, "the proxy to register")
    return names(deployment)


@pytest.mark.parametrize("release", RELEASES)
def test_every_name_still_exists(release, current_names):
    path = RECORDED / release / "names.txt"
    if NEW_RELEASE:
        path.parent.mkdir(exist_ok=True)
        path.write_text("".join(name + "\n" for name in sorted(current_names)))
    assert sorted(set(path.read_text().splitlines()) - current_names) == []
