"""BERT with attention masks."""

from functools import partial

import torch
from transformers import BertConfig, BertForSequenceClassification

from tests.e2e.delivered_models.notebooks.layers import classification
from tests.e2e.delivered_models.notebooks.site_data import encodings

config = BertConfig(
    vocab_size=24, hidden_size=16, num_hidden_layers=1, num_attention_heads=2, intermediate_size=16, num_labels=3
)
data = encodings
TRAIN = {"model": lambda: BertForSequenceClassification(config), "optimizer": partial(torch.optim.AdamW, lr=0.01)}


def score(model, batch):
    outputs = model(input_ids=batch["input_ids"], attention_mask=batch["attention_mask"])
    return classification(getattr(outputs, "logits", outputs), batch["labels"])
