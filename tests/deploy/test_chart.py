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
ZONES = {"topologyKey": "zone", "labelSelector": {"matchLabels": {"team": "platform"}}}
PLACEMENT = {
    "nodeSelector": {"pool": "locks"},
    "tolerations": [{"key": "locks", "operator": "Exists"}],
    "priorityClassName": "critical",
    "topologySpreadConstraints": [{"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule", **ZONES}],
}
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"
POD = {
    **PLACEMENT,
    "podLabels": {"tier": "locks", "app.kubernetes.io/component": "other"},
    "affinity": {"podAntiAffinity": {PREFERRED: [{"weight": 1, "podAffinityTerm": ZONES}]}},
    "podSecurityContext": {"runAsUser": None, "runAsGroup": None},
    "securityContext": {"privileged": False},
    "extraVolumes": [{"name": "extra", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
}
PERSISTENCE = {"enabled": True, "size": "2Gi", "storageClassName": "fast"}
DIGEST = "sha256:" + "0" * 64
EVERYTHING = {
    "image": {"repository": "registry.example/redlock-proxy", "tag": "1", "pullPolicy": "Always", "digest": DIGEST},
    "imagePullSecrets": [{"name": "registry"}],
    "tls": {"secretName": "certificate"},
    "secrets": ["redlock-proxy", "other.secret"],
    "env": [{"name": "ZONE", "value": "a"}],
    "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
    "podAnnotations": {"team": "platform"},
    "dragonfly": {"enabled": True, "antiAffinity": "preferred", "persistence": PERSISTENCE, **POD},
    "commonLabels": {"team": "platform"},
    "serviceAccount": {"create": True, "annotations": {"role": "locks"}},
    **POD,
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
            for version in ["1.27", kubernetes_validate.latest_version()]:
                kubernetes_validate.validate(resource, version, strict=True)
            self.assertLessEqual(len(resource["metadata"]["name"]), 52)

    def test_worker_threads_follow_the_cpu_request(self):
        for values, threads in [
            ({}, 1),
            ({"resources": {"requests": {"cpu": "2000m"}, "limits": {"cpu": 8}}}, 2),
            ({"resources": {"requests": {"cpu": 2.5}}}, 3),
            ({"resources": {"requests": {"cpu": None}, "limits": {"cpu": "4"}}}, 4),
            ({"resources": None}, 1),
            ({"config": {"worker_threads": 0}}, 0),
        ]:
            maps = Release({**DRAGONFLY, **values}).all("ConfigMap")
            (config,) = [each["data"]["redlock-proxy.yaml"] for each in maps if "redlock-proxy.yaml" in each["data"]]
            self.assertEqual(yaml.safe_load(config)["worker_threads"], threads, values)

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

    def test_unready_pods_block_no_drain(self):
        for budget in self.plain.all("PodDisruptionBudget"):
            self.assertEqual(budget["spec"]["unhealthyPodEvictionPolicy"], "AlwaysAllow")
        old = subprocess.check_output(["helm", "template", CHART, "--kube-version=1.25", "--set=dragonfly.enabled=true"])
        for resource in filter(None, yaml.safe_load_all(old)):
            kubernetes_validate.validate(resource, "1.25", strict=True)

    def test_common_values_reach_both_kinds_of_pod(self):
        for kind in ["Deployment", "StatefulSet"]:
            pod = self.full.template(kind)
            spec, (container,) = pod["spec"], pod["spec"]["containers"]
            selector = self.full.one(kind)["spec"]["selector"]["matchLabels"]
            self.assertEqual(pod["metadata"]["labels"], {**selector, "tier": "locks", "team": "platform"})
            self.assertEqual({key: spec[key] for key in PLACEMENT}, PLACEMENT)
            self.assertEqual([term["weight"] for term in spec["affinity"]["podAntiAffinity"][PREFERRED]], [100, 1])
            self.assertEqual(spec["securityContext"].keys() - {"fsGroup"}, {"runAsNonRoot", "seccompProfile"})
            self.assertLess({"privileged", "capabilities"}, container["securityContext"].keys())
            self.assertEqual(spec["serviceAccountName"], self.full.one("ServiceAccount")["metadata"]["name"])
            self.assertIn(POD["extraVolumes"][0], spec["volumes"])
            self.assertIn(POD["extraVolumeMounts"][0], container["volumeMounts"])
            self.assertEqual(container["image"].endswith(f"@{DIGEST}"), kind == "Deployment")
        self.assertTrue(all(selects({"team": "platform"}, each) for each in self.full.resources))
        names = {each["metadata"]["name"] for each in Release({**DRAGONFLY, "fullnameOverride": "x"}).resources}
        self.assertEqual(names, {"x", "x-admin", "x-primary"})

    def test_maxmemory_must_fit_the_limit(self):
        def release(limit):
            return Release({"dragonfly": {"enabled": True, "maxmemory": "1GB", "resources": {"limits": {"memory": limit}}}})

        for limit in ["1.5Gi", "1100M", "2e9", 2_000_000_000, None]:
            release(limit)
        for limit in ["768Mi", "1G", "0.5Gi", 1_000_000_000]:
            with self.subTest(limit), self.assertRaisesRegex(Refused, "raise dragonfly.resources.limits.memory"):
                release(limit)

    def test_operator_budget_covers_the_primaries_of_the_manual(self):
        section = (ROOT / "docs/deploying.md").read_text().split("## The Dragonfly operator")[1].split("##")[0]
        budget = yaml.safe_load((ROOT / re.search(r"deploy/kubernetes/[\w.-]+", section)[0]).read_text())["spec"]
        names = re.findall(r"([\w-]+)\.default\.svc", section)
        self.assertEqual(budget["selector"]["matchExpressions"][0]["values"], names)
        self.assertEqual(budget["minAvailable"], len(names) - 1)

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

    def test_a_release_of_the_previous_chart_upgrades_with_its_values(self):
        folder = Path(tempfile.mkdtemp())
        archive = subprocess.check_output(["git", "archive", f"3a8588d8:{CHART.relative_to(ROOT)}"], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
        # This is what `--reuse-values` renders.
        chart = shutil.copytree(CHART, Path(tempfile.mkdtemp()) / "chart")
        shutil.copy(folder / "values.yaml", chart)
        before = Release(DRAGONFLY, chart=folder).one("StatefulSet")["spec"]

        # The manual's first step keeps the primaries' image, until the last older proxy is gone.
        image = before["template"]["spec"]["containers"][0]["image"]
        by_the_manual = Release({"dragonfly": {**DRAGONFLY["dragonfly"], "image": image}})
        for upgraded in [by_the_manual, Release(DRAGONFLY, chart=chart)]:
            self.assertEqual(upgraded.one("StatefulSet")["spec"], before)
            self.assertNotIn("trust_disk", upgraded.one("ConfigMap")["data"]["redlock-proxy.yaml"])

    def test_persistence_gives_each_primary_a_volume_that_it_may_write(self):
        release = Release({"dragonfly": {"enabled": True, "persistence": PERSISTENCE}})
        (claim,) = release.one("StatefulSet")["spec"]["volumeClaimTemplates"]
        pod = release.template("StatefulSet")["spec"]
        self.assertEqual([mount["name"] for mount in pod["containers"][0]["volumeMounts"]], [claim["metadata"]["name"]])
        self.assertEqual(claim["spec"]["resources"]["requests"]["storage"], "2Gi")
        self.assertEqual(claim["spec"]["storageClassName"], "fast")
        self.assertEqual(pod["securityContext"]["fsGroup"], pod["securityContext"]["runAsGroup"])

    def test_versions_are_those_of_the_binary(self):
        version = subprocess.check_output(["redlock-proxy", "--version"], text=True).split()[1]
        description = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual([description["version"], description["appVersion"]], [version, version])
        names = ["Dockerfile", "docker-compose.yml", "examples/sidecar/compose.yaml", "docs/deploying.md"]
        manifests = [file for file in ROOT.glob("deploy/kubernetes/*.yaml") if "image:" in file.read_text()]
        for file in [*(ROOT / name for name in names), *manifests]:
            tags = re.findall(r'(?:redlock-proxy:|image\.version=")(\d+\.\d+\.\d+)', file.read_text())
            self.assertEqual(set(tags), {version}, file)

    def test_other_ways_to_admit_clients_need_no_secret(self):
        for values in [
            {"config": {"auth": {"allow_anonymous": True}}},
            {"config": {"auth": {"password": "${PASSWORD}"}}},
            {"config": {"upstream": "cache:6379"}, "auth": {"secretName": "", "byUpstream": True}},
            {"env": [{"name": "REDLOCK_PROXY_AUTH__PASSWORD_FILE", "value": "/vault/password"}]},
        ]:
            with self.subTest(values):
                Release({**DRAGONFLY, "auth": {"secretName": ""}, **values})

    def test_invalid_values_are_explained(self):
        for values, message in [
            ({}, "set dragonfly.enabled=true"),
            ({**DRAGONFLY, "config": {"primaries": ["a:6379"]}}, "remove config.primaries"),
            ({**DRAGONFLY, "config": {"listen": ["0.0.0.0:7000"]}}, "remove config.listen"),
            ({**DRAGONFLY, "config": {"admin": {"listen": 7000}}}, "config.admin.listen"),
            ({**DRAGONFLY, "config": {"auth": {"password": "secret"}}}, "auth.secretName"),
            ({**DRAGONFLY, "auth": {"secretName": ""}}, "config.auth.allow_anonymous"),
            ({**DRAGONFLY, "auth": {"secretName": ""}, "config": {"upstream": "cache:6379"}}, "auth.byUpstream"),
            ({**DRAGONFLY, "auth": {"secretName": "", "byUpstream": True}}, "config.upstream"),
            ({**DRAGONFLY, "replicaCount": 3}, "replicaCount"),
            ({"dragonfly": {"enabled": True, "antiAffinity": "hard"}}, "required.*preferred"),
        ]:
            with self.subTest(message), self.assertRaisesRegex(Refused, message):
                Release(values)
