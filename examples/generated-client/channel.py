from pathlib import Path

import grpc


def open_channel(target: str, *options: tuple[str, str]) -> grpc.Channel:
    """Takes a target that names all members, such as dns:///stele:2379."""
    settings: list[tuple[str, str | int]] = [
        ("grpc.service_config", Path(__file__).with_name("service-config.json").read_text()),
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 2_000),
        ("grpc.http2.ping_timeout_ms", 2_000),
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.max_reconnect_backoff_ms", 3_000),
    ]
    return grpc.insecure_channel(target, [*settings, *options])
