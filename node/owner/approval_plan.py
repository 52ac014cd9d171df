"""Plans a site's whole part in a task: the consents, and the steps that prepare its code and its data.

Commands, the dashboard and Python all get a task's consents and warnings from `plan_approval`, which changes nothing.
`actions.approval` takes the steps.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from bflnode.consensus.codec.keys import account_text
from bflnode.fl.data.manifest import RECIPE_PREFIX, EncoderSpec
from bflnode.fl.encoders.catalogue import built_in
from bflnode.fl.encoders.checkpoint import EncoderError
from bflnode.fl.encoders.store import REPOSITORY, installed_checkpoint
from bflnode.fl.recipes.folder import hash_mismatch, recipe_digest
from bflnode.fl.recipes.installation import RecipeError
from bflnode.fl.recipes.process import interpreter
from bflnode.fl.recipes.settings import declared_settings, resolve_settings, settings_summary
from bflnode.node.ingest.recipes import NodeConfig, RecipeStore
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.disclosure.consent import needed_consents
from bflnode.node.privacy.disclosure.task_consents import CODE, NO_PRIVACY, TASK_CONSENTS
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.policy import PolicyError
from bflnode.node.privacy.preparation import manifest_model

from .approvals import (
    Choices,
    PreparedApproval,
    dataset_findings,
    missing_consents,
    prepare_chosen,
    recipe_warnings,
    resolve_dataset,
)
from .binding import SeveralDatasetsError, choose_dataset, fits
from .embedding import Embedding, plan_embedding
from .enrolment import Consent, gate_refusal
from .risk_list import Risk, task_risks

DOWNLOAD = "download"
EMBEDDING = "embedding"
STEPS = (DOWNLOAD, EMBEDDING)
"""Consents to steps before an approval. The gate does not know them."""


@dataclass(frozen=True, slots=True)
class FrontEnd:
    """The way in which an approval gets its consents.

    Attributes:
        withheld: the consents that it cannot give. A task that needs one of them is refused.
        has_options: whether the owner states consents beforehand. Then none is missing if the gate accepts those, as
            under a blanket consent. Otherwise each required consent is given for the task itself.
    """

    withheld: tuple[str, ...] = ()
    has_options: bool = False


COMMAND = FrontEnd(has_options=True)
DASHBOARD = FrontEnd(withheld=(CODE, *STEPS))
"""No page runs code or imports data."""
PROGRAM = FrontEnd(withheld=(*TASK_CONSENTS, *STEPS))
"""A testnet's program asks nobody, so it also keeps a table's default privacy."""


@dataclass(frozen=True, slots=True)
class ApprovalRequest:
    """The owner's choices.

    Attributes:
        choices: `named` may include `STEPS`.
        code: the folder of the task's recipe; by default the home's copy, if it has one.
        sandbox: whether code that this approval installs must run in the sandbox.
        python: the interpreter of that code; empty for the default of `recipe add`.
        node_config: the site's settings for that code.
        front_end: limits the consents that the plan may add.
    """

    choices: Choices
    code: Path | None = None
    sandbox: bool = False
    python: str = ""
    node_config: NodeConfig = field(default_factory=dict)
    front_end: FrontEnd = COMMAND


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovalPlan:
    """An approval that the gate would accept.

    Attributes:
        request: the owner's, with all missing consents.
        prepared: with those consents. With an `embedding`, it is about the images' dataset, and is never recorded.
        risks: every consent of the task, with the optional ones and the steps.
        lacking: the consents that the owner has yet to give.
        other_datasets: those that the owner could name instead, if their order has decided.
        warnings: about the query, the data and the code. Every front end shows them.
        has_finding: whether one of them is an open finding on the dataset, which a terminal and a page ask about.
    """

    request: ApprovalRequest
    prepared: PreparedApproval
    risks: tuple[Risk, ...]
    lacking: tuple[Risk, ...]
    other_datasets: tuple[str, ...]
    warnings: tuple[str, ...]
    embedding: Embedding | None
    has_finding: bool = False

    def has(self, name: str) -> bool:
        """Whether the task needs a consent."""
        return any(risk.name == name for risk in self.risks)


def plan_approval(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    request: ApprovalRequest,
    ask: Callable[[Sequence[str]], str] | None = None,
) -> ApprovalPlan:
    """Find everything that a task needs at this site. Downloads nothing, runs no code, and records nothing.

    `ask` lets the owner choose among several datasets.

    Raises:
        PolicyError, DatasetError, RecipeError, EncoderError: no consent allows the task.
    """
    given, front_end, steps = request.choices, request.front_end, list[Risk]()
    stated = replace(given, named=tuple(one for one in given.named if one not in STEPS))
    choices = stated if front_end.has_options else declared_choices(gate, task, given.dataset)
    embedding = None if EMBEDDING in front_end.withheld else needed_embedding(gate, context, task, given.dataset)
    if embedding is not None:
        if embedding.problems:
            raise PolicyError("; ".join(embedding.problems))
        steps = [*_download(embedding.encoder), Risk(EMBEDDING, f"the approval will {embedding.text}")]
        gate, choices = Gate(gate.store, stand_in=embedding.dataset), replace(choices, dataset=embedding.dataset)

    choices, choice = resolve_dataset(gate, context, task, choices)
    if choice.options and ask is not None:
        choices, choice = resolve_dataset(gate, context, task, replace(choices, dataset=ask(choice.options)))
    if choice.options and not choice.refusal:  # otherwise the refusal for the missing consents names the options
        raise SeveralDatasetsError(choice.options)
    name, options, missing = choice.dataset, choice.options, list[Risk]()

    if not front_end.has_options:
        risks = task_risks(gate, context, task, name, asks_owner=True)
        missing = [risk for risk in risks if risk.is_required and risk.name not in front_end.withheld]
        choices = choices.accepting(missing, risks)
    elif gate_refusal(gate, context, task, name, choices.consent, named=choices.named):
        missing, choices = missing_consents(gate, context, task, replace(choices, dataset=name))
        choice = choose_dataset(gate, context, task, name)  # the question or the advised command names it
    prepared = prepare_chosen(gate, context, task, choices, choice)
    gate.check(context, task, prepared.entry)  # refuses a task that needs a consent which the front end cannot give

    risks, warnings, folder = [*prepared.risks, *steps], list(prepared.warnings), None
    if any(risk.name == CODE for risk in risks):
        recipes = RecipeStore(gate.store.home)
        copy = recipes.place(task.specification.architecture) / "code"
        if (folder := request.code or (copy if copy.is_dir() else None)) is not None:
            details = _code_details(gate, task, folder, request)
            risks = [replace(risk, details=details) if risk.name == CODE else risk for risk in risks]
            warnings += recipe_warnings(gate.store.home, task, folder)
    else:
        _check_unused_options(gate, task, request)
        warnings += _unused_environment(gate, task, request)
    if unneeded := [NO_PRIVACY] * (NO_PRIVACY in given.named and NO_PRIVACY not in prepared.choices.named):
        warnings.append(f"the task does not need the consent {NO_PRIVACY} for this dataset, so it is not recorded")
    lacking = {risk.name for risk in (*missing, *steps)} - given.accepted
    named = (*prepared.choices.named, *unneeded, *(step.name for step in steps))
    dataset = prepared.choices.dataset if len(gate.store.names()) > 1 and embedding is None else given.dataset
    return ApprovalPlan(
        request=replace(request, choices=replace(prepared.choices, dataset=dataset, named=named), code=folder),
        prepared=prepared,
        risks=tuple(risks),
        lacking=tuple(risk for risk in risks if risk.name in lacking),
        other_datasets=tuple(one for one in options if one != name),
        warnings=tuple(dict.fromkeys(warnings)),
        embedding=embedding,
        has_finding=bool(dataset_findings(gate, task, name)),
    )


def needed_embedding(gate: Gate, context: GateContext, task: TaskView, dataset: str) -> Embedding | None:
    """The import of remembered images, if the task has no fitting dataset. `dataset` is the owner's choice."""
    if task.takes_part or (embedding := plan_embedding(gate.store.home, task, dataset)) is None:
        return None
    if dataset:
        return None if fits(gate.store, task, dataset, is_named=True) else embedding
    return None if choose_dataset(gate, context, task).dataset else embedding


def declared_choices(gate: Gate, task: TaskView, dataset: str = "") -> Choices:
    """The consents that a task needs at every site, whatever its data."""
    consent = Consent.EXACT if task.profile.needs_exact_consent else Consent.NONE
    return Choices(dataset, consent, tuple(needed_consents(gate.store, task)))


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


def _require_hash(task: TaskView, folder: Path) -> str:
    """The hash of a folder that has the task's code; raises `RecipeError` for any other."""
    expected = task.specification.architecture.removeprefix(RECIPE_PREFIX)
    digest = recipe_digest(folder, expected=expected)
    if not digest.startswith(expected):
        raise RecipeError(
            f"{folder} has the hash {digest[:12]}, not the task's {expected[:12]}: {hash_mismatch(folder, expected)}"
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
    approval = recipes._earlier(folder, _require_hash(task, folder))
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
