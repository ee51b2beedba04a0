"""A small client of the JSON gateway. It never retries."""

import base64
import json
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

# The suite has a network of its own, and runs one server at a time.
ADDRESS = "127.0.0.1:23790"
# Long enough for an emulated CPU on a busy machine, but it still catches a hang.
PATIENCE_SECONDS = 60

Message = dict[str, Any]


class Client:
    """One connection."""

    def __init__(self) -> None:
        self.connection = HTTPConnection(ADDRESS, timeout=PATIENCE_SECONDS)

    def call(self, method: str, **request: object) -> Message:
        [response] = self.stream(method, **request)
        return response

    def stream(self, method: str, **request: object) -> Iterator[Message]:
        body = json.dumps(request, default=lambda data: base64.b64encode(data).decode())
        with self.send("POST", f"/v3/{method}", body) as response:
            yield from map(json.loads, response)

    def send(self, verb: str, path: str, body: str | None = None) -> HTTPResponse:
        self.connection.request(verb, path, body)
        response = self.connection.getresponse()
        if response.status != 200:
            raise HTTPException(f"{path} returned {response.status}: {response.read().decode()}")
        return response

    def close(self) -> None:
        self.connection.close()


def call(method: str, **request: object) -> Message:
    with closing(Client()) as client:
        return client.call(method, **request)


def get(path: str) -> str:
    with closing(Client()) as client:
        return client.send("GET", path).read().decode()
