"""An experiment's rule file: its mechanisms and attacks, their mistakes, and results that stay tied to their code."""

import csv
import re
import shutil
import subprocess
import sys
from collections import Counter, defaultdict
from pathlib import Path
from textwrap import indent

import pytest
import tomli_w

from bflnode.consensus.codec.types import TOKEN
from bflnode.node.api.learning_types import NO_CLIENT
from bflnode.node.experiments.file import ExperimentError, read_experiment
from bflnode.node.experiments.report import write_report
from bflnode.node.experiments.run import Workers, check_new_experiment, run_experiment
from bflnode.node.experiments.run_reader import read_runs
from bflnode.node.experiments.store import describe, make_folder, open_folder

REPOSITORY = Path(__file__).parents[3]
EXAMPLE = REPOSITORY / "examples" / "experiments" / "own-rules"
HEADER = "import numpy as np\nfrom bflnode.methods import *\n"
SMALL = {"name": "x", "rounds": 3, "clients": 6, "data": {"samples": 240}, "training": {"epochs": 1, "device": "cpu"}}
MINE = 'class Mine(Mechanism):\n    name = "mine"\n'


@pytest.fixture
def make(tmp_path):
    def made(rules=None, methods=("mine",), into="results", **settings):
        document = SMALL | {"methods": [{"name": one} if isinstance(one, str) else one for one in methods]} | settings
        if rules is not None:
            (tmp_path / "rules.py").write_text(HEADER + rules)
            document["rules"] = "rules.py"
        (file := tmp_path / "x.toml").write_text(tomli_w.dumps(document))
        experiment, content = read_experiment(file)
        check_new_experiment(experiment, tmp_path)
        return make_folder(tmp_path / into, file, experiment, content)

    return made


def run(folder, jobs=1, stop_after=None):
    def stop(progress):
        if progress.round == stop_after:
            raise KeyboardInterrupt

    try:
        run_experiment(folder, Workers(jobs), stop)
    except KeyboardInterrupt:
        assert describe(folder)["state"] == "stopped"
    return folder


def rows(folder, table, **where):
    with (folder.path / table).open() as file:
        return [row for row in csv.DictReader(file) if all(row[key] == str(value) for key, value in where.items())]


def column(folder, table, name, **where):
    return [row[name] for row in rows(folder, table, **where)]


def results(folder):
    return column(folder, "rounds.csv", "head"), rows(folder, "payouts.csv"), rows(folder, "aggregators.csv")


ALL_HOOKS = f"""{MINE}
    bonus: float = 1.0
    def screen(self, gathered):
        return [update.client for update in gathered.sent if update.client != 1]
    def cluster(self, gathered):
        return np.array([7 - 8 * (update.client % 2) for update in gathered.sent])
    def pay(self, gathered, result):
        assert [update.client for update in gathered.rejected] == [1]
        gathered.state["rounds"] = gathered.state.get("rounds", 0) + 1
        return {{0: self.bonus, 2: np.float32(gathered.state["rounds"]), 5: 0}}
    def fee(self, gathered, result):
        return 0.25
    def elect(self, gathered, result):
        return np.int64(3 + gathered.round) % 6
    def select(self, gathered, result):
        return {{3, 1, 0}}
"""


def test_each_hook_decides_its_part_of_a_round(make):
    folder = run(make(ALL_HOOKS, [{"name": "mine", "bonus": 2}]))

    assert column(folder, "clients.csv", "cluster", round=1) == ["0", "", "0", "1", "0", "1"]
    assert column(folder, "clients.csv", "client", round=3) == ["0", "1", "3"]
    assert column(folder, "aggregators.csv", "client")[1:] == ["4", "5"]
    paid = {
        row["account"]: (row["exclusion"], row["net"] / TOKEN, row["aggregator_income"] / TOKEN)
        for row in read_runs(folder.path)[0].payouts()
        if row["number"] == 3
    }
    assert paid == {
        "0": ("none", 6, 0),
        "1": ("rejected", 0, 0),
        "2": (NO_CLIENT, 9, 0),
        "3": ("none", 0, 0),
        "5": (NO_CLIENT, 0, 5),
    }


def test_a_round_without_an_accepted_update_keeps_all_models(make):
    rules = f"{MINE}    def screen(self, gathered):\n        return range(6) if gathered.round == 1 else []"

    folder = run(make(rules.replace("Mechanism", "Bfln"), [{"name": "mine", "clusters": 2}]))

    first, second, third = (column(folder, "clients.csv", "received", round=number) for number in (1, 2, 3))
    assert first != second == third
    assert set(column(folder, "payouts.csv", "net", round=2)) == {"0"}


def test_bfln_without_a_ledger_has_the_ledgers_clusters_pay_and_queue(make):
    """The probe and the first aggregator are drawn differently, so updates are compared, and the latter is copied."""
    entry, settings = {"clusters": 3, "similarity": "updates"}, {"rounds": 6, "clients": 9, "chain": {"rho": 3}}
    ledger = run(make(None, [{"name": "paa", **entry}], "ledger", **settings))
    first = column(ledger, "aggregators.csv", "client")[0]
    rules = f"""from dataclasses import replace
class Mine(Bfln):
    name = "mine"
    def elect(self, gathered, result):
        return super().elect(replace(gathered, aggregator={first}) if gathered.round == 1 else gathered, result)
"""

    own = run(make(rules, [{"name": "mine", **entry}], **settings))

    for name in ("cluster", "received", "post"):
        assert column(own, "clients.csv", name) == column(ledger, "clients.csv", name)
    nets = [list(map(int, column(folder, "payouts.csv", "net"))) for folder in (own, ledger)]
    assert nets[0] == pytest.approx(nets[1], abs=2)
    assert len(set(nets[0])) > 3
    assert column(own, "aggregators.csv", "client")[1:] == column(ledger, "aggregators.csv", "client")[1:]


@pytest.mark.slow
def test_the_example_gives_the_same_results_with_workers_and_interruptions(make):
    source = (EXAMPLE / "rules.py").read_text()
    settings = {"methods": [{"name": "merit", "clusters": 2}], "attack": {"name": "free-rider"}, "sample": 5}
    whole = run(make(source, into="whole", **settings))

    parts = run(make(source, into="parts", **settings), jobs=2, stop_after=1)
    run(open_folder(parts.path), stop_after=2)
    run(open_folder(parts.path), jobs=2)

    assert results(parts) == results(whole)
    assert len(source.splitlines()) <= 60


def test_the_manual_shows_the_example_files():
    page = (REPOSITORY / "docs" / "how-to" / "own-rules.md").read_text(encoding="utf-8")

    for language, name in (("python", "rules.py"), ("toml", "experiment.toml")):
        assert (EXAMPLE / name).read_text().endswith(re.findall(f"```{language}\n(.*?)```", page, flags=re.DOTALL)[0])


def test_the_manuals_weighted_mean_equals_one_computed_tensor_by_tensor(make):
    page = (REPOSITORY / "docs" / "how-to" / "own-rules.md").read_text(encoding="utf-8")
    shown = indent(re.findall("```python\n(.*?)```", page, flags=re.DOTALL)[1], "    ")
    rules = f"""class Shown(Mechanism):
{shown}
class Mine(Shown):
    name = "mine"
    def aggregate(self, gathered):
        result, total = super().aggregate(gathered), sum(update.samples for update in gathered.sent)
        for name, tensor in result.newcomers.items():
            expected = sum(update.samples / total * update.tensors[name] for update in gathered.sent)
            np.testing.assert_allclose(tensor, expected, atol=1e-6)
        return result
"""

    assert describe(run(make(rules, rounds=1)))["state"] == "done"


def test_an_attack_sees_the_honest_updates_and_meets_the_ledger(make):
    rules = """class Mine(Attack):
    name = "mine"
    def send(self, seen):
        assert [one.client for one in (*seen.honest, *seen.attackers)] == list(range(6)) and seen.own.client == 5
        factor = self.strength if seen.round == 3 else 1
        return seen.own.with_delta(factor * np.mean([one.delta for one in seen.honest], axis=0))
"""

    folder = run(make(rules, ["prior-rows"], attack={"name": "mine", "strength": 1000}))

    assert column(folder, "payouts.csv", "exclusion", client=5) == ["none", "none", "oversized"]


@pytest.mark.parametrize("method", ["fedavg", "prior-rows"])
def test_an_attack_reads_the_last_rounds_as_they_were_sent_also_after_an_interruption(make, method):
    rules = """SENT = {}
def facts(update):
    return update.client, update.samples, update.histogram, update.delta.tobytes()
class Mine(Attack):
    name = "mine"
    history_rounds = 2
    def send(self, seen):
        expected = [SENT[number] for number in range(max(seen.round - 2, 1), seen.round)]
        assert [list(map(facts, updates)) for updates in seen.history] == expected
        for updates in seen.history:
            updates[0].tensors.clear()
        seen.own.tensors.update(seen.own.with_delta(seen.own.delta / 2))
        if seen.own.client == 4:
            SENT[seen.round] = list(map(facts, seen.honest))
        SENT[seen.round].append(facts(seen.own))
        return seen.own.tensors
"""
    folder = run(make(rules, [method], attack={"name": "mine", "share": 0.34}, rounds=5), stop_after=3)

    assert describe(run(open_folder(folder.path)))["state"] == "done"


def test_only_the_rounds_that_an_attack_will_read_stay_on_disk(make):
    def models(name, share=0.2, stop_after=None):
        settings = {"attack": {"name": name, "share": share}, "rounds": 5}
        folder = run(make(None, ["fedavg"], f"{name}-{share}-{stop_after}", **settings), stop_after=stop_after)
        return len(list(folder.path.glob("runs/*/models/*")))

    assert models("lazy", stop_after=4) == models("replay", 0, stop_after=4) == models("replay") == 1
    assert models("replay", stop_after=2) == models("replay", stop_after=4) == 1 + 1 + 6  # next, last, and updates


@pytest.mark.slow
def test_replay_gives_the_same_results_with_workers_and_interruptions(make):
    settings = {"attack": {"name": "replay", "share": 0.34}, "sample": 5, "rounds": 4}
    methods = ["prior-rows", "wang", "ifca", "fedproto", "local"]
    whole = run(make(None, methods, "whole", **settings))

    parts = make(None, methods, "parts", **settings)
    for jobs in (2, 1, 1, 1, 2):
        run(open_folder(parts.path), jobs=jobs, stop_after=2)
    run(open_folder(parts.path))

    assert results(parts) == results(whole)


def test_a_replay_passes_copy_detection_and_is_paid_by_cluster_size(make):
    folder = run(make(None, [{"name": "paa", "clusters": 1}], attack={"name": "replay", "share": 0.34}))

    assert set(column(folder, "payouts.csv", "exclusion")) == {"none"}
    assert len(set(column(folder, "payouts.csv", "net"))) == 1


@pytest.mark.parametrize(
    ("setting", "message"),
    [("", "set `history_rounds = 1`"), ("history_rounds = -1", "is -1: give an"), ("history_rounds = 1.5", "is 1.5")],
)
def test_an_attack_that_reads_earlier_rounds_must_say_how_many(make, setting, message):
    rules = f'class Mine(Attack):\n    name = "mine"\n    {setting}\n    def send(self, seen):\n        seen.history\n'

    with pytest.raises(ExperimentError, match=re.escape(message)):
        run(make(rules, ["fedavg"], attack={"name": "mine"}))


def test_an_attack_can_poison_its_data(make):
    rules = """from dataclasses import replace
class Mine(Attack):
    name = "mine"
    def poisoned(self, shard):
        return replace(shard, train=replace(shard.train, labels=9 - shard.train.labels))
"""

    folder = run(make(rules, ["fedavg"], attack={"name": ["mine", "label-flip"], "share": [0, 0.2]}))

    clean, own, built_in = (one["head"] for one in describe(folder)["runs"])
    assert clean != own == built_in


def test_listed_attacks_equal_separate_experiments(make):
    attack = {"name": ["scale", "lazy"], "share": [0.2, 0, 0.5], "strength": {"scale": 3}}

    listed = run(make(None, ["fedavg", "local"], attack=attack, rounds=1))

    single = run(make(None, ["fedavg"], "single", attack={"name": "scale", "share": 0.5, "strength": 3}, rounds=1))
    assert [one.name for one in read_runs(listed.path)][::2] == [
        f"fedavg-alpha0.5-{label}-seed1"
        for label in ("no-attack", "scale-share0.2", "scale-share0.5", "lazy-share0.2", "lazy-share0.5")
    ]
    where = {"method": "fedavg", "attack": "scale", "share": 0.5}
    assert column(listed, "rounds.csv", "head", **where) == column(single, "rounds.csv", "head")
    assert set(column(listed, "clients.csv", "hostile", attack="none")) == {"0"}
    assert "attack" not in rows(single, "rounds.csv")[0]
    controls = [one.journal()[0]["control_accuracy"] for one in read_runs(listed.path)[::2]]
    assert controls == list(map(float, column(listed, "rounds.csv", "post", method="local")))


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"attack": {"name": "noise", "share": 0.05}}, "0.05, which rounds to no attacker among 6 clients: give 0.167"),
        ({"attack": {"name": "noise", "share": [0.5, 0.05]}}, "rounds to no attacker"),
        ({"attack": {"name": "noise", "share": [0.5, 0.95]}}, "makes all 6 clients malicious"),
        ({"attack": {"name": "label-flip", "strength": 5}}, "has no effect on label-flip"),
        ({"attack": {"name": ["scale", "copy"], "strength": 5}}, "has no effect on copy"),
        ({"attack": {"name": "scale", "strength": {"noise": 2}}}, "names noise, which is not in attack.name"),
        ({"attack": {"name": ["scale", "scale"]}}, "attack.name has scale twice"),
        ({"attack": {"name": "scale", "share": []}}, "attack.share has 0 values"),
        ({"attack": {"name": "scale", "share": [0.2, "a"]}}, "attack.share: "),
        ({"attack": {"name": ["scale", "alie"]}}, "label-flip"),
        ({"attack": {"share": [0.2]}}, "attack.name: "),
        ({"attack": {"name": "noise", "share": [0.2, 0.4]}, "seeds": list(range(501))}, "make 1002 runs"),
        ({"architecture": "gam"}, "testnet"),
        ({"architecture": "trees"}, "testnet"),
    ],
)
def test_settings_that_would_not_run_as_written_are_refused(make, settings, message):
    with pytest.raises(ExperimentError, match=re.escape(message)):
        make(None, ["fedavg"], **settings)


def hook(name, answer):
    return f"{MINE}    def {name}(self, gathered, *_):\n        return {answer}\n"


@pytest.mark.parametrize(
    ("rules", "message"),
    [
        ("def broken(:", "rules.py, line 3: SyntaxError"),
        ("import no_such_package", "rules.py, line 3: ModuleNotFoundError"),
        ("raise SystemExit(0)", "rules.py, line 3: SystemExit"),
        ("", "there is no method 'mine': use one of apfl, bfln"),
        (MINE.replace("mine", "paa"), "has the name 'paa', which is in use"),
        (MINE.replace("name", "name: str"), "makes its name a setting"),
        (MINE + "    interpolation = 0.5", "sets `interpolation` without a type, which has no effect"),
        (MINE + "    fee: float = 0.1", "has a setting `fee`, which hides the hook"),
        (MINE + "    fee = 0.1", "sets the hook `fee` to a value"),
        (hook("pay", "{}").replace("Mechanism", "FedAvg"), "defines `pay`, which only a Mechanism has"),
        ('class Mine(Attack):\n    name = "mine"\n    def forge(self): ...', "changes nothing"),
        ("class Mine(Attack):\n    strength = 2", "set attack.strength there"),
        (hook("pay", "gathered.state['score']"), "rules.py, line 6, in pay: KeyError: 'score'"),
        (hook("pay", "setattr(self, 'score', 1)"), "line 6, in pay: FrozenInstanceError"),
        (hook("pay", "open('/no/such/file')"), "line 6, in pay: FileNotFoundError"),
        (hook("pay", "[1] * 6"), "pay returned list: return a dictionary"),
        (hook("pay", "{0: -1}"), "pay gave client 0 the weight -1"),
        (hook("pay", "{0: np.nan}"), "pay gave client 0 the weight nan"),
        (hook("pay", "{6: 1}"), "pay returned 6: return client numbers from 0 to 5"),
        (hook("pay", "gathered.state.update(x=self) or {}"), "gathered.state cannot be stored (it holds Mine)"),
        (hook("fee", "2"), "fee returned 2"),
        (hook("screen", "np.ones(6, bool)"), "screen returned True"),
        (hook("screen", "gathered.sent"), "screen returned a ClientUpdate"),
        (hook("cluster", "[0]"), "cluster returned 1 labels for 6 updates"),
        (hook("aggregate", "{}"), "aggregate returned dict"),
        (hook("elect", "None"), "elect returned None: return a client number"),
        (hook("select", "[]"), "select returned no client after round 1"),
        (hook("select", "[1, 1]"), "select returned a client twice"),
    ],
)
def test_a_mistake_in_the_rules_is_named(make, rules, message):
    with pytest.raises(ExperimentError, match=re.escape(message)):
        run(make(rules, rounds=1))


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        ("seen.own.delta", "send returned ndarray"),
        ("{}", "names and shapes"),
        ("seen.own.with_delta([1.0])", "with_delta got the shape (1,)"),
        ("seen.own.with_delta(seen.own.delta * np.nan)", "NaN or infinity in round 1, which has 5 honest updates"),
    ],
)
def test_an_attack_that_sends_no_model_is_named(make, answer, message):
    rules = f'class Mine(Attack):\n    name = "mine"\n    def send(self, seen):\n        return {answer}'

    with pytest.raises(ExperimentError, match=re.escape(message)):
        run(make(rules, ["fedavg"], attack={"name": "mine"}))


@pytest.mark.slow
def test_a_failure_in_a_worker_names_the_line(make):
    with pytest.raises(ExperimentError, match=re.escape("rules.py, line 6, in train: ZeroDivisionError")):
        run(make(hook("train", "1 / 0")), jobs=2)


def test_edited_rules_are_refused_and_the_advice_repeats_only_their_runs(make):
    folder = run(make(hook("fee", "0.5"), ["fedavg", "mine"], "my results", rounds=1))
    baseline = rows(folder, "rounds.csv", method="fedavg")

    with pytest.raises(ExperimentError, match=r"rules\.py has changed") as refusal:
        run(make(hook("fee", "0.25"), ["fedavg", "mine"], "my results", rounds=1))
    assert (folder.path / "used-rules.py").read_text().endswith("0.5\n")
    subprocess.run(["sh", "-c", re.search("`(rm -r .*)`", str(refusal.value))[1]], check=True)
    run(open_folder(folder.path))

    assert sum(map(int, column(folder, "payouts.csv", "aggregator_income"))) == 5 * TOKEN
    assert rows(folder, "rounds.csv", method="fedavg") == baseline


def test_the_advice_after_an_edit_keeps_the_runs_of_built_in_methods_and_attacks(make):
    rules = hook("fee", "0.5") + 'class Own(Attack):\n    name = "flip"\n    def send(self, s): return s.own.tensors\n'
    settings = {
        "methods": ["fedavg", "mine"],
        "attack": {"name": ["flip", "sign-flip"], "share": [0, 0.2]},
        "rounds": 1,
    }
    folder = run(make(rules, **settings))

    with pytest.raises(ExperimentError, match=r"rules\.py has changed") as refusal:
        run(make(f"{rules}# edited", **settings))
    subprocess.run(["sh", "-c", re.search("`(rm -r .*)`", str(refusal.value))[1]], check=True)

    kept = sorted(path.name for path in (folder.path / "runs").iterdir())
    assert kept == ["fedavg-alpha0.5-no-attack-seed1", "fedavg-alpha0.5-sign-flip-share0.2-seed1"]
    assert describe(run(make(f"{rules}# edited", **settings)))["state"] == "done"


def test_other_pay_gives_another_run_hash(make):
    first, second = (run(make(hook("fee", fee), into=fee, rounds=1)) for fee in ("0.1", "0.2"))

    assert column(first, "rounds.csv", "post") == column(second, "rounds.csv", "post")
    assert column(first, "rounds.csv", "head") != column(second, "rounds.csv", "head")


def test_the_report_counts_unsampled_clients_and_warns_of_useless_models(make):
    folder = run(make(hook("fee", "0"), sample=2, rounds=1, alphas=[0.2], data={"samples": 600}))

    write_report([folder], folder.path, with_plots=False)

    report = (folder.path / "report.md").read_text()
    assert "| mine-alpha0.2-seed1 | 0.000 | 3.333 | 10.000 | 0.000 |" in report
    assert "no method beats predicting each client's most frequent class" in report


def test_the_report_shows_unselected_clients_and_a_stored_runs_clusters_that_mean_nothing(make):
    methods = ["fedavg", "bfln", "mine"]
    folder = run(make(hook("select", "[0]"), methods, sample=1, alphas=[0], architecture="linear", rounds=6))
    folder.save_metadata(equal_prototypes=["bfln"])

    (found,) = write_report([folder], folder.path, with_plots=False)["experiments"]

    never = {one["method"]: one["mean"] for one in found["comparisons"] if one["measure"].endswith("never_selected")}
    assert never == {name: 6 - len(set(column(folder, "clients.csv", "client", method=name))) for name in methods}
    assert never["mine"] > never["fedavg"]
    summary = (folder.path / "tables" / "x" / "summary.tex").read_text()
    assert ("selected" in summary, "the clusters of bfln mean nothing" in summary) == (True, True)


@pytest.mark.slow
def test_a_new_report_removes_the_figures_of_removed_runs_and_nothing_else(make):
    pytest.importorskip("matplotlib", reason="the extra `experiments` isn't installed")
    folder = run(make(MINE, ["fedavg", "mine"], rounds=1))
    write_report([folder], folder.path, with_plots=True)
    plots = folder.path / "plots" / "x"
    (plots / "rewards-by-hand.pdf").write_text("")
    assert len(list(plots.glob("rewards-*"))) == 3

    shutil.rmtree(folder.path / "runs" / "mine-alpha0.5-seed1")
    write_report([folder], folder.path, with_plots=True)

    assert [path.name for path in plots.glob("rewards-*")] == ["rewards-by-hand.pdf"]
    assert (plots / "post-alpha0.5.pdf").exists()


def test_a_method_that_failed_in_its_first_round_can_be_corrected(make):
    with pytest.raises(ExperimentError, match="fee returned 2"):
        run(make(hook("fee", "2"), ["fedavg", "mine"], rounds=1))

    assert describe(run(make(hook("fee", "1"), ["fedavg", "mine"], rounds=1)))["state"] == "done"


def test_an_edited_attack_is_refused_for_built_in_methods_too(make):
    rules = 'class Mine(Attack):\n    name = "mine"\n    def send(self, seen):\n        return seen.own.tensors\n'
    run(make(rules, ["fedavg"], attack={"name": "mine"}), stop_after=1)

    with pytest.raises(ExperimentError, match=r"rules\.py has changed"):
        run(make(rules.replace("tensors", "received"), ["fedavg"], attack={"name": "mine"}))


@pytest.fixture
def package(tmp_path, monkeypatch):
    for path, text in {
        "lib/own_package/__init__.py": f'{HEADER}class Mine(FedAvg):\n    name = "bfln"\n    select = pay = None',
        "lib/own_package/part.py": "RATE = 1",
        "lib/own_package-1.dist-info/METADATA": "Metadata-Version: 2.1\nName: own-package\nVersion: 1\n",
        "lib/own_package-1.dist-info/entry_points.txt": "[bflnode.methods]\nbfln = own_package:Mine\n",
    }.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    monkeypatch.syspath_prepend(tmp_path / "lib")
    yield tmp_path / "lib" / "own_package"
    sys.modules.pop("own_package", None)


def test_an_installed_method_keeps_its_name_and_members_and_its_source_is_pinned(make, package):
    folder = run(make(None, ["bfln"], rounds=1))
    assert (list(folder.metadata()["method_packages"]), rows(folder, "payouts.csv")) == (["own_package"], [])

    (package / "part.py").write_text("RATE = 2")

    with pytest.raises(ExperimentError, match="the package own_package has changed"):
        run(folder)


def test_a_run_without_a_record_of_its_code_resumes(make, package):
    folder = run(make(None, ["bfln"]), stop_after=1)
    next(folder.path.glob("runs/*/code.sha256")).unlink()
    (package / "part.py").write_text("RATE = 2")

    assert describe(run(folder))["state"] == "done"


def test_repeating_a_finished_experiment_says_that_nothing_ran(make, caplog):
    run(run(make(None, ["fedavg"], rounds=1)))

    assert caplog.text.count("were already done, so nothing ran") == 1


PARITY = f"""{MINE}
    def aggregate(self, gathered):
        with open(LOG, "a") as file:
            for one in gathered.sent:
                print(one.client, int(one.received.get("cluster", [-1])[0]), file=file)
        labels = [one.client % 2 for one in gathered.sent]
        models = gathered.combined(labels)
        return by_cluster(labels, {{key: merged(one, {{"cluster": np.array([key])}}) for key, one in models.items()}})
"""


def test_a_returning_client_gets_its_own_clusters_model(make, tmp_path):
    log = tmp_path / "seen.txt"

    run(make(f"LOG = {str(log)!r}\n{PARITY}", clients=12, sample=3, rounds=15, alphas=[0]))

    received = defaultdict(list)
    for line in log.read_text().splitlines():
        received[int(line.split()[0])].append(int(line.split()[1]))
    outcomes = Counter(cluster == client % 2 for client, clusters in received.items() for cluster in clusters[1:])
    assert outcomes[True] > 10
    assert outcomes[False] == 0


def test_one_cluster_with_sampled_clients_is_fedavg(make):
    methods = [{"name": "fedavg", "weighting": "uniform"}, {"name": "bfln", "clusters": 1}]

    folder = run(make(None, methods, clients=12, sample=2, rounds=8, alphas=[0]))

    for name in ("received", "loss"):
        assert column(folder, "clients.csv", name, method="bfln") == column(
            folder, "clients.csv", name, method="fedavg"
        )


@pytest.mark.parametrize("method", ["fedavg", "paa"])
def test_the_last_round_scores_every_honest_client(make, method):
    folder = run(make(None, [method], sample=3, attack={"name": "noise"}))

    present, absent = rows(folder, "clients.csv", round=3), rows(folder, "absent.csv")
    honest = [row for row in present + absent if row["hostile"] == "0"]
    assert (len(present), sorted(row["client"] for row in honest)) == (3, list("01234"))
    (last,) = rows(folder, "rounds.csv", round=3)
    for name in ("received", "post", "global"):
        assert float(last[name]) == pytest.approx(sum(float(row[name]) for row in honest) / 5, abs=2e-6)
    assert (last["clients"], int(last["bytes_up"])) == ("3", sum(int(row["bytes_up"]) for row in present))
