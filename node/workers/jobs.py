"""The messages between a node and its worker process: jobs, progress, results and failures.

The node listens on a Unix-domain socket, and the worker connects and sends `Hello`. Then, one job at a time:

```
node                         worker
 |-- RunJob(number, job) ----->|
 |<---- Progress(number, …) ---|   none or more
 |<---- JobDone | JobRefused --|   exactly one
```

Models, shards and probes are passed as absolute paths, and output files are written atomically. A client's model may be
a compressed update, if the job also names its base model. A job's `architecture_id` and `manifest` (the file's content)
define its `TaskModel`. `main` runs the jobs, and `handle` is the node's side.
"""

from dataclasses import dataclass, field
from enum import StrEnum
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, ClassVar, Generic, TypeVar, get_args

from bflnode.fl.aggregate.leave_one_out import Influence
from bflnode.fl.aggregate.registry import ServerOptimiser
from bflnode.fl.analyses.staged.site_rules import SiteRules
from bflnode.fl.recipes.installation import Installation, RecipeConfig
from bflnode.fl.scoring.comparison import Comparison
from bflnode.fl.scoring.evaluation import Evaluation
from bflnode.fl.scoring.label_check import LabelCheck
from bflnode.fl.scoring.site_scores import SiteScores
from bflnode.fl.sums.task import SumTask
from bflnode.fl.support.devices import DeviceUse
from bflnode.fl.train.settings import SiteTraining

from .process_messages import ProcessMessages

MetricPairs = tuple[tuple[str, float], ...]
"""Named metrics in a message, which cannot hold a dict."""

_Result_co = TypeVar("_Result_co", covariant=True)


class JobWith(Generic[_Result_co]):
    """The base of every job, with the type of its result. A subclass in this module needs no other registration."""

    __slots__ = ()

    handler: ClassVar[str]
    """The function that does the job, as `module:name` in this package. It takes the job, and may also have the
    parameters `report` and `threads` of `run_job`."""


@dataclass(frozen=True, slots=True)
class LookAhead:
    """How far a client goes on from what it received before it trains; see `bflnode.fl.train.momentum`.

    Attributes:
        path: what the client had received a learning round before.
        share: of the difference to that.
    """

    path: str
    share: float


@dataclass(frozen=True, slots=True)
class Memory:
    """What a client predicts with before it trains, beside what it received; see `bflnode.fl.train.interpolation`.

    Attributes:
        path: what the client trained a learning round before.
        share: of that.
        base_path: the base model of that file, if it is a compressed update.
    """

    path: str
    share: float
    base_path: str = ""


@dataclass(frozen=True, slots=True)
class PersonalFiles:
    """The files with which a training job personalises; see `bflnode.fl.train.personalisation`.

    Attributes:
        model_path: receives the personalised model; may be empty if bflnode runs the training loop.
        average_path: receives the new moving average; empty if no round will continue it.
        previous_path: the moving average so far; empty if there is none.
        age: the rounds since that average was written.
    """

    model_path: str
    average_path: str
    previous_path: str = ""
    age: int = 1


@dataclass(frozen=True, slots=True)
class Noise:
    """What hides a sample in training; see `bflnode.fl.dp.dp_sgd`.

    Attributes:
        size: as a multiple of the longest gradient; 0 for models that stay at home.
        secret: nobody else may know or guess it.
        count: the published noisy number of units, which divides the gradient sum. With 0 the exact number does, and
            the model reveals it.
    """

    size: float
    secret: bytes = field(repr=False)
    count: int = 0


@dataclass(frozen=True, slots=True)
class RecipeRun:
    """The approved recipe that does a job, its time limit, and what it is told about the task; see `RecipeConfig`."""

    installation: Installation
    round: int = 1
    timeout_s: float = 3600.0
    rounds: int = 0
    is_published: bool = False
    needs_loss: bool = False
    """The task pays by contribution, so a recipe without a loss must fail before anybody has trained."""
    task: bytes = b""
    """The id of the task with which the recipe's process ends."""
    batch_size: int = 32
    loader_workers: int = 0
    records_inputs: bool = False
    """Whether a training job also finds the site's input record."""

    def site_config(self, device: str, threads: int) -> RecipeConfig:
        """The settings of a call on the site's own data."""
        return RecipeConfig(
            round=self.round,
            rounds=self.rounds,
            batch_size=self.batch_size,
            device=device,
            threads=threads,
            timeout_s=self.timeout_s,
            loader_workers=self.loader_workers,
        )


@dataclass(frozen=True, slots=True)
class SumRound:
    """A learning round of a task on sums, with the files that it starts from; `state_path` is empty at first."""

    task: SumTask
    number: int
    base_path: str
    state_path: str = ""


@dataclass(frozen=True, slots=True)
class TrainResult:
    """Accuracies in [0, 1] on the shard's local test data: before (RECEIVED) and after (POST) training.

    With the prior, before training with the memory, and after it at the job's `share`. A recipe reports named metrics
    instead: its accuracies and loss are NaN unless they are among them, and `samples` is 0.

    Attributes:
        needs_personal_job: the job has deferred its personalisation, and has no scores after training.
        generators: the states of a recipe's global random generators after such a training. Empty unless the job
            `is_repeatable`: a secret state must not leave the recipe's process.
        steps: the optimiser steps of the training; 0 with noise, and for a recipe's own loop.
        input_record: the text of the site's `InputRecord`, if the recipe's run has asked for it and found one.
    """

    received_accuracy: float
    post_accuracy: float
    loss: float
    samples: int
    seconds: float
    received: Evaluation | None = None
    post: Evaluation | None = None
    received_metrics: MetricPairs = ()
    post_metrics: MetricPairs = ()
    training_metrics: MetricPairs = ()
    warnings: tuple[str, ...] = ()
    needs_personal_job: bool = False
    generators: str = field(default="", repr=False)
    steps: int = 0
    input_record: str = ""


@dataclass(frozen=True, slots=True)
class TrainJob(JobWith[TrainResult]):
    """Train a received model on the node's own shard.

    Attributes:
        shard_path: what `bflnode.fl.data.samples.load_shard` reads.
        device: "cpu", "cuda", or "auto" for a GPU if there is one.
        ahead: of the base, where training starts; none in a client's first round, as is the next.
        memory: which the client predicts with before training.
        share: of the way from the start to the trained model, at which the client predicts after training.
        noise: trains privately, with a step an epoch; then nothing above but `ahead` and the learning rate counts.
        personal: the files of the personalised model, which predicts in place of `share`.
        update_scale: multiplies the update after training and measuring, to imitate a faulty site.
        training: the site's techniques, which private training does not use.
        precision: the setting `training.precision`.
        task: the id of the task, whose training and baseline take turns.
        is_repeatable: whether an own model trains with `seed` instead of a secret, as in a seeded testnet.
        counts_secret: seeds the noise of the site's class counts; empty if the site sends none.
        class_counts: end the update; empty if the task's updates have none. With `counts_secret`, the site's noisy
            counts replace them.
        compresses: whether `output_path` gets the compressed update instead of the trained model.
        defers_personalisation: a classifier's personalisation is left to a `PersonalJob`. `personal.model_path` then
            gets the uncompressed trained model, which is the personalised one for any other model, or if `training`
            does not personalise. No average is read or written.
    """

    handler = "handlers:_train"

    architecture_id: str
    base_path: str
    shard_path: str
    output_path: str
    epochs: int = 5
    batch_size: int = 64
    learning_rate: float = 0.001
    seed: int = 0
    device: str = "cpu"
    ahead: LookAhead | None = None
    memory: Memory | None = None
    share: float = 1.0
    noise: Noise | None = None
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None
    personal: PersonalFiles | None = None
    update_scale: float = 1.0
    training: SiteTraining = field(default_factory=SiteTraining)
    precision: str = "float32"
    task: bytes = b""
    is_repeatable: bool = False
    compresses: bool = False
    defers_personalisation: bool = False
    counts_secret: bytes = field(default=b"", repr=False)
    class_counts: tuple[int, ...] = field(default=(), repr=False)


@dataclass(frozen=True, slots=True)
class EvaluateResult:
    """Accuracy in [0, 1], mean cross-entropy in nats; and all that was measured. For recipes see `TrainResult`."""

    accuracy: float
    loss: float
    samples: int
    evaluation: Evaluation | None = None
    metrics: MetricPairs = ()


@dataclass(frozen=True, slots=True)
class PersonalJob(JobWith[EvaluateResult]):
    """Make and test a classifier's personalised model after a deferring `TrainJob`, whose settings it repeats.

    Attributes:
        trained_path: the uncompressed trained model.
        personal: the results' files, and the moving average so far.
        generators: see `TrainResult.generators`. Without them, a recipe gets a fresh secret seed.
    """

    handler = "learners:run_personalisation"

    architecture_id: str
    base_path: str
    trained_path: str
    shard_path: str
    personal: PersonalFiles
    training: SiteTraining
    ahead: LookAhead | None = None
    epochs: int = 5
    batch_size: int = 64
    learning_rate: float = 0.001
    seed: int = 0
    generators: str = field(default="", repr=False)
    device: str = "cpu"
    precision: str = "float32"
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None


@dataclass(frozen=True, slots=True)
class Start:
    """The model that a client trained from: its base model, moved on by momentum."""

    base_path: str
    ahead: LookAhead | None = None


@dataclass(frozen=True, slots=True)
class ScreenResult:
    """The `FullMeasurements` of the updates in the chain's units, and if asked for, their `MatrixResult.triangle`.

    A round on sums has only `sums`: the fields of each `SumMeasurement`, or nothing if the sum is spoilt anyway.
    """

    norms: tuple[int, ...]
    agreements: tuple[int, ...]
    variance_exponents: tuple[int, ...] = ()
    sketches: tuple[bytes, ...] = ()
    triangle: bytes | None = None
    sums: tuple[tuple[int, ...], ...] = ()


@dataclass(frozen=True, slots=True)
class ScreenJob(JobWith[ScreenResult]):
    """Measure updates for screening; see `bflnode.fl.aggregate.screening`. With `compares`, also their similarities.

    With `sums`, the files are that round's vectors, and need no `starts`. Masked vectors are measured as one total.
    """

    handler = "handlers:_screen"

    architecture_id: str
    model_paths: tuple[str, ...]
    starts: tuple[Start, ...]
    manifest: bytes = field(default=b"", repr=False)
    min_sketched_weights: int = 0
    compares: bool = False
    sums: SumRound | None = None
    is_masked: bool = False


@dataclass(frozen=True, slots=True)
class Clip:
    """Scales the update of the job's model at `index` before the job uses it."""

    index: int
    start: Start
    factor: float


@dataclass(frozen=True, slots=True)
class RuleSettings:
    """The aggregation strategy and its settings, by their names in `fl.aggregate`; shares are in thousandths."""

    name: str = "paa"
    combination: str = "mean"
    hostile_permille: int = 200
    clip_permille: int = 1000
    step_permille: int = 1000
    shared_permille: int = 1000
    has_group_models: bool = False


@dataclass(frozen=True, slots=True)
class OptimiserStep:
    """A server optimiser's step from a round's base model; `previous_path` is empty while there are no moments."""

    optimiser: ServerOptimiser
    base_path: str
    previous_path: str
    moments_path: str


@dataclass(frozen=True, slots=True)
class AggregateResult:
    """Sizes of the files written, in the order of `output_paths`."""

    sizes_bytes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class AggregateJob(JobWith[AggregateResult]):
    """Make an output of models for each cluster.

    Attributes:
        weights: integer weight of each input, in the order of `input_paths`.
        labels: the cluster of each input, an index into `output_paths`.
        output_paths: one a cluster; one more is for the common model, as of a single cluster.
        rule: what is done with them.
        base_paths: what each input was trained from; only where the rule or compression needs it.
        classes: which classes each input's client holds, a bit each, least significant first; only where the rule asks.
        triangle: strict upper triangle of how alike inputs' steps are, where that raises what clusters share; or None.
        step: follows the aggregation, which then has one output.
        result_clusters: the clusters that are averaged into the global model, if the chain specifies them.
        samples: the size to which each input's class counts are scaled; empty if the outputs get no counts.
    """

    handler = "handlers:_aggregate"

    architecture_id: str
    input_paths: tuple[str, ...]
    weights: tuple[int, ...]
    labels: tuple[int, ...]
    output_paths: tuple[str, ...]
    rule: RuleSettings = RuleSettings()
    base_paths: tuple[str, ...] = ()
    classes: tuple[bytes, ...] = ()
    triangle: bytes | None = None
    manifest: bytes = field(default=b"", repr=False)
    step: OptimiserStep | None = None
    clips: tuple[Clip, ...] = ()
    uses_median_statistics: bool = False
    result_clusters: tuple[int, ...] = ()
    samples: tuple[int, ...] = ()


def has_common_model(job: AggregateJob) -> bool:
    """Whether a job wants one model of all clients too, as the last output."""
    return len(job.output_paths) == len(set(job.labels)) + 1


@dataclass(frozen=True, slots=True)
class StatisticResult:
    """How long the computation took, any fields of its `SumMeasurement`, and the `Statistic`'s notes for the owner."""

    seconds: float
    objections: tuple[str, ...] = ()
    measurement: tuple[int, ...] = ()
    contradicted: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class StatisticJob(JobWith[StatisticResult]):
    """Write a site's vector without noise or masks. The input is the dataset, or for FedAvg the trained model.

    `rules` are only for an analysis that is released in stages. `update_scale` multiplies a vector that will get noise,
    to imitate a faulty site. With `noise`, the job also measures the noisy vector, as validators will.
    """

    handler = "sum_jobs:run_statistic"

    round: SumRound
    input_path: str
    output_path: str
    rules: SiteRules | None = None
    update_scale: float = 1.0
    noise: Noise | None = None


@dataclass(frozen=True, slots=True)
class SumResult:
    """The number of a `SumOutcome`, and whether a solver state was written."""

    outcome: int
    has_state: bool


@dataclass(frozen=True, slots=True)
class SumJob(JobWith[SumResult]):
    """Sum the clients' vectors, and write the next model and solver state; nothing if the sum is spoilt or empty."""

    handler = "sum_jobs:run_sum"

    round: SumRound
    input_paths: tuple[str, ...]
    model_path: str
    state_path: str
    step: OptimiserStep | None = None


@dataclass(frozen=True, slots=True)
class AgreementResult:
    """Each site's agreement with the others; see `bflnode.fl.sums.disagreement`. Also its reported noise."""

    agreements: tuple[float, ...]
    noise_variances: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True)
class AgreementJob(JobWith[AgreementResult]):
    """Compare the sites' vectors of round `number`, given their registered counts. With none, only load the method."""

    handler = "sum_jobs:run_agreement"

    task: SumTask
    number: int = 0
    state_path: str = ""
    input_paths: tuple[str, ...] = ()
    counts: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class PublicProbe:
    """Samples that the chain's seed draws from a task's probe set; psi is their number."""

    probe_set_path: str
    seed: bytes
    psi: int


@dataclass(frozen=True, slots=True)
class ProbeSamples:
    """Samples an aggregator published: a file as `OwnProbeJob` writes it, of psi samples at most."""

    samples_path: str
    psi: int


@dataclass(frozen=True, slots=True)
class MatrixResult:
    """The strict upper triangle of the similarity matrix: big-endian int16, row by row, in units of 10^-4."""

    triangle: bytes


@dataclass(frozen=True, slots=True)
class MatrixJob(JobWith[MatrixResult]):
    """Compare models by their prototypes on a probe; compressed updates need their `base_paths`."""

    handler = "handlers:_matrix"

    architecture_id: str
    model_paths: tuple[str, ...]
    probe: PublicProbe | ProbeSamples
    base_paths: tuple[str, ...] = ()
    clips: tuple[Clip, ...] = ()
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None


@dataclass(frozen=True, slots=True)
class UpdateMatrixJob(JobWith[MatrixResult]):
    """Compare models by how they differ from what each was trained from, `base_paths`."""

    handler = "handlers:_update_matrix"

    architecture_id: str
    model_paths: tuple[str, ...]
    base_paths: tuple[str, ...]
    manifest: bytes = field(default=b"", repr=False)
    clips: tuple[Clip, ...] = ()


@dataclass(frozen=True, slots=True)
class UnsettledResult:
    """For each entry of the matrix' triangle, in its order, a byte: 1 where rounding decides, else 0."""

    entries: bytes


@dataclass(frozen=True, slots=True)
class UnsettledJob(JobWith[UnsettledResult]):
    """Find the pairs whose similarity rounding decides.

    Attributes:
        matrix: the job whose similarities are in question.
        triangle: of its result on this machine.
        tolerance: in units of 10^-4.
    """

    handler = "handlers:_unsettled"

    matrix: MatrixJob
    triangle: bytes
    tolerance: int


@dataclass(frozen=True, slots=True)
class OwnProbeResult:
    """Size of the file written."""

    size_bytes: int


@dataclass(frozen=True, slots=True)
class OwnProbeJob(JobWith[OwnProbeResult]):
    """Draw the aggregator's own probe from its shard."""

    handler = "handlers:_own_probe"

    shard_path: str
    seed: bytes
    psi: int
    output_path: str


@dataclass(frozen=True, slots=True)
class EvaluateJob(JobWith[EvaluateResult]):
    """Evaluate a built-in model on the test split of a shard, without personalisation."""

    handler = "handlers:_evaluate"

    architecture_id: str
    model_path: str
    data_path: str


@dataclass(frozen=True, slots=True)
class ScoreResult:
    """The number of test samples, or of privacy units, and the metric's mean over them; or else why there is none."""

    samples: int = 0
    value: float = 0.0
    obstacle: str = ""


@dataclass(frozen=True, slots=True)
class ScoreJob(JobWith[ScoreResult]):
    """Measure one metric of a global model on the site's test data, without personalisation.

    Attributes:
        is_private: noise will be added, so the job bounds each privacy unit's contribution.
    """

    handler = "learners:run_score"

    architecture_id: str
    model_path: str
    data_path: str
    metric: str
    is_newton: bool = False
    is_private: bool = False
    device: str = "cpu"
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None


@dataclass(frozen=True, slots=True)
class OwnContribution:
    """A site's revealed file, and how it entered a global model: scaled by `factor` from `start`, then averaged."""

    path: str
    start: Start
    factor: float
    influence: Influence


@dataclass(frozen=True, slots=True)
class JointModel:
    """A global model without a site's `own` contribution, and the classes that the other sites have trained it on."""

    global_path: str
    known_classes: tuple[int, ...]
    own: OwnContribution | None = None


@dataclass(frozen=True, slots=True)
class LabelJob(JobWith[LabelCheck]):
    """Check a site's training labels; see `bflnode.fl.scoring.label_check`."""

    handler = "scoring_jobs:run_label_check"

    architecture_id: str
    joint: JointModel
    data_path: str
    device: str = "cpu"
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None
    measures_loss: bool = False
    """Only measure the model's loss on these labels, so that a newcomer can compare the groups' models."""


@dataclass(frozen=True, slots=True)
class CompareResult:
    """The comparison. A classifier also has full evaluations, and the global model's accuracy on the test set."""

    comparison: Comparison
    fine_tuned: Evaluation | None = None
    local_only: Evaluation | None = None
    global_accuracy: float | None = None


@dataclass(frozen=True, slots=True)
class CompareJob(JobWith[CompareResult]):
    """Evaluate a tabular model, its personalised form and the local-only baseline; see `fl.serving.site_model`."""

    handler = "scoring_jobs:run_comparison"

    architecture_id: str
    model_path: str
    shard_path: str
    is_newton: bool
    is_fitted: bool
    is_personalised: bool
    has_baseline: bool
    memory: Memory | None = None
    test_set_path: str | None = None
    is_blended: bool = False
    smooths_rates: bool = False
    boosts_small_sites: bool = False


@dataclass(frozen=True, slots=True)
class Candidate:
    """A model to score: with the site's `Personalisation`, with its smoothed class rates, or as the file is."""

    kind: str
    round: int | None
    path: str
    memory: Memory | None = None
    personalisation: str = "none"
    is_personalised: bool = False
    class_rates: str | None = None
    smooths_rates: bool = False
    """Whether the label prior of a personalised model is smoothed too."""


@dataclass(frozen=True, slots=True)
class SiteScoreJob(JobWith[SiteScores]):
    """Score a site's models on its test data, and choose one.

    Attributes:
        default: the kind that is chosen unless another scores higher.
        baseline_path: if given, the local-only model is first fitted into this file.
        boosts_small_sites: as in `TaskProfile`.
        checks_labels: whether the site's labels are tested against the global model of a built-in classifier.
        is_table: the data is a table, whose models are compared by their loss instead of their accuracy.
        previous: has the global model of an earlier task as its one candidate, and that task's view of the data.
    """

    handler = "scoring_jobs:run_site_scores"

    architecture_id: str
    data_path: str
    candidates: tuple[Candidate, ...]
    default: str
    baseline_path: str = ""
    device: str = "cpu"
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None
    boosts_small_sites: bool = False
    checks_labels: bool = False
    is_table: bool = False
    previous: "SiteScoreJob | None" = None


@dataclass(frozen=True, slots=True)
class ValuedClient:
    """What a client sent in a learning round, and where its training began.

    Attributes:
        base_path: what it had received.
        ahead: of that, with a share of 0 where tasks have no momentum; None for who took no part in the round before.
        allowance: the norm at which its update is clipped, as a multiple of the round's median norm.
    """

    model_path: str
    base_path: str
    ahead: LookAhead | None = None
    allowance: float = 1.0


@dataclass(frozen=True, slots=True)
class CoalitionsResult:
    """Losses in micro-nats of the first coalitions, of one at least; the rest takes another job."""

    losses: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class CoalitionsJob(JobWith[CoalitionsResult]):
    """Find losses of coalitions of a learning round's clients; see `bflnode.fl.aggregate.coalitions`.

    Attributes:
        data_path: a sample file, the opened validation set.
        coalitions: for each a bit a client, set for members, least significant first.
        time_s: no further loss is begun after so long, so that the trainer is soon free for what has a deadline.
        sums: set where the clients sent vectors instead of models.
    """

    handler = "handlers:_coalitions"

    architecture_id: str
    clients: tuple[ValuedClient, ...]
    data_path: str
    coalitions: tuple[bytes, ...]
    time_s: float
    manifest: bytes = field(default=b"", repr=False)
    recipe: RecipeRun | None = None
    sums: SumRound | None = None
    clips: tuple[Clip, ...] = ()


@dataclass(frozen=True, slots=True)
class WarmUpResult:
    """Everything is imported."""


@dataclass(frozen=True, slots=True)
class WarmUpJob(JobWith[WarmUpResult]):
    """Import torch now: the first job with a deadline would lose the race against the seconds that takes."""

    handler = "handlers:_warm_up"


JOB_RESULTS: dict[type[JobWith[object]], type] = {
    kind: get_args(vars(kind)["__orig_bases__"][0])[0]
    for kind in list(globals().values())
    if JobWith in getattr(kind, "__bases__", ())
}
"""Each job that is defined above, with the type of its result."""

if TYPE_CHECKING:
    Job = JobWith[object]
    Result = object
else:
    Job = reduce(or_, JOB_RESULTS)
    Result = reduce(or_, JOB_RESULTS.values())


class RefusalReason(StrEnum):
    """Why a worker couldn't do a job."""

    BAD_INPUT = "bad-input"
    """A file or parameter of the job: missing, malformed, of another architecture."""

    DISK = "disk"
    """The result can't be written: the disk is full or at fault."""

    OUT_OF_MEMORY = "out-of-memory"
    """The job is too large for this machine."""

    CANCELLED = "cancelled"
    """The node no longer waits for it."""

    DEFECT = "defect"
    """Our fault; the traceback is in the worker's log."""


@dataclass(frozen=True, slots=True)
class Hello:
    """The worker's first message."""

    process_id: int


@dataclass(frozen=True, slots=True)
class RunJob:
    """A job for the worker; the number comes back in its answers.

    `visible_gpu` is the worker's `CUDA_VISIBLE_DEVICES`, the same for all its jobs; None keeps the inherited value.
    """

    number: int
    job: Job
    visible_gpu: str | None = None


@dataclass(frozen=True, slots=True)
class CancelJob:
    """End this job when it next reports its progress. The response is the job's own, usually `JobRefused`."""

    number: int


@dataclass(frozen=True, slots=True)
class StopRecipe:
    """End the idle recipe processes that write to this log, even during a job. It has no response."""

    log: str


@dataclass(frozen=True, slots=True)
class Progress:
    """How far a job is: a fraction in [0, 1] and a few words."""

    number: int
    fraction: float
    note: str


@dataclass(frozen=True, slots=True)
class JobDone:
    """A job's result, and its device if it had a choice."""

    number: int
    result: Result
    device: DeviceUse | None = None


@dataclass(frozen=True, slots=True)
class JobRefused:
    """A job that can't be done; the worker lives on, unless the node replaces it because of a `gpu_fault`.

    `reason` is a value of `RefusalReason`, and `cause` one of `causes.Cause`.
    """

    number: int
    reason: str
    explanation: str
    gpu_fault: str = ""
    cause: str = "other"


WorkerMessage = Hello | RunJob | Progress | JobDone | JobRefused | StopRecipe | CancelJob

WORKER_MESSAGES: ProcessMessages[WorkerMessage] = ProcessMessages(*get_args(WorkerMessage))
