"""The model files that the dashboard offers. `bflnode.load_model` reads each of them."""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from bflnode.node.actions.errors import OperationError
from bflnode.node.api.learning_types import Model, Task
from bflnode.node.api.site_model_types import LOCAL_ONLY
from bflnode.node.config.home import Home

EXPORT_TIMEOUT_S = 600.0
"""An own model's export starts its recipe, and a table's is fine-tuned first."""


def shared_file(home: Home, found: Model, task: Task) -> bytes:
    """A model of the chain as `bflnode task result` writes it, with an own model's code."""
    from bflnode.node.models.class_sources import class_name_files
    from bflnode.node.models.model_code import with_code
    from bflnode.node.models.model_files import complete_description, with_description
    from bflnode.node.privacy.datasets.store import DatasetStore

    from .file_contents import global_description
    from .local_models import stored_path

    description = complete_description(found, class_name_files(home, DatasetStore.of(home).sets, found))
    description, _ = with_code(global_description(home, found, description, task=task), home, None)
    return with_description(Path(stored_path(found)).read_bytes(), description)


def served_file(home: Home, found: Model) -> bytes:
    """A task's model in service. `bflnode model export` makes it, so that the node's process needs no torch.

    Raises:
        OperationError: with the command's message.
    """
    is_local = "site" in found and found["site"]["served"] == LOCAL_ONLY
    with TemporaryDirectory(prefix="export-", dir=home.own_models.parent) as folder:
        file = Path(folder, "model.safetensors")
        words = ["model", "export", "--home", str(home.root.absolute()), "--task", found["task"], "-o", str(file)]
        command = [sys.executable, "-P", "-m", "bflnode.node.cli", *words, *["--which", LOCAL_ONLY] * is_local]
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=EXPORT_TIMEOUT_S, check=False
            )
        except subprocess.TimeoutExpired as error:
            advice = f"run `bflnode model export --task {found['task'][:12]}` on the node's machine"
            raise OperationError(f"the export takes longer than {EXPORT_TIMEOUT_S:g} s: {advice}") from error
        if done.returncode:
            raise OperationError(f"the model was not exported: {' '.join(done.stderr.split())}")
        return file.read_bytes()
