"""Retired names of `bflnode.fl.serving.export`."""

FORMATS = ("torch", "onnx")
