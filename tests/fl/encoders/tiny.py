"""Tiny random checkpoints of each encoder family, written without transformers.

    spec = install_tiny("bert", tmp_path, monkeypatch)   # then `--encoder tiny/bert` works, also in subprocesses

Images of different colours, and texts with different letters, get linearly separable embeddings.
"""

import json
import string
from pathlib import Path

import numpy as np
from safetensors.numpy import save_file

from bflnode.fl.data.manifest import EncoderSpec
from bflnode.fl.encoders import STORE_VARIABLE, fetch_encoder
from bflnode.fl.encoders.cache import CACHE_VARIABLE

DIMENSION = 16
"""The embedding size of `dinov2` and `bert`. `resnet` is a whole ResNet-18: 512 dimensions and 45 MB."""

_SIZES = {"hidden_size": DIMENSION, "num_hidden_layers": 1, "num_attention_heads": 2}
_LAYER = "encoder.layer.0."


def use_store(folder: Path, monkeypatch) -> None:
    """Move the encoder store and the embedding cache below a folder."""
    monkeypatch.setenv(STORE_VARIABLE, str(folder / "encoder-store"))
    monkeypatch.setenv(CACHE_VARIABLE, str(folder / "embedding-cache"))


def install_tiny(family: str, folder: Path, monkeypatch, seed: int = 0) -> EncoderSpec:
    """Install `tiny/FAMILY` (`tiny/FAMILY-SEED` for other seeds) in a store below the folder."""
    use_store(folder, monkeypatch)
    name = f"{family}-{seed}" if seed else family
    return fetch_encoder(f"tiny/{name}", source=tiny_checkpoint(family, folder / f"tiny-{name}", seed))


def tiny_checkpoint(family: str, folder: Path, seed: int = 0) -> Path:
    """Write a checkpoint of `dinov2`, `bert` or `resnet`; the same seed gives the same files."""
    folder.mkdir(parents=True, exist_ok=True)
    config, tensors = {"dinov2": _dinov2, "bert": _bert, "resnet": _resnet}[family](folder, seed)
    (folder / "config.json").write_text(json.dumps(config))
    save_file(tensors, folder / "model.safetensors", metadata={"format": "pt"})
    return folder


def _tensors(seed, shapes, linear, norms):
    generator = np.random.default_rng(seed)
    shapes = shapes | {f"{_LAYER}{name}.weight": (DIMENSION, DIMENSION) for name in linear}
    tensors = {name: generator.normal(0, 0.25, shape) for name, shape in shapes.items()}
    tensors |= {f"{name}.weight": np.ones(DIMENSION) for name in norms}
    tensors |= {f"{name}.bias": np.zeros(DIMENSION) for name in (*norms, *(_LAYER + name for name in linear))}
    shared = ("position", "token_type", "cls_token")  # kept small, so that the input dominates the embedding
    return {
        name: (tensor * (0.1 if any(word in name for word in shared) else 1)).astype(np.float32)
        for name, tensor in tensors.items()
    }


def _dinov2(folder, seed):
    shapes = {
        "embeddings.cls_token": (1, 1, DIMENSION),
        "embeddings.mask_token": (1, DIMENSION),
        "embeddings.position_embeddings": (1, 5, DIMENSION),
        "embeddings.patch_embeddings.projection.weight": (DIMENSION, 3, 8, 8),
        "embeddings.patch_embeddings.projection.bias": (DIMENSION,),
        f"{_LAYER}layer_scale1.lambda1": (DIMENSION,),
        f"{_LAYER}layer_scale2.lambda1": (DIMENSION,),
    }
    linear = [f"attention.attention.{name}" for name in ("query", "key", "value")]
    linear += ["attention.output.dense", "mlp.fc1", "mlp.fc2"]
    config = {"model_type": "dinov2", "image_size": 16, "patch_size": 8, "mlp_ratio": 1, **_SIZES}
    return config, _tensors(seed, shapes, linear, [f"{_LAYER}norm1", f"{_LAYER}norm2", "layernorm"])


def _bert(folder, seed):
    from tokenizers.implementations import BertWordPieceTokenizer

    letters = string.ascii_lowercase + string.digits
    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", *letters, *(f"##{letter}" for letter in letters)]
    BertWordPieceTokenizer({token: index for index, token in enumerate(tokens)}).save(str(folder / "tokenizer.json"))
    rows = {"word": len(tokens), "position": 64, "token_type": 2}
    shapes = {f"embeddings.{name}_embeddings.weight": (count, DIMENSION) for name, count in rows.items()}
    linear = [f"attention.self.{name}" for name in ("query", "key", "value")]
    linear += ["attention.output.dense", "intermediate.dense", "output.dense"]
    norms = ["embeddings.LayerNorm", f"{_LAYER}attention.output.LayerNorm", f"{_LAYER}output.LayerNorm"]
    config = {"vocab_size": len(tokens), "max_position_embeddings": 64, "intermediate_size": DIMENSION, **_SIZES}
    return {"model_type": "bert", **config}, _tensors(seed, shapes, linear, norms)


def _resnet(folder, seed):
    import torch
    from torchvision.models import resnet18

    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(seed)
        tensors = resnet18(num_classes=2).state_dict()
        for name, tensor in tensors.items():
            if name.endswith(("running_mean", "running_var")):  # by default, batch normalisation changes nothing
                tensor += torch.rand_like(tensor) / 10
    return {"architecture": "resnet18"}, {name: tensor.numpy() for name, tensor in tensors.items()}
