"""Writes a trial's options as a command line. It is the inverse of `cli.testnets.options.parse_options`."""

import shlex
from pathlib import Path
from typing import Any

from bflnode.fl.tables.draft.draft_options import DraftOptions
from bflnode.fl.tables.schemas.columns import text_of
from bflnode.fl.tables.schemas.schema_text import toml_value
from bflnode.node.tasks.task_file import flatten
from bflnode.node.testnets.folder import TestnetOptions
from bflnode.node.testnets.task import flag_spelling

_FLAGS = ("architecture", "encoder", "text", "recipe", "solver", "epsilon", "rounds", "pay", "training.learning_rate")
"""The settings that are written as flags. All others take `--set`."""


def trial_command(options: TestnetOptions, *, keep: str = "") -> str:
    """The `testnet run` for options with `data` or `sites`, quoted for a POSIX shell in the working directory."""
    has_count = options.data and options.validators != TestnetOptions().validators
    values = {
        "--data": _short_path(options.data),
        "--sites": _short_path(options.sites),
        "--keep": _short_path(keep),
        "--outcome": options.target,
        "--unit": options.unit,
        "--labels": _short_path(options.labels),
        "--image-column": options.image_column,
        "-v": has_count and options.validators,
        "--clients": options.clients,
        "--faulty": options.faulty,
        "--alpha": options.data and options.alpha,
        "--base-port": options.base_port,
        "--python": options.python,
    }
    words = [word for flag, value in values.items() if value for word in (flag, str(value))]
    words += [f"--cut={text_of(cut)}" for cut in options.cuts]
    words += [*DraftOptions(**options.drafting).arguments(), *["--no-control"] * (not options.control)]
    if TestnetOptions().sandbox and not options.sandbox:
        words.append("--no-sandbox")
    words += [f"--sandbox-read={path}" for path in options.readable]
    for key, value in options.node_config.items():
        words += ["--node-config", f"{key}={toml_value(value)}"]
    for key, value in flatten(options.agreed).items():
        words += _setting_words(key, value)
    return shlex.join(["bflnode", "testnet", "run", *words])


def _setting_words(key: str, value: Any) -> list[str]:
    return [flag_spelling(key), str(value)] if key in _FLAGS else ["--set", f"{key}={toml_value(value)}"]


def _short_path(source: str) -> str:
    """Relative to the working directory, unless a colon could then be read as in `KIND:PATH`."""
    path = Path(source)
    return str(path.relative_to(Path.cwd())) if ":" not in source and path.is_relative_to(Path.cwd()) else source
