"""The connection to a cluster, as "Use three members" in docs/use/clients.md describes it."""

from pathlib import Path

import grpc


def connect(target: str) -> grpc.Channel:
    """Takes a gRPC target, or the members' IPv4 addresses with commas between them."""
    if "," in target and target[0].isdigit():
        target = f"ipv4:{target}"
    options = [
        ("grpc.service_config", Path(__file__).with_name("service-config.json").read_text()),
        # A frozen member cannot report its health. Only an unanswered ping reveals it.
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 2_000),
        ("grpc.http2.ping_timeout_ms", 2_000),
        # Keeps the pings going while the client only listens to a watch.
        ("grpc.http2.max_pings_without_data", 0),
    ]
    return grpc.insecure_channel(target, options)
