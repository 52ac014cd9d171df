"""The check of `doctor` on the device that trains.

A running node is asked, since a service may see other devices than a shell. Otherwise each GPU is tested in a process
of its own, as a trainer would use it.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from bflnode.fl.support.dependencies import is_installed
from bflnode.fl.support.devices import VISIBLE_VARIABLE, DeviceUse, visible_gpus
from bflnode.node.workers import device_jobs

from .checks import THIS_NODE, Check, InspectedNode, failed, ok, warning

PROBE_TIMEOUT_S = 120.0
"""Importing torch from a slow disk and creating a CUDA context take well under a minute."""

ADVICE = (
    "check the driver with `nvidia-smi`, the GPU requirements in docs/how-to/installation.md, and that a service may "
    'open /dev/nvidia*; or set training.device to "cpu"'
)


def device_checks(node: InspectedNode) -> list[Check]:
    """Which device trains, and why."""
    training, trainer = node.configuration.training, node.trainer
    if not training.enabled:
        return []
    gpus = visible_gpus()
    if trainer is not None and (device := trainer["device"]):
        setting, use = trainer["device_setting"], DeviceUse(device, trainer["device_reason"])
        return [_verdict(setting, use, "the running node reports: ", has_gpu=bool(gpus))]
    if training.device == "cpu":
        return [_verdict("cpu", DeviceUse("cpu", 'training.device is "cpu"'), "", has_gpu=False)]
    if len(gpus) < 2:
        return [_verdict(training.device, _probe(None), "", has_gpu=bool(gpus))]
    with ThreadPoolExecutor(len(gpus)) as threads:
        uses = list(threads.map(_probe, gpus))
    has_working = any(use.device == "cuda" for use in uses)
    return [
        warning("device", THIS_NODE, f"GPU {selector} cannot train: {use.detail}", f"omit it from {VISIBLE_VARIABLE}")
        if has_working and use.device != "cuda"
        else _verdict(training.device, use, f"GPU {selector}: ", has_gpu=True)
        for selector, use in zip(gpus, uses, strict=True)
    ]


def _verdict(setting: str, use: DeviceUse, source: str, *, has_gpu: bool) -> Check:
    if use.device == "cuda":
        return ok("device", THIS_NODE, f"{source}training uses cuda ({use.detail})")
    if use.is_unknown:
        return ok("device", THIS_NODE, f"{source}{use.detail}")
    is_by_design = use.detail == device_jobs.PRIVATE_TRAINING.detail
    if setting == "cuda" and not is_by_design:
        return failed("device", THIS_NODE, f'{source}training.device is "cuda", but {use.detail}', ADVICE)
    text = f"{source}training uses the CPU: {use.detail}"
    if setting == "auto" and not is_by_design and (has_gpu or use.has_gpu_failed):
        return warning("device", THIS_NODE, text, ADVICE)
    return ok("device", THIS_NODE, text)


def _probe(selector: str | None) -> DeviceUse:
    torch = sys.modules.get("torch")
    if not is_installed("torch") or (torch is not None and not torch.cuda.is_available()):
        return device_jobs.probe_gpu()  # no GPU is touched, so another import of torch would be wasted
    try:
        done = subprocess.run(
            [sys.executable, "-P", "-m", device_jobs.__name__],
            env=os.environ | ({} if selector is None else {VISIBLE_VARIABLE: selector}),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=PROBE_TIMEOUT_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        cause = error.strerror if isinstance(error, OSError) else f"no result within {PROBE_TIMEOUT_S:g} s"
        return DeviceUse("cpu", f"the GPU test failed ({cause})", has_gpu_failed=True)
    if done.returncode:
        cause = done.stderr.strip().rpartition("\n")[2] or f"exit status {done.returncode}"
        return DeviceUse("cpu", f"the GPU test failed ({cause})", has_gpu_failed=True)
    return DeviceUse(**json.loads(done.stdout.splitlines()[-1]))
