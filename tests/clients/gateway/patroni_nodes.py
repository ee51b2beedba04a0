"""Runs two Patroni nodes without PostgreSQL.

Patroni's own etcd v3 classes create a cluster, elect a leader, hand over leadership and watch
each other's changes, all through the JSON gateway.

STELE_ENDPOINT names the server (default 127.0.0.1:2379). If STELE_CA names a CA file, the
client uses TLS and logs in as root with STELE_PASSWORD.
Fails at the first difference from etcd.
"""

import logging
import os
import time

from patroni.dcs import get_dcs

ENDPOINT = os.environ.get("STELE_ENDPOINT", "127.0.0.1:2379")
# How long to wait for a change to arrive through a watch on a slow machine.
PATIENCE_SECONDS = 30

ETCD3 = {"hosts": [ENDPOINT]}
if "STELE_CA" in os.environ:
    ETCD3 |= {"protocol": "https", "cacert": os.environ["STELE_CA"]}
    ETCD3 |= {"username": "root", "password": os.environ["STELE_PASSWORD"]}


def node(name):
    """Creates a node from a Patroni configuration."""
    return get_dcs(
        {
            "scope": "batman",
            "namespace": "/service/",
            "name": name,
            "ttl": 30,
            "loop_wait": 10,
            "retry_timeout": 10,
            # Pass a copy, because Patroni modifies it.
            "etcd3": dict(ETCD3),
        }
    )


def seen(dcs, is_wanted):
    """Waits until the node's view of the cluster satisfies `is_wanted`, and returns it."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        cluster = dcs.get_cluster()
        if is_wanted(cluster):
            return cluster
        assert time.monotonic() < deadline, cluster
        time.sleep(0.05)


def leader_is(name):
    return lambda cluster: (cluster.leader.name if cluster.leader else None) == name


def founding(first, second):
    assert first.initialize(create_new=True, sysid="7")
    assert not second.initialize(create_new=True, sysid="8")
    assert first.set_config_value('{"ttl":30}')
    for dcs in (first, second):
        data = {"role": "replica", "state": "running", "conn_url": "postgres://a/", "api_url": "http://a/"}
        assert dcs.touch_member(data)
    cluster = seen(second, lambda cluster: len(cluster.members) == 2)
    assert cluster.initialize == "7", cluster
    assert cluster.config.data == {"ttl": 30}, cluster
    assert sorted(member.name for member in cluster.members) == ["first", "second"]


def election(first, second):
    assert first.attempt_to_acquire_leader()
    assert not second.attempt_to_acquire_leader()
    cluster = seen(first, leader_is("first"))
    assert first.update_leader(cluster, 42)
    cluster = seen(second, lambda cluster: cluster.status.last_lsn == 42)
    assert cluster.leader.name == "first", cluster


def handing_over(first, second):
    assert second.manual_failover("first", "second")
    cluster = seen(first, lambda cluster: cluster.failover is not None)
    assert cluster.failover.candidate == "second", cluster
    second.event.clear()
    assert first.delete_leader(cluster.leader)
    # The watch must wake the other node before the timeout.
    assert second.watch(None, PATIENCE_SECONDS)
    seen(second, leader_is(None))
    assert second.attempt_to_acquire_leader()
    cluster = seen(first, leader_is("second"))
    assert not first.update_leader(cluster, 43), "who has handed over leads no more"


def the_end(first, second):
    assert first.delete_cluster()
    cluster = seen(second, lambda cluster: cluster.initialize is None)
    assert not cluster.members, cluster


def main():
    # Silence the error that Patroni logs when it restarts its watch after a failed write.
    logging.getLogger("patroni").addHandler(logging.NullHandler())
    nodes = node("first"), node("second")
    for step in (founding, election, handing_over, the_end):
        step(*nodes)
        print("ok", step.__name__)


main()
