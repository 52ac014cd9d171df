"""Site settings, metric names and client weights for the Flower and NVFlare adapters."""

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .adapter import Config
from .channel import RECEIVED_PREFIX, alert

MAX_NAMES = 2
"""Listed in a warning, which has to fit on a few lines."""

_STANDARD_METRIC = re.compile(r"(?:(?:train|eval|val|test)[-_])?(loss|acc|accuracy)")


def is_nvflare(folder: Path) -> bool:
    """Whether a folder without a recipe.py is an NVFlare job. A job that wraps a Flower app counts as that app."""

    def mentions(package: bytes, *names: str) -> bool:
        return any((folder / name).is_file() and package in (folder / name).read_bytes() for name in names)

    is_flower = mentions(b"flwr", "client.py", "client_app.py") or mentions(b"tool.flwr", "pyproject.toml")
    return not is_flower and mentions(b"nvflare", "client.py", "job.py")


def site_settings(data: Path | None, config: Config) -> dict[str, Any]:
    """The owner's settings, in which the text `{data}` stands for the dataset's path."""
    settings = {"partition-id": 0, "num-partitions": 1, **config.node_config, "data-path": "{data}"}
    path = str(data or "")
    if "args" in settings:  # a script's command line, in which the path must stay one word
        settings["args"] = shlex.join(word.replace("{data}", path) for word in shlex.split(str(settings["args"])))
    return {key: value.replace("{data}", path) if isinstance(value, str) else value for key, value in settings.items()}


def with_standard_names(given: dict[str, float]) -> dict[str, float]:
    """The metrics, by their own names. Those such as `eval_loss` and `eval_acc` are also `loss` and `accuracy`."""
    metrics = dict(given)
    for name in sorted(metrics, key=lambda name: name.startswith("train")):
        match = _STANDARD_METRIC.fullmatch(name)
        if match and (standard := "loss" if match[1] == "loss" else "accuracy") not in metrics:
            metrics[standard] = metrics[name]
    if metrics.get("accuracy", 0) > 1:
        metrics["accuracy_percent"] = metrics.pop("accuracy")
    return metrics


def split_received(training: Mapping[str, float]) -> tuple[dict[str, float], dict[str, float]]:
    """Separate the metrics of the received model, which an NVFlare script reports with training, from the others."""
    marked = {name for name in training if name.startswith(RECEIVED_PREFIX)}
    received = {name.removeprefix(RECEIVED_PREFIX): value for name, value in training.items() if name in marked}
    return received, {name: value for name, value in training.items() if name not in marked}


def note_weight(file: Path, weight: float | None, key: str = "weight") -> None:
    """Warn if a client's weight, which it reports as `key`, changes during a task."""
    if not file.exists():
        replace_file(file, str(weight).encode())
    elif (first := file.read_text()) != str(weight):
        print(f"The client reported the weight {first}, and now {weight}.")
        alert(
            f"the client's {key} changes between rounds, but the task weights the site in every round by the value "
            "that it registered with, even in a round for which it reports 0"
        )


def source_text(*excluded: str) -> str:
    """The Python code in the recipe's folder, without the named files."""
    paths = sorted(set(Path().rglob("*.py")) - set(map(Path, excluded)))
    return "\n".join(path.read_text(errors="replace") for path in paths if path.is_file())


def with_options(arguments: list[str], settings: Mapping[str, Any]) -> list[str]:
    """A command line with the task's settings last, where argparse prefers them. A boolean is a flag."""
    flags = {f"--{name}": value for name, value in settings.items() if isinstance(value, bool)}
    options = [f"--{name}={value}" for name, value in settings.items() if not isinstance(value, bool)]
    return [word for word in arguments if word not in flags] + [flag for flag in flags if flags[flag]] + options


def name_list(names: Sequence[str]) -> str:
    """The first names, and the number of the others."""
    return ", ".join(names[:MAX_NAMES]) + (f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else "")


def replace_file(path: Path, content: bytes) -> None:
    """Write a file atomically."""
    partial = path.with_suffix(".partial")
    with partial.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    partial.replace(path)
