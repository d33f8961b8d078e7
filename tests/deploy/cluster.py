"""A stand-in for Kubernetes, which runs a manifest's container as a local process.

Each pod has its own network namespace, and its own /etc and /run. Its arguments, volumes, ports, probes and DNS names
are therefore used exactly as the manifest has them. There is no scheduler, no controller and no image: a test starts
and stops the pods, and this machine's programs replace those of the images.
"""

import collections
import itertools
import math
import os
import shutil
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

from helm import selects

# Only guards against hangs.
TIMEOUT_S = 60
pod_numbers = itertools.count(2)


def ip(arguments):
    subprocess.run(["ip", *arguments.split()], check=True)


def prepare(proxy):
    """Creates the pods' network, and puts the programs of their images on PATH. `proxy` is the binary to test."""
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)
    programs = Path(tempfile.mkdtemp())
    (programs / "redlock-proxy").symlink_to(Path(proxy).resolve())
    server = shutil.which(os.environ.get("REDLOCK_TEST_SERVER", "")) or ""
    if "dragonfly" in Path(server).name:
        (programs / "dragonfly").symlink_to(Path(server).resolve())
    else:
        # No package registry has Dragonfly. Redis takes its password, but not its flags.
        snapshot = '[[ $* =~ --dir=([^ ]+)" --dbfilename=dump" ]] && saves=(--shutdown-on-sigterm save)'
        redis = 'redis-server --save "" --requirepass "$DFLY_requirepass" --dir "${BASH_REMATCH[1]:-.}" "${saves[@]}"'
        (programs / "dragonfly").write_text(f"#!/bin/bash\n{snapshot}\nexec {redis}\n")
        (programs / "dragonfly").chmod(0o755)
    os.environ["PATH"] = f"{programs}:{os.environ['PATH']}:/usr/sbin"
    ip("link add pods up type bridge")
    ip("address add 10.0.0.1/24 dev pods")


def eventually(condition, what):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class Cluster:
    """The resources of one namespace, and its running pods. `secrets` maps a Secret's name to its keys and values."""

    def __init__(self, resources=(), secrets=None):
        self.resources = resources
        self.secrets = secrets or {}
        self.pods = []
        # Names outside the cluster, and their addresses.
        self.external = {}
        # The folders of persistent volumes, by the pod's name and the claim's.
        self.claims = collections.defaultdict(tempfile.mkdtemp)

    def start(self, name, template, container=None):
        """Starts one container of a pod template: by default, the first."""
        pod = Pod(self, name, template, container or template["spec"]["containers"][0])
        self.pods.append(pod)
        self.update_dns()
        pod.start()
        return pod

    def delete(self, pod):
        pod.process.kill()
        pod.process.wait()
        self.pods.remove(pod)
        self.update_dns()

    def close(self):
        for pod in list(self.pods):
            self.delete(pod)

    def update_dns(self):
        """Publishes the records of the headless Services, which list a pod only if it was ready at its last probe."""
        records = [(address, name) for name, address in self.external.items()]
        for service in self.resources:
            if service["kind"] != "Service" or service["spec"].get("clusterIP") != "None":
                continue
            name = "{name}.{namespace}.svc".format(**service["metadata"])
            for pod in self.pods:
                is_listed = pod.was_ready or service["spec"].get("publishNotReadyAddresses")
                if is_listed and selects(service["spec"]["selector"], pod.template):
                    records += [(pod.address, name), (pod.address, f"{pod.name}.{name}")]
        for pod in self.pods:
            lines = [f"{address} {name}\n" for address, name in records if name.split(".")[0] not in pod.unresolved]
            (pod.root / "etc/hosts.new").write_text("".join(lines))
            (pod.root / "etc/hosts.new").replace(pod.root / "etc/hosts")

    def files_of(self, volume):
        """Returns the names and contents of a volume's files, and their mode."""
        if "secret" in volume:
            return self.secrets[volume["secret"]["secretName"]], volume["secret"]["defaultMode"]
        if "configMap" in volume:
            wanted = ("ConfigMap", volume["configMap"]["name"])
            (found,) = [each for each in self.resources if (each["kind"], each["metadata"]["name"]) == wanted]
            return found["data"], volume["configMap"]["defaultMode"]
        return {}, 0


class Pod:
    def __init__(self, cluster, name, template, container):
        self.cluster, self.name, self.template, self.container = cluster, name, template, container
        self.was_ready = False
        # The pods whose names this pod cannot resolve.
        self.unresolved = []
        self.root = Path(tempfile.mkdtemp())
        self.mount_volumes()

        number = next(pod_numbers)
        self.address, self.network = f"10.0.0.{number}", f"pod{number}"
        ip(f"netns add {self.network}")
        ip(f"link add {self.network} master pods up type veth peer eth0 netns {self.network}")
        ip(f"-n {self.network} address add {self.address}/24 dev eth0")
        ip(f"-n {self.network} link set eth0 up")
        ip(f"-n {self.network} link set lo up")

    def mount_volumes(self):
        (self.root / "run").mkdir()
        (self.root / "etc").mkdir()
        (self.root / "etc/host.conf").write_text("multi on\n")
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")
        volumes = {volume["name"]: volume for volume in self.template["spec"].get("volumes", [])}
        self.arguments = self.container["args"]
        for mount in self.container.get("volumeMounts", []):
            if mount["name"] not in volumes:
                # A StatefulSet's claim. Its mount point does not exist here, so the arguments get its folder instead.
                folder = self.cluster.claims[self.name, mount["name"]]
                self.arguments = [each.replace(f"={mount['mountPath']}", f"={folder}") for each in self.arguments]
                continue
            folder = self.root / mount["mountPath"].lstrip("/")
            folder.mkdir(parents=True)
            files, mode = self.cluster.files_of(volumes[mount["name"]])
            for name, content in files.items():
                (folder / name).write_text(content)
                (folder / name).chmod(mode)

    def variable(self, entry):
        """Returns the value of an entry of the container's `env`."""
        source = entry.get("valueFrom", {})
        if secret := source.get("secretKeyRef"):
            return self.cluster.secrets[secret["name"]][secret["key"]]
        if source == {"resourceFieldRef": {"resource": "requests.cpu"}}:
            cpu = str(self.container["resources"]["requests"]["cpu"])
            return math.ceil(float(cpu.replace("m", "e-3")))
        return self.name if source == {"fieldRef": {"fieldPath": "metadata.name"}} else entry["value"]

    def within(self, command):
        """Returns a command line that runs `command` in the container."""
        variables = [f"{entry['name']}={self.variable(entry)}" for entry in self.container.get("env", [])]
        (self.root / "dev/shm").mkdir(parents=True, exist_ok=True)
        mounts = 'for path in /etc /run /dev/shm; do mount --bind "$0$path" $path || exit; done; cd /run && exec "$@"'
        enter = ["nsenter", f"--net=/run/netns/{self.network}", "unshare", "--mount", "sh", "-c", mounts, self.root]
        return [*enter, "env", "-i", f"PATH={os.environ['PATH']}", *variables, *command]

    def start(self):
        entrypoint = ["redlock-proxy"] if "redlock-proxy:" in self.container["image"] else []
        self.log = self.root / "log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.within(entrypoint + self.arguments), stdout=log, stderr=log)

    def exec(self, *command, input=""):
        """Runs a command in the container, as `kubectl exec` does."""
        return subprocess.run(self.within(command), input=input, capture_output=True, text=True, timeout=TIMEOUT_S)

    def get(self, path, port, headers=None):
        """Returns the body of a successful HTTP response from the container's port with this name, or else None."""
        (number,) = [each["containerPort"] for each in self.container["ports"] if each["name"] == port]
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        request = urllib.request.Request(f"http://{self.address}:{number}{path}", headers=headers or {})
        try:
            with direct.open(request, timeout=TIMEOUT_S) as response:
                return response.read().decode()
        except OSError:
            return None

    def passes(self, name):
        """Runs one of the container's probes once. The container must still be running."""
        assert self.process.poll() is None, f"{self.name} has exited:\n{self.log.read_text()}"
        probe = self.container[name]
        if "httpGet" in probe:
            passed = self.get(**probe["httpGet"]) is not None
        elif "tcpSocket" in probe:
            (port,) = [each for each in self.container["ports"] if each["name"] == probe["tcpSocket"]["port"]]
            connect = f": <>/dev/tcp/{self.address}/{port['containerPort']}"
            passed = subprocess.run(["bash", "-c", connect], capture_output=True).returncode == 0
        else:
            passed = self.exec(*probe["exec"]["command"]).returncode == 0
        if name == "readinessProbe":
            self.was_ready = passed
            self.cluster.update_dns()
        return passed

    def wait_for(self, probe):
        eventually(lambda: self.passes(probe), f"the {probe} of {self.name}")
