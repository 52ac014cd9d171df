"""Recognises a request in the tasks and attempts of versions up to 0.7.0, which did not log its identity.

Such a task must have the request's inputs: code, schema, classes and given files. Its other arguments are compared by
its record of version 0.7.0. Without a record, an unnamed task has a hash of its arguments in its name, and a named task
shows them in its settings.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from contextvars import copy_context
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.sum_terms import SECOND_TREE_VERSION
from bflnode.consensus.chain.terms import NO_BLOB, RECIPE_PREFIX, Terms, tree_version
from bflnode.consensus.chain.transaction import TaskPublish
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.consensus.codec.types import BlobId
from bflnode.fl.data.manifest import TaskManifest, recipe_architecture
from bflnode.fl.models.architectures import architecture
from bflnode.fl.models.forest import TREES
from bflnode.fl.recipes.folder import recipe_digest
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.roles import with_indicators
from bflnode.fl.tensors.sketch import is_same_fingerprint
from bflnode.node.api.learning_types import Task
from bflnode.node.config.home import Home
from bflnode.node.data._plain_manifest import plain_manifest_id
from bflnode.node.studies.errors import SettingsError
from bflnode.node.studies.recipe_source import write_recipe
from bflnode.node.studies.recipe_values import COPIES_AMP_STATE
from bflnode.node.task_profile import profile_of, task_profile
from bflnode.node.tasks.publish import Draft
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import MissingError

from .call import Call, CallRecords
from .first_recipe import first_recipe_text
from .task_values import (
    NETWORK_KEYS,
    RELEASED_REWARD,
    RELEASED_SEED,
    differing_keys,
    released_architecture,
    released_defaults,
    task_values,
)

_DERIVED_NAME = re.compile(r"(?P<label>.+)-(?P<digits>[0-9a-f]{8})")

_QUERY_FIELDS = ("method", "plan", "columns", "has_site_effects", "report_times_milli")
"""The fields of `SumTerms` that the analyses determine, whatever the chain's edition and members."""


def analysis_query(terms: Mapping[str, Any]) -> str:
    """The terms that decide the result of an analysis: the schema, the analyses and the privacy budget."""
    sums = terms["sums"]
    return json.dumps([terms.get("schema"), terms.get("epsilon_milli"), *(sums.get(key) for key in _QUERY_FIELDS)])


def name_identity(settings: Mapping[str, Any], specification: TaskSpecification, manifest: bytes, schema: bytes) -> str:
    """The text whose hash completes the name of an unnamed task. It must stay as it is since version 0.5.0."""
    files = [specification.initial_model.hex(), specification.probe_set.hex(), manifest, schema]
    return json.dumps([settings, files], sort_keys=True, default=str)


class OlderTasks:
    """A call with today's draft for it, which is compared with tasks that are not in the `RequestLog`."""

    def __init__(self, home: Home, call: Call, draft: Draft) -> None:
        assert draft.settings is not None, "a draft keeps its settings"
        self._home, self._call, self._draft, self._settings = home, call, draft, draft.settings
        self._records = CallRecords(home)

    def may_answer(self, task: str, name: str) -> bool:
        """Whether `answers` can hold for a task whose name is not the draft's."""
        if self._call.is_named or not _DERIVED_NAME.fullmatch(name):
            return False
        return not (recorded := self._records.digests(task)) or self._records.digest(self._call) in recorded

    def answers(self, task: str, specification: TaskSpecification, terms: Terms) -> bool:
        """Whether a training task on the chain has the call's arguments and files."""
        if recorded := self._records.digests(task):
            is_same_call = self._records.digest(self._call) in recorded
        elif self._call.is_named:
            is_same_call = self._has_given_values(specification, terms) and self._has_defaults(specification, terms)
        else:
            is_same_call = self._has_released_name(specification, terms)
        return is_same_call and self._has_same_inputs(specification, terms)

    def first_recipe(self, task: Task) -> str:
        """The task's recipe.py, if a release wrote it for this call's code; otherwise empty."""
        return (self._first_recipe | self._later_recipe).get(task["architecture"], "")

    def has_other_base(self, terms: Terms) -> bool:
        """Whether a task and the draft both record frozen tensors, and these differ."""
        content = self._file(terms.manifest) if self._settings.needs_code_approval else b""
        manifests = (TaskManifest.from_bytes(content), self._draft.model.manifest) if content else ()
        bases = [module.frozen for one in manifests if (module := one.module or one.loop) and module.frozen]
        return len(bases) == 2 and not is_same_fingerprint(bases[0], bases[1])

    def is_attempt(self, body: TaskPublish) -> bool:
        """Whether an attempt of a version up to 0.7.0 has all that the request gives. The rest may be its defaults."""
        specification, terms, wanted = body.specification, body.terms, self._draft.body
        if profile_of(body).has_model != self._settings.has_model:
            return False
        if (
            not self._settings.has_model
            and len({analysis_query(record_to_json(one.terms)) for one in (body, wanted)}) > 1
        ):
            return False
        if specification.name == wanted.specification.name:
            is_same_call = self._has_given_values(specification, terms)
        else:
            is_same_call = not self._call.is_named and self._has_released_name(
                specification, terms, specification.architecture
            )
        return is_same_call and self._has_same_inputs(specification, terms)

    def _has_given_values(self, specification: TaskSpecification, terms: Terms) -> bool:
        """Whether the task has each value that the call gives. The deadline for `links` also follows the members."""
        keys = differing_keys(specification, terms, self._draft.body)
        return not any(self._call.gives(key) for key in keys if key != "links") and self._has_seed(specification, terms)

    def _has_seed(self, specification: TaskSpecification, terms: Terms) -> bool:
        """A task shows its seed only in the random weights of a built-in model."""
        if (
            self._settings.initial
            or self._involves_code(specification)
            or not task_profile(specification, terms).trains_locally
        ):
            return True
        if specification.initial_model == self._draft.body.specification.initial_model:
            return True
        seed = self._settings.seed if self._call.gives("seed") else RELEASED_SEED
        return (
            specification.initial_model
            == manifest_of([architecture(specification.architecture).initial_weights(seed)]).id
        )

    def _has_defaults(self, specification: TaskSpecification, terms: Terms) -> bool:
        """Whether the task differs from the draft only in values that its own call had not chosen."""
        defaults = released_defaults(specification, terms, {**self._call.settings, "encoder": self._settings.encoder})
        wanted = task_values(self._draft.body.specification, self._draft.body.terms)
        values = task_values(specification, terms).items()
        return all(key in NETWORK_KEYS or value in (wanted[key], *defaults.get(key, ())) for key, value in values)

    def _has_released_name(self, specification: TaskSpecification, terms: Terms, default_model: str = "") -> bool:
        """Whether a release derived the task's name from this call's arguments and its own defaults."""
        if (name := _DERIVED_NAME.fullmatch(specification.name)) is None:
            return False
        settings = {"name": name["label"], "reward": RELEASED_REWARD, **self._call.settings}
        if not (self._settings.needs_code_approval or self._settings.encoder or self._draft.schema):
            default_model = default_model or released_architecture(self._draft.body.specification.architecture)
            settings.setdefault("architecture", default_model)
        variants = [settings]
        if self._settings.classes:  # from the dataset
            variants.append({"classes": list(self._settings.classes), **settings})
        if self._home.is_in_testnet():  # whose `Testnet` object gave the number of its sites
            variants += [{"participants": self._draft.body.specification.clients_start, **one} for one in variants]
        manifest, schema = self._file(terms.manifest), self._file(terms.schema)
        identities = (name_identity(one, specification, manifest, schema) for one in variants)
        return any(hashlib.sha256(text.encode()).hexdigest().startswith(name["digits"]) for text in identities)

    def _has_same_inputs(self, specification: TaskSpecification, terms: Terms) -> bool:
        wanted = self._draft.body.specification
        if self._settings.initial and specification.initial_model != wanted.initial_model:
            return False
        if len({specification.probe_set, wanted.probe_set} - {NO_BLOB}) > 1:  # a default decides whether one is needed
            return False
        if self._involves_code(specification):
            return self._has_same_recipe(specification, terms)
        if self._draft.schema:
            return self._has_same_schema(terms)
        own = self._draft.body.terms
        has_same_shape = specification.architecture.partition("/")[2] == wanted.architecture.partition("/")[2]
        has_same_files = (plain_manifest_id(terms), terms.schema) == (plain_manifest_id(own), own.schema)
        return has_same_shape and has_same_files and terms.class_names == own.class_names

    def _involves_code(self, specification: TaskSpecification) -> bool:
        """Whether the call or the earlier task has a recipe."""
        return self._settings.needs_code_approval or specification.architecture.startswith(RECIPE_PREFIX)

    def _has_same_schema(self, terms: Terms) -> bool:
        """From edition 6 on, trees get missing-value indicators by default."""
        if terms.schema == self._draft.body.terms.schema:
            return True
        if self._settings.model_kind != TREES or tree_version(terms) >= SECOND_TREE_VERSION:
            return False
        content = self._file(terms.schema)
        return bool(content) and with_indicators(Schema.from_bytes(content)).to_bytes() == self._draft.schema

    def _has_same_recipe(self, specification: TaskSpecification, terms: Terms) -> bool:
        """The rest of a manifest describes the code, in as much detail as the version and the edition allow."""
        found = specification.architecture
        if not (
            found == self._draft.body.specification.architecture
            or (not terms.serves_best_model and found in self._first_recipe)
            or found in self._later_recipe
        ):
            return False
        if not (content := self._file(terms.manifest)):
            return False
        earlier, wanted = TaskManifest.from_bytes(content), self._draft.model.manifest
        if earlier.recipe_settings != wanted.recipe_settings:
            return False
        if earlier.module is None or wanted.module is None:
            return True
        names = [one.class_names or one.labels for one in (earlier.module, wanted.module)]
        has_same_classes = names[0] == names[1] or not all(names)
        return has_same_classes and (earlier.module.input_shape == wanted.module.input_shape or not self._call.data)

    @cached_property
    def _first_recipe(self) -> dict[str, str]:
        """The text of the recipe that version 0.5.0 wrote, by its architecture id; empty without one."""
        return _by_architecture(first_recipe_text(self._call.code)) if self._call.code else {}

    @cached_property
    def _later_recipe(self) -> dict[str, str]:
        """Likewise for versions 0.6.0 and 0.7.0, which copied the attributes of a `GradScaler` or an `autocast`."""
        if (code := self._call.code) is None:
            return {}
        context = copy_context()
        context.run(COPIES_AMP_STATE.set, True)
        with suppress(SettingsError):  # they refused this code
            return _by_architecture(context.run(write_recipe, code.functions, code.constants, code.include).text)
        return {}

    def _file(self, blob: BlobId) -> bytes:
        """An earlier task's manifest or schema; empty if it has none, or if neither the draft nor the home has it."""
        own = self._draft.body.terms
        known = {own.manifest: self._draft.manifest, own.schema: self._draft.schema, NO_BLOB: b""}
        try:
            return known[blob] if blob in known else BlobStore(self._home.blobs, is_shared=True).get(blob)
        except MissingError:
            return b""


def _by_architecture(text: str) -> dict[str, str]:
    if not text:
        return {}
    with TemporaryDirectory(prefix="bflnode-") as folder:
        Path(folder, "recipe.py").write_bytes(text.encode())
        return {recipe_architecture(recipe_digest(Path(folder))): text}
