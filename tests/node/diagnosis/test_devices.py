"""What `doctor` says about the device, and how commands find the setting."""

from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from bflnode.fl.support.devices import DeviceUse, current_device_setting
from bflnode.node.cli.console.options import home_option
from bflnode.node.config.home import Home
from bflnode.node.config.settings import Configuration
from bflnode.node.diagnosis import devices

WORKING, BROKEN = DeviceUse("cuda", "a card"), DeviceUse("cpu", "no kernels", has_gpu_failed=True)


def checks(setting, trainer=None):
    patient = SimpleNamespace(configuration=Configuration(training={"device": setting}), trainer=trainer)
    return devices.device_checks(patient)


@pytest.mark.parametrize(
    ("setting", "gpus", "verdicts"),
    [
        ("auto", [], ["ok"]),
        ("cuda", [], ["failed"]),
        ("cpu", [BROKEN], ["ok"]),
        ("auto", [BROKEN], ["warning"]),
        ("cuda", [WORKING, BROKEN], ["ok", "warning"]),
        ("cuda", [BROKEN, BROKEN], ["failed", "failed"]),
    ],
)
def test_each_gpu_of_a_stopped_node_is_tested(monkeypatch, setting, gpus, verdicts):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", ",".join(map(str, range(len(gpus)))))
    monkeypatch.setattr(devices, "_probe", lambda own: gpus[int(own or 0)] if gpus else DeviceUse("cpu", "no GPU"))
    assert [check.verdict for check in checks(setting)] == verdicts


def test_a_running_node_is_believed_since_its_service_may_not_see_the_gpu(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    (check,) = checks("cpu", {"device_setting": "auto", "device": "cpu", "device_reason": "no GPU"})
    assert (check.verdict, check.text) == ("warning", "the running node reports: training uses the CPU: no GPU")


def test_a_command_has_the_device_of_its_home_until_it_ends(tmp_path):
    @click.group()
    def root():
        pass

    @root.command()
    @home_option
    @click.option("--number", type=int)
    def show(**_):
        click.echo(current_device_setting())

    Home(tmp_path).configuration_file.parent.mkdir(exist_ok=True)
    Home(tmp_path).configuration_file.write_text('[training]\ndevice = "cpu"\n')
    assert CliRunner().invoke(root, ["show", "--home", str(tmp_path)]).output == "cpu\n"
    assert CliRunner().invoke(root, ["show", "--home", str(tmp_path), "--number", "x"]).exit_code == 2
    assert current_device_setting() == "auto"
