"""Sites score their three models after a task, serve the best one, and say when a model is old, damaged or gone."""

import json
import re
import shlex
import shutil
import subprocess
from html import unescape
from pathlib import Path

import numpy as np
import pytest
import torch
import trio

import bflnode
from bflnode.consensus.chain.transaction import Slot
from bflnode.fl.data.samples import as_float, load_shard
from bflnode.fl.serving import baseline
from bflnode.fl.serving.baseline import fit_baseline
from bflnode.node.actions.prediction.local_models import own_data
from bflnode.node.api.errors import ForbiddenError, InspectionError, ParameterError
from bflnode.node.api.pending.work import ALL_WORK
from bflnode.node.config.home import Home
from bflnode.node.diagnosis.data_faults import data_faults
from bflnode.node.duties import final_scoring, personalisation
from bflnode.node.findings.label_warnings import record_warning
from bflnode.node.models.model_files import content_id
from bflnode.node.models.model_records import has_records
from bflnode.node.models.postponement import postpone
from bflnode.node.models.stored_models import stored_models
from bflnode.node.privacy.datasets.store import DatasetStore
from bflnode.node.reports.comparison_text import lead_text, score_and_baseline, verdict_text
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.public import PublicMethods
from bflnode.node.rpc.server import encoded
from bflnode.node.studies.training_tables import final_table
from tests.answer_types import faults
from tests.node.command_line import read, run
from tests.node.dashboard.test_public_pages import visitor
from tests.node.networks import eventually
from tests.node.nodes import running, until_done, until_finished
from tests.node.rpc.test_public_fields import ANSWERS, withheld_values
from tests.ready_python import ready_python
from tests.screens import one_screen

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cached_baselines")]

ROUNDS = 3

LINEAR_TASK = "--set solver=gradient --set local_training=regularised --architecture linear --epsilon 0"


def write_table(path, rows, seed):
    """The risk is high at both ends of a symmetric column, so a linear model learns nothing."""
    values = np.random.default_rng(seed).normal(size=rows // 2).round(2)
    pairs = ((person, sign * value) for person, value in enumerate(values) for sign in (1, -1))
    lines = (f"P{seed}-{person},{value},{'ill' if abs(value) > 0.7 else 'well'}\n" for person, value in pairs)
    path.write_text("patient,a,outcome\n" + "".join(lines))


async def scored(node, task=""):
    """The node's final scores, once the task has no pending work."""
    methods = RpcMethods(node, "")
    await until_finished([node], ALL_WORK, (await methods.call("model", {"task": task}))["task"])
    site = (await methods.call("model", {"task": task}))["site"]
    assert await methods.call("verdict", {"task": task}) == site["verdict"]
    return site


async def train(folder):
    """Run the task at two sites, and copy east's models of round 1 to `backup`."""
    (folder / "sites").mkdir()
    write_table(folder / "sites" / "east.csv", 700, seed=1)
    write_table(folder / "sites" / "west.csv", 150, seed=3)
    write_table(folder / "new.csv", 20, seed=2)
    settings = shlex.split(f"--outcome outcome --unit patient --rounds {ROUNDS} {LINEAR_TASK}")
    made = run("testnet", "init", "--sites", folder / "sites", *settings, "-o", folder / "net")
    assert made.exit_code == 0, made.output
    home, keep = Home(folder / "net" / "east"), personalisation.keep_personal_model

    def keep_and_back_up(store, slot, *arguments):
        keep(store, slot, *arguments)
        if (store.home, slot.number) == (home, 1):
            shutil.copytree(home.own_models, folder / "backup", ignore=shutil.ignore_patterns("*.pending*"))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(personalisation, "keep_personal_model", keep_and_back_up)
        async with running([home, Home(folder / "net" / "west")]) as nodes:
            await until_done(nodes)
            await scored(nodes[0])
            assert nodes[0].journal.entries()[-1].comparison
            await eventually(lambda: len(stored_models(home, "personalised")) == 1)


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("scored")
    trio.run(train, folder)
    return folder


@pytest.fixture
def home(trained, tmp_path, monkeypatch):
    shutil.copytree(trained, tmp_path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BFLNODE_HOME", str(tmp_path / "net" / "east"))
    read("data", "withdraw", "--confirm-list", "--yes")
    return Home(tmp_path / "net" / "east")


def predict(*options):
    return read("model", "predict", "new.csv", *options)


def refusal(*arguments):
    result = run("model", *arguments)
    assert result.exit_code, result.output
    return result.stderr


def identity(score):
    return {key: score[key] for key in ("kind", "id", "round", "class_rates")}


def test_each_score_belongs_to_the_model_that_its_command_gives(home):
    scores = [one for one in read("model", "list", "--scores")["scores"] if "predict" in one["command"]]
    test = load_shard(own_data(home, predict())).test
    assert [one["kind"] for one in scores] == ["global", "personalised", "local-only"]
    for score in scores:
        predicted = read(*shlex.split(score["command"].replace("FILE", "new.csv"))[1:])
        assert predicted["applied"] == identity(score)
        assert read("model", "eval", "--which", score["kind"])["metrics"] == score["metrics"]
        model = bflnode.load_model(home.root, which=score["kind"])
        loss = torch.nn.functional.cross_entropy(model(torch.tensor(as_float(test.inputs))), torch.tensor(test.labels))
        assert (loss.item(), score["id"] in model.origin) == (pytest.approx(score["metrics"]["loss"], abs=1e-5), True)


@pytest.mark.parametrize("loss", ["scores", "model"])
def test_evaluation_boosts_only_without_a_current_and_intact_baseline(home, monkeypatch, loss):
    calls, tune = [], baseline.tuned_boosting
    monkeypatch.setattr(baseline, "fit_baseline", fit_baseline)  # without the tests' cache
    monkeypatch.setattr(baseline, "tuned_boosting", lambda folds: calls.append(folds) or tune(folds))
    stored = read("model", "eval", "--which", "personalised")["comparison"]
    assert (stored["best_alone"]["model"], len(calls)) == ("boosting", 0)
    [path] = home.own_models.glob("*.scores") if loss == "scores" else [stored_models(home, "local-only")[0].path]
    path.write_bytes(path.read_bytes()[:-1])
    assert (read("model", "eval", "--which", "personalised")["comparison"], len(calls)) == (stored, 1)


def test_the_global_model_has_its_own_verdict_and_counts_by_class(home):
    site = read("model", "list", "--scores")
    truth = load_shard(own_data(home, predict())).test
    labels = np.array(truth.class_names)[truth.labels]
    logits = bflnode.load_model(home.root, which="global")(torch.tensor(as_float(truth.inputs)))
    is_right = logits.argmax(1).numpy() == truth.labels

    score, found = site["scores"][0], site["global_verdict"]
    assert score["class_samples"] == {name: (labels == name).sum() for name in ("ill", "well")}
    assert score["class_correct"] == {name: is_right[labels == name].sum() for name in ("ill", "well")}
    assert (found["model"], found["outcome"], found["obstacle"]) == ("global", "worse", "")


def test_the_best_model_is_served_and_named_but_exported_only_by_name(home):
    [local] = stored_models(home, "local-only")
    told = run("model", "predict", "new.csv", "-o", "out.csv").stderr
    assert f"applied: local-only model {local.id} of round {ROUNDS}" in Path("out.csv").read_text()
    with visitor(home) as browser:
        pages = [browser.get(address).text for address in ("/me", "/tasks/0")]
    for text in told, run("model", "list").output, *pages:
        assert "paired test, at the 20 % level" in " ".join(text.split())
        assert "no better than a constant prediction" in text
        assert "may be wrong" not in text
        assert "own model does better" in " ".join(text.split())
    assert "give --which local-only" in refusal("get", "--which", "best", "-o", "model")
    assert read("model", "get", "--prior", "-o", "model")["applied"]["kind"] == "personalised"
    assert "not the model in service" in run("model", "get", "-o", "shared").stderr
    assert "not the model in service" not in run("model", "get", "--which", "global", "-o", "global").stderr
    assert "chooses the model by itself" in refusal("predict", "new.csv", "--which", "global", "--cluster", 0)


def test_the_advised_exports_predict_in_a_new_process_without_the_home(home):
    for name, command in {"shared": ("model", "get"), "result": ("task", "result", 0)}.items():
        identifier = read(*command, "-o", name)["id"]
        read(*command, "--raw", "-o", "bare", "--force")
        assert bflnode.load_model(name).id == content_id(Path("bare").read_bytes()) == identifier
    with pytest.raises(ValueError, match="`bflnode model export`"):
        bflnode.load_model("bare")
    advised = re.findall("`bflnode (model export .*?)`", refusal("export", "-o", "my model", "--home", home.root))
    assert not Path("my model").exists()
    expected = {"local-only": predict(), "personalised": predict("--which", "personalised")}
    for line, (kind, answer) in zip(advised, expected.items(), strict=True):
        done = run(*shlex.split(line), BFLNODE_HOME="elsewhere")
        assert (done.exit_code, "do not share it" in done.stdout, answer["applied"]["kind"]) == (0, True, kind)
        Path("my model").rename(kind)
    shutil.rmtree("net")
    Path("use.py").write_text(
        "import sys, bflnode\n"
        "models = map(bflnode.load_model, sys.argv[1:])\n"
        "print([model(model.read('new.csv')).softmax(1).tolist() for model in models])\n"
    )

    found = subprocess.run([ready_python(), "use.py", *expected], capture_output=True, text=True, check=True).stdout

    probabilities = [[one["probabilities"] for one in answer["predictions"]] for answer in expected.values()]
    assert np.array(json.loads(found)) == pytest.approx(np.array(probabilities), abs=1e-5)


def test_a_round_s_label_finding_is_shown_with_every_model_until_the_labels_are_confirmed(home):
    task, finding = bytes.fromhex(read("task", "show", "0")["id"]), "it confuses 'cat' with 'dog'"
    record_warning(home, Slot(task, ROUNDS, 0), DatasetStore.of(home).recipe_version("shard"), finding)

    def are_warned():
        commands = [[], ["eval"], ["predict", "new.csv"], ["predict", "new.csv", "--which", "local-only"]]
        return {finding in " ".join(run("model", *words).output.split()) for words in commands}

    assert are_warned() == {True}
    assert "Next step: check the labels" in one_screen("model")
    read("data", "labels", "shard", "--confirm")
    assert are_warned() == {False}


def test_every_report_gives_the_same_next_step_and_no_trees_for_two_sites(home):
    site = read("model", "list", "--scores")
    advice = "gam learns curves and interactions, with differential privacy."
    assert site["next_step"]["reason"].endswith(advice)
    assert "trees" not in site["next_step"]["caution"]
    with visitor(home) as browser:
        texts = [browser.get(address).text for address in ("/me", "/tasks/0")]
    texts += [one_screen("model"), one_screen("journal"), *(run("model", name).stdout for name in ("use", "eval"))]
    texts += final_table({"east": site}, {}, {}, "").notes[-1:]
    for text in texts:
        assert " ".join(text.split()).count(advice) == 1, text


def views_of_the_verdict(home):
    """The stored verdict, after checking that the commands, the pages, Python and the reports all show it."""
    site = read("model", "list", "--scores")
    found = site["verdict"]
    sentence, figures = verdict_text(found), score_and_baseline((), found)
    with visitor(home) as browser:
        pages = {address: unescape(browser.get(address).text) for address in ("/", "/me", "/tasks", "/tasks/0")}
    commands = (["model"], ["model", "--full"], ["model", "eval"], ["journal"], ["journal", "--full"])
    texts = [run(*words).stdout for words in commands]
    texts.append(" ".join(final_table({"east": site}, {}, {}, "").notes))
    evidence = verdict_text(found, has_headline=False)
    assert "<h1>This site does better alone</h1>" in pages["/me"]
    assert (pages["/me"].count("better alone"), pages["/me"].count(evidence)) == (1, 1)
    for address in "/me", "/tasks/0":
        assert ("Final scores on" in pages[address], "Models after round" in pages[address]) == (True, False)
    for text in (" ".join(text.split()) for text in (*texts, pages["/tasks/0"])):
        assert text.count(sentence) == 1
        assert not re.search("No clear difference|Cannot tell|is better:|better alone", text.replace(sentence, ""))
    assert "worse: {}, alone {}".format(*figures) in " ".join(run("status").stdout.split())
    assert f"<b>{lead_text(found, as_change=True)}</b>" in pages["/"]
    for section in ("In task", "Model in service, from task", "Results in task", "Payout for round"):
        assert re.search(rf"{section} <a .*>0 \(.+\)</a>", pages["/me"])
    assert "{} (alone {})".format(*figures) in pages["/tasks"]
    assert site["against_alone"] == {key: found[key] for key in ("model", "metric", "federated", "alone")} | {
        "is_peak": False,
        "has_gain": False,
        "is_significant": True,
    }
    return found


async def test_all_views_show_one_verdict_also_after_pruning_and_a_restart(home, caplog):
    found = views_of_the_verdict(home)
    assert (found["outcome"], found["round"], found["is_final"]) == ("worse", ROUNDS, True)
    report = await trio.to_thread.run_sync(read, "testnet", "report", "net")
    assert (report["models"]["east"]["verdict"], report["sites"]["east"]["best_alone"]["better_alone"]) == (
        found,
        ["loss"],
    )

    entries = len(read("journal"))
    read("chain", "prune", "--keep-rounds", 1)
    assert len(read("journal")) < entries
    async with running([home]) as [node]:
        assert (await scored(node))["verdict"] == found
    assert views_of_the_verdict(home) == found
    next(home.own_models.glob("*.scores")).unlink()
    caplog.set_level("INFO", final_scoring.__name__)
    async with running([home]):
        await eventually(lambda: f"task 0: {verdict_text(found)}" in caplog.messages)
    shutil.rmtree(home.rounds)
    assert read("model", "list", "--scores")["verdict"] == found


async def test_a_stranger_gets_only_the_public_fields(home):
    asked, withheld = {"round": {"number": "latest"}, "block": {"reference": "latest"}}, set()
    async with running([home]) as [node]:
        methods = RpcMethods(node, "")
        for name, kind in ANSWERS.items():
            try:
                own = await methods.call(name, asked.get(name, {}))
            except InspectionError, ParameterError:  # it needs an argument, or another kind of task
                continue
            withheld |= withheld_values(own, kind)
            try:
                public = json.loads(encoded(await PublicMethods(methods.node, "").call(name, asked.get(name, {}))))
            except ForbiddenError:
                assert name == "model", "only a single site's model is refused"
                continue
            assert (list(faults(public, kind, name)), withheld_values(public, kind)) == ([], set())
        with pytest.raises(ForbiddenError, match="needs the RPC token"):
            await PublicMethods(methods.node, "").call("pending_work", {"start_baseline": True})
    assert withheld >= {("Model", "site"), ("Status", "accuracy")}


def test_evaluation_and_prediction_agree_and_say_that_scoring_may_change_the_model(home):
    def applied():
        commands = (("predict", "new.csv"), ("eval",), ("eval", "--data", "new.csv"))
        results = [run("model", *words, "--json") for words in commands]
        return {(json.loads(one.stdout)["applied"]["kind"], "not scored yet" in one.stderr) for one in results}

    assert applied() == {("local-only", False)}
    [scores] = home.own_models.glob("*.scores")
    scores.unlink()
    assert applied() == {("personalised", True)}
    assert "not scored yet" not in run("model", "eval", "--which", "personalised").stderr


@pytest.mark.parametrize("kind", ["personalised", "local-only"])
def test_one_changed_bit_is_refused_and_reported_by_doctor(home, kind):
    [stored] = stored_models(home, kind)
    content = bytearray(stored.path.read_bytes())
    content[-4] ^= 1
    stored.path.write_bytes(content)
    assert "is damaged" in refusal("predict", "new.csv", "--which", kind)
    assert "is damaged" in read("model", "list", "--scores")["cautions"][-1]
    assert "is damaged" in run("model", "list").stderr
    assert [kind in fault.text for fault in data_faults(home) if fault.kind == "model"] == [True]
    assert predict("--no-memory")["applied"]["kind"] == "shared"
    stored.path.unlink()
    assert predict()["applied"]["kind"] != kind


def test_own_models_are_pruned_only_on_request_and_their_fingerprints_stay(home):
    files = {one.path for kind in ("personalised", "local-only") for one in stored_models(home, kind)}
    keys = [f"{path.name}.{path.stat().st_mtime_ns}" for path in files]
    assert read("chain", "prune")["own_models"] == []
    assert run("chain", "prune", "--own-models", 0, "--own-models", "unknown").exit_code == 1
    dry = read("chain", "prune", "--own-models", 0, "--dry-run")
    assert dry["own_size_bytes"] == sum(path.stat().st_size for path in files)
    assert "removed 2 of this site's own models" in run("chain", "prune", "--own-models", 0).stdout
    assert not any(map(Path.exists, files))
    assert all(has_records(home, key) for key in keys)
    assert "was pruned" in predict()["cautions"][0]


def test_own_models_are_not_pruned_while_a_baseline_is_postponed(home):
    postpone(home, bytes.fromhex(read("task", "show", 0)["id"]), "local-only")
    refused = run("chain", "prune", "--own-models", 0)
    assert (refused.exit_code, "has unfinished models" in refused.stderr) == (1, True)
    assert stored_models(home, "personalised")


async def test_an_early_backup_is_named_and_scored_again_for_the_owner_only(home):
    shutil.rmtree(home.own_models)
    assert "personalised model is missing" in predict()["cautions"][0]
    shutil.copytree("backup", home.own_models)
    early = predict()
    assert f"from round 1, but the task has reached round {ROUNDS}" in early["cautions"][0]
    async with running([home]) as [node]:
        site = await scored(node)
        public = PublicMethods(node, "")._queries.model()
    assert early["applied"] in map(identity, site["scores"])
    assert (early["applied"]["round"], site["served"]) == (1, "local-only")
    assert ("site" in public, public["cautions"], early["applied"]["id"] in str(public)) == (False, [], False)


async def test_a_withdrawal_deletes_models_and_scores_and_prediction_says_so(home):
    before = predict()["applied"]
    await trio.to_thread.run_sync(read, "data", "withdraw", *(f"P1-{person}" for person in range(30)), "--yes")
    assert list(home.own_models.iterdir()) == []
    assert (predict()["applied"]["kind"], "A withdrawal has deleted" in predict()["cautions"][0]) == ("shared", True)
    assert "no personalised model" in refusal("predict", "new.csv", "--which", "personalised")
    async with running([home]) as [node]:
        await scored(node)
    assert (predict()["applied"]["kind"], predict()["applied"]["id"] == before["id"]) == ("local-only", False)
    shutil.copytree("backup", home.own_models, dirs_exist_ok=True)
    assert "from before a withdrawal" in predict()["cautions"][0]


async def test_no_caller_waits_for_deleted_scores_if_peers_have_pruned_the_task(home, monkeypatch):
    await trio.to_thread.run_sync(read, "data", "withdraw", "P1-0", "--yes")
    for path in home.blobs.rglob(read("model", "list", "--scores")["result"]):
        path.unlink()
    monkeypatch.setattr(final_scoring, "recent_tasks", lambda _: ())
    async with running([home]) as [node]:
        assert (await scored(node))["status"] == "none"


def test_the_old_home_of_a_continued_chain_predicts_as_before_until_a_withdrawal(home):
    before = predict()
    read("found", "--continue", "--founders", "east", "-o", "east.consent", "--yes")
    read("found", "--continue", "east.consent", "-o", "continued.json")
    previous = Home(Path(read("join", "continued.json", "--yes")["previous_home"]))
    assert predict("--home", previous.root)["predictions"] == before["predictions"]

    async def start():
        async with running([home]):
            pass

    previous.own_models.unlink()  # as after a continuation by version 0.5.0
    trio.run(start)
    assert predict("--home", previous.root)["applied"] == before["applied"]
    read("data", "withdraw", "P1-0", "--yes")
    assert [*previous.own_models.iterdir(), *previous.rounds.glob("control-*")] == []
