"""Checks that docs/operate/alerts.md has a runbook for every packaged alert rule."""

import re

import pytest

import docs

pytestmark = [pytest.mark.core, pytest.mark.once]


def test_every_alert_has_a_runbook():
    rules = (docs.REPO / "deploy/monitoring/alerts.yml").read_text()
    alerts = re.findall(r"- alert: (\w+)\n.*?severity: (\w+)", rules, re.S)
    assert len(alerts) == rules.count("- alert:") > 0

    runbooks = [section.split("\n\n") for section in docs.prose("operate/alerts.md").split("\n### ")[1:]]
    assert [paragraphs[0] for paragraphs in runbooks] == [name for name, _ in alerts]
    for (name, severity), (_, condition, impact, steps, *_) in zip(alerts, runbooks):
        assert condition.startswith(f"**{severity.title()}.**"), name
        assert impact.startswith("**Impact:**"), name
        assert steps.startswith("1. "), name
