"""Runs an unchanged NVFlare job's client script through the Client API."""

import os
import re
import secrets
import shlex
import sys
from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from nvflare.apis.job_def import ALL_SITES
from nvflare.client import FLModel

from .adapter import Config, exchanged, placeholders, seed_all, seed_call
from .apps import name_list, note_weight, site_settings, source_text, with_options, with_standard_names
from .channel import (
    MAX_METRIC_NAME,
    MAX_METRICS,
    RECEIVED_PREFIX,
    Arrays,
    Failure,
    Fault,
    NoEvaluation,
    OwnedArrays,
    alert,
    require_like,
    warn,
)
from .flare_job import Job, Script, read_job
from .flare_session import Reply, Session
from .generators import guarded_seeds
from .local_tensors import checksum

_WEIGHT = "NUM_STEPS_CURRENT_ROUND"
_TEST_SAMPLES = "num_examples"
"""The metric by which a script tells the size of its test data, for which NVFlare has no convention."""

_EVALUATES = re.compile(r"is_evaluate\b|flare\.evaluate\b|get_task_name\b|nvflare\.\w+\.lightning")
_LIGHTNING = re.compile(r"nvflare\.\w+\.lightning")
_SEEDS = re.compile(r"manual_seed\(|seed_everything\(|random\.seed\(|set_determinism\(")
_TESTS_FIRST_ROUND = re.compile(r"round\w*\s*(==|!=|<=?|>=?)\s*([01]\b|[\w.]*start_round)|(if|not) [\w.]*round\w*\s*:")


class FlareRecipe:
    """A job.py with its client script. In a node's task the script keeps running from round to round."""

    test_samples = 0

    def __init__(self) -> None:
        self._job: Job | None = None
        self._job_arguments = ""
        self._expected: Arrays = {}
        self._dtypes: dict[str, Any] = {}
        self._kept: tuple[object, int, Session] | None = None
        self._ahead: tuple[object, Reply] | None = None

    def describe(self, data: Path | None, config: Config) -> tuple[Arrays, list[str]]:
        """The job's initial model. A job that has only hyperparameters trains once, to find the shapes of zeros."""
        job = self._read(config, config.seed)
        if job.initial:
            return exchanged(job.initial), job.statistics
        if data is None:
            raise Failure(Fault.INTERFACE, "The job has no initial model, so its shapes need a dataset: give --data.")
        trained = self._train({}, data, replace(config, round=1)).params
        return {name: np.zeros_like(array) for name, array in trained.items()}, []

    def declare(self, data: Path | None, config: Config) -> dict[str, Any]:  # noqa: ARG002 - see Adapter
        """The job's rounds and aggregation."""
        job = self._require_job(config)
        for name in config.settings:
            if "parse_known_args" in self._source and f"--{name}" not in self._source:
                warn(f"the script defines no option --{name}, so that setting may have no effect: check bflnode.toml")
        if _SEEDS.search(self._source):
            warn("a seed that the script sets at its start does not reach training, which gets a secret seed")
        if _TESTS_FIRST_ROUND.search(self._source):
            warn("the code tests for the first round, so a script that starts later gets a discarded first round")
        if not _EVALUATES.search(self._source):
            warn(
                "the script has no branch for flare.is_evaluate(), so `select` would pool the FLModel.metrics that it "
                "sends with training, and the last model would take one more round of training, which is discarded"
            )
        return job.declaration

    def evaluates(self, data: Path, config: Config) -> bool:  # noqa: ARG002 - see Adapter
        """Whether the script knows NVFlare's evaluation task. Not around a node's training, which brings metrics."""
        return config.is_pooled or (not config.entropy and _EVALUATES.search(self._source) is not None)

    def count(self, data: Path, config: Config) -> int:
        """The weight that the script reports after training once; like NVFlare, 1 if it reports none."""
        initial = exchanged(self._read(config, config.seed).initial)
        reply = self._train({name: array.copy() for name, array in initial.items()}, data, config)
        if (weight := reply.meta.get(_WEIGHT)) is None:
            warn(f"the script reports no {_WEIGHT}, so the site has the weight 1, as in NVFlare")
            return 1
        if not float(weight).is_integer():
            raise Failure(Fault.SAMPLES, f"{_WEIGHT} is not a whole number: give `bflnode recipe add --samples`.")
        return int(weight)

    def train(self, tensors: OwnedArrays, data: Path, config: Config) -> tuple[Arrays, dict[str, float]]:
        """Send the round's training task. By NVFlare's convention, the reply's metrics rate the received model."""
        reply = self._take_ahead(tensors, data, config) or self._train(tensors, data, config)
        note_weight(config.state / "nvflare-weight", float(reply.meta.get(_WEIGHT) or 1), _WEIGHT)
        if others := sorted(reply.meta.keys() - {_WEIGHT}):
            warn(f"FLModel.meta is not sent: {', '.join(others)}")
        received = {RECEIVED_PREFIX + name: value for name, value in with_standard_names(reply.metrics).items()}
        return _trained(tensors, reply), _limited(received | with_standard_names(reply.logged))

    def evaluate(self, tensors: OwnedArrays, data: Path, config: Config) -> dict[str, float]:
        """The script's metrics. Pooled ones come from the run that trains, whose variables may hold local layers."""
        if config.is_pooled and not _EVALUATES.search(self._source):
            metrics = dict(self._train_ahead(tensors, data, config).metrics)
        else:
            metrics = self._evaluation(tensors, data, config).metrics
        count = metrics.pop(_TEST_SAMPLES, 0.0)
        self.test_samples = int(count) if count.is_integer() else 0
        return _limited(with_standard_names(metrics))

    def _evaluation(self, tensors: OwnedArrays, data: Path, config: Config) -> Reply:
        """The reply to NVFlare's evaluation task."""
        if not _EVALUATES.search(self._source):
            raise NoEvaluation(Fault.INTERFACE, "The script does not evaluate: add a branch for flare.is_evaluate().")
        # A Lightning script would go on to its `fit`, and its whole module is exchanged anyway.
        may_continue = config.is_pooled and not _LIGHTNING.search(self._source)
        if may_continue and (session := self._running(data, config)):
            reply = self._ask(session, "eval_task_name", tensors, _next_round(config))
            if session.has_ended and config.round < config.rounds:
                alert("the script ends after an evaluation, so `select` costs it its variables: continue its loop")
        else:
            session = self._start(data, config)
            try:
                reply = self._ask(session, "eval_task_name", tensors, config)
            finally:
                session.stop()
        if reply.params or not reply.metrics:
            raise NoEvaluation(Fault.INTERFACE, "The script must answer flare.is_evaluate() with metrics only.")
        return reply

    def _train_ahead(self, tensors: OwnedArrays, data: Path, config: Config) -> Reply:
        """Train the next round now, for the metrics of the received model. `train` then returns this reply."""
        following = _next_round(config)
        reply = self._take_ahead(tensors, data, following) or self._train(tensors, data, following)
        self._ahead = _call_key(tensors, data, following), reply
        return reply

    def _take_ahead(self, tensors: Arrays, data: Path, config: Config) -> Reply | None:
        """The reply of `_train_ahead`, if it had this round and these weights."""
        ahead, self._ahead = self._ahead, None
        if ahead is None:
            return None
        if ahead[0] == _call_key(tensors, data, config):
            return ahead[1]
        if self._kept and self._kept[:2] == (_run_key(data, config), config.round):
            alert(
                "the script trains twice in a round, because `select` scores other weights than those that training "
                "starts from: add a branch for flare.is_evaluate(), or remove the task's momentum"
            )
            self._kept = self._kept[0], config.round - 1, self._kept[2]  # so it keeps its variables
        return None

    def _running(self, data: Path, config: Config) -> Session | None:
        """The run that has trained for this site and task, if it still waits."""
        kept = self._kept
        return kept[2] if kept and kept[0] == _run_key(data, config) and not kept[2].has_ended else None

    @cached_property
    def _source(self) -> str:
        """The code beside job.py. A script cannot be asked which tasks it knows."""
        return source_text("job.py")

    def _read(self, config: Config, seed: int) -> Job:
        """Run job.py, and keep all but the initial model."""
        seed_all(seed)
        arguments = str(config.node_config.get("job-args", ""))
        job = read_job(arguments)
        if not job.initial and not job.hyperparameters:
            raise Failure(Fault.INTERFACE, "The job has no initial model: give its recipe a `model`.")
        self._job, self._job_arguments = replace(job, initial={}), arguments
        self._expected = placeholders(job.initial)
        self._dtypes = {name: getattr(one, "dtype", np.asarray(0.0).dtype) for name, one in job.initial.items()}
        return job

    def _require_job(self, config: Config) -> Job:
        if self._job is None or self._job_arguments != str(config.node_config.get("job-args", "")):
            self._read(config, 0)
        assert self._job is not None, "_read sets it"
        return self._job

    def _site(self, config: Config) -> tuple[str, Script]:
        scripts, settings = self._require_job(config).scripts, site_settings(None, config)
        site = str(settings.get("site-name", f"site-{int(settings['partition-id']) + 1}"))
        if (script := scripts.get(site, scripts.get(ALL_SITES))) is None:
            remedy = "choose one with --node-config site-name=NAME"
            raise Failure(Fault.INTERFACE, f"The job has no site {site}, only {', '.join(scripts)}: {remedy}.")
        if ALL_SITES not in scripts and config.node_config.keys().isdisjoint({"site-name", "partition-id"}):
            warn(f"the job differs by site, and this one runs as {site}: choose with --node-config site-name=NAME")
        return site, script

    def _start(self, data: Path, config: Config) -> Session:
        site, script = self._site(config)
        arguments = [word.replace("{data}", str(data)) for word in script.arguments]
        arguments += shlex.split(site_settings(data, config).get("args", ""))
        session = Session(script, with_options(arguments, config.settings), site, str(data))
        seed_all(0)  # the script's start may split the data
        session.start()
        return session

    def _train(self, tensors: OwnedArrays, data: Path, config: Config) -> Reply:
        """Continue the kept script in a later round of its task. A reproducible call depends on no earlier one."""
        key = _run_key(data, config)
        is_kept = self._site(config)[1].is_kept
        kept, self._kept = self._kept, None
        if kept and kept[0] == key and kept[1] < config.round and config.entropy and not kept[2].has_ended:
            session = kept[2]
        else:
            if kept:
                kept[2].stop()
            session = self._start(data, config)
            if config.round > 1 and is_kept and config.entropy:
                alert("the script has started after the first round: any variables of an earlier run are lost")
            if config.round > 1 and is_kept and _TESTS_FIRST_ROUND.search(self._source):
                session = self._catch_up(session, tensors, data, config)
        reply = self._ask(session, "train_task_name", tensors, config)
        if is_kept and config.entropy:
            self._kept = key, config.round, session
        else:
            session.stop()
        if not reply.params:
            raise Failure(Fault.TENSORS, "The script answered the training task without params.")
        return reply

    def _catch_up(self, session: Session, tensors: OwnedArrays, data: Path, config: Config) -> Session:
        """Play a first round and discard it: scripts set up their model or their differential privacy only there."""
        print(f"The script starts in round {config.round}: it gets a first round, whose result is discarded.")
        first = replace(config, round=1, entropy=config.entropy and f"{config.entropy} discarded")
        self._ask(session, "train_task_name", tensors if self._expected else {}, first)
        return self._start(data, config) if session.has_ended else session

    def _ask(self, session: Session, task: str, tensors: OwnedArrays, config: Config) -> Reply:
        job, (_, script), is_training = self._require_job(config), self._site(config), task == "train_task_name"
        if job.hyperparameters and config.round <= 1 and is_training:
            if any(array.any() for array in tensors.values()):
                raise Failure(Fault.MODEL, "The job starts from its model_params: remove the task's `initial`.")
            params = dict(job.hyperparameters)
        else:
            params = self._params(tensors, is_torch=script.exchange["exchange_format"] == "pytorch")
        model = FLModel(
            params=params,
            start_round=job.start_round,
            current_round=job.start_round + max(config.round, 1) - 1,
            total_rounds=config.rounds or job.declaration["settings"]["rounds"],
            meta=dict(job.training_meta) if is_training else {},
        )
        seed_call(config)
        os.environ.pop("PL_GLOBAL_SEED", None)  # Lightning would return to the script's public seed in every `fit`
        if not is_training:
            return session.answer(script.exchange[task], model)
        with guarded_seeds(config.entropy, may_split=True):
            return session.answer(script.exchange[task], model)

    def _params(self, tensors: Arrays, *, is_torch: bool) -> dict[str, Any]:
        """Copies in the job's own order and types, which the script may change."""
        if self._expected:
            require_like(self._expected, tensors, Fault.MODEL)
        params = {}
        for name in self._dtypes or tensors:
            dtype = self._dtypes.get(name, np.dtype(np.float64))  # scikit-learn's
            if isinstance(dtype, np.dtype):
                array = tensors[name].astype(dtype)
                params[name] = sys.modules["torch"].from_numpy(array) if is_torch else array
            else:
                tensor = sys.modules["torch"].from_numpy(tensors[name]).to(dtype, copy=True)
                params[name] = tensor if is_torch else tensor.numpy()
        return params


def _next_round(config: Config) -> Config:
    """The round that receives a scored model. The run that trains never gets a public seed."""
    return replace(config, round=config.round + 1, entropy=secrets.token_hex(32))


def _run_key(data: Path, config: Config) -> object:
    return data, config.state, config.node_config, config.rounds


def _call_key(tensors: Arrays, data: Path, config: Config) -> object:
    return _run_key(data, config), config.round, {name: checksum(one) for name, one in tensors.items()}


def _trained(base: Arrays, reply: Reply) -> Arrays:
    """The whole model from a reply, which may hold differences, or only some tensors."""
    if missing := sorted(base.keys() - reply.params.keys()):
        alert(
            f"the script does not send {name_list(missing)}: the received values enter the mean instead. If other "
            "sites send them, their updates are diluted, whereas NVFlare averages a tensor only over its senders"
        )
    trained = dict(base)
    for name, sent in reply.params.items():
        if name not in base or sent.shape != base[name].shape:
            require_like({name: sent}, {name: base[name]} if name in base else {}, Fault.TENSORS)
        array = base[name] + sent if reply.is_diff else sent
        is_rounded = array.dtype.kind == "f" != base[name].dtype.kind
        trained[name] = np.asarray(np.rint(array) if is_rounded else array, base[name].dtype)
    return trained


def _limited(metrics: Mapping[str, float]) -> dict[str, float]:
    """As many metrics as the journal takes: a script may log any number."""
    names = [name for name in metrics if name.isprintable() and 0 < len(name) <= MAX_METRIC_NAME]
    names = sorted(names, key=lambda name: not name.startswith(RECEIVED_PREFIX) and name != "loss")[:MAX_METRICS]
    if len(names) < len(metrics):
        warn(f"the journal keeps only {MAX_METRICS} metrics, with names of up to {MAX_METRIC_NAME} characters")
    return {name: metrics[name] for name in names}
