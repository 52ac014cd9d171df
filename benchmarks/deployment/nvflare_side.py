"""Runs the job on NVFlare's production runtime: a provisioned server, and one client per site, with TLS."""

import json
import os
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from bflnode.node.testnets.folder import free_ports
from tests.partitions.namespaces import Machine

from .supervision import HOST, is_listening, supervised, wait_until

ADMIN = "admin@bench.invalid"
BUILDERS = ("workspace.WorkspaceBuilder", "static_file.StaticFileBuilder", "cert.CertBuilder")


def run_nvflare(
    folder: Path, environment: Path, sites: int, is_done: Callable[[], bool], hosts: Sequence[Machine] = ()
) -> None:
    """Run the job in `folder/app` until `is_done`; the logs go to `folder`.

    `hosts` are those of the sites, and then the server's. Without them, everything runs on loopback.
    """
    port, python = free_ports(0, 1)[0], str(environment / "bin" / "python")
    names = [f"site-{site + 1}" for site in range(sites)]
    server = "server" if hosts else "localhost"  # NVFlare binds a server with the second name to loopback
    host_of = dict(zip((*names, server), hosts, strict=False))
    address = {"default_host": hosts[-1].address} if hosts else {}
    variables = {
        **dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1"),
        "CUDA_VISIBLE_DEVICES": "",
        "PATH": f"{environment / 'bin'}{os.pathsep}{os.defpath}",
        "HOME": str(folder),
    }
    project = {
        "api_version": 3,
        "name": "bench",
        "description": "A benchmark",
        "participants": [
            {"name": server, "type": "server", "org": "bench", "fed_learn_port": port, **address},
            *({"name": name, "type": "client", "org": "bench"} for name in names),
            {"name": ADMIN, "type": "admin", "org": "bench", "role": "project_admin"},
        ],
        "builders": [{"path": f"nvflare.lighter.impl.{name}"} for name in (*BUILDERS, "signature.SignatureBuilder")],
    }
    (folder / "project.yml").write_text(json.dumps(project))
    provision = [python, "-m", "nvflare.lighter.provision", "-p", "project.yml", "-w", "kits"]
    subprocess.run(provision, cwd=folder, env=variables, check=True, stdout=subprocess.DEVNULL)
    kits = folder / "kits" / "bench" / "prod_00"
    for name in (server, *names):  # the job's store would be shared by all runs, in /tmp
        resources = kits / name / "local" / "resources.json.default"
        resources.write_text(resources.read_text().replace("/tmp/nvflare", str(folder / "store")))
    with ExitStack() as stack:
        running = []

        def start(name: str, role: str, *settings: str) -> None:
            module, home = f"nvflare.private.fed.app.{role}.{role}_train", kits / name
            options = ["-m", str(home), "-s", f"fed_{role}.json", "--set", "secure_train=true", *settings]
            command = [python, "-u", "-m", module, *options, "org=bench", "config_folder=config"]
            if hosts:
                command = host_of[name].command(*command)
            running.append(stack.enter_context(supervised(command, home, variables)))

        start(server, "server")
        wait_until(lambda: is_listening(port, hosts[-1].address if hosts else HOST), running, kits)
        for name in names:
            start(name, "client", f"uid={name}")
        submit = [python, "-u", "job.py", str(kits / ADMIN)]
        running.append(stack.enter_context(supervised(submit, folder / "app", variables)))
        wait_until(is_done, running, folder)
