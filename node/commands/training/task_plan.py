"""Drafts a task for the chain that a node follows, and works out what publishing it would cost and require."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import click

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.specification import unsupported_choice
from bflnode.consensus.chain.terms import INITIAL_MODEL, WHOLE, task_files, terms_in_force
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.rounds.publication import price_factor
from bflnode.fl.data.manifest import FIRST_VERSION, LATEST_VERSION
from bflnode.fl.formulas.plan import Plan as AnalysisPlan
from bflnode.fl.formulas.text import plan_lines
from bflnode.fl.models.architectures import CONVNET, SPLINES
from bflnode.fl.models.forest import TREES
from bflnode.fl.models.model_file import ModelDescription, ModelFileError, read_model
from bflnode.fl.tensors.weights import MAX_FILE_SIZE
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.api.learning_types import ENDED, OPEN
from bflnode.node.commands.console.options import CommandError, reading
from bflnode.node.commands.console.output import reading_bar
from bflnode.node.commands.console.task_report import Plan
from bflnode.node.config.home import Home, expanded
from bflnode.node.config.settings import Storage
from bflnode.node.data.model_files import complete_description, content_id, with_description
from bflnode.node.formatting import short, tokens_text
from bflnode.node.privacy.guarantee import privacy_text
from bflnode.node.queries.reader import Reader
from bflnode.node.task_profile import profile_of
from bflnode.node.tasks.analysis_version import with_analysis_version
from bflnode.node.tasks.builder import manifest_setting, unsupported_setting, with_default_participants
from bflnode.node.tasks.notes import participation_notes, publishing_notes, task_notes, visibility_text
from bflnode.node.tasks.publish import Draft, draft, waiting_text
from bflnode.node.tasks.sizing import footprint
from bflnode.node.tasks.task_file import TaskSettings

from .models import copy_model
from .propensity import with_propensity_models
from .task_result import wait_for_result

if TYPE_CHECKING:
    from bflnode.node.api.learning_types import Model, Task

NO_MANIFESTS = (
    "encoders, recipes, intensity, and class names that are long, non-ASCII or over 100 need edition 4: the chain's "
    "validators can upgrade it, see `bflnode chain upgrade status`"
)

NEW_SCHEMA = (
    "Warning: this chain is before edition 4, so some nodes may be too old to read this schema. Upgrade them, "
    "or remove these keys from it: {keys}."
)


def draft_for_chain(
    settings: TaskSettings, folder: Path, home: Home, dry_run: bool, for_recipe: dict[str, Any]
) -> Draft:
    """The task, with the defaults that depend on the chain's edition and members."""
    if any(for_recipe.values()) and not settings.needs_code_approval:
        raise click.UsageError("--node-config, --python and --recipe-data are for a task file that names a recipe.")
    with reading(home) as reader:
        chain = reader.edition()
        rules = rules_of(chain["edition"])
        validators = reader.publishing(architecture=settings.architecture)["validators"]
        # Until sites have registered for a task, as after a continuation, all members are expected.
        sites = max(validators, max(_client_counts(reader), default=0) or len(chain.get("members") or ()))
        settings = with_propensity_models(reader, settings)
    settings, has_manifests = with_default_participants(settings, sites), rules.has_manifests
    if manifest_setting(settings) and not (has_manifests or dry_run):
        raise CommandError(NO_MANIFESTS)
    if not has_manifests and settings.columns is not None and (keys := settings.columns.format_4_keys):
        click.echo(NEW_SCHEMA.format(keys=", ".join(keys)), err=True)
    with reading_bar() as progress, TemporaryDirectory() as scratch:
        if settings.evaluate and settings.initial != settings.evaluate:
            raise CommandError("evaluate and initial name different models: leave out initial")
        if settings.initial:
            model = _initial_file(home, settings, folder, Path(scratch))
            settings = settings.model_copy(update={"initial": str(model)})
        version = LATEST_VERSION if rules.has_input_versions else FIRST_VERSION
        order = draft(
            settings,
            folder,
            progress,
            has_manifests=has_manifests,
            has_sums=rules.has_sums,
            has_class_means=rules.has_class_means,
            input_version=version,
            validators=validators,
            **for_recipe,
        )
        return with_analysis_version(order, rules)


def _client_counts(reader: Reader) -> Iterator[int]:
    """Each task's number of clients without removed members, whom a task that had already ended still counts."""
    removed = _removed_members(reader)
    for task in reader.tasks():
        participants = reader.task(reference=task["id"])["participants"] if removed else []
        yield task["clients"] - sum(one["account"] in removed and not one["is_leaving"] for one in participants)


def _removed_members(reader: Reader) -> set[str]:
    """All keys of removed members. A member whose key was replaced is still a member."""
    try:
        chain = reader.decisions()
    except RpcError:  # a node of version 0.2.0, which has no decisions
        return set()
    return set(chain["removed"]).difference(*(member["earlier_keys"] for member in chain["members"]))


def _initial_file(home: Home, settings: TaskSettings, folder: Path, scratch: Path) -> Path:
    """The model that `initial` names, as a file with all the metadata that this node has for it."""
    path = folder.absolute() / expanded(settings.initial)
    if not path.is_file():
        return _export_result(home, settings.initial, scratch, "evaluate" if settings.evaluate else "initial")
    with suppress(OSError, ModelFileError), path.open("rb") as file:  # drafting reports these
        weights, description = read_model(file.read(min(path.stat().st_size, MAX_FILE_SIZE)))
        if description is None and (known := _known_description(home, content_id(weights))):
            (scratch / path.name).write_bytes(with_description(weights, known))
            return scratch / path.name
    return path


def _known_description(home: Home, identifier: str) -> ModelDescription | None:
    """The description of a model that a task of this chain has trained.

    A task that only started from the model says nothing about it: version 0.3.0 did not check its classes.
    """
    with reading(home) as reader:
        for task in reader.tasks():
            with suppress(InspectionError, RpcError):
                found: Model = reader.model(identifier=identifier, task=task["id"])
                if not found["is_initial"]:
                    return complete_description(found, ())
    return None


def _export_result(home: Home, reference: str, folder: Path, key: str) -> Path:
    """Write a finished task's global model with its description, and return the file."""
    with reading(home) as reader:
        try:
            task = reader.task(reference=reference)
        except (InspectionError, RpcError) as error:
            raise CommandError(f"{key} names neither a model file nor a task: {error}") from error
        if task["status"] not in (*ENDED, "valuing"):
            raise CommandError(f"task {task['name']} has not finished: wait with `bflnode task result --wait`")
        if not task["has_model"]:
            raise CommandError(f"task {task['name']} is an analysis, which has no model: name a training task")
        if task["terms"] is None:
            raise CommandError(
                f"task {task['name']} has only cluster models: write one with `bflnode model get --described --task "
                f"{task['number']} -o FILE`, and name that file in {key}"
            )
        found = wait_for_result(reader, task["id"])
    path = folder / f"task {task['number']}"
    copy_model(found, path)
    path.write_bytes(with_description(path.read_bytes(), complete_description(found, ())))
    return path


def equal_open_task(reader: Reader, body: TaskPublish) -> str:
    """The id of this account's open task with the same settings; empty if there is none."""
    own = reader.account()["account"]
    for line in reader.tasks():
        is_open = line["requester"] == own and line["status"] in OPEN
        if is_open and has_settings_of(reader.task(reference=line["id"]), body):
            return line["id"]
    return ""


def has_settings_of(task: "Task", body: TaskPublish) -> bool:
    """Whether a task on the chain has a draft's settings, apart from those that each draft or the chain sets anew."""

    def settings(specification: dict[str, Any], terms: dict[str, Any] | None) -> dict[str, Any]:
        return {
            **specification,
            **(terms or {}),
            **dict.fromkeys(("validation_set", "seal", "has_fixed_delta", "input_version")),
        }

    wanted = settings(record_to_json(body.specification), record_to_json(body.terms))
    return settings(task["specification"], task["terms"]) == wanted


def duplicate_warning(task: str) -> str:
    """The warning that `equal_open_task` has found a task."""
    return (
        f"Warning: your task {short(task)} has the same settings and is still open. A second one costs the tokens and "
        "the sites' privacy budget again; `bflnode task cancel` ends either."
    )


def _notes(reader: Reader, order: Draft) -> Iterator[str]:
    specification, terms, manifest = order.body.specification, order.body.terms, order.model.manifest
    yield from order.warnings
    if order.plan:
        yield from (f"Analysis {line}" for line in plan_lines(AnalysisPlan.from_bytes(order.plan)))
    yield from task_notes(specification, terms, manifest)
    yield from participation_notes(manifest)
    yield from publishing_notes(specification, terms)
    profile = profile_of(order.body)
    if profile.offers_shared_noise:
        yield "A site adds its full noise unless `bflnode data policy NAME --peers` lists all other participants."
    if not profile.has_model:
        sites = specification.clients_start
        step = "consented with `bflnode task approve TASK --exact`" if profile.needs_exact_consent else "registered"
        yield f"The analysis starts once {sites} sites have {step}."
        if (members := _member_count(reader)) > sites:
            yield f"Warning: the network has {members} members. If more than {sites} have data, raise participants."


def _member_count(reader: Reader) -> int:
    """The accounts include the founding task's treasury, which is no member."""
    try:
        return len(reader.decisions()["members"])
    except RpcError:  # a node of version 0.2.0, which runs no analyses
        return 0


def plan_for(reader: Reader, order: Draft, keep_rounds: int = Storage().keep_rounds) -> Plan:
    """The cost, conditions and warnings of publishing a task now; disk use is predicted for `keep_rounds`."""
    specification, terms = order.body.specification, order.body.terms
    found = reader.publishing(architecture=specification.architecture, class_names=",".join(terms.class_names))
    escrow = specification.rounds * specification.reward
    points = {name: getattr(terms, name) for name in ("value", "reputation", "aggregator", "centre")}
    edition = reader.edition()["edition"]
    found["price"] *= price_factor(rules_of(edition), specification.rounds)
    accounts = [one["account"] for one in found["candidates"]] if terms.epsilon_milli else []
    manifest, profile = order.model.manifest, profile_of(order.body)
    files = task_files(specification, terms)
    needs = footprint(specification, terms, specification.clients_start, keep_rounds)
    plan: Plan = {
        "name": specification.name,
        "architecture": specification.architecture,
        "class_names": list(manifest.class_names or terms.class_names),
        "model_label": order.model.label,
        "notes": list(_notes(reader, order)),
        "method": profile.label,
        "defines_inputs": profile.defines_inputs,
        "visibility": visibility_text(terms),
        "rounds": specification.rounds,
        "reward": specification.reward,
        "pay": terms.pay.name.lower(),
        "parts": {name: escrow * part // WHOLE for name, part in points.items()},
        "escrow": escrow,
        "cost": escrow + found["price"],
        "balance": reader.account()["balance"],
        "participants": [specification.clients_min, specification.clients_start, specification.clients_max],
        "files_bytes": sum(map(len, order.files)),
        "download_bytes": needs.download_bytes,
        "disk_bytes": needs.disk_bytes + sum(map(len, order.files[1:])),
        "kept_rounds": needs.kept_rounds,
        "edition": edition,
        "privacy": privacy_text(terms_in_force(terms, rules_of(edition)), specification.clients_max),
        "waiting": waiting_text(order.body, rules_of(edition)),
        "spent": {one: spent for one in accounts if (spent := reader.account(reference=one).get("privacy"))},
        "unprotected_files": [name for name in files if name not in (INITIAL_MODEL, "manifest", "plan")],
        "obstacle": "",
        **found,
    }
    plan["obstacle"] = NO_MANIFESTS if order.manifest and not rules_of(edition).has_manifests else _obstacle(plan)
    setting = unsupported_setting(terms, rules_of(edition)) or unsupported_choice(specification, rules_of(edition))
    plan["obstacle"] = plan["obstacle"] or _architecture_obstacle(order.model.id, edition)
    if not plan["obstacle"] and setting:
        needed = "a later edition" if edition >= 4 or setting in ("rule", "combination") else "edition 4"
        plan["obstacle"] = f"{setting} needs {needed}: leave it out, or see `bflnode chain upgrade status`"
    return plan


def _architecture_obstacle(architecture_id: str, edition: int) -> str:
    """The error message for an architecture that the edition does not support; otherwise empty."""
    kind, rules = architecture_id.partition("/")[0], rules_of(edition)
    is_known, other = {
        SPLINES: (rules.has_splines, "linear"),
        TREES: (rules.has_trees, "linear"),
        CONVNET: (rules.has_convnet, "cnn"),
    }.get(kind, (True, ""))
    remedy = f'use "{other}", or see `bflnode chain upgrade status`'
    return "" if is_known else f'architecture = "{kind}" needs edition 5: {remedy}'


def _obstacle(plan: Plan) -> str:
    """Why the chain would refuse a task now, and what to do; empty if nothing is known against it."""
    if not rules_of(plan["edition"]).has_contracts:
        return (
            f"this chain has edition {plan['edition']}, in which all tasks are in the genesis: its validators can "
            "upgrade it, see `bflnode chain upgrade status`"
        )
    if plan["balance"] < plan["cost"]:
        free, wanted = tokens_text(plan["balance"]), tokens_text(plan["cost"])
        return f"insufficient-funds: {free} are available, the task costs {wanted}: lower rounds or reward"
    if not plan["places"]:
        return "too many published tasks are open, on the chain or from your account: wait until one has ended"
    return ""
