"""The parts of `decision approve` that admit several sites at once."""

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click

from bflnode.node.cli.console.advice import with_home
from bflnode.node.cli.console.options import CommandError, reading
from bflnode.node.cli.console.output import printable
from bflnode.node.support.formatting import hex_digits

from .sent_decision import OTHERS_RUN, AlreadyAppliedError, find_sent, is_code

if TYPE_CHECKING:
    from bflnode.node.chain.decision_file import DecisionFile
    from bflnode.node.config.home import Home


def grouped_codes(home: "Home", words: Sequence[str]) -> list[str]:
    """The IDs on a command line. The groups of one code, pasted without quotes, count as one ID."""
    from bflnode.node.membership.decisions.sent import SentDecisions

    if not all(map(is_code, words)):
        raise click.UsageError("give one FILE, or the IDs of join requests from `bflnode decision list`.")
    known = [code for sent in SentDecisions(home).all().values() for code in sent.codes]
    codes = [hex_digits(words[0])]
    for word in map(hex_digits, words[1:]):
        longer = f"{codes[-1]} {word}".lower()
        if any(code.startswith(longer) for code in known):
            codes[-1] = longer
        else:
            codes.append(word)
    return codes


def find_admissions(home: "Home", codes: Sequence[str]) -> tuple[list["DecisionFile"], list[dict[str, Any]]]:
    """The drafts to sign for these IDs, and the answers for IDs that have been applied; raises `CommandError`."""
    from bflnode.node.membership.decisions.review import described
    from bflnode.node.membership.decisions.sent import APPLIED

    pending: dict[str, DecisionFile] = {}
    applied: list[dict[str, Any]] = []
    for code in codes:
        try:
            sent = find_sent(home, code)
        except AlreadyAppliedError as error:
            applied.append({**error.applied, "status": "included"})
            continue
        if sent.ending == APPLIED:
            applied.append(described(sent.file) | {"status": "included"})
        elif sent.ending:
            raise CommandError(f"decision {code} is no longer pending, so leave it out: {sent.ending}")
        else:
            pending[sent.key] = sent.file
    return _drafts(home, list(pending.values())), applied


def _drafts(home: "Home", files: list["DecisionFile"]) -> list["DecisionFile"]:
    """The requests themselves; before edition 7, where they would void each other, one draft with all their actions."""
    from bflnode.consensus.chain.edition import rules_of
    from bflnode.consensus.chain.transaction import MAX_ACTIONS, Decide
    from bflnode.node.config.account_names import namesakes
    from bflnode.node.membership.decisions.pending import only_admits

    with reading(home) as reader:
        chain, rules = reader.decisions(), rules_of(reader.edition()["edition"])
    for file in files:
        if not only_admits(chain, file):
            raise CommandError(f"decision {file.code} is not a join request: approve it by itself")
    actions = tuple(action for file in sorted(files, key=lambda file: file.code) for action in file.decision.actions)
    names = [action.name for action in actions if action.name]
    for index, name in enumerate(names):
        if namesakes(name, names[:index]):
            raise CommandError(f"two requests have the name {name!r}: approve the one whose code that site reads out")
    if rules.keeps_admissions_valid or len(files) < 2:
        return files
    if len(actions) > MAX_ACTIONS:
        raise CommandError(f"before edition 7, one approval covers {MAX_ACTIONS} actions: give fewer IDs")
    codes = ", ".join(file.code for file in files)
    click.echo(f"Before edition 7, the requests {codes} become one decision with a new code.", err=True)
    last_height = min(file.decision.last_height for file in files)
    return [replace(files[0], decision=Decide(files[0].decision.number, last_height, actions))]


def resolved_warnings(home: "Home", files: Sequence["DecisionFile"]) -> set[str]:
    """The warnings about a small network that no longer hold once all these sites are admitted."""
    from bflnode.consensus.chain.transaction import MAX_ACTIONS, Decide
    from bflnode.node.chain.decision_file import FEW_VALIDATORS, FEW_VOTERS

    actions = tuple(action for file in files for action in file.decision.actions)[:MAX_ACTIONS]
    with reading(home) as reader:
        chain = reader.decisions()
        last_height = max((file.decision.last_height for file in files), default=0)
        checked = reader.check_decision(Decide(len(chain["decisions"]) + 1, last_height, actions).to_bytes().hex())
    warnings = {f"WARNING: {text}." for text in (FEW_VALIDATORS, FEW_VOTERS)}
    return set() if checked["fault"] else warnings - set(checked["effects"])


def show_outcomes(answer: dict[str, Any]) -> None:
    """Print one line per decision, and the next steps."""
    unfinished, steps = [], []
    for one in answer["decisions"]:
        is_applied = one["status"] == "included"
        state = "was applied" if is_applied else f"is signed; {one['obstacle'] or 'it has enough approvals'}"
        click.echo(printable(f"decision {one['code']} {state}"))
        steps += [step for step in one.get("next_steps", ()) if not step.startswith(OTHERS_RUN)]
        if one.get("obstacle"):
            unfinished.append(one["code"].split()[0])
    if unfinished:
        steps.append(f"{OTHERS_RUN} `bflnode decision approve {' '.join(unfinished)}`")
    else:
        steps.append(with_home("`bflnode decision list` shows the members and the trust anchor"))
    for step in dict.fromkeys(steps):
        click.echo(printable(f"next: {step}"))
