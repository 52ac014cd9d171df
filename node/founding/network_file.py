"""What founders agree on: `network.toml`, which one of them writes and all of them have.

Two copies are the same if they say the same; comments, line ends and the order of settings don't matter, nor where
somebody has the model that learning starts from.

What belongs here: the file, its hash, what it has learnt first, and a draft of it. What becomes of it is in `genesis`.
"""

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import AfterValidator, Field, model_validator

from bflnode.consensus.genesis import MAX_SUPPLY
from bflnode.consensus.hashing import tagged_hash
from bflnode.consensus.types import MAX_CLIENTS, TOKEN, Hash
from bflnode.fl.class_names import in_ascii, unknown
from bflnode.fl.samples import Shard
from bflnode.fl.tables.schema import MAX_BYTES
from bflnode.fl.tables.schema_text import read_schema
from bflnode.fl.text_file import read_text
from bflnode.node.config.toml_file import parse_table, parse_toml, read_bytes, shown
from bflnode.node.tasks.publish import Draft, draft
from bflnode.node.tasks.task_file import FOR_TABLES, PRIVATE_TRAINING, Learning, Order, Text, Training

MAX_NAME = 40
"""Characters of an organisation's name: it is a file's name as well."""

MOST_FOUNDERS = 64
"""Each of them is sent to each of the others by hand."""

SMALLEST_PICTURE = 16
"""Pixels of a side from which on convolutions have something to see."""

SOME_FOUNDERS = ("north", "south", "east", "west")
"""Names to begin with."""

DRAFT = """\
# What the founders of a network agree on. Each of them needs a copy; comments may differ.

name = "our-network"
founders = {founders}  # each takes one of these names: bflnode init --name {first}

{learnt}rounds = {rounds}  # learning rounds
reward = 20  # tokens that a learning round pays to all together

# What follows are the defaults.
# epsilon = {epsilon}         # differential privacy: what all rounds may tell of one row; 0 for ordinary training
# initial = ""        # a model to start from, such as "start.safetensors"; all founders need that file
# election = "cacc"   # who aggregates: centroids of clusters; all validators may with "race" or "stake"
# private = true      # strangers are kept out by a key of the network
# admits = "{first}"    # the founder that lets newcomers in; the first one unless you name another
# newcomers = 4       # how many may be let in

# [training]
# epochs = {epochs}
# batch_size = 64
# learning_rate = {learning_rate}

# [times]             # longest times in seconds; all go on as soon as everybody has acted
# registration = 600
# training = 600
"""

LEARNT = """\
# What is learnt: kind of model / channels x height x width / number of classes, and the classes' names in order.
architecture = {architecture}
classes = {classes}
"""


def _checked_name(name: str) -> str:
    if not name[0].isalnum() or not all(character.isalnum() or character in " ._-" for character in name):
        raise ValueError(f"{shown(name)} is no name for a file: use letters, digits, blanks, '.', '_' and '-'")
    return name


FounderName = Annotated[Text, Field(min_length=1, max_length=MAX_NAME), AfterValidator(_checked_name)]


class NetworkFile(Learning):
    """What all founders want alike."""

    founders: Annotated[tuple[FounderName, ...], Field(strict=False, min_length=1, max_length=MOST_FOUNDERS)]
    """The organisations that begin, each by the name that it gives itself."""
    rounds: Annotated[int, Field(ge=1, le=1_000_000)] = 50
    reward: Annotated[float, Field(ge=0, le=MAX_SUPPLY // TOKEN)] = 20
    private: bool = True
    """Whether strangers are kept out by a key of the network."""
    admits: str = ""
    """The founder that lets newcomers in; the first one when empty."""
    newcomers: Annotated[int, Field(ge=0, le=MAX_CLIENTS - MOST_FOUNDERS)] = 4
    """How many may be let in."""

    @model_validator(mode="after")
    def _names(self) -> Self:
        plain = [name.lower() for name in self.founders]
        twice = next((name for name in self.founders if plain.count(name.lower()) > 1), None)
        if twice is not None:
            raise ValueError(f"founders names {twice} twice: give each organisation a name of its own")
        if self.admits and self.admits not in self.founders:
            raise ValueError(f"admits is {shown(self.admits)}, which is none of the founders: name one of them")
        return self

    @property
    def admitting(self) -> str:
        """The founder that lets newcomers in."""
        return self.admits or self.founders[0]


@dataclass(frozen=True, slots=True)
class Agreement:
    """A network's file, and what follows from it alone.

    Attributes:
        network: what it says.
        folder: where the model is that it names.
        initial_model: id of that model in hexadecimal; empty where none is named.
        task: what is learnt first, as far as it doesn't depend on who takes part.
        hash: by which founders know that they agree on the same.
    """

    network: NetworkFile
    folder: Path
    initial_model: str
    task: Draft
    hash: Hash


def read_agreement(path: Path) -> Agreement:
    """Read a network's file.

    Raises:
        TomlFileError: it can't be read, or something in it is unknown, missing or out of range.
        OrderError: it asks for what can't be learnt.
    """
    content = read_bytes(path, "network")
    network = parse_toml(NetworkFile, content, path, "network")
    task, said = first_task(network, path.parent), parse_table(content, path, "network")
    initial_model = task.body.specification.initial_model.hex() if network.initial else ""
    if initial_model:
        said["initial"] = initial_model
    return Agreement(network, path.parent, initial_model, task, tagged_hash("network-file", _canonical(said)))


def first_task(network: NetworkFile, folder: Path, participants: int = 1, seed: int = 1) -> Draft:
    """What the network learns first: an order without anybody's samples, since models are compared by what they learnt.

    Args:
        network: what the founders agree on.
        folder: where the model is that it names.
        participants: founders with data.
        seed: draws the initial model where none is named.

    Raises:
        OrderError: the network's file asks for what can't be learnt.
    """
    values = {field.alias or name: getattr(network, name) for name, field in Learning.model_fields.items()}
    learning = {name: value for name, value in values.items() if value is not None}
    return draft(Order(**learning, participants=participants, seed=seed), folder)


def fitting_model(shards: Sequence[Shard]) -> tuple[str, tuple[str, ...]]:
    """A model that takes the data of several sites: the classes of all together, and the shape that most have.

    Returns:
        The model's id, and the classes' names as the chain takes them, each once however the sites spell it.
    """
    names: list[str] = []
    # "Vögel" is found as "Vogel", but not the other way round; and who has both "A" and "a" tells them apart for all.
    for own in sorted((shard.train.class_names for shard in shards), key=lambda own: (not _is_ascii(own), -len(own))):
        names += map(in_ascii, unknown(own, tuple(names)))
    classes = tuple(sorted(names, key=lambda name: (len(name), name) if name.isdecimal() else (0, name)))
    shape, _ = Counter(shard.input_shape for shard in shards).most_common(1)[0]
    kind = "mlp" if min(shape[1:]) < SMALLEST_PICTURE else "cnn"
    return f"{kind}/{'x'.join(map(str, shape))}/{len(classes)}", classes


def _is_ascii(names: Iterable[str]) -> bool:
    return all(map(str.isascii, names))


def draft_text(architecture: str, classes: tuple[str, ...], founders: Sequence[str] = SOME_FOUNDERS) -> str:
    """A network's file to begin with.

    Args:
        architecture: id of a model that fits the data.
        classes: their names.
        founders: names of the organisations.
    """
    learnt = LEARNT.format(architecture=json.dumps(architecture), classes=json.dumps(classes, ensure_ascii=False))
    plain = Training()
    settings = {"rounds": 50, "epsilon": 0, "epochs": plain.epochs, "learning_rate": plain.learning_rate}
    return DRAFT.format(learnt=learnt, **_named(founders), **settings)


def draft_for_tables(path: Path, founders: Sequence[str] = SOME_FOUNDERS) -> str:
    """A network's file to begin with, for tables whose schema is in a file of its own.

    Raises:
        SchemaError: it isn't a schema.
    """
    read_schema(path)
    head = DRAFT.format(learnt="", **_named(founders), **FOR_TABLES, **PRIVATE_TRAINING)
    return f"{head}\n{read_text(path, MAX_BYTES)}"


def _named(founders: Sequence[str]) -> dict[str, str]:
    return {"founders": json.dumps(founders, ensure_ascii=False), "first": founders[0]}


def _canonical(table: dict[str, Any]) -> bytes:
    """What a file says, whatever it looks like."""
    return json.dumps(table, sort_keys=True, separators=(",", ":"), default=str).encode("ascii")
