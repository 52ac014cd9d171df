"""Drafting, reusing and waiting for a study's tasks, on the chain of a stopped node."""

import tarfile
import tomllib

import numpy as np
import pytest

from bflnode.consensus.chain.transaction import TaskCancel
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import TOKEN, Hash
from bflnode.node.config.account_names import add_names
from bflnode.node.queries.reader import HomeReader
from bflnode.node.studies import publication
from bflnode.node.studies import task as task_module
from bflnode.studies import (
    AnalysisFailed,
    InferenceError,
    PublicationError,
    SettingsError,
    StudyError,
    UnreachableError,
    connect,
)
from tests.consensus.economy.contract_harness import REQUESTER, accept, network
from tests.installation import ROOT
from tests.node.command_line import read, run
from tests.node.stored_homes import home_of

DICTIONARY = ROOT / "examples/colon/dictionary.toml"
MODEL = "Surv(days, status == dead) ~ arm"


def study_on(root, harness, actor=REQUESTER, **settings):
    """A study, and the list of the lines that it reports."""
    lines = []
    return connect(home_of(root, harness, actor).root, report=lines.append).study(
        "colon", DICTIONARY, **settings
    ), lines


@pytest.fixture(scope="module")
def study(tmp_path_factory):
    harness = network()
    harness.wait(100)
    return study_on(tmp_path_factory.mktemp("idle") / "home", harness)[0]


def published(plan):
    """A chain on which the validators have accepted the plan's task."""
    harness = network()
    harness.registers = False
    sent = harness.sign(REQUESTER, plan._request()._draft().body, nonce=harness.nonce(REQUESTER))
    harness.block(sent)
    harness.task_id = Hash(sent.id)
    accept(harness)
    return harness


@pytest.fixture
def running(monkeypatch):
    monkeypatch.setattr(HomeReader, "is_running", True)


def test_a_dry_run_equals_that_of_the_same_task_file(study, tmp_path):
    (tmp_path / "task.toml").write_text(
        f'name = "paper"\nschema = "{DICTIONARY}"\nreward = 2\n[[analyses]]\nanalysis = "cox"\nformula = "{MODEL}"\n'
        'report_times = [365, 730]\n[[analyses]]\nanalysis = "describe"\ncolumns = ["age"]\n'
    )
    plan = study.plan("paper", reward=np.int64(2)).cox(MODEL, report_times=np.array([365, 730]), by=None)
    quote = plan.describe(("age",)).dry_run()

    assert quote.details == read("task", "publish", tmp_path / "task.toml", "--dry-run", "--home", study.node.home.root)
    assert (quote.name, quote.cost, quote.obstacle, quote.existing) == (
        "paper",
        quote.details["cost"] / TOKEN,
        "",
        None,
    )
    assert f"{quote.cost:.6f} tokens" in repr(quote)


def test_a_default_name_follows_the_analyses_and_the_budget_but_not_the_reward(study):
    plans = [study.plan(**settings).describe(["age"]) for settings in ({}, {"reward": 1}, {"epsilon": 1})]
    first, paid, private, other = (plan.dry_run() for plan in (*plans, study.plan().describe(["sex"])))

    assert first.name == paid.name
    assert len({first.name, private.name, other.name}) == 3
    assert private.details["privacy"].startswith("epsilon 1")


def test_a_cell_that_adds_analyses_can_run_twice(study):
    plan = study.plan()
    for terms in ("arm", "arm + sex"):
        plan.describe(["age"]).cox(f"Surv(days, status == dead) ~ {terms}", name="model")

    assert [note for note in plan.dry_run().details["notes"] if note.startswith("Analysis ")] == [
        "Analysis describe: describe, age",
        "Analysis model: cox, Surv(days, status == dead) ~ arm + sex",
    ]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda study: study.cox(f"{MODEL} + exp(age)"), r"formula: position 36 \(at 'exp"),
        (lambda study: study.plan().linear("age ~ sx"), "position 7.*sex"),
        (lambda study: study.cox(MODEL, subet="age > 60"), "did you mean `subset`"),
        (lambda study: study.cox(MODEL, dry_run=True), r"\.dry_run\(\)"),
        (lambda study: study.cox(MODEL, epsilon=1), "epsilon"),
        (lambda study: study.cox(MODEL, reward=-1), "reward: "),
        (lambda study: study.cox(MODEL, times=[365]), "report_times"),
        (lambda study: study.cox(MODEL, weights={"propensity": "none"}), "neither an analysis of this plan"),
        (lambda study: study.plan().describe(epsilon=1), r"give it to plan\(\)"),
        (lambda study: study.plan(subset="age > 60"), "give it to each analysis"),
        (lambda study: study.plan().publish(), "the plan is empty"),
        (lambda study: study.node.study("other"), "no registered table"),
        (lambda study: study.node.study("other", "absent.toml"), "absent.toml: No such file"),
        (lambda study: study.node.study("other", {"columns": {"age": 3}}), "age"),
    ],
)
def test_a_mistake_raises_with_its_cause(study, call, message):
    with pytest.raises(SettingsError, match=message):
        call(study)


def test_a_dictionary_comes_from_a_file_its_content_or_the_registered_table(tmp_path):
    harness = network()
    harness.wait(100)
    node = study_on(tmp_path / "home", harness)[0].node
    rows = (f"Obs,F,{40 + row},no,no,{row % 5},{100 * row + 1},dead" for row in range(40))
    (tmp_path / "site.csv").write_text("\n".join(["arm,sex,age,obstruction,adherence,nodes,days,status", *rows]))
    run("data", "add", "patients", tmp_path / "site.csv", "--schema", DICTIONARY, "--home", node.home.root)
    sources = (DICTIONARY, tomllib.loads(DICTIONARY.read_text()), None)

    assert len({node.study("colon", source).plan().cox(MODEL).dry_run().name for source in sources}) == 1


def test_only_a_home_can_be_connected(tmp_path):
    for place, message in ((tmp_path, "is not the home of a node"), ("http://127.0.0.1:1", "instead of a URL")):
        with pytest.raises(StudyError, match=message):
            connect(place)


def test_publishing_needs_a_running_node(study):
    with pytest.raises(UnreachableError, match="no node runs"):
        study.cox(MODEL)


@pytest.mark.usefixtures("running")
def test_a_task_that_the_chain_would_refuse_is_not_sent(study):
    with pytest.raises(PublicationError, match=r"insufficient-funds.*lower rounds or reward"):
        study.cox(MODEL, reward=1000)


@pytest.mark.usefixtures("running")
def test_only_another_name_query_or_requester_pays_again(study, tmp_path, monkeypatch):
    def pay(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(publication, "publish_draft", pay)
    harness = published(study.plan("first").cox(MODEL))
    own, lines = study_on(tmp_path / "own", harness)

    assert own.cox(MODEL, name="first").id == harness.task_id.hex()
    assert own.plan("first").cox(MODEL).dry_run().cost == 0
    assert [line.split()[0] for line in lines] == ["Reusing"]
    assert own.cox(MODEL, name="first", participants=3).id == harness.task_id.hex()
    assert "keeps its own settings" in lines[-1]
    other, _ = study_on(tmp_path / "other", harness, 0)
    for one, formula, name in ((own, MODEL, "second"), (own, f"{MODEL} + sex", "first"), (other, MODEL, "first")):
        with pytest.raises(KeyboardInterrupt):
            one.cox(formula, name=name)
    assert lines[-2].startswith("Kept on the chain for good: each site's participation")
    assert "does not pay twice" in lines[-1]


def test_waiting_names_the_missing_sites_and_can_be_resumed(study, tmp_path, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    harness = published(study.plan("first").cox(MODEL))
    own, lines = study_on(tmp_path / "home", harness)
    task = own.node.task("first")
    with pytest.raises(UnreachableError, match="lacks the result of task first"):
        task.wait()

    add_names(own.node.home, {"north": account_text(harness.keys[0].account)})
    monkeypatch.setattr(HomeReader, "is_running", True)
    with pytest.raises(TimeoutError, match=r"0 of 4 sites have registered.*approve 1 --exact` at .*north \("):
        task.wait(timeout=0)
    monkeypatch.setattr(task_module, "time", type("Clock", (), {"monotonic": float, "sleep": interrupt}))
    with pytest.raises(KeyboardInterrupt):
        task.wait()
    assert lines == [f"first: {task.progress()}", lines[1]]
    assert "connect(home).task(1).wait()" in lines[1]
    assert [one.id for one in own.node.tasks()] == [task.id]


def test_a_cancelled_task_fails_and_is_not_published_again(study, tmp_path):
    harness = published(study.plan().cox(MODEL))
    harness.block(harness.sign(REQUESTER, TaskCancel(harness.task_id), nonce=harness.nonce(REQUESTER)))
    task = study_on(tmp_path / "home", harness)[0].cox(MODEL)

    with pytest.raises(AnalysisFailed, match="give another name") as raised:
        task.wait()
    assert (task.status, raised.value.failure) == ("cancelled", "ended_early")


def test_only_an_analysis_can_be_opened(study):
    for reference, message in ((0, "trains a model"), ("absent", "absent")):
        with pytest.raises(StudyError, match=message):
            study.node.task(reference)


def test_an_analysis_of_an_earlier_release_opens_from_a_stopped_home(tmp_path):
    with tarfile.open(ROOT / "tests/compat/frozen/4/studies.tar.xz") as archive:
        archive.extractall(tmp_path)
    home = next(path.parents[1] for path in tmp_path.glob("**/north/config/genesis.json"))
    fit = connect(home).task("odds").wait()

    assert fit.params.to_dict() == {one["term"]: one["coef"] for one in fit.findings["coefficients"]} != {}
    assert "odds ratio" in str(fit.summary())
    with pytest.raises(InferenceError, match="edition 5"):
        fit.cov_params()
