"""The pods of the chart and the sidecar run as their manifests describe them, and their probes tell the truth."""

import base64
import re
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

import yaml
from cluster import Cluster, eventually, ip
from helm import ROOT, Release

PASSWORD = "p@ss/w%rd, \"$x\" #1"
SECRETS = {"redlock-proxy": {"password": f"{PASSWORD}\n", "primaries-password": "0 th:er"}}
DAY_MS = 86_400_000
# Lock commands must not time out on a slow machine.
PATIENT = {"node_timeout_ms": 10_000, "silence_timeout_ms": 20_000}


def ask(pod, *words, options=("-a", PASSWORD)):
    """Sends a command to the pod's port for clients, and returns the lines of the reply."""
    command = ["redis-cli", "--no-auth-warning", "-h", pod.address, *options, *words]
    return subprocess.run(command, capture_output=True, text=True).stdout.splitlines()


def noted(release, words):
    """Returns the arguments of the `kubectl exec` command in the release's notes that ends with `words`."""
    deployment = release.one("Deployment")["metadata"]["name"]
    return re.search(rf"exec -it deployment/{deployment} -- (.* {words})$", release.notes, re.M)[1].split()


def zombies() -> set[str]:
    """Returns the IDs of the shells that were orphaned. This process is PID 1, and like a proxy it reaps none."""
    children = Path("/proc/1/task/1/children").read_text().split()
    return {child for child in children if "(bash) Z" in Path(f"/proc/{child}/stat").read_text()}


class Pods(unittest.TestCase):
    def cluster(self, resources=(), secrets=SECRETS):
        cluster = Cluster(resources, secrets)
        self.addCleanup(cluster.close)
        return cluster

    def install(self, values, proxies=1, secrets=SECRETS):
        """Starts the pods of a release with Dragonfly primaries, and waits until they pass their liveness probes."""
        release = Release({"dragonfly": {"enabled": True}, **values})
        cluster = self.cluster(release.resources, secrets)
        stateful_set = release.one("StatefulSet")
        names = [f"{stateful_set['metadata']['name']}-{index}" for index in range(stateful_set["spec"]["replicas"])]
        primaries = [cluster.start(name, release.template("StatefulSet")) for name in names]
        proxies = [cluster.start(f"proxy-{index}", release.template("Deployment")) for index in range(proxies)]
        for pod in cluster.pods:
            pod.wait_for("livenessProbe")
        return release, cluster, proxies, primaries

    def test_new_set_waits_until_the_noted_command(self):
        release, cluster, [proxy], primaries = self.install({"config": {"max_ttl_ms": DAY_MS, **PATIENT}})
        eventually(lambda: proxy.exec(*noted(release, "primaries")).stdout.count(" quarantined ") == 3, "a new set")
        for pod in cluster.pods:
            self.assertTrue(pod.passes("livenessProbe"))
            self.assertNotIn("startupProbe", pod.container)
        # The set may as well have lost all its data, and its holders must reach the proxy.
        proxy.wait_for("readinessProbe")
        self.assertFalse(any(pod.passes("readinessProbe") for pod in primaries))
        self.assertRegex(ask(proxy, "RLOCK", "job", "300000")[0], "^NOQUORUM new set")

        begun = proxy.exec(*noted(release, "primaries begin --now"), input="yes\n")
        self.assertEqual(begun.returncode, 0, begun.stderr)
        for pod in [proxy, *primaries]:
            pod.wait_for("readinessProbe")
        self.assertEqual(len(ask(proxy, "RLOCK", "job", "300000")), 2)

    def test_rolling_update_waits_for_every_proxy(self):
        config = {"new_set": "at_once", **PATIENT}
        _, cluster, [proxy, lagging], primaries = self.install({"config": config}, proxies=2)
        for pod in [proxy, lagging, *primaries]:
            pod.wait_for("readinessProbe")
        self.assertRegex(ask(proxy, "RLOCK", "job", "60000", options=())[0], "^NOAUTH")
        self.assertRegex(ask(primaries[0], "DBSIZE", options=())[0], "^NOAUTH")
        token, _ = ask(proxy, "RLOCK", "job", "60000")

        for old in reversed(primaries):
            cluster.delete(old)
            for each in [proxy, lagging]:
                eventually(lambda: "primaries_voting:2" in ask(each, "INFO", "redlock"), "the loss to be noticed")
            # One proxy's DNS cache does not have the new pod yet.
            lagging.unresolved = [old.name]
            new = cluster.start(old.name, old.template)
            eventually(lambda: "primaries_voting:3" in ask(proxy, "INFO", "redlock"), "the new pod to vote")
            self.assertFalse(new.passes("readinessProbe"))
            lagging.unresolved = []
            new.wait_for("readinessProbe")

        # Every primary has lost its data, and the lock is still held.
        self.assertEqual(ask(lagging, "RLOCK", "job", "60000"), [""])
        self.assertEqual(ask(lagging, "RUNLOCK", "job", token), ["1"])

    def test_failed_proxy_gets_clients_only_as_the_last_resort(self):
        server = {"image": "redis", "args": ["redis-server", "--save", "", "--protected-mode", "no"]}
        data = self.cluster().start("upstream", {"spec": {}}, server)
        for upstream in [{"upstream": f"{data.address}:6379"}, {}]:
            _, cluster, [failing, other], primaries = self.install({"config": {"new_set": "at_once", **upstream}}, 2)
            for pod in [failing, other]:
                eventually(lambda: pod.get("/ready", "admin") and pod.passes("readinessProbe"), "a quorum")
            # Of the 5 s in which new connections must work again, a proxy needs 2 s to notice silent primaries.
            probe = failing.container["readinessProbe"]
            self.assertLess(probe["periodSeconds"] * probe["failureThreshold"], 3)

            for primary in primaries:
                ip(f"-n {primary.network} route add blackhole {failing.address}")
            eventually(lambda: not failing.passes("readinessProbe"), "the proxy that is cut off to leave")
            other.wait_for("readinessProbe")

            for primary in primaries:
                cluster.delete(primary)
            eventually(lambda: not other.get("/ready?for=holders", "admin"), "the outage to be noticed")
            before = zombies()
            self.assertTrue(other.passes("readinessProbe"), "a brief outage empties the Service")
            # The outage goes on.
            for pod in [failing, other]:
                last_served = pod.root / "dev/shm/redlock-proxy-served"
                last_served.write_text(str(int(last_served.read_text()) - 15))
            self.assertEqual([pod.passes("readinessProbe") for pod in [failing, other]], [bool(upstream)] * 2)
            self.assertLessEqual(zombies(), before)
            if upstream:
                self.assertEqual(ask(failing, "SET", "cart", "apples"), ["OK"])
                other.process.send_signal(signal.SIGSTOP)
                self.assertEqual([pod.passes("readinessProbe") for pod in [failing, other]], [True, False])
            cluster.close()

    def test_locks_survive_a_restart_of_all_pods_with_persistence(self):
        dragonfly = {"enabled": True, "persistence": {"enabled": True}}
        config = {"new_set": "at_once", "max_ttl_ms": DAY_MS, **PATIENT}
        release, cluster, [proxy], primaries = self.install({"dragonfly": dragonfly, "config": config})
        show = noted(release, "primaries")
        eventually(lambda: proxy.exec(*show).stdout.count("restart would be trusted") == 3, "three seals")
        token, _ = ask(proxy, "RLOCK", "job", "600000")
        for old in [proxy, *primaries]:
            old.process.terminate()
            old.process.wait()
            cluster.delete(old)

        proxy, *primaries = [cluster.start(old.name, old.template) for old in [proxy, *primaries]]
        for pod in [proxy, *primaries]:
            pod.wait_for("readinessProbe")
        self.assertEqual(ask(proxy, "RLOCK", "job", "60000"), [""])
        self.assertEqual(ask(proxy, "RUNLOCK", "job", token), ["1"])
        self.assertEqual(len(ask(proxy, "RLOCK", "job", "60000")), 2)

    def test_primaries_password_is_rotated_by_a_rolling_restart(self):
        config = {"new_set": "at_once", "max_ttl_ms": DAY_MS, **PATIENT}
        release, cluster, [proxy], primaries = self.install({"config": config})
        proxy.wait_for("readinessProbe")
        token, _ = ask(proxy, "RLOCK", "job", "600000")
        cluster.secrets = {"redlock-proxy": {**SECRETS["redlock-proxy"], "primaries-password": "new"}}
        (proxy.root / "run/secrets/redlock-proxy/primaries-password").write_text("new")
        eventually(lambda: "password reloaded" in proxy.log.read_text(), "the proxy to read the Secret")
        for old in reversed(primaries):
            eventually(lambda: proxy.exec(*noted(release, "primaries")).returncode == 0, "a restart to be allowed")
            cluster.delete(old)
            eventually(lambda: "primaries_voting:2" in ask(proxy, "INFO", "redlock"), "the loss to be noticed")
            self.assertEqual(len(ask(proxy, "RLOCK", old.name, "60000")), 2)
            cluster.start(old.name, old.template).wait_for("readinessProbe")
        later = cluster.start("later", proxy.template)
        later.wait_for("readinessProbe")
        self.assertEqual(ask(later, "RUNLOCK", "job", token), ["1"])

    def test_other_pods_need_the_password_for_the_status_page(self):
        _, _, [proxy], _ = self.install({"config": {"new_set": "at_once", **PATIENT}})
        self.assertTrue(proxy.get("/metrics", "admin"))
        self.assertIsNone(proxy.get("/state", "admin"))
        authorization = "Basic " + base64.b64encode(f"default:{PASSWORD}".encode()).decode()
        self.assertIn('"primaries"', proxy.get("/state", "admin", headers={"Authorization": authorization}))

    def test_cli_connects_as_an_admin_user(self):
        file = "/run/secrets/redlock-proxy/password"
        for password in [{"password_file": file}, {"password": "${SECRET}"}, {"password": "it's `id`"}]:
            users = [{"name": "app", "password": "other"}, {"name": "on@call", "admin": True, **password}]
            values = {"auth": {"secretName": ""}, "env": [{"name": "SECRET", "value": PASSWORD}]}
            release, cluster, [proxy], _ = self.install({**values, "config": {"users": users, **PATIENT}})
            begin = [*noted(release, "primaries begin --now"), "--yes"]
            eventually(lambda: proxy.exec(*begin).returncode == 0, f"the command to work with {password}")
            cluster.close()

    def test_tls_secret_secures_the_clients_port(self):
        folder = Path(tempfile.mkdtemp())
        request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -keyout tls.key -out tls.crt"
        subprocess.run(["openssl", *request.split()], cwd=folder, check=True, capture_output=True)
        secrets = {**SECRETS, "certificate": {file.name: file.read_text() for file in folder.iterdir()}}
        values = {"tls": {"secretName": "certificate"}, "auth": {"secretName": ""}}
        config = {"new_set": "at_once", "auth": {"allow_anonymous": True}, **PATIENT}
        release, _, [proxy], _ = self.install({**values, "config": config}, secrets=secrets)
        eventually(lambda: proxy.exec(*noted(release, "primaries")).returncode == 0, "the primaries to vote")
        self.assertEqual(len(ask(proxy, "RLOCK", "job", "60000", options=["--tls", "--cacert", folder / "tls.crt"])), 2)
        self.assertNotIn("PONG", ask(proxy, "PING", options=()))

    def test_values_in_the_manual_start_a_proxy(self):
        section = (ROOT / "docs/deploying.md").read_text().split("\n## Kubernetes")[1]
        blocks = re.findall(r"```yaml\n(.*?)```", section, re.S)
        self.assertTrue(blocks)
        for values in blocks:
            release = Release(yaml.safe_load(values))
            cluster = self.cluster(release.resources, {**SECRETS, "redis": {"password": "secret"}})
            proxy = cluster.start("proxy", release.template("Deployment"))
            proxy.wait_for("livenessProbe")
            # A proxy with an upstream gets clients although its primaries are unreachable.
            self.assertEqual(proxy.passes("readinessProbe"), "upstream:" in values)

    def test_sidecar_has_a_worker_for_each_requested_core(self):
        template = yaml.safe_load((ROOT / "deploy/kubernetes/sidecar.yaml").read_text())["spec"]["template"]
        (container,) = template["spec"]["initContainers"]
        container["resources"]["requests"]["cpu"] = "6500m"
        sidecar = self.cluster().start("application", template, container)
        checked = sidecar.exec("redlock-proxy", "check", *container["args"])
        self.assertRegex(checked.stdout, r"worker_threads\W+7\b")

    def test_sidecar_outlasts_the_longest_quarantine(self):
        template = yaml.safe_load((ROOT / "deploy/kubernetes/sidecar.yaml").read_text())["spec"]["template"]
        cluster = self.cluster()
        server = {"image": "redis", "args": ["redis-server", "--save", "", "--protected-mode", "no"]}
        for number in [1, 2, 3]:
            cluster.external[f"lock-{number}.example"] = cluster.start("primary", template, server).address
        sidecar = cluster.start("application", template, template["spec"]["initContainers"][0])
        show = ["redlock-proxy", "primaries", "--via", "unix:/run/redlock-proxy/proxy.sock"]
        eventually(lambda: sidecar.exec(*show).stdout.count(" quarantined ") == 3, "a new set")

        self.assertTrue(sidecar.passes("livenessProbe"))
        self.assertFalse(sidecar.passes("startupProbe"))
        probe = sidecar.container["startupProbe"]
        self.assertGreater(probe["periodSeconds"] * probe["failureThreshold"] * 1000, 2 * DAY_MS)
