"""Corrects the conclusions that 0.7.0 drew from chance, in its recorded outputs."""


def with_right_verdicts(outputs, own_loop=None):
    """A home's outputs by command line, for an archive in which no model is significantly ahead.

    0.7.0 tested no accuracies, and advised more rounds for a gap of one sample or none. The task `own_loop` has an own
    `evaluate`, so it is judged by its losses, without a test.
    """
    for line, answer in outputs.items():
        site = (answer.get("site") or answer) if isinstance(answer, dict) else {}
        if not (result := site.get("against_alone")):
            continue
        site["next_step"] |= {"kind": "none", "settings": {}}
        if f"--task {own_loop}" in line:
            losses = {one["kind"]: one["metrics"]["loss"] for one in site["scores"]}
            result |= {"metric": "loss", "federated": losses["personalised"], "alone": losses["local-only"]}
        else:
            result["is_significant"] = False
    return outputs
