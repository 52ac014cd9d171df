"""Re-execution at a running node."""

import json

import pytest

from bflnode.node.workers import handlers
from bflnode.node.workers.jobs import MatrixJob
from tests.node.nodes import by_command, running, small_network, until_done


@pytest.mark.slow
async def test_prototypes_are_recomputed_in_a_worker_that_ends_with_the_verification(tmp_path, monkeypatch):
    jobs_in_node = []

    def run_job(job, *arguments, run=handlers.run_job, **options):
        jobs_in_node.append(type(job))
        return run(job, *arguments, **options)

    async with running(small_network(tmp_path, validators=2, rounds=1, rule="paa", clusters=1).homes) as nodes:
        await until_done(nodes)
        monkeypatch.setattr(handlers, "run_job", run_job)
        found = json.loads((await by_command(nodes[0], "chain", "verify", "--reexecute", "--json")).stdout)
        assert (found["is_valid"], found["reexecution"][0]["reexecuted"]) == (True, 1)
        assert (bool(jobs_in_node), MatrixJob in jobs_in_node) == (True, False)
        assert "MatrixJob" in (nodes[0].home.run / "audit" / "trainer.log").read_text()
        assert not (nodes[0].home.run / "audit" / "trainer.sock").exists()
