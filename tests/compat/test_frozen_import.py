"""Importing a released version's chain in runs gives the LevelDB contents that the release wrote block by block."""

from bflnode.node.sync.chain_transfer import import_chain, open_archive
from bflnode.storage.chain_store import ChainStore
from tests.compat.test_frozen import frozen, of_kinds  # noqa: F401 - a fixture
from tests.node.sync.test_block_runs import contents
from tests.node.sync.test_chain_transfer import exported


@of_kinds("demo", "defaults", "played", continues=True)
def test_an_imported_chain_has_the_keys_and_values_of_the_original(frozen, tmp_path):  # noqa: F811 - the fixture
    original = min(frozen.glob("*/data/chain"))
    exported(original, tmp_path / "all.chain")
    with ChainStore.open(original) as store:
        genesis = store.genesis

    with ChainStore.create(tmp_path / "new", genesis) as store, open_archive(tmp_path / "all.chain") as archive:
        import_chain(store, archive, lambda _: None)

    assert contents(tmp_path / "new") == contents(original)
