"""A cluster for Apache Kafka's clients in one child process. `Cluster` starts and stops it."""

import pkgutil

from ._cluster import Cluster, ConfigValue
from ._program import OdradekError, find_program

__all__ = ["Cluster", "ConfigValue", "OdradekError", "find_program"]

# protoc generates the admin API's client into a directory of this name, which this package would hide.
__path__ = pkgutil.extend_path(__path__, __name__)
