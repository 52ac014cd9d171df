"""Reads a task on the chain as the task file of a new task, as `testnets.trial_task` reads a trial's folder.

The chain stores resolved values, and some of them are refused when a task file states them. So the file starts with the
model and its inputs, and gains each setting in which the task that it builds still differs from the earlier one.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.optimiser_terms import NANO, PICO, OptimiserTerms
from bflnode.consensus.chain.specification import Similarity, TaskSpecification
from bflnode.consensus.chain.terms import (
    BFLN_TERMS,
    NO_BLOB,
    LocalTraining,
    Pay,
    Screen,
    Terms,
    plan_id,
    terms_in_force,
)
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import BlobId, Hash
from bflnode.fl.aggregate.registry import SERVER_OPTIMISERS
from bflnode.fl.data.manifest import TaskManifest
from bflnode.fl.formulas.analysis_registry import ANALYSIS_KINDS
from bflnode.fl.formulas.plan import Analysis, Plan
from bflnode.fl.formulas.text import formula_text, subset_text
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.models.task_model import TaskModel, task_model
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.actions.errors import OperationError
from bflnode.node.actions.prediction.local_models import task_records
from bflnode.node.actions.task_defaults import DEFAULT_REWARD
from bflnode.node.api.errors import InspectionError, RpcError
from bflnode.node.config.home import Home, HomeError
from bflnode.node.duties.auto_cancel import published_choice, settings_obstacle
from bflnode.node.findings.disagreement import comparison_obstacle
from bflnode.node.queries.reader import Reader
from bflnode.node.support.formatting import listed, printable
from bflnode.node.support.setting_fields import SETTING_FIELDS
from bflnode.node.task_profile import TaskProfile, task_profile
from bflnode.node.tasks.assembly import assemble, resolve_settings
from bflnode.node.tasks.builder import Spelling, TaskInputs, TaskSettingsError
from bflnode.node.tasks.entry_points import PUBLISHED
from bflnode.node.tasks.evaluation import model_settings
from bflnode.node.tasks.generated_probe import has_generated_probe
from bflnode.node.tasks.min_steps import default_min_steps
from bflnode.node.tasks.plans import plan_of
from bflnode.node.tasks.publish import Draft
from bflnode.node.tasks.recipe_task import with_recipe
from bflnode.node.tasks.superseded_defaults import superseded_defaults
from bflnode.node.tasks.task_file import MILLI, PERCENT, nest, parse_settings, setting_schemas
from bflnode.node.testnets.trial_task import FILE_KEYS, with_class_count
from bflnode.node.workers.aggregation.job_planning import choice_name
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError

from .repeats.task_values import NETWORK_KEYS, task_values

_COUNT_KEYS = ("participants", "min_participants", "max_participants")
"""Members join and leave between two tasks, so these follow the present network, or `sites`."""

_METHOD_KEYS = ("solver", "secure_aggregation", "server_optimiser", "combination", "rule", "training.epochs")
"""The settings that change the defaults of others, and so are compared first."""

_COMPANIONS = {"rule": "similarity", "select": "direction"}
"""A task file may be refused if it has the first setting without the second."""


@dataclass(frozen=True, slots=True)
class EarlierTask:
    """A task on the chain, with its small files.

    Attributes:
        number: the task's.
        specification: the task's.
        terms: the task's; the default ones for a genesis task without any.
        files: the content of its schema, plan and manifest, by id.
        validators: the present number of validators.
        spell: writes a setting in advice.
        is_founding: the genesis paid its reward, which is usually more than a member owns.
        auto_cancel: the setting, which is not on the chain; None if this home does not know it.
    """

    number: int
    specification: TaskSpecification
    terms: Terms
    files: Mapping[BlobId, bytes]
    validators: int
    spell: Spelling
    is_founding: bool = False
    auto_cancel: bool | None = None

    def settings(self, assigned: Mapping[str, Any]) -> dict[str, Any]:
        """The task as a task file. `assigned` has the settings that will override it, by dotted key.

        Raises:
            TaskSettingsError: the task needs a file that `assigned` does not name, or no task file gives its settings.
        """
        files = self._required_files(assigned)
        self._require_dictionary(assigned)
        try:
            inputs = self._inputs()
            flat = self._with_differences({**inputs, **self._basic_settings(), **files})
        except (HomeError, ValueError) as error:
            raise TaskSettingsError(
                printable(f"task {self.number} cannot be copied ({error}): write a task file instead")
            ) from error
        if self._profile.defines_inputs:
            flat = with_class_count(flat, assigned)
        if self.is_founding:
            flat["reward"] = min(flat["reward"], DEFAULT_REWARD)
        omitted = {*files, "recipe", *_COUNT_KEYS}
        if self._evaluates:  # the model's file describes its inputs
            omitted |= inputs.keys() - {"schema"}
        if self.terms.sites and "sites" not in assigned:
            flat["sites"] = [account_text(site) for site in self.terms.sites]
            omitted.remove("min_participants")
        if self.auto_cancel is False:  # the default already cancels where it can, and `true` is refused elsewhere
            flat["auto_cancel"] = False
        if assigned.get("pay", "shapley") != "shapley":
            omitted |= {key for key in flat if key.startswith(("split.", "centres", "valued", "times.valuation"))}
        return nest({key: value for key, value in flat.items() if key not in omitted})

    def review(self, order: Draft, assigned: Collection[str]) -> list[str]:
        """The notes on a draft from `settings`, given the dotted keys that the user has overridden.

        Raises:
            TaskSettingsError: the task began with other weights, and the user has not said which ones to use.
        """
        specification, terms = order.body.specification, terms_in_force(order.body.terms, rules_of(LATEST_EDITION))
        assert terms is not None, "a draft has terms"
        is_same_model = specification.architecture == self.specification.architecture
        is_same_model &= task_profile(specification, terms).method == self._profile.method
        has_other_start = specification.initial_model != self.specification.initial_model
        if is_same_model and has_other_start and not {"initial", "evaluate", "seed"}.intersection(assigned):
            raise TaskSettingsError(
                f"task {self.number} began with {FILE_KEYS['initial']}, or with another seed. Neither is copied: add "
                f"{self.spell('initial', 'PATH')}, or {self.spell('seed', '1')} for new random weights"
            )
        changed = self._differing(specification, terms)
        is_new_schema = terms.schema != self.terms.schema
        changed += ["analyses"] * (plan_id(terms) != plan_id(self.terms))
        models = [one.architecture for one in (specification, self.specification)]
        kinds = {model.partition("/")[0] if is_new_schema else model for model in models}  # a schema gives the shape
        changed += ["architecture"] * (len(kinds) > 1)
        chosen = {*assigned, *(_COUNT_KEYS if "sites" in assigned else ())}
        others = [key for key in dict.fromkeys(changed) if key not in chosen]
        has_same_schema = terms.schema != NO_BLOB and not is_new_schema
        note = f"The settings{' and the schema' * has_same_schema} are those of task {self.number}"
        if others:
            note += f", except {listed(others)}, which follow{'s' * (len(others) == 1)} from this network and request"
        note += ". The schema is new" * is_new_schema
        old, new = _values(self.specification, self.terms), _values(specification, terms)
        superseded = superseded_defaults(self.specification, self.terms).difference(assigned)
        if corrected := sorted(key for key in superseded if old[key] != new[key]):
            note += f". For {listed(corrected)} it had an earlier version's default, which today's replaces"
        may_cancel = not (comparison_obstacle(specification, terms) or settings_obstacle(specification, terms))
        if may_cancel and self.auto_cancel is None and not self.is_founding and "auto_cancel" not in assigned:
            option = self.spell("auto_cancel", "false")
            return [f"{note}.", f"auto_cancel is not on the chain, and so is not copied: {option} turns it off."]
        return [f"{note}."]

    @property
    def _profile(self) -> TaskProfile:
        return task_profile(self.specification, self.terms)

    @property
    def _evaluates(self) -> bool:
        kind, selection = ANALYSIS_KINDS.get(self._profile.method), self.terms.selection
        return (kind is not None and kind.evaluates_model) or (selection is not None and not selection.trains)

    @property
    def _manifest(self) -> TaskManifest:
        return self._model.manifest

    @property
    def _model(self) -> TaskModel:
        try:
            return task_model(self.specification.architecture, self.files.get(self.terms.manifest, b""))
        except UnknownArchitecture as error:
            raise TaskSettingsError(f"task {self.number} has no valid model ({error}): write a task file") from error

    def _required_files(self, assigned: Mapping[str, Any]) -> dict[str, str]:
        """A stand-in for each file that the task had and that the user must name again."""
        used = {
            "validation": self.terms.pay is Pay.SHAPLEY,
            "probe": self.specification.probe_set != NO_BLOB
            and not has_generated_probe(self.specification, self._model),
            "evaluate": self._evaluates,
        }
        is_unvalued = assigned.get("pay", "shapley") != "shapley"
        unneeded = {"validation": is_unvalued, "probe": assigned.get("similarity") == "updates"}
        for key in (key for key in used if used[key] and key not in assigned and not unneeded.get(key)):
            raise TaskSettingsError(
                f"task {self.number} used {FILE_KEYS[key]}. Only a task's settings and schema are copied: add "
                f"{self.spell(key, 'PATH')}"
            )
        if self._profile.needs_code_approval and not self._evaluates and assigned.keys().isdisjoint(["recipe"]):
            option = self.spell("recipe", "FOLDER")
            raise TaskSettingsError(f"the chain has only the hash of task {self.number}'s recipe: add {option}")
        return {key: key for key in used if used[key]} | ({"initial": "initial"} if self._needs_initial else {})

    def _require_dictionary(self, assigned: Collection[str]) -> None:
        """A model's schema on the chain has its target, and only the columns that it uses."""
        roles = [key for key in ("outcome", "event", "columns") if key in assigned]
        is_table_model = self._profile.has_model and self.terms.schema != NO_BLOB
        if roles and is_table_model and not {"schema", "analysis", "analyses"}.intersection(assigned):
            raise TaskSettingsError(
                f"the schema of task {self.number} fixes its outcome and columns. To choose {listed(roles)} from a "
                f"data dictionary, add {self.spell('schema', 'DICTIONARY.toml')}"
                + f" and {self.spell('outcome', 'COLUMN')}"
                * ("outcome" not in roles)
            )

    @property
    def _needs_initial(self) -> bool:
        """A private task trains only the head of a convolutional network, and so is refused without weights."""
        return self._profile.trains_locally and self.terms.epsilon_milli > 0 and not self._evaluates

    def _inputs(self) -> dict[str, Any]:
        """The model and its inputs. A schema gives the architecture its shape."""
        manifest, content = self._manifest, self.files.get(self.terms.schema)
        schema = Schema.from_bytes(content) if content else None
        names = manifest.class_names or self.terms.class_names
        found = model_settings(self.specification.architecture, names, schema, manifest, trains=True)
        if self._profile.needs_code_approval:
            assert manifest.recipe is not None, "`task_model` has checked the manifest"
            names = names or (manifest.recipe.module.labels if manifest.recipe.module else ())
            found |= {f"settings.{key}": value for key, value in found.pop("settings", {}).items()}
            found |= {"classes": names} if names else {}
        if schema is not None:
            found |= {"schema": schema, "architecture": self.specification.architecture.partition("/")[0]}
        return {key: list(value) if isinstance(value, tuple) else value for key, value in found.items()}

    def _basic_settings(self) -> dict[str, Any]:
        """The settings that have no default, or without which the task's files would be refused."""
        keys = ["reward", "epsilon", "participants", "max_participants", "compression"]
        keys += ["rounds", "depth"] * (self._profile.has_model and self._profile.reveals_rows)  # the forest's size
        keys += ["pay"] * (self.terms.pay is not Pay.BFLN) + ["similarity"] * (self.specification.probe_set != NO_BLOB)
        keys += ["select"] * (self._evaluates and self._profile.has_model)
        if self._profile.needs_code_approval and not self._evaluates:  # otherwise an app's own values would apply
            keys += ["rounds", "combination", "secure_aggregation"]
        flat = {"name": self.specification.name, **self._analysis_settings()}
        for key in keys:
            flat |= self._stated(key)
        return flat

    def _analysis_settings(self) -> dict[str, Any]:
        if self._profile.has_model or self._evaluates:
            return {}
        sums = self.terms.sums
        assert sums is not None, "an analysis is a task on sums"
        if plan := self.files.get(sums.plan):
            return {"analyses": [_analysis_table(one) for one in Plan.from_bytes(plan).analyses]}
        columns = Schema.from_bytes(self.files[self.terms.schema]).columns
        given = {
            "columns": [one.name for position, one in enumerate(columns) if position in sums.columns],
            "report_times": [time / MILLI for time in sums.report_times_milli],
        }
        found = {"analysis": self._profile.method, **{key: value for key, value in given.items() if value}}
        return found | ({} if sums.has_site_effects else {"site_effects": False})

    def _with_differences(self, flat: dict[str, Any]) -> dict[str, Any]:
        """Add one differing setting at a time, since each may change the defaults of the others."""
        tried: set[str] = set()
        while True:
            differing = self._differing(*self._built(flat))
            ordered = [key for key in (*_METHOD_KEYS, *differing) if key in differing and key not in tried]
            if not ordered:
                break
            tried.add(ordered[0])
            flat = flat | self._stated(ordered[0])
        if lost := [key for key in differing if key not in NETWORK_KEYS]:
            raise TaskSettingsError(f"no task file gives its {listed(lost)} on this chain")
        return flat

    def _built(self, flat: Mapping[str, Any]) -> tuple[TaskSpecification, Terms]:
        """The task that these settings give with the earlier task's model and files. It runs no recipe."""
        old, terms, recipe = self.specification, self.terms, self._manifest.recipe
        settings = resolve_settings(parse_settings(nest(flat)), PUBLISHED)
        if self._profile.needs_code_approval:
            assert recipe is not None, "`task_model` has checked the manifest"
            settings = resolve_settings(with_recipe(settings, recipe)[0], PUBLISHED)
        plan, planned = self.files.get(plan_id(terms), b""), plan_of(settings)
        if plan != (planned.to_bytes() if planned else b""):
            raise TaskSettingsError("no task file gives its analysis plan")
        inputs = TaskInputs(
            *(old.architecture, old.classes, old.model_bytes, old.initial_model, old.probe_set, old.validation_set),
            schema=terms.schema,
            manifest=terms.manifest,
            key=terms.seal,
            compressed_bytes=terms.compressed_bytes,
            files=tuple(self.files.items()),
            plan=plan_id(terms),
            recipe_training=terms.recipe_training,
            has_loop_module=terms.has_loop_module,
            default_min_steps=default_min_steps(settings, self._model),
        )
        specification, built = assemble(settings, inputs, replace(PUBLISHED, validators=self.validators))
        assert built is not None, "a published task keeps default terms"
        return specification, terms_in_force(built, rules_of(LATEST_EDITION)) or built

    def _differing(self, specification: TaskSpecification, terms: Terms) -> list[str]:
        """A choice that the earlier task's edition did not have, or a default since corrected, gets today's default."""
        old, new = _values(self.specification, self.terms), _values(specification, terms)
        is_open = {"local_training": self.terms.local_training is LocalTraining.UNSET}
        is_open["screen"] = self.terms.screen is Screen.UNSET
        is_open["times.valuation"] = self.terms.pay is not Pay.SHAPLEY  # a testnet shortens it, though nothing reads it
        is_open["psi"] = self.specification.similarity is not Similarity.PROTOTYPES  # a testnet tolerates it
        is_open |= dict.fromkeys(superseded_defaults(self.specification, self.terms), True)
        return [key for key in old if old[key] != new[key] and not is_open.get(key)]

    def _stated(self, key: str) -> dict[str, Any]:
        values = _values(self.specification, self.terms)
        keys = filter(None, (key, _COMPANIONS.get(key)))
        return {name: value for one in keys for name, value in _written(one, values[one])}


def read_earlier_task(reader: Reader, home: Home, reference: str, spell: Spelling) -> EarlierTask:
    """The task with this number, name or id prefix. A running node fetches a schema or plan that it lacks.

    Raises:
        InspectionError: there is no such task, or several; `RpcError` from a running node.
        OperationError: the home lacks one of the task's files.
    """
    task = reader.task(reference=reference)
    specification, terms = task_records(task)
    terms, blobs = terms or BFLN_TERMS, BlobStore(home.blobs, is_shared=True)
    wanted = {"schema": terms.schema, "analysis plan": plan_id(terms), "manifest": terms.manifest}
    wanted = {name: blob for name, blob in wanted.items() if blob != NO_BLOB}
    if not all(map(blobs.has, wanted.values())):
        with suppress(InspectionError, RpcError):  # a task without a round has no result
            (reader.result if task["has_model"] else reader.analysis)(task["id"])
    files = {}
    for name, blob in wanted.items():
        try:
            files[blob] = blobs.get(blob)
        except MissingError as error:
            remedy = "try again, or publish it at a member that took part" if reader.is_running else "start the node"
            raise OperationError(f"this node does not have the {name} of task {task['number']}: {remedy}") from error
    validators = reader.publishing(architecture="")["validators"]
    is_founding = task.get("is_founding", False)
    is_own = not is_founding and task["requester"] == reader.account()["account"]
    auto_cancel = published_choice(home, Hash(bytes.fromhex(task["id"])), specification, terms) if is_own else None
    return EarlierTask(task["number"], specification, terms, files, validators, spell, is_founding, auto_cancel)


def _values(specification: TaskSpecification, terms: Terms) -> dict[str, object]:
    """`task_values`, without the rounds that an analysis' disclosure checks add."""
    stages = getattr(terms.sums, "stages", 0)
    return task_values(specification, terms) | {"rounds": specification.rounds - stages}


def _written(key: str, value: Any) -> Iterator[tuple[str, object]]:
    """A value of `task_values` as a task file has it; nothing for a value that only a default gives."""
    if value is None or value is Screen.AUTO or key == "links" or (key, value) == ("clusters", "adaptive"):
        return
    if isinstance(value, OptimiserTerms):
        name = choice_name(value.kind.name)
        numbers = {"eta": value.eta_nano, "beta1": value.beta1_nano, "beta2": value.beta2_nano, "tau": value.tau_pico}
        yield key, name
        yield from ((one, numbers[one] / (PICO if one == "tau" else NANO)) for one in SERVER_OPTIMISERS[name].settings)
    elif isinstance(value, IntEnum):
        yield key, choice_name(value.name)
    elif key == "split":
        parts = zip(("value", "reputation", "aggregator", "centre"), value, strict=True)
        yield from ((f"split.{name}", points / PERCENT) for name, points in parts)
    elif key == "centres":
        yield key, [account_text(centre) for centre in value]
    elif key == "direction":
        yield key, "max" if value else "min"
    elif key == "depth":
        yield key, int(value)
    elif key == "times.valuation":
        yield key, -(-value // MILLI)
    elif key in SETTING_FIELDS and (scale := SETTING_FIELDS[key][1]) != 1:
        yield key, -(-value // scale) if setting_schemas()[key]["type"] == "integer" else value / scale
    else:
        yield key, value


def _analysis_table(analysis: Analysis) -> dict[str, Any]:
    """An entry of `analyses` that compiles to this analysis."""
    default = Analysis(name=analysis.name, kind=analysis.kind, terms=())
    table: dict[str, Any] = {"name": analysis.name, "analysis": analysis.kind}
    if analysis.terms:
        table["formula"] = formula_text(replace(default, terms=analysis.terms))
    else:
        table["columns"] = []
    plain = ("outcome", "event", "time", "entry", "censor_at", "strata", "weights", "by", "report_times", "hazard_cuts")
    for key in (*plain, "site_effects", "errors", "per_site", "imputations", "complete_rows"):
        if (value := getattr(analysis, key)) != getattr(default, key):
            table[key] = list(value) if isinstance(value, tuple) else value
    texts = {"subset": subset_text(analysis), "offset": analysis.offset and analysis.offset.text}
    if analysis.propensity:
        table["weights"] = {"propensity": analysis.propensity}
    if "weights" in table:  # which would make robust errors the default
        table["errors"] = analysis.errors
    return table | {key: text for key, text in texts.items() if text}
