"""Which bytes leave a real node for a peer, and whose files a validator vouches for."""

import json
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest
import trio

from bflnode.consensus.chain.task import Phase
from bflnode.consensus.codec.blob import CHUNK_BYTES, manifest_of
from bflnode.consensus.rounds.duties import AcceptTask, FetchAndVote
from bflnode.consensus.state.archive import is_archived
from bflnode.consensus.state.tables import all_tasks
from bflnode.node.duties import acceptance, validator
from bflnode.node.duties.errors import CannotFulfilError
from bflnode.node.p2p.messages import (
    BUNDLES,
    CHUNKS,
    HOLDINGS,
    LOCATE,
    MANIFESTS,
    Bundle,
    BundleRequest,
    LocateRequest,
    ManifestRequest,
    RangeRequest,
)
from bflnode.node.p2p.network import RemoteRefusal
from bflnode.node.runtime.health.findings import Cause
from bflnode.node.support.clock import now_ms
from bflnode.node.sync.sharing import Holdings
from tests.consensus import harness as harness_module
from tests.consensus.economy.contract_harness import TERMS, VALUED_TERMS, network, publish
from tests.consensus.old_tasks import archive_all, begin, push_out
from tests.node.chain.test_file_access import CENTRE, OUTSIDER, SITES, VALIDATOR, trained, update_of
from tests.node.networks import eventually
from tests.node.nodes import by_command, opened, running, settled_rounds, small_network, until_done
from tests.node.stored_homes import home_of, home_with
from tests.waiting import DEADLINE_S


@pytest.fixture
def contents(monkeypatch):
    """Gives the harness's models real content ids, and maps those to their bytes."""
    made = {}

    def blob(*parts):
        content = repr(parts).encode()
        made[manifest_of([content]).id] = content
        return manifest_of([content]).id

    monkeypatch.setattr(harness_module, "blob", blob)
    return made


@asynccontextmanager
async def star(folder, harness, *actors):
    """The actors' nodes with the harness's chain, each connected only to the first."""
    async with opened([home_of(folder / str(actor), harness, actor) for actor in actors]) as nodes:
        await connect(*nodes)
        yield nodes


async def connect(hub, *spokes):
    for node in spokes:
        await node.network.dial(hub.network.addresses[0])
        await eventually(
            lambda node=node: node.peers.of_account(hub.key.account) and hub.peers.get(node.network.peer_id)
        )


async def answering(node, holder, blob):
    """The protocols in which a holder gives a node anything of a blob."""
    requests = {
        MANIFESTS: ManifestRequest(blob),
        CHUNKS: RangeRequest(blob, 0, 1),
        BUNDLES: BundleRequest((blob,)),
        HOLDINGS: ManifestRequest(blob),
    }
    nothing, found = {Bundle(()).to_bytes(), Holdings(b"", b"").to_bytes()}, set()
    for protocol, request in requests.items():
        with suppress(RemoteRefusal):
            found.update([protocol] if await ask(node, holder, protocol, request) not in nothing else [])
    return found


async def ask(node, holder, protocol, request):
    peer, data = holder.network.peer_id, request.to_bytes()
    return await node.network.request(peer, protocol, data, timeout_s=DEADLINE_S, max_response_bytes=CHUNK_BYTES)


@pytest.mark.slow
@pytest.mark.parametrize("archives", [False, True])
async def test_an_old_update_leaves_only_for_validators_and_participants(tmp_path, contents, archives):
    harness = trained(rounds=6)
    task, update, result = harness.task_id, update_of(harness), harness.settled(6).aggregation.outputs[-1]
    if archives:
        push_out(harness)
        archive_all(harness)
    assert is_archived(harness.tree, task) == archives
    async with star(tmp_path, harness, SITES[0], VALIDATOR, SITES[1], OUTSIDER) as nodes:
        holder, validating, site, outsider = nodes
        for blob in (update, result):
            await holder.exchange.announce(holder.blobs.put(contents[blob]))
        assert await answering(validating, holder, update) == {MANIFESTS, CHUNKS, BUNDLES, HOLDINGS}
        assert await answering(site, holder, update) == {MANIFESTS, CHUNKS}
        assert await answering(outsider, holder, update) == set()
        assert await answering(outsider, holder, result) == {MANIFESTS, CHUNKS}
        with pytest.raises(RemoteRefusal, match="unknown-blob"):
            await ask(outsider, holder, CHUNKS, RangeRequest(update, 0, 1))
        assert [node.network.statistics()["scores"] for node in nodes] == [{}] * 4


@pytest.mark.slow
async def test_a_relay_applies_the_rule_to_the_requester(tmp_path, contents):
    harness = trained()
    update = update_of(harness)
    async with star(tmp_path, harness, VALIDATOR, SITES[0], SITES[1], OUTSIDER) as [hub, holder, site, outsider]:
        holder.blobs.put(contents[update])
        assert await site.exchange.attempt(update, max_bytes=1000)
        with pytest.raises(RemoteRefusal, match="unknown-blob"):
            await ask(outsider, hub, LOCATE, LocateRequest(update, ()))
        assert await answering(outsider, hub, update) == set()


@pytest.mark.slow
@pytest.mark.parametrize("relay", [1, SITES[1], OUTSIDER])
async def test_an_update_crosses_the_hub_of_a_star_or_health_names_the_remedy(tmp_path, contents, relay):
    harness = network(actors=10)
    harness.registers = False
    begin(harness, TERMS, SITES, clients_start=4)
    harness.play_to(Phase.AVAILABLE)
    update = harness.model(SITES[0])
    async with star(tmp_path, harness, relay, SITES[0], VALIDATOR) as [hub, site, validating]:
        site.blobs.put(contents[update])
        assert await validating.exchange.attempt(update, max_bytes=1000) == (relay != OUTSIDER)
        await hub.watch.presence.refresh()
        for node in (site, validating):
            await node.watch.presence.refresh()
            found = [str(one) for one in node.watch.warnings() if one.cause is Cause.RELAY_EXCLUDED]
            assert ["--address HOST" in text for text in found] == [True] * (relay == OUTSIDER)


@pytest.mark.slow
async def test_a_late_site_gets_its_model_once_the_holder_has_seen_its_registration(tmp_path, contents):
    harness = network(actors=10)
    harness.registers = False
    begin(harness, TERMS, SITES, clients_start=4)
    base = harness.play_round().aggregation.outputs[0]
    async with star(tmp_path, harness, VALIDATOR, OUTSIDER) as [holder, late]:
        holder.blobs.put(contents[base])
        assert not await late.exchange.attempt(base, max_bytes=1000)
        harness.block(harness.register(OUTSIDER))
        await holder.chain.append(harness.blocks[-1], harness.last_commit)
        with trio.fail_after(DEADLINE_S):
            await late.exchange.fetch(base, max_bytes=1000)


@pytest.mark.slow
async def test_a_validator_confirms_another_tasks_update_only_if_its_author_has_it(tmp_path, contents, monkeypatch):
    harness = trained(rounds=6)
    update, sites = update_of(harness), (1, CENTRE, OUTSIDER)
    begin(harness, TERMS, sites, name="other")
    for step in (harness.commit, harness.reveal):
        harness.block(*(step(actor, update if actor == OUTSIDER else None) for actor in sites))
    (duty,) = (one for one in harness.duties(VALIDATOR) if isinstance(one, FetchAndVote))

    async def is_fine(*_):
        return True

    monkeypatch.setattr(validator, "fetch_update_check", is_fine)
    async with star(tmp_path, harness, VALIDATOR, OUTSIDER) as [node, outsider]:
        work, duty = node.duty_runner._work, replace(duty, deadline_ms=now_ms() + 60_000)
        for name in ("_gather", "_fetch_model"):
            monkeypatch.setattr(validator.ValidatorDuties, name, is_fine)
        assert (await work.fetch_and_vote(duty)).bitmap == bytes([0b011])
        outsider.blobs.put(contents[update])
        assert (await work.fetch_and_vote(duty)).bitmap == bytes([0b111])


@pytest.mark.slow
async def test_a_validator_does_not_accept_a_task_that_names_another_tasks_update(tmp_path, contents, monkeypatch):
    harness = trained()
    update = update_of(harness)
    publish(harness, VALUED_TERMS, OUTSIDER, validation_set=update, probe_set=harness_module.blob("own probe"))
    (duty,) = (one for one in harness.duties(VALIDATOR) if isinstance(one, AcceptTask))

    async def is_fine(*_):
        return None

    monkeypatch.setattr(acceptance, "fetch_task_model", is_fine)
    monkeypatch.setattr(acceptance.Acceptance, "_fetch", is_fine)
    for name in ("validation_obstacle", "check_model", "check_files"):
        monkeypatch.setattr(acceptance, name, lambda *_: None)
    duty = replace(duty, specification=replace(duty.specification, architecture="linear/1x1x2/2"))
    async with star(tmp_path, harness, VALIDATOR, OUTSIDER) as [node, outsider]:
        accepting = acceptance.Acceptance(node.duty_runner._work._tools)
        with pytest.raises(CannotFulfilError, match="its validation set is a restricted file of another task"):
            await accepting.accept(duty)
        outsider.blobs.put(contents[update])
        assert (await accepting.accept(duty)).task == duty.task


@pytest.mark.slow
async def test_a_later_member_gets_the_result_and_is_told_where_the_updates_are(tmp_path):
    net = small_network(tmp_path, clients=2, rounds=2, clusters=3)
    later = home_with(tmp_path / "later", net.homes[0].load_genesis(), harness_module.make_keys(1, "later")[0])
    async with running(net.homes) as nodes:
        await until_done(nodes)
        async with running([later], p2p={"persistent_peers": nodes[0].network.addresses[:1]}) as [node]:
            await until_done([node])
            task, last = all_tasks(node.chain.tree)[0], settled_rounds(node)[-1]
            for command in (("task", "result", "0"), ("model", "export", "--task", "0")):
                done = await by_command(node, *command, "-o", tmp_path / f"{command[0]}.safetensors")
                assert done.exit_code == 0, done.output

            site = last.clients[0].account.hex()
            for choice in (("--client", site), ("--cluster", "0", "--round", "1")):
                refused = await by_command(node, "model", "get", *choice, "-o", tmp_path / "refused.safetensors")
                assert "use one of their nodes" in " ".join(refused.output.split())

            other = next(one.account.hex() for one in last.clients if not nodes[-1].blobs.has(one.revealed.model))
            fetched = await by_command(nodes[-1], "model", "get", "--client", other, "-o", tmp_path / "update")
            assert fetched.exit_code == 0, fetched.output

            for member, count in ((node, 0), (nodes[-1], 2)):
                verified = await by_command(member, "chain", "verify", "--reexecute", "--json")
                (found,) = json.loads(verified.stdout)["reexecution"]
                assert (found["task"], found["reexecuted"], found["is_withheld"]) == (task.id.hex(), count, not count)
                assert verified.exit_code == (0 if count else 1)
            text = (await by_command(node, "chain", "verify", "--reexecute")).output
            assert "neither validates nor took part" in " ".join(text.split())
            assert "all payouts are correct" in (await by_command(node, "reward", "audit")).output
            assert not any(node.blobs.has(one.revealed.model) for one in last.clients)
