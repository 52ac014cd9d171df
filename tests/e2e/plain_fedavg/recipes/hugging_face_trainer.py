"""Hugging Face's `Trainer` in an own `train`, on a GPT-2 with tied embeddings. Its seed decides the batches."""

from site_samples import TOKENS, numbers
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments


def load_data(path, split):
    return [{"input_ids": TOKENS[number], "labels": TOKENS[number]} for number in numbers(path, split)]


def build_model():
    sizes = {"vocab_size": 16, "n_positions": 6, "n_embd": 8, "n_layer": 1, "n_head": 2}
    return GPT2LMHeadModel(GPT2Config(**sizes, bos_token_id=0, eos_token_id=0))


def train(model, data, config):
    arguments = TrainingArguments(
        config.state,
        num_train_epochs=config.epochs,
        per_device_train_batch_size=config.batch_size,
        gradient_accumulation_steps=2,
        learning_rate=config.learning_rate,
        adam_epsilon=1e-4,  # the keys' bias has no gradient but rounding errors, which Adam would amplify
        seed=config.round,
        use_cpu=True,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    return {"loss": Trainer(model, arguments, train_dataset=data).train().training_loss}
