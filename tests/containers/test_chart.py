"""The templates of the Helm chart. test_kubernetes.py runs it."""

import json
import os
import pathlib
import re
import subprocess
import textwrap
import unittest

import harness
import kube
from kube import CHART

EXTERNAL = {"shards.enabled": False, "externalCluster.nodes": ["redis.example:6379"], "auth.existingSecret": "mine"}
EVERYTHING = {
    "proxy.sentinel.enabled": True,
    "proxy.tls.secretName": "certificate",
    "proxy.service.type": "LoadBalancer",
    "proxy.extraEnv": [{"name": "KEYWAY_LOGLEVEL", "value": "verbose"}],
    "proxy.podLabels": {"team": "cache"},
    "meta.antiAffinity": "required",
    "meta.storage.className": "fast",
    "shards.image.tag": "pinned",
    "shards.tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "shards.extraVolumes": [{"name": "scratch", "emptyDir": {}}],
    "shards.extraVolumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
    "setup.nodeSelector": {"pool": "jobs"},
    "imagePullSecrets": [{"name": "login"}],
    "tls.enabled": True,
    "backup.enabled": True,
    "log.enabled": True,
    "log.remote": "s3:backups/log",
    "log.rcloneSecret": "rclone",
    "podMonitor.enabled": True,
    "podMonitor.labels": {"release": "prometheus"},
    "networkPolicy.clients": [{"podSelector": {}}],
}


def helm(command, values):
    argv = [kube.program("helm"), *command, CHART, *kube.settings(values)]
    return subprocess.run(argv, capture_output=True, text=True)


class TestTemplates(unittest.TestCase):
    TEST_TIMEOUT = 600  # includes the installation of Helm

    def test_lint(self):
        for values in ({}, EXTERNAL, EVERYTHING):
            done = helm(["lint", "--strict"], values)
            self.assertEqual(done.returncode, 0, done.stdout)

    def test_invalid_values_are_rejected(self):
        for values, error in (
            ({"meta.replicas": 2}, "replicas"),
            ({"proxy.replica": 3}, "replica"),
            ({"auth.metaSecret": "short"}, "metaSecret"),
            ({"shards.enabled": False}, "externalCluster.nodes"),
            ({"auth.rotation": "accept", "auth.existingSecret": "mine"}, "-also keys"),
            ({"meta.config": {"move-together-for": 0}}, "a key family"),
            ({"meta.extraEnv": [{"name": "KEYWAY_SECRET", "value": "long enough"}]}, "auth.metaSecret"),
        ):
            self.assertIn(error, helm(["template"], values).stderr)

    def test_proxies_are_never_newer_than_the_pinned_shards(self):
        for values in ({}, {"image.tag": "0.3.1"}, {"image.tag": "latest", "image.repository": "registry.example:5000/keyway"}):
            for tag in ("0.2.0", "v0.2.1-valkey"):
                self.assertIn("--set shards.image.tag=", helm(["template"], {**values, "shards.image.tag": tag}).stderr)
        for values in (
            {"image.tag": "0.3.1", "shards.image.tag": "0.3.0"},
            {"image.tag": "0.2.0", "shards.image.tag": "0.2.0"},
            {"proxy.image.tag": "0.2.0", "shards.image.tag": "0.2.0"},
            {"shards.image": {"repository": "our-own-image", "tag": "0.1.0"}},
        ):
            self.assertEqual(helm(["template"], values).stderr, "")

    def test_values_of_the_previous_release_suffice(self):
        """`helm upgrade --reuse-values` replaces the chart's defaults with those."""
        self.assertEqual(helm(["template"], {"log": None, "proxy.image": None, "auth.statusPassword": None}).stderr, "")

    def test_directives_keep_their_values(self):
        config = {"coalesce-reads": True, "durable": 0, "maxclients": 1000000, "databases-spread": "", "family": ["a a:{*}", "b b:{*}"]}
        lines = [line.strip() for line in helm(["template"], {"proxy.config": config}).stdout.splitlines()]
        for line in ("coalesce-reads yes", "durable 0", "maxclients 1000000", 'databases-spread ""', "family a a:{*}", "family b b:{*}"):
            self.assertIn(line, lines)

    def test_writes_are_durable_unless_the_values_opt_out(self):
        for values, expected in (({}, []), (EVERYTHING, []), ({"proxy.config": {"durable": False}}, ["durable off"])):
            done = helm(["template"], values)
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertEqual(re.findall(r"(?im)^\s*(durable .*|.*KEYWAY_DURABLE.*)$", done.stdout), expected)

    def test_proxies_and_metadata_nodes_get_the_status_password(self):
        output = helm(["template"], {}).stdout
        self.assertEqual(len(re.findall(r"KEYWAY_STATUS_PASSWORD.*key: status-password, optional: true", output)), 2)
        self.assertRegex(output, r'status-password"?: ?"?\w{32}')

    def test_the_nodes_of_a_shard_need_different_hosts(self):
        def required_terms(values):
            output = helm(["template", "--show-only", "templates/shards.yaml"], values).stdout
            rules = [json.loads(text)["podAntiAffinity"] for text in re.findall(r"affinity: (\{.*)", output)]
            return [rule.get("requiredDuringSchedulingIgnoredDuringExecution", []) for rule in rules]

        own = {"topologyKey": "rack", "labelSelector": {}}
        for extra in ([], [own]):
            values = {"shards.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution": extra} if extra else {}
            shards = required_terms(values)
            self.assertEqual([terms[:-1] for terms in shards], [extra] * 3)
            self.assertEqual([terms[-1]["topologyKey"] for terms in shards], ["kubernetes.io/hostname"] * 3)
            self.assertEqual([terms[-1]["labelSelector"]["matchLabels"]["shard"] for terms in shards], ["1", "2", "3"])
        self.assertEqual(required_terms({"shards.antiAffinity": "preferred"}), [[]] * 3)

    def test_protected_mode_is_off_only_without_a_client_password(self):
        self.assertNotIn("PROTECTED_MODE", helm(["template"], {}).stdout)
        self.assertIn('{name: KEYWAY_PROTECTED_MODE, value: "no"}', helm(["template"], {"auth.requireClientPassword": False}).stdout)

    def test_programs_accept_their_configuration(self):
        output = helm(["template", "keyway"], {"proxy.sentinel.enabled": True}).stdout
        directory = harness.temp_dir("chart")
        for name, block in re.findall(r"^  (\S+\.conf): \|\n((?:    .*\n)+)", output, re.M):
            with open(os.path.join(directory, name), "w") as f:
                f.write(textwrap.dedent(block).replace(" /data/", " %s/" % directory))
        with open(os.path.join(directory, "identity.conf"), "w") as f:
            f.write("id 17985726301\njoin yes\n")
        env = dict(os.environ, KEYWAY_META_SECRET="long enough", KEYWAY_BIND="* -::*")
        for program, name in (("keyway-proxy", "proxy.conf"), ("keyway-meta", "meta.conf")):
            argv = [harness.bin_path(program), os.path.join(directory, name), "--check-config"]
            argv += ["--announce", "keyway-meta-0"] * (program == "keyway-meta")
            done = subprocess.run(argv, env=env, capture_output=True, text=True)
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_versions_match_the_programs(self):
        version = subprocess.check_output([harness.bin_path("keyway-proxy"), "--version"], text=True).split()[1]
        with open(os.path.join(CHART, "Chart.yaml")) as f:
            self.assertIn("appVersion: %s\n" % version.replace("+", "~").partition("~")[0], f.read())
        script = pathlib.Path(CHART, "scripts/versions.sh").read_text()
        for variable, header, name in (("interface", "version.h", "KW_INTERFACE"), ("module_version", "module_version.h", "KW_MODULE_VERSION")):
            value = re.search(r"#define %s (\d+)" % name, pathlib.Path(harness.REPO, "base", header).read_text())[1]
            self.assertIn("\n%s=%s\n" % (variable, value), script)
