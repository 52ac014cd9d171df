import json
import os
import shutil
import subprocess
import sys
import threading
from dataclasses import replace
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from bflnode.fl.encoders import BUILT_IN, EncoderError, fetch_encoder, installed_encoders, load_encoder, resolve_encoder
from tests.fl.encoders.tiny import tiny_checkpoint, use_store
from tests.node.command_line import run


@pytest.fixture
def folder(tmp_path, monkeypatch):
    use_store(tmp_path, monkeypatch)
    return tiny_checkpoint("bert", tmp_path / "checkpoint")


def test_the_same_files_give_the_same_spec_at_another_site(folder, tmp_path, monkeypatch):
    spec = resolve_encoder("checkpoint", tmp_path)
    use_store(tmp_path / "other", monkeypatch)
    (folder / "modeling.py").write_text("raise SystemExit")

    assert resolve_encoder(folder.rename(tmp_path / "renamed")) == spec
    assert not (load_encoder(spec).folder / "modeling.py").exists()


def test_a_copied_installation_keeps_its_name_and_is_found_by_hash(folder, tmp_path, monkeypatch):
    spec = fetch_encoder("acme/model", source=folder)
    assert resolve_encoder(folder) == spec
    copy = shutil.copytree(load_encoder(spec).folder, tmp_path / "usb")
    use_store(tmp_path / "other", monkeypatch)
    with pytest.raises(EncoderError, match="not installed: run `bflnode encoder fetch acme/model`"):
        load_encoder(spec)

    assert fetch_encoder(str(copy)) == resolve_encoder("acme/model") == spec
    assert load_encoder(replace(spec, name="any/name")).folder.name == spec.digest


def test_a_download_takes_only_the_needed_files_from_one_commit(folder, monkeypatch):
    asked = []

    def download(repository, name, revision):
        asked.append((name, revision))
        return folder / name

    monkeypatch.setattr("huggingface_hub.hf_hub_download", download)

    assert fetch_encoder("acme/model").name == "acme/model"
    settings = ("adapter_config.json", "modules.json", "1_Pooling/config.json", "config_sentence_transformers.json")
    files = (*settings, "config.json", "model.safetensors", "tokenizer.json")
    assert asked[1:] == [(name, folder.name) for name in files]
    with pytest.raises(EncoderError, match="the files are not those of minilm"):
        fetch_encoder("minilm")
    assert ("config.json", BUILT_IN["minilm"].revision) in asked


@pytest.mark.parametrize("name", ["config.json", "model.safetensors", "tokenizer.json"])
def test_a_changed_file_is_refused_until_it_is_fetched_again(folder, name):
    spec = resolve_encoder(folder)
    file = load_encoder(spec).folder / name
    file.write_bytes(file.read_bytes() + b" ")

    with pytest.raises(EncoderError, match="is damaged"):
        load_encoder(spec)
    assert load_encoder(fetch_encoder(str(folder))).spec == spec


def test_a_requester_cannot_choose_other_settings(folder):
    with pytest.raises(EncoderError, match="differ from those that its files imply"):
        load_encoder(replace(resolve_encoder(folder), size=4096))


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("config.json", {"model_type": "bert", "auto_map": {"AutoModel": "own.Model"}}, "needs its own code"),
        ("config.json", {"model_type": "gpt2"}, "unsupported model of type gpt2"),
        ("config.json", {"model_type": "bert"}, "missing or invalid size"),
        ("config.json", 7, "no readable config.json"),
        ("model.safetensors", "a Git LFS pointer", "not a complete safetensors file"),
        ("model.safetensors", None, "weights in other formats are never loaded"),
    ],
)
def test_an_unsupported_checkpoint_is_not_installed(folder, name, content, reason):
    (folder / name).rename(folder / "pytorch_model.bin")
    if content is not None:
        (folder / name).write_text(json.dumps(content))

    with pytest.raises(EncoderError, match=reason):
        fetch_encoder(str(folder))
    assert installed_encoders() == ()


def test_a_missing_extra_is_named(folder, monkeypatch):
    monkeypatch.setitem(sys.modules, "transformers", None)

    with pytest.raises(EncoderError, match=r"pip install 'bflnode\[encoders\]'"):
        load_encoder(resolve_encoder(folder))


def test_a_failed_download_shortens_its_cause_between_words_and_names_a_command_that_works(folder, monkeypatch):
    def refuse(*_, **__):
        raise ConnectionError("the proxy is `unreachable` " * 20)

    monkeypatch.setattr("huggingface_hub.hf_hub_download", refuse)
    with pytest.raises(EncoderError, match=r" (the|proxy|is|`unreachable`) \.\.\.\): check the connection") as failure:
        fetch_encoder("acme/model")

    *words, _ = str(failure.value).split("`")[-2].split()
    assert words == ["bflnode", "encoder", "fetch", "acme/model", "--from"]
    assert run(*words[1:], folder).exit_code == 0


@pytest.mark.slow
def test_a_mirror_with_a_timeout_of_decades_is_reached(folder, tmp_path):
    class Mirror(BaseHTTPRequestHandler):
        def do_HEAD(self):
            file = folder / self.path.rpartition("/")[2]
            content = file.read_bytes() if file.is_file() else b""
            self.send_response(200 if content else 404)
            self.send_header("X-Repo-Commit", "a" * 40)
            self.send_header(*(("ETag", sha256(content).hexdigest()) if content else ("X-Error-Code", "EntryNotFound")))
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            return content

        def do_GET(self):
            self.wfile.write(self.do_HEAD())

    with ThreadingHTTPServer(("127.0.0.1", 0), Mirror) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        environment = os.environ | {
            "HF_ENDPOINT": f"http://127.0.0.1:{server.server_port}",
            "HF_HOME": str(tmp_path / "hub"),
            "HF_HUB_ETAG_TIMEOUT": "1500000000",
            "HF_HUB_OFFLINE": "0",
        }
        command = [sys.executable, "-P", "-m", "bflnode.node.cli", "encoder", "fetch", "acme/model"]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        server.shutdown()

    assert result.returncode == 0, result.stderr
    assert resolve_encoder("acme/model") == resolve_encoder(folder)
