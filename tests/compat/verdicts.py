"""Corrects the conclusions that 0.7.0 drew from chance, in its recorded outputs."""


def with_right_verdicts(outputs, own_loop=None):
    """A home's outputs by command line, for an archive in which no model is significantly ahead.

    0.7.0 called any lead a gain, advised more rounds for any gap, and compared with the baseline's best round while the
    journal had it. The task `own_loop` has an own `evaluate`, so it is judged by its losses, without a test. The
    outputs of later releases have a `verdict`, and stay as they are.
    """
    for line, answer in outputs.items():
        site = (answer.get("site") or answer) if isinstance(answer, dict) else {}
        if "verdict" in site or not (result := site.get("against_alone")):
            continue
        is_tested = f"--task {own_loop}" not in line
        metric = result["metric"] if is_tested else "loss"
        values = {one["kind"]: one["metrics"][metric] for one in reversed(site["scores"])}
        result |= {"metric": metric, "federated": values[result["model"]], "alone": values["local-only"]}
        result |= {"is_peak": False, "has_gain": False, "is_significant": False if is_tested else None}
        site["next_step"] = {"kind": "none", "settings": {}}
    return outputs
