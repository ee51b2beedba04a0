"""The connection to a cluster, as "Use three members" in docs/use/clients.md describes it."""

import socket
from pathlib import Path

import grpc


def connect(target: str) -> grpc.Channel:
    """Takes a gRPC target, or the members' IPv4 addresses or names with commas between them."""
    options: list[tuple[str, str | int]] = [
        ("grpc.service_config", Path(__file__).with_name("service-config.json").read_text()),
        # A frozen member cannot report its health. Only an unanswered ping reveals it.
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 2_000),
        ("grpc.http2.ping_timeout_ms", 2_000),
        # That timeout would also hit the pings that measure the link, which wait behind large responses.
        ("grpc.http2.bdp_probe", 0),
        # Keeps the pings going while the client only listens to a watch.
        ("grpc.http2.max_pings_without_data", 0),
        # By default, gRPC waits up to two minutes before it tries a member again, which outlasts a lease.
        ("grpc.max_reconnect_backoff_ms", 3_000),
    ]

    if "," in target:
        # gRPC would send the whole list as the server's name. With TLS, use a name that all certificates have.
        options.append(("grpc.default_authority", "stele"))
        if not target.startswith(("ipv4:", "ipv6:")):
            target = "ipv4:" + ",".join(resolve(address) for address in target.split(","))
    return grpc.insecure_channel(target, options)


def resolve(address: str) -> str:
    """gRPC takes only IP addresses in a list."""
    host, port = address.rsplit(":", 1)
    return f"{socket.gethostbyname(host)}:{port}"
