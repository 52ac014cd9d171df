"""A running node that only makes blocks, and ways to lose a payment's confirmation or to change a default."""

import tomllib
from contextlib import contextmanager, suppress

import pytest
import tomli_w

from bflnode.client import connect as open_node
from bflnode.consensus.codec.keys import account_text
from bflnode.node.actions import sending
from bflnode.node.actions.publishing.publish import cancel_task
from bflnode.node.queries.reader import open_reader
from bflnode.node.tasks import task_file
from tests.fork_server import fork_launcher
from tests.node.command_line import read, run
from tests.node.nodes import small_network


@contextmanager
def paying_home(folder, tokens=0, **options):
    """The home of a testnet's only validator, which takes part in no task. A grant of `tokens` ends bonding."""
    testnet = small_network(folder, validators=1, samples=200, **options)
    (home,) = testnet.homes
    configuration = tomllib.loads(home.configuration_file.read_text())
    home.configuration_file.write_text(
        tomli_w.dumps(task_file.merge_settings(configuration, {"training": {"enabled": False}}))
    )
    fork_launcher(testnet.run)
    done = run("testnet", "up", testnet.directory)
    try:
        assert done.exit_code == 0, done.output
        if tokens:
            grant = "--grant", account_text(home.load_account()), tokens
            read("decision", "draft", "--retire-admission", *grant, "--send", "--home", home.root)
        yield home
    finally:
        run("testnet", "down", testnet.directory)


def published(home):
    """The ids of the tasks that were paid for."""
    with open_node(home.root) as node:
        return [one["id"] for one in node.tasks()[1:]]


def cancel_all(home):
    """An account can only have a few open tasks."""
    with open_reader(home) as reader:
        for line in reader.tasks()[1:]:
            if line["status"] != "cancelled":
                cancel_task(reader, home, line["id"])


@contextmanager
def unconfirmed():
    """Interrupts a command or a call once a block has its transaction."""
    wait = sending.wait_for_block

    def interrupt(*arguments):
        wait(*arguments)
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr(sending, "wait_for_block", interrupt)
        yield


@contextmanager
def first_nonce_used():
    """Makes a command sign twice, as when its node's own transaction takes the nonce first."""
    send = sending.with_unused_nonce
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sending, "with_unused_nonce", lambda reader, nonce, *rest: send(reader, nonce - 1, *rest))
        yield


def other_defaults():
    """Another value for each setting that is a number, a flag or a choice, including those of later versions."""
    for key, schema in task_file.setting_schemas().items():
        default = schema.get("default")
        if "enum" in schema:
            yield key, next(one for one in reversed(schema["enum"]) if one != default)
        elif schema.get("type") == "boolean":
            yield key, not default
        elif schema.get("type") == "integer":
            yield key, (default or schema.get("minimum", 1)) + 1
        elif schema.get("type") == "number":
            yield key, (default or 1) / 2


@contextmanager
def with_default(key, value):
    """Gives a setting another default, as an update may."""
    complete = task_file._with_defaults

    def changed(values):
        is_given = key in task_file.flatten(values)
        return task_file.merge_settings(complete(values), {} if is_given else task_file.nest({key: value}))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(task_file, "_with_defaults", changed)
        yield
