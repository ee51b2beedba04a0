"""Checks what the chart renders, without running pods. The API server validates each object."""

import json
from functools import partial
from typing import Any

from release import Release, require_refusal, settings
from servers import Failure, NotYet

RETENTION = "persistentVolumeClaimRetentionPolicy"
# Generating the key for tokens takes seconds. The scenarios that have a password cover it.
NO_KEY = "auth.token.enabled=false"
VARIANTS = [
    "replicaCount=0",
    "replicaCount=3,initialClusterState=auto,startupProbe.enabled=true",
    "auth.rbac.create=false,persistence.enabled=false,podAntiAffinityPreset=hard",
    "auth.rbac.existingSecret=mine,auth.rbac.existingSecretPasswordKey=p",
    "auth.client.secureTransport=true,auth.client.existingSecret=certs,"
    "auth.client.enableAuthentication=true,auth.peer.secureTransport=true,auth.peer.useAutoTLS=true",
    "auth.client.secureTransport=true,auth.client.useAutoTLS=true,networkPolicy.allowExternal=false",
    "archive.url=s3://backup/etcd,archive.credentialsSecret=aws,archive.keySecret=archive",
    "startFromSnapshot.enabled=true,startFromSnapshot.existingClaim=old,"
    "startFromSnapshot.snapshotFilename=db",
    "metrics.enabled=true,metrics.podMonitor.enabled=true,commonLabels.team=a,podAnnotations.b=c,"
    "extraEnvVars[0].name=ETCD_CFG_LOG_FORMAT,extraEnvVars[0].value=json,image.digest=sha256:0,"
    "service.type=NodePort,service.nodePorts.client=30000,resources.limits.memory=1Gi,"
    "persistence.storageClass=-,podSecurityContext.enabled=false",
]
# Values that the chart must refuse, each with a part of its error.
REFUSALS = {
    "replicaCounts=3": "replicaCounts",
    "auth.peer.secureTransport=yes": "secureTransport",
    "networkPolicy.extraIngress[0].from=a": "extraIngress",
    "extraDeploy[0].kind=NetworkPolicy": "networkPolicy.allowExternal=false",
    "initialClusterState=new": "initialClusterState",
    "initialClusterState=auto,podManagementPolicy=OrderedReady": "podManagementPolicy=Parallel",
    "initialClusterState=auto,startFromSnapshot.enabled=true": "cannot start from a snapshot",
    "archive.restore=no": "boolean",
    "archive.restore=true,initialClusterState=auto": "needs archive.url",
    "archive.restore=true,archive.url=/a": "needs initialClusterState=auto",
    "archive.restore=true,archive.url=/a,startFromSnapshot.enabled=true,"
    "startFromSnapshot.snapshotFilename=db": "choose one",
}


def check_values(release: Release) -> None:
    define_pod_monitor(release)
    release.step("render common values")
    release.helm("lint", "--strict", release.chart)
    for values in VARIANTS:
        render(release, values)

    release.step("refuse wrong values")
    for values, reason in REFUSALS.items():
        require_refusal(partial(template, release, values), reason)

    check_job_settings(release)
    check_chosen_values(release)
    check_readiness_delay(release)
    check_service_links(release)


def check_job_settings(release: Release) -> None:
    release.step("the job gets its image and its node as the members do")
    preference = "affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0]"
    objects = render(
        release,
        "image.pullSecrets[0]=key,image.pullPolicy=Never,tolerations[0].operator=Exists",
        f"nodeSelector.disk=fast,priorityClassName=high,{preference}.weight=1",
    )
    member = objects["StatefulSet"]["spec"]["template"]["spec"]
    job = objects["Job"]["spec"]["template"]["spec"]
    for key in ("imagePullSecrets", "tolerations", "nodeSelector", "priorityClassName", "affinity"):
        if job.get(key) != member[key]:
            raise Failure(f"the job's {key} is {job.get(key)}, not {member[key]}")
    if job["containers"][0]["imagePullPolicy"] != "Never":
        raise Failure("the job ignores image.pullPolicy")


def check_chosen_values(release: Release) -> None:
    release.step("chosen values override the safe defaults")
    objects = render(
        release, f"{RETENTION}.whenScaled=Delete,{RETENTION}.whenDeleted=Delete,pdb.minAvailable=1"
    )
    policy = objects["StatefulSet"]["spec"][RETENTION]
    if policy != {"whenScaled": "Delete", "whenDeleted": "Delete"}:
        raise Failure(f"the StatefulSet has the policy {policy}")
    if "PodDisruptionBudget" not in objects:
        raise Failure("one pod gets no disruption budget, even with pdb.minAvailable")


def check_readiness_delay(release: Release) -> None:
    release.step("only several pods wait for the DNS cache")
    for values, expected in {
        "replicaCount=1": 0,
        "replicaCount=3": 30,
        "replicaCount=3,readinessProbe.initialDelaySeconds=5": 5,
    }.items():
        pod = render(release, values)["StatefulSet"]["spec"]["template"]["spec"]
        delay = pod["containers"][0]["readinessProbe"].get("initialDelaySeconds", 0)
        if delay != expected:
            raise Failure(f"with {values}, readiness waits for {delay} s")


def check_service_links(release: Release) -> None:
    release.step("a pod gets the Services' variables only if its values may use them")
    for values, expected in {
        "extraEnvVars[0].name=A,extraEnvVars[0].value=b": False,
        "extraEnvVars[0].name=A,extraEnvVars[0].value=$(S3_SERVICE_HOST)": True,
        "sidecars[0].name=a,sidecars[0].image=b": True,
    }.items():
        pod = render(release, values)["StatefulSet"]["spec"]["template"]["spec"]
        if pod.get("enableServiceLinks", True) != expected:
            raise Failure(f"with {values}, enableServiceLinks is not {expected}")


def template(release: Release, *values: str) -> str:
    options = ["--is-upgrade", "--dry-run=server", *settings(NO_KEY, *values)]
    return release.helm("template", "db", release.chart, *options)


def render(release: Release, *values: str) -> dict[str, Any]:
    """Returns one object of each kind, with the API server's defaults."""
    text = template(release, *values)
    options = ["--dry-run=server", "--validate=strict", "--output=json", "--filename=-"]
    listed = json.loads(release.kubectl("apply", *options, text=text))
    return {item["kind"]: item for item in listed["items"]}


def define_pod_monitor(release: Release) -> None:
    """This kind belongs to the Prometheus operator. Its definition here accepts any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    name = "podmonitors.monitoring.coreos.com"
    definition = {
        "metadata": {"name": name},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": "PodMonitor", "plural": "podmonitors"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
    release.api.ensure("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)

    def attempt() -> None:
        if name not in release.kubectl("api-resources", "--output=name"):
            raise NotYet(f"the API server does not serve {name}")

    release.retry(attempt)
