"""What a peer says, for people. Here is no network: what reads a home says it as well."""


def printable(text: str) -> str:
    """A peer's words for a log: what could forge a line or rewrite a terminal becomes a question mark."""
    return "".join(character if character.isprintable() else "?" for character in text)
