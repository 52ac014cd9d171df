"""A site's whole part in a task: the consents, and the steps that prepare its code and its data.

`plan_approval` lists them and changes nothing. `carry_out` takes the steps and records the approval.
"""

import shlex
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.manifest import RECIPE_PREFIX, EncoderSpec
from bflnode.fl.encoders.catalogue import built_in
from bflnode.fl.encoders.checkpoint import EncoderError
from bflnode.fl.encoders.fetching import fetch_encoder
from bflnode.fl.encoders.store import REPOSITORY, installed_checkpoint
from bflnode.fl.recipes.folder import recipe_digest, recipe_name
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.process import interpreter
from bflnode.fl.recipes.settings import declared_settings, resolve_settings, settings_summary
from bflnode.fl.support.progress import Progress, silent
from bflnode.node.data.recipes import NodeConfig, RecipeStore
from bflnode.node.formatting import short
from bflnode.node.privacy.context import Context, TaskView
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.privacy.disclosure._task_consents import CODE, NO_PRIVACY
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.owner._binding import SeveralDatasetsError, choose_dataset, fits
from bflnode.node.privacy.owner.enrolment import check_base_model
from bflnode.node.privacy.owner.risk_list import Risk
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.privacy.preparation import manifest_model
from bflnode.node.queries.reader import open_reader
from bflnode.node.state.privacy_ledger import Entry
from bflnode.node.stewardship._missing_consents import MissingConsentsError
from bflnode.node.stewardship.approvals import Choices, PreparedApproval, _recipe_warnings, open_task, prepare_approval
from bflnode.node.wait_notices import long_step

from ._embedding import Embedding, embed, plan_embedding
from .datasets import open_gate

DOWNLOAD = "download"
EMBEDDING = "embedding"
STEPS = (DOWNLOAD, EMBEDDING)
"""Consents to steps before an approval. The gate does not know them."""


@dataclass(frozen=True, slots=True)
class ApprovalRequest:
    """The owner's choices.

    Attributes:
        choices: `named` may include `STEPS`.
        code: the folder of the task's recipe; by default the home's copy, if it has one.
        sandbox: whether code that this approval installs must run in the sandbox.
        python: the interpreter of that code; empty for the default of `recipe add`.
        node_config: the site's settings for that code.
    """

    choices: Choices
    code: Path | None = None
    sandbox: bool = False
    python: str = ""
    node_config: NodeConfig = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovalPlan:
    """An approval that the gate would accept.

    Attributes:
        request: the owner's, with all missing consents.
        prepared: with those consents. With an `embedding`, it is about the images' dataset, and is never recorded.
        risks: every consent of the task, with the optional ones and the steps.
        lacking: the consents that the owner has yet to give.
        other_datasets: those that the owner could name instead, if their order has decided.
        warnings: about the query, the data and the code.
    """

    request: ApprovalRequest
    prepared: PreparedApproval
    risks: tuple[Risk, ...]
    lacking: tuple[Risk, ...]
    other_datasets: tuple[str, ...]
    warnings: tuple[str, ...]
    embedding: Embedding | None

    def has(self, name: str) -> bool:
        """Whether the task needs a consent."""
        return any(risk.name == name for risk in self.risks)


class _ImageStore(DatasetStore):
    """Lets a dataset of images stand for its embeddings, which will have its people and its restrictions."""

    def misfit(self, *_: object, **_options: object) -> str:
        return ""


def plan_approval(
    gate: Gate,
    context: Context,
    task: TaskView,
    request: ApprovalRequest,
    ask: Callable[[Sequence[str]], str] | None = None,
) -> ApprovalPlan:
    """Find everything that a task needs at this site. Downloads nothing, runs no code, and records nothing.

    `ask` lets the owner choose among several datasets.

    Raises:
        PolicyError, DatasetError, RecipeError, EncoderError: no consent allows the task.
    """
    given = request.choices
    choices = replace(given, named=tuple(one for one in given.named if one not in STEPS))
    steps: list[Risk] = []
    if (embedding := needed_embedding(gate, context, task, given.dataset)) is not None:
        if embedding.problems:
            raise PolicyError("; ".join(embedding.problems))
        steps = [*_download(embedding.encoder), Risk(EMBEDDING, f"the approval will {embedding.text}")]
        store = _ImageStore.of(gate.store.home)
        store.ledger = gate.ledger
        gate, choices = Gate(store), replace(choices, dataset=embedding.dataset)
    prepared, missing = _with_all_consents(gate, context, task, choices, ask)
    risks, folder = [*prepared.risks, *steps], None
    query = prepared.offer.get("query")
    warnings = [*(query["warnings"] if query else ()), *prepared.offer.get("warnings", ())]
    if any(risk.name == CODE for risk in risks):
        recipes = RecipeStore(gate.store.home)
        copy = recipes.place(task.specification.architecture) / "code"
        if (folder := request.code or (copy if copy.is_dir() else None)) is not None:
            details = _code_details(gate, task, folder, request)
            risks = [replace(risk, details=details) if risk.name == CODE else risk for risk in risks]
            warnings += _recipe_warnings(gate.store.home, task, folder)
    else:
        _check_unused_options(gate, task, request)
        warnings += _unused_environment(gate, task, request)
    if unneeded := [NO_PRIVACY] * (NO_PRIVACY in given.named and NO_PRIVACY not in prepared.choices.named):
        warnings.append(f"the task does not need the consent {NO_PRIVACY} for this dataset, so it is not recorded")
    lacking = {risk.name for risk in (missing.lacking if missing else ())}
    lacking |= {step.name for step in steps} - given.accepted
    named = (*prepared.choices.named, *unneeded, *(step.name for step in steps))
    dataset = prepared.choices.dataset if len(gate.store.names()) > 1 and embedding is None else given.dataset
    return ApprovalPlan(
        request=replace(request, choices=replace(prepared.choices, dataset=dataset, named=named), code=folder),
        prepared=prepared,
        risks=tuple(risks),
        lacking=tuple(risk for risk in risks if risk.name in lacking),
        other_datasets=tuple(one for one in (missing.datasets if missing else ()) if one != dataset),
        warnings=tuple(dict.fromkeys(warnings)),
        embedding=embedding,
    )


def needed_embedding(gate: Gate, context: Context, task: TaskView, dataset: str) -> Embedding | None:
    """The import of remembered images, if the task has no fitting dataset. `dataset` is the owner's choice."""
    if task.takes_part or (embedding := plan_embedding(gate.store.home, task, dataset)) is None:
        return None
    if dataset:
        return None if fits(gate.store, task, dataset, is_named=True) else embedding
    return None if choose_dataset(gate, context, task).dataset else embedding


def carry_out(
    plan: ApprovalPlan,
    *,
    reviewed: Entry | None = None,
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


def _with_all_consents(
    gate: Gate, context: Context, task: TaskView, choices: Choices, ask: Callable[[Sequence[str]], str] | None
) -> tuple[PreparedApproval, MissingConsentsError | None]:
    try:
        prepared = prepare_approval(gate, context, task, choices)
        prepared.check()
    except SeveralDatasetsError as several:
        if ask is None:
            raise
        return _with_all_consents(gate, context, task, replace(choices, dataset=ask(several.names)), None)
    except MissingConsentsError as missing:
        if ask is not None and missing.datasets:
            return _with_all_consents(gate, context, task, replace(choices, dataset=ask(missing.datasets)), None)
        complete = replace(choices._with(missing.lacking, missing.risks), dataset=missing.dataset)
        prepared = prepare_approval(gate, context, task, complete)
        prepared.check()
        return prepared, missing
    return prepared, None


def _download(encoder: EncoderSpec) -> list[Risk]:
    """The step that installs an encoder, unless it is installed. Raises `EncoderError` if it has no repository."""
    try:
        installed_checkpoint(encoder)
    except EncoderError:
        pinned = built_in(encoder.digest)
        if pinned is None and (built_in(encoder.name) or not REPOSITORY.fullmatch(encoder.name)):
            raise
        repository = pinned.repository if pinned else f"{encoder.name}, the requester's choice,"
        return [Risk(DOWNLOAD, f"the approval will download the weights of {repository} from Hugging Face")]
    return []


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
        command = f"bflnode task approve {short(key)} --data {embedding.name} {plan.prepared.choices._options()}"
        raise PolicyError(f"check the warnings about the new dataset {embedding.name}, then run `{command.strip()}`")
    with open_reader(home) as reader:
        gate, context = open_gate(home, reader)
        task = open_task(reader, context, key)
    return prepare_approval(gate, context, task, replace(plan.prepared.choices, dataset=embedding.name))


def _require_hash(task: TaskView, folder: Path) -> str:
    """The hash of a folder that has the task's code; raises `RecipeError` for any other."""
    digest, expected = recipe_digest(folder), task.specification.architecture.removeprefix(RECIPE_PREFIX)
    if not digest.startswith(expected):
        raise RecipeError(
            f"{folder} has the hash {digest[:12]}, not the task's {expected[:12]}: get the requester's exact files"
        )
    return digest


def _check_unused_options(gate: Gate, task: TaskView, request: ApprovalRequest) -> None:
    """The options on code must be true already if this approval installs none."""
    if not task.profile.needs_code_approval:
        if request.code is not None or request.sandbox:
            raise PolicyError(f"it runs no recipe: omit {'--sandbox' if request.sandbox else '--recipe'}")
        return
    if request.code is not None:
        _require_hash(task, request.code)
    if request.sandbox and not RecipeStore(gate.store.home)._approval(task.specification.architecture).sandbox:
        raise PolicyError("its recipe is approved without the sandbox: repeat `bflnode recipe add` with --sandbox")


def _unused_environment(gate: Gate, task: TaskView, request: ApprovalRequest) -> list[str]:
    """The warning if the code is approved already, with another interpreter or other settings."""
    if not (task.profile.needs_code_approval and (request.python or request.node_config)):
        return []
    approval = RecipeStore(gate.store.home)._approval(task.specification.architecture)
    has_python = not request.python or interpreter(request.python) == approval.python
    if has_python and request.node_config.items() <= approval.node_config.items():
        return []
    return [
        f"recipe {approval.name} is approved already, and trains with the interpreter and node settings of that "
        "approval: change them with --python and --node-config of `bflnode recipe add`"
    ]


def _code_details(gate: Gate, task: TaskView, folder: Path, request: ApprovalRequest) -> tuple[str, ...]:
    """Check a folder against the task without running it, and describe the approval that it would get."""
    recipes, model = RecipeStore(gate.store.home), manifest_model(gate.store.home, task)
    approval = recipes._earlier(recipe_name(folder), _require_hash(task, folder))
    python = request.python or approval.python
    approval = approval.model_copy(update={"sandbox": approval.sandbox or request.sandbox, "python": python})
    if approval.requesters and not task.is_founding and account_text(task.requester) not in approval.requesters:
        raise RecipeError(
            f"you have limited recipe {approval.name} to other requesters: change that with --requesters of "
            "`bflnode recipe add`"
        )
    if model is not None:
        resolve_settings(folder, model.manifest.recipe_settings)
    recipes.sandbox(approval)
    return (
        f"review {folder} first, because code can hide records in the weights",
        f"it {approval.reach}" + ("" if approval.sandbox else "; --sandbox prevents that"),
        *(f"tasks may set {line}" for line in settings_summary(declared_settings(folder))),
        "the code stays approved for later tasks on this dataset, until you remove the recipe",
    )


@contextmanager
def _installed_code(plan: ApprovalPlan, notify: Callable[[str], None]) -> Iterator[None]:
    """Approve the task's code as `recipe add` does, and take that back unless the block completes."""
    prepared, folder = plan.prepared, plan.request.code
    assert folder is not None, "the caller has asked for the folder"
    recipes, architecture = RecipeStore(prepared.gate.store.home), prepared.task.specification.architecture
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
