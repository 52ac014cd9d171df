"""A checkpoint is refused if files beside its weights would change its embeddings."""

import json
import shutil

import pytest

from bflnode.fl.encoders import EncoderError, fetch_encoder, resolve_encoder

from .tiny import tiny_checkpoint, use_store

MODULES = [
    {"path": "", "type": "sentence_transformers.models.Transformer"},
    {"path": "1_Pooling", "type": "sentence_transformers.models.Pooling"},
    {"path": "2_Normalize", "type": "sentence_transformers.models.Normalize"},
]


@pytest.fixture(autouse=True)
def _store(tmp_path, monkeypatch):
    use_store(tmp_path, monkeypatch)


def checkpoint(folder, family, name, settings):
    tiny_checkpoint(family, folder)
    (folder / name).parent.mkdir(exist_ok=True)
    before = json.loads((folder / name).read_text()) if name == "config.json" else None
    (folder / name).write_text(json.dumps(before | settings if before else settings))
    return folder


@pytest.mark.parametrize(
    ("family", "name", "settings", "reason"),
    [
        ("bert", "adapter_config.json", {"peft_type": "LORA"}, "has an adapter"),
        ("dinov2", "adapter_config.json", {"peft_type": "LORA"}, "has an adapter"),
        ("bert", "1_Pooling/config.json", {"pooling_mode_cls_token": True}, "pools by cls_token"),
        ("bert", "1_Pooling/config.json", {"pooling_mode": "max"}, "pools by max"),
        ("bert", "modules.json", [*MODULES, {"type": "sentence_transformers.models.Dense"}], "further layer Dense"),
        ("bert", "modules.json", [3], "invalid settings"),
        (
            "bert",
            "config_sentence_transformers.json",
            {"prompts": {"query": "query: "}, "default_prompt_name": "query"},
            "the prompt 'query: '",
        ),
        ("dinov2", "preprocessor_config.json", {"image_mean": [0.5, 0.5, 0.5]}, "another pixel normalisation"),
        ("dinov2", "preprocessor_config.json", {"do_normalize": False}, "another pixel normalisation"),
    ],
)
def test_settings_that_are_not_applied_are_refused_and_the_advice_works(tmp_path, family, name, settings, reason):
    folder = checkpoint(tmp_path / "model", family, name, settings)
    plain = shutil.copytree(folder, tmp_path / "plain")
    (plain / name).unlink()

    assert fetch_encoder("acme/model", source=plain).name == "acme/model"
    for install in (fetch_encoder, resolve_encoder):  # although the same weights are installed
        with pytest.raises(EncoderError, match=reason):
            install(str(folder))


def test_a_timm_configuration_with_another_normalisation_is_refused(tmp_path):
    (tmp_path / "config.json").write_text(json.dumps({"architecture": "resnet18", "pretrained_cfg": {"std": [1] * 3}}))

    with pytest.raises(EncoderError, match="another pixel normalisation"):
        fetch_encoder(str(tmp_path))


@pytest.mark.parametrize(
    ("family", "name", "settings"),
    [
        ("bert", "modules.json", MODULES),
        ("bert", "1_Pooling/config.json", {"pooling_mode_cls_token": False, "pooling_mode_mean_tokens": True}),
        ("bert", "config_sentence_transformers.json", {"prompts": {}, "default_prompt_name": None}),
        ("dinov2", "preprocessor_config.json", {"image_mean": [0.485, 0.456, 0.406], "rescale_factor": 1 / 255}),
    ],
)
def test_the_usual_settings_do_not_change_the_encoder(tmp_path, family, name, settings):
    plain = fetch_encoder(str(tiny_checkpoint(family, tmp_path / "plain")))

    assert fetch_encoder(str(checkpoint(tmp_path / "model", family, name, settings))) == plain


def test_a_repository_is_refused_before_its_weights_are_downloaded(tmp_path, monkeypatch, caplog):
    folder, asked = checkpoint(tmp_path / "model", "bert", "1_Pooling/config.json", {"pooling_mode": "cls"}), []

    def download(_, name, revision):
        asked.append(name)
        if not (folder / name).exists():
            raise ConnectionError(revision)
        return folder / name

    monkeypatch.setattr("huggingface_hub.hf_hub_download", download)

    with pytest.raises(EncoderError, match=r"acme/model pools by cls.*fetch acme/model --from FOLDER"):
        fetch_encoder("acme/model")
    assert "model.safetensors" not in asked
    assert "cannot tell whether acme/model has adapter_config.json or modules.json" in caplog.text
