"""Stands in for the scheduler and the kubelet: runs each pod's container, and reports its status.

It knows only what the chart uses. It restarts a container sooner than a real kubelet, and runs only
the readiness probe. A claim's volume is a folder named after the claim's UID, so a claim that is
deleted and created again is empty.
"""

import base64
import contextlib
import json
import os
import signal
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from controllers import ControlPlane
from node import Node, Sandbox
from servers import Failure, NotYet

POLL_SECONDS = 0.5
RESTART_SECONDS = 2
# As in docker/Dockerfile.
ENTRY_POINT = ["entry"]
IMAGE_VARIABLES = {
    "PATH": "/usr/local/bin:/usr/bin:/bin",
    "STELE_BITNAMI_VARIABLES": "yes",
    "STELE_IN_IMAGE": "yes",
}


class Kubelet(threading.Thread):
    def __init__(self, plane: ControlPlane, node: Node) -> None:
        super().__init__(daemon=True)
        self.plane = plane
        self.node = node
        # By UID.
        self.pods: dict[str, Pod] = {}
        # For each running scenario's namespace, the names of the pods that must stay pending.
        self.held: dict[str, set[str]] = {}

    def run(self) -> None:
        api = self.plane.connect()
        while True:
            # Each watch begins with all existing pods, and ends before the connection's timeout.
            response = api.open("GET", "/api/v1/pods?watch=true&timeoutSeconds=60")
            if response.status != 200:
                raise Failure(f"the watch of pods fails: {response.read()!r}")
            for line in response:
                self._sync(json.loads(line)["object"])

    def abandon(self, namespace: str) -> None:
        """Stops the pods of a finished scenario, and starts no more."""
        self.held.pop(namespace, None)
        for pod in self.pods.copy().values():
            if pod.namespace == namespace:
                pod.stopping.set()

    def _sync(self, manifest: Any) -> None:
        metadata = manifest["metadata"]
        pod = self.pods.get(metadata["uid"])
        if "deletionTimestamp" in metadata:
            if pod:
                pod.stopping.set()
        elif not pod and metadata["namespace"] in self.held:
            pod = Pod(self, manifest)
            self.pods[metadata["uid"]] = pod
            pod.start()


class Pod(threading.Thread):
    """Runs one pod from its binding to its deletion."""

    def __init__(self, kubelet: Kubelet, manifest: Any) -> None:
        super().__init__(daemon=True, name=manifest["metadata"]["name"])
        self.held = kubelet.held
        self.plane = kubelet.plane
        self.node = kubelet.node
        self.api = self.plane.connect()
        self.uid = manifest["metadata"]["uid"]
        self.namespace = manifest["metadata"]["namespace"]
        self.spec = manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.folder = self.node.work / "pods" / self.uid
        self.log = self.node.work / f"{self.namespace}.{self.name}.log"
        self.variables = dict(IMAGE_VARIABLES)
        self.sandbox: Sandbox | None = None
        self.stopping = threading.Event()

    def run(self) -> None:
        binding = {"metadata": {"name": self.name, "uid": self.uid}, "target": {"name": "node"}}
        if self._call("POST", f"pods/{self.name}/binding", binding) is None:
            # The pod has been deleted meanwhile.
            return

        self._prepare()
        if self.spec["restartPolicy"] == "Never" and not self.stopping.is_set():
            status = self._run_container()
            self._report({"phase": "Succeeded" if status == 0 else "Failed"})
            self.stopping.wait()
        while not self.stopping.is_set():
            self._run_container()
            self.stopping.wait(RESTART_SECONDS)

        if self.sandbox:
            self.sandbox.disconnect()
        deletion = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        self._call("DELETE", f"pods/{self.name}", deletion)

    def execute(self, words: list[str], seconds: int = 30) -> str:
        """Runs a command in the container, as `kubectl exec` does. Raises NotYet if it fails."""
        command = self._command(["timeout", str(seconds), *words])
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            complaint = result.stderr.strip()[-300:]
            raise NotYet(f"{self.name}: {words[0]} exits with {result.returncode}: {complaint}")
        return result.stdout

    def _prepare(self) -> None:
        """Waits for the pod's image, secrets and claims, and creates its sandbox."""
        while not self.stopping.is_set():
            try:
                if self.name in self.held.get(self.namespace, ()):
                    raise NotYet("the scenario holds the pod back")
                if self.container["image"] not in self.node.images:
                    raise NotYet(f"there is no image {self.container['image']}")
                self._read_variables()
                volumes = {}
                for volume in self.spec.get("volumes", []):
                    volumes[volume["name"]] = self._volume(volume)
            except NotYet as reason:
                self._note(f"pending: {reason}")
                self.stopping.wait(RESTART_SECONDS)
                continue

            name = self.name
            if "subdomain" in self.spec:
                name += f".{self.spec['subdomain']}.{self.namespace}.svc.cluster.local"
            sandbox = Sandbox(self.node, self.folder, name, self.container["image"])
            for mount in self.container.get("volumeMounts", []):
                sandbox.mount(volumes[mount["name"]], mount["mountPath"])
            self.sandbox = sandbox
            return

    def _read_variables(self) -> None:
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                secret = self._secret(reference["name"], reference.get("optional", False))
                if not secret:
                    continue
                value = secret[reference["key"]].decode()
            elif source:
                value = {"metadata.name": self.name}[source["fieldRef"]["fieldPath"]]
            else:
                value = variable.get("value", "")
                for name, known in self.variables.items():
                    value = value.replace(f"$({name})", known)
            self.variables[variable["name"]] = value

    def _volume(self, volume: Any) -> Path:
        folder: Path = self.folder / volume["name"]
        if "hostPath" in volume:
            folder = Path(volume["hostPath"]["path"])
        elif "persistentVolumeClaim" in volume:
            name = volume["persistentVolumeClaim"]["claimName"]
            claim = self._call("GET", f"persistentvolumeclaims/{name}")
            if claim is None or "deletionTimestamp" in claim["metadata"]:
                raise NotYet(f"there is no claim {name}")
            folder = self.node.work / "volumes" / claim["metadata"]["uid"]

        group = self.spec["securityContext"]["fsGroup"]
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, group)
        folder.chmod(0o2775)
        if source := volume.get("secret"):
            files = self._secret(source["secretName"], source.get("optional", False))
            for name, content in files.items():
                (folder / name).write_bytes(content)
                (folder / name).chmod(source["defaultMode"])
        return folder

    def _secret(self, name: str, is_optional: bool) -> dict[str, bytes]:
        secret = self._call("GET", f"secrets/{name}")
        if secret is not None:
            return {key: base64.b64decode(value) for key, value in secret["data"].items()}
        if is_optional:
            return {}
        raise NotYet(f"there is no secret {name}")

    def _run_container(self) -> int:
        """Runs the container until it exits or the pod is deleted, and returns its exit status."""
        words = self.container.get("command", ENTRY_POINT) + self.container.get("args", [])
        self._note(f"starting the container of pod {self.uid}")
        with self.log.open("ab") as log:
            process = subprocess.Popen(
                self._command(words), stdout=log, stderr=log, start_new_session=True
            )
        self._report_readiness(False)
        self._probe_while_running(process)

        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(self.spec["terminationGracePeriodSeconds"])
        # A container's processes end with its first one.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        self._note(f"the container has exited with {process.wait()}")
        self._report_readiness(False)
        return process.returncode

    def _probe_while_running(self, process: subprocess.Popen[bytes]) -> None:
        probe = self.container.get("readinessProbe")
        is_ready = False
        failures = 0
        next_probe = 0.0
        while process.poll() is None and not self.stopping.wait(POLL_SECONDS):
            if not probe or time.monotonic() < next_probe:
                continue
            try:
                self.execute(probe["exec"]["command"], probe["timeoutSeconds"])
                failures = 0
            except NotYet:
                failures += 1

            was_ready = is_ready
            is_ready = failures == 0 or (was_ready and failures < probe["failureThreshold"])
            if is_ready != was_ready:
                self._report_readiness(is_ready)
            # A pod that is not ready is probed sooner, to save time.
            next_probe = time.monotonic() + (probe["periodSeconds"] if is_ready else POLL_SECONDS)

    def _command(self, words: list[str]) -> list[str]:
        if not self.sandbox:
            raise NotYet(f"{self.name} is pending")
        context = self.container["securityContext"]
        user = f"{context['runAsUser']}:{context['runAsGroup']}"
        return self.sandbox.command(user, self.variables, words)

    def _report_readiness(self, is_ready: bool) -> None:
        condition = {"type": "Ready", "status": str(is_ready)}
        self._report({"phase": "Running", "conditions": [condition]})

    def _report(self, status: object) -> None:
        self._call("PATCH", f"pods/{self.name}/status", {"status": status})

    def _call(self, method: str, path: str, body: object = None) -> Any:
        """Returns None if the object is gone, or has been replaced."""
        path = f"/api/v1/namespaces/{self.namespace}/{path}"
        status, answer = self.plane.processes.retry(lambda: self.api.call(method, path, body))
        if status in (404, 409):
            return None
        if status >= 300:
            raise Failure(f"{method} {path}: {answer}")
        return answer

    def _note(self, text: str) -> None:
        with self.log.open("a") as log:
            print(f"== {time.strftime('%T')} {text}", file=log)
