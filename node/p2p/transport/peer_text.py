"""Sanitises text from peers for display. It imports no networking, so that offline commands can use it."""


def printable(text: str) -> str:
    """Replace unprintable characters, which could forge a log line or control a terminal, by question marks."""
    return "".join(character if character.isprintable() else "?" for character in text)
