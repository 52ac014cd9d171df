"""Types of the JSON responses about tasks, learning rounds, rewards and models.

Units are those of `chain_types`. Accuracies range from 0 to 1.
"""

from collections.abc import Sequence
from typing import Any, Literal, NotRequired, TypeAlias, TypedDict

from .attendance_types import Attendance, SiteCounts
from .bars import Bar
from .cluster_types import ClusterEvidence
from .round_view import RoundView
from .selection_types import Selection
from .site_model_types import AppliedModel, SiteModels, Verdict
from .wait_types import FileDownload, TaskProgress

Json: TypeAlias = dict[str, Any]
"""A record of the chain: its fields by name, those that have their default left out."""


# What is measured


class Evaluation(TypedDict):
    """A model's metrics on a dataset, as defined in docs/explanation/learning.md."""

    accuracy: float
    loss: float
    samples: int
    class_accuracies: Sequence[float | None]
    auc: float | None
    baseline: float | None


class CalibrationBin(TypedDict):
    """The mean prediction and the mean outcome of test rows with similar predictions."""

    predicted: float
    observed: float
    rows: int


class Score(TypedDict):
    """One model's test metrics. `loss` is the log loss, or the mean squared error of a numeric target."""

    loss: float
    auc: float | None
    accuracy: float | None
    rmse: float | None
    r2: float | None
    calibration: Sequence[CalibrationBin]


class BestAlone(TypedDict):
    """The better of a site's linear and boosted local-only models, chosen without its test rows."""

    model: Literal["linear", "boosting", "mixed"]
    """`mixed` in a mean over sites that chose differently."""
    score: Score
    better_alone: Sequence[Literal["auc", "loss", "rmse"]]
    is_significant: bool
    note: str
    """Why boosting was not tried, or used only a sample of the rows; otherwise empty."""


class Comparison(TypedDict):
    """Three models of a tabular task on the same test rows; see docs/how-to/models.md."""

    rows: int
    calibrated: str
    """The quantity in the calibration bins, such as `probability of ill`."""
    global_model: Score
    fine_tuned: Score | None
    local_only: Score | None
    """The linear local-only model, to which the next two keys refer."""
    better_alone: Sequence[Literal["auc", "loss", "rmse"]]
    """The verdict's metric if the better other model is significantly worse than the baseline; otherwise empty."""
    is_significant: bool
    """Whether the losses of the baseline and of the better other model differ at the 5 % level."""
    best_alone: NotRequired[BestAlone | None]
    """The baseline that reports show. Rounds that an earlier version evaluated have none."""
    verdict: NotRequired[Verdict | None]
    """This round's verdict on these rows, against `best_alone`. The task's verdict is in `SiteModels`."""


class Measured(TypedDict):
    """The metrics of a learning round; None if not measured."""

    number: int
    received_accuracy: float | None
    """Before training, on the client's own test data."""
    post_accuracy: float | None
    """After training, before aggregation."""
    control_accuracy: float | None
    """Accuracy of the local-only baseline, trained for equally long."""
    global_accuracy: float | None
    """Accuracy of the received model on the global test set."""
    loss: float | None
    """Mean training loss of the last epoch."""
    training_s: float | None


class JournalEntry(Measured):
    """What a node did and measured in an attempt at a learning round."""

    task: str
    attempt: int
    base: str
    model: str | None
    exposure: float | None
    received: Evaluation | None
    post: Evaluation | None
    control: Evaluation | None
    metrics: dict[str, dict[str, float]]
    """Test metrics by name, under `received`, `post` and `control`; empty where nothing was measured. A recipe's
    entries also have `training`."""
    comparison: Comparison | None
    """For a tabular task, the evaluation of the model that this round produced."""
    settled_height: NotRequired[int | None]
    """Orders a `journal` of several tasks in time; None while the round runs."""


# Tasks


OPEN = ("proposed", "registration", "running")
"""What `status` of a task is while people decide whether to take part."""

ENDED = ("valuing", "done", "cancelled")
"""What `status` of a task is once its last learning round is over."""


class Consequences(TypedDict):
    """What follows from a task's kind. Prefer these to `method` and `is_analysis`: they also hold for future kinds."""

    has_model: bool
    """The result is a model; otherwise the method `analysis` has it."""
    publishes_count: bool
    """If false, the participants' `samples` are placeholders."""
    defines_inputs: bool
    """The task states its classes and input shape, so bflnode can apply its model."""
    needs_code_approval: bool
    """A site has to approve the task's training code."""
    trains_locally: bool
    """Sites train by gradient steps; otherwise the specification's training settings do not apply."""
    scores_after_round: bool
    """The journal gets a round's metrics once the round is settled, as a `comparison`."""


class TaskLine(Consequences):
    """A task in a list."""

    id: str
    number: int
    name: str
    status: str
    architecture: str
    model_label: str
    """The model for people: the architecture with its encoder, or the recipe's name."""
    rule: str
    method: str
    """`gradient`, `newton`, `class-means`, `trees`, `gam`, or the name of an analysis."""
    is_analysis: bool
    secure_aggregation: bool
    clients: int
    round: int
    rounds: int
    attempt: int
    reward: int
    client_reward: int
    """Mean net pay per client and round, once all expected clients have registered."""
    escrow: int
    requester: str
    pay: str | None
    obstacle: str
    """The reason why the queried node cannot accept or join the task; otherwise empty."""
    is_cancelled: bool
    """A cancelled task still finishes its running round."""
    best_label: NotRequired[str]
    """The best pooled metric and its round, for people; only if a task with `select` has one."""
    is_outdated: NotRequired[bool]
    """Present for an open task that no node trains, because it has the terms of an earlier edition."""


class TaskParticipant(TypedDict):
    """A client that is or was registered for a task."""

    account: str
    samples: int
    histogram: list[int]
    data_commitment: str
    base: str
    misses: int
    is_leaving: bool
    reputation: int
    is_expelled: bool
    pace_ms: NotRequired[int]
    included: NotRequired[int]
    standing: float | None
    """Reputation score with the task's requester, in points."""
    epsilon: float | None
    """Privacy loss so far; None without differential privacy."""
    is_newcomer: NotRequired[bool]
    """In a task with group models: it belongs to no group yet."""
    unchanged: NotRequired[int]
    agreement_sum: NotRequired[int]
    expected_sum: NotRequired[int]
    sketch: NotRequired[str]
    accepted_rounds: NotRequired[int]
    is_opposed: NotRequired[bool]
    is_confirmed: NotRequired[bool]
    label_strikes: NotRequired[int]
    """These eight are as in the chain's `Participant`, which omits defaults."""


class AwaitedValidator(TypedDict):
    """A validator that hasn't accepted a task yet."""

    account: str
    stake: int


class Acceptance(TypedDict):
    """Which validators have accepted a published task; `stake` is theirs together."""

    accepted: list[str]
    awaited: list[AwaitedValidator]
    stake: int
    total_stake: int


class Prospect(TypedDict):
    """Which part of a round's pay for reputation an account would have."""

    account: str
    standing: float
    is_barred: bool
    part: float
    amount: int


class DisclosedItem(TypedDict):
    """One kind of information about sites."""

    name: str
    """Such as `sketches` or `sample-counts`."""
    text: str


class Disclosure(TypedDict):
    """The information about sites that the chain keeps of a task, or that a proof holds."""

    items: list[DisclosedItem]
    warning: str
    """Says that the sketches of a small model are its updates; otherwise empty."""


class SiteFinding(TypedDict):
    """A finding about a site's update in one round. A reader should expect further kinds."""

    kind: str
    """For models: `oversized`, `clipped`, `opposed`, `disagrees`, `labels` or `statistics`. For sums: `sums-norm`,
    `sums-noise`, `sums-counts`, `sums-disagree`, or `comparison` if the sites disagree and none is named."""
    site: str | None
    """The site's account; None for the total of masked sums, and for a finding about no site."""
    round: int
    measurement: float | None
    limit: float | None
    """In the unit of `measurement`, which `text` names. Both are None for a kind without a single figure."""
    consequence: str
    remedy: str
    severity: str
    """One of `routine`, `remark` and `warning`."""
    is_left_out: bool
    is_private: bool
    """Only the node's owner gets such a finding."""
    text: str
    """The finding as a sentence, without its remedy."""


class TaskDetails(TaskLine):
    """A task with its specification and participants."""

    specification: Json
    participants: list[TaskParticipant]
    terms: Json | None
    acceptance: Acceptance | None
    closes_ms: int | None
    """When a task that waits for validators or participants gives up, in header time."""
    colluders: int | None
    """The collusion threshold of secure aggregation; None if the updates have no masks."""
    cohort: list[str]
    """The accounts to which a task with secure aggregation and without noise is pinned; otherwise empty."""
    is_converged: bool
    """Whether the task has ended because two successive rounds changed no model."""
    remarks: list[str]
    """Sentences on convergence, repeated models, capped sample weights and screened updates."""
    earlier_remarks: list[str]
    """Sentences on the sites that earlier rounds left out, but not the latest."""
    findings: list[SiteFinding]
    """The warnings of the last round, those of earlier rounds that left an update out, and the private findings."""
    screen: str
    """The update screening in force: "on", "off" or "strict"."""
    screen_text: str
    """The same for people. For a task on sums, it says whether they are bounded."""
    reserved: int
    valuing: str | None
    privacy: str
    on_chain: Disclosure
    in_proof: Disclosure
    """The part of `on_chain` that a proof of the result holds, and an analysis' result."""
    status_reason: str
    """Why validators have not accepted the task, or why failed rounds have cancelled it; otherwise empty."""
    class_names: list[str]
    """In label order, from the manifest or the terms; empty if the task names none."""
    waiting_for: list[str]
    """The accounts of sites without which the task does not go on, and whose next step is outstanding."""
    selection: NotRequired[Selection]
    """The pooled metrics and the best model of a task with `select`."""
    progress: NotRequired[TaskProgress]
    """From a running node, while the task is at work."""


class Task(TaskDetails):
    """A task, and what taking part in it would pay this node."""

    prospect: Prospect | None
    has_clusters: bool
    is_founding: bool
    """Whether the task is in the genesis."""
    attendance: Attendance


class Manifest(TypedDict):
    """A task's manifest: its class names and preprocessing, or its recipe."""

    task: str
    id: str
    """Content id; empty if the task has no manifest."""
    content: str | None
    """Canonical JSON; empty if the task has no manifest, None if the node has not fetched it yet."""


class Candidate(TypedDict):
    """An account that has registered data of a kind before."""

    account: str
    samples: int


class Publishing(TypedDict):
    """What publishing a task costs, for how many there is room, and who could take part."""

    price: int
    places: int
    validators: int
    sites: int
    """The number of members that are expected to have data."""
    candidates: list[Candidate]
    counts: NotRequired[SiteCounts]


# Learning rounds


class RoundLine(TypedDict):
    """A settled learning round in a list; `clusters` has their sizes."""

    number: int
    attempt: int
    status: str
    is_spoilt: bool
    """The round was settled, but its sum was invalid and changed nothing."""
    height: int
    opened_ms: int
    settled_ms: int
    duration_ms: int
    clients: int
    included: int
    clusters: list[int]
    aggregator: str | None
    reward: int
    aggregate: str | None


class Screening(TypedDict):
    """The measurements of a screened update. The client's `exclusion` says whether it was left out."""

    norm: float
    """The update's L2 norm. Above `limit` it is clipped, and above `maximum` rejected. For sums, one person adds at
    most 1."""
    limit: float
    maximum: float
    agreement: float
    """Its cosine similarity with a close peer's update."""
    is_clipped: bool
    disagrees: bool
    is_opposed: bool
    fails_label_check: bool
    has_outlying_statistics: bool
    """Its BatchNorm variances suggest inputs on another scale."""


class RoundClient(TypedDict):
    """A client of a learning round: how far it came, and why it was left out."""

    account: str
    samples: int
    classes: list[int]
    base: str
    exclusion: str
    reason: str
    is_unchanged: bool
    """Whether it revealed its base model or its own earlier one, which is aggregated but earns nothing."""
    commit: str | None
    commit_order: int | None
    reveal: str | None
    model: str | None
    cluster: int | None
    epsilon: float | None
    """Privacy loss up to this round; None without differential privacy."""
    screening: Screening | None
    label_report: int
    """As on the chain: 0 for none, 16 if its labels look wrong. A task of edition 7 adds a grade from 1 to 11."""
    label_report_text: str
    """For labels that look wrong: the report, and its effect or why it was ignored. Otherwise empty."""


class Cluster(TypedDict):
    """Clients whose models were averaged together, and the model that came of it."""

    label: int
    size: int
    members: list[str]
    centroid: str
    output: str


class Attestation(TypedDict):
    """A committee member's verdict on an aggregation."""

    account: str
    fault: str
    transaction: str


class RoundDetails(TypedDict):
    """What running and settled learning rounds have in common."""

    task: str
    task_name: str
    task_number: int
    number: int
    rounds: int
    rule: str
    attempt: int
    is_analysis: bool
    publishes_count: bool
    """If false, the clients' `samples` are placeholders."""
    problem: str
    """Why it ended without a result; else empty."""
    remarks: list[str]
    """Sentences on capped sample weights and on the public `findings`."""
    findings: list[SiteFinding]
    expelled: list[str]
    """The accounts that the task has expelled by now, whether before or after this round."""
    opened_height: int
    opened_ms: int
    clients: list[RoundClient]
    included: int
    probe_seed: str
    clusters: list[Cluster]
    aggregate: str | None
    attestations: list[Attestation]
    own: list[JournalEntry]
    """What this node measured in it."""
    view: NotRequired[RoundView]


class RunningRound(RoundDetails):
    """A learning round that runs."""

    status: Literal["running"]
    phase: str
    deadline_ms: int
    is_in_grace: bool
    is_extended: bool
    aggregator: str
    line: list[str]
    committee: list[str]
    voted_available: list[str]


class SettledRound(RoundDetails):
    """A learning round that is over: settled, or void in every attempt."""

    status: Literal["settled", "void"]
    phase: Literal["settled"]
    height: int
    settled_ms: int
    duration_ms: int
    aggregator: str | None
    reward: int
    aggregator_income: int
    aggregator_balance_before: int


Round: TypeAlias = RunningRound | SettledRound
"""Which of the two, `status` says."""


class Clusters(TypedDict):
    """The clusters of a learning round, and the similarities that they come from: clients by clients, times 10^4."""

    task: str
    number: int
    attempt: int
    clients: list[str]
    labels: list[int]
    clusters: list[Cluster]
    similarities: list[list[int]]
    """Empty where several clients' vectors were summed."""
    aggregator: str
    aggregate: str
    evidence: NotRequired[ClusterEvidence]
    """Only where there are `similarities`."""


class TimelineCell(TypedDict):
    """A member's part in one round. `exclusion` is `no_client` if it was not registered."""

    cluster: int | None
    is_centroid: bool
    is_tied: NotRequired[bool]
    """Whether it is as central as its cluster's centroid, which is another client."""
    is_aggregator: bool
    exclusion: str


class TimelineMember(TypedDict):
    """A member's part in each round of a timeline, and its pay for them as a client and as aggregator."""

    account: str
    cells: list[TimelineCell]
    pay: int
    contribution_pay: int
    """For the whole task, once its contributions are evaluated."""


class Timeline(TypedDict):
    """Consecutive settled rounds of a task, by member."""

    task: str
    has_clusters: bool
    rounds: list[int]
    members: list[TimelineMember]


# Rewards


NO_CLIENT = "no_client"
"""Stands for an exclusion in the payout of an aggregator that was no client."""


class Payout(TypedDict):
    """What an account got for a learning round: `net` as a client, `aggregator_income` for aggregating."""

    account: str
    exclusion: str
    cluster: int | None
    gross: int
    fee: int
    net: int
    aggregator_income: int


class RoundPayout(Payout):
    """A payout, and the learning round that it is for."""

    number: int
    height: int


class ClientReward(Payout):
    """What a client got in a learning round, and for its models in the whole task."""

    included: bool
    is_unchanged: bool
    """As in `RoundClient`."""
    balance_before: int
    balance_after: int
    standing: float | None
    worth: int | None
    """Contribution (approximate Shapley value) over the task, in micro-nats; None if not evaluated."""
    worth_income: int | None
    """Contribution payout for the whole task."""


class ContributionPayout(TypedDict):
    """An account's contribution to a whole task and its payout, as in `ClientReward`."""

    account: str
    worth: int | None
    worth_income: int


class Rewards(TypedDict):
    """The payouts of a settled learning round."""

    task: str
    number: int
    attempt: int
    height: int
    status: str
    pay: str
    reward: int
    reserved: int
    task_reserved: int
    """Amount still reserved for the task's contribution payouts and its computing centre."""
    aggregator: str | None
    aggregator_income: int
    paid: int
    clients: list[ClientReward]
    other_clients: list[ContributionPayout]
    """The task's contribution payouts to accounts that were not clients of this round."""


class Place(TypedDict):
    """A transaction and the block that it is in."""

    id: str
    height: int | None


class AttestationPlace(Place):
    """A committee member's verdict, and where it is."""

    account: str
    verdict: str


class RewardTransactions(TypedDict):
    """What on the chain shows why a client got what it got."""

    commit: Place | None
    reveal: Place | None
    aggregate: Place | None
    attestations: list[AttestationPlace]


class ReputationTerms(TypedDict):
    """A client's reputation payout in a learning round; `standing` is its reputation score, in points."""

    standing: float
    good: int | None
    bad: int | None
    advance: float | None
    standings: float
    """Sum of the included clients' positive scores."""
    clients: int
    pot: int
    amount: int


class WorthRound(TypedDict):
    """A client's standalone (`alone`) and leave-one-out (`last`) loss reduction in micro-nats; None if not counted."""

    number: int
    included: bool
    counts: bool
    alone: int | None
    last: int | None
    loss_before: int | None
    loss_after: int | None
    """The validation losses with no client's update and with all, to which the two reductions refer."""


class WorthTerms(TypedDict):
    """A client's contribution to a task; until `stage` is "done" only the first four keys are there."""

    stage: str
    reserved: int
    worth: int | None
    amount: int | None
    worths: NotRequired[int | None]
    included: NotRequired[int]
    all_included: NotRequired[int]
    pot: NotRequired[int]
    centre: NotRequired[str | None]
    centre_income: NotRequired[int]
    by_rounds: NotRequired[str]
    """The reason why clients were paid by participation; empty if they were paid by contribution."""
    rounds: NotRequired[list[WorthRound]]


class Reward(TypedDict):
    """The calculation of a client's payout in a learning round: `explanation` in sentences, the rest in numbers.

    While the round runs there are no amounts. An account that wasn't a client of it has no terms of the formula
    (docs/internals/protocol.md, payout): `cluster_size` is n_i, `included_clients` N, `reward` R; `kappa` and `gamma`
    are exact quotients of micro-tokens. `pay` is "shapley" where `reputation` and `worth` pay instead.
    """

    task: str
    number: int
    attempt: int
    status: str
    pay: str
    client: str
    in_snapshot: bool
    worth: WorthTerms | None
    net: int | None
    explanation: list[str]
    findings: NotRequired[list[SiteFinding]]
    """The round's findings about this account, including routine ones, and any about a masked total."""
    contribution_summary: NotRequired[str | None]
    """The sentence of `explanation` that summarises `worth`; None if the task does not pay by contribution."""
    derivation: NotRequired[list[str]]
    """The same payout in the symbols of the BFLN paper; empty unless its formula has paid the client."""
    contribution_derivation: NotRequired[list[str]]
    """The contribution payout in the terms of Wang et al.; empty unless Shapley values have decided it."""
    bar: NotRequired[Bar | None]
    """The account's bar from the task, if it was no client for that reason."""
    gross: NotRequired[int]
    fee: NotRequired[int]
    aggregator_income: NotRequired[int]
    included: NotRequired[bool]
    exclusion: NotRequired[str]
    balance_before: NotRequired[int]
    balance_after: NotRequired[int]
    transactions: NotRequired[RewardTransactions]
    reputation: NotRequired[ReputationTerms | None]
    cluster: NotRequired[int | None]
    cluster_size: NotRequired[int | None]
    included_clients: NotRequired[int]
    rho: NotRequired[int]
    reward: NotRequired[int]
    kappa: NotRequired[str | None]
    gamma: NotRequired[str | None]
    matches_formula: NotRequired[bool | None]


class BookEntry(TypedDict):
    """An account's entry in a requester's reputation table; `advance` is the newcomer credit, in points."""

    good: int
    bad: int
    tasks: int
    advance: float


class Standing(BookEntry):
    """An account's reputation score with a requester."""

    account: str
    is_own: bool
    standing: float
    is_barred: bool
    bar: Bar | None
    barred_from: list[int]
    """The numbers of the ended tasks that it was barred from, as far as the node can replay the table."""


class Reputation(TypedDict):
    """A requester's reputation table: `new` is a newcomer's score, `bad_cost` the penalty for a bad task."""

    requester: str
    ended_tasks: int
    new: float
    bad_cost: int
    max_good: int
    """The maximum number of good tasks that count."""
    bar: float
    accounts: list[Standing]


class Step(BookEntry):
    """A task that made an account's standing what it was after it."""

    task: str
    name: str
    task_number: int
    shown: str | None
    reason: str
    """Why a task with a neutral outcome earned no point; otherwise empty."""
    standing: float
    standing_before: float
    """The score that was in force during the task."""
    bar: Bar | None
    """The bar that kept the account out of the task."""


class ReputationHistory(TypedDict):
    """Which tasks made an account's standing, oldest first."""

    requester: str
    account: str
    standing: float
    is_barred: bool
    bar: Bar | None
    new: float
    tasks: list[Step]


# Models


class ModelLine(TypedDict):
    """A file of a task, such as a model or a probe set."""

    task: NotRequired[str]
    kind: str
    id: str
    origin: str
    round: int | None
    client: str | None
    cluster: int | None
    is_stored: bool
    size_bytes: int | None


class Memory(TypedDict):
    """A client's last trained model, and its interpolation weight; 1 for a stored personalised model."""

    path: str
    share: float
    base_path: NotRequired[str]
    """Where `path` is a compressed update: the file of its base model."""


class Model(Consequences):
    """A model; `path` is its checked file at the node, None if it isn't there."""

    id: str
    task: str
    task_name: str
    task_number: int
    architecture: str
    class_names: list[str]
    schema: str
    schema_path: str | None
    manifest: str
    """Content id of the task's manifest; empty if it has none."""
    manifest_path: str | None
    input_version: NotRequired[int]
    """The version of the image readers that the model was trained with; 1 if it is absent."""
    model_label: str
    method: str
    """As in `TaskLine`."""
    origin: str
    cautions: list[str]
    """Sentences to read before using the model, such as that its task was cancelled."""
    private_cautions: NotRequired[list[str]]
    """Those of the `cautions` that state a private finding, which only the node's owner gets."""
    download: NotRequired[FileDownload]
    """Added by commands that have waited for the file, if it is still arriving."""
    withheld: NotRequired[str]
    """If the file is not here and peers do not send it to this node: the reason, and where to get it."""
    group: NotRequired["Group"]
    """If this is a group's model: that group."""
    refusal: NotRequired[str]
    """If nothing shows that this default model suits the site, because it is in no group: the groups, and the step."""
    personalisation: str
    """How a site adapts the model to its data: `none`, `label-prior`, `fine-tuning`, `newton-steps` or `blend`."""
    has_prior: bool
    """Whether `personalisation` is other than `none`."""
    smooths_rates: NotRequired[bool]
    """Whether the label prior is smoothed, so that the site also predicts classes that it lacks; false if absent."""
    omits_class_rates: NotRequired[bool]
    """Whether a classifier's shared weights assume equal class rates; if absent, with `label-prior` and `blend`."""
    boosts_small_sites: NotRequired[bool]
    """Whether a table's local-only baseline tries boosting with under 200 rows; false if absent."""
    is_private: bool
    epsilon: float
    """The epsilon of the whole task; 0 without differential privacy."""
    planned_rounds: int
    is_finished: bool
    """Whether the task's training has ended without being cancelled, which early stopping can do sooner."""
    is_initial: bool
    """Whether the task started from it, so that no learning round has changed it."""
    memory: Memory | None
    has_missed_round: NotRequired[bool]
    """True if `memory` is a personalised model, and the node's update of the last round is missing or rejected."""
    site: NotRequired[SiteModels]
    """Only for the node's current model of a task, and only for the node's owner."""
    applied: NotRequired[AppliedModel]
    """Only in the output of a command that predicts, evaluates or exports."""
    is_stored: bool
    path: str | None
    size_bytes: int | None
    round: int
    """The learning round that produced it; 0 for the initial model."""
    base_path: NotRequired[str | None]
    """Only where the file is a client's compressed update: the file of its base model, or None if it isn't there."""


class Group(TypedDict):
    """Sites that share a model after a learning round, or one site that is set apart."""

    cluster: int
    """Selects the model in `result` and `model`."""
    model: str
    round: int
    """The round that made the model; an earlier one if all `sites` are `absent`."""
    sites: list[str]
    names: list[str]
    """Each site's name, or else its short id."""
    absent: list[str]
    """Those of the `sites` whose updates the round did not aggregate."""
    uncounted: list[str]
    """Those of the `absent` that count towards no majority, because they have left the task or their group split."""
    left_out: list[str]
    """Those of the `absent` whose updates screening or the label check left out. They only receive the model."""
    is_result: bool
    """Whether the model is also the round's result."""


class Result(Model):
    """The global model of a published task after a learning round."""

    rounds: int
    notes: list[str]
    """Those of the `cautions` that report no fault, such as a site that joined late."""
    groups: list[Group]
    """Empty if all sites hold the result."""
    own_cluster: NotRequired[int]
    """At a site in one of the `groups`: its number. That group's model is the site's global model."""
