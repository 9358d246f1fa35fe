"""One real node with TLS and keys for all tests, and proxies that put faults in front of it."""

import os
import uuid
from collections.abc import Callable, Iterator
from unittest import mock

import pytest
from faulty_proxy import FaultyProxy
from local_cluster import LocalCluster, start_cluster

from docent_client import Client


@pytest.fixture(scope="session")
def cluster() -> Iterator[LocalCluster]:
    with start_cluster(is_secure=True) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def environment_without_a_cluster() -> Iterator[None]:
    """Keeps the variables of whoever runs the tests from the clients."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("DOCENT_")}
    with mock.patch.dict(os.environ, variables, clear=True):
        yield


@pytest.fixture
def docent(cluster: LocalCluster) -> Iterator[Client]:
    with Client(cluster.nodes, api_key=cluster.key, ca_file=cluster.ca_file) as client:
        yield client


@pytest.fixture
def user() -> str:
    """An id that no other test uses."""
    return f"user-{uuid.uuid4().hex}"


@pytest.fixture
def start_proxy(cluster: LocalCluster) -> Iterator[Callable[..., FaultyProxy]]:
    """Starts proxies whose first requests meet the given faults."""
    proxies = []

    def start(*faults) -> FaultyProxy:
        proxies.append(FaultyProxy(cluster, faults))
        return proxies[-1]

    yield start
    for proxy in proxies:
        proxy.stop()
