"""`--architecture auto` on real files: the task that it creates, and what it says beforehand."""

import re
import socket
from dataclasses import replace
from pathlib import Path

import huggingface_hub
import pytest

from bflnode.node.config.home import HomeError
from bflnode.node.testnets.auto import choice, resolution
from bflnode.node.testnets.folder import TestnetOptions as Options
from tests.fl.encoders.tiny import use_store
from tests.node.command_line import complaint, run
from tests.node.testnets.auto.trials import created, created_by, task_of, write_photos, write_table

pytestmark = pytest.mark.slow

AUTO = ("--architecture", "auto", "-v", 3)


@pytest.fixture(autouse=True)
def downloads(tmp_path, monkeypatch):
    """An empty folder and encoder store; lists the downloads that were tried, which all fail in offline mode."""
    tried, download = [], huggingface_hub.hf_hub_download
    listener = socket.socket()  # bound but not listening, so that no request could leave this test
    listener.bind(("127.0.0.1", 0))
    endpoint = f"http://127.0.0.1:{listener.getsockname()[1]}"

    def without_cache(repository, name, revision):
        tried.append(repository)
        return download(repository, name, revision=revision, cache_dir=tmp_path / "hub", endpoint=endpoint)

    monkeypatch.chdir(tmp_path)
    use_store(tmp_path, monkeypatch)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    monkeypatch.setattr("huggingface_hub.hf_hub_download", without_cache)
    with listener:
        yield tried


def test_a_large_table_gets_trees_with_the_given_rounds(caplog):
    task = task_of(created("net", *write_table("parts.csv", 5000), *AUTO, "--rounds", 9))

    assert re.fullmatch(rf"trees/.*/8x{choice.MAX_TREE_DEPTH}", task.specification.architecture)
    assert "5,000 rows with an outcome. Trees have no differential privacy" in caplog.text
    assert "The private alternative is --architecture gam." in caplog.text
    assert f"Your settings replace its `rounds = {choice.TREE_ROUNDS}`" in caplog.text


def test_without_auto_the_sites_keep_their_privacy_and_are_told_of_trees(caplog):
    for rows in (1700, 1701, 1702):
        write_table(f"sites/{rows}.csv", rows, ("id", "heat"))
    task = task_of(created("net", "--sites", "sites", "--outcome", "has failed"))

    assert (task.specification.architecture, task.terms.epsilon_milli) == ("gam/1x1x1/2", 2000)
    assert "--architecture auto would choose boosted trees, because the data has 5,103 rows" in caplog.text
    assert "This trial fits the additive model gam." in caplog.text
    assert caplog.text.count("left out: id") == 1


def test_faulty_nodes_rule_out_trees_in_the_hint_and_in_the_choice(caplog):
    options = (*write_table("parts.csv", 5000), "--faulty", 1)
    assert task_of(created("default", *options)).specification.architecture.startswith("gam/")
    assert "would choose boosted trees" not in caplog.text

    task = task_of(created("net", *options, *AUTO, "--solver", "gradient"))
    assert task.specification.architecture.startswith("linear/")
    assert task_of(created("exact", *options, *AUTO, "--epsilon", 0)).specification.architecture.startswith("linear/")
    assert "it passed over boosted trees: --faulty changes model updates" in caplog.text


def test_up_takes_the_same_command_again(monkeypatch):
    class Started(BaseException):
        pass

    def start(*_):
        raise Started

    monkeypatch.setattr("bflnode.node.testnets.processes.up", start)
    data = write_table("parts.csv", 5000)
    for _ in range(2):
        with pytest.raises(Started):
            run("testnet", "up", "net", *data, *AUTO)

    assert "other data or options" in complaint(run("testnet", "up", "net", *data, "--architecture", "linear"), 1)


def test_a_failed_download_names_a_command_that_trains_without_one(downloads, caplog):
    said = complaint(run("testnet", "init", "-o", "net", *write_photos("Ann's photos"), *AUTO), 1)

    install, without = re.findall("`(.*?)`", said)
    assert (install, Path("net").exists()) == (f"bflnode encoder fetch {choice.IMAGE_ENCODER} --from FOLDER", False)
    assert "in offline mode: unset HF_HUB_OFFLINE" in said
    assert task_of(created_by(without)).specification.architecture == "convnet/3x64x64/2"
    assert len(downloads) == 1
    assert "shrinks the images to 64x64. --architecture auto would choose the pretrained encoder" in caplog.text


def test_a_missing_extra_stops_before_the_download(downloads, monkeypatch):
    monkeypatch.setattr("bflnode.fl.encoders.checkpoint.find_spec", lambda _: None)
    said = complaint(run("testnet", "init", "-o", "net", *write_table("notes.csv", 60, ["the report"]), *AUTO), 1)

    assert "pip install 'bflnode[encoders]'" in said
    assert "encoder fetch" not in said
    assert downloads == []


def test_text_is_chosen_where_no_other_column_is_usable(monkeypatch, caplog):
    monkeypatch.setattr(resolution, "_require_encoder", lambda *_: None)
    write_table("notes.csv", 60, ("id", "title", "the report", "heat"))
    options = Options(data="notes.csv", target="has failed", agreed={"architecture": "auto"})

    assert resolution.with_chosen_model(options, lambda *_: None).agreed == {}
    assert "is not used: --text 'the report' learns from that column alone" in caplog.text
    chosen = resolution.with_chosen_model(replace(options, drafting={"exclude": ["heat"]}), lambda *_: None)
    assert (chosen.agreed, chosen.drafting) == ({"encoder": "minilm", "text": "the report"}, {})
    titles = replace(options, agreed={"architecture": "auto", "columns": ["title"]})
    assert resolution.with_chosen_model(titles, lambda *_: None).agreed == {"encoder": "minilm", "text": "title"}
    with pytest.raises(HomeError, match=r"no model for these texts.*--solver newton"):
        resolution.with_chosen_model(replace(titles, agreed=titles.agreed | {"solver": "newton"}), lambda *_: None)


@pytest.mark.parametrize(
    "options", [AUTO, ("--set", "architecture=auto"), ("--data", "photos", "--task-file", "task.toml")]
)
def test_auto_is_refused_without_own_data_and_in_a_file(options):
    Path("photos").mkdir()
    Path("task.toml").write_text('architecture = "auto"')

    assert "choose from linear, mlp" in complaint(run("testnet", "init", "-o", "net", *options), 1)


def test_rows_without_an_outcome_and_nearly_empty_texts_do_not_count(caplog):
    rows = (
        f"{row % 97 / 7},{('no', 'yes', '')[row % 3]}," + f"part {row} was far too hot" * (row < 60)
        for row in range(6000)
    )
    Path("parts.csv").write_text("\n".join(["heat,failed,", *rows]))
    options = Options(data="parts.csv", target="failed", agreed={"architecture": "auto"})

    assert resolution.with_chosen_model(options, lambda *_: None).agreed == {}
    assert "the data has 4,000 with an outcome. The task has differential privacy with epsilon 2" in caplog.text
    assert "--text" not in caplog.text
