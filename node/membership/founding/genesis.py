"""The genesis that follows from a network file and its founders' members: the same bytes whoever computes it.

Nothing here is drawn, and nothing depends on a clock or on the order of files. What nobody of them should decide alone
isn't decided by anybody: the money for learning comes from an account that has no key, and the first model from a seed
that all members' signatures feed.

What belongs here: which members make a network, and what it begins with. How a node joins is in `joining`.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from bflnode.consensus.chain.block import Validator
from bflnode.consensus.chain.edition import LATEST_EDITION
from bflnode.consensus.chain.genesis import Genesis, GenesisAccount, GenesisTask, Mode, default_parameters
from bflnode.consensus.chain.specification import TaskSpecification
from bflnode.consensus.chain.terms import NO_BLOB, Election, Terms, manifest_id, plan_id
from bflnode.consensus.codec.blob import manifest_of
from bflnode.consensus.codec.keys import account_text
from bflnode.consensus.codec.types import MAX_SUPPLY, TOKEN, AccountId
from bflnode.consensus.economy.treasury import treasury_account
from bflnode.fl.tables.schemas.schema import Schema
from bflnode.node.config.home import HomeError
from bflnode.node.p2p.transport.hosts import is_loopback
from bflnode.node.support.formatting import duration, listed
from bflnode.node.tasks.builder import TaskSettingsError
from bflnode.node.tasks.publish import Draft

from .member import Member, SignedMember, beacon_of
from .network_file import Agreement, founding_task

POCKET = TOKEN
"""Free tokens of a founder at the start, to pay for transfers."""

STAKE_FACTOR = 10
"""A validator's stake is so many times all tokens that can ever be earned or bought: consensus stays with the founders,
and one of four that gets hold of everything else still has less than a third."""


class FoundingError(HomeError):
    """Members that make no network yet; the message says whom to ask for what."""


@dataclass(frozen=True, slots=True)
class Founded:
    """A network that can begin.

    Attributes:
        genesis: of its chain.
        members: one a founder, ascending by account.
        initial_model: what learning starts from, which the genesis names by its hash.
        schema: bytes of that of the tables, which it names too; empty without tables.
        probe_set: the serialised probe set; empty if the task has none.
        manifest: the task's manifest; empty if it has none.
        plan: the task's analysis plan; empty if it has none.
        dictionary: the network's data dictionary, if it has one.
    """

    genesis: Genesis
    members: tuple[SignedMember, ...]
    initial_model: bytes
    schema: bytes
    probe_set: bytes = b""
    manifest: bytes = b""
    plan: bytes = b""
    dictionary: Schema | None = None


def found(agreement: Agreement, given: Iterable[SignedMember]) -> Founded:
    """Make the genesis, with the latest edition. Every release of that edition must compute the same bytes.

    Args:
        agreement: what the founders agree on.
        given: genuine members in any order; of several of one account the latest counts.

    Raises:
        FoundingError: some are missing, contradict each other, or agreed to something else.
        TaskSettingsError: the network file asks for what can't be learnt.
    """
    members = _checked_members(agreement, given)
    task = _draft(agreement, members)
    alternates = task.body.terms.election is Election.CACC
    genesis = _genesis(agreement, members, task.body.specification, task.body.terms, alternates)
    probe = task.files[1] if agreement.network.probe else b""
    dictionary = _dictionary(agreement)
    return Founded(genesis, members, task.files[0], task.schema, probe, task.manifest, task.plan, dictionary)


def found_with_task_of(
    agreement: Agreement, given: Iterable[SignedMember], earlier: Genesis, files: Sequence[bytes]
) -> Founded:
    """Compute a genesis of an earlier edition again, but for its founding task, which this version cannot draft.

    The edition and the task's settings are copied unchecked; its requester and escrow are computed. The result has
    those files of the task that are among `files` or in today's draft, and empty bytes for the others.

    Raises:
        FoundingError: as in `found`.
    """
    members, task = _checked_members(agreement, given), earlier.tasks[0]
    genesis = _genesis(agreement, members, task.specification, task.terms, task.alternates_proposers)
    with suppress(TaskSettingsError):  # an earlier edition may have allowed more
        files = (*files, *_draft(agreement, members).files)
    known = {manifest_of([content]).id: content for content in files if content}
    return Founded(
        replace(genesis, edition=earlier.edition),
        members,
        initial_model=known.get(task.specification.initial_model, b""),
        schema=known.get(NO_BLOB if task.terms is None else task.terms.schema, b""),
        probe_set=known.get(task.specification.probe_set, b""),
        manifest=known.get(manifest_id(task.terms), b""),
        plan=known.get(plan_id(task.terms), b""),
        dictionary=_dictionary(agreement),
    )


def _checked_members(agreement: Agreement, given: Iterable[SignedMember]) -> tuple[SignedMember, ...]:
    latest: dict[AccountId, SignedMember] = {}
    for signed in sorted(given, key=lambda signed: (signed.member.time_ms, signed.signature)):
        latest[signed.member.account] = signed
    members = tuple(latest[account] for account in sorted(latest))
    _check(agreement, sorted((signed.member for signed in members), key=lambda member: member.name))
    return members


def _draft(agreement: Agreement, members: tuple[SignedMember, ...]) -> Draft:
    network, validation = agreement.network, agreement.validation
    participants = max(1, sum(signed.member.rows > 0 for signed in members))
    seed = int.from_bytes(beacon_of(members)[:7], "big")
    venue = replace(network.venue, validators=len(network.validating))
    sealed = validation.sealed if validation else None
    rows = sum(signed.member.rows for signed in members)
    return founding_task(network, agreement.folder, participants, seed, venue=venue, sealed=sealed, rows=rows)


def _genesis(
    agreement: Agreement,
    members: tuple[SignedMember, ...],
    specification: TaskSpecification,
    terms: Terms | None,
    alternates_proposers: bool,
) -> Genesis:
    network, beacon = agreement.network, beacon_of(members)
    accounts = [signed.member.account for signed in members]
    validating = [signed.member.account for signed in members if signed.member.name in network.validating]
    escrow = specification.rounds * specification.reward
    parameters = default_parameters()
    pool = network.newcomers * parameters.admission_amount
    stake = STAKE_FACTOR * (escrow + pool + len(accounts) * POCKET)
    admitting = next(signed.member.account for signed in members if signed.member.name == network.admitting)
    requester = admitting if agreement.validation else treasury_account(beacon)  # the treasury cannot publish a key
    genesis = Genesis(
        name=network.name,
        time_ms=max(signed.member.time_ms for signed in members),
        mode=Mode.CACC,
        parameters=parameters,
        accounts=tuple(GenesisAccount(account, POCKET) for account in accounts),
        validators=tuple(Validator(account, stake) for account in validating),
        queue=(),
        admission_key=admitting,
        admission_pool=pool,
        tasks=(GenesisTask(specification, requester, escrow, terms, alternates_proposers=alternates_proposers),),
        beacon=beacon,
        edition=LATEST_EDITION,
        members=tuple(accounts) if network.validators else (),
        has_fixed_validators=bool(network.validators),
    )
    if genesis.supply > MAX_SUPPLY:
        raise FoundingError(
            f"{specification.rounds} rounds with a reward of {network.reward:g} tokens exceed the maximum supply: "
            "lower the reward in the network file"
        )
    return genesis


def _dictionary(agreement: Agreement) -> Schema | None:
    columns = agreement.network.columns
    return columns if columns is not None and columns.is_dictionary else None


def _check(agreement: Agreement, members: Sequence[Member]) -> None:
    """Refuse members that make no network; what concerns most of them comes first."""
    others = [member.name for member in members if member.agreed != agreement.hash]
    if others:
        files = "network file or initial model" if agreement.network.initial else "network file"
        files += " or probe set" if agreement.network.probe else ""
        files += " or encoder" if agreement.network.encoder else ""
        version = ". If the schema has no `version`, first add `version = 2` under [schema]"
        raise FoundingError(
            f"{listed(others)} agreed to another {files} than this one: send all founders the same files, and "
            f"have those run `bflnode init --network` again{version if agreement.network.columns else ''}"
        )
    founders = agreement.network.founders
    strangers = [member.name for member in members if member.name not in founders]
    if strangers:
        raise FoundingError(f"{listed(strangers)} is not a founder: leave its file out, or add it to `founders`")
    _refuse_twins(members)
    missing = [name for name in founders if name not in {member.name for member in members}]
    if missing:
        whose = "its member file" if len(missing) == 1 else "their member files"
        raise FoundingError(f"{listed(missing)} {'is' if len(missing) == 1 else 'are'} missing: ask for {whose}")
    _check_places(members)


def _refuse_twins(members: Sequence[Member]) -> None:
    for index, member in enumerate(members):
        for other in members[:index]:
            if other.name == member.name:
                raise FoundingError(
                    f"two accounts call themselves {member.name}, {account_text(other.account)[:12]} and "
                    f"{account_text(member.account)[:12]}: ask {member.name} which is its own (`bflnode keys`), and "
                    "leave the other file out"
                )
            if other.peer_key == member.peer_key:
                raise FoundingError(
                    f"{other.name} and {member.name} have the same node id, so one home is a copy of the other: have "
                    "one of them make a new home with `bflnode init`"
                )


def _check_places(members: Sequence[Member]) -> None:
    """Whether the nodes can reach each other, as far as their addresses tell."""
    reachable = [member for member in members if member.host]
    places: dict[str, str] = {}
    for member in reachable:
        other = places.setdefault(member.place.lower(), member.name)
        if other != member.name:
            remedy = "a --port and --rpc-port" if is_loopback(member.host) else "another --port or an --address"
            raise FoundingError(
                f"{other} and {member.name} both use {member.place}: have one of them run `bflnode init` again with "
                f"{remedy} of its own"
            )
    if len(members) > 1 and not reachable:
        raise FoundingError("no founder has a reachable address: at least one needs --address and --port")
    local = [member.name for member in reachable if is_loopback(member.host)]
    if 0 < len(local) < len(reachable):
        raise FoundingError(
            f"{listed(local)} gave an address that only its own machine reaches: have it run `bflnode init` again with "
            "--address and the IP address or name at which others find it"
        )


def refuse_late(members: Iterable[SignedMember], now_ms: int) -> None:
    """Refuse members that were signed later than now: a chain begins when its last founder has signed.

    Raises:
        FoundingError: somebody's clock is ahead.
    """
    tolerance_ms = default_parameters().clock_tolerance_ms
    for signed in members:
        ahead_ms = signed.member.time_ms - now_ms
        if ahead_ms > tolerance_ms:
            raise FoundingError(
                f"the clock of {signed.member.name} is {duration(ahead_ms)} ahead of this machine's: correct the wrong "
                "clock; if it is that founder's, run `bflnode init` there again"
            )
