"""The query of a task on tables, as its data owner sees it. Figures about a site's rows are never served over RPC."""

from typing import NotRequired, TypedDict


class QueryRows(TypedDict):
    """The rows of this site's dataset that an analysis or a training task uses."""

    kept: int
    dropped: int
    outside_subset: int
    """The part of `dropped` that fails the subset. The rest lacks a value that the task needs."""
    are_test_rows: bool
    """Whether only the test rows count, as in an evaluation."""


class QueryPart(TypedDict):
    """One analysis of a task, or the model that it trains."""

    name: str
    kind: str
    """The kind of analysis, `newton` or `gradient`."""
    formula: str
    columns: list[str]
    """The columns of the terms or inputs."""
    roles: dict[str, str]
    """The other columns, by role: `outcome`, `time`, `entry`, `strata`, `offset`, `weights` and `by`."""
    subset: str
    text: str
    """All of the above and every option, in one line."""
    rows: QueryRows | None
    """None without a dataset that the task can use."""


class QueryFilter(TypedDict):
    """A filter, and the people of this site with a value that it keeps or excludes."""

    text: str
    kept: int
    excluded: int
    both: NotRequired[int]
    """The people who have rows on both sides, if there are any."""


class QueryCohort(TypedDict):
    """The sites over which the task sums."""

    minimum: int
    maximum: int
    colluders: int | None
    """None without secure aggregation."""
    members: list[str]
    """Names of the pinned cohort, or else of the sites that have registered for a masked task."""


class QueryRisk(TypedDict):
    """A risk that an approval must or may accept."""

    name: str
    text: str
    is_required: bool
    details: list[str]
    option: str
    """The option of `task approve` that accepts it."""


class Query(TypedDict):
    """What a task asks for, and what that does to this site's rows."""

    dataset: str
    """Empty if no dataset fits, or the task is over."""
    parts: list[QueryPart]
    classes: dict[str, str]
    """The values of the schema's target that make each class."""
    cohort: QueryCohort
    filters: list[QueryFilter]
    consents: dict[str, str]
    """The risks that need `task approve --allow NAME`, by name."""
    model_origin: NotRequired[str]
    """Where the weights come from, if the open task scores a model that its requester supplied."""
    visibility: NotRequired[str]
    """The disclosure notice for this site's noisy sums, if the task does not mask them."""
    risks: NotRequired[list[QueryRisk]]
    """All risks for this dataset, as on the steward's page; empty if no consent allows the task."""
    warnings: list[str]
    refusal: str
    """Why the task would be refused even with the owner's consent, or why its query cannot be read."""
