"""A causal language model, which computes its own loss."""

from functools import partial

import torch
from transformers import GPT2Config, GPT2LMHeadModel

from tests.e2e.delivered_models.notebooks.site_data import encodings

config = GPT2Config(vocab_size=24, n_positions=8, n_embd=16, n_layer=1, n_head=2, bos_token_id=0, eos_token_id=0)


def data(seed):
    blocks = (torch.arange(8) + torch.tensor(encodings(seed)["input_ids"][:, :1])) % 24
    return [{"input_ids": block, "labels": block} for block in blocks]


TRAIN = {"model": partial(GPT2LMHeadModel, config), "optimizer": torch.optim.AdamW}


def score(model, batch):
    outputs = model(batch["input_ids"])
    logits = getattr(outputs, "logits", outputs)
    return {"loss": torch.nn.functional.cross_entropy(logits[:, :-1].transpose(1, 2), batch["labels"][:, 1:])}
