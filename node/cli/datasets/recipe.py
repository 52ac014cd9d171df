"""The commands `recipe new`, `check`, `diff`, `add`, `list` and `remove`."""

import json
import re
import shlex
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.node_config import node_config_option
from bflnode.node.cli.console.options import (
    CommandError,
    FiniteRange,
    Function,
    OwnPath,
    examples,
    json_option,
    local_options,
    reading,
    require_named_home,
)
from bflnode.node.cli.console.output import emit, facts, notify, printable, size_text, table
from bflnode.node.cli.console.recipe_settings import recipe_settings_option
from bflnode.node.cli.console.spellings import dataset_name
from bflnode.node.support.formatting import hex_digits
from bflnode.node.support.wait_notices import long_step

from .approval import open_gate
from .data_policy import changed_policy
from .recipe_advice import build_advice
from .recipe_output import show_output

if TYPE_CHECKING:
    from bflnode.fl.data.manifest import ModuleSpec
    from bflnode.fl.recipes.declaration import Declaration
    from bflnode.node.config.home import Home
    from bflnode.node.ingest.recipe_sandbox import ModelBuildError
    from bflnode.node.ingest.recipes import Approval, NodeConfig, RecipeStore

_folder_argument = click.argument("folder", type=OwnPath(exists=True, file_okay=False))


@click.group(epilog=examples("bflnode recipe new my-recipe", "bflnode recipe add my-recipe --data shard"))
def recipe() -> None:
    """Train with your own PyTorch code, a Flower app or an NVFlare job.

    A recipe is a folder of training code. It never travels over the network: each data owner reviews a copy and
    approves it by its hash.
    """


class _InterpreterPath(OwnPath):
    """A program's path or name. `./python` stays the file in this directory, and is not looked up in PATH."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = super().convert(value, param, ctx)
        return path.absolute() if str(value).startswith("./") else path


def _site_options(function: Function) -> Function:
    python = click.option(
        "--python",
        type=_InterpreterPath(),
        help="The interpreter or virtual environment that has the recipe's packages; default: bflnode's own.",
    )
    sandbox = click.option(
        "--sandbox/--no-sandbox",
        default=None,
        help="Run the recipe under bubblewrap, without the network, the keys or other datasets; default: as earlier "
        "approvals and the setting training.sandbox say.",
    )
    readable = click.option(
        "--sandbox-read",
        "readable",
        type=OwnPath(exists=True),
        multiple=True,
        help="A further file or folder that the recipe can read in the sandbox, such as a base model. Repeatable; "
        "implies --sandbox, and replaces the earlier paths.",
    )
    return python(sandbox(readable(node_config_option(function))))


@recipe.command("new", epilog=examples("bflnode recipe new my-model --short", "bflnode recipe new my-recipe"))
@click.argument("folder", type=OwnPath(file_okay=False))
@click.option("--short", "is_short", is_flag=True, help="Write only a model, which bflnode trains like a built-in one.")
@json_option
def recipe_new(folder: Path, as_json: bool, is_short: bool = False) -> None:
    """Write a working PyTorch recipe to start from."""
    from bflnode.fl.recipes.template import SHORT_TEMPLATE, TEMPLATE

    path, quoted = folder / "recipe.py", shlex.quote(str(folder))
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with path.open("x") as file:
            file.write(SHORT_TEMPLATE if is_short else TEMPLATE)
    except OSError as error:
        raise CommandError(f"cannot create {path}: {error.strerror}: choose another folder") from error
    epochs = "" if is_short else " --epochs 30"  # an own loop has no minimum of steps
    steps = [("check", f"bflnode recipe check {quoted}"), ("run", f"bflnode testnet run --recipe {quoted}{epochs}")]
    emit({"folder": str(folder), "file": str(path)}, as_json, lambda _: facts([("written", path), *steps]))


@recipe.command(
    "check",
    epilog=examples("bflnode recipe check my-recipe", "bflnode recipe check my-app --data scans --python flower-env"),
    context_settings={"show_default": True},
)
@_folder_argument
@click.option(
    "--data",
    "source",
    default="digits",
    metavar="DATA",
    help="A registered dataset's name, a folder that the recipe reads, or an .npz or KIND[:PATH] as in `data add`.",
)
@_site_options
@recipe_settings_option
@click.option("--epochs", type=click.IntRange(1), default=1, help="Local epochs.")
@click.option("--batch-size", type=click.IntRange(1), default=32, help="Samples per training step.")
@click.option("--learning-rate", type=FiniteRange(0, min_open=True), default=0.001, help="Local learning rate.")
@click.option("--seed", type=click.IntRange(0), default=0, help="Random seed for the initial weights and training.")
@click.option(
    "--device",
    type=click.Choice(["auto", "cpu", "cuda"]),
    default="auto",
    help="The device to train on; default: the home's training.device.",
)
@click.option("--threads", type=click.IntRange(1), default=1, help="CPU threads for training.")
@click.option(
    "--timeout", "timeout_s", type=FiniteRange(0, 1e7, min_open=True), default=3600, help="Seconds for each step."
)
@click.option("--verbose", is_flag=True, help="Show the recipe's output even if it succeeds.")
@local_options
def recipe_check(
    *,
    folder: Path,
    source: str,
    python: Path | None,
    node_config: "NodeConfig",
    recipe_settings: Mapping[str, Any] | None = None,
    sandbox: bool | None = None,
    readable: tuple[Path, ...] = (),
    verbose: bool,
    home: "Home",
    as_json: bool,
    **settings: Any,
) -> None:
    """Train a recipe for one round on local data, and show its metrics or its traceback.

    This runs the folder's code with the interpreter and sandbox that `recipe add` would use. Without the sandbox, it
    has your rights. It needs no node and approves nothing. A dataset that requires privacy needs the sandbox.
    """
    from bflnode.fl.data.recipe_settings import values_text
    from bflnode.fl.recipes.check import check_recipe
    from bflnode.fl.recipes.folder import file_list, recipe_files
    from bflnode.fl.recipes.learner import RecipeConfig
    from bflnode.fl.support.devices import current_device_setting
    from bflnode.node.actions.datasets import preparation_of
    from bflnode.node.config.settings import load_configuration
    from bflnode.node.ingest.recipes import RecipeStore
    from bflnode.node.tasks.recipe_task import stated_module

    require_named_home(home)
    if click.get_current_context().get_parameter_source("device") is click.core.ParameterSource.DEFAULT:
        settings["device"] = current_device_setting()
    training = load_configuration(home).training
    settings |= {"loader_workers": training.loader_workers, "precision": training.precision}
    trial = RecipeStore(home).trial(folder, python, node_config, sandbox=sandbox, readable=readable)
    is_default = click.get_current_context().get_parameter_source("source") is click.core.ParameterSource.DEFAULT
    with (
        recipe_errors(),
        trial as plain,
        _trial_data(home, source, is_sandboxed=plain.sandbox is not None, is_default=is_default) as data,
    ):
        installation = replace(plain, settings=json.dumps(recipe_settings or {}))
        config = RecipeConfig(**settings)
        prepare = preparation_of(home, data) if home.configuration_file.is_file() else None
        prepared = prepare(stated_module(installation, config)) if prepare else data
        report = check_recipe(installation, prepared, config, lambda step: click.echo(step, err=True))
        if verbose:
            show_output(Path(installation.log).read_text(errors="replace"))
    lines = [
        ("recipe", report.name),
        ("hash", report.digest),
        ("files", file_list(recipe_files(folder))),
        ("sandbox", plain.sandbox is not None),
        ("model", f"{report.parameters:,} values in {report.tensors} tensors"),
        *_module_facts(report.module),
        ("upload", f"{size_text(report.size_bytes)} per round"),
        ("training", f"{report.samples:,} samples, {report.training_s:.1f} s per round"),
        *([("settings", values_text(tuple(report.settings.items())))] if report.settings else []),
        *_strategy_facts(report.declaration),
        ("before", _metrics_text(report.before)),
        ("after", _metrics_text(report.after)),
        *(("warning", warning) for warning in report.warnings),
        *_frozen_facts(sent_frozen := _sent_frozen(folder)),
    ]
    emit(
        asdict(report) | {"sandbox": plain.sandbox is not None, "send_frozen": sent_frozen},
        as_json,
        lambda _: facts(lines),
    )


@recipe.command(
    "add",
    epilog=examples(
        "bflnode recipe add my-recipe --data scans --requesters north",
        "bflnode recipe add my-app --data shard --python flower-env",
        "bflnode recipe add my-recipe --validate",
    ),
)
@_folder_argument
@click.option("--data", "datasets", multiple=True, metavar="NAME", help="A dataset that it may read. Repeatable.")
@click.option(
    "--requesters",
    metavar="NAME,NAME|any",
    help="The members whose tasks may run it, by name or account; default: any that the dataset's policy allows.",
)
@click.option(
    "--validate", "validates", is_flag=True, help="Let it run clients' models for Shapley pay, prototypes and audits."
)
@click.option("--hash", "expected", metavar="HASH", help="Refuse the folder unless its hash starts with these digits.")
@click.option(
    "--samples",
    type=click.IntRange(1, 2**31 - 1),
    help="The dataset's number of training samples. With it, the recipe is approved without running; by default it "
    "runs once to build its model and count them.",
)
@_site_options
@local_options
def recipe_add(
    *,
    folder: Path,
    datasets: tuple[str, ...],
    requesters: str | None,
    expected: str | None,
    home: "Home",
    as_json: bool,
    **options: Any,
) -> None:
    """Install a copy of a recipe, and approve it for datasets or for validation.

    Review the code first: it can hide records in the weights. Without the sandbox it can also read the node's keys and
    other datasets, and use the network. A recipe.py that cannot build its model here, in its sandbox, is approved with
    a warning, but no task can use it until the model builds.

    Adding the same files again extends their approval, and keeps the settings that you do not repeat. A new version
    with the same name keeps the interpreter, the requesters and the sandbox. A running node needs no restart.
    """
    from bflnode.consensus.codec.keys import parse_account
    from bflnode.fl.recipes.settings import declared_settings, settings_summary
    from bflnode.fl.recipes.source_text import encoding_warnings
    from bflnode.node.ingest.recipes import RecipeStore

    if not datasets and not options["validates"]:
        raise click.UsageError("give --data NAME (`bflnode data list` shows the names), --validate, or both.")
    if expected is not None and not re.fullmatch("[0-9a-f]{12,64}", hex_digits(expected)):
        raise click.BadParameter("give 12 to 64 hexadecimal digits", param_hint="--hash")
    if options["samples"] and len(datasets) != 1:
        raise click.UsageError("--samples needs exactly one --data.")
    store, accounts = RecipeStore(home if home.network_file.is_file() else home.require()), None
    datasets = tuple(dataset_name(home, reference) for reference in datasets)
    if requesters is not None:
        accounts = [parse_account(text) for text in changed_policy(home, "", requesters=requesters).requesters]
    with recipe_errors():
        for name in datasets:
            store.dataset_file(name)
            _require_no_privacy(home, name)
        for warning in encoding_warnings(folder, hex_digits(expected or "")):
            notify(f"warning: {warning}.")
        is_native = (folder / "recipe.py").is_file()
        unset = [name for name, one in declared_settings(folder).items() if one.default is None]
        builds = is_native and not (unset or options["samples"])
        with long_step(notify, "installing the recipe, building its model, and running it to count the samples"):
            digits = hex_digits(expected or "")
            approval = store.add(
                folder, datasets, accounts, expected=digits, builds=builds, on_build_error=_warn_of_build, **options
            )
        answer = _approval_json(store, approval)
        allowed = settings_summary(declared_settings(Path(answer["folder"])))
        earlier = [one.digest[:12] for one in store.earlier_versions(approval.name, approval.digest)[:1]]
    lines = [
        ("approved", approval.name),
        ("hash", approval.digest),
        *zip(("datasets", "requesters", "validates"), _uses(home, approval), strict=True),
        *(("tasks may set", line) for line in allowed),
        *(
            ("changes", f"`bflnode recipe diff {shlex.quote(str(folder))} {one}` compares it with the earlier version")
            for one in earlier
        ),
        *([("model", _built_text(unset, was_tried=builds, is_built=answer["is_built"]))] if is_native else []),
        ("logs", answer["logs"]),
        *([("python", approval.python)] if approval.python else []),
        ("access", f"the recipe {approval.reach}" + ("" if approval.sandbox else "; --sandbox prevents that")),
        ("note", "the recipe trains without differential privacy"),
        *_frozen_facts(answer["send_frozen"]),
    ]
    emit(answer, as_json, lambda _: facts(lines))


@recipe.command("list", epilog=examples("bflnode recipe list", "bflnode recipe list --json"))
@local_options
def recipe_list(home: "Home", as_json: bool) -> None:
    """List the approved recipes, and check their files against their hashes."""
    from bflnode.node.ingest.recipes import RecipeStore

    store = RecipeStore(home if home.network_file.is_file() else home.require())
    with recipe_errors():
        approvals = store.approvals()
    answer = [_approval_json(store, approval) for approval in approvals]
    rows = [
        (
            one.name,
            one.digest[:12],
            *_uses(home, one),
            "intact" + ", model not built" * (listed["is_built"] is False)
            if listed["is_intact"]
            else "changed: add it again",
            one.sandbox,
        )
        for one, listed in zip(approvals, answer, strict=True)
    ]
    headings = ("name", "hash", "datasets", "requesters", "validates", "files", "sandbox")
    emit(answer, as_json, lambda _: table(headings, rows, "no recipes: approve one with `bflnode recipe add`"))


@recipe.command("remove", epilog=examples("bflnode recipe remove my-recipe", "bflnode recipe remove 5d41402abc4b"))
@click.argument("reference", metavar="NAME|HASH")
@local_options
def recipe_remove(reference: str, home: "Home", as_json: bool) -> None:
    """Withdraw a recipe's approval, and delete its copy, saved state and logs."""
    from bflnode.node.ingest.recipes import RecipeStore

    store = RecipeStore(home)
    with recipe_errors():
        found = _find_approval(store, reference)
        store.remove(found.architecture_id)
    name, digest = found.name, found.digest
    emit({"name": name, "digest": digest}, as_json, lambda _: click.echo(f"removed recipe {name} ({digest[:12]})"))


@recipe.command("diff", epilog=examples("bflnode recipe diff my-recipe", "bflnode recipe diff my-recipe 5d41402abc4b"))
@_folder_argument
@click.argument("reference", metavar="[NAME|HASH]", required=False)
@local_options
def recipe_diff(folder: Path, reference: str | None, home: "Home", as_json: bool) -> None:
    """Show how a folder differs from an approved recipe, without running it.

    By default this compares with the most recently approved other version that has the same name. Control and
    invisible characters appear as <U+001B>. Python files are decoded and divided into lines as Python does.
    """
    from bflnode.fl.recipes.difference import recipe_changes
    from bflnode.fl.recipes.folder import recipe_digest, recipe_name
    from bflnode.node.ingest.recipes import RecipeStore
    from bflnode.storage.errors import disk_errors

    store = RecipeStore(home if home.network_file.is_file() else home.require())
    with recipe_errors(), tempfile.TemporaryDirectory(prefix="bflnode-diff-") as copy:
        digest, name = recipe_digest(folder, Path(copy)), recipe_name(folder)  # the hash is of the bytes that are shown
        same = [one for one in store.approvals() if one.digest == digest]
        found = [_find_approval(store, reference)] if reference else store.earlier_versions(name, digest) or same
        if not found:
            raise CommandError(f"no approved recipe is named {name}: add a name or hash from `bflnode recipe list`")
        approved = _approval_json(store, found[0])
        if not approved["is_intact"]:
            raise CommandError(f"the approved copy in {approved['folder']} has changed: review the whole folder")
        with disk_errors(folder, "comparing recipes"):
            changes = recipe_changes(Path(approved["folder"]), Path(copy))

    def render(_: object) -> None:
        facts([("approved", f"{found[0].name} {found[0].digest}"), ("folder", f"{name} {digest}")])
        for change in changes:
            click.echo("\n".join(["", f"=== {change.change}: {change.name}", *change.lines]))
        hidden = sum(not change.is_shown for change in changes)
        click.echo(
            f"\nFiles that differ: {len(changes)}." + f" Review the {hidden} not shown separately." * bool(hidden)
        )

    emit({"approved": found[0].digest, "digest": digest, "files": list(map(asdict, changes))}, as_json, render)
    for change in changes:
        for warning in change.warnings:
            notify(f"warning: {change.name} {warning}.")


def _warn_of_build(error: "ModelBuildError") -> None:
    show_output(error.output)
    notify(printable(f"warning: {build_advice(error, click.get_current_context().params)}"))


def _built_text(unset: list[str], *, was_tried: bool, is_built: bool | None) -> str:
    if is_built is False:
        return "not built: no task can use the recipe until its model builds"
    reason = f"the setting {unset[0]} has no default" if unset else "of --samples"
    return "built here" if was_tried else f"not built, because {reason}: try it with `bflnode recipe check`"


def _find_approval(store: "RecipeStore", reference: str) -> "Approval":
    approvals = store.approvals()
    found = [one for one in approvals if one.name == reference]
    digits = hex_digits(reference)
    found = found or [one for one in approvals if len(digits) >= 4 and one.digest.startswith(digits)]
    if not found:
        raise CommandError(f"there is no recipe {reference!r}: `bflnode recipe list` shows them")
    if len(found) > 1:
        raise CommandError(f"several recipes match: give one of {', '.join(one.digest[:12] for one in found)}")
    return found[0]


@contextmanager
def recipe_errors() -> Iterator[None]:
    """Turn a recipe's or a dataset's failure into a command's error, after showing the recipe's traceback."""
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.recipes.installation import RecipeError

    try:
        yield
    except (RecipeError, DatasetError) as error:
        if isinstance(error, RecipeError):
            show_output(error.output)
        raise CommandError(printable(error)) from error


@contextmanager
def _trial_data(home: "Home", source: str, *, is_sandboxed: bool, is_default: bool = False) -> Iterator[Path]:
    """The path that the recipe would get for this data on a node. Nothing leaves a trial in the sandbox."""
    from bflnode.fl.data.folder_dataset import FolderDataset
    from bflnode.fl.loaders.datasets import save_shard
    from bflnode.fl.loaders.options import LoadOptions
    from bflnode.node.actions.datasets import require_code_access
    from bflnode.node.config.home import expanded
    from bflnode.node.ingest.datasets import SUFFIX, read_data, recipe_input, summary
    from bflnode.node.ingest.examples import EXAMPLES, PREFIX, announce_own_data, is_node_folder
    from bflnode.node.privacy.datasets.store import DatasetStore
    from bflnode.storage.durable import is_regular_file

    is_registered = home.configuration_file.is_file() and source in DatasetStore.of(home).names()
    if source in EXAMPLES and not is_registered:  # a recipe reads any format, so any other folder is data
        if is_default or is_node_folder(Path(source)):
            source = f"{PREFIX}{source}"
            if is_default and home.configuration_file.is_file() and (names := DatasetStore.of(home).names()):
                click.echo(f"using the built-in digits: for your own data, give --data {names[0]}", err=True)
        elif Path(source).is_dir():
            announce_own_data(source, Path(source).absolute())
    path = expanded(source.removeprefix("folder:"))
    if is_registered:
        path = recipe_input(DatasetStore.of(home).path(source))
    place = path if path.exists() or source.startswith(PREFIX) else expanded(source.partition(":")[2] or source)
    if not is_sandboxed and is_regular_file(home.configuration_file) and place.exists():
        require_code_access(home, place, is_published=False)
    if is_registered and path.is_file() and summary(path).is_table:
        raise CommandError(
            f"dataset {source} is a registered table, which recipes cannot use: import its file under another name "
            "with `bflnode data add NAME FILE --outcome COLUMN`, or give a folder that the recipe reads"
        )
    if not is_registered and path.is_dir() and is_regular_file(home.configuration_file):
        DatasetStore.of(home).check_folder(FolderDataset(path.resolve()))
    if is_registered or path.is_dir():
        yield path
    elif source.startswith("folder:") or (path.is_file() and path.suffix != SUFFIX):
        raise CommandError(f"{path} is not a folder: give a folder that holds the data, or a registered dataset")
    else:
        with tempfile.TemporaryDirectory(prefix="bflnode-data-") as scratch:
            path = Path(scratch) / f"data{SUFFIX}"
            save_shard(path, read_data(source, LoadOptions()))
            yield path


def _require_no_privacy(home: "Home", name: str) -> None:
    """Refuse an approval that the gate would not honour. Before a founder has the genesis, only the gate decides."""
    from bflnode.storage.durable import is_regular_file

    if not is_regular_file(home.genesis_file):
        return
    with reading(home) as reader:
        gate, context = open_gate(home, reader, is_writing=False)
    if gate.requires_privacy(context, name):
        raise CommandError(
            f"dataset {name} requires differential privacy, which a recipe cannot guarantee: use another dataset, "
            f"or allow training without it by `bflnode data policy {name} --privacy optional`"
        )


def _approval_json(store: "RecipeStore", approval: "Approval") -> dict[str, Any]:
    from bflnode.fl.recipes.folder import stored_digest
    from bflnode.fl.recipes.installation import RecipeError

    place, is_intact = store.place(approval.architecture_id), False
    with suppress(RecipeError):
        is_intact = stored_digest(place / "code") == approval.digest
    paths = {"folder": str(place / "code"), "logs": str(place / "logs")}
    about = {
        "architecture": approval.architecture_id,
        "is_intact": is_intact,
        "is_built": store.is_built(approval.architecture_id),
    }
    return approval.model_dump() | paths | about | {"send_frozen": _sent_frozen(place / "code")}


def _sent_frozen(folder: Path) -> list[str]:
    from bflnode.fl.models.frozen_names import declared_names

    return list(declared_names(folder / "recipe.py"))


def _frozen_facts(entries: list[str]) -> list[tuple[str, str]]:
    from bflnode.fl.models.frozen_names import consent_text

    return [("warning", consent_text(entries))] if entries else []


def _uses(home: "Home", approval: "Approval") -> tuple[str, str, bool]:
    from bflnode.node.config.account_names import known_names

    names = {account: name for name, account in known_names(home).items()}
    datasets = (f"{name} ({count:,} samples)" if count else name for name, count in approval.datasets.items())
    requesters = (names.get(account, account) for account in approval.requesters)
    return ", ".join(datasets) or "none", ", ".join(requesters) or "any", approval.validates


def _metrics_text(metrics: Mapping[str, float]) -> str:
    return ", ".join(f"{name} {value:.4g}" for name, value in metrics.items()) or "not evaluated"


def _module_facts(module: "ModuleSpec | None") -> list[tuple[str, str]]:
    if module is None:
        return []
    hooks = [("hooks", ", ".join(module.hooks))] if module.hooks else []
    if not module.head:
        return [("head", "none: bflnode trains the model with the recipe's loss"), *hooks]
    return [("head", f"{module.head[0]}, {module.classes} classes"), *hooks]


def _strategy_facts(declaration: "Declaration") -> list[tuple[str, str]]:
    from bflnode.node.tasks.declared import settings_text

    if declaration.refusal or not (declaration.strategy or declaration.settings):
        return []
    return [("strategy", ": ".join(filter(None, (declaration.strategy, settings_text(declaration.settings)))))]
