"""A changed experiment file reuses the runs of its folder, and gets the results of a fresh one."""

import re
import shutil
import subprocess

import pytest

from bflnode.node.experiments.file import ExperimentError, read_experiment
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.run import Workers, run_experiment
from bflnode.node.experiments.store import TABLES, describe, make_folder, open_folder

from .test_own_rules import MINE, column, rows, run
from .test_own_rules import make as make
from .test_what_ran import recipe as recipe

SMALL = {"rounds": 2, "clients": 4}


def played(folder):
    names = []
    run_experiment(folder, Workers(), lambda progress: names.append(progress.run))
    return set(names)


def untimed(folder):
    tables = {name: rows(folder, name) for name in TABLES}
    cells = {
        name: [{k: v for k, v in row.items() if "seconds" not in k} for row in own] for name, own in tables.items()
    }
    return cells, folder.metadata()


@pytest.mark.slow
@pytest.mark.parametrize("first", [{}, {"attack": {"name": "sign-flip", "share": 0.25}}], ids=["honest", "attacked"])
def test_a_grown_sweep_plays_only_the_new_runs_and_equals_a_fresh_folder(make, first):
    run(make(None, ["paa"], seeds=[2], **SMALL, **first))
    grown = {"seeds": [1, 2], "attack": {"name": ["sign-flip"], "share": [0, 0.25]}, **SMALL}

    folder = make(MINE, ["mine", "paa"], **grown)
    new, fresh = played(folder), run(make(MINE, ["mine", "paa"], into="fresh", **grown))

    reused = f"paa-alpha0.5-{'sign-flip-share0.25' if first else 'no-attack'}-seed2"
    assert {plan.name for plan in folder.plans} - new == {reused}
    assert untimed(folder) == untimed(fresh)
    for one in (folder, fresh):
        write_report([one], one.path, with_plots=False)
    summaries = ((one.path / "tables" / "x" / "summary.tex").read_text() for one in (folder, fresh))
    assert len(set(summaries)) == 1


def test_an_unfinished_run_continues_under_a_new_comment(make, tmp_path):
    folder = run(make(None, ["fedavg"], **SMALL), stop_after=1)
    file = tmp_path / "x.toml"
    file.write_text(f"# a remark\n{file.read_text()}")

    again = make_folder(folder.path, file, *read_experiment(file))

    assert describe(again)["runs"][0]["round"] == 1
    assert (folder.path / "experiment.toml").read_text() == file.read_text()
    assert describe(run(open_folder(folder.path)))["state"] == "done"


@pytest.mark.parametrize(
    ("change", "setting"),
    [
        ({"rounds": 3}, "rounds"),
        ({"name": "y"}, "name"),
        ({"chain": {"rho": 2}}, "chain.rho"),
        ({"data": {"samples": 240, "top_up": True}}, "data.top_up"),
    ],
)
def test_a_changed_shared_setting_is_named(make, change, setting):
    folder = run(make(None, ["fedavg"], **SMALL))
    before = (folder.path / "experiment.toml").read_bytes()

    with pytest.raises(ExperimentError, match=f"or restore {setting}, on which all its runs depend"):
        make(None, ["fedavg"], **SMALL | change)
    assert (folder.path / "experiment.toml").read_bytes() == before


@pytest.mark.parametrize(
    "entry", [{"name": "fedprox", "mu": 1}, {"name": "fedprox", "robust": {"name": "median"}}, {"name": "ditto"}]
)
def test_changed_or_dropped_runs_are_refused_until_the_advised_command_removes_them(make, entry):
    run(make(None, ["fedavg", "fedprox"], seeds=[1, 2], **SMALL))

    with pytest.raises(ExperimentError, match="To discard the runs") as refusal:
        make(None, ["fedavg", entry], seeds=[1, 2], **SMALL)
    subprocess.run(["sh", "-c", re.search("`(rm .*)`", str(refusal.value))[1]], check=True)

    new = played(make(None, ["fedavg", entry], seeds=[1, 2], **SMALL))
    assert new == {f"{entry['name']}-alpha0.5-seed{seed}" for seed in (1, 2)}


def test_another_strength_of_an_attack_is_another_run(make):
    run(make(None, ["fedavg"], attack={"name": "noise"}, **SMALL))

    with pytest.raises(ExperimentError, match=r"`rm -r \S+/fedavg-alpha0.5-seed1`"):
        make(None, ["fedavg"], attack={"name": "noise", "strength": 2}, **SMALL)


@pytest.mark.parametrize(("recorded", "named"), [(None, "an earlier version of bflnode"), ("torch 1.0\n", "torch 1.0")])
def test_a_run_of_other_software_is_resumed_but_not_reused(make, recorded, named):
    folder = run(make(None, ["fedavg"], **SMALL), stop_after=1)
    (file,) = folder.path.glob("runs/*/versions.txt")
    file.unlink() if recorded is None else file.write_text(recorded)

    assert describe(run(make(None, ["fedavg"], **SMALL)))["state"] == "done"
    with pytest.raises(ExperimentError, match=f"because fedavg-alpha0.5-seed1 ran with {named}: choose another folder"):
        make(None, ["fedavg"], seeds=[1, 2], **SMALL)


def test_a_recipe_is_reused_unless_it_loads_its_own_data(make, recipe, tmp_path):
    run(make(None, ["fedavg"], recipe=recipe(), **SMALL))
    assert played(make(None, ["fedavg"], recipe="net", seeds=[1, 2], **SMALL)) == {"fedavg-alpha0.5-seed2"}

    with (tmp_path / "net" / "recipe.py").open("a") as file:
        file.write("def load_data(path, split): ...\n")
    with pytest.raises(ExperimentError, match="its recipe loads its own data"):
        make(None, ["fedavg"], recipe="net", seeds=[1, 2, 3], **SMALL)


def test_a_changed_initial_model_is_not_mixed_with_earlier_runs(make, tmp_path):
    from bflnode.fl.models.architectures import architecture

    def begun(weights, seeds):
        (tmp_path / "start.safetensors").write_bytes(architecture("mlp/1x8x8/10").initial_weights(weights))
        return run(make(None, ["fedavg"], clients=4, seeds=seeds, rounds=1, task={"initial": "start.safetensors"}))

    begun(1, [1])
    with pytest.raises(ExperimentError, match=r"the task\.initial has changed"):
        begun(2, [1, 2])


@pytest.mark.parametrize("imports", ["", "from beside import RATE\n"])
def test_a_moved_folder_resumes_with_its_copy_of_the_rules(make, tmp_path, imports):
    (tmp_path / "beside.py").write_text("RATE = 1")
    whole = run(make(imports + MINE, into="whole", **SMALL))
    folder = run(make(imports + MINE, **SMALL), stop_after=1)
    moved = shutil.move(folder.path, tmp_path / "elsewhere")
    for name in ("rules.py", "beside.py"):
        (tmp_path / name).unlink()

    assert column(run(open_folder(moved)), "rounds.csv", "head") == column(whole, "rounds.csv", "head")


def test_running_a_moved_file_again_finds_its_paths_at_the_new_place(make, tmp_path):
    folder = run(make(MINE, **SMALL), stop_after=1)
    folder.save_metadata(source=str(tmp_path / "gone"))

    assert make(MINE, **SMALL).source == tmp_path


def test_an_impossible_partition_is_refused_before_the_first_run_and_the_advice_works(make, monkeypatch):
    monkeypatch.setattr("bflnode.fl.data.partition.MAX_DRAWS", 20)
    settings = {"rounds": 1, "clients": 20, "alphas": [0, 0.01]}
    folder = make(None, ["fedavg"], **settings)

    with pytest.raises(ExperimentError, match=r"alpha 0.01, seed 1: 20 draws .* set data\.top_up = true"):
        run(folder)

    assert not rows(folder, "rounds.csv")
    folder = run(make(None, ["fedavg"], data={"samples": 240, "top_up": True}, **settings))
    assert min(map(int, column(folder, "clients.csv", "samples", alpha=0.01))) == 10


def test_classes_per_client_are_named_in_the_report(make):
    folder = run(make(None, ["fedavg"], rounds=1, data={"samples": 240, "classes_per_client": 2}))

    write_report([folder], folder.path, with_plots=False)
    text = (folder.path / "report.md").read_text()
    assert ("2 classes per client" in text, "IID" in text) == (True, False)
    assert {recalls.count("-") for recalls in column(folder, "measures.csv", "post_recalls")} == {8}
    with pytest.raises(ExperimentError, match="alphas is for a Dirichlet partition"):
        make(None, ["fedavg"], alphas=[0.5], data={"classes_per_client": 2})
