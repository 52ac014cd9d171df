"""The released module `node.commands.training.task_plan`; `retired` has its other names."""

NO_MANIFESTS = (
    "encoders, recipes, intensity, and class names that are long, non-ASCII or over 100 need edition 4: the chain's "
    "validators can upgrade it, see `bflnode chain upgrade status`"
)
