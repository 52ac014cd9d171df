"""The verbs by which organisations found a network: `found` makes the genesis, `join` takes it."""

import os
import secrets
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from bflnode.fl.formulas.analysis_registry import analyses_with
from bflnode.node.cli.console.node_config import node_config_option
from bflnode.node.cli.console.options import (
    CommandError,
    OwnPath,
    examples,
    home_option,
    json_option,
    require_free,
    require_terminal,
)
from bflnode.node.cli.console.output import emit, facts, printable, reading_bar, table
from bflnode.node.cli.console.sandbox_options import sandbox_options
from bflnode.node.cli.console.spellings import RenamedOption
from bflnode.node.cli.datasets.approval import approval_facts, approval_json, approval_option
from bflnode.node.config.default_home import DEFAULT_TESTNET
from bflnode.node.support.formatting import listed, short

from .continuation import continue_options, found_continued, join_continued
from .found_alone import FOUNDER_OPTIONS, found_as_first_member, founder_options
from .new_home import flag

if TYPE_CHECKING:
    from bflnode.fl.images.labels import LabelOptions
    from bflnode.node.config.home import Home
    from bflnode.node.membership.founding.genesis import Founded
    from bflnode.node.membership.founding.joining import Joining

FILE = OwnPath()

INITIAL_FILE = "initial.safetensors"

_FOR_RECIPE = {
    "python": "--python",
    "node_config": "--node-config",
    "sandbox": "--[no-]sandbox",
    "readable": "--sandbox-read",
}

_FOR_FILES = frozenset(
    {"output", "force", "draft", "founders", "analysis", "encoder", "recipe", *_FOR_RECIPE, "is_continued"}
)
"""The options that have no meaning with --name."""


@click.command(
    epilog=examples(
        "bflnode found --name north --address north.example.org --data patients.csv --start",
        "bflnode found --draft > network.toml",
        "bflnode found --draft=imagefolder:photos > network.toml",
        "bflnode found --draft=schema.toml --founders north,south,east > network.toml",
        "bflnode found --draft=tickets.csv --encoder minilm --text text --outcome label > network.toml",
        "bflnode found --draft --recipe my-recipe > network.toml",
        "bflnode found network.toml north.member south.member east.member -o genesis.json",
        "bflnode found --continue --founders north,south -o north.consent",
        "bflnode found --continue --founders north --lost south -o north.consent",
        "bflnode found --continue north.consent south.consent -o continued.json",
    )
)
@click.argument("network", type=FILE, required=False)
@click.argument("members", type=FILE, nargs=-1)
@founder_options
@click.option(
    "-o",
    "--output",
    type=FILE,
    default="genesis.json",
    show_default=True,
    help="Where to write the genesis, or the draft.",
)
@click.option("--force", is_flag=True, help="Overwrite an existing file.")
@click.option(
    "--draft",
    is_flag=False,
    flag_value="example:digits",
    metavar="[DATA]",
    help="Print a draft network.toml instead of creating a genesis. DATA is a dataset such as imagefolder:PATH, or a "
    "table schema file; default: example:digits.",
)
@click.option("--founders", metavar="NAME,NAME", help="Names of the founders, for --draft or --continue.")
@click.option(
    "--analysis",
    type=click.Choice(analyses_with("columns")),
    help="Make the first task this statistical analysis, for --draft=SCHEMA.toml.",
)
@click.option("--encoder", metavar="NAME", help="Installed pretrained encoder, for --draft.")
@click.option("--text", metavar="COLUMN", help="Column that a text encoder reads, for --draft.")
@click.option(
    "--target",
    "--outcome",
    cls=RenamedOption,
    metavar="COLUMN",
    help="Column to predict, or with each text's or image's class.",
)
@click.option("--labels", type=FILE, help="Table with each image's file name and class, for --draft.")
@click.option("--image-column", metavar="COLUMN", help="Column of file names in the labels table, for --draft.")
@click.option(
    "--recipe",
    type=OwnPath(exists=True, file_okay=False),
    metavar="FOLDER",
    help=f"Recipe for --draft. Runs its code, and writes its model to {INITIAL_FILE}, which all founders need.",
)
@click.option("--python", metavar="PATH", help="Interpreter that runs --recipe; default: bflnode's.")
@node_config_option
@sandbox_options
@continue_options
@json_option
def found(network: Path | None, members: tuple[Path, ...], output: Path, as_json: bool, **given: Any) -> None:
    """Found a new network.

    With --name, you are its first member, and add the others by invitation. It needs no first task. Each member
    has one vote, and the founder keeps no privilege. A table as --data gives the network its data dictionary.

    Parties that accept no first founder exchange files instead. NETWORK is their shared network.toml, and MEMBERS are
    their member files from `bflnode init --network`. The same files give the same genesis, whoever runs this command.
    Send it to all founders, who verify it with `bflnode join`.
    """
    context = click.get_current_context()
    typed = [one for one in context.params if context.get_parameter_source(one) is ParameterSource.COMMANDLINE]
    if given.get("lost") and not (given.get("is_continued") and given["founders"]):
        raise click.UsageError("--lost needs --continue, and --founders with the remaining validators.")
    if own := next((name for name in typed if name in FOUNDER_OPTIONS), None):
        if network is not None or not _FOR_FILES.isdisjoint(typed):
            raise click.UsageError(
                f"{flag(own)} founds a network with one member and no task, so it takes no files and no options of "
                "--draft or --continue. Add members with `bflnode invite`, and tasks with `bflnode task publish`."
            )
        found_as_first_member(given, as_json)
        return
    if given.get("is_continued"):
        found_continued([network, *members] if network else [], output, as_json, given)
        return
    model = {key: str(given[key]) for key in ("encoder", "text", "target", "recipe") if given.get(key)}
    for name, option in _FOR_RECIPE.items():
        if name in typed and "recipe" not in model:
            raise click.UsageError(f"{option} is for --recipe.")
    if given.get("analysis") and (model.keys() - {"target"} or not (given["draft"] or "").endswith(".toml")):
        raise click.UsageError("--analysis is for --draft with a table schema, such as --draft=schema.toml.")
    if given["draft"] is not None:
        if "output" in typed:
            require_free(output, given["force"])
            _write(output, _draft(given["draft"], model, given))
            click.echo(f"wrote {output}: edit it, and send it to all founders for `bflnode init --network`", err=True)
        else:
            click.echo(_draft(given["draft"], model, given), nl=False)
        return
    if given.get("labels") or given.get("image_column"):
        raise click.UsageError("--labels and --image-column are for --draft; each founder gives them to `init`.")
    if model:
        raise click.UsageError(f"--{next(iter(model))} is for --draft; otherwise the network file has this setting.")
    if network is None or not members:
        raise click.UsageError(
            "give --name to found a network and invite the others. To found it together, "
            "give the network file and the founders' member files; --draft prints a network file to start from"
        )
    from bflnode.node.membership.founding.address import address_fault
    from bflnode.node.membership.founding.founding_file import comparison_code, founding_text
    from bflnode.node.membership.founding.genesis import found as make_genesis
    from bflnode.node.membership.founding.genesis import refuse_late
    from bflnode.node.membership.founding.member import read_members
    from bflnode.node.membership.founding.network_file import read_agreement
    from bflnode.node.support.clock import now_ms

    agreement = read_agreement(network)
    introduced = [signed for path in members for signed in read_members(path)]
    for member in (signed.member for signed in introduced):
        if member.host and (fault := address_fault(member.host)):  # no other founder's node would start
            raise CommandError(f"{member.name} must repeat `bflnode init --network`, because {fault}")
    founded = make_genesis(agreement, introduced)
    refuse_late(founded.members, now_ms())
    require_free(output, given["force"])
    key = secrets.token_bytes(32) if agreement.network.private else None
    _write(output, founding_text(founded, key))
    answer = _described(founded, comparison_code(founded.genesis, key)) | {"file": str(output)}
    emit(answer, as_json, _show_founded)


def _write(output: Path, text: str) -> None:
    try:
        output.write_text(text, encoding="utf-8")
    except OSError as error:
        raise CommandError(f"cannot write {output}: {error.strerror}") from error


def _draft(data: str, model: dict[str, str], given: dict[str, Any]) -> str:
    from bflnode.fl.data.samples import DatasetError
    from bflnode.fl.loaders.options import LoadOptions
    from bflnode.node.ingest.datasets import TABLE, kind_and_place, read_data
    from bflnode.node.ingest.examples import explicit_source
    from bflnode.node.membership.founding.network_file import (
        SOME_FOUNDERS,
        draft_for_model,
        draft_for_tables,
        draft_text,
        fitting_model,
    )
    from bflnode.node.tasks.initial_model import default_model
    from bflnode.node.tasks.inputs import drafted_intensity

    data, founders = explicit_source(data), given["founders"]
    names = SOME_FOUNDERS if founders is None else tuple(name.strip() for name in founders.split(","))
    try:
        labels = _label_options(data, model, given)
        if labels.target:
            model = {key: value for key, value in model.items() if key != "target"}
        is_tabular = model.keys() <= {"target"} and (data.endswith(".toml") or kind_and_place(data)[0] == TABLE)
        if model and not is_tabular:
            return draft_for_model(_model_settings(data, model, given, labels, len(names)), names)
        if data.endswith(".toml"):
            return draft_for_tables(Path(data), names, given.get("analysis") or "", model.get("target", ""))
        kind, path = kind_and_place(data)
        if kind == TABLE:
            raise CommandError(
                f"tables need a schema first: draft one with `bflnode data schema {shlex.quote(str(path or 'FILE'))} "
                "--outcome COLUMN -o schema.toml`, then give --draft=schema.toml"
            )
        with reading_bar() as progress:
            shard = read_data(data, LoadOptions(progress=progress, is_for_new_model=True, labels=labels))
    except DatasetError as error:
        raise CommandError(str(error)) from error
    fitting, classes = fitting_model([shard])
    return draft_text(default_model(fitting), classes, names, drafted_intensity([shard]).get("intensity"))


def _label_options(data: str, model: dict[str, str], given: dict[str, Any]) -> "LabelOptions":
    """The labels table of images. It is each site's own, so its columns are no setting of the network."""
    from bflnode.fl.images.labels import NO_LABELS, LabelOptions
    from bflnode.node.ingest.datasets import IMAGES, kind_and_place

    labels = LabelOptions(table=given.get("labels"), image_column=given.get("image_column") or "")
    if not data.endswith(".toml") and model.keys().isdisjoint(("recipe", "text")) and kind_and_place(data)[0] == IMAGES:
        return LabelOptions(table=labels.table, image_column=labels.image_column, target=model.get("target", ""))
    if labels != NO_LABELS:
        raise click.UsageError("--labels and --image-column apply only to images: give --draft=imagefolder:FOLDER.")
    return labels


def _model_settings(
    data: str, model: dict[str, str], given: dict[str, Any], labels: "LabelOptions", sites: int
) -> dict[str, Any]:
    """The draft's settings for an encoder, with the dataset's classes, or for a recipe, with its initial model."""
    from dataclasses import replace

    from bflnode.node.ingest.datasets import kind_and_place
    from bflnode.node.ingest.recipe_sandbox import uses_sandbox
    from bflnode.node.membership.founding.sites import model_settings
    from bflnode.node.tasks.builder import TaskSettingsError
    from bflnode.node.tasks.declared import declared_settings
    from bflnode.node.tasks.inputs import drafted_intensity, load_options, open_dataset
    from bflnode.node.tasks.recipe_task import RecipeSite, described_model, recipe_errors, start_recipe
    from bflnode.node.testnets.task import flag_spelling
    from bflnode.storage.durable import write_durably

    settings, (kind, path) = model_settings(model, flag_spelling), kind_and_place(data)
    if settings.encoder:
        with reading_bar() as progress:
            options = replace(load_options(settings, Path(), flag_spelling), progress=progress, labels=labels)
            records, _ = open_dataset(kind, path, options)
        return {**model, "classes": records.train.class_names, **drafted_intensity([records])}
    require_free(Path(INITIAL_FILE), given["force"])
    readable = given.get("readable", ())
    with recipe_errors():
        sandbox = uses_sandbox(given.get("sandbox"), readable)
    site = RecipeSite(given.get("python"), path, given.get("node_config") or {}, sandbox=sandbox, readable=readable)
    start = start_recipe(settings, Path(), site)
    settings = settings.model_copy(update={"participants": sites})
    try:
        declared = declared_settings(start.declaration, settings)
    except TaskSettingsError as error:  # a draft is for editing, so it states the replacement instead of failing
        click.echo(f"Warning: {error}. The draft does that.", err=True)
        declared = declared_settings(start.declaration, settings.model_copy(update={"combination": "mean"}))
        declared = replace(declared, settings={**declared.settings, "combination": "mean"})
    for note in declared.notes:
        click.echo(note, err=True)
    try:
        write_durably(Path(INITIAL_FILE), described_model(start.spec, start.weights))
    except OSError as error:
        raise CommandError(f"cannot write {INITIAL_FILE}: {error.strerror}: run this in another folder") from error
    click.echo(f"wrote {INITIAL_FILE}: send it to all founders, with the network file and {settings.recipe}", err=True)
    return {"recipe": start.spec.digest, "initial": INITIAL_FILE, **declared.settings}


def _described(founded: "Founded", code: str) -> dict[str, Any]:
    from bflnode.consensus.codec.keys import account_text
    from bflnode.fl.models.task_model import task_model
    from bflnode.node.api.task_kinds import analysis_key
    from bflnode.node.privacy.disclosure.on_chain import kept_by_founding_task
    from bflnode.node.privacy.guarantee import founding_privacy_text
    from bflnode.node.task_profile import profile_of
    from bflnode.node.tasks.notes import method_text, privacy_note, task_notes, visibility_text

    genesis, first = founded.genesis, founded.genesis.tasks[0]
    validators = {validator.account for validator in genesis.validators}
    model = task_model(first.specification.architecture, founded.manifest)
    return {
        "name": genesis.name,
        "chain_id": genesis.chain_id.hex(),
        "code": code,
        "founders": [
            {
                "name": signed.member.name,
                "account": account_text(signed.member.account),
                "address": signed.member.multiaddr,
                "is_validator": signed.member.account in validators,
                "rows": signed.member.rows if profile_of(first).publishes_count or not signed.member.rows else None,
            }
            for signed in sorted(founded.members, key=lambda signed: signed.member.name)
        ],
        "privacy": founding_privacy_text(genesis),
        "privacy_note": privacy_note(first.terms, model.manifest),
        "model_label": model.label,
        "method": method_text(first.terms),
        "visibility": visibility_text(first.terms),
        "on_chain": kept_by_founding_task(genesis),
        **analysis_key(first.terms),
        "needs_exact_consent": profile_of(first).needs_exact_consent and not profile_of(first).has_model,
        "notes": list(task_notes(first.specification, first.terms, model.manifest)),
    }


def _show_founded(answer: dict[str, Any]) -> None:
    _show_founders(answer["founders"])
    facts([("chain", answer["chain_id"]), ("compare", answer["code"]), *_privacy(answer)])
    consent = " --exact" if answer["needs_exact_consent"] else ""
    click.echo(
        f"Send {answer['file']} to all founders, yourself included: each runs\n"
        f"  bflnode join {Path(answer['file']).name} --home ITS-HOME{consent}\n"
        "and sees the code above. A different code means a different network: compare it by phone."
    )


def _show_founders(founders: Sequence[dict[str, Any]]) -> None:
    table(
        ("founder", "rows", "account", "address"),
        ((row["name"], row["rows"], short(row["account"]), row["address"] or "outbound only") for row in founders),
    )
    validators = [row["name"] for row in founders if row["is_validator"]]
    if len(validators) < len(founders):
        trust = "fewer than a third of them may be faulty, and they can censor a decision"
        facts([("validators", f"{listed(validators)}: {trust}")])


@click.command(epilog=examples("bflnode join genesis.json --home mine", "bflnode join genesis.json --home mine --yes"))
@click.argument("genesis", type=FILE)
@click.option("--yes", is_flag=True, help="Accept the network's terms without a prompt.")
@click.option(
    "--exact",
    is_flag=True,
    help="Consent to exact analyses of your dataset, now and in later tasks. They have no differential privacy. "
    "Members may compute this site's size, means and counts. A logistic regression also counts the sites that "
    "contradict it. "
    "Required if the network's first task is an analysis without an epsilon.",
)
@approval_option
@home_option
@json_option
def join(
    genesis: Path, yes: bool, home: "Home", as_json: bool, approval: str | None = None, exact: bool = False
) -> None:
    """Join a new network as one of its founders.

    Verifies GENESIS, shows the network's terms and installs the genesis in your home. To verify it, the node recomputes
    the genesis from your network file and the member files that all founders signed. Joining approves the founding
    task. Later tasks wait for `bflnode task approve`.

    If an earlier version made GENESIS with an earlier edition, its founding task cannot be recomputed. Joining then
    approves no task and changes no privacy setting.
    """
    from bflnode.node.membership.founding.founding_file import comparison_code
    from bflnode.node.membership.founding.joining import check_genesis, record_consent
    from bflnode.node.membership.founding.joining import join as take
    from bflnode.node.owner.setup import set_approval
    from bflnode.node.privacy.ledger import Approval

    _require_genesis_file(genesis)
    if join_continued(genesis, home, yes=yes, as_json=as_json, approval=approval):
        return
    joining = check_genesis(home, genesis)
    answer = _described(joining.founded, comparison_code(joining.founded.genesis, joining.network_key))
    answer |= _terms(joining)
    if not as_json:
        _show_network(answer)
    if not (joining.is_task_checked or joining.is_task_outdated):
        approval = Approval.MANUAL  # an automatic node would register for the founding task unasked
    if answer["needs_exact_consent"] and joining.own.rows and joining.is_task_checked and not exact:
        raise CommandError(
            "the network's first task is an analysis, which has no differential privacy: consent with --exact"
        )
    if not yes:
        require_terminal("review the network's terms, then give --yes")
        click.confirm("Join this network?", abort=True)
    if approval:
        set_approval(home, Approval(approval))  # before the genesis makes the home startable
    record_consent(joining, exact=exact)
    take(joining)
    emit(answer | {"home": str(home.root)} | approval_json(home), as_json, _show_joined)


def _require_genesis_file(path: Path) -> None:
    """Refuse a testnet or an invitation, which `start --join` takes. An invitation is secret, and is not repeated."""
    from bflnode.node.membership.invitations.invitation import PREFIX

    text = str(path)
    if os.access(path / "testnet.json", os.F_OK):
        remedy = f"to join this testnet, run `bflnode start --join {shlex.quote(text)}`"
    elif os.path.isdir(path):  # noqa: PTH112 - Path.is_dir raises for a name that is too long
        remedy = f"{text} is a folder, so give the genesis.json in it"
    elif text == DEFAULT_TESTNET and not path.exists():
        remedy = "to join a local testnet, run `bflnode testnet up` and `bflnode start --join testnet`"
    elif text.lower().startswith(PREFIX) and not os.access(path, os.F_OK):
        remedy = "to accept an invitation, run `bflnode start --join INVITATION`"
    else:
        return
    raise CommandError(f"`join` takes the genesis file of a network that you are founding: {remedy}")


def _terms(joining: "Joining") -> dict[str, Any]:
    """What a founder gets into, beside who the others are."""
    from bflnode.fl.tables.schemas.schema import Schema
    from bflnode.node.config.dataset_names import FIRST
    from bflnode.node.owner.query import founding_parts
    from bflnode.node.tasks.notes import approval_command

    manifest = joining.agreement.task.model.manifest
    genesis, network = joining.founded.genesis, joining.agreement.network
    task = genesis.tasks[0].specification
    schema = Schema.from_bytes(joining.founded.schema) if joining.founded.schema else None
    return {
        "edition": genesis.edition,
        "own": joining.own.name,
        "architecture": task.architecture,
        "target": network.columns and (network.columns.target or network.outcome or network.target),
        "columns": schema and len(network.selected_columns or schema.columns),
        "class_names": list(manifest.class_names or joining.agreement.task.body.terms.class_names),
        "recipe_command": approval_command(manifest.recipe, f"--data {FIRST}") if manifest.recipe else "",
        "query": founding_parts(genesis, joining.founded.schema, joining.founded.plan)
        if joining.is_task_checked
        else [],
        "initial_model": joining.agreement.initial_model,
        "rounds": task.rounds,
        "reward": task.reward,
        "stake": genesis.validators[0].stake,
        "private": network.private,
        "admits": network.admitting,
        "newcomers": network.newcomers,
        **({} if joining.is_task_checked else {"unchecked_task": _unchecked_task_text(joining)}),
    }


def _unchecked_task_text(joining: "Joining") -> str:
    text = (
        f"The genesis has edition {joining.file.genesis.edition}, so its founding task was not checked against your "
        "network file. Joining approves no task and changes no privacy setting, not even with --exact. "
    )
    if joining.is_task_outdated:
        return text + (
            "The task is outdated, so no node trains it. Once the nodes run, upgrade the chain (see `bflnode chain "
            "upgrade status`), and publish it again with `bflnode task publish 0`; each founder can then review and "
            "approve it with `bflnode task approve 1`. Or have the genesis made again with `bflnode found`."
        )
    return text + (
        "So that the node waits for you, approval is manual (`tasks.automatic = false`). Start the node, review the "
        "task with `bflnode task show 0 --full`, and approve it with `bflnode task approve 0`."
    )


def _show_network(answer: dict[str, Any]) -> None:
    from bflnode.node.owner.query_report import part_facts
    from bflnode.node.support.formatting import class_list, tokens_text

    _show_founders(answer["founders"])
    classes = class_list(answer["class_names"]) or "numbered classes"
    if answer["recipe_command"]:
        classes = "its code runs only after you approve it"
    elif answer["target"] and answer["architecture"].split("/")[2:3] == ["1"]:
        classes = "a numeric target"
    learnt = f"{printable(answer['target'])} from {answer['columns']} columns, " if answer["target"] else ""
    newcomers = f"{answer['admits']} can admit {answer['newcomers']}" if answer["newcomers"] else "none"
    start = f", starting from model {short(answer['initial_model'])}" if answer["initial_model"] else ""
    task = f"{learnt}{answer['model_label']}: {classes}; {answer['rounds']} learning rounds{start}"
    if answer.get("analysis") and answer["query"] and not answer["target"]:
        task = f"analysis of the founders' tables; rounds: at most {answer['rounds']}"
    if "unchecked_task" in answer:  # the target, the classes and the first model are those of the network file
        task = f"not checked: {answer['model_label']}; {answer['rounds']} learning rounds"
    staking = "founder" if all(row["is_validator"] for row in answer["founders"]) else "validator"
    seen = "only nodes with the pre-shared network key can connect" if answer["private"] else "anybody can connect"
    facts(
        [
            ("network", answer["name"]),
            ("chain", answer["chain_id"]),
            ("compare", f"{answer['code']}: the other founders must see the same code, ask them by phone"),
            ("edition", answer["edition"]),
            ("you are", answer["own"]),
            ("task", task),
            *part_facts(answer["query"]),
            ("method", answer["method"]),
            ("reward", f"{tokens_text(answer['reward'])} per learning round, shared among all participants"),
            ("votes", f"one of {len(answer['founders'])}: each {staking} stakes {tokens_text(answer['stake'])}"),
            ("new members", newcomers),
            ("visibility", f"{seen}; {answer['visibility']}"),
            *_privacy(answer),
            *([("not checked", answer["unchecked_task"])] if "unchecked_task" in answer else []),
        ]
    )


def _privacy(answer: dict[str, Any]) -> list[tuple[str, str]]:
    from bflnode.node.reports.record_text import chain_facts

    privacy = answer["privacy"] or answer["privacy_note"]
    notes = [("note", note) for note in answer["notes"]]
    return [*([("privacy", privacy)] if privacy else []), *chain_facts(answer["on_chain"]), *notes]


def _show_joined(answer: dict[str, Any]) -> None:
    facts(approval_facts(answer))
    home = shlex.quote(answer["home"])
    if answer["recipe_command"] and "unchecked_task" not in answer:
        click.echo(f"to train, review the recipe and approve it: `{answer['recipe_command']} --home {home}`")
    click.echo(f"joined: start the node with `bflnode start --home {home}`")
