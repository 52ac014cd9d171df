"""Which files of a task every node fetches, whether or not it validates."""

from dataclasses import replace

from bflnode.consensus.chain.sum_terms import Method, SumTerms
from bflnode.node.sync.manifests import _schemas
from tests.consensus.economy.ended import QUICK_TERMS, make_work, put_ended
from tests.consensus.harness import blob


def test_a_site_fetches_the_schema_and_the_plan_of_an_open_analysis():
    work = make_work()
    sums = SumTerms(method=Method.DESCRIBE, update_bytes=64, plan=blob("plan"))
    put_ended(work, [], terms=replace(QUICK_TERMS, schema=blob("schema"), sums=sums))

    assert list(_schemas(work.view)) == [blob("schema"), blob("plan")]
