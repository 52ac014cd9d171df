"""Reads an NVFlare job: job.py runs until it would deploy or export. Uses internals of nvflare 2.8 and 2.9.

Components are judged by their class. One that is not known to be harmless may change the model in an event handler, so
it is refused.
"""

import runpy
import shlex
import sys
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NoReturn
from unittest.mock import patch

import numpy as np
import nvflare.recipe  # noqa: F401 - `patch` would hide which of its dependencies is missing
from nvflare.apis.fl_component import FLComponent
from nvflare.apis.job_def import SERVER_SITE_NAME
from nvflare.app_common.np.constants import NPConstants
from nvflare.fuel.utils.class_utils import instantiate_class

from .channel import Failure, Fault, warn

_TRACKING = "experiment tracking does not run: the last value of each logged scalar goes to the site's journal"
_EVALUATION_WORKFLOWS = ("CrossSiteModelEval", "CrossSiteEval", "GlobalModelEval")
_AVERAGING = "InTimeAccumulateWeightedAggregator"
_FEDOPT = "PTFedOptModelShareableGenerator"
_PERSISTORS = ("PTFileModelPersistor", "NPModelPersistor", "JoblibModelParamPersistor")
_HARMLESS = frozenset(
    {"ValidationJsonGenerator", "IntimeModelSelector", "ConvertToFedEvent", "PTFileModelLocator", "NPModelLocator"}
    | {"DecomposerRegister", "MetricRelay", "ExternalConfigurator", "SubprocessLauncher", "CellPipe", "FilePipe"}
    | {"TensorServerStreamer", "TensorClientStreamer", "JobLogStreamer", "JobLogReceiver", "NPValidator"}
    | {"MetricsArtifactWriter", "JobStatsReporter", "FullModelShareableGenerator", _AVERAGING, _FEDOPT, *_PERSISTORS}
)
"""NVFlare's components that only transport, store or report, and those that are read here."""

_EXECUTOR = "ClientAPIExecutor"
_LAUNCHER_EXECUTORS = ("ClientAPILauncherExecutor", "PTClientAPILauncherExecutor")
_OLD_EXECUTORS = ("InProcessClientAPIExecutor", "PTInProcessClientAPIExecutor", *_LAUNCHER_EXECUTORS)
"""Those of nvflare 2.8, which stored recipes may have in their environments."""

_FORMATS = ("pytorch", "numpy", "raw")


class _Intercepted(BaseException):
    """Stops job.py where it would deploy. Not an `Exception`, which that code might catch."""


@dataclass(frozen=True)
class Script:
    """How a site's client script starts.

    Attributes:
        path: inside the recipe's folder.
        arguments: its command line.
        exchange: the part `TASK_EXCHANGE` of the Client API's configuration.
        is_kept: it runs for all rounds, and is not launched anew for each.
    """

    path: Path
    arguments: tuple[str, ...]
    exchange: Mapping[str, Any]
    is_kept: bool = True


@dataclass
class Job:
    """The parts of a job that carry over.

    Attributes:
        scripts: by site name, or by `ALL_SITES`.
        start_round: NVFlare's number of the first round.
        declaration: see `Adapter.declare`.
        initial: tensors or arrays; empty if the first round sends `hyperparameters` instead, as for scikit-learn.
        statistics: the names of the tensors that are not learned.
        training_meta: the `FLModel.meta` of each training task.
    """

    scripts: dict[str, Script]
    start_round: int
    declaration: dict[str, Any]
    initial: Mapping[str, Any] = field(default_factory=dict)
    hyperparameters: Mapping[str, Any] = field(default_factory=dict)
    statistics: list[str] = field(default_factory=list)
    training_meta: Mapping[str, Any] = field(default_factory=dict)


def read_job(arguments: str) -> Job:
    """Run job.py with this command line. Warns of the parts that are ignored, and raises `Failure` for refused ones."""
    name, apps = _run_job_script(arguments)
    for app in apps.values():
        for _, filters in (*app.task_data_filters, *app.task_result_filters):
            _refuse(f"the filter {_names(filters)}", "it would not run. Do its work in the client script")
    server = apps.pop(SERVER_SITE_NAME, None)
    controller = _controller(name, [workflow.controller for workflow in server.workflows] if server else [])
    scripts = {site: _script(app) for site, app in apps.items()}
    if not scripts:
        _refuse("a job without clients", "give it a train_script or a ScriptRunner")
    settings, refusal = _aggregation(controller, server.components)
    rounds, start_round = (_attribute(controller, key) for key in ("num_rounds", "start_round"))
    declaration = {
        "strategy": name or _kind(controller),
        "settings": {"rounds": rounds, **settings},
        "refusal": refusal,
    }
    job = Job(scripts, start_round, declaration)
    if mu := getattr(controller, "fedprox_mu", None):
        job.training_meta = {"fedprox_mu": mu}
    _read_model(job, controller, server.components)
    _warn_of_server(controller, server.components.values())
    if any(app.additional_params for app in (server, *apps.values())):
        warn("the job's client and server configuration, such as timeouts, is ignored: the task's deadlines apply")
    return job


def _run_job_script(arguments: str) -> tuple[str, dict[str, Any]]:
    """The name of the job's recipe class, if any, and the configuration of each target."""
    if not Path("job.py").is_file():
        raise Failure(Fault.INTERFACE, "An NVFlare client needs a job.py beside it, which names the initial model.")

    def of_recipe(recipe: Any, *_: Any, **__: Any) -> NoReturn:
        if hasattr(recipe, "_ensure_client_apps_prepared"):  # since nvflare 2.9, `run` and `export` add the clients
            recipe._ensure_client_apps_prepared()
            recipe.finalize()
        raise _Intercepted(type(recipe).__name__, _attribute(recipe, "job"))

    def of_job(job: Any, *_: Any, **__: Any) -> NoReturn:
        raise _Intercepted("", job)

    def of_environment(_: Any, job: Any) -> NoReturn:
        of_job(job)

    replacements: dict[str, Any] = {
        **dict.fromkeys(("recipe.spec.Recipe.run", "recipe.spec.Recipe.export"), of_recipe),
        **dict.fromkeys(("FedJob.simulator_run", "FedJob.export_job"), of_job),
        **dict.fromkeys(("recipe.PocEnv.deploy", "recipe.ProdEnv.deploy"), of_environment),
        **dict.fromkeys(
            ("recipe.add_experiment_tracking", "recipe.utils.add_experiment_tracking"), lambda *_, **__: warn(_TRACKING)
        ),
    }
    with ExitStack() as stack:
        for target, replacement in replacements.items():
            stack.enter_context(patch(f"nvflare.{target}", replacement))
        stack.enter_context(patch.object(sys, "argv", ["job.py", *shlex.split(arguments)]))
        try:
            runpy.run_path(str(Path("job.py").absolute()), run_name="__main__")
        except _Intercepted as found:
            name, job = found.args
            return name, {target: app.app_config for target, app in job._deploy_map.items()}
    raise Failure(Fault.INTERFACE, "job.py ended without executing or exporting a recipe or a FedJob.")


def _controller(recipe: str, controllers: list[Any]) -> Any:
    training = [one for one in controllers if _kind(one) not in _EVALUATION_WORKFLOWS]
    if len(training) != 1 or _kind(training[0]) not in ("FedAvg", "ScatterAndGather"):
        subject = f"the workflow {_names(training)}" if training else "a job without a training workflow"
        _refuse(subject + f" of {recipe}" * bool(recipe), "the nodes run only rounds of FedAvg or ScatterAndGather")
    if len(controllers) > 1:
        warn("cross-site evaluation does not run: a site evaluates a model with `bflnode model eval`")
    return training[0]


def _script(app: Any) -> Script:
    executors = [one.executor for one in app.executors if _kind(one.executor) not in _HARMLESS]
    if len(executors) != 1 or not _is_supported(executors[0]):
        _refuse(f"the executor {_names(executors)}", "a site runs one Client API script, with PyTorch or NumPy")
    if unknown := _unknown(app.components.values()):
        _refuse(f"the client component {unknown}", "it would not run. Do its work in the client script")
    executor = executors[0]
    if _kind(executor) in _OLD_EXECUTORS and (executor._from_nvflare_converter_id or executor._to_nvflare_converter_id):
        _refuse("a ParamsConverter", "it would not run. Convert the parameters in the client script")
    (name, *arguments), is_kept = _command_line(executor, app.components)
    if any("${secret:" in word for word in arguments):
        _refuse("secret references", "they would not be resolved. Give each site's value with --node-config args=...")
    path = Path(name).resolve()
    if not path.is_relative_to(Path.cwd()) or not path.is_file():
        raise Failure(Fault.INTERFACE, f"The script {name} is not among the recipe's files: move it there.")
    exchange = {
        "train_with_eval": executor._train_with_evaluation,
        "exchange_format": executor._params_exchange_format,
        "transfer_type": executor._params_transfer_type,
        "train_task_name": executor._train_task_name,
        "eval_task_name": executor._evaluate_task_name,
        "submit_model_task_name": executor._submit_model_task_name,
    }
    return Script(path, tuple(arguments), exchange, is_kept)


def _is_supported(executor: Any) -> bool:
    if _kind(executor) == _EXECUTOR:
        return executor.execution_mode != "attach" and executor._params_exchange_format in _FORMATS
    return _kind(executor) in _OLD_EXECUTORS


def _command_line(executor: Any, components: Mapping[str, Any]) -> tuple[list[str], bool]:
    """The script's name and arguments, and whether it is launched once for all rounds."""
    if _kind(executor) in _LAUNCHER_EXECUTORS:
        launcher = components[executor._launcher_id]
        command, is_kept = launcher._script, launcher._launch_once
    elif _kind(executor) == _EXECUTOR and executor.execution_mode == "external_process":
        command, is_kept = executor._command, executor._launch_once
    else:
        return [executor._task_script_path, *(executor._task_script_args or "").split()], True
    program, *words = shlex.split(command) if isinstance(command, str) else command
    script = words[1:] if words[:1] == ["-u"] else words
    if not Path(program).name.startswith("python") or not script or not script[0].startswith("custom/"):
        subject = f"the command `{shlex.join([program, *words])}`"
        _refuse(subject, "the script runs in one process. Remove the job's `command`")
    return [script[0].removeprefix("custom/"), *script[1:]], bool(is_kept)


def _aggregation(controller: Any, components: Mapping[str, Any]) -> tuple[dict[str, Any], str]:
    """The task settings that give the server's aggregation, or else the reason why none do."""
    if _kind(controller) == "FedAvg":
        averaging, generator = controller.aggregator or controller, None
    else:
        averaging, generator = components[controller.aggregator_id], components[controller.shareable_generator_id]
    if averaging is not controller and (generator is None or _kind(averaging) != _AVERAGING):
        return {}, f"it has its own aggregator, {type(averaging).__name__}"
    if unknown := _unknown(components.values()):
        return {}, f"the server component {unknown} may change the model"
    for option in ("exclude_vars", "aggregation_weights"):
        value = getattr(averaging, option)
        if any(value.values()) if isinstance(value, dict) and averaging is not controller else value:
            return {}, f"it sets {option}"
    settings = {} if getattr(averaging, "_weigh_by_local_iter", True) else {"weighting": "uniform"}
    if generator is None or _kind(generator) != _FEDOPT:
        return settings, ""
    if generator.lr_scheduler_args is not None:
        return {}, "its server has a learning rate scheduler"
    optimiser = generator._get_component_name(generator.optimizer_args)
    options = {key: value for key, value in generator.optimizer_args.get("args", {}).items() if value}
    if optimiser != "torch.optim.SGD" or not options.keys() <= {"lr", "momentum"} or "lr" not in options:
        return {}, f"its server optimiser is {optimiser} with {sorted(options)}, not SGD with lr and momentum"
    if options != {"lr": 1}:
        settings |= {"server_optimiser": "momentum", "eta": options["lr"], "beta1": options.get("momentum", 0.0)}
    return settings, ""


def _read_model(job: Job, controller: Any, components: Mapping[str, Any]) -> None:
    if (given := getattr(controller, "model", None)) is not None:
        job.initial = getattr(given, "params", given)
        return
    persistor: Any = components.get(_attribute(controller, "persistor_id"))
    if _kind(persistor) not in _PERSISTORS:
        subject = "a job without an initial model" if persistor is None else f"the persistor {_names([persistor])}"
        _refuse(subject, "give the recipe a PyTorch or NumPy `model`")
    if persistor.filter_id or getattr(persistor, "exclude_vars", None):
        _refuse("a persistor with filter_id or exclude_vars", "these would not apply")
    if _kind(persistor) == "JoblibModelParamPersistor":
        if persistor.model_path or "model_path" in persistor.initial_params:
            _refuse("model_path", "the nodes load no pickled models. Start from model_params")
        job.hyperparameters = persistor.initial_params
        return
    checkpoint = persistor.source_ckpt_file_full_name
    if checkpoint and not Path(checkpoint).is_absolute() and not Path(checkpoint).is_file():
        checkpoint = next(Path.cwd().rglob(checkpoint), checkpoint)  # the job keeps only the file's name
    if checkpoint and not Path(checkpoint).resolve().is_relative_to(Path.cwd()):
        _refuse(f"the checkpoint {checkpoint}", "it is outside the recipe. Move it there, or use the task's `initial`")
    if _kind(persistor) == "NPModelPersistor":
        array = np.load(checkpoint) if checkpoint else persistor._get_initial_model_as_numpy()
        job.initial = {NPConstants.NUMPY_KEY: array}
        return
    model = components[persistor.model] if isinstance(persistor.model, str) else persistor.model
    if isinstance(model, dict):
        model = instantiate_class(model["path"], model.get("args", {}))
    if model is not None:
        job.initial = model.state_dict()
        job.statistics = [name for name, _ in model.named_buffers(remove_duplicate=False)]
    if checkpoint:
        stored = sys.modules["torch"].load(checkpoint, map_location="cpu", weights_only=True)
        job.initial = stored["model"] if isinstance(stored.get("model"), Mapping) else stored


def _warn_of_server(controller: Any, components: Iterable[Any]) -> None:
    warn("min_clients and the job's environment are ignored: the task's participants train in every round")
    if getattr(controller, "stop_cond", None):
        warn(f"stop_cond ({controller.stop_cond}) and patience are ignored: use the task's `select` and `patience`")
    for component in components:
        if _kind(component) == "IntimeModelSelector":
            warn(
                f"key_metric ({component.key_metric}) selects no best model: use the task's `select`, for which the "
                "script reports the metric num_examples, or each site gives --node-config test-samples=N"
            )
        elif _kind(component) == "JobLogReceiver":
            warn("logs are not streamed: they stay at each site")


def _unknown(components: Iterable[Any]) -> str:
    """The names of the components that handle events and are not known to be harmless; warns of trackers."""
    unknown = []
    for component in components:
        if any(kind.__name__ == "AnalyticsReceiver" for kind in type(component).__mro__):
            warn(_TRACKING)
        elif isinstance(component, FLComponent) and _kind(component) not in _HARMLESS:
            unknown.append(component)
    return _names(unknown)


def _kind(component: Any) -> str:
    """The name of one of NVFlare's own classes; empty for any other, such as a subclass with the same name."""
    kind = type(component)
    return kind.__name__ if kind.__module__.startswith("nvflare.") else ""


def _names(components: Iterable[Any]) -> str:
    return ", ".join(type(component).__name__ for component in components)


def _attribute(component: Any, name: str) -> Any:
    return getattr(component, name if hasattr(component, name) else f"_{name}")


def _refuse(subject: str, reason: str) -> NoReturn:
    raise Failure(Fault.UNSUPPORTED, f"bflnode does not support {subject}: {reason}.")
