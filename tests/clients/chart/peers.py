"""Who reaches the peer port, and how releases get, keep and renew the TLS between their members."""

import base64
import json
import re
import shutil
from functools import partial
from pathlib import Path

from nodes import run
from outsider import Outsider
from release import AUTO, NAME, NO_DELAY, NO_PASSWORD, Release, require_refusal, settings
from servers import Failure, NotYet

REPOSITORY = Path(__file__).resolve().parents[3]
PAGE = REPOSITORY / "docs/operate/helm-security.md"
PLAIN = "auth.peer.secureTransport=false"
NO_POLICY = "networkPolicy.enabled=false"
METRICS_PORT = 2381


def admit_outsider(release: Release) -> None:
    """Shows that the outsider's attempts work where nothing stops them."""
    release.install(2, AUTO, PLAIN, NO_POLICY)
    release.check(2)
    release.step("without TLS and without the policy, any pod gets the data")
    outsider = Outsider(release)
    if not (outsider.can_fetch_store() and outsider.can_join()):
        raise Failure("the outsider fails for another reason, so the other scenarios prove nothing")


def refuse_outsider(release: Release) -> None:
    """Without the policy, as in a cluster that enforces none, TLS alone must protect the data."""
    metrics = "extraEnvVars[0].name=ETCD_LISTEN_METRICS_URLS,extraEnvVars[0].value="
    release.install(3, AUTO, NO_POLICY, f"{metrics}http://0.0.0.0:{METRICS_PORT}")
    release.check(3)
    outsider = Outsider(release)
    outsider.require_shut_out()

    release.upgrade(3, "networkPolicy.enabled=true")
    release.check(3)
    release.step("the policy leaves the ports for clients and for metrics open")
    for port in (2379, METRICS_PORT):
        if not outsider.can_get(f"http://{NAME}-0.{NAME}-headless:{port}/metrics"):
            raise Failure(f"another pod cannot read the metrics from port {port}")


def keep_own_policy(release: Release) -> None:
    spec = {"podSelector": {}, "policyTypes": ["Ingress"]}
    path = f"/apis/networking.k8s.io/v1/namespaces/{release.namespace}/networkpolicies"
    release.api.require("POST", path, {"metadata": {"name": "deny-all"}, "spec": spec})
    require_refusal(lambda: release.install(2), "NetworkPolicy deny-all")

    release.install(2, NO_PASSWORD, "networkPolicy.allowExternal=false")
    release.check(2)
    release.step("the namespace's own policy still keeps clients out")
    if Outsider(release).can_get(f"http://{NAME}:2379/health"):
        raise Failure("the chart has opened the client port")
    # The job needs the client port.
    release.upgrade(1)
    release.check(1)


def renew_certificate(release: Release) -> None:
    """This first upgrade also replaces the pods, so for a while they have different CAs."""
    release.install(3)
    release.check(3)
    first = certificate(release)
    if "notAfter=" not in run_section(release, "When the certificates expire"):
        raise Failure("the manual's command prints no date")

    with Outsider(release).writing(3):
        run_section(release, "Renew the certificates")
        release.check(3)
        renewed = certificate(release)
        if renewed == first:
            raise Failure("the secret has the same certificate")
        for number in range(3):
            release.retry(partial(require_mounted, release, number, renewed))

    release.step("helm upgrade --reset-values keeps the certificate")
    options = settings("replicaCount=3", NO_DELAY)
    release.helm("upgrade", "db", release.chart, "--reset-values", *options)
    release.check(3)
    if certificate(release) != renewed:
        raise Failure("an upgrade has replaced the certificate")


def certificate(release: Release) -> str:
    return base64.b64decode(release.get(f"secrets/{NAME}-peer-tls")["data"]["cert.pem"]).decode()


def require_mounted(release: Release, number: int, expected: str) -> None:
    if release.execute(number, ["cat", "/opt/etcd/certs/peer/cert.pem"]) != expected:
        raise NotYet(f"{NAME}-{number} still has the old certificate")


def correct_cluster_domain(release: Release) -> None:
    """With a wrong domain the pods never meet, so their volumes stay empty."""
    release.install(2, AUTO, NO_PASSWORD, "clusterDomain=wrong.test")
    release.upgrade(0, "clusterDomain=cluster.local")
    release.wait_for_pods(0)
    release.upgrade(2)
    release.check(2)


def install_plain(release: Release, count: int, *values: str) -> None:
    release.step("helm install of 0.7.0")
    options = settings(f"replicaCount={count}", "image.tag=plain", NO_DELAY, *values)
    release.helm("install", "db", release.plain_chart, *options)
    release.check(count)


def upgrade_plain_release(release: Release) -> None:
    install_plain(release, 3, AUTO)
    outsider = Outsider(release)
    with outsider.writing(3):
        release.step("helm upgrade --reset-values")
        options = settings("replicaCount=3", NO_DELAY, AUTO)
        release.helm("upgrade", "db", release.chart, "--reset-values", *options)
        release.check(3)
        outsider.require_shut_out()
        release.step("helm rollback to 0.7.0")
        release.helm("rollback", "db")
        release.check(3)


def go_back_with_tls(release: Release) -> None:
    """A new release goes to the chart and the image of 0.7.0, with the values of upgrade.md."""
    release.install(3)
    release.check(3)
    values = [
        "auth.peer.secureTransport=true",
        "auth.peer.enableAuthentication=true",
        f"auth.peer.existingSecret={NAME}-peer-tls",
        "extraEnvVars[0].name=ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION",
    ]
    options = settings("replicaCount=3", "image.tag=plain", NO_DELAY, *values)
    options.append("--set-string=extraEnvVars[0].value=true")
    with Outsider(release).writing(3):
        release.step("helm upgrade to 0.7.0")
        release.helm("upgrade", "db", release.plain_chart, "--reset-values", *options)
        release.check(3)


def move_to_tls(release: Release) -> None:
    install_plain(release, 3)
    with Outsider(release).writing(3):
        release.upgrade(3, "image.tag=latest")
        release.check(3)
    release.get(f"networkpolicies/{NAME}-peer-port", "apis/networking.k8s.io/v1")
    release.lose_volumes(1)
    release.check(3)

    # With TLS for clients too, the job cannot ask the members for their URLs.
    both = "auth.peer.secureTransport=true,auth.client.secureTransport=true,auth.client.useAutoTLS=true"
    require_refusal(lambda: release.upgrade(3, both), f"set {PLAIN}")

    run_section(release, "Turn on TLS in an existing release")
    release.check(3)
    release.upgrade(4)
    release.check(4)
    members = json.loads(release.etcdctl(0, "member", "list", "--write-out=json"))["members"]
    if not all(member["peerURLs"][0].startswith("https:") for member in members):
        raise Failure(f"some members have no TLS: {members}")

    release.step("helm rollback to this chart's revision without TLS")
    require_refusal(lambda: release.helm("rollback", "db", "2"), f"{NAME}-leave")
    log = release.kubectl("logs", f"job/{NAME}-leave")
    if "has another scheme" not in log:
        raise Failure(f"the job has failed for another reason: {log}")
    release.check(4)


def reinstall_plain_release(release: Release) -> None:
    install_plain(release, 2)
    release.step("helm uninstall")
    release.helm("uninstall", "db")
    release.wait_for_pods(0)
    require_refusal(lambda: release.install(2), f"set {PLAIN}")
    release.install(2, PLAIN)
    release.check(2)


def run_section(release: Release, heading: str) -> str:
    """Runs the commands under that heading of the manual as they are, and returns their output."""
    release.step(f"the manual's '{heading}'")
    section = PAGE.read_text().partition(f"# {heading}\n")[2].partition("\n#")[0]
    blocks = re.findall(r"^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
    if not blocks:
        raise Failure(f"{PAGE} has no commands under '{heading}'")

    config = shutil.copy(release.folder.parent / "admin.conf", release.folder)
    namespace = f"kubectl config set-context --current --namespace {release.namespace}"
    shell = ["env", f"--chdir={REPOSITORY}", f"KUBECONFIG={config}", "bash", "-euo", "pipefail"]
    return run(*shell, "-c", "\n".join([namespace, *blocks]))
