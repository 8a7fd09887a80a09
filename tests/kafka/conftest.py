"""Each test gets nodes of its own."""

import pytest
from nodes import Cluster


@pytest.fixture
def start(tmp_path, request):
    def start(count, *options):
        cluster = Cluster(tmp_path, count, options)
        request.addfinalizer(cluster.stop)
        cluster.start(*cluster.grpc)
        return cluster

    return start


@pytest.fixture
def node(start):
    return start(1)
