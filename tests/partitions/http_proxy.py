"""A validator whose only way out is tinyproxy. Runs in a network namespace of its own; see `test_http_proxy`.

site (this process, no route to the hub, no DNS) --> tinyproxy (knows the name hub.test) --> hub
"""

import logging
import os
import secrets
import subprocess
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import trio

from bflnode.consensus.chain.transaction import Transfer
from bflnode.consensus.codec.blob import manifest_of
from bflnode.node.config.home import Home
from bflnode.node.config.settings import change_settings, load_configuration
from bflnode.node.diagnosis.checks import CheckResult
from bflnode.node.diagnosis.doctor import examine, inspect_node
from bflnode.node.p2p.transport.peer_identity import peer_id_text
from bflnode.node.runtime.node import open_node
from bflnode.storage.blob_store import BlobStore
from bflnode.storage.durable import write_durably
from tests.node.drivers import PARAMETERS, genesis_of, key_of
from tests.node.nodes import going, send
from tests.node.stored_homes import home_with
from tests.partitions.namespaces import LEFT, Switch, is_inside, run
from tests.waiting import eventually

PASSWORD = "hospital-password"
MODEL = bytes(600_000)


async def failures(site: Home, address: str) -> dict[str, str]:
    checks = await examine(inspect_node(site, None), [address])
    assert PASSWORD not in repr(checks)
    return {
        check.name: check.text for check in checks if check.verdict is CheckResult.FAILED and check.subject == address
    }


async def take_part(site: Home, address: str, hub_ip: str, proxy: str) -> None:
    assert set(await failures(site, address)) == {"dns"}
    by_ip = address.replace("/dns/hub.test", f"/ip4/{hub_ip}")
    assert await failures(site, by_ip) == {"tcp": "there is no route to it"}

    os.environ["HTTPS_PROXY"] = f"http://site:wrong@{proxy}"
    assert "rejects the credentials" in (await failures(site, address))["proxy"]
    url = os.environ["HTTPS_PROXY"] = f"http://site:{PASSWORD}@{proxy}"
    assert "forbids connections" in (await failures(site, address.replace("/26656/", "/26658/")))["proxy"]
    assert await failures(site, by_ip) == {}

    del os.environ["HTTPS_PROXY"]
    change_settings(site, {"p2p": {"proxy": url, "persistent_peers": [address]}})
    assert await failures(site, address) == {}
    async with open_node(site, load_configuration(site)) as node, going([node]):
        await send(node, Transfer(node.key.account, 1))  # needs the votes of both validators
        assert await node.exchange.attempt(manifest_of([MODEL]).id, max_bytes=len(MODEL))
        assert [node.network.remote_address(peer) for peer in node.peers.ids()] == ["hub.test"]


def main(folder: Path) -> None:
    assert is_inside(), "the machine's own network must not be changed"
    logging.basicConfig()
    logging.getLogger("bflnode").setLevel(logging.DEBUG)
    genesis = replace(genesis_of(2), parameters=replace(PARAMETERS, jail_ms=3_600_000))
    write_durably(folder / "network.key", secrets.token_hex(32).encode(), mode=0o600)
    private = {"private_key_file": str(folder / "network.key")}
    with Switch(2) as switch, ExitStack() as stack:
        outside, gateway = switch.machines
        run("ip", "address", "flush", "dev", LEFT)
        hub = home_with(folder / "hub", genesis, key_of(0), p2p={"host": outside.address, **private})
        site = home_with(folder / "site", genesis, key_of(1), p2p=private)
        BlobStore(hub.blobs).put(MODEL)
        (folder / "hosts").write_text(f"{outside.address} hub.test\n")
        (folder / "tinyproxy.conf").write_text(
            f"Listen {gateway.management}\nPort 3128\nTimeout 600\nConnectPort 26656\nBasicAuth site {PASSWORD}\n"
            'LogFile "tinyproxy.log"\n'
        )
        tinyproxy = "mount --bind hosts /etc/hosts && exec tinyproxy -d -c tinyproxy.conf"
        for command in (
            gateway.command("unshare", "--mount", "sh", "-c", tinyproxy),
            [sys.executable, "-m", "tests.partitions.nodes", str(outside.keeper.pid), str(hub.root)],
        ):
            process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], cwd=folder)
            stack.callback(stack.enter_context(process).terminate)
        eventually("the hub is up", lambda: hub.address_file.exists() or process.poll() is not None)
        eventually("tinyproxy listens", lambda: b":3128" in subprocess.check_output(gateway.command("ss", "-ltn")))
        address = f"/dns/hub.test/tcp/26656/p2p/{peer_id_text(hub.load_peer_seed())}"
        trio.run(take_part, site, address, outside.address, f"{gateway.management}:3128")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
