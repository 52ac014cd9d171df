"""The code that runs in a recipe's interpreter. It is copied there, so it imports NumPy and nothing else of bflnode.

The exception is `module`, for which `library` brings bflnode's training code along. `fl.tensors.sketch` is
copied too.
"""
