"""Encoders on a simulated GPU."""

import numpy as np
import pytest

from bflnode.fl.encoders import EncoderError, load_encoder
from bflnode.fl.support.devices import SETTING_VARIABLE, device_setting
from tests.fl.encoders.tiny import install_tiny
from tests.simulated_gpu import Machine

TEXTS = ["one text", "another"]


@pytest.fixture
def spec(tmp_path, monkeypatch):
    return install_tiny("bert", tmp_path, monkeypatch)


@pytest.fixture
def machine(tmp_path):
    made = Machine(tmp_path, 1)
    with made.installed():
        yield made


@pytest.mark.slow
def test_the_setting_overrides_the_environment(spec, machine, monkeypatch):
    monkeypatch.setenv(SETTING_VARIABLE, "cpu")
    load_encoder(spec).encode_texts(TEXTS)
    assert not machine.users()
    with device_setting(lambda: "auto"):
        load_encoder(spec).encode_texts(TEXTS)
    assert machine.users()


@pytest.mark.parametrize("condition", ["small", "crashing"])
def test_auto_continues_on_the_cpu_while_loading_or_encoding(spec, machine, caplog, condition):
    running = load_encoder(spec)
    expected = running.encode_texts(TEXTS)
    machine.set(condition)
    for encoder in (running, load_encoder(spec)):
        np.testing.assert_allclose(encoder.encode_texts(TEXTS), expected, atol=1e-5)
    assert caplog.text.count("encoding continues on the CPU") == 2


def test_cuda_without_a_usable_gpu_encodes_on_the_cpu_as_released_and_says_so(spec, machine, caplog):
    machine.set("unsupported")
    with device_setting(lambda: "cuda"):
        assert len(load_encoder(spec).encode_texts(TEXTS)) == len(TEXTS)
    assert 'encoding on the CPU although training.device is "cuda"' in caplog.text


def test_cuda_stops_on_a_full_gpu(spec, machine):
    machine.set("small")
    with device_setting(lambda: "cuda"), pytest.raises(EncoderError, match='Set it to "auto" or "cpu"'):
        load_encoder(spec).encode_texts(TEXTS)
