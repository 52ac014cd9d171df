"""What founders agree on: `network.toml`, which one of them writes and all of them have.

Two copies are the same if they say the same; comments, line ends and the order of settings don't matter, nor where
somebody has the model that learning starts from.

What belongs here: the file, its hash, what it has learnt first, and a draft of it. What becomes of it is in `genesis`.
"""

import json
import logging
import os
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, ClassVar, Self

import tomli_w
from pydantic import AfterValidator, Field, model_validator

from bflnode.consensus.chain.genesis import MAX_MEMBERS
from bflnode.consensus.codec.hashing import tagged_hash
from bflnode.consensus.codec.types import MAX_CLIENTS, Hash
from bflnode.fl.aggregate.paa_prototypes import SampleLimits, parse_samples
from bflnode.fl.data.class_names import in_ascii, unknown
from bflnode.fl.data.samples import Shard, numbered_classes
from bflnode.fl.linkage.table_matching import Tokens
from bflnode.fl.models import architectures
from bflnode.fl.models.architectures import UnknownArchitecture
from bflnode.fl.sums.gam.budget import DEFAULT_ROUNDS as GAM_ROUNDS
from bflnode.fl.sums.newton.engine import DEFAULT_ROUNDS
from bflnode.fl.support.text_file import read_text
from bflnode.fl.tables.schemas.columns import SchemaError
from bflnode.fl.tables.schemas.schema import LATEST_VERSION, MAX_BYTES
from bflnode.fl.tables.schemas.schema_text import read_schema, toml_value
from bflnode.fl.tensors.weights import InvalidWeights
from bflnode.node.config.account_names import name_fault, namesakes
from bflnode.node.config.home import Home, expanded
from bflnode.node.config.toml_file import parse_table, parse_toml, read_bytes, shown
from bflnode.node.ingest.datasets import MAX_SAMPLE_FILES_BYTES
from bflnode.node.privacy.outputs.supplied_files import SuppliedFiles
from bflnode.node.tasks.assembly import resolve_settings
from bflnode.node.tasks.builder import RECIPE_PHASE_MS, TaskSettingsError, fit_on_chain
from bflnode.node.tasks.conditions import violations
from bflnode.node.tasks.conflicts import CONFLICTS, Scope
from bflnode.node.tasks.default_model import LARGE_TABLE_ROWS, with_table_model
from bflnode.node.tasks.entry_points import FOUNDING, TRIAL, EntryPoint
from bflnode.node.tasks.inputs import encoder_setting
from bflnode.node.tasks.publish import (
    Draft,
    Samples,
    SealedSet,
    draft_recipe,
    draft_with_samples,
    read_samples,
    supplied_models,
    warn_of_unused,
)
from bflnode.node.tasks.recipe_task import described_model, described_start, with_recipe
from bflnode.node.tasks.schema_file import with_schema_content
from bflnode.node.tasks.task_file import (
    DEFAULTS,
    FOR_TABLES,
    MILLI,
    PRIVATE_TRAINING,
    Reward,
    Rounds,
    TaskSettings,
    Text,
    parse_settings,
)
from bflnode.storage.blob_store import BlobStore

_log = logging.getLogger(__name__)

MAX_NAME = 40
"""Characters of an organisation's name: it is a file's name as well."""

MOST_FOUNDERS = MAX_MEMBERS
"""Each founder has a vote, and all can be clients of one task."""

MAX_NEWCOMERS = 192
"""Places of the admission key; decisions add further members."""

SMALLEST_PICTURE = 16
"""Pixels of a side from which on convolutions have something to see."""

SOME_FOUNDERS = ("north", "south", "east", "west")
"""Names to begin with."""

DRAFT = f"""\
# The founders' agreement on a network and its first task. Every founder needs a copy; comments may differ.

name = "our-network"
founders = {{founders}}  # each founder uses one of these names: bflnode init --name {{first}}

{{learnt}}rounds = {{rounds}}  # learning rounds
reward = {DEFAULTS.reward:g}  # tokens per round, for all participants together

# Common settings with their defaults; docs/reference/task-file.md lists all of them.
# epsilon = {{epsilon}}         # privacy budget of the whole task; 0 trains without differential privacy
# initial = ""        # pretrained weights, such as "start.safetensors"; every founder needs the file
# combination = "{DEFAULTS.combination}"  # aggregation function; "norm-clipping" and "median" are robust ones
# election = "{DEFAULTS.election}"   # aggregator election: the packing queue, or all validators with "race" or "stake"
# private = true      # only nodes with the network's pre-shared key can connect
# admits = "{{first}}"    # the founder who admits new members
# validators = []     # founders that validate; empty for all. Above about ten founders, name four to seven
# newcomers = 4       # new members that the admission pool funds
# wait_for_all = false  # true: each round waits for slow sites until the deadline
# compression = "none"  # "int8": 8-bit updates, the default for built-in models over 10 MB
# secure_aggregation = false  # true: members see only the sum of the updates; needs three sites

# [training]
# epochs = {{epochs}}
# batch_size = {DEFAULTS.training.batch_size}
# learning_rate = {{learning_rate}}

# [times]             # deadlines in seconds; a phase ends early once every participant has acted
# registration = {DEFAULTS.times.registration}
# training = {DEFAULTS.times.training}
"""

_TABLE_SETTINGS = f"""\
# architecture = "linear"  # by default "gam" if the founders have {LARGE_TABLE_ROWS:,} rows or more in all
# shared_noise = false  # true: sites share the noise under secure aggregation, which gives a better model

# Setting initial, a robust combination, election = "cacc" or anything under [training] selects the linear model
# with gradient steps.
"""

_ENCODER_SETTINGS = """\
# shared_noise = false  # true: sites share the noise under secure aggregation, which gives a far better model

# With epsilon, the head is built from class means in three rounds. Setting rounds, initial, a robust combination,
# election = "cacc" or anything under [training] selects DP-SGD instead.
"""

_ANALYSIS_SETTINGS = f"""\
analysis = "{{analysis}}"  # exact sums without differential privacy: each founder consents with `bflnode join --exact`
reward = {DEFAULTS.reward:g}  # tokens per round, for all participants together

# Common settings with their defaults; docs/reference/task-file.md lists all of them.
# epsilon = 0    # above 0: describe is differentially private, and needs no consent to exact sums
# columns = []   # the schema's columns to use; empty for all
# colluders = 1  # number of colluding sites that secure aggregation withstands
"""

LEARNT = """\
# The model (kind / channels x height x width / number of classes), and the class names in label order.
architecture = {architecture}
classes = {classes}
"""


def file_name_fault(name: str) -> str | None:
    """The reason why a member's name cannot also name its file, if any."""
    if "/" in name or name.startswith((".", "-")):
        return f"{shown(name)} is not a valid file name: leave out '/', and do not start with '.' or '-'"
    return None


def _checked_name(name: str) -> str:
    is_released_form = re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9 ._-]*", name)  # stored network files must stay valid
    if not is_released_form and (fault := file_name_fault(name) or name_fault(name)):
        raise ValueError(fault)
    return name


FounderName = Annotated[Text, Field(min_length=1, max_length=MAX_NAME), AfterValidator(_checked_name)]


class NetworkFile(TaskSettings):
    """What all founders want alike."""

    venue: ClassVar[EntryPoint] = FOUNDING

    founders: Annotated[tuple[FounderName, ...], Field(strict=False, min_length=1, max_length=MOST_FOUNDERS)]
    """The organisations that begin, each by the name that it gives itself."""
    rounds: Rounds = FOUNDING.defaults["rounds"]
    reward: Reward = FOUNDING.defaults["reward"]
    private: bool = True
    """Whether strangers are kept out by a key of the network."""
    admits: str = ""
    """The founder that lets newcomers in; the first one when empty."""
    newcomers: Annotated[int, Field(ge=0, le=MAX_NEWCOMERS)] = 4
    """How many may be let in."""
    validators: Annotated[tuple[FounderName, ...], Field(strict=False, max_length=MOST_FOUNDERS)] = ()
    """The founders that validate; only a decision then changes them. If empty, all do, and any account may bond."""

    @model_validator(mode="after")
    def _names(self) -> Self:
        twice = next((name for at, name in enumerate(self.founders, 1) if namesakes(name, self.founders[at:])), None)
        if twice is not None:
            raise ValueError(f"founders names {twice} twice: give each organisation a name of its own")
        if self.admits and self.admits not in self.founders:
            raise ValueError(f"admits is {shown(self.admits)}, which is not a founder: name one of them")
        for index, name in enumerate(self.validators):
            if name not in self.founders:
                raise ValueError(f"validators names {shown(name)}, which is not a founder: add it to `founders`")
            if name in self.validators[:index]:
                raise ValueError(f"validators names {name} twice: list each founder once")
        return self

    @model_validator(mode="after")
    def _founding_task(self) -> Self:
        conflicts = tuple(one for one in CONFLICTS[Scope.FOUNDING] if one in self.venue.unsupported)
        for _, message in violations(conflicts, self):
            raise ValueError(message)
        members = len(self.founders) + self.newcomers
        for key in sorted(self.model_fields_set & {"participants", "min_participants"}):
            if (getattr(self, key) or 0) > members:
                raise ValueError(f"{key} is above the {members} founders and newcomers: lower it")
        return self

    @property
    def admitting(self) -> str:
        """The founder that lets newcomers in."""
        return self.admits or self.founders[0]

    @property
    def validating(self) -> tuple[str, ...]:
        """The founders that validate."""
        return self.validators or self.founders


class TrialFile(NetworkFile):
    """The network file of a trial on one machine, which may have Shapley pay."""

    venue: ClassVar[EntryPoint] = TRIAL


@dataclass(frozen=True, slots=True, eq=False)
class TrialValidation:
    """The validation set of a trial with Shapley pay. The admitting founder is the requester, and keeps the key.

    Attributes:
        samples: the size of the set.
        people: the hashed identifiers of held-out rows, each with their column.
    """

    sealed: SealedSet
    samples: int
    people: tuple[tuple[str, Tokens], ...] = ()


_PENDING = SealedSet(b"pending", Hash(bytes(32)))
"""Stands for a trial's validation set in the provisional task, which is needed to read the data."""


@dataclass(frozen=True, slots=True)
class Agreement:
    """A network's file, and what follows from it alone.

    Attributes:
        network: what it says.
        folder: where the model is that it names.
        initial_model: id of that model in hexadecimal; empty where none is named.
        task: what is learnt first, as far as it doesn't depend on who takes part.
        hash: by which founders know that they agree on the same.
        validation: only in a trial with Shapley pay, once its data has been read.
    """

    network: NetworkFile
    folder: Path
    initial_model: str
    task: Draft
    hash: Hash
    validation: TrialValidation | None = None


def read_agreement(path: Path, kind: type[NetworkFile] = NetworkFile) -> Agreement:
    """Read a network's file.

    Raises:
        TomlFileError: it can't be read, or something in it is unknown, missing or out of range.
        TaskSettingsError: it asks for what can't be learnt.
    """
    is_kept_copy = path == Home(path.parent.parent).network_file
    version = 1 if is_kept_copy else LATEST_VERSION  # only a copy from when 1 was the default does not state it
    content = with_schema_content(read_bytes(path, "network"), path, default_version=version)
    network = parse_toml(kind, content, path)
    task, said = provisional_task(network, path.parent), parse_table(content, path)
    initial_model = task.body.specification.initial_model.hex() if network.initial else ""
    if initial_model:
        said |= {key: initial_model for key in ("initial", "evaluate") if getattr(network, key)}
    if network.probe:
        said["probe"] = task.body.specification.probe_set.hex()
    said |= {key: task.body.terms.manifest.hex() for key in ("encoder", "recipe") if getattr(network, key)}
    warn_of_unused(network)
    if network.columns is not None and network.columns.version == 1:
        del said["schema"]["version"]  # as in the schema's canonical bytes, and in the member files that signed it
    for warning in () if is_kept_copy else task.warnings:  # `init` has checked a kept copy's initial model
        _log.warning("%s", warning)
    return Agreement(network, path.parent, initial_model, task, tagged_hash("network-file", _canonical(said)))


def kept_copy(path: Path, agreement: Agreement, home: Home) -> bytes:
    """The network file for a home, independent of the files and folders beside the original."""
    content, manifest = with_schema_content(path.read_bytes(), path), agreement.task.model.manifest
    files = dict(zip(("initial", "probe"), agreement.task.files, strict=False))
    places = {}
    if agreement.network.needs_code_approval:
        assert manifest.recipe is not None, "the manifest describes the code"
        places["recipe"], files["initial"] = manifest.recipe.digest, described_model(manifest.recipe, files["initial"])
    if (encoder := manifest.preprocessing.encoder) is not None:
        places["encoder"] = encoder_setting(encoder)
    for key, file in files.items():
        if getattr(agreement.network, key):
            blobs = BlobStore(home.blobs)
            places[key] = os.path.relpath(blobs.path(blobs.put(file)), home.network_file.parent)
    return tomli_w.dumps(parse_table(content, path) | places).encode() if places else content


def provisional_task(network: NetworkFile, folder: Path, sealed: SealedSet = _PENDING) -> Draft:
    """The founding task before the members are known; it defines the data that founders need."""
    participants = len(network.founders) if network.needs_all_updates else 1
    return founding_task(network, folder, participants, venue=network.venue, sealed=sealed)


def founding_task(
    network: NetworkFile,
    folder: Path,
    participants: int = 1,
    seed: int = 1,
    *,
    venue: EntryPoint = FOUNDING,
    sealed: SealedSet | None = None,
    rows: int = 0,
) -> Draft:
    """The founding task. Somebody else may have written the settings, so nothing is run or downloaded.

    Args:
        network: the founders' settings.
        folder: the base of their relative paths.
        participants: the number of founders with data, unless the file sets `participants`.
        seed: the seed of the initial weights, unless the file sets `seed`.
        venue: `FOUNDING`, or its variant for a trial.
        sealed: a trial's validation set, for Shapley pay.
        rows: the sum of the dataset sizes in the member files, which selects a table's default model.

    Raises:
        TaskSettingsError: no task can be built from the settings.
    """
    expected = min(max(participants, network.min_participants or 1), network.max_participants or MAX_CLIENTS)
    defaults = {"participants": expected, "seed": seed}
    filled = network.model_copy(update={key: defaults[key] for key in defaults.keys() - network.model_fields_set})
    settings = resolve_settings(with_table_model(filled, venue, rows), venue)
    if settings.needs_code_approval:
        start = described_start(settings, folder)
        if start is None:
            raise TaskSettingsError(
                "founding does not run a recipe, so initial must name a model file of exactly this recipe: its author "
                "writes one with `bflnode found --draft --recipe FOLDER`"
            )
        settings, spec = with_recipe(settings, start[0])
        task = draft_recipe(resolve_settings(settings, venue), spec, start[1], venue=venue)
        return replace(task, supplied=SuppliedFiles(supplied_models(settings, folder)))
    samples = replace(_probe_set(network, folder), sealed=sealed if settings.pay == "shapley" else None)
    return draft_with_samples(settings, folder, samples, venue=venue)


def _probe_set(network: NetworkFile, folder: Path) -> Samples:
    """The same samples from the founders' dataset or from a home's serialised copy, which has no class names."""
    if not network.probe:
        return Samples(None, None)
    with suppress(OSError, InvalidWeights, UnknownArchitecture), (folder / expanded(network.probe)).open("rb") as file:
        model = architectures.architecture(network.architecture)
        limits = SampleLimits(model.input_shape, model.classes)
        return Samples(parse_samples(file.read(MAX_SAMPLE_FILES_BYTES), limits), None)
    read = read_samples(network, folder)
    assert read.probe is not None, "the file names one"
    return Samples(replace(read.probe, class_names=numbered_classes(read.probe.classes)), None, read.sources)


def fitting_model(shards: Sequence[Shard]) -> tuple[str, tuple[str, ...]]:
    """A model that takes the data of several sites: the classes of all together, and the shape that most have.

    Returns:
        The model's id, and the classes' names: in ASCII for the chain, or unchanged if the task needs a manifest.
    """
    classes = common_classes(shards, in_ascii)
    if shards[0].preprocessing or not fit_on_chain(classes):
        classes = common_classes(shards)
    shape, _ = Counter(shard.input_shape for shard in shards).most_common(1)[0]
    kind = "mlp" if min(shape[1:]) < SMALLEST_PICTURE else "cnn"
    return f"{kind}/{'x'.join(map(str, shape))}/{len(classes)}", classes


def common_classes(shards: Sequence[Shard], spell: Callable[[str], str] = str) -> tuple[str, ...]:
    """The classes of all sites together, each once however the sites write it, and converted by `spell`."""
    names: list[str] = []
    # "Vögel" is found as "Vogel", but not the other way round; and who has both "A" and "a" tells them apart for all.
    for own in sorted((shard.train.class_names for shard in shards), key=lambda own: (not _is_ascii(own), -len(own))):
        names += map(spell, unknown(own, tuple(names)))
    return tuple(sorted(names, key=lambda name: (len(name), name) if name.isdecimal() else (0, name)))


def _is_ascii(names: Iterable[str]) -> bool:
    return all(map(str.isascii, names))


def draft_text(
    architecture: str,
    classes: tuple[str, ...],
    founders: Sequence[str] = SOME_FOUNDERS,
    intensity: tuple[float, float] | None = None,
) -> str:
    """A network's file to begin with.

    Args:
        architecture: id of a model that fits the data.
        classes: their names.
        founders: names of the organisations.
        intensity: the range for images of more than 8 bits, if there are any.
    """
    learnt = LEARNT.format(architecture=json.dumps(architecture), classes=json.dumps(classes, ensure_ascii=False))
    if intensity is not None:
        learnt += f"intensity = {json.dumps(intensity)}  # the grey values that become black and white\n"
    settings = {"rounds": FOUNDING.defaults["rounds"], "epsilon": DEFAULTS.epsilon, **DEFAULTS.training.model_dump()}
    return DRAFT.format(learnt=learnt, **_named(founders), **settings)


def draft_for_model(model: Mapping[str, Any], founders: Sequence[str] = SOME_FOUNDERS) -> str:
    """A draft network file for the settings of an encoder or a recipe."""
    settings = parse_settings({"name": DEFAULTS.name, "reward": DEFAULTS.reward, **model})
    values = {"rounds": settings.rounds, "epsilon": settings.epsilon, **settings.training.model_dump()}
    comment, template = "The pretrained encoder, and the classes of all sites together in label order.", DRAFT
    if settings.needs_code_approval:
        comment = "The recipe's hash and initial model. Every founder needs that file and the recipe's folder."
        template = re.sub(rf"(?m)^# ({'|'.join(['epsilon', 'initial', *model])}) = .*\n", "", template)
        model = {key: value for key, value in model.items() if key != "rounds"}  # the template has that line
        template = re.sub(r"(?m)^# training = .*", f"# training = {RECIPE_PHASE_MS // MILLI}", template)
    elif "rounds" not in model:  # a stated number of rounds would rule out class means once epsilon is set
        template = re.sub(r"rounds = \{rounds\}.*", "# rounds = {rounds}  # without epsilon", template)
        template = template.replace("\n# [training]", f"{_ENCODER_SETTINGS}\n# [training]")
    return template.format(learnt=f"# {comment}\n{tomli_w.dumps(model)}", **_named(founders), **values)


_ROLES = """\
# The roles of the data dictionary's columns in the first task. Later tasks name their own.
outcome = ""  # the column to predict
# columns = ["age", "sex"]  # the inputs; by default all other columns
"""


_ANALYSIS_ROLES = """\
# The roles of the data dictionary's columns in this analysis. Later tasks name their own.
# outcome = "died"
# event = "yes"  # the level of a categorical outcome that is the event
# time = "days"  # for survival data
"""


def draft_for_tables(path: Path, founders: Sequence[str] = SOME_FOUNDERS, analysis: str = "", target: str = "") -> str:
    """A network's file to begin with, for tables whose schema is in a file of its own.

    Raises:
        SchemaError: it isn't a schema, or cannot predict `target`.
    """
    schema = read_schema(path)
    roles = (_ANALYSIS_ROLES if analysis else _ROLES) if schema.is_dictionary else ""
    if target:
        choices = [column.name for column in schema.columns] if schema.is_dictionary else [schema.target]
        if target not in choices:
            raise SchemaError(f"{path} cannot predict {target!r}: give --outcome one of {', '.join(choices)}")
        roles = re.sub(r'(?m)^(# )?outcome = "\w*"', lambda _: f"outcome = {toml_value(target)}", roles)
    if analysis:
        head = DRAFT.partition("{learnt}")[0] + _ANALYSIS_SETTINGS
        return f"{head.format(analysis=analysis, **_named(founders))}{roles}\n{read_text(path, MAX_BYTES)}"
    template = DRAFT.replace("\n# [training]", f"{_TABLE_SETTINGS}# [training]")
    template = re.sub(r"(?m)^# election = .*", '# election = "stake"  # aggregator election; or "race"', template)
    template = re.sub(r"rounds = \{rounds\}.*", f"# rounds = {{rounds}}  # {GAM_ROUNDS} for gam", template)
    head = template.format(
        learnt=roles, **_named(founders), **{**FOR_TABLES, "rounds": DEFAULT_ROUNDS}, **PRIVATE_TRAINING
    )
    return f"{head}\n{read_text(path, MAX_BYTES)}"


def _named(founders: Sequence[str]) -> dict[str, str]:
    return {"founders": json.dumps(founders, ensure_ascii=False), "first": founders[0]}


def _canonical(table: dict[str, Any]) -> bytes:
    """What a file says, whatever it looks like."""
    return json.dumps(table, sort_keys=True, separators=(",", ":"), default=str).encode("ascii")
