"""Writes metrics as text for Prometheus, in two formats: OpenMetrics 1.0, and the older text format 0.0.4."""

from collections.abc import Iterable
from typing import Final

from ..raft.node.health.metrics import Metric, Sample

OPENMETRICS: Final = "application/openmetrics-text; version=1.0.0; charset=utf-8"
TEXT: Final = "text/plain; version=0.0.4; charset=utf-8"

_UNITS: Final = ("seconds", "bytes")
_ESCAPED: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})
_ESCAPED_HELP: Final = str.maketrans({"\\": r"\\", "\n": r"\n"})


def to_openmetrics(metrics: Iterable[Metric]) -> str:
    """Return the metrics in the OpenMetrics format. Metrics without samples are left out."""
    lines: list[str] = []
    for metric in metrics:
        if metric.samples:
            lines.append(f"# TYPE {metric.name} {metric.kind}")
            lines += [f"# UNIT {metric.name} {unit}" for unit in _UNITS if metric.name.endswith(f"_{unit}")]
            lines.append(f"# HELP {metric.name} {metric.help.translate(_ESCAPED)}")
            lines += [_line(metric.name, sample) for sample in metric.samples]
    return "\n".join((*lines, "# EOF\n"))


def to_text(metrics: Iterable[Metric]) -> str:
    """Return the metrics in the text format 0.0.4.

    It knows no information metrics, and the names of counters include `_total`.
    """
    lines: list[str] = []
    for metric in metrics:
        if metric.samples:
            suffix = {"counter": "_total", "info": "_info"}.get(metric.kind, "")
            kind = "gauge" if metric.kind == "info" else metric.kind
            lines.append(f"# HELP {metric.name}{suffix} {metric.help.translate(_ESCAPED_HELP)}")
            lines.append(f"# TYPE {metric.name}{suffix} {kind}")
            lines += [_line(metric.name, sample) for sample in metric.samples]
    return "\n".join((*lines, ""))


def _line(name: str, sample: Sample) -> str:
    labels = ",".join(f'{label}="{text.translate(_ESCAPED)}"' for label, text in sample.labels.items())
    value = float(sample.value)
    number = str(int(value)) if value.is_integer() else repr(value)
    return f"{name}{sample.suffix}{f'{{{labels}}}' if labels else ''} {number}"
