"""What a requester writes: an order, and what it has in common with the file of a new network.

Everything that has a good default may be left out. What belongs here: the files' settings, and reading them. The task
that becomes of an order is in `orders`.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, ConfigDict, Field, PlainValidator, model_validator

from bflnode.consensus.economy.terms import (
    MAX_CENTRES,
    MAX_CLASS_NAME,
    MAX_EPSILON_MILLI,
    MAX_NAMED_CLASSES,
    SHAPLEY_TERMS,
    WHOLE,
)
from bflnode.consensus.genesis import MAX_SUPPLY
from bflnode.consensus.keys import account_text, parse_account
from bflnode.consensus.types import MAX_CLIENTS, TOKEN
from bflnode.fl.tables.schema import Schema
from bflnode.node.config.toml_file import Section, parse_toml, read_bytes, shown

MILLI = 1000
"""Thousandths, in which the chain has epsilon."""

PERCENT = WHOLE // 100
"""Basis points of a percent."""

Percent = Annotated[float, Field(ge=0, le=100)]

Seconds = Annotated[int, Field(ge=1, le=30 * 86_400)]


def _checked_text(text: str) -> str:
    if not text.isascii() or not text.isprintable():
        raise ValueError(f"{shown(text)} has a character that the chain doesn't take: write it in ASCII letters")
    return text


Text = Annotated[str, AfterValidator(_checked_text)]
"""What stands on the chain."""

Centre = Annotated[str, AfterValidator(lambda text: account_text(parse_account(text)))]
"""An account with its checksum."""

ClassName = Annotated[Text, Field(min_length=1, max_length=MAX_CLASS_NAME)]


class Training(Section):
    """How participants are asked to train."""

    epochs: Annotated[int, Field(ge=1, le=1000)] = 5
    batch_size: Annotated[int, Field(ge=1, le=65_536)] = 64
    learning_rate: Annotated[float, Field(ge=1e-6, le=1000)] = 0.001


class Times(Section):
    """Longest times in seconds; a phase ends as soon as everybody has acted."""

    registration: Seconds = 600
    """For validators to accept the task, and then for all expected participants; after it the minimum is enough."""
    training: Seconds = 600
    """For one learning round's training."""
    approval: Seconds | None = None
    """For the minimum of participants, before the task is cancelled; seven days by default. Needs edition 4."""

    @model_validator(mode="after")
    def _ordered(self) -> Self:
        if self.approval is not None and self.approval < self.registration:
            raise ValueError(f"approval includes the {self.registration} s of registration: make it at least as long")
        return self


class Split(Section):
    """Which part of a learning round's reward goes where, in percent, with `pay = "shapley"`."""

    value: Percent = SHAPLEY_TERMS.value / PERCENT
    """To participants, by what their models were worth; paid at the end."""
    reputation: Percent = SHAPLEY_TERMS.reputation / PERCENT
    """To participants, by what the requester's earlier tasks have shown of them."""
    aggregator: Percent = SHAPLEY_TERMS.aggregator / PERCENT
    centre: Percent = SHAPLEY_TERMS.centre / PERCENT
    """To the computing centre that says what models were worth."""

    @model_validator(mode="after")
    def _whole(self) -> Self:
        parts = (self.value, self.reputation, self.aggregator, self.centre)
        if sum(round(part * PERCENT) for part in parts) != WHOLE:
            raise ValueError(f"its parts add up to {sum(parts):g} percent: make it 100, all four have defaults")
        return self


def _schema(value: object) -> Schema:
    return value if isinstance(value, Schema) else Schema.from_document(value)


FOR_TABLES: Mapping[str, object] = {"architecture": "linear", "rounds": 15, "epsilon": 2.0}
"""What an order of tables has where it doesn't say otherwise."""

PRIVATE_TRAINING: Mapping[str, object] = {"epochs": 1, "learning_rate": 0.3}
"""What training has with `epsilon`: an epoch is one step on all samples, and each costs privacy."""

PRIVATE_IMAGES: Mapping[str, object] = {**PRIVATE_TRAINING, "learning_rate": 1.0}
"""The same for images, whose steps are shorter: they say less by themselves than rows of a table."""


class Learning(Section):
    """What is learnt, for how much, and how: what orders and new networks have in common."""

    model_config = ConfigDict(populate_by_name=True)

    name: Annotated[Text, Field(min_length=1, max_length=64)]
    architecture: str
    """Id of a model such as `cnn/3x64x64/7`; in an order `cnn` alone where `probe` or `validation` show the rest."""
    classes: Annotated[tuple[ClassName, ...], Field(strict=False, max_length=MAX_NAMED_CLASSES)] = ()
    """Their names in the order of labels: participants know by them whether, and how, their data fit."""
    rounds: Annotated[int, Field(ge=1, le=1_000_000)] = 10
    reward: Annotated[float, Field(ge=0, le=MAX_SUPPLY // TOKEN)]
    """Tokens that a learning round pays to all together."""
    columns: Annotated[Schema | None, PlainValidator(_schema), Field(alias="schema")] = None
    """Of tables: what their columns and classes are. With it the defaults are `FOR_TABLES`."""
    epsilon: Annotated[float, Field(ge=0, le=MAX_EPSILON_MILLI / MILLI)] = 0
    """Differential privacy: what all learning rounds together may tell of a single sample. 0 for ordinary training, by
    which members find out who was trained on."""
    election: Literal["cacc", "race", "stake"] = "cacc"
    """Who aggregates: centroids of clusters, or all validators by stake and reputation."""
    initial: str = ""
    """A model to start from, such as the result of an earlier task, relative to the file; drawn when empty."""
    training: Training = Training()
    times: Times = Times()

    @model_validator(mode="before")
    @classmethod
    def _defaults(cls, values: object) -> object:
        if not isinstance(values, Mapping):
            return values
        said = {**FOR_TABLES, **values} if "schema" in values else dict(values)
        training = said.get("training", {})
        if said.get("epsilon") and isinstance(training, Mapping):
            said["training"] = {**(PRIVATE_TRAINING if "schema" in values else PRIVATE_IMAGES), **training}
        return said

    @model_validator(mode="after")
    def _epsilon(self) -> Self:
        if self.epsilon and not round(self.epsilon * MILLI):
            raise ValueError("epsilon would be rounded to 0, which means no noise at all: use 0.001 or more")
        return self


class Order(Learning):
    """A task as its requester writes it."""

    participants: Annotated[int, Field(ge=1, le=MAX_CLIENTS)] = 5
    """How many are expected. A learning round takes place with more than two thirds of them."""
    pay: Literal["bfln", "shapley"] = "bfln"
    """By the size of clusters, or by what models are worth on `validation`."""
    rule: Literal["prior-rows", "paa"] = "prior-rows"
    seed: Annotated[int, Field(ge=0, lt=2**63)] = 1
    """By which a model is drawn where there is no `initial`, and samples are where there are too many."""
    probe: str = ""
    """Samples on which models are compared; without them models are compared by what they have learnt."""
    validation: str = ""
    """Samples on which models are valued. They are sealed until the task is over."""
    valued: Annotated[int, Field(ge=0, le=1_000_000)] = 0
    """So many first learning rounds are valued; 0 for all."""
    centres: Annotated[tuple[Centre, ...], Field(strict=False, max_length=MAX_CENTRES)] = ()
    """Accounts that value models, in this order, before validators stand in for them."""
    split: Split = Split()
    min_participants: Annotated[int, Field(ge=1, le=MAX_CLIENTS)] | None = None
    """No learning round takes place with fewer; by default more than two thirds of `participants`."""

    @model_validator(mode="after")
    def _minimum(self) -> Self:
        if self.min_participants is not None and self.min_participants > self.participants:
            raise ValueError(f"min_participants is above participants, {self.participants}: change one of them")
        return self


def read_order(path: Path) -> Order:
    """Read an order's file.

    Raises:
        TomlFileError: it can't be read, or something in it is unknown, missing or out of range.
    """
    return parse_toml(Order, read_bytes(path, "order"), path, "order")
