"""The torch modules of encoders, built from a fixed list of model classes.

A configuration can name attention kernels, quantisers or other weight files, some of which transformers would download
and run. So only the hyperparameters in `_SETTINGS` are passed on.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, cast

import torch
from safetensors.torch import load_file
from torch import Tensor, nn

from bflnode.fl.data.manifest import EncoderSpec
from bflnode.fl.data.samples import printable

from .checkpoint import WEIGHTS, Checkpoint, EncoderError
from .side_files import IMAGENET_MEAN, IMAGENET_STD

_SETTINGS = (
    *("hidden_size", "num_hidden_layers", "num_attention_heads", "hidden_act", "layer_norm_eps"),
    *("vocab_size", "intermediate_size", "max_position_embeddings", "type_vocab_size", "pad_token_id"),
    *("image_size", "patch_size", "mlp_ratio", "qkv_bias", "use_swiglu_ffn", "use_mask_token"),
)


class ImageEncoder(nn.Module):
    """Maps (n, 3, size, size) float32 pixels from 0 to 1 to (n, 1, 1, dimension) embeddings."""

    def __init__(self, backbone: nn.Module, spec: EncoderSpec) -> None:
        super().__init__()
        self.backbone, self.norm, self.has_class_token = backbone, spec.norm, spec.pooling == "cls"
        self.mean = nn.Buffer(torch.tensor(IMAGENET_MEAN).view(3, 1, 1))
        self.std = nn.Buffer(torch.tensor(IMAGENET_STD).view(3, 1, 1))

    def forward(self, pixels: Tensor) -> Tensor:
        """Normalise, encode and scale."""
        output = self.backbone((pixels - self.mean) / self.std)
        return _scaled(output.last_hidden_state[:, 0] if self.has_class_token else output, self.norm)


class TextEncoder(nn.Module):
    """Maps (n, tokens) int64 token ids and their attention mask to (n, 1, 1, dimension) embeddings."""

    def __init__(self, backbone: nn.Module, spec: EncoderSpec) -> None:
        super().__init__()
        self.backbone, self.norm = backbone, spec.norm

    def forward(self, input_ids: Tensor, attention_mask: Tensor) -> Tensor:
        """Encode and pool. After scaling, the sum over the tokens equals their mean."""
        tokens = self.backbone(input_ids=input_ids, attention_mask=attention_mask).last_hidden_state
        return _scaled((tokens * attention_mask.unsqueeze(-1)).sum(dim=1), self.norm)


def build_module(checkpoint: Checkpoint, spec: EncoderSpec) -> nn.Module:
    """The frozen encoder, in float32 on the CPU.

    Raises:
        EncoderError: the weights do not match the configuration.
    """
    try:
        with torch.random.fork_rng(devices=[]):
            backbone = _resnet(checkpoint) if checkpoint.family == "resnet" else _transformer(checkpoint)
    except Exception as error:  # transformers validates with exception classes of several packages
        cause = printable(" ".join(str(error).split()))
        raise EncoderError(f"encoder {spec.name} cannot be loaded ({cause}): use another checkpoint") from error
    module = TextEncoder(backbone, spec) if spec.modality == "text" else ImageEncoder(backbone, spec)
    return module.eval().requires_grad_(False)


def build_fast_module(checkpoint: Checkpoint, spec: EncoderSpec) -> nn.Module:
    """Like `build_module`, with less work for the same embeddings up to rounding. Exports keep the plain module."""
    module: Any = build_module(checkpoint, spec)
    if checkpoint.family == "resnet":
        _fold_batch_norms(module)
        module.to(memory_format=torch.channels_last)  # as images are; else every batch converts the weights
    elif checkpoint.family == "dinov2":
        # Only the class token is read from the last layer. Its MLP output is broadcast to the unused tokens.
        for layer in module.backbone.encoder.layer[-1:]:
            layer.mlp.register_forward_pre_hook(lambda _, inputs: inputs[0][:, :1])
    fast: nn.Module = module
    return fast


def _fold_batch_norms(resnet: nn.Module) -> None:
    """Merge each batch normalisation into its convolution, which torchvision registers directly before it."""
    for parent in list(resnet.modules()):
        for (name, convolution), (norm_name, norm) in pairwise(list(parent.named_children())):
            if isinstance(convolution, nn.Conv2d) and isinstance(norm, nn.BatchNorm2d):
                setattr(parent, name, nn.utils.fuse_conv_bn_eval(convolution, norm))
                setattr(parent, norm_name, nn.Identity())


def _scaled(features: Tensor, norm: int) -> Tensor:
    return (nn.functional.normalize(features, dim=1) * norm)[:, None, None, :]


def _resnet(checkpoint: Checkpoint) -> nn.Module:
    from torchvision.models import get_model

    model: nn.Module = get_model(checkpoint.config["architecture"], weights=None)
    model.fc = nn.Identity()
    tensors = load_file(checkpoint.folder / WEIGHTS)
    model.load_state_dict({name: tensor for name, tensor in tensors.items() if not name.startswith("fc.")})
    return model


def _transformer(checkpoint: Checkpoint) -> nn.Module:
    import transformers

    is_text = checkpoint.family == "bert"
    model_class: Any = transformers.BertModel if is_text else transformers.Dinov2Model
    settings = {key: value for key, value in checkpoint.config.items() if key in _SETTINGS}
    with _quiet(transformers.logging):
        model, report = model_class.from_pretrained(
            checkpoint.folder,
            config=model_class.config_class(**settings),
            local_files_only=True,
            use_safetensors=True,
            attn_implementation="sdpa",
            dtype=torch.float32,
            output_loading_info=True,
            **({"add_pooling_layer": False} if is_text else {}),
        )
    if report["missing_keys"]:  # transformers would fill them with random values, different at each site
        raise ValueError(f"{WEIGHTS} lacks {min(report['missing_keys'])}")
    return cast(nn.Module, model)


@contextmanager
def _quiet(logging: Any) -> Iterator[None]:
    """Hide transformers' progress bar and its report of unused heads."""
    verbosity, has_bar = logging.get_verbosity(), logging.is_progress_bar_enabled()
    logging.set_verbosity_error()
    if has_bar:
        logging.disable_progress_bar()
    try:
        yield
    finally:
        logging.set_verbosity(verbosity)
        if has_bar:
            logging.enable_progress_bar()
