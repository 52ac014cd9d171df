"""How a task gets its dataset: approval, rejection, registration, and finding the binding again after a restore.

A task is bound to a dataset's name, so the owner can withdraw a person by adding the dataset again. Functions raise as
the methods of `Gate` do.
"""

import json
import shlex
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from enum import IntEnum

from bflnode.consensus.chain.terms import NO_BLOB, manifest_id
from bflnode.consensus.chain.transaction import TaskRegister
from bflnode.consensus.codec.types import Hash
from bflnode.fl.data.class_names import unknown
from bflnode.fl.data.samples import EXPLICIT_SPLIT, DatasetError
from bflnode.fl.data.splitting import is_split_by
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.recipes.installation import Installation
from bflnode.fl.recipes.learner import with_module
from bflnode.fl.tables.views.derivation import NotOfferedError
from bflnode.node.config.dataset_names import FIRST
from bflnode.node.ingest.datasets import data_commitment, summary, uniform_histogram
from bflnode.node.ingest.recipes import RecipeStore
from bflnode.node.privacy.accounting.budget import balance, last_registration, models_cost, unrecorded_count_cost
from bflnode.node.privacy.actors import current_actor
from bflnode.node.privacy.context import GateContext, TaskView
from bflnode.node.privacy.datasets.image_sources import image_sources
from bflnode.node.privacy.datasets.table_content import with_view_digest
from bflnode.node.privacy.datasets.task_form import task_form
from bflnode.node.privacy.disclosure.cohort_rules import analyses_without_site
from bflnode.node.privacy.disclosure.consent import needed_consents
from bflnode.node.privacy.disclosure.exact import noiseless_tasks, with_footprint
from bflnode.node.privacy.disclosure.risks import PAIR_RISKS, with_consents
from bflnode.node.privacy.gate import Gate
from bflnode.node.privacy.guarantee import has_fixed_delta, is_of_table
from bflnode.node.privacy.ledger import Approval, Event, LedgerEntry
from bflnode.node.privacy.policy import PolicyError, load_policies
from bflnode.node.privacy.preparation import manifest_model, missing_dataset_text
from bflnode.node.support.formatting import short
from bflnode.node.task_model import plain_manifest_id
from bflnode.node.task_profile import describes_module


class Consent(IntEnum):
    """The risks of exact sums that an approval accepts."""

    NONE = 0
    EXACT = 1
    DIFFERENCING = 2
    """Exact sums, even though their rows or cohort differ from those of the analyses so far."""


def candidates(
    gate: Gate, context: GateContext, task: TaskView, consent: Consent = Consent.NONE, *, named: Sequence[str] = ()
) -> dict[str, str]:
    """The datasets that fit a task, each with the reason why it may not be used, or an empty text."""
    found = {}
    for name in gate.store.by_preference():
        with suppress(DatasetError):
            if not gate.store.misfit(name, task.specification, task.terms):
                found[name] = gate_refusal(gate, context, task, name, consent, named=named)
    return found


def gate_refusal(
    gate: Gate, context: GateContext, task: TaskView, name: str, consent: Consent, *, named: Sequence[str]
) -> str:
    """Why the gate would refuse an approval for a dataset; empty if it would not."""
    try:
        gate.check(context, task, approval_entry(gate, context, task, name, consent, named=named))
    except PolicyError as refusal:
        return str(refusal)
    return ""


def usable_datasets(
    gate: Gate, context: GateContext, task: TaskView, consent: Consent = Consent.NONE, *, named: Sequence[str] = ()
) -> list[str]:
    """The datasets that fit a task and whose policy and budget allow it; raises with the reasons if there is none."""
    found = candidates(gate, context, task, consent, named=named)
    usable = [name for name, reason in found.items() if not reason]
    if not found and (plain_manifest_id(task.terms) != NO_BLOB or _further_classes_advice(gate, task)):
        raise DatasetError(advice_to_prepare(gate, task))
    if not usable:
        try:
            gate.store.fitting(task.specification, task.terms)  # explains why nothing fits
        except DatasetError as error:
            raise DatasetError(_with_import_advice(str(error), gate, task, gate.store.table_names())) from error
        raise PolicyError("; ".join(dict.fromkeys(found.values())))
    return usable


def advice_to_prepare(gate: Gate, task: TaskView) -> str:
    """`missing_dataset_text`, with the shorter way if an approval can embed images that the home has imported."""
    if advice := _further_classes_advice(gate, task):
        return advice
    text, model = missing_dataset_text(gate.store.home, task), manifest_model(gate.store.home, task)
    encoder = None if model is None else model.manifest.preprocessing.encoder
    if encoder is None or encoder.modality != "image" or not image_sources(gate.store):
        return text
    return f"{text}. For images that this home has imported, `bflnode task approve {short(task.key)}` does all that"


def _further_classes_advice(gate: Gate, task: TaskView) -> str:
    """The advice for a dataset that has some of a task's classes, and others too; empty if there is no such dataset."""
    for name in sorted(gate.store.names(), key=lambda name: name != task.specification.name):
        try:
            form, known = task_form(gate.store.home, task.specification, task.terms), summary(gate.store.path(name))
        except DatasetError, UnknownArchitecture:
            continue
        if misfit := form.class_misfit(known, is_named=True):
            if not task.profile.defines_inputs or task.is_founding or task.requester == gate.store.home.load_account():
                return f"dataset {name} {misfit}"
            names = [*form.class_names, *unknown(known.class_names, form.class_names)]
            option, key = shlex.quote(f"classes={json.dumps(names, ensure_ascii=False)}"), short(task.key)
            # Without backticks, so that the commands do not get this site's --home.
            commands = f"bflnode task cancel {key} && bflnode task publish {key} --set {option} --approve"
            return f"dataset {name} {misfit}. The requester runs: {commands}"
    return ""


def approval_entry(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    name: str,
    consent: Consent = Consent.NONE,
    *,
    named: Sequence[str] = (),
) -> LedgerEntry:
    """The entry that approves a task for a dataset and reserves its cost.

    Others see whether a node takes part, so the cost is estimated from published counts alone. `named` lists the
    accepted `NAMED_CONSENTS` and `RISKS`.
    """
    if name != gate.stand_in:
        _require_fit(gate, task, name)
    entry = replace(gate.store.describe_view(Event.APPROVED, name, task.terms), task=task.key, approval=Approval.MANUAL)
    entry = replace(entry, consents=tuple(named))
    entry = with_view_digest(gate.store, task, entry)
    if task.profile.needs_exact_consent and consent:
        entry = replace(entry, is_exact=True, allows_differencing=consent is Consent.DIFFERENCING)
    if entry.allows_differencing or PAIR_RISKS.intersection(named):
        others = noiseless_tasks(gate.store, context, task, entry.budget)
        keys = (other.key for other in (*others, *analyses_without_site(gate.store, context, task)))
        entry = replace(entry, overrides=tuple(dict.fromkeys(keys)))
    if not task.is_private:
        return entry
    count = _registered_count(gate, task, name) or gate.published_count(task, entry)
    cost = task.cost(count or balance(gate.store, context, entry.budget).count)
    counting = 0.0 if count else cost.count
    event = Event.REGISTRATION if task.takes_part else Event.APPROVED
    entry = replace(entry, event=event, count=count, reserved=cost.models + counting)
    return _within_limit(gate, context, task, entry, counting)


def approve(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    name: str,
    consent: Consent = Consent.NONE,
    *,
    named: Sequence[str] = (),
    reviewed: LedgerEntry | None = None,
    note: str = "",
) -> None:
    """Approve a task for a dataset; the running node then registers. A task that has lost its binding resumes.

    `reviewed` is the `approval_entry` that the owner saw: the approval may cover no other data and no further analyses.
    `note` records the choice among several datasets.
    """
    binding = gate.ledger.binding(task.key)
    if task.takes_part and binding is not None and binding.dataset not in ("", name):
        advice = _advice_to_change_dataset(task, name, needs_approval=bool(consent or named))
        raise PolicyError(f"it is bound to dataset {binding.dataset}: {advice}")
    entry = approval_entry(gate, context, task, name, consent, named=named)
    if reviewed is not None and (
        not _has_reviewed_data(gate, entry, reviewed) or set(entry.overrides) - set(reviewed.overrides)
    ):
        raise PolicyError("the dataset or its analyses have changed meanwhile: review the task again")
    prepare_dataset(gate, task, name)
    if (
        task.takes_part and not task.profile.needs_exact_consent
    ):  # which has no reservation, and resumes once it has the consent
        resume_registration(gate, context, task, name, Approval.MANUAL, named)
    gate.release(context, task, replace(entry, event=Event.APPROVED, note=note))


def prepare_dataset(gate: Gate, task: TaskView, name: str) -> None:
    """Give a dataset a task's class numbers and image size now, so that a failure comes before any commitment."""
    if gate.store.needs_preparation(name, task.specification, task.terms):
        gate.store.for_task(name, task.specification, task.terms)


def _has_reviewed_data(gate: Gate, entry: LedgerEntry, reviewed: LedgerEntry) -> bool:
    """Whether a dataset has the reviewed records.

    A private task's registration gives the file the keyed split, and so another version. Every other change of the file
    is in the ledger.
    """
    if entry.version == reviewed.version:
        return True
    imports = [one for one in gate.ledger.entries("") if (one.event, one.dataset) == (Event.ADDED, entry.dataset)]
    if imports and imports[-1].version != reviewed.version:
        return False
    found = summary(gate.store.path(entry.dataset))
    return (
        not found.is_table and found.split != EXPLICIT_SPLIT and is_split_by(found.split, gate.store._secret("split"))
    )


def register_command(task: TaskView, name: str) -> str:
    """The command that returns to a task with a dataset; without a name, with the default one."""
    return f"bflnode task register {short(task.key)}" + f" --data {name}" * bool(name)


def _advice_to_change_dataset(task: TaskView, name: str, *, needs_approval: bool) -> str:
    if task.pinned:
        return "its first round has pinned each site's data, so ask the requester for a new task to use another"
    approval = ", repeat this approval" * needs_approval
    return (
        f"to use {name} instead, run `bflnode task leave {short(task.key)}`{approval}, then "
        f"`{register_command(task, name)}`"
    )


def reject(gate: Gate, task: TaskView, reason: str) -> None:
    """Keep the node out of a task, and free the budget that an approval has reserved."""
    with gate.ledger.locked():
        binding = gate.ledger.binding(task.key)
        dataset = "" if binding is None else binding.dataset
        gate.ledger.append(LedgerEntry(event=Event.REJECTED, task=task.key, dataset=dataset, note=reason))


def register(
    gate: Gate,
    context: GateContext,
    task: TaskView,
    name: str,
    approval: Approval,
    *,
    is_by_owner: bool = False,
    note: str = "",
) -> TaskRegister:
    """Bind a task to a dataset, reserve its cost, and release the registration.

    A private task gets the noisy count, spread evenly over the classes. An analysis gets a constant, and other masked
    tasks get the count without its classes. The rest get the count and which classes occur. `note` is as in
    `approve`.
    """
    gate.check(context, task, replace(approval_entry(gate, context, task, name), approval=approval))
    prepare_dataset(gate, task, name)
    classes, profile = task.specification.classes, task.profile
    if task.is_private and profile.publishes_count:
        count = _registered_count(gate, task, name) or gate.release_count(context, task, name)
        histogram = uniform_histogram(count, classes)
    elif not profile.publishes_count:
        histogram = (1,) * classes
    elif not profile.defines_inputs:
        histogram = _recipe_histogram(gate, task, name)
    elif not profile.publishes_class_counts:
        histogram = uniform_histogram(gate.task_data(Event.COUNT, task, name).entry.rows, classes)
    else:
        found = summary(gate.task_data(Event.COUNT, task, name).path)
        histogram = _levelled(found.histogram + (0,) * (classes - len(found.histogram)))
    entry = replace(_registration_entry(gate, task, name, sum(histogram), approval), note=note)
    entry = replace(entry, actor=current_actor()) if is_by_owner else entry
    commitment = gate.store.commitment(task.id, entry)
    gate.release(context, task, _within_limit(gate, context, task, replace(entry, commitment=commitment.hex()), 0.0))
    return TaskRegister(task.id, entry.count, histogram, commitment)


def _recipe_histogram(gate: Gate, task: TaskView, name: str) -> tuple[int, ...]:
    """Only a recipe's own `load_data` knows its labels, so it runs here, after the gate has checked its approval."""
    recipes, specification = RecipeStore(gate.store.home), task.specification
    samples = recipes.samples(specification.architecture, name)
    if task.profile.takes_imported_data or not task.profile.publishes_class_counts:  # counting classes checks it too
        check_base_model(gate, task, name)
    if has_unbuilt_model(gate, task):
        require_built(gate, task, name)
    data = gate.task_data(Event.COUNT, task, name).path
    stored = summary(data) if task.profile.takes_imported_data else None
    # A testnet's publisher has tried the model on its imported data, which saves each site an import of torch.
    if describes_module(task.terms) and (stored is None or not gate.store.home.is_in_testnet()):
        recipes.check_site(_installation(gate, task, name), data)
    if not task.profile.publishes_class_counts:
        if stored is not None and stored.label_names and not stored.has_classes:  # the model may skip unlabelled rows
            samples = sum(recipes.class_counts(_installation(gate, task, name), data))
        return uniform_histogram(samples, specification.classes)
    if stored is not None and not stored.label_names:
        counts = stored.histogram
    else:
        counts = recipes.class_counts(_installation(gate, task, name), data)
    if any(counts[specification.classes :]):
        raise DatasetError(f"dataset {name} has more classes than the task's {specification.classes}")
    return _levelled((counts + (0,) * specification.classes)[: specification.classes])


def has_unbuilt_model(gate: Gate, task: TaskView) -> bool:
    """Whether a task's recipe was approved although its model failed to build, and has not built it since."""
    recipes = RecipeStore(gate.store.home)
    return task.profile.needs_code_approval and recipes.is_built(task.specification.architecture) is False


def check_base_model(gate: Gate, task: TaskView, name: str) -> None:
    """Build a task's model with a dataset's recipe, if that has failed so far or has frozen tensors to compare."""
    if has_unbuilt_model(gate, task) and manifest_model(gate.store.home, task) is not None:
        require_built(gate, task, name)  # compares them too
    elif describes_module(task.terms) and (installation := _installation(gate, task, name)).frozen:
        RecipeStore(gate.store.home).check_base_model(installation)


def require_built(gate: Gate, task: TaskView, name: str) -> None:
    """`RecipeStore.require_built` with a task's settings, or with the recipe's defaults until the manifest arrives."""
    recipes = RecipeStore(gate.store.home)
    if manifest_model(gate.store.home, task) is None:
        requester = None if task.is_founding else task.requester
        approved = recipes.installation(task.specification.architecture, task.id, requester, name)
        recipes.require_built(replace(approved, data_version=gate.store.recipe_version(name)))
    else:
        recipes.require_built(_installation(gate, task, name))


def _installation(gate: Gate, task: TaskView, name: str) -> Installation:
    recipes, model = RecipeStore(gate.store.home), manifest_model(gate.store.home, task)
    if model is None:
        raise DatasetError("its manifest has not arrived yet: keep the node running, and try again")
    requester = None if task.is_founding else task.requester
    approved = recipes.installation(model.id, task.id, requester, name, model.manifest.recipe_settings)
    approved = with_module(approved, model.manifest.module or model.manifest.loop)
    return replace(approved, data_version=gate.store.recipe_version(name))


def _levelled(histogram: tuple[int, ...]) -> tuple[int, ...]:
    """The same total, spread evenly over the classes that occur. Aggregation needs no more than that."""
    shares = iter(uniform_histogram(sum(histogram), sum(count > 0 for count in histogram)))
    return tuple(next(shares) if count else 0 for count in histogram)


def bound_name(gate: Gate, task: TaskView, old_salt: Callable[[], Hash]) -> str:
    """The name of the dataset that a task is bound to; raises `PolicyError` if it cannot serve the task."""
    binding = gate.ledger.binding(task.key)
    if gate.ledger.decision(task.key) is Event.REJECTED:
        raise PolicyError(f"the owner has rejected it: leave it with `bflnode task leave {short(task.key)}`")
    name = (binding and binding.dataset) or _recover_name(gate, task, old_salt)
    if not name:
        advice = _advice_to_resume(gate, task, "NAME")
        raise PolicyError(f"this home has no record of the dataset that was registered for it: {advice}")
    if name not in gate.store.names():
        leave = f"`bflnode task leave {short(task.key)}`"
        raise PolicyError(f"its dataset {name} is missing: run `bflnode data add {name}`, or {leave}")
    _require_fit(gate, task, name)
    encoding = gate.store.describe_view(Event.MODEL, name, task.terms).encoding
    is_unchanged = binding is not None and binding.encoding == encoding
    if not is_unchanged and (misfit := gate.store.misfit(name, task.specification, task.terms)):
        raise PolicyError(f"dataset {name} now {misfit}; {_advice_to_resume(gate, task, name)}")
    return name


def _advice_to_resume(gate: Gate, task: TaskView, name: str) -> str:
    """The next step when a task's data is not known to be the registered data."""
    leave = f"`bflnode task leave {short(task.key)}`"
    if task.needs_registered_data and task.takes_part:
        return (
            f"sums without noise cannot continue on other data, so run {leave}, unless you can restore the registered "
            "data and its config/data.key"
        )
    command = f"bflnode task approve {short(task.key)} --data {name}{' --exact' * task.profile.needs_exact_consent}"
    approval = with_consents(command, needed_consents(gate.store, task))
    return f"to go on with the data as it is, run `{approval}`" + f", or else {leave}" * task.takes_part


def _recover_name(gate: Gate, task: TaskView, old_salt: Callable[[], Hash]) -> str:
    """The dataset behind a registration that the ledger lacks, by its commitment; empty if it is not certain."""
    if task.participant is None:
        return ""
    store, commitment = gate.store, task.participant.data_commitment
    if recognised := store.recognise(task.id, commitment):
        return recognised[0]
    # Without the data key the commitment says nothing. The owner gave the first dataset for the founding task, so it
    # serves unless the policies or the ledger show that there was a choice.
    names = {*load_policies(store.home), *(entry.dataset for entry in gate.ledger.entries())}
    if task.is_founding and store.has_only_had_first and names <= {"", FIRST}:
        return FIRST
    salt = old_salt()
    return next((name for name in store.names() if data_commitment(store.path(name), salt) == commitment), "")


def resume_registration(
    gate: Gate, context: GateContext, task: TaskView, name: str, approval: Approval, named: Sequence[str] = ()
) -> None:
    """Record a registration that is on the chain already."""
    assert task.participant is not None, "only a registered task resumes"
    entry = replace(_registration_entry(gate, task, name, task.participant.samples, approval), consents=tuple(named))
    gate.release(context, task, _within_limit(gate, context, task, entry, entry.cost or 0.0))


def _registration_entry(gate: Gate, task: TaskView, name: str, count: int, approval: Approval) -> LedgerEntry:
    if summary(gate.store.path(name)).is_table:
        entry = gate.task_data(Event.REGISTRATION, task, name).entry
    else:
        entry = gate.store.describe(Event.REGISTRATION, name)
    entry = replace(entry, task=task.key, count=count, approval=approval)
    entry = with_footprint(gate.store, task, entry)
    if not task.is_private:
        return replace(entry, cost=None)
    is_unrecorded = task.participant is not None and last_registration(gate.ledger.entries(task.key)) is None
    cost = unrecorded_count_cost(task, gate.ledger.entries(), gate.store) if is_unrecorded else 0.0
    return replace(entry, cost=cost, reserved=task.cost(count).models)


def _registered_count(gate: Gate, task: TaskView, name: str) -> int:
    """The count that a private task already has. It stays for the whole task, whose epsilon pays for one count."""
    if task.participant is not None:
        return task.participant.samples
    registration = last_registration(gate.ledger.entries(task.key))
    return registration.count if registration is not None and registration.dataset == name else 0


def _within_limit(gate: Gate, context: GateContext, task: TaskView, entry: LedgerEntry, counting: float) -> LedgerEntry:
    """Lower a reservation, and so add noise, where only the cost of counts would exceed the limit.

    Owners set the limit to exactly the epsilon of their founding task, or of tasks before edition 4, and neither
    epsilon pays for all counts.
    """
    if not entry.reserved or (has_fixed_delta(task.terms) and not task.is_founding):
        return entry
    after = balance(gate.store, context, entry.budget, entry)
    excess, unspent = after.committed - after.limit, entry.reserved - models_cost(task, gate.ledger.entries(task.key))
    if 0 < excess <= min((after.counts + counting) * (1 + 1e-6), unspent / 2):
        return replace(entry, reserved=entry.reserved - excess)
    return entry


def _require_fit(gate: Gate, task: TaskView, name: str) -> None:
    """An owner who names a dataset answers for its class names and schema; the shape must fit in any case."""
    path = gate.store.path(name)
    if misfit := gate.store.misfit(name, task.specification, task.terms, is_named=True):
        place = f"dataset {name}" if summary(path).is_table else path
        raise DatasetError(_with_import_advice(f"{place} {misfit}", gate, task, [name]))


def _with_import_advice(reason: str, gate: Gate, task: TaskView, names: Sequence[str]) -> str:
    """The reason why data does not fit a task, with the command that imports it unless the reason has one."""
    command = "bflnode data add"
    for name in names:
        try:
            gate.store.derivation(name, task.terms)
        except NotOfferedError:  # an import for the task would undo the owner's choice
            return (
                f"{reason}: stay out with `bflnode task reject {short(task.key)}`, or to offer more, name all columns "
                f"in `{command} {name} FILE --schema DICTIONARY --columns NAME,NAME --force`"
            )
        except DatasetError:
            continue
    if command in reason:
        return reason
    if manifest_id(task.terms) == NO_BLOB and is_of_table(task.terms):
        return (
            f"{reason}: register the table for all tasks with `{command} NAME FILE --schema DICTIONARY --force`, or "
            f"import it for this task under a new name with `{command} NEW FILE --task {short(task.key)}`"
        )
    return f"{reason}: import your data for this task with `{command} NAME SOURCE --task {short(task.key)}`"
