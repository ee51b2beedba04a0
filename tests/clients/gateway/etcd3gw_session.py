"""Runs etcd3gw, OpenStack's client of the JSON gateway, against one server.

STELE_ENDPOINT names the server (default 127.0.0.1:2379). If STELE_CA names a CA file, the
client uses TLS and logs in as root with STELE_PASSWORD.
Fails at the first difference from etcd.
"""

import os
import threading

import etcd3gw
from etcd3gw import exceptions


def keys(client):
    assert client.put("a", "1")
    assert client.get("a") == [b"1"]
    assert client.get("none") == []
    assert client.create("b", "2")
    assert not client.create("b", "3")
    assert client.replace("b", "2", b"\xff\x00")
    [(value, metadata)] = client.get("b", metadata=True)
    assert value == b"\xff\x00" and metadata["version"] == "2", metadata
    for name in ("p/2", "p/1", "p/3"):
        client.put(name, name)
    found = client.get_prefix("p/", sort_order="descend", sort_target="key")
    assert [value for value, _ in found] == [b"p/3", b"p/2", b"p/1"], found
    assert client.delete("a")
    assert not client.delete("a")
    assert client.delete_prefix("p/")


def cluster(client):
    status = client.status()
    assert status["version"].startswith("3."), status
    [member] = client.members()
    assert member["ID"] == status["header"]["member_id"], (member, status)


def leases(client):
    lease = client.lease(ttl=1000)
    client.put("leased", "1", lease=lease)
    assert lease.keys() == [b"leased"]
    assert 990 < lease.refresh() <= 1000
    assert 990 < lease.ttl() <= 1000
    assert lease.revoke()
    assert client.get("leased") == []
    assert lease.ttl() == -1


def locks(client):
    with client.lock("one", ttl=100) as lock:
        assert lock.is_acquired()
        other = client.lock("one", ttl=100)
        assert not other.acquire()
    assert other.acquire() and other.release()


def watches(client):
    revision = int(client.get("b", metadata=True)[0][1]["mod_revision"])
    events, cancel = client.watch_prefix("w/", start_revision=revision)
    client.put("w/1", "1")
    client.delete("w/1")
    assert next(events)["kv"]["value"] == b"1"
    assert next(events)["type"] == "DELETE"
    cancel()
    # Watch from a revision before the put, so that the event arrives even if the put runs first.
    threading.Thread(target=client.put, args=("once", "1")).start()
    assert client.watch_once("once", timeout=30, start_revision=revision)["kv"]["value"] == b"1"


def errors(client):
    try:
        client.get("b", revision=1 << 40)
    except exceptions.Etcd3Exception as error:
        assert "required revision is a future revision" in str(error.args) + error.detail_text, error
    else:
        raise AssertionError("a revision to come is no error")


def connect():
    host, port = os.environ.get("STELE_ENDPOINT", "127.0.0.1:2379").rsplit(":", 1)
    authority = os.environ.get("STELE_CA")
    if not authority:
        return etcd3gw.client(host=host, port=int(port), timeout=30)
    client = etcd3gw.client(host=host, port=int(port), timeout=30, protocol="https", ca_cert=authority)
    # Ignore the environment, because a CA bundle set there would override our CA file.
    client.session.trust_env = False
    # etcd3gw has no login support, so its users add the token to its session.
    login = {"name": "root", "password": os.environ["STELE_PASSWORD"]}
    answer = client.post(client.get_url("/auth/authenticate"), json=login)
    client.session.headers["Authorization"] = answer["token"]
    return client


def main():
    client = connect()
    for step in (keys, cluster, leases, locks, watches, errors):
        step(client)
        print("ok", step.__name__)


main()
