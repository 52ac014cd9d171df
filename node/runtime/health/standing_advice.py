"""What an account's standing as a validator means for its owner, and what to do: for the log and for commands."""

from bflnode.consensus.chain.genesis import Genesis
from bflnode.consensus.codec.types import AccountId
from bflnode.consensus.state.membership import REMOVED, governance, is_bonding_closed
from bflnode.consensus.state.tables import stake_of
from bflnode.consensus.state.tree import StateReader
from bflnode.consensus.validators.staking import ValidatorStatus, validator_status
from bflnode.node.support.formatting import tokens_text

HOW_TO_RETURN = (
    "to return, ask a member to invite the same name again, and give the invitation to `start --join` with "
    "--home NEW-FOLDER"
)
"""A removed key is barred for good. Only the same name carries the spent privacy budget over to the new one."""


def advice(genesis: Genesis, reader: StateReader, account: AccountId) -> str:
    """What an account's standing means and what to do about it; empty where there is nothing to say."""
    stake, minimum = stake_of(reader, account), genesis.parameters.minimum_stake
    if (removal := REMOVED.get(reader, account)) is not None:
        if removal.heir is None:
            return f"a decision removed this account in block {removal.height}: stop the node; {HOW_TO_RETURN}"
        return f"a decision replaced this key in block {removal.height}: stop the node and run `bflnode keys switch`"
    match validator_status(reader, account):
        case ValidatorStatus.WAITING if governance(reader).is_retired:
            return "not a validator: bonding is retired, so stake comes from `bflnode decision draft --add-member`"
        case ValidatorStatus.WAITING if is_bonding_closed(reader):
            remedy = "not a validator: its stake is too low, and `bflnode decision draft --add-member` sets it"
            return remedy if stake.bonded else ""
        case ValidatorStatus.TOMBSTONED:
            return (
                "tombstoned: this account signed two different messages for one slot, lost half its stake and never "
                "votes again; `bflnode validator unbond AMOUNT` frees the rest, a new validator needs a new account"
            )
        case ValidatorStatus.JAILED:
            return (
                f"jailed for missing {genesis.parameters.missed_to_jail} of {genesis.parameters.attendance_window} "
                "commits: it doesn't vote; once the node has caught up (`bflnode status`) and the jail period is "
                "over, it unjails itself; with signing.auto_unjail off, run `bflnode validator unjail`"
            )
        case ValidatorStatus.WAITING if stake.bonded < minimum:
            return (
                f"not a validator: {tokens_text(stake.bonded)} bonded, at least {tokens_text(minimum)} are needed; "
                "add with `bflnode validator bond AMOUNT`"
            )
        case ValidatorStatus.WAITING:
            return "not a validator: others have more at stake; add with `bflnode validator bond AMOUNT`"
        case _:
            return ""
