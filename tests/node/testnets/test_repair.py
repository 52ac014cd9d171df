"""A damaged result in a trial's linked homes is recomputed, or else reported."""

import pytest

from bflnode.consensus.codec.types import BlobId
from bflnode.node.actions.errors import NotReadyError
from bflnode.node.actions.prediction import results
from bflnode.node.queries.reader import open_reader
from bflnode.node.testnets.folder import load_testnet
from bflnode.node.testnets.report import make_report
from bflnode.storage.blob_links import link_equal_blobs
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.errors import CorruptBlobError
from tests.compat.archives import unpack
from tests.node.command_line import run
from tests.node.valued_chain import ValuedChain

from .test_report import check, failed, homes_of, settled_rounds

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def chain(tmp_path_factory):
    made = ValuedChain(folder := tmp_path_factory.mktemp("chain"))
    made.learn()
    made.value()
    made.store.close()
    return folder


@pytest.fixture
def linked(chain, tmp_path):
    finished = homes_of(tmp_path / "net", chain)
    link_equal_blobs([home.blobs for home in finished.homes])
    return finished


def result_of(testnet):
    with open_reader(testnet.homes[0]) as reader:
        return BlobId(bytes.fromhex(reader.result(task="0")["id"]))


def damage(home, blob):
    path = BlobStore(home.blobs).path(blob)
    content = path.read_bytes()
    with path.open("r+b") as file:
        file.write(content[:-4] + bytes([content[-4] ^ 1]) + content[-3:])
    return content


def test_a_result_that_is_damaged_in_all_homes_is_recomputed_by_the_advised_command(linked):
    result = result_of(linked)
    content = damage(linked.homes[0], result)
    for blob in set(settled_rounds(linked)[-2].aggregation.outputs):  # the last round's bases too
        damage(linked.homes[0], blob)
    with open_reader(linked.homes[1]) as reader:
        for error in (CorruptBlobError, results.OperationError):  # the first attempt moves the file aside
            with pytest.raises(error, match=f"`bflnode testnet report {linked.directory}`"):
                results.fetch_result(reader, "0")

    report = make_report(linked)

    assert failed(report) == []
    assert any(f"round {len(report.rounds)} of task 0 was damaged" in remark for remark in report.chain["remarks"])
    assert {BlobStore(home.blobs).get(result) for home in linked.homes} == {content}
    assert not any("damaged" in remark for remark in make_report(linked).chain["remarks"])


def test_a_result_that_cannot_be_recomputed_fails_a_check(linked):
    result = result_of(linked)
    for blob in (result, settled_rounds(linked)[-1].clients[0].revealed.model):
        damage(linked.homes[0], blob)

    report = make_report(linked)

    assert not check(report, "result").ok
    assert result.hex()[:12] in check(report, "result").detail


def test_a_running_node_of_a_testnet_gives_up_its_search_early(linked, monkeypatch):
    result = result_of(linked)
    BlobStore(linked.homes[0].blobs).delete(result)
    monkeypatch.setattr(results, "_TESTNET_WAIT_S", 0)
    with open_reader(linked.homes[0]) as reader:
        reader.is_running = True
        with pytest.raises(NotReadyError, match=r"no peer has .* `bflnode testnet report"):
            results.fetch_result(reader, "0")

    assert make_report(linked).passed
    assert BlobStore(linked.homes[0].blobs).has(result)


def test_an_earlier_trial_of_a_table_gets_its_model_back_and_a_schema_per_home(tmp_path):
    trial = load_testnet(unpack("9/trial", tmp_path))
    link_equal_blobs([home.blobs for home in trial.homes])
    schema, result = trial.homes[0].load_genesis().tasks[0].terms.schema, result_of(trial)
    assert BlobStore(trial.homes[0].blobs).path(schema).stat().st_nlink > 1
    content = damage(trial.homes[0], result)
    assert make_report(trial).passed

    damage(trial.homes[0], schema)

    assert make_report(trial).passed
    assert BlobStore(trial.homes[0].blobs).get(result) == content
    for home in trial.homes:
        damage(home, schema)
    lost = run("testnet", "report", trial.directory)
    assert lost.exit_code == 4, lost.output
    assert "the result of every task is stored: file" in " ".join(lost.stdout.split())
    assert "model export" not in lost.stdout


def test_verification_names_a_damaged_result_and_its_repair(linked):
    result = result_of(linked)
    content = damage(linked.homes[0], result)

    verified = run("chain", "verify", "--reexecute", "--home", linked.homes[1].root)

    message = " ".join(verified.stderr.split())
    assert verified.exit_code == 4
    assert f"(content-id): file {result.hex()} is damaged: its bytes changed on disk" in message
    assert f"`bflnode testnet report {linked.directory}` restores" in message
    assert make_report(linked).passed
    assert BlobStore(linked.homes[1].blobs).get(result) == content
