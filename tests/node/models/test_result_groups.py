"""The groups of sites beside a task's result: their models, their proofs, and the caution that names them."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.specification import Similarity, StrategyId
from bflnode.consensus.chain.task import Exclusion
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.state.archive import archived_tasks
from bflnode.consensus.state.tables import TASKS
from bflnode.node.api.errors import InspectionError
from bflnode.node.cli.proofs.proof_report import proven_facts
from bflnode.node.models.result_groups import choice_refusal, final_groups, group_cautions, group_remarks, result_groups
from bflnode.node.queries.reader import open_reader
from bflnode.node.studies.training_tables import group_table
from tests.consensus.economy.contract_harness import TERMS, accept, network, publish
from tests.consensus.old_tasks import archive_all, push_out
from tests.consensus.rounds.test_model_selection import ACCURACY, commit, report, reveal
from tests.node.command_line import complaint, read, run
from tests.node.stored_homes import home_of

pytestmark = pytest.mark.slow

REQUESTER = 6

GROUPED = replace(TERMS, has_group_models=True)


def trained(labels, terms=GROUPED, rounds=3):
    """A task of one site per label, after its third round."""
    harness, sites = network(actors=7), len(labels)
    harness.registers, harness.labels = False, labels
    sizes = {"rounds": rounds, "clusters": len(set(labels)), "clients_start": sites, "clients_min": 3}
    publish(
        harness, terms, REQUESTER, rule=StrategyId.PRIOR_ROWS, similarity=Similarity.UPDATES, shared_permille=0, **sizes
    )
    accept(harness)
    harness.block(*(harness.register(actor, task=harness.task_id) for actor in range(sites)))
    for _ in range(3):
        harness.play_round()
    return harness


def named_home(folder, harness, actor=REQUESTER):
    home = home_of(folder / f"home{actor}", harness, actor)
    home.names_file.write_text(
        "".join(f'{n} = "{account_text(k.account)}"\n' for n, k in zip("abcdefg", harness.keys, strict=True))
    )
    return home


def proven(home, found):
    with open_reader(home) as reader:
        proof = reader.proof(kind="result", reference=found["id"], number=found["round"], task="order")["proof"]
    (file := home.root / "proof").write_bytes(bytes.fromhex(proof))
    return read("proof", "check", file, "--genesis", home.genesis_file, "--trusting-period", "any")["proven"]


MEAN = "The result is a mean that fits none of them in particular, and can be much worse than their own models"

FIRST = "The result is cluster 0's model, and can be much worse at the other sites"


@pytest.mark.parametrize(
    ("labels", "groups", "fit", "members"),
    [
        ((0, 0, 1, 1), "2 groups of sites have their own models: cluster 0 (a, b) and cluster 1 (c, d)", MEAN, 4),
        (
            (0, 0, 0, 1, 1),
            "2 groups of sites have their own models: cluster 0 (a, b, c) and cluster 1 (d, e)",
            FIRST,
            3,
        ),
        (
            (0, 0, 0, 1),
            "3 sites share a model: cluster 0 (a, b, c); 1 site is set apart with its own model: cluster 1 (d)",
            FIRST,
            3,
        ),
    ],
)
def test_the_result_says_which_sites_it_fits_and_each_group_has_a_proven_model(labels, groups, fit, members, tmp_path):
    harness = trained(labels)
    home = named_home(tmp_path, harness)
    with open_reader(home) as reader:
        result, remarks = reader.result("order"), reader.task("order")["remarks"]
        models = [reader.result("order", cluster=label) for label in labels]
        with pytest.raises(InspectionError, match=r"has no cluster 3: it has cluster 0 \(a, b.*, and 2 selects"):
            reader.result("order", cluster=3)
        assert reader.result("order", cluster=2)["id"] == result["id"]
        with pytest.raises(InspectionError, match=r"has no cluster 7: it has cluster 0 \(a, b"):
            reader.model(cluster=7, task="order")
    advice = "`bflnode task result 1 --cluster N`, or in Python with `results.model(cluster=N)`"
    single = (
        "For a single model, continue the finished task with `clusters = 1`: `bflnode task publish --name joint-1 "
        "--set initial=1 --set clusters=1 --set rounds=3 --set label_check=false`."
    )
    assert result["cautions"] == [f"After round 3, {groups}. {fit}. Get a cluster's model with {advice}. {single}"]
    assert f"After round 3, {groups}." in remarks
    assert [one["id"] for one in models] == [harness.participant(actor).base.hex() for actor in range(len(labels))]
    update = "The model of cluster 1 is a single site's update: do not share it."
    assert models[-1]["cautions"] == [update] * (labels.count(1) == 1)

    whole, last = proven(home, result), proven(home, models[-1])
    assert (whole["output"], whole["members"]) == (result["id"], members)
    assert fit in dict(proven_facts("result", whole))["caution"]
    assert (last["output"], last["cluster"], last["members"]) == (models[-1]["id"], 1, labels.count(1))


def test_a_site_has_its_groups_model_in_every_round_unless_it_is_alone_or_never_trained(tmp_path):
    harness = trained((0, 0, 1, 1, 2), rounds=4)
    harness.play_round()
    outputs = {number: [one.hex() for one in harness.settled(number).aggregation.outputs] for number in (3, 4)}
    with open_reader(named_home(tmp_path, harness, 2)) as reader:
        found = reader.model(task="order")
        assert (found["site"]["result"], found["site"]["cluster"]) == (outputs[4][1], 1)
        assert (found["origin"], reader.result("order")["own_cluster"]) == ("model of cluster 1 (c, d) of round 4", 1)
        assert reader.model(number="3", task="order")["id"] == outputs[3][1] != outputs[4][1]
    with open_reader(named_home(tmp_path, harness, 4)) as reader:
        site, result = reader.model(task="order")["site"], reader.result("order")
        assert (site["result"], site["cluster"]) == (outputs[4][-1], None)
        assert {"own_cluster", "refusal"}.isdisjoint(result)
    outsider, groups = named_home(tmp_path, harness, 5), "cluster 0 (a, b) and cluster 1 (c, d). All of these"
    for command in ("model export --task 1", "model get --task 1", "model get --task 1 --round 3", "task result 1"):
        assert groups in complaint(run(*command.split(), "-o", tmp_path / "model", "--home", outsider.root), 1)


def test_a_site_that_has_stopped_keeps_its_group(tmp_path):
    harness = trained((0, 0, 0, 1, 1, 1), rounds=4)
    harness.labels = (0, 0, 0, 1, 1)
    harness.play_round(actors=range(5))
    with open_reader(named_home(tmp_path, harness, 5)) as reader:
        assert reader.model(task="order")["site"]["result"] == harness.participant(4).base.hex()


def test_a_task_with_one_cluster_has_no_groups(tmp_path):
    with open_reader(named_home(tmp_path, trained((0, 0, 0)))) as reader:
        assert (reader.result("order")["groups"], reader.result("order")["cautions"]) == ([], [])
        first = reader.model(number="1", task="order")
        assert (first["round"], first["id"]) == (1, reader.result("order", "1")["id"])
        with pytest.raises(InspectionError, match="all sites share one model, so leave out the cluster"):
            reader.result("order", cluster=0)


@pytest.mark.parametrize("rounds", [4, 8], ids=["absent", "left"])
def test_a_group_that_missed_the_last_round_keeps_its_model_and_an_absent_site_its_group(rounds, tmp_path):
    harness = trained((0, 0, 1, 1, 2, 2), rounds=rounds)
    kept = harness.participant(5).base.hex()
    harness.labels = (0, 0, 1)
    for _ in range(3, rounds):
        harness.play_round(actors=(0, 1, 2))
    home = named_home(tmp_path, harness)
    with open_reader(home) as reader:
        result, remarks = reader.result("order"), reader.task("order")["remarks"]
        groups = result["groups"]
        found = reader.result("order", cluster=groups[-1]["cluster"])
        assert reader.model(cluster=groups[-1]["cluster"], task="order")["id"] == kept
    assert [(one["names"], len(one["absent"]), one["round"]) for one in groups[-2:]] == [
        (["c", "d"], 1, rounds),
        (["e", "f"], 2, 3),
    ]
    assert found["id"] == proven(home, found)["output"] == kept
    assert result["id"] == harness.settled(3).aggregation.outputs[-1].hex()
    note = f"The result dates from round 3, because a whole group has no update in round {rounds}."
    assert note in result["cautions"]
    assert note in remarks
    facts = dict(proven_facts("result", proven(home, result)))
    assert facts["caution"] == note.replace("round 3", "an earlier round")
    assert facts["model"] == f"{result['id']}, kept from an earlier round"


@pytest.mark.parametrize("has_left", [True, False], ids=["left", "dropped"])
def test_a_site_that_no_longer_counts_towards_a_majority_is_marked(has_left, tmp_path):
    harness = trained((0, 0, 0, 1, 1, 1), replace(GROUPED, has_stable_groups=True), rounds=7)
    if has_left:
        harness.block(harness.leave(5))
    harness.labels = (0, 0, 0, 1, 1)
    for _ in range(4):
        harness.play_round(actors=range(5))
    with open_reader(named_home(tmp_path, harness)) as reader:
        result, remarks = reader.result("order"), reader.task("order")["remarks"]
        notes = group_table(reader, "order").notes
    site, second = account_text(harness.account(5)), result["groups"][1]
    assert (second["names"], second["absent"], second["uncounted"]) == (["d", "e", "f"], [site], [site] * has_left)
    expected = f"(d, e; no longer counted: f). {FIRST}" if has_left else f"(d, e; absent from that round: f). {MEAN}"
    assert f"cluster 0 (a, b, c) and cluster 1 {expected}" in result["cautions"][-1]
    assert any(map(result["cautions"][-1].startswith, remarks))
    assert notes[1:] == ["No longer counted towards a majority: f."] * has_left


def test_a_site_in_no_group_gets_the_command_that_scores_each_group():
    harness = trained((0, 0, 0, 1, 1), rounds=4)

    refusal = choice_refusal(harness.task, final_groups(harness.tree, harness.task, {}))

    assert "`bflnode model eval --task 1 --cluster 0` and `bflnode model eval --task 1 --cluster 1`" in refusal
    assert "Only if one scores well enough" in refusal


def test_a_group_whose_sites_have_all_left_is_not_counted_as_one():
    harness = trained((0, 0, 0, 1, 1), replace(GROUPED, has_stable_groups=True), rounds=5)
    harness.block(harness.leave(3), harness.leave(4))
    harness.labels = (0, 0, 0)
    for _ in range(2):
        harness.play_round(actors=range(3))
    names = {name: account_text(key.account) for name, key in zip("abcdefg", harness.keys, strict=True)}
    [caution] = group_remarks(harness.tree, harness.task, names)
    assert (
        "3 sites share a model: cluster 0 (a, b, c); a model remains for cluster 2 (no longer counted: d, e)" in caution
    )


def test_a_site_whose_update_was_rejected_is_not_counted_among_those_that_made_the_model():
    harness = trained((0, 0, 0, 1, 1), rounds=4)
    harness.labels = (0, 0, 0, 1)
    harness.play_round(actors=range(4))
    settled, rejected = harness.settled(4), harness.account(4)
    clients = [
        replace(one, exclusion=Exclusion.OVERSIZED) if one.account == rejected else one for one in settled.clients
    ]
    names = {name: account_text(key.account) for name, key in zip("abcdefg", harness.keys, strict=True)}
    groups = result_groups(harness.tree, harness.task, replace(settled, clients=tuple(clients)), names)
    [caution] = group_cautions(harness.task, 4, groups, is_last=True)
    assert "1 site is set apart with its own model: cluster 1 (d; update left out: e)." in caution
    assert (groups[1]["names"], groups[1]["left_out"]) == (["d", "e"], [account_text(rejected)])


def test_an_archived_task_keeps_its_groups_and_their_proofs(tmp_path):
    harness = trained((0, 0, 1, 1, 2, 2), rounds=4)
    harness.labels = (0, 0, 1)
    harness.play_round(actors=(0, 1, 2))
    with open_reader(named_home(tmp_path / "before", harness)) as reader:
        groups = reader.result("order")["groups"]
    push_out(harness, requester=REQUESTER)
    archive_all(harness)
    assert harness.task_id in archived_tasks(harness.tree)
    home = named_home(tmp_path, harness)
    with open_reader(home) as reader:
        assert reader.result("order")["groups"] == groups
        models = [reader.result("order", cluster=one["cluster"]) for one in groups]
    assert [proven(home, one)["output"] for one in models] == [one["model"] for one in groups]
    assert [one["names"] for one in groups] == [["a", "b"], ["c", "d"], ["e", "f"]]


def test_the_best_round_has_its_own_groups(tmp_path):
    harness = trained((0, 0, 1, 1), replace(GROUPED, selection=ACCURACY), rounds=5)
    best = harness.participant(3).base.hex()
    for value in (0.9, 0.1):
        for act in (commit, reveal):
            harness.block(*(act(harness, actor, report(value)) for actor in range(4)))
        harness.play_round()
    with open_reader(named_home(tmp_path, harness)) as reader:
        (caution,) = [text for text in reader.result("order", "best")["cautions"] if "much worse" in text]
        assert "After round 3, 2 groups" in caution
        assert "`bflnode task result 1 --best --cluster N`" in caution
        assert reader.result("order", "best", 1)["id"] == best != reader.result("order", cluster=1)["id"]
    with open_reader(named_home(tmp_path, harness, 0)) as reader:
        assert reader.result("order", "best", 1)["id"] == best != reader.result("order", "best")["id"]


def test_a_site_whose_group_missed_the_best_round_gets_the_model_that_it_kept(tmp_path):
    harness = trained((0, 0, 0, 1, 1), replace(GROUPED, selection=ACCURACY), rounds=6)
    kept, harness.labels = harness.participant(4).base.hex(), (0, 0, 0)
    for value in (0.1, 0.9):
        for act in (commit, reveal):
            harness.block(*(act(harness, actor, report(value)) for actor in range(3)))
            while harness.phase.name == act.__name__.upper():
                harness.wait_until_due()
        harness.play_round(actors=range(3))
    assert harness.task.best.round == 4
    with open_reader(named_home(tmp_path, harness, 4)) as reader:
        found = reader.result("order", "best")
    assert (found["id"], found["round"], found["groups"][-1]["model"]) == (kept, 3, kept)


def test_a_table_with_clusters_names_them():
    harness = trained((0, 0, 1, 1), terms=TERMS)
    task = TASKS.get(harness.tree, harness.task_id)
    assert group_remarks(harness.tree, task, {}) == []
    [caution] = group_remarks(harness.tree, replace(task, terms=replace(task.terms, schema=b"s" * 32)), {})
    assert "2 groups of sites" in caution
