"""A real API server accepts the Helm chart under the restricted Pod Security profile, and its containers run.

There is no kubelet: `Pod` runs the rendered containers on the image's file system, with Kubernetes' file modes.
"""

import json
import os
import secrets
import stat
from dataclasses import dataclass, replace
from pathlib import Path

import httpx
import pytest
import yaml

from tests.deployment.containers import UNKNOWN_USER, Image, stop_container
from tests.deployment.tools import (
    CONTRIB,
    FOUND,
    PASSPHRASE,
    RESULT,
    RPC_URL,
    attempt,
    require,
    run,
    running,
    wait_for_url,
    write_table,
)

CHART = CONTRIB / "helm/bflnode"
API_URL = "https://127.0.0.1:6443"
MINIMAL = {"image": {"repository": "registry.example.org/bflnode"}}
COMPLETE = {
    "image": MINIMAL["image"] | {"digest": "sha256:" + "0" * 64, "pullSecrets": ["registry"]},
    "init": {"genesisConfigMap": "genesis", "args": ["--data", "/data/patients.csv"]},
    "settings": {"log_level": "debug", "storage": {"blob_quota": "15GiB"}},
    "secrets": {"files": "files", "passphraseKey": "passphrase", "environment": "environment"},
    "p2p": {"externalHost": "north.example.org", "service": {"type": "NodePort", "nodePort": 30443}},
    "ingress": {"enabled": True, "host": "node.example.org", "className": "site", "tlsSecret": "certificate"},
    "networkPolicy": {"rpcFrom": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "ingress"}}}]},
    "persistence": {"storageClass": "fast", "accessMode": "ReadWriteOncePod"},
    "gpu": {"count": 1, "runtimeClassName": "nvidia"},
    "extraVolumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "exports"}}],
    "extraVolumeMounts": [{"name": "data", "mountPath": "/data", "readOnly": True}],
    "tolerations": [{"key": "nvidia.com/gpu", "operator": "Exists"}],
    "nodeSelector": {"site": "north"},
}
VARIANTS = {
    "minimal": MINIMAL,
    "complete": COMPLETE,
    "maintenance": MINIMAL
    | {"maintenance": True, "persistence": {"existingClaim": "restored"}}
    | {"p2p": {"externalHost": "192.0.2.7", "service": {"type": "LoadBalancer", "port": 443}}}
    | {"user": dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"))},
}


def render(values):
    require("helm")
    return list(yaml.safe_load_all(run("helm", "template", "north", CHART, "--values=-", input=json.dumps(values))))


def pod_spec(values):
    (stateful_set,) = [item for item in render(values) if item["kind"] == "StatefulSet"]
    return stateful_set["spec"]["template"]["spec"]


@pytest.fixture
def cluster(no_network, tmp_path, monkeypatch):
    """Start etcd and an API server, whose namespace `site` enforces the restricted profile."""
    require("etcd", "kube-apiserver", "kubectl", "helm", "openssl")
    token, key = secrets.token_hex(), tmp_path / "accounts.key"
    (tmp_path / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    run("openssl", "genrsa", "-out", key, "2048")
    server = {"server": API_URL, "certificate-authority": str(tmp_path / "apiserver.crt")}
    configuration = {
        "clusters": [{"name": "check", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "check", "context": {"cluster": "check", "user": "admin", "namespace": "site"}}],
        "current-context": "check",
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(configuration))
    for name, value in {"KUBECONFIG": tmp_path / "kubeconfig", "HOME": tmp_path, "no_proxy": "127.0.0.1"}.items():
        monkeypatch.setenv(name, str(value))
    api_server = (
        *("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1"),
        *("--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--cert-dir={tmp_path}"),
        *(f"--token-auth-file={tmp_path}/tokens.csv", "--service-cluster-ip-range=10.0.0.0/24"),
        *(f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"),
        f"--service-account-issuer={API_URL}",
    )
    with (
        running(["etcd", f"--data-dir={tmp_path}/etcd"], tmp_path / "etcd.log") as etcd,
        running(api_server, tmp_path / "api.log") as api,
    ):
        wait_for_url("http://127.0.0.1:2379/health", etcd)
        wait_for_url(f"{API_URL}/readyz", api, verify=False, headers={"Authorization": f"Bearer {token}"})
        run("kubectl", "create", "namespace", "site")
        run("kubectl", "label", "namespace", "site", "pod-security.kubernetes.io/enforce=restricted")
        run("kubectl", "create", "serviceaccount", "default")
        runtime = {"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "nvidia"}}
        run("kubectl", "create", "--filename=-", input=json.dumps(runtime | {"handler": "nvidia"}))
        yield
        api.kill()  # its graceful shutdown takes a minute


def create_pod(stateful_set):
    """Submit the pod that the StatefulSet's controller would create: Pod Security enforces only on pods."""
    spec = stateful_set["spec"]["template"]["spec"]
    names = [claim["metadata"]["name"] for claim in stateful_set["spec"].get("volumeClaimTemplates", ())]
    volumes = [*spec["volumes"], *({"name": name, "persistentVolumeClaim": {"claimName": name}} for name in names)]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": spec | {"volumes": volumes}}
    return attempt("kubectl", "create", "--dry-run=server", "--filename=-", input=json.dumps(pod))


def test_an_api_server_admits_every_variant_and_refuses_a_weakened_pod(cluster):
    for name, values in VARIANTS.items():
        text = json.dumps(values)
        run("helm", "lint", "--strict", CHART, "--values=/dev/stdin", input=text)
        strict = ("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-")
        run(*strict, input=yaml.safe_dump_all(render(values)))
        run("helm", "install", name, CHART, "--values=-", input=text)
        run("helm", "upgrade", name, CHART, "--reuse-values", f"--set=maintenance={not values.get('maintenance')}")
        run("helm", "rollback", name)
        stateful_set = json.loads(run("kubectl", "get", "statefulset", f"{name}-bflnode", "--output=json"))
        admitted = create_pod(stateful_set)
        assert (admitted.returncode, admitted.stderr) == (0, "")

        del stateful_set["spec"]["template"]["spec"]["containers"][0]["securityContext"]["capabilities"]
        refused = create_pod(stateful_set)
        assert (refused.returncode, 'violates PodSecurity "restricted' in refused.stderr) == (1, True)
        run("helm", "uninstall", name)


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("image.repository=", "set image.repository"),
        ("replicas=2", "replicas"),
        ("settings.storag.keep_rounds=2", "storag"),
        ("settings.p2p.port=443", "the chart sets settings.p2p.port"),
        ("p2p.service.type=NodePort", "set p2p.service.nodePort"),
        ("p2p.externalPort=443", "needs p2p.externalHost"),
        ("secrets.passphraseKey=passphrase", "secrets.files"),
        ("sandbox.seccompProfile=bflnode.json", "needs sandbox.enabled"),
        ("ingress.enabled=true", "set ingress.host"),
        ("ingress.enabled=true,ingress.host=node.example.org", "networkPolicy.rpcFrom"),
    ],
)
def test_unknown_and_contradictory_values_are_refused(option, message):
    require("helm")
    done = attempt("helm", "template", "north", CHART, "--values=-", f"--set={option}", input=json.dumps(MINIMAL))
    assert (done.returncode, message in done.stderr) == (1, True), done.stderr


@pytest.mark.parametrize(
    ("profile", "expected"),
    [("", {"type": "Unconfined"}), ("bflnode.json", {"type": "Localhost", "localhostProfile": "bflnode.json"})],
)
def test_the_recipe_sandbox_gets_its_namespaces_and_no_capability(profile, expected):
    spec = pod_spec(MINIMAL | {"sandbox": {"enabled": True, "seccompProfile": profile}})
    loosened = {"procMount": "Unmasked", "appArmorProfile": {"type": "Unconfined"}, "seccompProfile": expected}
    assert spec["hostUsers"] is False
    assert spec["containers"][0]["securityContext"] == pod_spec(MINIMAL)["containers"][0]["securityContext"] | loosened


def test_a_gpu_is_requested_and_required():
    (node,) = pod_spec(COMPLETE)["containers"]
    assert node["resources"]["limits"] == {"memory": "8Gi", "nvidia.com/gpu": 1}
    assert {"name": "BFLNODE_TRAINING__DEVICE", "value": "cuda"} in node["env"]


@dataclass(frozen=True)
class Pod:
    """The containers of a pod on the image's file system. Each volume is a subfolder of `folder`."""

    image: Image
    spec: dict
    folder: Path

    def mount(self, **files: dict[str, str]) -> None:
        """Create the volumes, and apply fsGroup to all files as the kubelet does in the worst case."""
        group = self.spec["securityContext"]["fsGroup"]
        modes = {volume["name"]: volume.get("secret", {}).get("defaultMode", 0o644) for volume in self.spec["volumes"]}
        for name in ("home", "tmp", "bflnode-shm"):
            (self.folder / name).mkdir(parents=True, exist_ok=True)
            for path in (self.folder / name, *(self.folder / name).rglob("*")):
                os.chown(path, -1, group)
                path.chmod(stat.S_IMODE(path.stat().st_mode) | (0o2770 if path.is_dir() else 0o660))
        for name, contents in files.items():
            (data := self.folder / name / "..data").mkdir(parents=True)
            for key, text in contents.items():
                (data / key).write_text(text)
                (data / key).chmod(modes[name])
                os.chown(data / key, 0, group)
                (data.parent / key).symlink_to(f"..data/{key}")

    def command(self, *words, kind="containers") -> list[str]:
        """The command line of a container, or with `words` that of `kubectl exec`."""
        (container,), context = self.spec[kind], self.spec["securityContext"]
        mounts = []
        for mount in container["volumeMounts"]:
            source, target = self.folder / mount["name"], Path(mount["mountPath"])
            mounts += ["--dir", target.parent, "--ro-bind" if mount.get("readOnly") else "--bind", source, target]
        environment = {entry["name"]: entry["value"].replace("$$", "$") for entry in container["env"]}
        words = words or (*container.get("command", self.image.config["Entrypoint"]), *container.get("args", ()))
        user = (context["runAsUser"], context["runAsGroup"])
        return self.image.command(words, mounts, environment, user, [context["fsGroup"]])

    def probe(self, kind: str) -> str:
        (node,) = self.spec["containers"]
        request = node[f"{kind}Probe"]["httpGet"]
        (port,) = [port["containerPort"] for port in node["ports"] if port["name"] == request["port"]]
        return f"http://127.0.0.2:{port}{request['path']}"  # not the default listen address


SETTINGS = """
import os, pathlib
from bflnode.node.config import home, settings
found = settings.load_configuration(home.Home(pathlib.Path(os.environ["BFLNODE_HOME"])))
print(found.p2p.external_host, found.p2p.external_port, found.p2p.port, found.tasks.most_unpaid, found.training.control)
"""

RUNNABLE = {key: COMPLETE[key] for key in ("image", "p2p", "ingress", "networkPolicy", "extraVolumes")} | {
    "settings": {"name": "north $(HOME)", "tasks": {"most_unpaid": 2_000_000}, "training": {"control": False}},
    "secrets": {"files": "files", "passphraseKey": "passphrase"},
    "extraVolumeMounts": [{"name": "data", "mountPath": "/mnt", "readOnly": True}],
    "user": {"runAsUser": UNKNOWN_USER, "runAsGroup": UNKNOWN_USER, "fsGroup": UNKNOWN_USER + 1},
}


def test_a_founder_is_set_up_in_maintenance_and_then_trains_and_another_pod_joins(image, no_network, tmp_path):
    pod = Pod(image, pod_spec(RUNNABLE), tmp_path / "north")
    pod.mount(secrets={"passphrase": PASSPHRASE})
    write_table(pod.folder / "data")
    assert "set maintenance=true" in attempt(*pod.command(kind="initContainers")).stderr

    idle = replace(pod, spec=pod_spec(RUNNABLE | {"maintenance": True}))
    with running(idle.command(), tmp_path / "idle.log") as container:
        founding = ("/mnt/patients.csv", "--address", "north.example.org", "--port", "30443")
        run(*idle.command("sh", "-ec", f"cd /tmp\n{FOUND}", "sh", *founding))
        assert stop_container(container) == 0
    assert "30443" in (pod.folder / "home/north.member").read_text()

    for log in ("first.log", "second.log"):
        pod.mount()
        run(*pod.command(kind="initContainers"))
        assert "memory_kib" in (pod.folder / "home/config/account.key").read_text()
        with running(pod.command(), tmp_path / log) as node:
            for kind in ("startup", "liveness", "readiness"):
                wait_for_url(pod.probe(kind), node)
            assert "proven" in run(*pod.command(*RESULT))
            assert run(*pod.command("python", "-c", SETTINGS)) == "north.example.org 30443 26656 2000000 False\n"
            names = {"node.example.org": 200, "north-bflnode-rpc.default.svc": 200, "other.example.org": 403}
            answers = {
                name: httpx.get(f"{RPC_URL}/metrics", headers={"Host": name}, trust_env=False, timeout=60)
                for name in names
            }
            assert {name: answer.status_code for name, answer in answers.items()} == names
            assert stop_container(node) == 0

    joining = MINIMAL | {"init": {"genesisConfigMap": "genesis"}}
    idle = Pod(image, pod_spec(joining | {"maintenance": True}), tmp_path / "south")
    idle.mount(genesis={"genesis.json": (pod.folder / "tmp/genesis.json").read_text()})
    run(*idle.command(kind="initContainers"))
    account = json.loads(run(*idle.command("bflnode", "keys", "show", "--json")))["account"]
    run(*pod.command("bflnode", "keys", "admit", "-o", "/tmp/mine.json", account))
    (idle.folder / "tmp/mine.json").write_bytes((pod.folder / "tmp/mine.json").read_bytes())
    run(*idle.command("bflnode", "keys", "accept", "/tmp/mine.json"))

    newcomer = replace(idle, spec=pod_spec(joining))
    run(*newcomer.command(kind="initContainers"))
    with running(newcomer.command(), tmp_path / "newcomer.log") as node:
        wait_for_url(newcomer.probe("liveness"), node)
        assert httpx.get(newcomer.probe("readiness"), trust_env=False, timeout=60).status_code == 503  # it has no peer
        assert stop_container(node) == 0
    assert account in (tmp_path / "newcomer.log").read_text()


def test_shared_memory_is_a_memory_volume_unless_the_user_mounts_one():
    own = {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": "2Gi"}}
    extra = {"extraVolumes": [own], "extraVolumeMounts": [{"name": "shm", "mountPath": "/dev/shm"}]}
    for values, expected in ((MINIMAL, {"medium": "Memory"}), (MINIMAL | extra, own["emptyDir"])):
        spec = pod_spec(values)
        [name] = [one["name"] for one in spec["containers"][0]["volumeMounts"] if one["mountPath"] == "/dev/shm"]
        assert [one["emptyDir"] for one in spec["volumes"] if one["name"] == name] == [expected]
