"""The models that a site can predict with, and their scores on its test data."""

from typing import Final, Literal, NotRequired, TypedDict

from .dataset_choice import ChoiceFacts

GLOBAL: Final = "global"
"""The task's result; at a site in a group, that group's model."""

PERSONALISED: Final = "personalised"

LOCAL_ONLY: Final = "local-only"

SHARED: Final = "shared"
"""Any other model of the chain, such as the cluster's model that stands in for a lost personalised model."""

BEST_ROUND: Final = "best-round"
"""The model that the task's `select` chose."""

PREVIOUS: Final = "previous"
"""A model of the last comparable task. It is only scored, and never chosen."""

BEST_MODEL: Final = "best"

CHOICES: Final = (BEST_MODEL, GLOBAL, PERSONALISED, LOCAL_ONLY)
"""The values of `--which`."""


class AppliedModel(TypedDict):
    """The weights behind a prediction, an export or a score."""

    kind: str
    """`global`, `personalised`, `local-only`, `shared` or `best-round`."""
    id: str
    """The content id of the weights, before class rates are applied."""
    round: int | None
    """None for a file of version 0.5 whose round the home does not record."""
    class_rates: str | None
    """`site`, `equal` or another source of the assumed class rates; None for those that training has put in."""


class ModelScore(AppliedModel):
    """A model's metrics on the site's test data."""

    metrics: dict[str, float]
    samples: int
    """0 if a recipe does not tell."""
    command: str
    """The command that gives exactly this model."""
    class_samples: NotRequired[dict[str, int]]
    """A classifier's test samples by class name, without the classes that have none."""
    class_correct: NotRequired[dict[str, int]]
    """With `class_samples`: the correct predictions among them. The quotient is a class's recall."""


class Verdict(TypedDict):
    """A site's federated model against its local-only model, by a paired test on the site's samples."""

    model: str
    """The kind of the federated model: the one that is served unless the local-only model is."""
    round: int | None
    """The learning round of that model; None if it is unknown."""
    is_final: NotRequired[bool]
    """Whether it is stored with the final scores; until then it is of the latest measured round."""
    metric: str
    """`accuracy`, `rmse` or `loss`. Tables are never judged by accuracy."""
    federated: float
    alone: float
    samples: int
    """0 if a recipe does not tell."""
    is_cross_validated: bool
    """The samples include a table's training rows."""
    difference: float
    """The federated model's lead: positive is good for every metric."""
    margin: float | None
    """Half the width of the difference's 95 % confidence interval; None if no test was possible."""
    outcome: Literal["better", "worse", "cannot tell"]
    obstacle: Literal["", "few samples", "no losses", "repeated rows", "rare class"]
    """Why there is no `better` or `worse`: fewer than 20 samples or persons, no losses per sample, test rows with
    copies in the training data, or fewer than 20 persons in one of two classes. Any `margin` can then be too small, and
    only chooses the served model."""
    task_steps: NotRequired[int]
    """This site's optimiser steps in the task. Absent for tables, private tasks and a recipe's own loop."""
    baseline_steps: NotRequired[int]
    """With `task_steps`: those of the local-only model, whose first round is longer."""


class AgainstAlone(TypedDict):
    """The final `Verdict` in the keys of release 0.7."""

    model: str
    metric: str
    federated: float
    alone: float
    is_peak: bool
    """Always False: `alone` is of the local-only model in the final scores."""
    has_gain: bool
    """Whether the outcome is `better`."""
    is_significant: NotRequired[bool | None]
    """Whether the outcome is `better` or `worse`; None if no test was possible."""


class PreviousScore(TypedDict):
    """The models of the last comparable task, on the same test samples as this task's."""

    task_number: int
    verdict: Verdict | None
    """This task's global model (`federated`) against the earlier one (`alone`); None if that was not scored."""
    served_verdict: NotRequired[Verdict | None]
    """The same for the models in service, with the `model` `best`; None if both are the global ones, or unscored."""
    reason: str
    """Without a `verdict`: why not, as a clause."""


class OutcomeMeans(TypedDict):
    """The global model's mean prediction and the mean of a numeric outcome, on the site's test samples."""

    predicted: float
    observed: float
    samples: int
    is_missed: bool
    """They differ by more than a tenth, and significantly at the 1 % level."""


class NextStep(TypedDict):
    """The one change to try after the verdict `worse`, a tie of trees, or a finding of the label check."""

    kind: Literal["rounds", "architecture", "trees", "labels", "none"]
    """`none` if the site's measurements support no change; `labels` if the data has to be checked before any."""
    settings: dict[str, int | str | bool]
    """Keys of a task file, to replace those of the finished task."""
    reason: str
    caution: str
    """The privacy cost, and the settings to leave out; may be empty."""
    command: NotRequired[str]
    """For `rounds`: the command that publishes the task again, with a placeholder for each file that it needs."""


class SiteModels(TypedDict):
    """A site's final scores of a task, and the model that it is served."""

    status: Literal["training", "pending", "scored", "failed", "none"]
    """`none` if this node has no data in the task. After `failed`, `health` has the cause."""
    scores: list[ModelScore]
    """A global model that assumes equal class rates comes twice: with the site's rates, then as its file is."""
    result: str
    """The id of the global model, which is its group's at a site in a group; empty if the task has none."""
    cluster: NotRequired[int | None]
    """Present if the sites have formed groups: the number of this site's; None if it is in none, or alone."""
    is_foreign: NotRequired[bool]
    """Present if the task has a trained model, and this site has neither published it nor trained in it."""
    has_group_model: NotRequired[bool]
    """The site's shared model is not its global model, as when it is alone in its cluster."""
    default: str
    """The kind of model that is served unless another scores higher."""
    best: str
    served: str
    """`best` for a task from edition 7 on, otherwise `default`."""
    is_uninformative: bool
    """The global model is no better than a constant prediction at this site."""
    has_informative_own_model: NotRequired[bool]
    """With `is_uninformative`: whether the local-only or personalised model beats that constant. Absent if unknown."""
    has_noise: NotRequired[bool]
    """With `is_uninformative`: whether the task adds noise for differential privacy."""
    previous: NotRequired[PreviousScore]
    """Absent if this site has finished no earlier task with the same outcome. `warnings` repeats a `worse`."""
    cautions: list[str]
    """Those of the model's `cautions` that say that the personalised model is old or missing."""
    warnings: list[str]
    """Sentences about the scores; with `is_uninformative`, the first says so."""
    label_warning: NotRequired[str]
    """The one of `warnings` that has the label check's finding. It concerns all of the site's models."""
    means: NotRequired[OutcomeMeans]
    """Present for a numeric outcome. `warnings` reports a miss."""
    mean_warning: NotRequired[str]
    """The one of `warnings` that reports that miss. It concerns only the global model."""
    image_advice: NotRequired[str]
    """With `label_warning`, for a dataset of images: the cause to look for if the labels are right, as a clause."""
    dataset: NotRequired[str]
    """The name of the task's dataset; empty if there is none, or if this home does not know it."""
    dataset_choice: NotRequired[ChoiceFacts]
    """Present if other datasets fitted too. If only their order decided, `warnings` says so."""
    has_new_split: NotRequired[bool]
    """The task may have trained on samples that are in that dataset's test split today."""
    prefers_boosting: NotRequired[bool]
    """The local-only model is gradient boosting, and is `best`."""
    absent_classes: NotRequired[list[str]]
    """The names of the task's classes that the site's training data lacks, if the scores show any."""
    untested_classes: NotRequired[list[str]]
    """With `absent_classes`: those that the site's test data lacks too."""
    unscored_reason: NotRequired[str]
    """With the status `none`: the cause and the next step, if a lost home registered for the task."""
    baseline_rounds_left: NotRequired[int]
    """The rounds that the local-only baseline has yet to train. The status stays `pending` until it has, even if
    `scores` already has the federated models."""
    is_personalising: NotRequired[bool]
    """Present while the personalised model of a settled round is still to come; `memory` is then an earlier one."""
    postponed: NotRequired[list[str]]
    """The kinds of model whose last try has failed, and will be repeated; `health` has the cause. The status,
    `is_personalising` and `baseline_rounds_left` ignore this work, so that no caller waits for it."""
    no_baseline_reason: NotRequired[str]
    """With the status `scored`: why the task has no local-only model, as a clause with any remedy."""
    verdict: NotRequired[Verdict | None]
    """None without a baseline, a metric whose direction is known, or a trustworthy test split."""
    global_verdict: NotRequired[Verdict]
    """With a final `verdict` that is not withheld: the same test of the global model, which decides nothing."""
    against_alone: NotRequired[AgainstAlone | None]
    """With the status `scored`; None without a `verdict`."""
    next_step: NotRequired[NextStep | None]
    """With the status `scored`; None after `better` or if `cautions` come first, unless labels are in doubt."""
