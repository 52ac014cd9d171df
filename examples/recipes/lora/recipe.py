"""LoRA fine-tuning of a language model. A site's folder has train.txt and test.txt, with one text per line.

Only the adapter is exchanged. adapter_config.json names the base model, which each site downloads beforehand.
"""

from functools import cache
from pathlib import Path

import torch
from peft import LoraConfig, get_peft_model, get_peft_model_state_dict, set_peft_model_state_dict
from torch.utils.data import DataLoader
from transformers import AutoModelForCausalLM, AutoTokenizer

MAX_TOKENS = 128
MICRO_BATCH = 4  # larger batches accumulate gradients, so the task's batch size does not change the memory needed
FREEZE_A = False  # True trains only B (FFA-LoRA), which makes the average of adapters exact

ADAPTER = LoraConfig.from_pretrained(str(Path(__file__).parent))
BASE = ADAPTER.base_model_name_or_path
SOURCE = {"revision": ADAPTER.revision, "local_files_only": True}


def build_model():
    base = AutoModelForCausalLM.from_pretrained(BASE, dtype=torch.float32, use_safetensors=True, **SOURCE)
    model = get_peft_model(base, ADAPTER)
    for name, parameter in model.named_parameters():
        if FREEZE_A and "lora_A" in name:
            parameter.requires_grad_(False)
    return model


def get_weights(model):
    return get_peft_model_state_dict(model, save_embedding_layers=False)


def set_weights(model, weights):
    set_peft_model_state_dict(model, weights)


def load_data(path, split):
    return [line for line in (path / f"{split}.txt").read_text("utf-8").splitlines() if line.strip()]


@cache
def tokenizer():
    loaded = AutoTokenizer.from_pretrained(BASE, padding_side="right", **SOURCE)
    loaded.pad_token = loaded.pad_token or loaded.eos_token
    return loaded


def losses(model, texts, device):
    """For each micro-batch: the mean loss per predicted token, and the number of those tokens."""
    for part in DataLoader([text + tokenizer().eos_token for text in texts], batch_size=MICRO_BATCH):
        batch = tokenizer()(part, padding=True, truncation=True, max_length=MAX_TOKENS, return_tensors="pt").to(device)
        labels = batch.input_ids.masked_fill(batch.attention_mask == 0, -100)
        output = model(batch.input_ids, attention_mask=batch.attention_mask, labels=labels, use_cache=False)
        yield output.loss, batch.attention_mask[:, 1:].sum()


def train(model, data, config):
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimiser = torch.optim.AdamW(trained, lr=config.learning_rate)
    for _ in range(config.epochs):
        for texts in DataLoader(data, batch_size=config.batch_size, shuffle=True):
            optimiser.zero_grad()
            for loss, tokens in losses(model, texts, config.device):
                (loss * tokens / len(texts)).backward()
            optimiser.step()


def evaluate(model, data, config):
    parts = list(losses(model, data, config.device))
    loss = sum(loss * tokens for loss, tokens in parts) / sum(tokens for _, tokens in parts)
    return {"loss": loss, "perplexity": loss.exp()}
