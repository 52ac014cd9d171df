"""`found --schema TRIAL` and `task publish TRIAL`, on a stopped home. tests/partitions runs them on a network."""

import random
import shlex
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from PIL import Image

from bflnode.consensus.chain.edition import LATEST_EDITION, rules_of
from bflnode.consensus.chain.terms import task_files, terms_in_force
from bflnode.fl.data.samples import load_shard
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.fl.tables.views.derivation import derivation
from bflnode.node.cli.training import task_publish
from bflnode.node.config.home import Home
from tests.node.command_line import complaint, read, run
from tests.node.testnets.auto.trials import created, task_of

TABLE = ("--data", "patients.csv", "-v", 3)
ILL = (*TABLE, "--outcome", "state")
PUBLISH = ("task", "publish", "--dry-run", "--home", "north", "--set", "participants=3")
WEEK_MS = 7 * 86_400_000


@pytest.fixture(autouse=True)
def data(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    generator = random.Random(1)
    rows = [
        f"p{row // 2},{generator.gauss(60, 9):.1f},{generator.gauss(9, 3):.1f},{generator.choice('abc')},"
        f"{generator.choice(['ill', 'well'])}"
        for row in range(240)
    ]
    Path("patients.csv").write_text("\n".join(["person,age,stay,ward,state", *rows]))


@pytest.fixture
def drafts(monkeypatch):
    """The tasks that `task publish` has drafted."""
    found, draft = [], task_publish.draft_for_chain
    monkeypatch.setattr(task_publish, "draft_for_chain", lambda *given: found.append(draft(*given)) or found[-1])
    return found


def write_photos():
    for number in range(60):
        path = Path("photos", "abc"[number % 3], f"{number}.png")
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (16, 16), (4 * number, 0, 0)).save(path)
    return ("--data", "photos", "-v", 3)


def found(*options, schema="trial"):
    done = run("found", "--name", "north", "--home", "north", "--schema", schema, *options)
    assert done.exit_code == 0, done.output
    return done


def comparable(specification, terms):
    """A task without its seed, its reward, its deadlines and its minimum of sites."""
    terms = terms_in_force(terms, rules_of(LATEST_EDITION))
    return replace(specification, initial_model=bytes(32), reward=1, deadlines=None, clients_min=1), terms


def follow(message, option):
    """The option that a message advises."""
    return shlex.split(message[message.rindex(f"--set {option}") :])[:2]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--outcome state --unit person",
        "--outcome stay --cut 8 --architecture trees --rounds 5",
        *(
            pytest.param(options, marks=pytest.mark.release)
            for options in (
                "--outcome state --architecture auto",
                "--outcome state --architecture gam",
                "--outcome stay",
                "--outcome ward --event b",
                "--outcome state --epsilon 0 --solver gradient --learning-rate 0.1",
                "--outcome state --analysis logistic",
                "--outcome state --event ill --time stay --analysis cox",
            )
        ),
    ],
)
def test_a_table_trial_gives_the_dictionary_and_the_same_task(options, drafts):
    task = task_of(created("trial", *TABLE, *options.split()))

    shown = found("--data", "patients.csv").stderr
    read(*PUBLISH, "trial")

    (draft,) = drafts
    assert comparable(draft.body.specification, draft.body.terms) == comparable(task.specification, task.terms)
    assert draft.body.specification.deadlines.registration_ms == WEEK_MS
    stored = load_shard(Home(Path("north")).shard)
    assert len(stored.train) + len(stored.test) == 240
    assert stored.unit == "person"
    assert derivation(Schema.from_bytes(stored.schema), Schema.from_bytes(draft.schema)).filters == ()
    assert "Every invited member receives it" in shown
    assert "age = { centre = " in shown


@pytest.mark.slow
def test_a_trial_is_published_for_named_sites():
    created("trial", *ILL)
    found()

    plan = read("task", "publish", "trial", "--dry-run", "--home", "north", "--set", 'sites=["north"]')

    assert plan["participants"] == [1, 1, 1]
    assert plan["start"].endswith("It is only for north, and leaves out no member.")


@pytest.mark.slow
def test_other_images_than_the_trials_keep_its_person_column():
    rows = (f"{number}.png,{'abc'[number % 3]},m{number}" for number in range(60))
    Path("sheet.csv").write_text("\n".join(("file,label,code", *rows)))
    created("trial", *write_photos(), "--labels", "sheet.csv", "--unit", "code")
    shutil.copytree("photos", "more")
    found("--data", "more", "--labels", "sheet.csv")
    assert load_shard(Home(Path("north")).shard).unit == "code"


@pytest.mark.release
@pytest.mark.parametrize("kind", ["sites", "data", "encoder"])
def test_an_image_trial_gives_the_same_task(kind, drafts, tmp_path, monkeypatch):
    options = write_photos()
    if kind == "sites":  # its rounds are the default of a founding task
        for site in "abc":
            shutil.copytree("photos", f"sites/{site}")
        options = ("--sites", "sites")
    elif kind == "encoder":
        from tests.fl.encoders.tiny import install_tiny

        options += ("--encoder", install_tiny("resnet", tmp_path / "store", monkeypatch).name)
    task = task_of(created("trial", *options))

    assert "needs no data dictionary" in found("--data", "photos").stderr
    read(*PUBLISH, "trial")

    (draft,) = drafts
    assert comparable(draft.body.specification, draft.body.terms) == comparable(task.specification, task.terms)


@pytest.mark.release
def test_own_code_is_published_only_as_the_trial_ran_it(drafts):
    from tests.node.tasks.test_modules import IMAGE_MODEL, module_recipe

    module_recipe(Path("code"), IMAGE_MODEL)
    task = task_of(created("trial", *write_photos(), "--recipe", "code"))
    found()
    Path("trial/_initial.safetensors").unlink()  # it was built with a site's data

    read(*PUBLISH, "trial")
    assert drafts[0].body.specification.architecture == task.specification.architecture

    with Path("code/recipe.py").open("a") as file:
        file.write("# changed\n")
    refusal = complaint(run(*PUBLISH, "trial"), 1)
    assert "changed since the trial" in refusal
    read(*PUBLISH, "trial", *follow(refusal, "recipe"))


@pytest.mark.slow
def test_the_validation_set_and_the_files_of_a_trial_are_never_published(drafts):
    shutil.copy("patients.csv", "public.csv")
    created("trial", *ILL, "--pay", "shapley", "--epsilon", 0)
    found()
    Path("link.npz").symlink_to("trial/node0/data/shard.npz")

    assert "validation set is part of your data, and is never published" in complaint(run(*PUBLISH, "trial"), 1)
    for option in ("validation=trial/node0/data/shard.npz", "validation=npz:link.npz", "initial=trial/genesis.json"):
        assert "in the trial's folder" in complaint(run(*PUBLISH, "trial", "--set", option), 1)
    assert drafts == []
    for home in Path("trial").glob("node*"):
        shutil.rmtree(home)
    assert read(*PUBLISH, "trial", "--set", "validation=public.csv")["pay"] == "shapley"
    assert read(*PUBLISH, "trial", "--set", "pay=bfln")["pay"] == "bfln"
    assert set(task_files(drafts[1].body.specification, drafts[1].body.terms)) <= {
        "initial model",
        "schema",
        "manifest",
    }


@pytest.mark.slow
def test_the_network_file_serves_too_and_the_trials_own_attendance_is_ignored():
    attendance = ("--set", "participants=3", "--set", "min_participants=2", "--set", "times.registration=5")
    created("trial", *ILL, "--unit", "person", *attendance)
    shown = found("--data", "patients.csv", "--exclude", "ward", schema="trial/network.toml").stderr
    assert ("column person identifies a person" in shown, "ward" in shown) == (True, False)
    assert "only one member" in complaint(run(*PUBLISH[:-2], "trial"), 1)

    done = run(*PUBLISH[:-1], "participants=5", "trial/network.toml")

    plan = " ".join(done.stdout.split())
    assert "starts once 5 have registered, or after 7.0 days (times.registration) with 4" in plan
    assert "min_participants and times.registration applied only to its own nodes" in plan
    assert "The task's schema, from the trial. Every member receives it" in done.stderr
    other = read(*PUBLISH[:-1], "participants=5", "--name", "other", "--set", "outcome=state")
    assert "or after 10.0 min (times.registration) with 4" in other["waiting"]

    Path("start.safetensors").touch()
    Path("copy.toml").write_text('initial = "start.safetensors"\n' + Path("trial/network.toml").read_text())
    refusal = complaint(run(*PUBLISH, "copy.toml"), 1)
    assert follow(refusal, "initial") == ["--set", f"initial={Path('start.safetensors').absolute()}"]


def test_another_folder_or_other_data_is_refused_before_a_home_is_made():
    created("trial", *ILL)
    write_photos()
    founding = ("found", "--name", "north", "--home", "north", "--schema")

    assert "not the folder of a trial" in complaint(run(*founding, "photos"), 1)
    assert "learnt from a table" in complaint(run(*founding, "trial", "--data", "photos"), 1)
    assert not Path("north").exists()
    found()
    assert "not the folder of a trial" in complaint(run(*PUBLISH, "photos"), 1)


@pytest.mark.slow
def test_an_image_trial_is_published_with_the_classes_of_other_sites():
    created("trial", *write_photos())
    found("--data", "photos")

    assert any("only the 3 classes of your dataset" in note for note in read(*PUBLISH, "trial")["notes"])
    plan = read(*PUBLISH, "trial", "--set", 'classes=["a", "b", "c", "d"]')
    assert (plan["architecture"][-2:], plan["class_names"]) == ("/4", list("abcd"))


@pytest.mark.release
def test_a_text_trial_gives_the_same_task_and_founding_says_when_to_import_texts(drafts, tmp_path, monkeypatch):
    from tests.fl.encoders.tiny import install_tiny

    rows = (f"{'ab'[row % 2]},part {row} was running far too hot" for row in range(120))
    Path("texts.csv").write_text("\n".join(["label,note", *rows]))
    encoder = install_tiny("bert", tmp_path / "store", monkeypatch).name
    options = ("--data", "texts.csv", "--outcome", "label", "--text", "note", "--encoder", encoder, "-v", 3)
    task = task_of(created("trial", *options))

    refused = run("found", "--name", "north", "--home", "north", "--schema", "trial", "--data", "texts.csv")
    assert "leave out --data" in complaint(refused, 1)
    found()
    read(*PUBLISH, "trial")

    assert comparable(drafts[0].body.specification, drafts[0].body.terms) == comparable(task.specification, task.terms)
