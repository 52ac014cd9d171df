import pytest
import torch

from bflnode.fl.torch_setup import is_out_of_memory


def test_memory_that_torch_lacks_is_told_from_a_defect() -> None:
    with pytest.raises(RuntimeError) as lacking:
        torch.empty(2**55)
    assert is_out_of_memory(lacking.value)
    assert is_out_of_memory(torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 20.00 GiB."))
    assert is_out_of_memory(RuntimeError("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`"))
    assert is_out_of_memory(MemoryError())
    with pytest.raises(RuntimeError) as defect:
        torch.ones(2) @ torch.ones(3)
    assert not is_out_of_memory(defect.value)
