"""Exports models as ONNX graphs and `torch.export` programs. Start at `graphs`."""
