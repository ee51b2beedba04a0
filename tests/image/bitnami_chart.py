#!/usr/bin/env python3
"""bitnami_chart.py CHART IMAGE: installs, scales and upgrades Bitnami's etcd chart with our image.

Helm renders the chart. Docker stands in for Kubernetes: each pod, hook and cron job is a
container with the rendered command, variables, user and volumes.
"""

import base64
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import yaml

Object = dict[str, Any]

NETWORK = "stele-test-chart"
DOMAIN = "db-etcd-headless.default.svc.cluster.local"
USER = 1001
PATIENCE_SECONDS = 180
VALUES = [
    "global.security.allowInsecureImages=true",
    "image.registry=",
    "image.tag=latest",
    "auth.rbac.rootPassword=secret",
    "defrag.enabled=true",
    "disasterRecovery.enabled=true",
]


def run(*command: str) -> str:
    return subprocess.check_output(command, text=True, timeout=PATIENCE_SECONDS).strip()


class Release:
    def __init__(self, chart: str, image: str, scratch: Path) -> None:
        self.chart, self.image, self.scratch = chart, image, scratch
        self.objects: dict[tuple[str, str], Object] = {}
        self.pods: dict[int, str] = {}

    def render(self, *values: str) -> None:
        settings = ",".join([*VALUES, f"image.repository={self.image}", *values])
        text = run("helm", "template", "db", self.chart, "--namespace=default", "--set", settings)
        for each in filter(None, yaml.safe_load_all(text)):
            key = (each["kind"], each["metadata"]["name"])
            # An upgrade keeps the generated secrets.
            if each["kind"] != "Secret" or key not in self.objects:
                self.objects[key] = each

    def directory(self, pod: str, volume: Object | None) -> Path:
        """Returns a volume's directory. Only claims are reused. None means the pod's own claim."""
        if volume is None:
            return self.scratch / pod
        if claim := volume.get("persistentVolumeClaim"):
            return self.scratch / claim["claimName"]
        path = Path(tempfile.mkdtemp(dir=self.scratch))
        for source in volume.get("projected", {}).get("sources", [volume]):
            if secret := source.get("secret"):
                files = self.objects["Secret", secret.get("secretName") or secret["name"]]["data"]
                for name, content in files.items():
                    (path / name).write_bytes(base64.b64decode(content))
        return path

    def run_container(self, pod: str, owner: Object, *options: str) -> str:
        spec = owner["spec"]["template"]["spec"]
        container = spec["containers"][0]
        flags = [f"--network={NETWORK}", f"--user={USER}", "--read-only", "--cap-drop=ALL"]
        flags += ["--no-healthcheck", *options]
        for variable in container["env"]:
            value = pod if variable["name"] == "MY_POD_NAME" else variable.get("value", "")
            flags.append(f"--env={variable['name']}={value.replace('$(MY_POD_NAME)', pod)}")
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        for mount in container["volumeMounts"]:
            path = self.directory(pod, volumes.get(mount["name"]))
            path.mkdir(exist_ok=True)
            os.chown(path, USER, USER)
            flags.append(f"--volume={path}:{mount['mountPath']}")
        command = container.get("command", [])
        flags += [f"--entrypoint={program}" for program in command[:1]]
        arguments = command[1:] + container.get("args", [])
        return run("docker", "run", *flags, container["image"], *arguments)

    def run_cron_job(self, name: str) -> str:
        return self.run_container(name, self.objects["CronJob", name]["spec"]["jobTemplate"], "--rm")

    def start(self, *numbers: int) -> None:
        """Starts these pods together and waits for their readiness probes."""
        pods = self.objects["StatefulSet", "db-etcd"]
        for number in numbers:
            pod = f"db-etcd-{number}"
            names = [f"--network-alias={name}" for name in (DOMAIN, f"{pod}.{DOMAIN}")]
            self.pods[number] = self.run_container(pod, pods, "--detach", "--restart=always", *names)
        probe = pods["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]
        deadline = time.monotonic() + PATIENCE_SECONDS
        for number in numbers:
            command = ["docker", "exec", self.pods[number], *probe["exec"]["command"]]
            while (result := subprocess.run(command, capture_output=True, check=False)).returncode:
                assert time.monotonic() < deadline, f"pod {number} is not ready: {result.stderr!r}"
                time.sleep(1)

    def delete(self, *numbers: int) -> None:
        for number in numbers:
            run("docker", "stop", self.pods[number])
            run("docker", "rm", "--volumes", self.pods.pop(number))

    def upgrade(self, replicas: int) -> None:
        """The hook runs, pods are added or deleted, and the other pods are replaced in turn."""
        before = len(self.pods)
        self.render(f"replicaCount={replicas}")
        self.run_container("hook", self.objects["Job", "db-etcd-pre-upgrade"], "--rm")
        self.delete(*range(replicas, before))
        self.start(*range(before, replicas))
        for number in reversed(range(min(before, replicas))):
            self.delete(number)
            self.start(number)

    def etcdctl(self, number: int, *arguments: str) -> str:
        return run("docker", "exec", self.pods[number], "etcdctl", "--user=root:secret", *arguments)

    def check(self, title: str) -> None:
        """Checks that every pod has the data, and that the members are exactly the pods."""
        for number in self.pods:
            assert self.etcdctl(number, "get", "greeting") == "greeting\nhello", title
            members = self.etcdctl(number, "member", "list").splitlines()
            names = sorted(member.split(", ")[2] for member in members)
            assert names == [f"db-etcd-{each}" for each in sorted(self.pods)], (title, members)
        print("ok", title, flush=True)


def exercise(release: Release) -> None:
    release.render("replicaCount=3")
    release.start(0, 1, 2)
    release.etcdctl(0, "put", "greeting", "hello")
    release.check("install")
    for replicas, title in [(3, "upgrade"), (1, "scale down"), (4, "scale up, old and new volumes")]:
        release.upgrade(replicas)
        release.check(title)

    release.delete(1)
    (release.scratch / "db-etcd-1").rename(release.scratch / "lost")
    release.start(1)
    release.check("a lost volume")

    assert release.run_cron_job("db-etcd-defrag").count("Finished") == 4
    release.run_cron_job("db-etcd-snapshotter")
    [snapshot] = (release.scratch / "db-etcd-snapshotter").iterdir()
    release.delete(*release.pods)
    for number in range(3):
        (release.scratch / f"db-etcd-{number}").rename(release.scratch / f"old-{number}")
    release.render(
        "replicaCount=3",
        "containerPorts.client=2397",
        "startFromSnapshot.enabled=true",
        f"startFromSnapshot.snapshotFilename={snapshot.name}",
        "extraEnvVars[0].name=ETCDCTL_ENDPOINTS,extraEnvVars[0].value=localhost:2397",
    )
    release.start(0, 1)
    release.start(2)
    release.check("a new release from the job's snapshot, on another port, with a late pod")


def main() -> None:
    chart, image = sys.argv[1:]
    with tempfile.TemporaryDirectory() as scratch:
        release = Release(chart, image, Path(scratch))
        run("docker", "network", "create", "--internal", NETWORK)
        try:
            exercise(release)
        except Exception:
            for container in release.pods.values():
                print(run("docker", "logs", "--tail=20", container))
            raise
        finally:
            release.delete(*release.pods)
            run("docker", "network", "rm", NETWORK)


if __name__ == "__main__":
    main()
