"""Describes a fault that the verification of a chain has found."""

DAMAGED_FILE = "content-id"
"""The rule that a stored file breaks if its bytes no longer hash to its id."""


def fault_text(rule: str, subject: str, expected: str, got: str) -> str:
    """The fields of a `ChainFault` as a clause. For some rules, `got` is an error message and not a value."""
    if rule == DAMAGED_FILE:
        return f"file {subject} is damaged: {got}"
    if rule in ("format", "readable"):
        return f"{subject}: expected {expected}, but got an error: {got}"
    return f"{subject} should be {expected}, but is {got}"
