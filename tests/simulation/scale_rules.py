"""Checks of members' votes, jailing and archiving, block by block, against independent models."""

from collections import Counter
from contextlib import nullcontext
from itertools import combinations
from pathlib import Path

from bflnode.consensus.chain.task import SettledRound
from bflnode.consensus.chain.transaction import ActionKind, Decide
from bflnode.consensus.rounds.archiving import summary_of
from bflnode.consensus.state.archive import ARCHIVING, SUMMARIES, History, archive_root
from bflnode.consensus.state.membership import is_bonding_closed, voting_members
from bflnode.consensus.state.tables import (
    ACCOUNTS,
    MODELS,
    SETTLED,
    STAKES,
    TASKS,
    current_queue,
    running_rounds,
    stake_of,
)
from bflnode.consensus.state.task_tables import OPEN_TASKS
from bflnode.consensus.state.workspace import EventKind
from bflnode.storage.frozen_state import STATE
from bflnode.storage.task_archives import TaskArchives

from .violations import ArchiveError, JailError, MembershipError

SEAT_EVENTS = {EventKind.JAILED, EventKind.UNJAILED, EventKind.SLASHED, EventKind.TOMBSTONED}


def check_chain(chain, entries_per_block):
    """Check every block of a chain; returns how often each thing happened."""
    points, covered = [chain.point], Counter()
    while points[-1].previous is not None:
        points.append(points[-1].previous)
    points.reverse()
    models = Members(chain.genesis, covered), Jail(chain.genesis, covered), Archive(entries_per_block, covered)
    for before, after, decided in zip(points, points[1:], chain.decisions, strict=False):
        for model in models:
            model.check(before, after, decided.block, before.executions[decided.block.encoded])
    return +covered


def _require(holds, error, block, text):
    if not holds:
        raise error(f"height {block.height}: {text}")


def _signers(before, block):
    voters = before.previous.validators.accounts if before.previous else ()
    return {voters[entry.index] for entry in block.last_commit.signatures}


def _stakes(point):
    return {validator.account: validator.stake for validator in point.validators.validators}


class Members:
    """Who has a vote, and whether bonding is closed, from the genesis and the blocks' decisions alone."""

    def __init__(self, genesis, covered):
        self.members = set(genesis.members) or None
        self.is_closed = genesis.has_fixed_validators
        self._joined = {validator.account for validator in genesis.validators}
        self._covered = covered
        self._committees = set()
        self._minimum = genesis.parameters.minimum_stake

    def check(self, before, after, block, execution):
        def require(holds, text):
            _require(holds, MembershipError, block, text)

        decisions = [one.body for one in block.transactions if isinstance(one.body, Decide)]
        is_plain = len(decisions) <= 1 and not any(event.kind in SEAT_EVENTS for event in execution.events)
        old, new, was_closed = _stakes(before), _stakes(after), self.is_closed
        for body in decisions:
            approvers = {approval.account for approval in body.approvals}
            if self.members is not None:
                votes = len(approvers & self.members)
                require(3 * votes > 2 * len(self.members), f"{votes} of {len(self.members)} members made a decision")
                self._covered["decisions by members' votes"] += 1
            self._apply(body, before)
            if is_plain:
                require(new == self._validators_after(body, before), "the validators are not those of the decision")
            if is_plain and new != old and block.height > 1:
                present = sum(new.get(account, 0) for account in approvers | _signers(before, block))
                require(3 * present > 2 * sum(new.values()), "a decision left no quorum of present validators")
            self._covered["validators added by a decision"] += is_plain and len(new.keys() - old)
            self._covered["validators removed by a decision"] += is_plain and len(old.keys() - new)
        found = voting_members(after.tree)
        require(found == (self.members and tuple(sorted(self.members))), "the state lists other members")
        require(all(ACCOUNTS.get(after.tree, account) for account in found or ()), "a member has no account")
        require(is_bonding_closed(after.tree) == self.is_closed, f"bonding should be closed: {self.is_closed}")
        if was_closed and not decisions:
            risen = (stake.bonded > stake_of(before.tree, key).bonded for key, stake in STAKES.scan(after.tree))
            require(not any(risen) and (new == old or not is_plain), "a stake changed without a decision")
        require(set(current_queue(after.tree)) <= new.keys(), "a client is in the packing queue")
        for current in running_rounds(after.tree):
            if current.slot not in self._committees and is_plain:
                require({one.account for one in current.committee} <= {*old, *new}, "a client is in a committee")
            self._committees.add(current.slot)

    def _apply(self, body, before):
        if any(action.kind is ActionKind.MEMBER_VOTES for action in body.actions):
            self.members = set(self._joined)
            self._covered["changes from stake to members' votes"] += 1
        for action in body.actions:
            kind, account = action.kind, action.account
            if kind is ActionKind.ADD_MEMBER:
                self._joined.add(account)
                self.is_closed |= self.members is not None and action.amount < stake_of(before.tree, account).bonded
            self.is_closed |= kind is ActionKind.RETIRE_ADMISSION
            if self.members and (kind is ActionKind.GIVE_VOTE or (kind is ActionKind.ADD_MEMBER and action.amount)):
                self.members.add(account)
            for keys in (self._joined, self.members or set()):
                if kind in (ActionKind.REMOVE_MEMBER, ActionKind.REPLACE_KEY) and account in keys:
                    keys.update([action.heir] if kind is ActionKind.REPLACE_KEY else [])
                    keys.remove(account)

    def _validators_after(self, body, before):
        stakes = _stakes(before)
        for action in body.actions:
            stake = stake_of(before.tree, action.account)
            is_free = stake.jailed_until_ms is None
            if action.kind is ActionKind.ADD_MEMBER and is_free:
                stakes[action.account] = action.amount
            elif action.kind in (ActionKind.REMOVE_MEMBER, ActionKind.REPLACE_KEY):
                stakes[action.account] = 0
                stakes[action.heir] = stake.bonded if action.kind is ActionKind.REPLACE_KEY and is_free else 0
        return {account: stake for account, stake in stakes.items() if stake >= self._minimum}


class Jail:
    """Each validator's missed commits and downtime, from the blocks' commits alone."""

    def __init__(self, genesis, covered):
        self._parameters, self._covered = genesis.parameters, covered
        self._time_ms = genesis.time_ms
        self._missed, self._away_ms = {}, {}

    def check(self, before, after, block, execution):
        if block.height == 1:
            return
        parameters, stakes, signers = self._parameters, _stakes(before), _signers(before, block)
        step_ms = min(block.header.time_ms - self._time_ms, parameters.max_step_ms)
        self._time_ms, voters = block.header.time_ms, before.previous.validators
        self._away_ms = {one: 0 if one in signers else self._away_ms.get(one, 0) + step_ms for one in stakes}
        self._missed = {one: [*self._missed.get(one, ()), one in voters and one not in signers] for one in stakes}
        absent = {
            one
            for one in stakes
            if self._away_ms[one] >= parameters.jail_ms
            and sum(self._missed[one][-parameters.attendance_window :]) >= parameters.missed_to_jail
        }
        jailed = {event.account for event in execution.events if event.kind is EventKind.JAILED}
        self._covered["validators jailed"] += len(jailed)
        self._covered["validators unjailed"] += sum(event.kind is EventKind.UNJAILED for event in execution.events)
        _require(jailed <= absent, JailError, block, "a validator was jailed that was not absent for long")
        if not jailed:
            self._covered["blocks that spare an absent validator"] += bool(absent) and not _gains(
                stakes, absent, absent
            )
            return
        # The ledger may doubt the misses of the other absent validators, and then counts them as present.
        others = sorted(absent - jailed)
        choices = ({*jailed, *more} for size in range(len(others) + 1) for more in combinations(others, size))
        gains = any(_gains(stakes, away, jailed) for away in choices)
        _require(gains, JailError, block, f"jailing tolerates no further outage among {sorted(stakes.values())}")


def _gains(stakes, away, jailed):
    present, total = [stake for account, stake in stakes.items() if account not in away], sum(stakes.values())
    return _tolerance(present, total - sum(stakes[account] for account in jailed)) > _tolerance(present, total)


def _tolerance(present, total):
    """By exhaustion: the outages that some choice of validators survives, plus those that every choice does."""
    tolerance = 0
    for size in range(1, len(present) + 1):
        survives = [3 * (sum(present) - sum(lost)) > 2 * total for lost in combinations(present, size)]
        tolerance += any(survives) + all(survives)
    return tolerance


class Database(dict):
    """As much of LevelDB as `TaskArchives` uses."""

    put = dict.__setitem__
    state = None

    def get(self, key, **_):
        return self.state.get(key[len(STATE) :]) if key.startswith(STATE) else super().get(key)

    def raw_iterator(self, **_):
        return nullcontext(Cursor(self))


class Cursor:
    def __init__(self, database):
        self._database, self._keys = database, []

    def seek(self, start):
        self._keys = sorted((key for key in self._database if key >= start), reverse=True)

    def valid(self):
        return bool(self._keys)

    def key(self):
        return self._keys[-1]

    def value(self):
        return self._database[self.key()]

    def next(self):
        self._keys.pop()


class Archive:
    """Every record that names a task in its key, whatever its table, against the product's archive and lookup."""

    def __init__(self, entries_per_block, covered):
        self._allowance, self._covered = entries_per_block, covered
        self._database = Database()
        self._archives = TaskArchives(Path("simulated"), self._database)
        self._expected = {}
        self._blocks = Counter()

    def check(self, before, after, block, execution):
        def require(holds, text):
            _require(holds, ArchiveError, block, text)

        self._database.state = before.tree
        self._archives.keep_deleted(self._database, execution.changes, {})
        index, work = OPEN_TASKS.get(after.tree), 0
        for task, record in TASKS.scan(after.tree):
            summary, progress = SUMMARIES.get(after.tree, task), ARCHIVING.get(after.tree, task)
            is_recent = task in index.open or task in index.ended
            require(is_recent == (summary is None and progress is None), "a task is archived too early, or never")
            earlier, queued = SUMMARIES.get(before.tree, task), ARCHIVING.get(before.tree, task)
            require(earlier in (None, summary), "a summary changed")
            if queued is None:
                gone = [key for key, value in execution.changes.items() if value is None and _is_record(key, task)]
                is_lost = any(key.startswith(SETTLED.prefix) for key in gone)
                require(not is_lost, "a settled round left the state without archiving")
                if earlier is not None:
                    require(not any(task in key for key in execution.changes), "an archived task changed")
                continue
            old, new = _records(before.tree, task), _records(after.tree, task)
            if task not in self._expected:
                self._expected[task] = old, summary_of(before.tree, record)
            records, expected = self._expected[task]
            require(new.items() <= old.items() and (summary or new == old), "a record changed before its summary")
            hashed = _hashed(summary, progress) - _hashed(earlier, queued)
            work += hashed + len(old) - len(new)
            self._blocks[task] += bool(hashed or new != old)
            history = History(after.tree, self._archives)
            require(all(history.get(key) == value for key, value in records.items()), "a record cannot be read")
            if summary is not None:
                require(summary.root == archive_root(sorted(records.items())), "the root is not that of the records")
                require(summary == expected, "the summary depends on the size of the steps")
            if progress is None:
                require(not new, f"records stay in the state: {sorted({key.split(b'/')[0] for key in new})}")
                self._finish(task, records, history, require)
        require(work <= self._allowance, f"{work} entries were hashed or deleted, {self._allowance} are allowed")

    def _finish(self, task, records, history, require):
        for table in (SETTLED, MODELS):
            wanted = sorted(item for item in records.items() if item[0].startswith(table.prefix))
            require(list(history.scan(table.prefix + task)) == wanted, "a scan of the history differs")
        settled = (value for key, value in records.items() if key.startswith(SETTLED.prefix))
        rounds = [SettledRound.from_bytes(value, max_bytes=len(value)) for value in settled]
        self._covered["rounds settled"] += sum(one.aggregation is not None for one in rounds)
        self._covered["tasks archived"] += 1
        self._covered["tasks archived with settled rounds"] += bool(rounds)
        self._covered["tasks archived with a round of 150 or more sites"] += any(len(r.clients) >= 150 for r in rounds)
        self._covered["tasks archived over several blocks"] += self._blocks[task] > 1
        self._covered["records archived"] += len(records)


def _is_record(key, task):
    return task in key and not key.startswith((TASKS.prefix, SUMMARIES.prefix, ARCHIVING.prefix))


def _records(tree, task):
    return {key: value for key, value in tree.entries() if _is_record(key, task)}


def _hashed(summary, progress):
    draft = summary or progress.draft
    return draft.entries if draft else 0
