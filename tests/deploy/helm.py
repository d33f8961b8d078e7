"""Renders the chart with the real `helm`."""

import json
import subprocess
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/redlock-proxy"


class Refused(Exception):
    """Helm rejected the values. The exception's text is Helm's message."""


class Release:
    """The resources and notes that `helm install` produces for some values."""

    def __init__(self, values, name="redlock-proxy", chart=CHART):
        command = ["helm", "install", name, chart, "--namespace=locks", "--dry-run=client", "-f-", "-ojson"]
        done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
        if done.returncode != 0:
            raise Refused(done.stderr)
        release = json.loads(done.stdout)
        self.resources = [resource for resource in yaml.safe_load_all(release["manifest"]) if resource]
        self.notes = release["info"]["notes"]

    def all(self, kind):
        return [resource for resource in self.resources if resource["kind"] == kind]

    def one(self, kind):
        (resource,) = self.all(kind)
        return resource

    def template(self, kind):
        """Returns the pod template of the release's Deployment or StatefulSet."""
        return self.one(kind)["spec"]["template"]


def selects(selector, resource):
    """Returns whether a resource or a pod template has all the labels of a selector."""
    return selector.items() <= resource["metadata"]["labels"].items()
