"""After tasks of every kind, a withdrawn person and the deleted models are only where docs/privacy.md says.

The test searches every file of the home, including `.npz` members and LevelDB records.
"""

import json
import re
import shutil
from pathlib import Path

import numpy as np
import pytest

from bflnode import studies
from bflnode.fl.data.samples import as_float, load_shard
from bflnode.fl.linkage.row_matching import identifier_hashes
from bflnode.fl.models.model_file import read_model
from bflnode.fl.recipes.carried_code import carried_files
from bflnode.fl.tensors.weights import SIZE_PREFIX
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.queries.reader import connect
from bflnode.node.reports.site_scores import is_scoring
from bflnode.node.studies.training_request import training_settings
from tests.e2e.test_first_year import ask, do, home
from tests.e2e.withdrawal.hospitals import KINDS, SIDE, SITE, Hospitals
from tests.e2e.withdrawal.search import PRIVACY_PAGE, is_listed, listed_places, search
from tests.node.command_line import run
from tests.waiting import eventually

TRAINED = ("first", *(name for name in KINDS if name != "analysis"))

DELETED = "A withdrawal has deleted this site's personalised model"

PERSONALISED = ("--which", "personalised", "--home", SITE)


@pytest.fixture
def network(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_ENCODERS", str(tmp_path / "encoders"))
    monkeypatch.setenv("BFLNODE_EMBEDDINGS", str(tmp_path / "embeddings"))
    hospitals = Hospitals()
    try:
        hospitals.found()
        yield hospitals
    finally:
        hospitals.stop(*hospitals.nodes)


def test_the_network_runs_every_kind_of_task_that_the_manual_has():
    table = PRIVACY_PAGE.with_name("task-kinds.md").read_text().partition("\n## ")[0]
    assert set(re.findall(r"^\| \[([^]]+)\]", table, re.MULTILINE)) == {kind.row for kind in KINDS.values()}


def test_only_paths_in_the_manual_s_places_count_as_listed():
    assert {"data/blobs/", "data/recipes/"} <= set(listed_places())
    assert all(map(is_listed, ["data/blobs/ab/cd", "data/test.npz", "drafts/12345678/Net/recipe.py"]))
    assert not any(map(is_listed, ["data/shard.npz", "data/own/a.personal", "drafts/12345678/probe.npz", "run/data"]))


def trained_patient(patients):
    """The index of somebody in all training splits, without whom every refitted model is another one."""
    store, hashes = DatasetStore.of(home(SITE)), identifier_hashes(patients.names)
    is_trained = [np.isin(hashes, store.load(name).train.units) for name in store.names()]
    return int(np.flatnonzero(np.all(is_trained, axis=0))[0])


def marks_of(patients, index):
    """The patient's identifier and values as in the sources, and as the home encodes them."""
    store, name, image = DatasetStore.of(home(SITE)), patients.names[index], patients.images[index]
    hashed = identifier_hashes([name])

    def stored(path):
        data = store.comparable(load_shard(path)).train
        return data.take(np.flatnonzero(data.units == hashed[0]))

    marks = {"identifier": name.encode(), "wide identifier": name.encode("utf-32-le"), "hash": hashed.tobytes()}
    for column, value in (("age", patients.ages[index]), ("pulse", patients.pulses[index])):
        marks |= {column: value.tobytes(), f"{column} as text": str(value).encode()}
    for number, view in enumerate(sorted(store.views.folder.rglob("*.npz"))):
        if len(row := stored(view).inputs.tobytes()) >= 8:  # fewer bytes could occur by chance
            marks[f"encoded row {number}"] = row
    marks |= {"pixels": image.tobytes(), "scaled pixels": as_float(image).tobytes()}
    marks["image file"] = next(Path(f"{SITE}-scans").glob(f"*/{name}/*")).read_bytes()
    note = stored(store.path("notes"))
    marks |= {"text": patients.texts[index].encode(), "text digest": note.digests.tobytes()}
    return marks | {"embedding": note.inputs.tobytes(), "mapped cell": patients.notes[index].encode()}


def own_models():
    """The tensors of each model that north keeps for itself, by the name of its file."""
    files = [*home(SITE).own_models.iterdir(), *home(SITE).rounds.glob("control-*")]
    models = {path.name: path.read_bytes() for path in files if path.suffix not in (".scores", ".labels")}
    return {name: one[SIZE_PREFIX + int.from_bytes(one[:SIZE_PREFIX], "little") :] for name, one in models.items()}


def await_scores():
    with connect(SITE) as node:
        for task in TRAINED:
            eventually(f"{task} is scored", lambda task=task: not is_scoring(node.model(task=task)["site"]))
        return {task: node.model(task=task)["site"] for task in TRAINED}


def offer_samples(patients):
    """A notebook offers all images as a probe set: it is refused, and then allowed."""
    node, probe = studies.connect(SITE, report=lambda _: None), (patients.images[:, None], patients.labels)
    settings = {"name": "probed", "reward": 0.001, "similarity": "prototypes", "probe": probe}
    do(SITE, "data policy scans --privacy required")
    with pytest.raises(studies.StudyError, match="requires differential privacy"):
        node.train(f"mlp/1x{SIDE}x{SIDE}/2", **settings)
    do(SITE, "data policy scans --privacy optional")
    task = node.train(f"mlp/1x{SIDE}x{SIDE}/2", **settings)
    assert node.train(f"mlp/1x{SIDE}x{SIDE}/2", **settings).id == task.id
    task.cancel()
    assert list(home(SITE).drafts.rglob("*.npz")) == []
    uses = ask(SITE, "data report")["report"]["uses"]
    assert {use["dataset"] for use in uses if use.get("published_files") == ["sample of records"]} == {"scans"}


def leave_old_copies(patients):
    """As versions up to 0.7.0 did for each such call."""
    pair = patients.images[:, None], patients.labels
    training_settings(home(SITE), f"mlp/1x{SIDE}x{SIDE}/2", "", {"probe": pair, "validation": pair})


def exports(name):
    """A folder with the site's model files and reports."""
    (folder := Path(name)).mkdir()
    for task, kind in (("table", "global"), ("table", "local-only"), ("trees", "global"), ("texts", "global")):
        do(SITE, f"model export --task {task} --which {kind} -o {name}/{task}-{kind}")
    do(SITE, f"model get --task table --described -o {name}/described")
    do(SITE, f"data report -o {name}/audit.json")
    reports = [ask(SITE, f"task result table -o {name}/result"), ask(SITE, "task result analysis")]
    (folder / "results.json").write_text(json.dumps(reports))
    results = studies.connect(SITE, report=lambda _: None).training("table").wait()
    results.save(folder / "saved")
    results.save(folder / "saved-local-only", which="local-only")
    do(SITE, f"model export --task recipe --which global -o {name}/recipe-global")
    do(SITE, f"model export --task images --which global -o {name}/images-global")
    do(SITE, f"task result recipe --described -o {name}/recipe-result")
    for file in filter(lambda path: path.suffix == "", list(folder.iterdir())):
        if found := read_model(file.read_bytes())[1]:  # metadata is escaped or encoded, which would hide a mark
            code = carried_files(found.code, found._manifest.recipe.digest) if found.code else {}
            assert bool(code) == file.name.startswith("recipe")
            own = [found.site_schema.encode(), found.site_mapping.encode(), found.local_tensors]
            assert file.name.endswith("local-only") or (any(own), found.input_record) == (False, None)
            file.write_bytes(b"".join([file.read_bytes(), *own, *code.values()]))
    return folder


def unlisted(found):
    return sorted((name, file) for name, file in found if not is_listed(file))


def test_a_withdrawn_person_and_the_deleted_models_stay_only_in_the_listed_places(network):
    root, patients = home(SITE).root, network.patients
    for name, kind in KINDS.items():
        network.run(name, kind)
    offer_samples(patients)
    sites, index = await_scores(), trained_patient(patients)
    network.stop(*network.nodes)
    leave_old_copies(patients)
    marks, models = marks_of(patients, index), own_models()
    [averaged] = home(SITE).own_models.glob(f"{ask(SITE, 'task show plain')['id']}.*.personal")
    rebuilt = averaged.read_bytes()

    before = unlisted(search(root, marks))
    stored = {"hash", "age", "pulse", "encoded row 0", "pixels", "text digest", "embedding", "mapped cell"}
    assert stored <= {name for name, _ in before}
    assert {"probe.npz", "validation.npz", "shard.npz", "scans.npz"} <= {Path(file).name for _, file in before}
    assert {name for name, _ in unlisted(search(root, models))} == models.keys()
    assert {Path(name).suffix for name in models} >= {".personal", ".local", ".safetensors"}
    Path("sources").mkdir()  # the home has no values as text, so the source shows that the search would find them
    shutil.copy(f"{SITE}.csv", "sources")
    as_text = {"identifier", "age as text", "pulse as text", "mapped cell"}
    assert {name for name, _ in search(Path("sources"), marks)} == as_text
    assert search(exports("before"), marks) == {("mapped cell", f"{way}-local-only") for way in ("table", "saved")}
    assert b"unwell" in Path("before/table-global").read_bytes(), "a code that many have stays"

    network.start(SITE)
    leave_old_copies(patients)
    deleted = {one["name"] for one in ask(SITE, f"data withdraw {patients.names[index]} --yes")["deleted_models"]}
    assert deleted == set(TRAINED)
    await_scores()
    network.stop(SITE)
    assert unlisted(search(root, marks | models)) == []

    leave_old_copies(patients)
    averaged.write_bytes(rebuilt)  # as version 0.7.0 did
    network.start(SITE)
    eventually("the rebuilt model is deleted", lambda: not averaged.exists())
    check_served_models(sites, await_scores())
    network.stop(SITE)
    after = search(root, marks | models)
    assert unlisted(after) == []
    assert search(exports("after"), marks) == set()
    assert {Path(file).parts[1] for name, file in after if name in marks} == {"blobs", "recipes"}


def check_served_models(before, after):
    for task in TRAINED:
        old, new = (
            {one["id"] for one in site[task]["scores"] if one["kind"] == "local-only"} for site in (before, after)
        )
        assert (after[task]["status"], old & new) == ("scored", set()), task
    image = next(Path(f"{SITE}-scans").rglob("*.png"))
    for task in ("images", "plain"):
        assert [one["kind"] for one in after[task]["scores"] if one["kind"] != "global"] == ["shared"]
        for command in (f"predict {image}", "get --prior --force -o model.safetensors"):
            result = run("model", *command.split(), "--task", task, "--json", "--home", SITE)
            assert json.loads(result.stdout)["applied"]["kind"] == "shared"
            assert DELETED in " ".join(result.stderr.split())
            result = run("model", *command.replace("--prior", "").split(), "--task", task, *PERSONALISED)
            assert (result.exit_code, "has no personalised model" in result.stderr) == (1, True)
        lines = []
        results = studies.connect(SITE, report=lines.append).training(task).wait()
        results.accuracy()
        results.save(f"{task}-saved.safetensors", SITE)
        assert any(DELETED in line for line in lines)
