"""Fixtures for pytest, which loads this module by its entry point. No cluster starts until a test requests one."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest

from ._cluster import Cluster, ConfigValue
from ._program import OdradekError


@pytest.fixture(scope="session")
def odradek_config() -> Mapping[str, ConfigValue]:
    """Configs for the clusters of the other fixtures. Override it in conftest.py, with the scope "session"."""
    return {}


@pytest.fixture(scope="session")
def odradek_registry() -> bool:
    """Whether the clusters serve a schema registry, at `.schema_registry`. Override it as `odradek_config`."""
    return False


@pytest.fixture(scope="session")
def odradek_cluster(odradek_config: Mapping[str, ConfigValue], odradek_registry: bool) -> Iterator[Cluster]:
    """A cluster that all tests share; `.bootstrap` is its address. Each worker of pytest-xdist starts its own."""
    yield from running(Cluster(config=odradek_config, registry=odradek_registry))


@pytest.fixture
def odradek_fresh_cluster(odradek_config: Mapping[str, ConfigValue], odradek_registry: bool) -> Iterator[Cluster]:
    """An empty cluster for this test alone."""
    yield from running(Cluster(config=odradek_config, registry=odradek_registry))


@pytest.fixture
def odradek_topic(odradek_cluster: Cluster, request: pytest.FixtureRequest) -> Iterator[str]:
    """The name of a new topic in `odradek_cluster`. The topic is deleted after the test."""
    name = f"{re.sub(r'[^A-Za-z0-9]+', '-', request.node.name)[:100].strip('-')}-{uuid.uuid4().hex[:12]}"
    with reported():
        odradek_cluster.create_topic(name)
    yield name
    with reported():
        odradek_cluster.delete_topic(name)


def running(cluster: Cluster) -> Iterator[Cluster]:
    with reported():
        cluster.start()
    yield cluster
    with reported():
        cluster.stop()


@contextmanager
def reported() -> Iterator[None]:
    """Shows the program's message without this package's stack frames."""
    try:
        yield
    except OdradekError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
