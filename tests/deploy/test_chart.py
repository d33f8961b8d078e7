"""The resources that the chart renders are valid and fit together, and invalid values get a clear error."""

import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

import kubernetes_validate
import yaml
from helm import CHART, ROOT, Refused, Release, selects

DRAGONFLY = {"dragonfly": {"enabled": True}}
PLACEMENT = {"nodeSelector": {"pool": "locks"}, "tolerations": [{"key": "locks", "operator": "Exists"}]}
EVERYTHING = {
    "image": {"repository": "registry.example/redlock-proxy", "tag": "1", "pullPolicy": "Always"},
    "imagePullSecrets": [{"name": "registry"}],
    "tls": {"secretName": "certificate"},
    "secrets": ["redlock-proxy", "other.secret"],
    "env": [{"name": "ZONE", "value": "a"}],
    "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "podAnnotations": {"team": "platform"},
    "dragonfly": {"enabled": True, "antiAffinity": "preferred", **PLACEMENT},
    **PLACEMENT,
}


class Chart(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.plain = Release(DRAGONFLY)
        # The longest name that Helm accepts.
        cls.full = Release(EVERYTHING, name="a" * 53)

    def test_resources_match_the_kubernetes_schemas(self):
        # The validator has no schemas of custom resources.
        resources = [each for each in self.plain.resources + self.full.resources if each["kind"] != "ServiceMonitor"]
        for resource in resources:
            for version in ["1.25", kubernetes_validate.latest_version()]:
                kubernetes_validate.validate(resource, version, strict=True)
            self.assertLessEqual(len(resource["metadata"]["name"]), 52)

    def test_each_selector_finds_one_kind_of_pod(self):
        proxy, primary = self.plain.template("Deployment"), self.plain.template("StatefulSet")
        for resource in self.plain.resources:
            if selector := resource.get("spec", {}).get("selector"):
                found = [pod for pod in [proxy, primary] if selects(selector.get("matchLabels", selector), pod)]
                self.assertEqual(found, [primary if resource["metadata"]["name"].endswith("-primary") else proxy])

    def test_primaries_fail_and_are_evicted_one_by_one(self):
        primary = self.plain.template("StatefulSet")
        (term,) = primary["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        self.assertTrue(selects(term["labelSelector"]["matchLabels"], primary))
        self.assertEqual([each["spec"]["maxUnavailable"] for each in self.plain.all("PodDisruptionBudget")], [1, 1])

    def test_service_monitor_fits_the_alert_rules(self):
        monitor = self.full.one("ServiceMonitor")["spec"]
        (service,) = [each for each in self.full.all("Service") if selects(monitor["selector"]["matchLabels"], each)]
        self.assertEqual([port["name"] for port in service["spec"]["ports"]], [monitor["endpoints"][0]["port"]])
        self.assertEqual(service["spec"]["clusterIP"], "None")
        job = service["metadata"]["labels"][monitor["jobLabel"]]
        self.assertIn(f'job="{job}"', (ROOT / "deploy/prometheus/alerts.yaml").read_text())

    def test_upgrade_of_the_proxy_restarts_no_primary(self):
        chart = shutil.copytree(CHART, Path(tempfile.mkdtemp()) / "chart")
        description = yaml.safe_load((chart / "Chart.yaml").read_text())
        (chart / "Chart.yaml").write_text(yaml.dump({**description, "version": "9.0.0", "appVersion": "9.0.0"}))
        reconfigured = Release({**DRAGONFLY, "config": {"attempts": 5}})
        for changed in [Release(DRAGONFLY, chart=chart), reconfigured]:
            self.assertEqual(changed.template("StatefulSet"), self.plain.template("StatefulSet"))
            self.assertNotEqual(changed.template("Deployment"), self.plain.template("Deployment"))

    def test_versions_are_those_of_the_binary(self):
        version = subprocess.check_output(["redlock-proxy", "--version"], text=True).split()[1]
        description = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual([description["version"], description["appVersion"]], [version, version])
        names = ["Dockerfile", "docker-compose.yml", "examples/sidecar/compose.yaml", "docs/kubernetes.md"]
        for file in [*(ROOT / name for name in names), *ROOT.glob("deploy/kubernetes/*.yaml")]:
            tags = re.findall(r'(?:redlock-proxy:|image\.version=")(\d+\.\d+\.\d+)', file.read_text())
            self.assertEqual(set(tags), {version}, file)

    def test_invalid_values_are_explained(self):
        for values, message in [
            ({}, "set dragonfly.enabled=true"),
            ({**DRAGONFLY, "config": {"primaries": ["a:6379"]}}, "remove config.primaries"),
            ({**DRAGONFLY, "config": {"listen": ["0.0.0.0:7000"]}}, "remove config.listen"),
            ({**DRAGONFLY, "config": {"admin": {"listen": 7000}}}, "config.admin.listen"),
            ({**DRAGONFLY, "config": {"auth": {"password": "secret"}}}, "auth.secretName"),
            ({**DRAGONFLY, "replicaCount": 3}, "replicaCount"),
            ({"dragonfly": {"enabled": True, "antiAffinity": "hard"}}, "required.*preferred"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(Refused, message):
                Release(values)
