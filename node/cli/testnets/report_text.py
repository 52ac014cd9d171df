"""A testnet's report in a terminal: rounds, balances, and every check with its mark. The report is `report`'s."""

import os
import sys
from collections import Counter
from statistics import fmean
from typing import Any

import click

from bflnode.consensus.codec.types import TOKEN
from bflnode.node.api.named_metrics import has_baseline_metrics, metric_names, stage_values
from bflnode.node.api.selection_types import selection_facts
from bflnode.node.api.site_model_types import LOCAL_ONLY
from bflnode.node.api.statement import statement_table
from bflnode.node.cli.console.analysis_text import show_analysis
from bflnode.node.cli.console.comparison import print_sites
from bflnode.node.cli.console.measures import MEASURES, baseline, measures
from bflnode.node.cli.console.output import facts, paragraph, printable, table
from bflnode.node.cli.console.selection_text import print_pooled_rounds
from bflnode.node.reports.comparison_text import METRICS, main_metrics, metric_text
from bflnode.node.reports.site_scores import common_next_step, site_warnings, steps_cautions
from bflnode.node.support.formatting import listed, percent, plain_tokens, short

from .final_models_text import print_final_models

_ROUND_HEADINGS = ("round", "aggregator", "packer", "clients", "cluster sizes")

_VERDICTS = {"better": "clearly better", "worse": "clearly worse", "cannot tell": "not significantly different"}


def print_summary(report: dict[str, Any]) -> None:
    """Print the report of the demo or of a user's dataset on one screen. Any other report is printed in full."""
    from bflnode.node.testnets import demo_summary as demo
    from bflnode.node.testnets.trial_summary import is_trial

    if not (is_trial(report) or (demo.is_demo(report) and report["rounds"])):
        print_report(report)
        return
    report, cause = _with_cause(report)
    if is_trial(report):
        _print_trial(report)
        return
    paragraph(demo.setup_text(report, _samples_per_node(report["options"])))
    if demo.has_race(report):
        table(*demo.race_table(report))
        paragraph(demo.RACE_TEXT)
    else:
        table(*demo.round_table(report))
    paragraph(f"{demo.prototypes_text(report)} {demo.groups_text(report)}".lstrip())
    nodes, pay = demo.contribution_table(report) or (demo.node_table(report), demo.DUTIES_TEXT)
    table(*nodes)
    paragraph(pay)
    if gain := _mean_gain_text(report):
        paragraph(gain)
    if step := cause or common_next_step(report["models"]):
        paragraph(step)
    for line in report["screening"]:
        paragraph(_screening_text(line, report["options"], is_brief=line["is_faulty"]))
    for remark in (*demo.penalty_texts(report), *demo.other_remarks(report), *site_warnings(report["models"])):
        paragraph(remark)
    has_room = report["options"]["tasks"] == 1
    for check in (check for check in report["checks"] if has_room or not check["ok"]):
        paragraph(f"{mark(check['ok'])} {check['title']}" + f": {check['detail']}" * (not check["ok"]))
    took = f" Took {report['timings']['total_s']:.0f} s." if "timings" in report else ""
    paragraph(f"{_checks_text(report)}{took} --full or --json shows all details.")


def _with_cause(report: dict[str, Any]) -> tuple[dict[str, Any], str]:
    """The likely cause of a poor result, which replaces the sites' own guesses. `_print_advice` has a trial's."""
    from bflnode.node.testnets.likely_cause import (
        is_mismatch_the_cause,
        likely_cause,
        unscreened_fault,
        unsuitable_rate,
        without_suspicions,
    )

    has_own_data = report["options"].get("data") or report["options"].get("sites")
    cause = unscreened_fault(report) if has_own_data else likely_cause(report)
    if not (cause or is_mismatch_the_cause(report)):
        return report if has_own_data else _without_data_suspicions(report), ""
    if not has_own_data and unsuitable_rate(report):  # the groups' models are as useless as the result
        chain = report["chain"]
        remarks = [text for text in chain.get("remarks", ()) if text not in chain.get("group_cautions", ())]
        report = {**report, "chain": {**chain, "remarks": remarks}}
    return {**report, "models": without_suspicions(report.get("models", {}))}, "" if has_own_data else cause


def _without_data_suspicions(report: dict[str, Any]) -> dict[str, Any]:
    """The sites of a partitioned dataset have their labels from one source, so none of them can have wrong data."""
    from bflnode.node.testnets.likely_cause import without_suspicions

    sites = report.get("models", {})
    doubting = {
        name: site for name, site in sites.items() if site.get("has_informative_own_model") or "label_warning" in site
    }
    plain = {
        name: site if "label_warning" in site else {**sites[name], "warnings": site["warnings"]}
        for name, site in without_suspicions(doubting).items()
    }
    return {**report, "models": sites | plain} if plain else report


def _print_trial(report: dict[str, Any]) -> None:
    from bflnode.node.testnets import trial_summary as trial
    from bflnode.node.testnets.advised_model import trailed_kind

    options, chain = report["options"], report["chain"]
    paragraph(trial.counts_text(report["samples"], options, is_brief=True))
    warnings = trial.warning_lines(report["samples"], options["data"])
    if not all(map(trial.is_class_count, warnings)) and "timings" in report and _has_one_stream():
        warnings = ["Read the notes on the data above, from before training: they may affect these scores."]
    for line in warnings:
        facts([("", line)])
    paragraph(trial.table_title(report))
    headings, rows = trial.site_table(report)
    statement = next(iter(report.get("statements", ())), None)
    if statement and statement["pay"] != "shapley":
        paid = {report["names"].get(site["account"]): f"{site['total'] / TOKEN:.2f}" for site in statement["sites"]}
        headings, rows = (*headings, "tokens"), [(*row, paid.get(row[0], "")) for row in rows]
    table(headings, rows)
    _print_advised_model(report)
    absences = trial.absence_lines(report)
    steps = steps_cautions(report["models"])[:1]  # the full report has every site's
    has_named_export = trailed_kind(report, trial.main_metric(report)) == LOCAL_ONLY
    serving = trial.local_only_text(report, names_export=not has_named_export)
    limits = *steps, trial.noise_text(report), trial.few_samples_text(report), serving
    screening = (_screening_text(line, options) for line in report["screening"])
    for text in filter(None, (*absences, *limits, *screening, *chain["remarks"], *site_warnings(report["models"]))):
        paragraph(text)
    _print_statements(report, is_brief=True)
    _print_advice(report)
    for check in (check for check in report["checks"] if not check["ok"]):
        paragraph(f"{mark(False)} {check['title']}: {check['detail']}")
    took = f" Took {report['timings']['total_s']:.0f} s." if "timings" in report else ""
    paragraph(f"{_checks_text(report)}{took}")


def _has_one_stream() -> bool:
    """Whether the reader of the report also gets standard error, which has had the warnings."""
    try:
        return os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except OSError, ValueError:
        return False


def _print_advised_model(report: dict[str, Any]) -> None:
    from bflnode.node.testnets.advised_model import baseline_size_text, quality_text
    from bflnode.node.testnets.trial_summary import is_trial, main_metric

    if is_trial(report):
        for text in filter(None, (quality_text(report, main_metric(report)), baseline_size_text(report))):
            paragraph(printable(text))


def _print_advice(report: dict[str, Any]) -> None:
    from bflnode.node.testnets.auto.advice import trial_advice

    advice = trial_advice(report)
    if advice.text:
        paragraph(advice.text)
    if advice.command:
        click.echo(f"  {printable(advice.command)}")


def print_report(report: dict[str, Any]) -> None:
    """Print a report in full, as `Report.to_json` gives it."""
    from bflnode.node.testnets.demo_summary import penalty_texts, prototypes_text
    from bflnode.node.testnets.trial_summary import absence_lines, counts_text

    report, cause = _with_cause(report)
    chain, options = report["chain"], report["options"]
    clusters = "chosen by the data" if chain.get("adapts_clusters") else options["clusters"]
    learnt = (
        f"{_data_text(options)}, strategy {options['rule']} ({options['combination']}), "
        f"clusters {clusters}, seed {options['seed']}"
    )
    if chain.get("strategy"):
        learnt = f"{_data_text(options)}, seed {options['seed']}"
    if source := options.get("sites") or options.get("data"):
        learnt = f"sites from {printable(source)}"
    paragraph(f"{chain['nodes']} nodes, {learnt}; chain {short(chain['id'])} at height {chain['height']}")
    if samples := report.get("samples"):
        paragraph(counts_text(samples, options))
        for note in samples["notes"]:
            facts([("", note)])
    if chain.get("strategy"):
        paragraph(f"Method: {chain['strategy']}.")
    if chain.get("model") and _consequences(chain)["has_model"]:
        click.echo(f"Model: {printable(chain['model'])}.")
    if privacy := chain.get("privacy") or chain.get("privacy_note"):
        paragraph(f"Privacy: {privacy.removesuffix('.')}.")
    if prototypes := prototypes_text(report):
        paragraph(prototypes)
    _print_learning(report)
    if selection := chain.get("selection"):
        print_pooled_rounds(selection, chain["nodes"])
        facts(selection_facts(selection))
    for remark in chain.get("remarks", ()):
        paragraph(remark)
    for absence in absence_lines(report) if source else ():
        paragraph(absence)
    _print_statements(report, is_brief=False)
    _print_balances(report["balances"])
    for line in report.get("screening", ()):
        paragraph(_screening_text(line, options))
    for text in penalty_texts(report):
        paragraph(text)
    for check in report["checks"]:
        paragraph(f"{mark(check['ok'])} {check['title']}: {check['detail']}")
    if report.get("analysis"):
        click.echo()
        show_analysis(report["analysis"])
    has_passed = all(check["ok"] for check in report["checks"])
    took = f" Took {_timings(report['timings'])}." if "timings" in report and has_passed else ""
    click.echo()
    if source and report.get("models"):  # last, because the tables above fill several screens
        _print_advice(report)
    if cause:
        paragraph(cause)
    paragraph(f"{_checks_text(report)}{took}")


def _checks_text(report: dict[str, Any]) -> str:
    failed, count = sum(not check["ok"] for check in report["checks"]), len(report["checks"])
    if failed:
        return f"{failed} of {count} checks FAILED."
    if left_out := [printable(line["node"]) for line in report.get("screening", ()) if line["left_out"]]:
        return f"All {count} checks passed, but rounds left out {listed(left_out)}."
    if spoilt := sum(bool(line.get("is_spoilt")) for line in report["rounds"]):
        return f"All {count} checks passed, but {spoilt} of {len(report['rounds'])} rounds changed nothing."
    return f"All {count} checks passed."


def mark(is_ok: bool) -> str:
    """A tick or a cross, in words where the terminal can't show them."""
    try:
        "✓✗".encode(sys.stdout.encoding or "ascii")
    except UnicodeEncodeError:
        return "ok    " if is_ok else "FAILED"
    return "✓" if is_ok else "✗"


def _consequences(chain: dict[str, Any]) -> dict[str, Any]:
    """A stored report may be older than these keys."""
    from bflnode.node.api.task_kinds import derive_consequences

    return {**derive_consequences(chain), **chain}


def _print_learning(report: dict[str, Any]) -> None:
    task, rounds = _consequences(report["chain"]), report["rounds"]
    if not task["trains_locally"]:
        _print_sum_rounds(rounds)
    else:
        (_print_classifier_rounds if task["defines_inputs"] else _print_recipe_rounds)(rounds)
    models = report.get("models", {})
    if report.get("comparison"):
        print_sites(report["comparison"], report["sites"])
    elif not any(site["scores"] for site in models.values()):
        _print_gain([line["measured"] for line in rounds if line["measured"].get("post")][-1:], report["options"])
    if models:
        has_own_data = report["options"].get("data") or report["options"].get("sites")
        print_final_models(models, report["directory"], with_step=not has_own_data)
        _print_advised_model(report)
    if not report.get("comparison") and (gain := _mean_gain_text(report)):
        paragraph(gain)


def _data_text(options: dict[str, Any]) -> str:
    partition = "upright and rotated groups" if options.get("has_planted_groups") else f"alpha {options['alpha']}"
    return f"{options['dataset']}, {partition}"


def _print_sum_rounds(rounds: list[dict[str, Any]]) -> None:
    metrics = next((main_metrics(line["comparison"]) for line in rounds if line["comparison"]), ())
    table(
        (*_ROUND_HEADINGS[:-1], "status", *(f"global {METRICS[name]}" for name in metrics), "seconds", "reward"),
        (
            (
                *_round_cells(line)[:-1],
                "spoilt" if line["is_spoilt"] else "settled" if line["clusters"] else "void",
                *(metric_text(line["comparison"] and line["comparison"]["global_model"], name) for name in metrics),
                f"{line['seconds']:.1f}",
                plain_tokens(line["reward"]),
            )
            for line in rounds
        ),
        empty="no learning round was settled",
    )


def _print_classifier_rounds(rounds: list[dict[str, Any]]) -> None:
    table(
        (*_ROUND_HEADINGS, "seconds", "reward"),
        ((*_round_cells(line), f"{line['seconds']:.1f}", plain_tokens(line["reward"])) for line in rounds),
        empty="no learning round was settled",
    )
    if not rounds:
        return
    stages = ("received", "post", "control", "global")
    table(
        ("round", "received", "post", "local only", "common test", "loss"),
        (
            (
                _round_cells(line)[0],
                *(percent(line[f"{stage}_accuracy"]) for stage in stages),
                "-" if line["loss"] is None else f"{line['loss']:.3f}",
            )
            for line in rounds
        ),
    )
    paragraph(
        "Training progress, as means over nodes: received = before a client's local training, post = after it, "
        "local only = the local-only baseline, all on the client's test set; common test = the client's aggregated "
        "model on the test set that all sites share."
    )


def _print_recipe_rounds(rounds: list[dict[str, Any]]) -> None:
    main = next(iter(metric_names(rounds)), "loss")
    has_baseline = has_baseline_metrics(rounds)
    stages = ("received", "post", *["local only"] * has_baseline)
    table(
        (*_ROUND_HEADINGS, "metric", *stages, "seconds", "reward"),
        (
            (
                *_round_cells(line),
                main,
                *stage_values(line, main, has_baseline),
                f"{line['seconds']:.1f}",
                plain_tokens(line["reward"]),
            )
            for line in rounds
        ),
        empty="no learning round was settled",
    )
    paragraph("Metrics are the recipe's own, as means over nodes: received = before local training, post = after it.")
    if len(names := metric_names(rounds[-1:])) > 1:
        table(("last round", *stages), ((name, *stage_values(rounds[-1], name, has_baseline)) for name in names))


def _round_cells(line: dict[str, Any]) -> tuple[object, ...]:
    number = f"{line['number']} (attempt {line['attempt'] + 1})" if line["attempt"] else line["number"]
    if line.get("task"):
        number = f"{number} of task {line['task']}"
    clusters = "spoilt" if line.get("is_spoilt") else "+".join(map(str, line["clusters"])) or "void"
    return number, line["aggregator"], line["packer"], line["clients"], clusters


def _print_gain(last: list[dict[str, Any]], options: dict[str, Any]) -> None:
    """The last round's metrics, for a testnet without final scores: an unfinished or an older one."""
    for measured in last:
        post, alone = measured["post"], measured["control"]
        lines = [("federated", post), ("local-only baseline", alone)]
        table(
            (f"last round, {post['samples']} test samples of {post['owners']} nodes", *MEASURES),
            (
                *((name, *measures(found)) for name, found in lines if found),
                ("majority-class baseline", *baseline(post)),
            ),
        )
        if alone and alone["owners"] == post["owners"]:
            paragraph(_gain_text(post["accuracy"], alone["accuracy"], options))


def _mean_gain_text(report: dict[str, Any]) -> str:
    """The means of the sites' verdicts, and their outcomes; empty if no site has one on accuracy."""
    if not (sites := report.get("accuracies")):
        return ""
    together, alone = (fmean(site[key] for site in sites.values()) for key in ("together", "alone"))
    verdicts = filter(None, (report["models"][name].get("verdict") for name in sites))
    outcomes = Counter("not tested" if found["obstacle"] else _VERDICTS[found["outcome"]] for found in verdicts)
    counts = ", ".join(f"{outcome} at {count} node{'s' * (count > 1)}" for outcome, count in outcomes.most_common())
    peak = max((line["control_accuracy"] or 0 for line in report["rounds"] if not line.get("task")), default=0)
    overfit = f" Alone peaked at {percent(peak)}." * (round(peak, 3) > round(alone, 3))
    gain = _gain_text(together, alone, report["options"])
    gain += " Together means each node's best federated model." * (not report["options"].get("has_planted_groups"))
    return gain + f" Training together is {counts}." * bool(counts) + overfit


def _samples_per_node(options: dict[str, Any]) -> int:
    from bflnode.node.testnets.folder import TestnetOptions
    from bflnode.node.testnets.homes import samples_per_node

    return samples_per_node(TestnetOptions(**options))


def _gain_text(together: float, alone: float, options: dict[str, Any]) -> str:
    is_planted = options.get("has_planted_groups")
    nodes = "the honest nodes" if options.get("faulty") else "the nodes"
    if options.get("tasks", 1) > 1:
        nodes = f"in task 0, {nodes}"
    if options.get("samples") and not is_planted:
        nodes = f"with about {_samples_per_node(options)} training samples each, {nodes}"
    gain = 100 * (together - alone)
    return (
        f"{nodes.capitalize()} reach {percent(together)} together and {percent(alone)} alone: "
        f"a {'loss' if gain < 0 else 'gain'} of {abs(gain):.1f} points."
    )


def _screening_text(line: dict[str, Any], options: dict[str, Any], *, is_brief: bool = False) -> str:
    verdict = "its updates were not screened one by one" if line.get("findings") else "its updates were not screened"
    if line["screened"]:
        verdict = f"the screen left out {line['left_out']} of its {line['screened']} updates"
    name = printable(line["node"]) + (" is faulty" if line["is_faulty"] else "")
    pay = f"{plain_tokens(line['pay'])} tokens" if line["pay"] else "nothing"
    task = "task 0" if options.get("tasks", 1) > 1 else "the task"
    expelled = f", and was expelled from {task}" if line["is_barred"] else ""
    remarks = () if is_brief else map(printable, line.get("remarks", ()))
    fees = [f"Its duties earned {line['fees'] / TOKEN:.2f} tokens in fees."] if line.get("fees") else []
    return " ".join([f"{name}: {verdict}. It earned {pay} for them{expelled}.", *fees, *remarks])


def _print_statements(report: dict[str, Any], *, is_brief: bool) -> None:
    """A summary has room for the first task's statement, and needs it only if the pay follows contributions."""
    statements, names = report.get("statements", ()), report.get("names", {})
    for statement in [one for one in statements[:1] if one["pay"] == "shapley"] if is_brief else statements:
        found = statement_table(statement, lambda account: names.get(account) or short(account), is_brief=True)
        paragraph(f"{found.title}{', with Shapley values in nats' * (statement['pay'] == 'shapley')}:")
        table(found.headings, found.rows, empty="no site has registered")
        paragraph(" ".join(found.notes))


def _print_balances(balances: list[dict[str, Any]]) -> None:
    table(
        ("node", "account", "before", "earned", "after", "stake", "reason"),
        (
            (
                line["node"],
                short(line["account"]),
                plain_tokens(line["before"]),
                plain_tokens(line["earned"]),
                plain_tokens(line["after"]),
                plain_tokens(line["stake"]),
                line["why"],
            )
            for line in balances
        ),
    )


def _timings(timings: dict[str, float]) -> str:
    steps = ", ".join(f"{name[:-2]} {seconds:.1f}" for name, seconds in timings.items() if name != "total_s")
    return f"{timings['total_s']:.1f} s: {steps}"
