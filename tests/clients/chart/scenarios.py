"""What operators do to a release. `Release.check` follows each step that leaves a cluster running."""

import json
import secrets
import subprocess
from collections.abc import Callable
from functools import partial

import peers
from cluster import CACHED_NAMESPACE
from dns_cache import restart_behind_cache
from nodes import run
from release import AUTO, NAME, NO_PASSWORD, Release, require_refusal, settings
from servers import Failure, NotYet
from values import check_values

SELF_SIGNED = "auth.client.secureTransport=true,auth.client.useAutoTLS=true"
# `helm template` needs these values.
ALLOW_CLIENTS = "networkPolicy.allowExternal=true"
OWN_PEER_SECRET = "auth.peer.secureTransport=true,auth.peer.existingSecret=tls"


def scale_with_helm(release: Release, *values: str) -> None:
    release.install(3, NO_PASSWORD, *values)
    release.check(3)
    release.upgrade(5)
    release.check(5)
    release.upgrade(2)
    release.check(2)

    # The third pod starts together with the others, on the volume of a removed member.
    release.upgrade(0)
    release.wait_for_pods(0)
    release.upgrade(3)
    release.check(3)


def scale_with_kubectl(release: Release, *values: str) -> None:
    release.install(3, "startupProbe.enabled=true", *values)
    release.check(3)
    release.scale(0)
    release.wait_for_pods(0)
    release.scale(1)
    release.wait_for_pods(1, ready=0)
    check_killing_probes(release)
    release.scale(3)
    release.check(3)

    release.scale(1)
    release.wait_for_pods(1)
    release.upgrade(3)
    release.check(3)

    # The fourth pod is missing from the members' configuration, so it must not become a member.
    release.scale(4)
    release.retry(lambda: require_exit(release, 3))
    release.scale(3)
    release.check(3)


def check_killing_probes(release: Release) -> None:
    release.step("a pod that waits for its peers is not killed")
    pod = release.retry(lambda: release.pod(0))
    for name in ("startupProbe", "livenessProbe"):
        command = pod["spec"]["containers"][0][name]["exec"]["command"]
        release.retry(partial(release.execute, 0, command))
        # Outside the pods, nothing listens on the client port.
        if subprocess.run(command, check=False).returncode == 0:
            raise Failure(f"the {name} passes without a server")


def require_exit(release: Release, number: int) -> None:
    containers = release.pod(number)["status"].get("containerStatuses", [])
    if not any("terminated" in container["lastState"] for container in containers):
        raise NotYet(f"the container of {NAME}-{number} has not exited")


def roll_back(release: Release, *values: str) -> None:
    release.install(1, NO_PASSWORD, *values)
    release.check(1)
    release.upgrade(3)
    release.check(3)
    release.step("helm rollback to one pod")
    release.helm("rollback", "db")
    release.check(1)

    # The new pods find the volumes of removed members.
    release.step("helm rollback to three pods")
    release.helm("rollback", "db")
    release.check(3)


def roll_back_a_broken_release(release: Release) -> None:
    release.install(1)
    release.check(1)
    release.upgrade(1, "logLevel=wrong")
    release.wait_for_pods(1, ready=0)
    release.step("helm rollback while no member runs")
    release.helm("rollback", "db")
    release.check(1)


def shrink_without_majority(release: Release) -> None:
    release.install(3, NO_PASSWORD)
    release.check(3)
    release.step("stop two of three pods")
    stopped = {f"{NAME}-0", f"{NAME}-2"}
    release.hold(stopped)
    release.kubectl("delete", "pod", *stopped)
    require_refusal(lambda: release.upgrade(1), "pre-upgrade hooks failed")
    release.step("start the two pods")
    release.hold(set())
    release.check(3)


def evict(release: Release) -> None:
    release.install(1, NO_PASSWORD)
    release.check(1)
    release.step("evict the only pod")
    evict_pod(release, 0)
    release.check(1)

    release.upgrade(3)
    release.check(3)
    release.step("evict one of three pods, but not two")
    release.hold({f"{NAME}-0"})
    evict_pod(release, 0)
    if is_eviction_granted(release, 1):
        raise Failure("two of three pods may be evicted together")
    release.hold(set())
    release.check(3)


def evict_pod(release: Release, number: int) -> None:
    def attempt() -> None:
        if not is_eviction_granted(release, number):
            raise NotYet(f"the disruption budget protects {NAME}-{number}")

    def require_replacement() -> None:
        if release.pod(number)["metadata"]["uid"] == evicted:
            raise NotYet(f"{NAME}-{number} has not stopped")

    evicted = release.pod(number)["metadata"]["uid"]
    release.retry(attempt)
    release.retry(require_replacement)


def is_eviction_granted(release: Release, number: int) -> bool:
    name = f"{NAME}-{number}"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
    path = f"/api/v1/namespaces/{release.namespace}/pods/{name}/eviction"
    response = release.api.open("POST", path, eviction)
    answer = response.read()
    if response.status not in (201, 429):
        raise Failure(f"the eviction of {name} fails: {answer!r}")
    return response.status == 201


def reinstall(release: Release) -> None:
    release.install(3)
    release.check(3)
    release.step("helm uninstall")
    release.helm("uninstall", "db")
    release.wait_for_pods(0)
    release.install(3)
    release.check(3)

    release.step("delete the cluster permanently, as the manual says")
    release.helm("uninstall", "db")
    selector = "app.kubernetes.io/instance=db,app.kubernetes.io/component=etcd"
    release.kubectl("delete", "pvc,secret", "--selector", selector)
    if left := release.kubectl("get", "pvc,secret", "--output=name"):
        raise Failure(f"these objects are left: {left}")


def sync_rendered_objects(release: Release) -> None:
    """Imitates Argo CD, which renders each sync as an installation, and runs the job first."""
    create_certificate(release)
    for count in (3, 1):
        release.step(f"sync {count} pods")
        values = settings(f"replicaCount={count}", "auth.rbac.rootPassword=secret")
        values += settings(ALLOW_CLIENTS, OWN_PEER_SECRET)
        template = ["template", "db", release.chart, *values]
        job = release.helm(*template, "--show-only=templates/leave.yaml")
        release.kubectl("create", "--filename=-", text=job)
        release.kubectl(
            "wait", "--for=condition=Complete", "--timeout=2m", "--filename=-", text=job
        )
        release.kubectl("delete", "--filename=-", text=job)
        release.kubectl("apply", "--filename=-", text=release.helm(*template, "--no-hooks"))
        release.check(count)


def apply_rendered_objects(release: Release) -> None:
    """kubectl applies the job like any other object, and cannot change it later."""
    for tag in ("old", "latest"):
        release.step(f"helm template | kubectl apply, with image.tag={tag}")
        values = settings(f"image.tag={tag}", NO_PASSWORD, ALLOW_CLIENTS, peers.PLAIN)
        objects = release.helm("template", "db", release.chart, *values)
        release.kubectl("apply", "--filename=-", text=objects)
        release.check(1)


def upgrade_old_chart(release: Release, count: int, option: str) -> None:
    release.step("helm install of 0.4.0")
    size = f"replicaCount={count}"
    release.helm("install", "db", release.old_chart, *settings(size, "image.tag=old"))
    release.check(count)
    release.step(f"helm upgrade {option}")
    release.helm("upgrade", "db", release.chart, option, *settings(size, "image.tag=latest"))
    release.check(count)
    release.scale(0)
    release.wait_for_pods(0)

    # The defaults of 0.4.0 also pass through every later upgrade that reuses values.
    release.upgrade(count)
    release.check(count)
    release.upgrade(0)
    release.wait_for_pods(0)
    release.upgrade(count)
    release.check(count)


def raise_quota(release: Release, *values: str) -> None:
    release.install(3, quota(2 << 20), *values)
    release.check(3)
    release.step("fill the store")
    release.retry(lambda: fill_store(release))

    release.upgrade(3, quota(1 << 30))
    release.check(3)


def quota(size_bytes: int) -> str:
    # The value must be a string, and `--set` would make a number of decimal digits.
    return f"extraEnvVars[0].name=ETCD_QUOTA_BACKEND_BYTES,extraEnvVars[0].value=0x{size_bytes:x}"


def fill_store(release: Release) -> None:
    for _ in range(100):
        try:
            release.etcdctl(0, "put", f"fill-{secrets.token_hex(4)}", secrets.token_urlsafe(90_000))
        except NotYet:
            if "NOSPACE" in release.etcdctl(0, "alarm", "list"):
                return
    raise NotYet("the store is not full")


def run_with_tls(release: Release, *values: str) -> None:
    create_certificate(release)
    for side in ("client", "peer"):
        values += (
            f"auth.{side}.secureTransport=true,auth.{side}.enableAuthentication=true",
            f"auth.{side}.existingSecret=tls",
        )
    release.install(3, *values)
    release.check(3)
    check_password_is_needed(release)

    release.lose_volumes(1)
    release.check(3)
    release.upgrade(1)
    release.check(1)
    release.upgrade(3)
    release.check(3)


def create_certificate(release: Release) -> None:
    """Creates the secret `tls`, with a certificate for all pods that is its own authority."""
    key = release.folder / "key.pem"
    certificate = release.folder / "cert.pem"
    names = f"DNS:*.{NAME}-headless.{release.namespace}.svc.cluster.local"
    kind = ["-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    subject = ["-subj", "/CN=pod", "-addext", f"subjectAltName={names}"]
    run("openssl", "req", *kind, *subject, "-keyout", key, "-out", certificate)
    files = [f"--from-file={file}" for file in (key, certificate, f"ca.crt={certificate}")]
    release.kubectl("create", "secret", "generic", "tls", *files)


def check_password_is_needed(release: Release) -> None:
    release.step("a client without the password is refused")
    try:
        release.etcdctl(0, "get", "key-00", is_root=False)
    except NotYet as refusal:
        if "permission denied" not in str(refusal):
            raise
    else:
        raise Failure("a client without the password was served")


def restore_archive(release: Release) -> None:
    # The kubelet does not give a host's folder to the pod's group.
    run("install", "--directory", "--owner=1001", release.folder / "archive")
    archive = f"/shared/{release.namespace}/archive"
    release.install(
        3,
        AUTO,
        "archive.url=/archive,archive.restore=true",
        f"extraVolumes[0].name=archive,extraVolumes[0].hostPath.path={archive}",
        "extraVolumeMounts[0].name=archive,extraVolumeMounts[0].mountPath=/archive",
    )
    release.check(3)
    release.lose_volumes(0, 1, 2)
    release.check(3)


def start_from_snapshot(release: Release) -> None:
    release.install(1, NO_PASSWORD)
    release.check(1)
    release.step("save a snapshot, and delete the cluster")
    release.etcdctl(0, "snapshot", "save", "/tmp/db")
    release.kubectl("cp", f"{NAME}-0:/tmp/db", str(release.folder / "db"))
    release.helm("uninstall", "db")
    release.kubectl("delete", "pvc,secret", "--selector=app.kubernetes.io/instance=db")
    release.claims.clear()

    claim_shared_folder(release)
    source = "startFromSnapshot.existingClaim=shared,startFromSnapshot.snapshotFilename=db"
    release.install(3, "startFromSnapshot.enabled=true", source)
    release.check(3)


def claim_shared_folder(release: Release) -> None:
    """Creates the claim `shared` for the release's folder, which all nodes see."""
    size = {"storage": "1Gi"}
    common = {"accessModes": ["ReadOnlyMany"], "storageClassName": release.namespace}
    volume = {**common, "capacity": size, "hostPath": {"path": f"/shared/{release.namespace}"}}
    claim = {**common, "resources": {"requests": size}}
    for kind, spec in (("PersistentVolume", volume), ("PersistentVolumeClaim", claim)):
        item = {"apiVersion": "v1", "kind": kind, "metadata": {"name": "shared"}, "spec": spec}
        release.kubectl("create", "--filename=-", text=json.dumps(item))


# The longest come first, so that the run ends early.
SCENARIOS: dict[str, Callable[[Release], None]] = {
    "move-to-tls": peers.move_to_tls,
    "upgrade-plain": peers.upgrade_plain_release,
    "back-with-tls": peers.go_back_with_tls,
    "helm": scale_with_helm,
    "helm-auto": lambda release: scale_with_helm(release, AUTO),
    CACHED_NAMESPACE: restart_behind_cache,
    "tls": run_with_tls,
    "tls-auto": lambda release: run_with_tls(release, AUTO),
    "no-majority": shrink_without_majority,
    "kubectl": scale_with_kubectl,
    "kubectl-auto": lambda release: scale_with_kubectl(release, AUTO),
    "rollback": roll_back,
    "rollback-auto": lambda release: roll_back(release, AUTO),
    "renewal": peers.renew_certificate,
    "outsider": peers.refuse_outsider,
    "archive": restore_archive,
    "upgrade": lambda release: upgrade_old_chart(release, 1, "--reset-values"),
    "upgrade-reuse": lambda release: upgrade_old_chart(release, 3, "--reuse-values"),
    "nospace": lambda release: raise_quota(release, NO_PASSWORD),
    "nospace-tls": lambda release: raise_quota(release, AUTO, SELF_SIGNED),
    "eviction": evict,
    "reinstall": reinstall,
    "plain-volumes": peers.reinstall_plain_release,
    "own-policy": peers.keep_own_policy,
    "domain": peers.correct_cluster_domain,
    "snapshot": start_from_snapshot,
    "unprotected": peers.admit_outsider,
    "sync": sync_rendered_objects,
    "apply": apply_rendered_objects,
    "broken": roll_back_a_broken_release,
    "values": check_values,
}
