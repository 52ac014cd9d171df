import pandas as pd
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForSequenceClassification, AutoTokenizer, DataCollatorWithPadding

from bflnode.studies import connect

BASE, INTENTS = "distilbert/distilbert-base-uncased", pd.read_csv("intents.csv").label.tolist()
tokenizer = AutoTokenizer.from_pretrained(BASE)


def build_model():
    base = AutoModelForSequenceClassification.from_pretrained(BASE, num_labels=len(INTENTS))
    return get_peft_model(base, LoraConfig(task_type="SEQ_CLS", target_modules=["q_lin", "v_lin"]))


def load_data(path, split):
    rows = pd.read_csv(path / f"{split}.csv").itertuples()
    return [{**tokenizer(row.text, truncation=True), "labels": INTENTS.index(row.label)} for row in rows]


settings = {"classes": INTENTS, "participants": 3, "rounds": 5, "epochs": 1, "batch_size": 8, "sandbox_read": "base"}
task = connect().train(build_model, load_data=load_data, collate=DataCollatorWithPadding(tokenizer), **settings)
task.wait().model().classifier.save_pretrained("adapter")
