"""Carries out the plan of an approval: downloads the encoder, embeds the images, installs the code, and records it."""

import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace

from bflnode.fl.data.manifest import RECIPE_PREFIX
from bflnode.fl.encoders.catalogue import built_in
from bflnode.fl.encoders.fetching import fetch_encoder
from bflnode.fl.encoders.store import installed_checkpoint
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.settings import declared_settings
from bflnode.fl.support.progress import Progress, silent
from bflnode.node.config.home import Home
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.owner.approval_plan import DOWNLOAD, ApprovalPlan
from bflnode.node.owner.approvals import PreparedApproval, open_task, prepare_approval
from bflnode.node.owner.embedding import Embedding
from bflnode.node.owner.enrolment import check_base_model
from bflnode.node.privacy.disclosure.task_consents import CODE
from bflnode.node.privacy.ledger import LedgerEntry
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.privacy.preparation import manifest_model
from bflnode.node.queries.reader import open_reader
from bflnode.node.support.formatting import short
from bflnode.node.support.wait_notices import long_step

from .datasets import open_gate
from .errors import OperationError
from .importing.dataset import Imported, NewDataset, import_dataset


def carry_out(
    plan: ApprovalPlan,
    *,
    reviewed: LedgerEntry | None = None,
    notify: Callable[[str], None],
    progress: Progress = silent,
    confirm: Callable[[], bool] | None = None,
) -> PreparedApproval:
    """Take a plan's steps, and record the approval. The caller has the owner's consent to all of `plan.request`.

    After a failure or an interrupt, neither the task nor its code is approved. An installed encoder and a completely
    embedded dataset stay. `reviewed` is as in `PreparedApproval.record`. Raises as `plan_approval` does.

    The consent does not cover the import's privacy warnings: `confirm` asks again; without it, they are a refusal.
    """
    prepared = plan.prepared
    prepared.check()  # the policy may have changed during the question
    if plan.embedding is not None:
        prepared, reviewed = _embedded(plan, plan.embedding, notify, progress, confirm), None
    gate, task, name = prepared.gate, prepared.task, prepared.entry.dataset
    with ExitStack() as stack:
        if plan.has(CODE):
            stack.enter_context(_installed_code(plan, notify))
        if task.profile.needs_code_approval and not task.takes_part and manifest_model(gate.store.home, task):
            with long_step(notify, "building the model to compare its frozen weights with the task's"):
                check_base_model(gate, task, name)
        prepared.record(reviewed)
    return prepared


def embed(home: Home, plan: Embedding, task: str, *, progress: Progress = silent) -> Imported:
    """Import a plan's images as `data add --task` does. `task` is published, and its encoder is installed.

    Raises:
        HomeError: the plan has problems, or as `import_dataset`.
    """
    if plan.problems:
        raise OperationError("; ".join(plan.problems))
    new = NewDataset(name=plan.name, source=plan.source, task=task, policy=plan.policy)
    return import_dataset(home, new, progress=progress)


def _embedded(
    plan: ApprovalPlan,
    embedding: Embedding,
    notify: Callable[[str], None],
    progress: Progress,
    confirm: Callable[[], bool] | None,
) -> PreparedApproval:
    """Embed the images, and prepare the approval for the new dataset. The task may have moved on meanwhile."""
    home, key, encoder = plan.prepared.gate.store.home, plan.prepared.task.key, embedding.encoder
    if plan.has(DOWNLOAD):
        pinned = built_in(encoder.digest)
        with long_step(notify, f"downloading the encoder {encoder.name}"):
            fetch_encoder(pinned.spec.name if pinned else encoder.name)
        installed_checkpoint(encoder)  # the repository may have other files than the task's
    imported = embed(home, embedding, key, progress=progress)
    for warning in imported.warnings:
        notify(f"Warning: {warning}")
    notify(f"added dataset {embedding.name}")
    has_doubts = len(imported.warnings) > bool(imported.withdrawn_rows)  # one only reports the rows left out
    if has_doubts and not (confirm and confirm()):
        command = f"bflnode task approve {short(key)} --data {embedding.name} {plan.prepared.choices.options()}"
        raise PolicyError(f"check the warnings about the new dataset {embedding.name}, then run `{command.strip()}`")
    with open_reader(home) as reader:
        gate, context = open_gate(home, reader)
        task = open_task(reader, context, key)
    return prepare_approval(gate, context, task, replace(plan.prepared.choices, dataset=embedding.name))


@contextmanager
def _installed_code(plan: ApprovalPlan, notify: Callable[[str], None]) -> Iterator[None]:
    """Approve the task's code as `recipe add` does, and take that back unless the block completes."""
    prepared, folder = plan.prepared, plan.request.code
    assert folder is not None, "the caller has asked for the folder"
    recipes = RecipeStore(prepared.gate.store.home)
    architecture = prepared.task.specification.architecture
    earlier = next((one for one in recipes.approvals() if one.architecture_id == architecture), None)
    has_defaults = all(one.default is not None for one in declared_settings(folder).values())
    with ExitStack() as undo:
        undo.callback(recipes._restore, architecture, earlier)
        with long_step(notify, "installing the recipe, building its model, and running it to count the samples"):
            try:
                recipes.add(
                    folder,
                    [prepared.entry.dataset],
                    python=plan.request.python,
                    node_config=plan.request.node_config,
                    expected=architecture.removeprefix(RECIPE_PREFIX),
                    sandbox=plan.request.sandbox or None,
                    builds=has_defaults and (folder / "recipe.py").is_file(),
                )
            except RecipeError as error:
                if error.fault is None:  # the code has not run
                    raise
                words = ["bflnode", "recipe", "add", str(folder), "--data", prepared.entry.dataset]
                command = shlex.join([*words, *["--sandbox"] * plan.request.sandbox, "--python", "PYTHON"])
                advice = f"If it needs another environment, or --node-config, first run `{command}`"
                raise RecipeError(f"{str(error).rstrip('.')}. {advice}", error.output, error.fault) from error
        yield
        undo.pop_all()
