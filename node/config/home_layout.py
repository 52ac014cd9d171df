"""The paths of the files and folders in a node's home. docs/internals/architecture.md lists all of them."""

from dataclasses import dataclass
from pathlib import Path

DRAFTS = "drafts"


@dataclass(frozen=True, slots=True)
class HomeLayout:
    """Paths of one node's home."""

    root: Path

    @property
    def configuration_file(self) -> Path:
        """Settings, TOML."""
        return self.root / "config" / "config.toml"

    @property
    def genesis_file(self) -> Path:
        """The chain's genesis, JSON."""
        return self.root / "config" / "genesis.json"

    @property
    def account_key_file(self) -> Path:
        """Seed of the key that signs transactions and votes."""
        return self.root / "config" / "account.key"

    @property
    def peer_key_file(self) -> Path:
        """Seed of the libp2p identity."""
        return self.root / "config" / "peer.key"

    @property
    def admission_file(self) -> Path:
        """Credential that opens the account."""
        return self.root / "config" / "admission.json"

    @property
    def chain(self) -> Path:
        """Directory of the block store."""
        return self.root / "data" / "chain"

    @property
    def joining_chain(self) -> Path:
        """Directory of a block store that is being made from a snapshot of a peer."""
        return self.root / "data" / "chain.joining"

    @property
    def snapshots(self) -> Path:
        """Directory of the snapshots."""
        return self.root / "data" / "snapshots"

    @property
    def blobs(self) -> Path:
        """Directory of the blob store."""
        return self.root / "data" / "blobs"

    @property
    def rounds(self) -> Path:
        """Directory of the journal."""
        return self.root / "data" / "rounds"

    @property
    def evidence(self) -> Path:
        """Directory of evidence that waits for a block."""
        return self.root / "data" / "evidence"

    @property
    def signer_wal(self) -> Path:
        """The signer's write-ahead log."""
        return self.root / "data" / "signer.wal"

    @property
    def first_start_file(self) -> Path:
        """An empty file that tells a new home from a restored one, since neither has a signer WAL."""
        return self.root / "data" / "first-start"

    @property
    def shard(self) -> Path:
        """Default place of the node's own data."""
        return self.root / "data" / "shard.npz"

    @property
    def data_sets(self) -> Path:
        """Directory of the node's further data."""
        return self.root / "data" / "sets"

    @property
    def policy_file(self) -> Path:
        """The policies of the datasets, TOML."""
        return self.root / "config" / "datasets.toml"

    @property
    def offers_file(self) -> Path:
        """The offered columns of the registered tables, JSON."""
        return self.root / "config" / "offers.json"

    @property
    def filters_file(self) -> Path:
        """The columns by which datasets leave out rows, JSON."""
        return self.root / "config" / "filters.json"

    @property
    def origin_file(self) -> Path:
        """How the home was made, JSON."""
        return self.root / "config" / "origin.json"

    @property
    def data_key_file(self) -> Path:
        """Secret for train/test splits and data commitments, independent of the account key."""
        return self.root / "config" / "data.key"

    @property
    def split_seed_file(self) -> Path:
        """Exists only in a trial, where it replaces the data key for train/test splits."""
        return self.root / "config" / "split.seed"

    @property
    def testnet_seed_file(self) -> Path:
        """Exists only in a testnet that was started with an explicit seed."""
        return self.root / "config" / "testnet.seed"

    @property
    def withdrawal_file(self) -> Path:
        """The withdrawal list, JSON. It is beside the data key, so that every backup with the keys has it."""
        return self.root / "config" / "withdrawals.json"

    @property
    def withdrawal_stamp_file(self) -> Path:
        """The inode and modification time of the withdrawal list when it was last known to be complete."""
        return self.root / "data" / "withdrawals.stamp"

    @property
    def privacy_ledger(self) -> Path:
        """Log of approvals and of releases derived from the datasets."""
        return self.root / "data" / "privacy" / "ledger.log"

    @property
    def model_records(self) -> Path:
        """Folder of the fingerprints of the site's models."""
        return self.root / "data" / "privacy" / "models"

    @property
    def sample_records(self) -> Path:
        """Folder of the keyed hashes of the people in this home's probe and validation sets."""
        return self.root / "data" / "privacy" / "samples"

    @property
    def seals(self) -> Path:
        """Directory of the keys of validation sets that this account's tasks have sealed."""
        return self.root / "data" / "seals"

    @property
    def test_set(self) -> Path:
        """The global test set."""
        return self.root / "data" / "test.npz"

    @property
    def held(self) -> Path:
        """Keys and unreleased updates of running rounds, which are never served."""
        return self.root / "data" / "held"

    @property
    def own_models(self) -> Path:
        """The last model trained in each masked task."""
        return self.root / "data" / "own"

    @property
    def scratch(self) -> Path:
        """Files in the making, on the same disk as the blobs that they become."""
        return self.root / "data" / "scratch"

    @property
    def address_book_file(self) -> Path:
        """Addresses at which peers were met, JSON."""
        return self.root / "data" / "peers.json"

    @property
    def last_seen_file(self) -> Path:
        """When each member was last online, JSON."""
        return self.root / "data" / "last-seen.json"

    @property
    def logged_rounds_file(self) -> Path:
        """The last round of each task that the node has logged, JSON."""
        return self.root / "data" / "log-position.json"

    @property
    def bans_file(self) -> Path:
        """Banned peers and addresses, JSON."""
        return self.root / "data" / "bans.json"

    @property
    def decisions(self) -> Path:
        """Folder of the decision files that are pending at this member."""
        return self.root / "data" / "decisions"

    @property
    def sent_decisions(self) -> Path:
        """Folder of the decisions that this node exchanges with other members."""
        return self.root / "data" / "sent-decisions"

    @property
    def invitations(self) -> Path:
        """Folder of the invitations that this member has issued."""
        return self.root / "data" / "invitations"

    @property
    def invitation_file(self) -> Path:
        """The invitation with which this node joins, until it is admitted."""
        return self.root / "data" / "invitation"

    @property
    def network_key_file(self) -> Path:
        """Default place of a private network's key."""
        return self.root / "config" / "network.key"

    @property
    def names_file(self) -> Path:
        """What its owner calls accounts."""
        return self.root / "config" / "names.toml"

    @property
    def chain_names_file(self) -> Path:
        """A copy of the members' names from the genesis file and from decisions."""
        return self.root / "data" / "names.json"

    @property
    def network_file(self) -> Path:
        """What a founder agreed to."""
        return self.root / "config" / "network.toml"

    @property
    def dictionary_file(self) -> Path:
        """The network's data dictionary, which is the default schema of imported tables."""
        return self.root / "config" / "schema.toml"

    @property
    def drafts(self) -> Path:
        """Folder of the code that a program has given as objects, and of the records of its calls."""
        return self.root / DRAFTS

    @property
    def run(self) -> Path:
        """Sockets and logs of the running node."""
        return self.root / "run"

    @property
    def address_file(self) -> Path:
        """Where the running node writes its RPC address and multiaddrs, JSON."""
        return self.run / "node.json"

    @property
    def unjail_receipt(self) -> Path:
        """The id of the last UNJAIL that the node sent by itself."""
        return self.run / "unjail.id"

    @property
    def rpc_token_file(self) -> Path:
        """What somebody on another machine needs to change this node over RPC."""
        return self.run / "rpc.token"

    @property
    def logins(self) -> Path:
        """Folder of the dashboard's unused login links."""
        return self.run / "logins"

    @property
    def log_file(self) -> Path:
        """The node's log. It is rotated, and `log_reading` reads it."""
        return self.run / "node.log"

    @property
    def private(self) -> tuple[Path, ...]:
        """The owner-only paths, even if the top folder is shared: keys, the credential, and whole folders.

        `config` has settings and passwords; `data` the own data, models trained on them, the journal and the signer's
        log; `run` sockets and logs.
        """
        keys = (self.account_key_file, self.peer_key_file, self.network_key_file, self.data_key_file)
        return (*keys, self.admission_file, self.root / "config", self.root / "data", self.run, self.drafts)
