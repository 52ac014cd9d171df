"""A training task on the chain: its progress, its models and its tables."""

import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from io import BytesIO
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING

from bflnode.fl.data.class_rates import GivenRates
from bflnode.fl.models.model_file import description_in, digest_without_status
from bflnode.node.actions.prediction.local_models import HomeWork, evaluation_failure, recipe_cautions, task_records
from bflnode.node.actions.prediction.results import download_progress
from bflnode.node.actions.waiting import PhaseLines
from bflnode.node.api.errors import QuestionError
from bflnode.node.api.learning_types import JournalEntry, Task, TaskLine
from bflnode.node.api.named_metrics import format_metric
from bflnode.node.api.pending.wait import unfinished_text, wait_for_work
from bflnode.node.api.pending.work import FEDERATED_WORK
from bflnode.node.api.private_findings import private_finding_texts
from bflnode.node.api.selection_types import BEST
from bflnode.node.api.task_names import namesakes_of
from bflnode.node.config.account_labels import with_names
from bflnode.node.config.account_names import known_names
from bflnode.node.config.home import Home, expanded
from bflnode.node.config.settings import load_configuration
from bflnode.node.queries.inferred_work import lacks_baseline, last_entry
from bflnode.node.queries.reader import Reader, open_reader
from bflnode.node.reports.site_scores import awaits_baseline, common_next_step, site_warnings, steps_cautions
from bflnode.node.support.formatting import printable
from bflnode.node.support.result_table import ResultTable
from bflnode.node.support.wait_notices import FIRST_LINE_S
from bflnode.node.task_profile import task_profile
from bflnode.storage.durable import atomic_file

from .delivery import Delivery, await_baselines, final_scores, unscored_reasons
from .errors import PublicationError, StudyError, translated
from .sites import Sites
from .task import PublishedTask, Report
from .training_tables import cluster_table, final_table, final_text, group_table, metric_table, pay_table, scores_of

if TYPE_CHECKING:
    from bflnode.fl.serving.loaded_model import LoadedModel

FAILURE_POLL_S = 3.0
"""Between two searches for sites that cannot train, each of which queries every node."""

_BASELINE_LOST = (
    "its local-only baseline was interrupted, for example by an error, so that figure is missing or from an earlier "
    "round; train a new task to get it"
)


class TrainingTask(PublishedTask):
    """A published task that trains a model. `code` is the folder of its recipe, if this program has named one."""

    _LOOKUP = "training"

    def __init__(self, sites: Sites, task: TaskLine, report: Report, code: Path | None = None) -> None:
        super().__init__(sites.home, task, report)
        self._sites, self.code = sites, code
        self._reported: set[str] = set()
        self._checked = time.monotonic()
        self._scored = 0, ""
        self._last_phases = PhaseLines(lambda line: report(f"{self.name}: {line}"))

    def wait(self, timeout: float | None = None) -> "TrainingResults":
        """Report each round until all pay is settled, and return the results. An interrupt does not stop the task.

        A long local-only baseline goes on afterwards. The calls that need it wait for it.

        Raises:
            StudyError: the task ended without a model, or too few sites of a testnet can train.
            TimeoutError: `timeout` seconds have passed.
            UnreachableError: the task has not ended, and the node is stopped or stays away for five minutes.
        """
        task = self._wait(self._outcome, timeout)
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        with translated():
            unfinished = wait_for_work(
                {name: HomeWork(home) for name, home in self._sites.homes.items()},
                self.id,
                FEDERATED_WORK,
                lambda line: self._report(f"{self.name}: {line}"),
                deadline=deadline,
                quiet_s=FIRST_LINE_S,
                baseline_switch=self._sites.baseline_switch,
            )
            for name, home in self._sites.homes.items():
                if name in unfinished:
                    self._report(f"Warning: {unfinished_text(name, unfinished[name]).removesuffix('.')}.")
                elif problem := self._reconnecting(partial(self._lost_baseline, home), deadline):
                    self._report(printable(f"Warning: the last metrics of {name} are incomplete: {problem}."))
                for caution in recipe_cautions(home, task, self.id):
                    self._report(printable(f"Warning from {name}: {caution}"))
        warnings = {"findings": [one for one in task.get("findings", ()) if one["severity"] == "warning"]}
        for remark in (*task.get("remarks", ()), *task.get("earlier_remarks", ()), *private_finding_texts(warnings)):
            self._report(printable(with_names(remark, known_names(self._home))))
        sites = self._reconnecting(partial(final_scores, self._sites, self.id), deadline)
        for warning in filter(
            None, (*site_warnings(sites), *steps_cautions(sites), common_next_step(sites, in_python=True))
        ):
            self._report(printable(warning))
        scores = final_text(sites, len(self._sites.homes)) or self._score_text(task["round"])
        if any(map(awaits_baseline, sites.values())):
            scores += "; the local-only baseline is still training"
        self._sites.returned_tasks.add(self.id)
        self._report(printable(f"{self.name}: {task['status']}{scores}"))
        return TrainingResults(self._sites, task, self._report, self.code)

    def _outcome(self, reader: Reader, task: Task) -> Task | str:
        if task["status"] == "valuing":
            return "evaluating the sites' contributions"
        if not any(one["status"] == "settled" for one in reader.rounds(task=self.id)):
            reason = printable(task["status_reason"]) or f"see `bflnode task show {self.number}`"
            advice = shared.advice("training({})") if (shared := namesakes_of(reader, task)) else ""
            raise StudyError(f"task {self.name} is {task['status']} without a trained model: {reason}{advice}")
        if task["terms"] is not None and reader.is_running and not (model := reader.result(task=self.id))["is_stored"]:
            self._last_phases.update(model["id"], lambda: download_progress(reader, model["id"]))
            return "fetching the model"
        return task

    def _lost_baseline(self, home: Home) -> str:
        """Why a finished site has no baseline of the last round, although it trains baselines; otherwise empty."""
        with open_reader(home) as reader:
            if not (load_configuration(home).training.control and _lacks_baseline(reader, self.id)):
                return ""
            return (evaluation_failure(reader) if reader.is_running else "") or _BASELINE_LOST

    def _check(self, task: Task) -> None:
        if time.monotonic() < self._checked + FAILURE_POLL_S:
            return
        failures, self._checked = self._sites.failures(self.id), time.monotonic()
        for name in sorted(failures.keys() - self._reported):
            self._reported.add(name)
            self._report(f"Warning: {name} cannot train: {failures[name].splitlines()[0]}")
        able = self._sites.task_homes(task_records(task)[1]).keys() - failures.keys()
        if failures and len(able) < task["specification"]["clients_min"]:
            name, reason = min(failures.items())
            try:
                self.cancel()
            except PublicationError as error:  # stopped validators halt the chain
                problem = f"task {self.name} has too few sites, and could not be cancelled. {name}: {reason}"
                raise PublicationError(problem) from error
            raise StudyError(f"task {self.name} was cancelled, because too few sites can train. {name}: {reason}")

    def _approval_flags(self, task: Task) -> str:
        needs_exact = task_profile(*task_records(task)).needs_exact_consent
        return " --exact" * needs_exact + " --share-metrics" * bool(task.get("selection"))

    def _round_text(self, task: Task) -> str:
        if (selection := task.get("selection")) and selection["is_evaluating"]:
            return "evaluating the last model"
        if self._scored[0] != task["round"]:
            self._scored = task["round"], self._score_text(task["round"] - 1)
        return f"round {task['round']} of {task['rounds']}{self._scored[1]}"

    def _score_text(self, number: int) -> str:
        """The readable sites' mean metric after a round; empty if they have none."""
        scores = []
        for home in self._sites.homes.values():
            with suppress(QuestionError), open_reader(home) as reader:
                entries = (one for one in reader.journal(task=self.id) if one["number"] == number)
                scores += [scores_of(one).get("personalised", {}) for one in entries]
        for metric in ("accuracy", "loss"):
            if values := [one[metric] for one in scores if one.get(metric) is not None]:
                return f"; test {metric} {format_metric(metric, fmean(values))} (personalised)"
        return ""


def _lacks_baseline(reader: Reader, identifier: str) -> bool:
    task = reader.task(reference=identifier)
    if _is_compared(task) or not task_profile(*task_records(task)).trains_baseline:
        return False
    if "baseline_rounds_left" in reader.model(task=identifier).get("site", ()):
        return False
    entry = last_entry(reader, task)
    return entry is not None and lacks_baseline(entry)


def _is_compared(task: Task) -> bool:
    specification, terms = task_records(task)
    return task_profile(specification, terms).scores_after_round or (terms is not None and any(terms.schema))


class TrainingResults:
    """The models and tables of a training task. They are read from the homes, whose nodes may be stopped.

    Test metrics and personalised models never leave a site, so a real node has only its own.
    """

    def __init__(self, sites: Sites, task: Task, report: Report, code: Path | None) -> None:
        self._sites, self._task, self._report = sites, task, report
        self._delivery = Delivery(sites, task, report, code)
        self.name = task["name"]

    def model(
        self,
        site: str | None = None,
        *,
        best: bool = False,
        which: str = "",
        class_rates: GivenRates | None = None,
        recipe: str | Path | None = None,
        cluster: int | None = None,
    ) -> "LoadedModel":
        """The global model as a torch module, or a site's personalised model. An own model's code runs in this process.

        Args:
            site: a name from the table `accuracy()`.
            best: take the global model of the round that `select` chose, instead of the last.
            which: the site's "global", "personalised" or "local-only" model, or the "best" of them on its test data.
            class_rates: for a global model, as in `bflnode.load_model`, or "site" or "pooled". By default, those of
                the training data of `site`, or else those of all sites.
            recipe: the folder of an own model's code, if this home has not approved it, or only for a sandbox.
            cluster: a number from the table `groups()`: take that group's model in place of the global one.
        """
        with translated():
            return self._delivery.module(site, which, best, class_rates, recipe, cluster)

    def save(
        self,
        file: str | Path,
        site: str | None = None,
        *,
        best: bool = False,
        force: bool = False,
        which: str = "",
        class_rates: GivenRates | None = None,
        cluster: int | None = None,
        include_code: bool = True,
    ) -> Path:
        """Write that model for `bflnode.load_model`. Every site gets the same global model.

        An own model's file contains its code, unless `include_code` is False; `load_model` runs it only with `trust`.
        A site's file also has its personal layers and the scaling of its table.

        As with `bflnode model export`, a name that ends in .onnx or .pt2 gives an ONNX graph or a `torch.export`
        program, which runs without bflnode.

        Raises:
            FileExistsError: the file has other content.
            SettingsError: the model cannot be exported in that format.
        """
        with translated():
            path = expanded(file)
            form = {".onnx": "onnx", ".pt2": "torch"}.get(path.suffix.lower(), "")
            content = self._delivery.file(site, which, best, class_rates, cluster, form=form)
            content, notices = (
                (content, []) if form else self._delivery._completed(content, path, includes_code=include_code)
            )
        if path.exists() and not (path.is_file() and (force or _has_model(path, content))):
            raise FileExistsError(f"{path} already exists: choose another name, or give force=True")
        is_shared = site is None and which in ("", "global") and class_rates is None and cluster is None
        has_mapping = not form and bool(description_in(content).column_mapping)
        with atomic_file(path, is_private=has_mapping or not is_shared) as stream:
            stream.write(content)
        for notice in notices:
            self._report(notice)
        return path

    def accuracy(self, metric: str = "") -> ResultTable:
        """Each site's test accuracy, or another metric, of the final models, with the call that gives each.

        This waits for unfinished local-only baselines, as do `history()` and `which="local-only"` or "best".
        """
        entries = self._entries()
        trained = [(site, entry) for site, entry in entries if "personalised" in scores_of(entry)]
        last = dict(trained or entries)
        with translated():
            if sites := final_scores(self._sites, self._task["id"]):
                table = final_table(sites, self._delivery.pooled_scores, last, metric)
                return replace(table, notes=[*table.notes, *self._delivery._local_tensor_notes()])
            reasons = unscored_reasons(self._sites, self._task["id"])
        if reasons and not any(map(scores_of, last.values())):
            raise StudyError(" ".join(reasons))
        table = metric_table(list(last.items()), metric)
        return replace(table, notes=[*table.notes, *reasons])

    def history(self, metric: str = "") -> ResultTable:
        """The progress of training: each site's test metric in every round that it has kept."""
        return metric_table(self._entries(), metric)

    def clusters(self) -> ResultTable:
        """Each site's cluster in each round. Clusters are numbered anew in every round."""
        return self._chain_table(cluster_table)

    def groups(self, *, best: bool = False) -> ResultTable:
        """The groups of sites that have their own models after the last or the best round, for `model(cluster=N)`."""
        if best and not self._task.get("selection"):
            raise StudyError("only a task with `select` has a best round: leave out `best`")
        with translated(), open_reader(self._sites.home) as reader:
            return group_table(reader, self._task["id"], BEST if best else "")

    def pay(self) -> ResultTable:
        """The task's statement: each member's samples, rounds, Shapley value and pay in tokens."""
        return self._chain_table(pay_table)

    def _chain_table(self, build: Callable[[Reader, str, Mapping[str, str]], ResultTable]) -> ResultTable:
        with translated(), open_reader(self._sites.home) as reader:
            return build(reader, self._task["id"], known_names(self._sites.home))

    def _entries(self) -> list[tuple[str, JournalEntry]]:
        with translated():
            await_baselines(self._sites, self._task["id"], self._report)
        entries = []
        for name, home in self._sites.homes.items():
            with translated(), open_reader(home) as reader:
                if any(one["id"] == self._task["id"] for one in reader.tasks()):
                    last_attempts = {one["number"]: one for one in reader.journal(task=self._task["id"])}
                    entries += [(name, entry) for entry in last_attempts.values() if scores_of(entry)]
        return entries

    def __repr__(self) -> str:
        return f"<Results of {self.name}: model(), accuracy(), history(), clusters(), groups(), pay()>"


def _has_model(path: Path, content: bytes) -> bool:
    """Whether a file already has this model, also if an earlier version wrote it."""
    with path.open("rb") as file:
        return digest_without_status(file) == digest_without_status(BytesIO(content))
