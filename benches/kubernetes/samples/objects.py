"""Objects as the controllers, the scheduler and the kubelet of a cloud cluster send them.

Their shape follows common Helm charts and service meshes. kube-apiserver adds the defaults and the
managedFields, which are almost half of a pod's bytes.
"""

import random
import time
import uuid
from typing import Any

Object = dict[str, Any]

SERVICES = """accounts billing catalog checkout gateway inventory ledger mailer payments profiles
ranking reports search sessions shipping uploads""".split()
BACKENDS = "POSTGRES REDIS KAFKA S3 OTEL SMTP VAULT ELASTIC GRPC HTTP CACHE OAUTH SENTRY QUEUE".split()
SETTINGS = """HOST URL TIMEOUT_MS POOL_SIZE PASSWORD TOKEN RETRIES ENABLED CLIENT_ID TOPIC CA_FILE
MAX_IDLE SAMPLE_RATE REGION""".split()
ZONE = "eu-west-1b"
REGISTRY = "registry.example.com"


class Names:
    """Makes the parts that differ between objects, and remembers them for the load to vary."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.made: list[str] = []

    def keep(self, name: str) -> str:
        self.made.append(name)
        return name

    def word(self, length: int) -> str:
        return self.keep("".join(self.random.choices("bcdfghjklmnpqrstvwxz2456789", k=length)))

    def hex(self, length: int) -> str:
        return self.keep(self.random.randbytes(length // 2).hex())

    def uid(self) -> str:
        return self.keep(str(uuid.UUID(bytes=self.random.randbytes(16), version=4)))

    def address(self) -> str:
        return "10." + self.keep(".".join(str(self.random.randrange(100, 250)) for _ in range(3)))

    def node(self) -> str:
        address = self.keep(self.address()[3:].replace(".", "-"))
        return f"ip-10-{address}.eu-west-1.compute.internal"

    def version(self) -> str:
        return "v" + self.keep(".".join(str(self.random.randrange(10, 40)) for _ in range(3)))


def now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())


def pod(names: Names, variables: int, has_sidecar: bool) -> Object:
    """A pod of a Deployment, whose main container has this many environment variables."""
    app, template = names.keep(names.random.choice(SERVICES)), names.word(10)
    labels = {
        "app.kubernetes.io/name": app,
        "app.kubernetes.io/instance": f"{app}-{names.word(6)}",
        "app.kubernetes.io/version": names.version(),
        "app.kubernetes.io/managed-by": "Helm",
        "helm.sh/chart": f"{app}-{names.version()}",
        "pod-template-hash": template,
    }
    annotations = {
        "checksum/config": names.hex(64),
        "checksum/secrets": names.hex(64),
        "kubectl.kubernetes.io/default-container": app,
        "prometheus.io/scrape": "true",
        "prometheus.io/port": "9090",
    }
    containers = [container(names, app, variables, 8080)]
    if has_sidecar:
        containers.append(container(names, "mesh-proxy", variables // 3, 15021))
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{app}-{template}"}
    spread = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone"}
    selector = {"matchLabels": {"app.kubernetes.io/name": app}}
    return {
        "metadata": {
            "name": f"{app}-{template}-{names.word(5)}",
            "generateName": f"{app}-{template}-",
            "labels": labels,
            "annotations": annotations,
            "ownerReferences": [owner | {"uid": names.uid(), "controller": True}],
        },
        "spec": {
            "initContainers": [container(names, "migrate", 3, None)],
            "containers": containers,
            "securityContext": {"runAsNonRoot": True, "runAsUser": 10001, "fsGroup": 10001},
            "nodeSelector": {"kubernetes.io/os": "linux", "karpenter.sh/nodepool": "general"},
            "topologySpreadConstraints": [
                spread | {"whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector}
            ],
            "volumes": [
                {"name": "config", "configMap": {"name": f"{app}-config-{names.word(10)}"}},
                {"name": "certificates", "secret": {"secretName": f"{app}-tls"}},
                {"name": "scratch", "emptyDir": {"sizeLimit": "512Mi"}},
            ],
        },
    }


def container(names: Names, name: str, variables: int, port: int | None) -> Object:
    pairs = [(backend, setting) for backend in BACKENDS for setting in SETTINGS]
    made: Object = {
        "name": name,
        "image": f"{REGISTRY}/platform/{name}:{names.version()}-{names.hex(8)}",
        "env": [variable(names, *pair) for pair in names.random.sample(pairs, variables)],
        "resources": {
            "requests": {"cpu": f"{names.random.randrange(1, 20) * 50}m", "memory": "256Mi"},
            "limits": {"memory": f"{names.random.randrange(1, 5)}Gi"},
        },
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [
            {"name": "config", "mountPath": f"/etc/{name}", "readOnly": True},
            {"name": "certificates", "mountPath": "/var/run/tls", "readOnly": True},
            {"name": "scratch", "mountPath": "/tmp"},
        ],
    }
    if port:
        made["ports"] = [{"name": f"http-{port}", "containerPort": port}]
        made["readinessProbe"] = {"httpGet": {"path": "/readyz", "port": port}, "periodSeconds": 5}
        made["livenessProbe"] = {"httpGet": {"path": "/healthz", "port": port}}
    return made


def variable(names: Names, backend: str, setting: str) -> Object:
    name, service = f"{backend}_{setting}", names.random.choice(SERVICES)
    if setting in ("PASSWORD", "TOKEN"):
        secret = {"name": f"{backend.lower()}-{names.word(8)}", "key": setting.lower()}
        return {"name": name, "valueFrom": {"secretKeyRef": secret}}
    host = f"{backend.lower()}-{names.word(6)}.{service}.svc.cluster.local"
    values = {
        "HOST": host,
        "URL": f"https://{host}:{names.random.randrange(1024, 9999)}/{service}",
        "ENABLED": "true",
        "CLIENT_ID": names.uid(),
        "TOPIC": f"{service}.{names.random.choice(SERVICES)}.events",
        "CA_FILE": f"/var/run/tls/{backend.lower()}.crt",
        "REGION": ZONE[:-1],
    }
    return {"name": name, "value": values.get(setting, str(names.random.randrange(2, 5000)))}


def pod_status(names: Names, stored: Object) -> Object:
    """The kubelet's report for a pod that runs."""

    def report(each: Object, is_init: bool) -> Object:
        identity = f"containerd://{names.hex(64)}"
        ended = {"exitCode": 0, "reason": "Completed", "finishedAt": now(), "containerID": identity}
        started = {"startedAt": now()}
        return {
            "name": each["name"],
            "image": each["image"],
            "imageID": f"{REGISTRY}/platform/{each['name']}@sha256:{names.hex(64)}",
            "containerID": identity,
            "ready": True,
            "started": not is_init,
            "restartCount": 0,
            "state": {"terminated": started | ended} if is_init else {"running": started},
            "resources": each["resources"],
            "allocatedResources": each["resources"]["requests"],
            "volumeMounts": each["volumeMounts"],
        }

    host, address, spec = names.address(), names.address(), stored["spec"]
    kinds = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady")
    return {
        "phase": "Running",
        "conditions": [{"type": it, "status": "True", "lastTransitionTime": now()} for it in kinds],
        "hostIP": host,
        "hostIPs": [{"ip": host}],
        "podIP": address,
        "podIPs": [{"ip": address}],
        "startTime": now(),
        "initContainerStatuses": [report(each, True) for each in spec["initContainers"]],
        "containerStatuses": [report(each, False) for each in spec["containers"]],
    }


def network_annotations(names: Names) -> Object:
    address = f"{names.address()}/32"
    return {
        "cni.projectcalico.org/containerID": names.hex(64),
        "cni.projectcalico.org/podIP": address,
        "cni.projectcalico.org/podIPs": address,
    }


def node(names: Names) -> Object:
    """A node with the 50 images that a kubelet reports at most."""
    name, instance = names.node(), f"i-0{names.hex(16)}"
    resources = {"cpu": "16", "memory": "64779752Ki", "pods": "110", "ephemeral-storage": "200Gi"}
    conditions = {
        "MemoryPressure": ("False", "KubeletHasSufficientMemory", "has sufficient memory available"),
        "DiskPressure": ("False", "KubeletHasNoDiskPressure", "has no disk pressure"),
        "PIDPressure": ("False", "KubeletHasSufficientPID", "has sufficient PID available"),
        "Ready": ("True", "KubeletReady", "is posting ready status"),
    }
    times = {"lastHeartbeatTime": now(), "lastTransitionTime": now()}
    images = [f"{REGISTRY}/platform/{names.random.choice(SERVICES)}" for _ in range(50)]
    return {
        "metadata": {
            "name": name,
            "labels": {
                "kubernetes.io/arch": "amd64",
                "kubernetes.io/os": "linux",
                "kubernetes.io/hostname": name,
                "node.kubernetes.io/instance-type": "m6i.4xlarge",
                "topology.kubernetes.io/region": ZONE[:-1],
                "topology.kubernetes.io/zone": ZONE,
                "karpenter.sh/nodepool": "general",
                "karpenter.sh/capacity-type": "on-demand",
            },
            "annotations": {
                "csi.volume.kubernetes.io/nodeid": f'{{"ebs.csi.aws.com":"{instance}"}}',
                "volumes.kubernetes.io/controller-managed-attach-detach": "true",
            },
        },
        "spec": {"providerID": f"aws:///{ZONE}/{instance}"},
        "status": {
            "capacity": resources,
            "allocatable": resources | {"cpu": "15890m", "memory": "61780968Ki"},
            "conditions": [
                times | {"type": kind, "status": status, "reason": reason, "message": f"kubelet {text}"}
                for kind, (status, reason, text) in conditions.items()
            ],
            "addresses": [
                {"type": "InternalIP", "address": names.address()},
                {"type": "Hostname", "address": name},
            ],
            "nodeInfo": {
                "machineID": names.hex(32),
                "systemUUID": names.uid(),
                "bootID": names.uid(),
                "kernelVersion": "6.12.40",
                "osImage": "Debian GNU/Linux 13 (trixie)",
                "containerRuntimeVersion": "containerd://2.1.4",
                "kubeletVersion": "v1.34.3",
                "operatingSystem": "linux",
                "architecture": "amd64",
            },
            "images": [
                {
                    "names": [f"{image}@sha256:{names.hex(64)}", f"{image}:{names.version()}"],
                    "sizeBytes": names.random.randrange(10**7, 10**9),
                }
                for image in images
            ],
        },
    }


def lease(names: Names) -> Object:
    name = names.node()
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": names.uid()}
    renewed = now().replace("Z", ".482913Z")
    return {
        "metadata": {"name": name, "ownerReferences": [owner]},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed},
    }


def event(names: Names, reason: str) -> Object:
    app = names.keep(names.random.choice(SERVICES))
    name, host = f"{app}-{names.word(10)}-{names.word(5)}", names.node()
    image = f"{REGISTRY}/platform/{app}:{names.version()}"
    messages = {
        "Pulled": f'Successfully pulled image "{image}" in 2.31s. Image size: 83421977 bytes.',
        "Started": f"Started container {app}",
        "Unhealthy": f'Readiness probe failed: Get "http://{names.address()}:8080/readyz": EOF',
    }
    subject = {"apiVersion": "v1", "kind": "Pod", "namespace": "default", "name": name}
    return {
        "metadata": {"name": f"{name}.{names.hex(16)}"},
        "involvedObject": subject | {"uid": names.uid(), "fieldPath": f"spec.containers{{{app}}}"},
        "reason": reason,
        "message": messages[reason],
        "source": {"component": "kubelet", "host": host},
        "firstTimestamp": now(),
        "lastTimestamp": now(),
        "count": 1,
        "type": "Warning" if reason == "Unhealthy" else "Normal",
        "reportingComponent": "kubelet",
        "reportingInstance": host,
    }
