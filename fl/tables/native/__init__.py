"""Readers that run in a child process. They import nothing else from bflnode, so that they start quickly."""
