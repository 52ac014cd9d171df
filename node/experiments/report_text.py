"""Writes the sentences of an experiment's report: its description, the captions, and the notes under tables."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, TypedDict

from bflnode.fl.simulation.attacks import NAMES, POISONING, WITHOUT_STRENGTH
from bflnode.fl.support.usage import Event, Used

from .comparison import ATTACKER_PAY, Comparison, Condition, Measure
from .file import CENTRALISED, EQUAL_STEPS_EDITION, MAX_SCORED_CLIENTS, SITES, Experiment, HostileClients
from .outdated import has_larger_delta
from .report_markup import markdown_text
from .results import last_measures
from .run_task import with_fedavg_defaults
from .screening import SCREENING_KINDS
from .stored_defaults import SAMPLING_EDITION, stored_table_defaults, stored_training
from .usage_text import NOT_RECORDED, divergence_text, method_usage, some_runs, usage_cautions

_TABLE_ADVICE = (
    "By default, a network trains on tables with Newton's method and differential privacy: "
    "try that with `bflnode testnet run --sites FOLDER --outcome COLUMN`."
)


class MethodFacts(TypedDict):
    """The checks that a method's runs had."""

    method: str
    has_ledger: bool
    has_pay: bool
    screening: list[str] | None
    """Keys of `SCREENING_KINDS`; None if no run has recorded them."""
    usage: dict[str, dict[str, int]] | None
    """The number of rounds with each recorded fact, by kind; None if no run has recorded any."""


def method_facts(comparison: Comparison) -> Iterator[MethodFacts]:
    """The facts of each method that has begun."""
    experiment = comparison.folder.experiment
    for entry in experiment.methods:
        if outcomes := [outcome for outcome in comparison.outcomes if outcome.plan.entry.title == entry.title]:
            known = [outcome.screening for outcome in outcomes if outcome.screening is not None]
            yield {
                "method": entry.title,
                "has_ledger": experiment.is_on_chain(entry),
                "has_pay": any(outcome.payouts.exclusions for outcome in outcomes),
                "screening": [kind for kind in SCREENING_KINDS if any(kind in one for one in known)] if known else None,
                "usage": method_usage(comparison.records, entry.title),
            }


def screening_text(facts: MethodFacts) -> str:
    """A method's screening in words."""
    if facts["screening"] is None:
        return NOT_RECORDED
    return " and ".join(SCREENING_KINDS[kind] for kind in facts["screening"]) or "none"


def setting_text(comparison: Comparison) -> str:
    """The end of a caption."""
    experiment = comparison.folder.experiment
    sampled = f" ({experiment.sample} per round)" if experiment.sample else ""
    counts = ((experiment.clients, "client"), (experiment.rounds, "round"), (len(experiment.seeds), "seed"))
    clients, rounds, seeds = (f"{count} {noun}{'s' * (count != 1)}" for count, noun in counts)
    data = experiment.data
    dataset = (Path(data.path).name or data.kind) if data.kind in ("table", SITES) else data.kind
    dataset += f" (target {data.target})" if data.target else ""
    strengths = {attack.name: attack.strength for attack in _attacks(experiment) if attack.strength != 1}
    listed = ", ".join(f"{name} {strength:g}" for name, strength in strengths.items() if name not in WITHOUT_STRENGTH)
    return f"Dataset {dataset}, {clients}{sampled}, {rounds}, {seeds}." + f" Attack strength: {listed}." * bool(listed)


def baseline_cautions(comparison: Comparison, conditions: Sequence[Condition]) -> Iterator[str]:
    """A caution if, in some conditions, no method's model beats a constant prediction on the local test sets."""
    unbeaten: dict[str, float] = {}
    for condition in conditions:
        measures = (
            found for (_, alpha), found in last_measures(condition.scenario).items() if alpha == condition.alpha
        )
        baselines = [found["baseline"].mean for found in measures if "baseline" in found]
        accuracies = [found.mean for method in comparison.methods if (found := condition.summary(method, "received"))]
        if baselines and accuracies and max(accuracies) <= min(baselines):
            unbeaten[condition.label] = min(baselines)
    if unbeaten:
        scope = "" if len(unbeaten) == len(conditions) else f" ({'; '.join(unbeaten)})"
        yield (
            f"Caution{scope}: on local test sets, no method beats predicting each client's most frequent class, whose "
            f"accuracy is at least {min(unbeaten.values()):.3f}."
        )


def clustering_cautions(comparison: Comparison) -> Iterator[str]:
    """A caution for the stored runs of earlier editions that compared the prototypes of a linear model."""
    if titles := comparison.folder.metadata().get("equal_prototypes"):
        yield f"Caution: linear models all have equal prototypes, so the clusters of {', '.join(titles)} mean nothing."


def batch_norm_notes(comparison: Comparison) -> Iterator[str]:
    """A note on the methods whose clients have re-estimated BatchNorm's statistics."""
    records = (one for one in comparison.records if Event.REESTIMATED_STATISTICS in one.counts(Used.EVENT))
    if titles := dict.fromkeys(record.plan.entry.title for record in records):
        yield (
            f"In {', '.join(titles)}, clients re-estimated BatchNorm's running statistics on their training data after "
            "local training. A plain PyTorch loop keeps the moving averages instead, and its accuracy can differ "
            "greatly, above all with few steps per round."
        )


def sampling_notes(comparison: Comparison) -> list[str]:
    """The clients that the last round's means cover."""
    experiment = comparison.folder.experiment
    note = f"{'Accuracies' if experiment.model.has_head else 'Metrics'} are means over honest clients in the last round"
    if not any(outcome.has_absent_clients for outcome in comparison.outcomes):
        return [f"{note}."]
    if experiment.edition >= SAMPLING_EDITION:
        limit = f" (of {MAX_SCORED_CLIENTS:,} random clients)" if experiment.clients > MAX_SCORED_CLIENTS else ""
        return [f"{note}, including those that were not sampled for it{limit}."]
    return [
        f"{note}, and cover only the clients that were sampled for it.",
        f"Caution: in edition {experiment.edition}, a clustering method without group models gave a returning client "
        "the largest cluster's model, which can understate that method.",
    ]


def absence_cautions(comparison: Comparison) -> Iterator[str]:
    """Cautions for the clustering methods whose clients have missed rounds."""
    experiment = comparison.folder.experiment
    if experiment.edition < SAMPLING_EDITION:
        return
    absent = {outcome.plan.entry.title for outcome in comparison.outcomes if outcome.has_absent_clients}
    entries = [entry for entry in experiment.methods if entry.title in absent and entry.settings.get("clusters") != 1]
    prototyped, adaptive = (
        {record.plan.entry.title for record in comparison.records if event in record.counts(Used.EVENT)}
        for event in (Event.BFLN_CLUSTERS, Event.AUTOMATIC_CLUSTERS)
    )
    if titles := [entry.title for entry in entries if entry.name in ("paa", "bfln") or entry.title in prototyped]:
        yield (
            f"Caution ({', '.join(titles)}): BFLN does not define absence. Here an absent client follows its cluster, "
            "and keeps an old model if all of that cluster are absent. With many clusters this can understate the "
            "method. Compare with fewer clusters, or ifca."
        )
    if titles := [entry.title for entry in entries if entry.title in adaptive]:
        yield (
            f"Caution ({', '.join(titles)}): with sampled clients, the automatic choice of clusters can miss or lose "
            "groups of clients. If the data has groups, set clusters to their number."
        )


def unscored_notes(conditions: Sequence[Condition], measures: Sequence[Measure]) -> Iterator[str]:
    """The number of clients that the means of a recipe's metrics leave out."""
    for measure in measures:
        counts = {
            outcome.plan.name: outcome.unscored[measure.key]
            for condition in conditions
            for outcome in condition.outcomes
            if measure.key in outcome.unscored
        }
        if counts:
            runs = some_runs([f"{count} in {name}" for name, count in counts.items()])
            yield f"Caution: the mean of {measure.label} leaves out honest clients without a finite value: {runs}."


def run_cautions(comparison: Comparison, conditions: Sequence[Condition] = ()) -> list[str]:
    """The cautions that follow from the facts that runs have recorded: those of some conditions, or all."""
    plans = {outcome.plan.name for condition in conditions or comparison.conditions for outcome in condition.outcomes}
    records = [record for record in comparison.records if record.plan.name in plans]
    cautions = list(usage_cautions(comparison.folder.experiment, records))
    if diverged := [f"{one.plan.name} {divergence_text(one)}" for one in records if one.state.divergence]:
        cautions.append(some_runs(diverged))
    return [f"Caution: {text}." for text in cautions]


def incentive_notes(comparison: Comparison, conditions: Sequence[Condition]) -> list[str]:
    """The definition of the pay, the methods' checks, and cautions for a table of some conditions."""
    facts = list(method_facts(comparison))
    notes = []
    if any(condition.attackers for condition in conditions):
        notes.append(
            "An attacker's pay is the mean over attackers divided by the mean over honest clients, with aggregation "
            "fees and any final Shapley pay."
        )
    lists = {
        "Ran on a ledger: {}.": [one["method"] for one in facts if one["has_ledger"]],
        "Screened: {}.": [f"{one['method']} ({screening_text(one)})" for one in facts if one["screening"]],
        "Not screened: {}.": [one["method"] for one in facts if one["screening"] == []],
        "No ledger checked the pay of {}.": [
            one["method"] for one in facts if one["has_pay"] and not one["has_ledger"]
        ],
        "Without pay or aggregator: {}.": [one["method"] for one in facts if not one["has_pay"]],
    }
    notes += [sentence.format(", ".join(methods)) for sentence, methods in lists.items() if methods]
    undefined = [
        outcome.plan.name
        for condition in conditions
        for outcome in condition.outcomes
        if outcome.is_finished and outcome.attackers and outcome.payouts.exclusions
        if ATTACKER_PAY.key not in outcome.values
    ]
    if undefined:
        notes.append(f"Caution: honest clients earned nothing in {some_runs(undefined)}, so the pay omits these runs.")
    return [*notes, *attack_cautions(comparison, conditions)]


def description(comparison: Comparison, described: dict[str, Any]) -> str:
    """The report's first paragraph: data, model, code, attacks, training and progress."""
    folder = comparison.folder
    metadata = folder.metadata()
    experiment = stored_table_defaults(folder.experiment) if metadata.get("is_tabular") else folder.experiment
    if metadata.get("has_fedavg_defaults"):
        experiment = with_fedavg_defaults(experiment)
    sampled = f", {experiment.sample} per round" if experiment.sample else ""
    used = ", ".join(f"{name} {number}" for name, number in metadata.get("packages", {}).items())
    optimiser = "the recipe's optimiser" if experiment.model.has_own_loop else experiment.training.optimiser
    at_least = "at least " if any(metadata.get("min_steps", {}).values()) else ""
    parts = [
        f"Dataset {experiment.data.kind}, {experiment.clients} clients{sampled}, {experiment.rounds} rounds of "
        f"{at_least}{experiment.training.epochs} local epochs ({optimiser}, learning rate "
        f"{experiment.training.learning_rate:g}, batch {experiment.training.batch_size}), "
        f"seeds {', '.join(map(str, experiment.seeds))}."
    ]
    if architecture := metadata.get("architecture", experiment.architecture):
        parts.append(f"The model is {architecture}.")
    if samples := metadata.get("train_samples"):
        parts.append(f"The clients' training sets come from {samples} samples.")
    if tests := metadata.get("test_samples"):
        parts.append(f"The local test sets come from {tests['local']} samples; the global one has {tests['global']}.")
    if experiment.data.top_up and any(experiment.spreads):
        parts.append(
            f"Clients were topped up to {experiment.data.min_train} training and {experiment.data.min_test} test "
            "samples from the largest ones, so the smallest are less skewed than alpha says."
        )
    if experiment.has_sites:
        parts.append(
            "Each site's test set (sizes in measures.csv) is the same for all seeds, so the standard deviations "
            "leave out its sampling error."
        )
    for part, name in (("encoder", experiment.encoder), ("recipe", experiment.recipe)):
        if name:
            parts.append(f"The {part} is {name} ({str(metadata.get(f'{part}_sha256', ''))[:12]}).")
    if experiment.shift.name != "none" or experiment.shift.test_prior != "same":
        shift = experiment.shift
        parts.append(f"Feature shift {shift.name} in {shift.groups} groups, test prior {shift.test_prior}.")
    parts += _code_sentences(experiment, metadata)
    parts += [*_attack_sentences(comparison), *attack_cautions(comparison, comparison.conditions)]
    parts += _training_sentences(experiment, metadata)
    for entry in experiment.methods:
        if entry.name == "private":
            delta = "max(n, 100)^-1.1 (up to 0.0063)" if has_larger_delta(folder, entry) else "min(1e-5, n^-1.1)"
            parts.append(f"The epsilon of {entry.title} is at delta {delta} for a client with n training samples.")
    if (task := experiment.task_settings).epsilon:
        parts.append(
            f"The method task uses DP-SGD ({task.training.epochs} full-batch steps per round, learning rate "
            f"{task.training.learning_rate:g}) with epsilon {task.epsilon:g} at delta 1e-5 or less."
        )
    parts.append(
        f"The received model is scored at the start of round {experiment.rounds}, before that round's aggregation."
    )
    diverged = sum("divergence" in run for run in described["runs"])
    ending = f", and {diverged} of them diverged" * bool(diverged)
    parts.append(f"{described['finished']} of {len(described['runs'])} runs are done{ending}. Made with {used}.")
    if described["state"] == "running":
        parts.insert(0, "**The experiment is still running:** this report is a snapshot of its runs.")
    return " ".join(parts)


def _training_sentences(experiment: Experiment, metadata: dict[str, Any]) -> list[str]:
    """The resolved training settings, and cautions if a model may be undertrained."""
    may_have_tables = experiment.model.defines_inputs and not experiment.encoder
    is_tabular = metadata.get("is_tabular", experiment.data.kind == "table" and may_have_tables)
    is_unknown = "is_tabular" not in metadata and experiment.has_sites and may_have_tables  # an older folder
    sentences = []
    for entry in experiment.methods:
        if (training := stored_training(experiment, entry, metadata, is_tabular=is_tabular)) is None:
            continue
        scope = (
            ", unless the sites have tables"
            if is_unknown and stored_training(experiment, entry, metadata, is_tabular=True) != training
            else ""
        )
        sentences.append(f"Training of {entry.title}{scope}: {training.text(has_classes=experiment.model.has_head)}.")
        if entry.name == "local" and not training.warms_up and experiment.edition < EQUAL_STEPS_EDITION:
            sentences.append(
                f"Caution: {entry.title} trains less than a node's local-only baseline, which can overstate the gain."
            )
    return sentences + ([_TABLE_ADVICE] if is_tabular else [])


def _code_sentences(experiment: Experiment, metadata: dict[str, Any]) -> Iterator[str]:
    if experiment.rules:
        yield f"The rule file is {markdown_text(experiment.rules)} (SHA-256 {metadata.get('rules_sha256', '')[:12]})."
    for name, digest in metadata.get("method_packages", {}).items():
        yield f"Methods use the package {markdown_text(name)} (SHA-256 {digest[:12]})."


def _attacks(experiment: Experiment) -> list[HostileClients]:
    return [one.attack for one in experiment.scenarios if one.attack is not None and one.attack.share]


def _attack_sentences(comparison: Comparison) -> Iterator[str]:
    experiment = comparison.folder.experiment
    attacks = _attacks(experiment)
    ordered = sorted(comparison.conditions, key=lambda condition: bool(condition.outcomes))  # recorded numbers prevail
    attackers = {condition.scenario.experiment.attack: condition.attackers for condition in ordered}
    for name, strength in {attack.name: attack.strength for attack in attacks}.items():
        counts = " or ".join(str(attackers[one]) for one in attacks if one.name == name)
        has_strength = name not in WITHOUT_STRENGTH if name in NAMES else strength != 1
        ending = f", strength {strength:g}" if has_strength else ""
        if counts == "0":  # older versions accepted such a share
            yield f"No client attacks: the share of {name} rounds to 0 of {experiment.clients} clients."
        else:
            yield f"{counts} of {experiment.clients} clients attack with {name}{ending}."


def attack_cautions(comparison: Comparison, conditions: Sequence[Condition]) -> Iterator[str]:
    """The runs of some conditions that their attack did not reach."""
    experiment = comparison.folder.experiment
    attacked = [outcome for condition in conditions if condition.attackers for outcome in condition.outcomes]
    if spared := [outcome.plan.name for outcome in attacked if outcome.is_finished and not outcome.has_attack]:
        yield f"Caution: no attacker was ever sampled in {some_runs(spared)}."
    may_poison = any(attack.name in POISONING or attack.name not in NAMES for attack in _attacks(experiment))
    exception = ", except for changes to the attackers' training data" if may_poison else ""
    for entry in experiment.methods if attacked else ():
        if entry.name == CENTRALISED:
            yield f"The method {entry.title} sends no updates, so it ignores the attack{exception}."
