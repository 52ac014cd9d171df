"""Nobody loses their group: the base models of late, absent and screened-out sites on a ledger."""

from dataclasses import replace

import pytest

from bflnode.consensus.chain.edition import rules_of
from bflnode.consensus.chain.screen_records import CONFUSED
from bflnode.consensus.chain.specification import AggregationFunctionId, Similarity, StrategyId
from bflnode.consensus.chain.task import Exclusion, Phase
from bflnode.consensus.chain.terms import NO_BLOB, terms_faults, unsupported_term
from bflnode.consensus.chain.transaction import AggregateBody, ChoiceCommit, ScreenedAggregate
from bflnode.consensus.codec.rejection import Reason
from bflnode.consensus.rounds.aggregation import round_clusters
from bflnode.consensus.rounds.clustering.base_models import allowed_clusters
from bflnode.consensus.rounds.clustering.cluster_count import round_history
from bflnode.consensus.rounds.clustering.roster import result_source, round_roster
from bflnode.consensus.rounds.clustering.spectral import triangle_from_matrix
from bflnode.consensus.rounds.duties import Train
from bflnode.consensus.rounds.screening.label_check import heeds_label_report
from bflnode.consensus.rounds.screening.verdicts import context_for, screen_updates
from bflnode.node.chain.task_result import received_model, result_models
from bflnode.node.models.retention import Retention
from tests.consensus.economy.contract_harness import ORDER, TERMS, VALUED_TERMS, accept, network, publish
from tests.consensus.harness import blob, similarity
from tests.consensus.rounds.screening.test_label_check import reveal

GROUPED = replace(TERMS, adapts_clusters=True, has_group_models=True)
METHOD = {
    "rule": StrategyId.PRIOR_ROWS,
    "similarity": Similarity.UPDATES,
    "shared_permille": 0,
    "momentum_permille": 700,
}


class Sites:
    """A running task. A round is played from a letter for each actor: its kind of data, or a dash if it is absent."""

    def __init__(self, kinds, terms=GROUPED, clusters=8, histograms=None, harness=None, **changes):
        self.harness = harness = harness or network(actors=8)
        harness.registers = False
        members = [actor for actor, kind in enumerate(kinds) if kind != "-"]
        publish(
            harness, terms, rounds=40, clusters=clusters, clients_start=len(members), clients_max=8, **METHOD | changes
        )
        accept(harness)
        harness.block(*(harness.register(actor, histogram=(histograms or {}).get(actor, ())) for actor in members))

    def play(self, kinds, rounds=1, oversized=(), reporting=(), within=7_000, between=0):
        """Returns each actor's cluster in the last of these rounds."""
        for _ in range(rounds):
            settled = self._round(kinds, oversized, reporting, within, between)
        labels = {self.harness.actor(client.account): client.cluster for client in settled.clients}
        return "".join("-" if labels.get(actor, -1) < 0 else str(labels[actor]) for actor in range(len(kinds)))

    def _round(self, kinds, oversized, reporting, within, between):
        harness = self.harness
        present = sorted((actor for actor, kind in enumerate(kinds) if kind != "-"), key=harness.account)
        harness.block(*(harness.commit(actor) for actor in present if self.duty(actor)))
        while harness.phase is Phase.COMMIT:
            harness.wait_until_due()
        harness.block(*(reveal(harness, actor, CONFUSED * (actor in reporting)) for actor in present))
        harness.play_to(Phase.AGGREGATE)
        current, task = harness.round, harness.task
        clients = [current.clients[position] for position in current.included]
        norms, agreements = tuple(10_000 if actor in oversized else 100 for actor in present), (5_000,) * len(present)
        context = context_for(current, current.included)
        verdicts = screen_updates(context, norms, agreements) if context else ()
        accepted = [kinds[actor] for at, actor in enumerate(present) if not verdicts or verdicts[at].is_accepted]
        triangle = triangle_from_matrix(similarity(accepted, within, between))
        most = allowed_clusters(task.specification, task.terms, task.round)
        accounts, bases = [one.account for one in clients], [one.base for one in clients]
        roster = round_roster(harness.tree, task, current)
        labels, _ = round_clusters(
            triangle, accounts, verdicts, most, round_history(harness.tree, task, current), bases, roster
        )
        outputs = tuple(blob("output", current.slot, label) for label in range(max(labels) + 2))
        if (kept := result_source(roster, accounts, bases, verdicts, labels).kept) != NO_BLOB:
            outputs = (*outputs[:-1], kept)
        common = current.slot, triangle, outputs, None
        body = ScreenedAggregate(*common, norms, agreements) if context else AggregateBody(*common)
        harness.block(harness.sign(harness.actor(current.aggregator), body))
        return harness.play_round()

    def duty(self, actor):
        return next((duty for duty in self.harness.duties(actor) if isinstance(duty, Train)), None)

    def base(self, actor):
        return self.harness.participant(actor).base

    def choice(self, actor, base):
        plain = self.harness.commit(actor).body
        return self.harness.sign(actor, ChoiceCommit(plain.slot, plain.commitment, base))

    def register_again(self, actor, samples=100):
        self.harness.block(self.harness.leave(actor))
        self.harness.block(self.harness.register(actor, samples=samples))


def parted(kinds):
    sites = Sites(kinds)
    sites.play(kinds, 3)
    return sites


@pytest.mark.parametrize(("terms", "clusters"), [(GROUPED, 8), (replace(GROUPED, adapts_clusters=False), 3)])
def test_no_models_part_before_round_three(terms, clusters):
    sites = Sites("aaabbx", terms, clusters)
    assert [sites.play("aaabbx") for _ in range(3)] == ["000000", "000000", "000112"]


@pytest.mark.parametrize("terms", [GROUPED, replace(GROUPED, adapts_clusters=False)], ids=["chosen", "fixed"])
def test_groups_outlast_noise_after_convergence_and_the_absence_of_one_of_them(terms):
    sites = Sites("aabbcc", terms, 3)
    assert sites.play("aabbcc", 4) == "001122"
    assert sites.play("abcabc", 5, within=500, between=-500) == "001122"
    assert sites.play("aabb--") == "0011--"
    assert sites.play("aabbcc") == "001122"


@pytest.mark.parametrize("fault", [{"kinds": "aaaab-"}, {"kinds": "aaaabb", "oversized": (5,)}])
def test_a_site_without_an_accepted_update_keeps_its_group_and_its_momentum(fault):
    sites = parted("aaaabb")
    assert sites.play(**fault) == "00001-"
    harness = sites.harness
    assert sites.base(5) == sites.base(4) != sites.base(0)
    assert (sites.duty(5).is_newcomer, sites.duty(5).restarts_momentum) == (False, False)
    given = sites.base(5)
    assert received_model(harness.tree, harness.settled(4), harness.account(5)) == given
    assert sites.play("aaaabb") == "000011"
    assert received_model(harness.tree, harness.settled(4), harness.account(5)) == given


def test_a_site_that_was_never_accepted_looks_ahead_like_the_others():
    sites = Sites("aaaa")
    sites.play("aaaa", 2, oversized=(3,))
    assert (sites.duty(3).is_newcomer, sites.duty(3).restarts_momentum) == (True, False)
    assert len({site.previous_base for site in sites.harness.round.screen.sites}) == 1


def test_a_whole_group_keeps_its_model_while_it_is_dropped_and_returns():
    sites = parted("aaaabb")
    model, harness = sites.base(4), sites.harness
    sites.play("aaaa--", 6)
    assert harness.participant(4).is_leaving
    assert model in set(Retention(harness.tree, (), (), 1).files_kept(harness.task))
    assert model in result_models(harness.tree, harness.task)
    harness.block(harness.register(4), harness.register(5))
    sites.play("aaaa--")
    assert sites.duty(4).base == sites.duty(5).base == model
    assert sites.play("aaaabb") == "000011"


@pytest.mark.parametrize("later", [{}, {"within": 300, "between": 400}], ids=["learning", "converged"])
def test_a_late_site_names_its_group_and_the_chain_replays(later):
    sites = parted("aaabbcc-")
    harness = sites.harness
    harness.block(harness.register(7))
    sites.play("aaabbcc-")
    duty = sites.duty(7)
    assert (duty.base, duty.other_bases) == (sites.base(0), (sites.base(3), sites.base(5)))
    assert duty.restarts_momentum
    assert harness.round.screen.sites[7].previous_base == NO_BLOB
    harness.block(sites.choice(7, chosen := sites.base(5)))
    assert [sites.play("aaabbccc", **later) for _ in range(4)] == ["00011222"] * 4
    assert harness.settled(5).clients[7].base == chosen
    assert not sites.duty(7).is_newcomer
    assert harness.replayed().root == harness.tree.root


def test_naming_a_group_earns_its_pay_only_once():
    sites = parted("aaaabb-")
    sites.harness.block(sites.harness.register(6))
    sites.play("aaaabb-")
    sites.harness.block(sites.choice(6, sites.base(4)))
    assert [sites.play("aaaabbx") for _ in range(2)] == ["0000111", "0000112"]
    paid = [client.gross for client in sites.harness.settled(6).clients]
    assert paid[6] < paid[4] < paid[0]


def test_a_choice_must_be_another_group_s_model():
    sites = parted("aaabbx-")
    sites.harness.block(sites.harness.register(6))
    sites.play("aaabbx-")
    for actor, base in ((6, sites.base(5)), (6, sites.base(0)), (6, blob("other"))):
        assert sites.harness.rejection(sites.choice(actor, base)).reason is Reason.UNSUPPORTED


def test_an_older_edition_refuses_a_choice():
    harness = network(edition=8)
    body = ChoiceCommit(harness.task.slot, blob("commitment"), blob("base"))
    assert harness.rejection(harness.sign(0, body)).reason is Reason.UNSUPPORTED


def test_a_site_that_was_absent_while_the_groups_parted_chooses():
    sites = Sites("aaabbb")
    sites.play("aaabbb", 2)
    assert sites.play("aaabb-") == "00011-"
    assert (sites.duty(5).is_newcomer, sites.duty(5).other_bases) == (True, (sites.base(3),))


def test_a_site_that_corrects_its_data_starts_again_as_a_newcomer():
    sites = parted("aaaax")
    sites.register_again(4, samples=90)
    sites.play("aaaa-")
    assert sites.duty(4).base == sites.base(0)
    assert sites.play("aaaaa") == "00000"


@pytest.mark.parametrize(("before", "after", "labels"), [("aaaax", "aaaaa", "00000"), ("bbaaa", "bbaab", "00110")])
def test_a_site_that_replaces_its_data_without_registering_names_its_new_group(before, after, labels):
    sites = parted(before)
    sites.play(before, 3)
    sites.harness.block(sites.choice(4, sites.base(0)))
    assert sites.harness.round.screen.sites[4].previous_base == NO_BLOB
    assert [sites.play(after) for _ in range(4)] == [labels] * 4


def test_a_single_site_that_is_left_out_loses_its_own_model():
    sites = parted("aaaax")
    assert sites.base(4) != sites.base(0)
    sites.play("aaaax", oversized=(4,))
    assert sites.base(4) == sites.base(0)
    assert sites.play("aaaaa") == "00000"


def test_clusters_that_merge_restart_their_momentum():
    sites = parted("aaabbb")
    assert not sites.duty(0).restarts_momentum
    for _ in range(30):
        if sites.play("aaaaaa") == "000000":
            break
    assert len({sites.base(actor) for actor in range(6)}) == 1
    assert all(sites.duty(actor).restarts_momentum for actor in range(6))
    assert {site.previous_base for site in sites.harness.round.screen.sites} == {NO_BLOB}
    sites.play("aaaaaa")
    assert not sites.duty(0).restarts_momentum


@pytest.mark.parametrize(("kinds", "excluded"), [("aaaaabb", []), ("aaaaaaa", [5, 6]), ("aaaabbx", [6])])
def test_a_label_report_excludes_from_round_five_and_only_outside_groups(kinds, excluded):
    sites = Sites(kinds)
    sites.play(kinds)
    assert all("-" not in sites.play(kinds, reporting=(5, 6)) for _ in range(3))
    harness = sites.harness
    assert [actor for actor in (5, 6) if heeds_label_report(harness.round, harness.account(actor))] == excluded
    sites.play(kinds, reporting=(5, 6))
    clients = harness.settled(5).clients
    assert [actor for actor, client in enumerate(clients) if client.exclusion is Exclusion.LABELS] == excluded


def test_only_edition_nine_has_the_term():
    assert [unsupported_term(GROUPED, rules_of(edition)) for edition in (8, 9)] == ["has_group_models", ""]


@pytest.mark.parametrize(
    ("changes", "terms"),
    [
        ({"shared_permille": 300}, GROUPED),
        ({"combination": AggregationFunctionId.MEDIAN}, GROUPED),
        ({"similarity": Similarity.PROTOTYPES}, GROUPED),
        ({}, replace(VALUED_TERMS, has_group_models=True)),
    ],
)
def test_the_term_needs_the_default_method(changes, terms):
    assert not list(terms_faults(replace(ORDER, **METHOD), GROUPED))
    faults = terms_faults(replace(ORDER, **METHOD | changes), terms)
    assert "terms.has_group_models" in [fault.field for fault in faults]
