"""A rolling update while the cluster's DNS still has the old addresses of the replaced pods."""

import json

from outsider import MAX_FAILED_PUTS
from release import NAME, ROLLOUT_SECONDS, Release, settings


def restart_behind_cache(release: Release) -> None:
    release.step("helm install with the default probes")
    values = settings("replicaCount=3", "initialClusterState=auto", "auth.rbac.create=false")
    release.helm("install", "db", release.chart, *values)
    release.check(3)
    address = release.get(f"services/{NAME}")["spec"]["clusterIP"]

    def put_until_rolled_out() -> None:
        put_through_service(release, address)
        release.require_rollout(3, ready=3)

    # Whether a name is cached at the wrong moment is a matter of chance.
    for _ in range(2):
        release.step("the Service takes puts during kubectl rollout restart")
        release.kubectl("rollout", "restart", f"statefulset/{NAME}")
        release.cluster.processes.retry(put_until_rolled_out, seconds=ROLLOUT_SECONDS)
        release.check(3)


def put_through_service(release: Release, address: str) -> None:
    retries = f"--max-time 2 --retry {MAX_FAILED_PUTS - 1} --retry-delay 1 --retry-all-errors"
    put = f"curl -sSf {retries} --data @- http://{address}:2379/v3/kv/put"
    release.cluster.nodes[0].shell(put, text=json.dumps({"key": "YQ=="}))
