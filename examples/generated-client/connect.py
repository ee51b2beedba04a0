"""The connection to a cluster, as "Use three members" in docs/use/clients.md describes it."""

import socket
from pathlib import Path

import grpc


def connect(target: str) -> grpc.Channel:
    """Takes a gRPC target, or the members' addresses with commas between them."""
    if "," in target and not target.startswith(("ipv4:", "ipv6:")):
        target = "ipv4:" + ",".join(resolve(address) for address in target.split(","))

    options = [
        ("grpc.service_config", Path(__file__).with_name("service-config.json").read_text()),
        # A frozen member cannot report its health. Only an unanswered ping reveals it.
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 2_000),
        ("grpc.http2.ping_timeout_ms", 2_000),
        # Keeps the pings going while the client only listens to a watch.
        ("grpc.http2.max_pings_without_data", 0),
        # By default, gRPC waits up to two minutes before it tries a member again, which outlasts a lease.
        ("grpc.max_reconnect_backoff_ms", 3_000),
    ]
    return grpc.insecure_channel(target, options)


def resolve(address: str) -> str:
    """gRPC takes only IP addresses in a list."""
    host, port = address.rsplit(":", 1)
    return f"{socket.gethostbyname(host)}:{port}"
