"""The deployment in examples/containers: its image, its Kubernetes manifest and its Compose file."""

from __future__ import annotations

import copy
import json
import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.live.netns import Lan
from tests.support.commands import command
from tests.support.container_images import EXAMPLE, Image, build_example
from tests.support.kubernetes import PROGRAMS, ApiServer, api_server
from tests.support.loopback import loopback_only
from tests.support.pods import PATIENCE_S, Pod
from tests.support.processes import patiently

pytestmark = [pytest.mark.first, pytest.mark.processes, pytest.mark.netns, pytest.mark.containers]

EDITS = {
    "support:broken": {"import httpx": "import a_missing_library"},
    "support:input": {"    usd: int\n": "    usd: int\n    currency: str\n"},
    "support:renamed": {'"assess", assess': '"review", assess'},
    # It also marks its payments, and asks the model twice, so that a spending limit can stop it between the requests.
    "support:2": {
        "concurrency=100": "concurrency=100, revision=2",
        '"assess", assess': '"review" if task.revision >= 2 else "assess", assess',
        "payments.post(str(order))": 'payments.post(f"{order}?version=2")',
        "    return (await assessor": "    await assessor.run(text)\n    return (await assessor",
    },
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """An API server on which the guide's commands have been run."""
    place, secrets = tmp_path_factory.mktemp("cluster"), tmp_path_factory.mktemp("secrets")
    assert command("federation", "secret", str(secrets / "fleet.secret")).code == 0
    (secrets / "model.key").write_text("made-up-key\n")
    with api_server(place) as server:
        server.json("create", "secret", "generic", "support", f"--from-file={secrets}")
        for name in "services.yaml", "kubernetes.yaml":
            server.json("apply", "--validate=strict", f"--filename={EXAMPLE / name}")
        yield server


def pod_of(cluster: ApiServer, workload: str) -> dict[str, Any]:
    """Return the pod that the workload's controller would create."""
    spec = cluster.json("get", workload)["spec"]
    pod = spec["template"]
    for claim in spec.get("volumeClaimTemplates", ()):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {**pod["metadata"], "name": "pod"}, "spec": pod["spec"]}


def admitted(cluster: ApiServer, workload: str) -> dict[str, Any]:
    """Return the specification of the workload's pod, after the server has admitted it and added the defaults."""
    return cluster.json("create", "--dry-run=server", "--filename=-", body=pod_of(cluster, workload))["spec"]


@pytest.fixture(scope="module")
def compose(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The Compose file, as Docker Compose has validated and expanded it."""
    words = [PROGRAMS / "docker-compose", f"--file={EXAMPLE}/compose.yaml", "config", "--format=json"]
    ran = subprocess.run(loopback_only(words, home=tmp_path_factory.mktemp("user")), capture_output=True, text=True)
    assert (ran.returncode, ran.stderr) == (0, "")
    return json.loads(ran.stdout)


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory that the pods' user can enter. It is in memory, because buildah copies the image several times."""
    with tempfile.TemporaryDirectory(prefix="zenmesh-pods-") as name:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", name], check=True)
        yield Path(name)
        subprocess.run(["umount", "--lazy", name], check=True)


@pytest.mark.parametrize("workload", ["statefulset/support", "deployment/services"])
def test_a_restricted_namespace_admits_the_pods(cluster: ApiServer, workload: str) -> None:
    assert admitted(cluster, workload)["securityContext"]["runAsNonRoot"]
    weakened = pod_of(cluster, workload)
    del weakened["spec"]["containers"][0]["securityContext"]["capabilities"]
    assert 'violates PodSecurity "restricted' in cluster.run("create", "--filename=-", body=weakened).stderr


def test_the_service_and_the_disruption_budget_cover_the_three_voters(cluster: ApiServer) -> None:
    nodes, service, budget = (cluster.json("get", kind, "support")["spec"] for kind in ("sts", "service", "pdb"))
    assert service["selector"] == budget["selector"]["matchLabels"] == nodes["template"]["metadata"]["labels"]
    assert (nodes["replicas"], budget["maxUnavailable"]) == (3, 1)
    # With any other values, each pod would wait for the others forever.
    assert (service["clusterIP"], service["publishNotReadyAddresses"]) == ("None", True)
    assert nodes["podManagementPolicy"] == "Parallel"


def test_compose_runs_the_same_containers_as_kubernetes(cluster: ApiServer, compose: dict[str, Any]) -> None:
    services, (node,) = copy.deepcopy(compose["services"]), admitted(cluster, "statefulset/support")["containers"]
    assert services.pop("services")["command"] == admitted(cluster, "deployment/services")["containers"][0]["command"]
    mounts = {one["name"]: one["mountPath"] for one in node["volumeMounts"]}
    for name, service in services.items():
        assert (service["image"], service["command"], service["hostname"]) == (node["image"], node["command"], name)
        assert service["environment"] == {one["name"]: one["value"] for one in node["env"]}
        home, secrets = service["volumes"]
        assert (home["target"], secrets["target"]) == (mounts["home"], mounts["secrets"])
        assert (secrets["source"], secrets["read_only"]) == (str(EXAMPLE / "secrets/support"), True)
        assert (service["read_only"], service["cap_drop"]) == (True, ["ALL"])
        assert f"--bootstrap={service['networks']['default']['aliases'][0]}" in node["command"]
    assert len({service["volumes"][0]["source"] for service in services.values()}) == 3


def build_versions(place: Path) -> dict[str, Image]:
    images = {"support:1": (image := build_example(place))}
    for tag, edits in EDITS.items():
        images[tag] = image.edited(place / tag.replace(":", "."), "app/support.py", edits)
    return images


def zenmesh(pod: Pod, *arguments: str, code: int = 0) -> Any:
    ran = pod.exec("zenmesh", *arguments, "--json")
    assert ran.returncode == code, f"{ran.stdout}\n{ran.stderr}\n{pod.log}"
    return json.loads(ran.stdout)


def submit(pod: Pod, order: int, *options: str, code: int = 0) -> Any:
    ticket = json.dumps({"order": order, "usd": 480, "text": "broken"})
    task = "--shared", "--type=support", f"--key=ticket/{order}", f"--input={ticket}"
    return zenmesh(pod, "task", "submit", *task, *options, code=code)


def test_rollout_and_rollback_pay_each_refund_once(cluster: ApiServer, compose: dict[str, Any], place: Path) -> None:
    images, secret = build_versions(place), cluster.json("get", "secret/support")
    health_check = compose["services"]["support-0"]["healthcheck"]["test"][1:]
    names = [f"support-{number}" for number in range(cluster.json("get", "statefulset/support")["spec"]["replicas"])]
    spec = admitted(cluster, "statefulset/support")
    assert images["support:1"].user == "{runAsUser}:{runAsGroup}".format(**spec["securityContext"])

    def publish_addresses() -> None:
        lines = [f"{lan.ipv4(pod.host)} {pod.name} support" for pod in pods] + [f"{lan.ipv4(services.host)} services"]
        (place / "hosts").write_text("\n".join(["127.0.0.1 localhost", *lines, ""]))

    def replace(image: str, *replaced: Pod) -> None:
        for pod in replaced:
            pod.stop()
            lan.readdress(pod.host)  # a new pod has a new IP address
        publish_addresses()
        for pod in replaced:
            pod.start(spec | {"containers": [spec["containers"][0] | {"image": image}]}, images)
        for pod in replaced:
            pod.wait_for("startupProbe")

    def expect_refusal(image: str, reason: str, *replaced: Pod) -> None:
        logged = [len(pod.log) for pod in replaced]
        replace(image, *replaced)
        for pod, start in zip(replaced, logged, strict=True):
            pod.wait_for("readinessProbe", 503, "failed its checks")
            assert reason in pod.log[start:]

    def roll_out(image: str) -> None:
        for pod in reversed(pods):
            replace(image, pod)
            pod.wait_for("readinessProbe")

    def request(*orders: int) -> None:
        tasks.update({order: submit(pods[order % 3], order)["id"] for order in orders})
        for _ in patiently(PATIENCE_S):
            questions = zenmesh(first, "task", "questions", "--shared")["questions"]
            if {one["task"] for one in questions} >= {tasks[order] for order in orders}:
                break
        assert {one["text"] for one in questions} == {"Refund $480?"}

    def approve(order: int, pod: Pod) -> None:
        assert pod.exec("zenmesh", "task", "answer", tasks[order], "yes").returncode == 0

    def expect_refund(order: int, pod: Pod) -> None:
        assert submit(pod, order, "--wait")["result"] == f"Refunded: receipt-{order}"

    tasks: dict[int, str] = {}
    with Lan(len(names) + 1, ipv6=False) as lan:
        *pods, services = (
            Pod(name, place / name, lan, host, place / "hosts", secret)
            for host, name in enumerate([*names, "services"])
        )
        publish_addresses()
        services.start(admitted(cluster, "deployment/services"), images)
        for pod in pods:
            pod.start(spec, images)
        for pod in (services, *pods):
            pod.wait_for("readinessProbe")
        first, second, last = pods
        assert first.exec(*health_check).returncode == 0
        assert "A hostile worker could read" in first.log

        request(1, 2, 3, 4)

        expect_refusal("support:broken", "No module named 'a_missing_library'", last)
        expect_refusal("support:input", "currency", last)  # a rollout stops here, and the other pods keep serving
        approve(1, last)
        expect_refund(1, last)
        assert (last.probe("livenessProbe")[0], last.probe("readinessProbe")[0]) == (200, 503)
        assert last.exec(*health_check).returncode == 1
        expect_refusal("support:renamed", "'assess'", *pods)
        approve(2, first)

        roll_out("support:2")
        expect_refund(2, second)
        request(5)
        limited = submit(first, 6, "--max-usd=0.0001", "--wait", code=6)
        assert (limited["error_code"], limited["warnings"]) == ("out_of_dollars", [])
        assert limited["cost"]["usd"] > 0

        roll_out("support:1")
        approve(5, last)
        approve(3, last)
        expect_refund(3, last)
        assert submit(first, 5)["state"] == "QUEUED"  # it started with revision 2

        roll_out("support:2")
        expect_refund(5, first)
        approve(4, last)
        expect_refund(4, last)
        for pod in pods:
            pod.stop()

    paid = re.findall(r"POST /refunds/(\S+)", services.log)
    assert paid == ["1", "2?version=2", "3", "5?version=2", "4?version=2"]
    assert services.log.count("POST /v1/chat/completions") == 7  # no assessment was repeated
