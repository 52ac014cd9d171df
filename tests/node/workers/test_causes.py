"""The cause that a worker reports for a real recipe's failure."""

import pytest

from bflnode.fl.recipes.installation import RecipeError
from bflnode.node.workers.causes import Cause, cause_in_worker
from tests.node.workers.test_recipe_seeds import biases_on_a_node, data  # noqa: F401 - a fixture


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "cause"),
    [
        ("os.kill(os.getpid(), 9)", Cause.LOST_PROCESS),
        ("raise MemoryError", Cause.RESOURCES),
        ("raise ValueError('crashed')", Cause.OTHER),
    ],
)
def test_a_recipe_s_fault_gives_the_cause(data, code, cause):  # noqa: F811 - the fixture
    with pytest.raises(RecipeError) as failure:
        list(biases_on_a_node(data, code, 1))
    assert cause_in_worker(failure.value) is cause
