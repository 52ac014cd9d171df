"""The dashboard's names for members that decisions added, and for replaced keys."""

import httpx

from bflnode.consensus.codec.keys import account_text
from bflnode.node.config.account_names import add_names
from bflnode.node.rpc.methods import RpcMethods
from bflnode.node.rpc.server import make_application
from tests.consensus.deciding import decision, member, new_actor, replace_key
from tests.consensus.harness import Harness
from tests.node.nodes import opened
from tests.node.stored_homes import home_of


async def test_names_come_from_decisions_pass_to_heirs_and_yield_to_the_owner(tmp_path):
    harness = Harness()
    heir, newcomer = replace_key(harness, 1), new_actor(harness)
    harness.block(decision(harness, member(harness, newcomer, 10)))
    home, ids = home_of(tmp_path / "home", harness), [account_text(key.account) for key in harness.keys]
    async with opened([home]) as [node]:
        methods = RpcMethods(node, "")
        transport = httpx.ASGITransport(make_application(methods, "token"))
        headers = {"authorization": "Bearer token"}
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1", headers=headers) as http:
            assert f"site{newcomer}" in (await http.get("/validators")).text
            add_names(home, {"south": ids[1], "west": ids[newcomer]})
            page = (await http.get("/validators")).text
        assert ("west" in page, f"site{newcomer}" in page) == (True, False)
        assert [methods.named_accounts()[name] for name in ("south", "south (old key 1)")] == [ids[heir], ids[1]]
