"""The advised joint rounds keep a task's model and training."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from bflnode.consensus.chain.terms import NO_BLOB, terms_in_force
from bflnode.consensus.codec.record_json import record_to_json
from bflnode.fl.models.model_file import ModelDescription
from bflnode.node.actions.publishing import drafting
from bflnode.node.actions.publishing.training_review import training_notes
from bflnode.node.cli.training.publish_settings import publish_settings
from bflnode.node.models.model_files import content_id, with_description
from bflnode.node.models.result_groups import joint_rounds_command
from bflnode.node.studies.repeats.task_values import task_values
from bflnode.node.tasks.publish import build_draft
from bflnode.node.tasks.task_file import parse_settings
from tests.node.tasks.test_modules import CLASSIFIER, OWN_LOSS, RULES, described

IMAGES = {"architecture": "mlp/1x8x8/2", "classes": ["well", "ill"]}
CASES = {
    "images": lambda: IMAGES,
    "tuned": lambda: IMAGES | {"training": {"epochs": 2, "learning_rate": 0.003}, "momentum": 0, "screen": "off"},
    "encoder": lambda: {"encoder": "resnet18", "classes": ["a", "b"]},
    "text": lambda: {"encoder": "minilm", "classes": ["a", "b"], "text": "note", "target": "kind"},
    "own model": lambda: described(CLASSIFIER),
    "own loss": lambda: described(OWN_LOSS) | {"clusters": 2},
}


def drafted(settings):
    return build_draft(parse_settings({"name": "task", "reward": 0.01, **settings}), Path())


def stored(draft):
    task, terms = draft.body.specification, terms_in_force(draft.body.terms, RULES)
    return task_values(task, terms) | {"files": (task.initial_model, terms.manifest, terms.schema, terms.class_names)}


@pytest.mark.parametrize("case", CASES)
def test_the_printed_command_changes_only_what_it_names(case, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first = drafted(CASES[case]())
    task, terms = first.body.specification, terms_in_force(first.body.terms, RULES)
    assert terms.has_group_models
    files = {bytes.fromhex(content_id(file)): file for file in first.files} | {NO_BLOB: b""}
    description = ModelDescription(
        id=task.initial_model.hex(),
        architecture=task.architecture,
        class_names=first.settings.classes,
        schema=files[terms.schema].decode(),
        manifest=files[terms.manifest].decode(),
    )
    Path("result").write_bytes(with_description(files[task.initial_model], description))
    shown = {"specification": record_to_json(task), "terms": record_to_json(terms)}
    monkeypatch.setattr(drafting, "_export_result", lambda *_: Path("result"))
    monkeypatch.setattr(drafting, "open_reader", lambda _: nullcontext(SimpleNamespace(task=lambda **_: shown)))

    monkeypatch.setattr(f"{publish_settings.__module__}.publishers_dataset", lambda *_: "")
    home = SimpleNamespace(require=lambda: None)
    assignments = [word for word in joint_rounds_command(SimpleNamespace(number=4)).split() if "=" in word]
    settings = publish_settings(home, None, assignments, "joint")
    joint = stored(build_draft(settings.model_copy(update={"initial": "result"}), Path()))

    assert joint == stored(first) | {"clusters": 1, "rounds": 3, "label_check": False, "shared": joint["shared"]}


@pytest.mark.parametrize("kind", [{"epsilon": 2}, {"combination": "median"}])
def test_clusters_that_would_all_get_one_model_warn_until_the_advice_is_followed(kind):
    def warns(settings):
        return "get the same model" in " ".join(training_notes(drafted(IMAGES | settings)))

    two = kind | {"clusters": 2}
    assert warns(two)
    advised = two | {"rule": "paa", "similarity": "updates"}
    assert not any(map(warns, [kind, {"clusters": 2}, two | {"shared": 1}, advised]))
