"""Rewords the advice in messages for the steward's pages, which have their own controls for approving and rejecting.

Other commands stay as they are: no page replaces them.
"""

import re

_COMMAND = re.compile(r"\b(run|with) `(?:bflnode )?task (approve|reject)\b([^`]*)`")

_CONSENT = re.compile(r" with `--exact( --allow[^`]*)`")

_VERBS = {"approve": "approving", "reject": "rejecting"}

_PHRASES = {
    "`bflnode task approve` reverses that": "approving it reverses that",
    "`bflnode task pending` lists open ones": "the inbox lists open ones",
    " (`bflnode data report`)": "",
    "give --unit with the right column": "go back and choose the right column",
    "; --ask-exact lets you": "; the node's operator can let you",
}
"""Messages arrive as text, from stored records and queries. A test checks that the source still has each phrase."""


def page_advice(message: object) -> str:
    """A message that names the page's action wherever it advised a command for that action."""
    text = _COMMAND.sub(_action, str(message))
    text = _CONSENT.sub(lambda found: _consents(found[1]), text)
    for command, action in _PHRASES.items():
        text = text.replace(command, action)
    return text


def _action(found: re.Match[str]) -> str:
    lead, verb, options = found.groups()
    return f"{verb if lead == 'run' else f'by {_VERBS[verb]}'} the task{_consents(options)}"


def _consents(options: str) -> str:
    risks = " and ".join(re.findall(r"--allow (\S+)", options))
    override = " with the override" if "--allow-differencing" in options else ""
    return f"{override} with consent to {risks}" if risks else override
