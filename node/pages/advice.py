"""Rewords the advice in messages for the steward's pages, which have their own controls for approving and rejecting.

Other commands stay as they are: no page replaces them.
"""

import re

_COMMAND = re.compile(r"\b(run|with) `(?:bflnode )?task (approve|reject)\b([^`]*)`")

_VERBS = {"approve": "approving", "reject": "rejecting"}

_PHRASES = {
    "with `--exact --allow overlapping-groups`": "with consent to overlapping-groups",
    "with `--exact --allow-differencing`": "with the override",
    "`bflnode task approve` reverses that": "approving it reverses that",
    "`bflnode task pending` lists open ones": "the inbox lists open ones",
    " (`bflnode data report`)": "",
    "give --unit with the right column": "go back and choose the right column",
    "; --ask-exact lets you": "; the node's operator can let you",
}


def page_advice(message: object) -> str:
    """A message that names the page's action wherever it advised a command for that action."""
    text = _COMMAND.sub(_action, str(message))
    for command, action in _PHRASES.items():
        text = text.replace(command, action)
    return text


def _action(found: re.Match[str]) -> str:
    lead, verb, options = found.groups()
    override = " with the override" * ("--allow-differencing" in options)
    if risks := re.findall(r"--allow (\S+)", options):
        override += f" with consent to {' and '.join(risks)}"
    return f"{verb if lead == 'run' else f'by {_VERBS[verb]}'} the task{override}"
