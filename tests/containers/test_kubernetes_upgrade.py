"""Upgrades a release of the previous version's own chart and image, and rolls it back, as docs/deploy/kubernetes.md says."""

import re
import unittest

import pytest

import kube
import podman
import previous_release
import test_kubernetes
from kube import kubectl
from test_kubernetes import VALUES, Release, name_of, wait

pytestmark = [pytest.mark.previous_release, pytest.mark.slow, pytest.mark.packages]

PREVIOUS_CHART = str(previous_release.SOURCE / "deploy/helm/keyway")


def setUpModule():
    image = podman.previous_image()
    test_kubernetes.setUpModule()
    kube.load_image(image)


def tearDownModule():
    test_kubernetes.tearDownModule()


class TestUpgrade(unittest.TestCase):
    TEST_TIMEOUT = 2400

    def setUp(self):
        self.old_tag, self.new_tag = podman.previous_image().split(":")[1], VALUES["image.tag"]
        values = {"image.tag": self.old_tag, "shards.image.tag": self.old_tag, "tls.enabled": True}
        self.release = Release("keyway", values, chart=PREVIOUS_CHART)
        self.release.chart = kube.CHART
        self.release.fill()
        self.release.check()

    def pods(self):
        return [pod for component in ("proxy", "meta", "shards") for pod in self.release.pods(component)]

    def wait_until_all_run(self, tag):
        wait(lambda: all(pod["spec"]["containers"][0]["image"].endswith(":" + tag) for pod in self.pods()), "the other pods to end")

    def assert_stops(self, attempt, message):
        """The attempt must leave every pod alone."""
        before = {(name_of(pod), pod["metadata"]["uid"]) for pod in self.pods()}
        self.assertRegex(attempt(), "(?s)Nothing was changed.*" + re.escape(message))
        self.assertEqual({(name_of(pod), pod["metadata"]["uid"]) for pod in self.pods()}, before)

    def test_upgrade_and_rollback(self):
        release, first = self.release, self.release.revision()
        new = {"image.tag": self.new_tag, "shards.image.tag": self.new_tag}
        with release.under_load():
            # These tags do not show the versions, so only the hook can tell.
            self.assert_stops(lambda: release.try_upgrade({"image.tag": self.new_tag}), "Remove shards.image from your values")
            release.upgrade(new)
            self.wait_until_all_run(self.new_tag)

        with release.under_load():
            self.assert_stops(lambda: release.rollback(first), "--set proxy.image.tag=TAG")
            release.upgrade({"proxy.image.tag": self.old_tag})
            wait(lambda: {proxy["version"] for proxy in release.status()["proxies"]} == {previous_release.VERSION}, "the new proxies to exit")
            self.assertEqual(release.rollback(first, "--wait", "--wait-for-jobs", "--timeout=10m"), "")
            self.wait_until_all_run(self.old_tag)

        with release.under_load():
            release.upgrade({**new, "proxy.image.tag": self.new_tag, "log.enabled": True})
            self.wait_until_all_run(self.new_tag)
            kubectl("exec", "keyway-meta-0", "--", "keyway-cli", "meta", "finalize", "--yes")
            self.assert_stops(lambda: release.rollback(first), "The upgrade is finalized")
        release.check_restore_from("/log/keyway")
