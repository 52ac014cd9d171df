"""Full fine-tuning of DistilBERT on four nodes: time, memory and disk use."""
