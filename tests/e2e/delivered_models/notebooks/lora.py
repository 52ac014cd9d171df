"""BERT with LoRA."""

from peft import LoraConfig, get_peft_model
from transformers import BertForSequenceClassification

from tests.e2e.delivered_models.notebooks.bert import config
from tests.e2e.delivered_models.notebooks.layers import classification
from tests.e2e.delivered_models.notebooks.site_data import encodings

adapter = LoraConfig(task_type="SEQ_CLS", r=2, target_modules=["query", "value"])


def build():
    return get_peft_model(BertForSequenceClassification(config), adapter)


data = encodings
TRAIN = {"model": build}


def score(model, batch):
    outputs = model(input_ids=batch["input_ids"], attention_mask=batch["attention_mask"])
    return classification(getattr(outputs, "logits", outputs), batch["labels"])
