"""Reads kube-apiserver's own counters, which cover the calls of all components."""

import http.client
import re
from collections import Counter

from servers import NotYet
from traffic import Api

LABEL = re.compile(r'(\w+)="([^"]*)"')
CALLS = "calls of all clients"
FAILED_CALLS = "failed calls of all clients (429, 5xx)"
CACHE_RELISTS = "relists by kube-apiserver's caches"
# Informers list all namespaces, and the test's own clients never do. This also counts a restarted
# component's first lists, and a few periodic ones.
CLIENT_RELISTS = "relists by clients (cluster-wide lists)"
COUNTERS = (CALLS, FAILED_CALLS, CACHE_RELISTS, CLIENT_RELISTS)


def read_counters(api: Api) -> Counter[str]:
    counters: Counter[str] = Counter()
    for line in scrape(api).splitlines():
        name, _, rest = line.partition("{")
        if name == "apiserver_watch_cache_initializations_total":
            counters[CACHE_RELISTS] += value_of(line)
        elif name == "apiserver_watch_list_duration_seconds_count":
            # An informer may get its list as the first events of a watch.
            counters[CLIENT_RELISTS] += value_of(line)
        elif name == "apiserver_request_total":
            labels = dict(LABEL.findall(rest))
            counters[CALLS] += value_of(line)
            if labels["code"] == "429" or labels["code"].startswith("5"):
                counters[FAILED_CALLS] += value_of(line)
            if labels["verb"] == "LIST" and labels["scope"] == "cluster":
                counters[CLIENT_RELISTS] += value_of(line)

    # Each is positive after a start. A renamed metric must not pass for a perfect result.
    for counter in (CALLS, CACHE_RELISTS, CLIENT_RELISTS):
        if counters[counter] == 0:
            raise NotYet(f"kube-apiserver's metrics show no {counter}")
    return counters


def scrape(api: Api) -> str:
    try:
        response = api.open("GET", "/metrics")
        text = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        api.connection.close()
        raise NotYet(f"GET /metrics: {error!r}") from None
    if response.status != 200:
        raise NotYet(f"GET /metrics: {response.status} {text}")
    return text


def value_of(line: str) -> int:
    return int(float(line.split()[-1]))
