"""A cluster for Apache Kafka's clients in one child process. `Cluster` starts and stops it."""

from ._cluster import Cluster, ConfigValue
from ._program import OdradekError, find_program

__all__ = ["Cluster", "ConfigValue", "OdradekError", "find_program"]
