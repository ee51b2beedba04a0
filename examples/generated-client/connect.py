"""Lets channel.py take a list of addresses, where no DNS name covers all members."""

import socket

import grpc
from channel import open_channel


def connect(endpoints: str) -> grpc.Channel:
    """Takes a gRPC target, or the members' IPv4 addresses or names with commas between them."""
    # etcd's tools print addresses as URLs.
    target = endpoints.replace("http://", "")
    if "," not in target:
        return open_channel(target)

    if not target.startswith(("ipv4:", "ipv6:")):
        target = "ipv4:" + ",".join(resolve(address) for address in target.split(","))
    # gRPC would send the whole list as the server's name. With TLS, use a name that all certificates have.
    return open_channel(target, ("grpc.default_authority", "stele"))


def resolve(address: str) -> str:
    """gRPC takes only IP addresses in a list."""
    host, port = address.rsplit(":", 1)
    return f"{socket.gethostbyname(host)}:{port}"
