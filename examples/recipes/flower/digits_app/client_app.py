import numpy as np
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

app = ClientApp()


def load(context, split):
    with np.load(context.node_config["data-path"]) as arrays:
        return arrays[f"x_{split}"].reshape(-1, 64), arrays[f"y_{split}"]


def log_softmax(logits):
    return logits - np.logaddexp.reduce(logits, axis=1, keepdims=True)


@app.train()
def train(message, context):
    weight, bias = message.content["arrays"].to_numpy_ndarrays()
    x, y = load(context, "train")
    for _ in range(context.run_config["local-steps"]):
        step = message.content["config"]["lr"] * (np.exp(log_softmax(x @ weight + bias)) - np.eye(10)[y]) / len(y)
        weight, bias = weight - x.T @ step, bias - step.sum(axis=0)
    content = {"arrays": ArrayRecord([weight, bias]), "metrics": MetricRecord({"num-examples": len(y)})}
    return Message(RecordDict(content), reply_to=message)


@app.evaluate()
def evaluate(message, context):
    weight, bias = message.content["arrays"].to_numpy_ndarrays()
    x, y = load(context, "test")
    scores = log_softmax(x @ weight + bias)
    loss, accuracy = -scores[np.arange(len(y)), y].mean(), (scores.argmax(axis=1) == y).mean()
    metrics = MetricRecord({"eval_loss": float(loss), "eval_acc": float(accuracy), "num-examples": len(y)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)
