"""The servers of archive.py, all on loopback: MinIO, Prometheus, and clusters with a relay to MinIO.

STELE_BINARY, STELE_REFERENCE_ETCD, STELE_MINIO and STELE_PROMETHEUS name the programs. Members and
tools get keys and an endpoint and inherit no variables, so that none asks a cloud's metadata address.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import quote

REPOSITORY = Path(__file__).resolve().parents[3]
KEY_ID, SECRET = "stele-tests", "no secret at all"
PORTS = 50


class Servers(ExitStack):
    """MinIO and Prometheus. Leaving the `with` block kills every process and removes the files."""

    def start(self) -> None:
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory()))
        first = int(run(str(REPOSITORY / "scripts/free-ports.sh"), str(PORTS)))
        self.addresses = [f"127.0.0.1:{first + offset}" for offset in range(PORTS)]
        self.s3, console, self.prometheus = (self.addresses.pop() for _ in range(3))
        (self.dir / "s3/backup").mkdir(parents=True)
        options = ["--certs-dir=certs", f"--address={self.s3}", f"--console-address={console}"]
        variables = {"MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, "HOME": str(self.dir)}
        variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        self.spawn("STELE_MINIO", ["server", "s3", *options], variables, self.dir / "s3.log")
        configuration = {
            "global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
            "rule_files": [str(REPOSITORY / "docker/monitoring/alerts.yaml")],
            "scrape_configs": [{"job_name": "all", "file_sd_configs": [{"files": ["*.json"]}]}],
        }
        (self.dir / "prometheus.yaml").write_text(json.dumps(configuration))
        options = [f"--config.file={self.dir}/prometheus.yaml", "--storage.tsdb.path=series"]
        options.append(f"--web.listen-address={self.prometheus}")
        self.spawn("STELE_PROMETHEUS", options, {}, self.dir / "prometheus.log")
        until("MinIO is ready", lambda: fetch(self.s3, "/minio/health/cluster") == b"")
        until("Prometheus is ready", lambda: fetch(self.prometheus, "/-/ready"))

    def spawn(self, program: str, options: list[str], variables: dict[str, str], log: Path) -> subprocess.Popen[bytes]:
        command = [os.path.abspath(os.environ[program]), *options]
        with log.open("a") as output:
            process = subprocess.Popen(command, env=variables, cwd=log.parent, stdout=output, stderr=output)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def query(self, expression: str) -> Any:
        return json.loads(fetch(self.prometheus, f"/api/v1/query?query={quote(expression)}"))["data"]["result"]


class Cluster:
    def __init__(self, servers: Servers, job: str) -> None:
        self.servers, self.job, self.url, self.dir = servers, job, f"s3://backup/{job}", servers.dir / job
        self.dir.mkdir()
        self.relay = Relay(servers.s3)
        self.variables = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
        self.variables["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{self.relay.server_port}"

    def start(self, *options: str, steles: int = 1, etcds: int = 0) -> None:
        """Returns once the archive has a base and Prometheus has scraped every member."""
        kinds = [("STELE_BINARY", [f"--stele-archive={self.url}", *options])] * steles
        kinds += [("STELE_REFERENCE_ETCD", [])] * etcds
        self.members = [Member(self, f"m{number}", *kind) for number, kind in enumerate(kinds)]
        for member in self.members:
            member.start()
        self.elect(self.members[0])
        until("there is a base", lambda: self.objects("bases"))
        targets = [{"targets": [it.client for it in self.members], "labels": {"job": self.job}}]
        self.dir.with_suffix(".json").write_text(json.dumps(targets))
        all_up = f'sum(up{{job="{self.job}"}}) == {len(self.members)}'
        until("every member is scraped", lambda: self.servers.query(all_up))
        self.write(seconds=2)

    def elect(self, member: "Member") -> None:
        def leads() -> bool:
            status = member.status()
            wanted, leader = status["header"]["member_id"], status.get("leader")
            for other in self.members:
                if other.status()["header"]["member_id"] == leader != wanted:
                    other.call("maintenance/transfer-leadership", targetID=wanted)
            return bool(leader == wanted)

        until(f"{member.name} leads", leads)

    def write(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            until("a put succeeds", lambda: self.members[0].call("kv/put", key="a2V5"))
            time.sleep(1)

    def alerts(self, state: str) -> set[str]:
        """The archive's alerts that have ever had this state."""
        series = f'ALERTS{{job="{self.job}", alertname=~"SteleArchive.*", alertstate="{state}"}}[1h]'
        return {it["metric"]["alertname"] for it in self.servers.query(series)}

    def objects(self, folder: str) -> list[Path]:
        """MinIO keeps each object in a directory of that name."""
        return sorted(self.servers.dir.glob(f"s3/backup/{self.job}/*/{folder}/*"))

    def log_tails(self) -> str:
        return "".join(run("tail", "--verbose", str(log)) for log in sorted(self.dir.glob("*.log")))


class Member:
    def __init__(self, cluster: Cluster, name: str, program: str, options: list[str]) -> None:
        self.cluster, self.name, self.program, self.options = cluster, name, program, options
        self.client, self.peer = cluster.servers.addresses.pop(), cluster.servers.addresses.pop()

    def start(self) -> None:
        cluster = self.cluster
        options = [
            *self.options,
            f"--name={self.name}",
            f"--listen-client-urls=http://{self.client}",
            f"--advertise-client-urls=http://{self.client}",
            f"--listen-peer-urls=http://{self.peer}",
            f"--initial-advertise-peer-urls=http://{self.peer}",
            "--initial-cluster=" + ",".join(f"{it.name}=http://{it.peer}" for it in cluster.members),
            # A busy machine must not change the leader.
            "--election-timeout=5000",
        ]
        self.process = cluster.servers.spawn(self.program, options, cluster.variables, cluster.dir / f"{self.name}.log")

    def status(self) -> Any:
        return self.call("maintenance/status")

    def call(self, path: str, **request: str) -> Any:
        return json.loads(fetch(self.client, f"/v3/{path}", json.dumps(request)))


class Relay(ThreadingHTTPServer):
    """Forwards one cluster's requests to MinIO, or refuses them."""

    # A restore opens many connections at once.
    request_queue_size = 512

    def __init__(self, s3: str) -> None:
        super().__init__(("127.0.0.1", 0), RelayedRequest)
        self.s3 = s3
        self.refusal: tuple[str, int] | None = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def refuse(self, pattern: str, status: int) -> None:
        """The pattern is matched with the start of `METHOD /path?query`."""
        self.refusal = pattern, status

    def handle_error(self, request: Any, client_address: Any) -> None:
        # A killed member leaves broken connections.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


class RelayedRequest(BaseHTTPRequestHandler):
    server: Relay

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if (refusal := self.server.refusal) and re.match(refusal[0], self.requestline):
            self.send_response_only(refusal[1])
            self.end_headers()
            return
        with closing(HTTPConnection(self.server.s3)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward


def fetch(address: str, path: str, body: str | None = None) -> bytes:
    with closing(HTTPConnection(address, timeout=30)) as connection:
        connection.request("POST" if body else "GET", path, body)
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(f"{path}: {response.status} {response.read()!r}")
        return response.read()


def run(*command: str, variables: dict[str, str] | None = None) -> str:
    result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)
    if result.returncode != 0:
        raise OSError(f"{command}: {result.stderr}")
    return result.stdout


def until(what: str, attempt: Callable[[], object], seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while True:
        try:
            if last := attempt():
                return
        except OSError as error:
            last = error
        assert time.monotonic() < deadline, f"timed out waiting until {what}; last seen: {last}"
        time.sleep(0.5)
