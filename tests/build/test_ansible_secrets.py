"""
A static check that no task in ansible/ can expose a secret. tests/hosts/test_playbooks.py checks real runs.

Ansible shows a task's arguments in -vvv output and in the host's journal, unless the task has no_log. It puts the
environment and the command on a command line, even with no_log.
"""

import pathlib
import re

import pytest

yaml = pytest.importorskip("yaml")  # Installed with ansible-core.

ANSIBLE = pathlib.Path(__file__).resolve().parents[2] / "ansible"
INPUTS = {"keyway_meta_secret", "keyway_cluster_password", "keyway_requirepass", "keyway_requirepass_also", "keyway_proxy_password"}
INPUTS |= {"keyway_source_password", "old_meta_secret", "old_cluster_password", "keyway_proxy_settings", "keyway_meta_settings", "keyway_redis_settings"}
INPUTS |= {"keyway_sentinel_password", "keyway_status_password", "keyway_backup_rclone_config"}
COMMANDS = ("command", "shell", "script", "raw")


def mappings(node):
    """Yields every mapping in a YAML document."""
    if isinstance(node, dict):
        yield node
    for child in node.values() if isinstance(node, dict) else node if isinstance(node, list) else ():
        yield from mappings(child)


def documents(*patterns):
    return {path: yaml.safe_load(path.read_text()) for pattern in patterns for path in sorted(ANSIBLE.glob(pattern))}


def variables_in(value):
    """Returns the names in the Jinja expressions of a value, and in the templates that it refers to."""
    text = str(value)
    for name in re.findall(r"[\w.-]+\.j2", text):
        text += "".join(path.read_text() for path in ANSIBLE.glob("roles/*/templates/" + name))
    return set(re.findall(r"\w+", " ".join(re.findall(r"(?s){{.*?}}|{%.*?%}", text))))


def secret_variables(tasks):
    """Returns the inputs, and every variable that is derived from one."""
    scopes = list(documents("roles/*/defaults/*.yml", "roles/*/vars/*.yml").values())
    scopes += [task[key] for task in tasks for key in ("vars", "ansible.builtin.set_fact") if key in task]
    secrets = set(INPUTS)
    while derived := {name for scope in scopes for name, value in scope.items() if variables_in(value) & secrets} - secrets:
        secrets |= derived
    return secrets


def leaks(task, secrets):
    for key, value in task.items():
        module = key.rpartition(".")[2]
        exposed = variables_in(value) & secrets
        if not exposed:
            continue
        if key in ("name", "environment", "loop", "loop_control"):
            yield f"{exposed} in {key}"
        elif key.startswith("ansible.") or key == "args":
            command = {**value, "stdin": None} if isinstance(value, dict) else value
            if module in COMMANDS and variables_in(command) & secrets:
                yield f"{exposed} on a command line"
            elif task.get("no_log") is not True:
                yield f"{exposed} without no_log"


def all_tasks():
    found = documents("*.yml", "roles/*/tasks/*.yml", "roles/*/handlers/*.yml")
    return [(path, task) for path, document in found.items() if isinstance(document, list) for task in mappings(document)]


def test_no_task_exposes_a_secret():
    tasks = all_tasks()
    secrets = secret_variables([task for _, task in tasks])
    assert {"keyway_cluster_password_also", "keyway_rotation"} <= secrets
    assert [f"{path.relative_to(ANSIBLE)}: {task.get('name')}: {leak}" for path, task in tasks for leak in leaks(task, secrets)] == []


@pytest.mark.parametrize(
    "task",
    [
        {"ansible.builtin.command": "true", "environment": {"A": "{{ keyway_meta_secret }}"}, "no_log": True},
        {"ansible.builtin.shell": {"cmd": "echo {{ keyway_meta_secret | hash('sha256') }}"}, "no_log": True},
        {"ansible.builtin.shell": {"cmd": "cat", "stdin": "{{ keyway_meta_secret }}"}},
        {"ansible.builtin.template": {"src": "meta.conf.j2"}},
    ],
    ids=["environment", "command", "stdin", "template"],
)
def test_planted_leak_is_found(task):
    assert list(leaks(task, INPUTS))
