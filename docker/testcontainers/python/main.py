"""Starts one member with Testcontainers. The image needs no arguments."""

import os

from etcd3gw.client import Etcd3Client
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HealthcheckWaitStrategy

image = DockerContainer(os.environ["STELE_IMAGE"])
# By default, Testcontainers opens the store to other machines. `with_bind_ports` takes no address.
image.ports["2379"] = ("127.0.0.1", None)
with image.waiting_for(HealthcheckWaitStrategy()) as stele:
    client = Etcd3Client(
        host=stele.get_container_host_ip(), port=stele.get_exposed_port(2379), api_path="/v3/"
    )
    client.put("greeting", "hello")
    assert client.get("greeting") == [b"hello"]
