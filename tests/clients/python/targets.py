"""Tests unusual targets with gRPC's C core, which Python, C++, Ruby and PHP use.

The library sends the target as the authority of each call, even if it is a list of addresses or
an escaped path.

STELE_ENDPOINTS contains two addresses of the server, separated by a comma, and STELE_SOCKET its
Unix socket. Fails at the first difference from etcd.
"""

import os
import queue

import grpc
from etcd3 import etcdrpc

# A generous timeout. Every call here succeeds or fails at once.
TIMEOUT_SECONDS = 60


def put_get_watch(name, target):
    key = f"targets/{name}".encode()
    # Ignore any proxy from the environment, since the server is local.
    with grpc.insecure_channel(target, options=[("grpc.enable_http_proxy", 0)]) as channel:
        kv = etcdrpc.KVStub(channel)
        put = kv.Put(etcdrpc.PutRequest(key=key, value=b"1"), timeout=TIMEOUT_SECONDS)
        got = kv.Range(etcdrpc.RangeRequest(key=key), timeout=TIMEOUT_SECONDS)
        assert [each.value for each in got.kvs] == [b"1"], got

        create = etcdrpc.WatchCreateRequest(key=key, start_revision=put.header.revision)
        # Keep the request stream open for the duration of the watch.
        requests = queue.Queue()
        requests.put(etcdrpc.WatchRequest(create_request=create))
        events = []
        for response in etcdrpc.WatchStub(channel).Watch(iter(requests.get, None), timeout=TIMEOUT_SECONDS):
            events.extend(response.events)
            if events:
                break
        requests.put(None)
        assert [each.kv.value for each in events] == [b"1"], events


def main():
    targets = {
        "two addresses": f"ipv4:{os.environ['STELE_ENDPOINTS']}",
        "a unix socket": f"unix:{os.environ['STELE_SOCKET']}",
    }
    for name, target in targets.items():
        put_get_watch(name, target)
        print("ok", name, flush=True)
    print(f"python grpc: {len(targets)} of {len(targets)} passed")


main()
