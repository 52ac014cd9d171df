"""Dataset policies as their owner sets them, in `config/datasets.toml`: one table per dataset name.

A policy outlives its dataset, so removing a dataset and adding it again does not weaken it. `gate` enforces policies.
"""

from collections.abc import Mapping
from typing import Annotated, Literal

import tomli_w
from pydantic import AfterValidator, Field, model_validator

from bflnode.consensus.chain.sum_terms import MAX_COHORT
from bflnode.consensus.codec.keys import account_text, parse_account
from bflnode.node.config.dataset_names import NAME_PATTERN
from bflnode.node.config.home import KEY_MODE, Home, HomeError
from bflnode.node.config.toml_file import LaxSection, parse_toml, read_bytes
from bflnode.storage.durable import is_present, write_durably
from bflnode.storage.errors import disk_errors

_Account = Annotated[str, AfterValidator(lambda text: account_text(parse_account(text)))]

MIN_CELL, MAX_LEVERAGE = 5, 0.9
"""The disclosure thresholds of all exact analyses. A policy can only make them stricter."""

MAX_MIN_CELL = 1000
"""Far above the thresholds that data protection rules ask for, so a higher value is a typing error."""


class PolicyError(HomeError):
    """A dataset may not be used in this way; the message gives the reason and the next step."""


class Policy(LaxSection):
    """The policy of one dataset."""

    privacy: Literal["required", "optional", "default"] = "default"
    """Whether every release needs differential privacy; `Gate.requires_privacy` resolves the default."""
    requesters: tuple[_Account, ...] = ()
    """Accounts whose published tasks may use the dataset; any account when empty."""
    budget: Annotated[str, Field(pattern=f"^({NAME_PATTERN})?$")] = ""
    """Name of a separate privacy budget, for people who are in no dataset outside it; empty for the home's budget."""
    unit: str = ""
    """The column that identifies a person. It is kept here so that replacing or restoring a dataset cannot drop it."""
    exact: bool = False
    """Blanket consent to exact analyses, which are not differentially private; `consent` has its scope."""
    asks_exact: bool = False
    """Whether consent per task is possible even if `privacy` is "required". The file spells it `exact = "ask"`."""
    peers: tuple[_Account, ...] = ()
    """Accounts with which noise may be shared. If there are any, exact analyses are limited to them as well."""
    min_colluders: Annotated[int, Field(ge=0, le=MAX_COHORT - 2)] = 1
    """How many colluding sites shared noise and exact analyses must withstand."""
    min_cell: Annotated[int, Field(ge=MIN_CELL, le=MAX_MIN_CELL)] = MIN_CELL
    """The fewest people that a task without noise may single out, by a filter or a count."""
    max_leverage: Annotated[float, Field(gt=0, le=MAX_LEVERAGE)] = MAX_LEVERAGE
    """The leverage of one row at which this site objects to an exact analysis."""

    @model_validator(mode="before")
    @classmethod
    def _read_ask(cls, values: object) -> object:
        if isinstance(values, Mapping) and values.get("exact") == "ask":
            return {**values, "exact": False, "asks_exact": True}
        return values


class _PolicyFile(LaxSection):
    datasets: Mapping[str, Policy] = {}


def load_policies(home: Home) -> dict[str, Policy]:
    """The policies by dataset name. They are read for every decision, so a change needs no restart.

    Raises:
        HomeError: the file is not valid.
    """
    path = home.policy_file
    with disk_errors(path, "reading the dataset policies"):
        if not is_present(path):
            return {}
    return dict(parse_toml(_PolicyFile, read_bytes(path, "policy"), path).datasets)


def save_policy(home: Home, name: str, policy: Policy) -> None:
    """Store one policy; the caller holds the ledger's lock.

    Raises:
        HomeError: the file is not valid.
        StorageError: the disk fails.
    """
    policies = load_policies(home) | {name: policy}
    tables = {name: own.model_dump(mode="json", exclude_defaults=True) for name, own in policies.items()}
    for table in tables.values():
        if table.pop("asks_exact", False):
            table.setdefault("exact", "ask")
    with disk_errors(home.policy_file, "writing the dataset policies"):
        write_durably(home.policy_file, tomli_w.dumps({"datasets": tables}).encode(), mode=KEY_MODE)
