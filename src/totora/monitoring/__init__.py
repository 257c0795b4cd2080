"""Metrics, health checks and a page that shows the state of the cluster.

- `exposition`: writes metrics as text for Prometheus, in two formats: OpenMetrics 1.0, and the older text format 0.0.4.
- `health`: whether a node has caught up with its cluster.
- `monitor`: publishes the state of a node over HTTP, for Prometheus, load balancers and people.
"""

from ..raft.node.health.delays import Second
from ..raft.node.health.measures import LoggedEvent
from ..raft.node.health.metrics import Metric, Sample
from .monitor import Listening, Monitor

__all__ = ["Listening", "LoggedEvent", "Metric", "Monitor", "Sample", "Second"]
