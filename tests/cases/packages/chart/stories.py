"""Runs the output of `helm template` as processes, against the mock of the API server.

Usage: stories.py open|secure DIRECTORY PROGRAMS CHART
"""

from __future__ import annotations

import base64
import contextlib
import copy
import http.client
import json
import re
import ssl
import sys
from pathlib import Path

from mock_api import MockApi
from pods import GATEWAY, Machine, Object, Pod, node_of, run, wait_for

NAME = "shop-odradek"
# Python has no parser of YAML, so a second chart converts the manifest.
CONVERTER = """{{ $all := list }}
{{ range .Files.Get "manifest" | splitList "\\n---\\n" }}{{ $all = append $all (fromYaml .) }}{{ end }}
{{ dict "apiVersion" "v1" "kind" "Objects" "all" $all | toJson }}
"""


class Installation:
    """Does the work of Helm and of the StatefulSets' controller for the release `shop`."""

    def __init__(self, machine: Machine, chart: str) -> None:
        self.machine, self.chart, self.api = machine, chart, MockApi(machine)
        self.pods: dict[str, Pod] = {}
        self.values: Object = {}
        self.converter = machine.directory / "converter"
        (self.converter / "templates").mkdir(parents=True)
        (self.converter / "Chart.yaml").write_text("apiVersion: v2\nname: converter\nversion: 1.0.0\n")
        (self.converter / "templates/all.yaml").write_text(CONVERTER)

    def render(self, **settings: object) -> list[Object]:
        """Renders the values with these settings, in whose names `_` stands for a dot."""
        flags = [f"--set={name.replace('_', '.')}={value}" for name, value in settings.items()]
        manifest = run("helm", "template", "shop", self.chart, "-nkafka", "-f-", *flags, stdin=json.dumps(self.values))
        (self.converter / "manifest").write_text(manifest, encoding="utf-8")
        converted = run("helm", "template", self.converter)
        return json.loads(converted[converted.index("{") :])["all"]

    def apply(self, objects: list[Object]) -> None:
        """Stores all objects but the hooks, and starts and stops pods. Running pods are not updated."""
        wanted: list[str] = []
        for new in copy.deepcopy(objects):
            if hook_events(new):
                continue
            self.api.store(new)
            if new["kind"] in ("StatefulSet", "Deployment"):
                wanted += [self.provide_pod(new, ordinal) for ordinal in range(new["spec"]["replicas"])]
        for name in set(self.pods) - set(wanted):
            self.pods.pop(name).stop()

    def provide_pod(self, owner: Object, ordinal: int) -> str:
        name, pod = f"{owner['metadata']['name']}-{ordinal}", copy.deepcopy(owner["spec"]["template"])
        pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"] = str(ordinal)
        pod["spec"]["subdomain"] = owner["spec"].get("serviceName")
        for template in owner["spec"].get("volumeClaimTemplates", []):
            volume = template["metadata"]["name"]
            claim = f"{volume}-{name}"
            pod["spec"]["volumes"].append({"name": volume, "persistentVolumeClaim": {"claimName": claim}})
            self.api.objects.setdefault(("persistentvolumeclaims", claim), copy.deepcopy(template))
        if name not in self.pods:
            self.pods[name] = self.new_pod(name, pod)
        return name

    def new_pod(self, name: str, pod: Object) -> Pod:
        pod["metadata"].update(name=name, namespace="kafka")
        pod["spec"]["nodeName"] = node_of(pod["metadata"]["labels"])
        return Pod(self.machine, self.api, pod)

    def step(self) -> bool:
        """Advances the pods that are not ready, and returns whether all are."""
        for service in self.api.all("services"):
            self.machine.publish(service, list(self.pods.values()))
        waiting = [pod for pod in self.pods.values() if not pod.is_ready]
        for pod in waiting:
            pod.step()
        return not waiting

    def hook(self, objects: list[Object], event: str = "pre-upgrade") -> tuple[bool, str]:
        """Runs the Job of this event, and returns its consent and its log."""
        hooks = [copy.deepcopy(new) for new in objects if event in hook_events(new)]
        for new in hooks:
            self.api.store(new)
        (job,) = [new for new in hooks if new["kind"] == "Job"]
        pod = self.new_pod("hook", job["spec"]["template"])

        def has_ended() -> bool:
            pod.step()
            return pod.exit_code is not None

        wait_for("the hook's end", has_ended)
        return pod.exit_code == 0, pod.log.read_text()

    def refusal(self, objects: list[Object], reason: str, event: str = "pre-upgrade") -> str:
        before = self.sizes(), self.api.all("statefulsets")
        consents, log = self.hook(objects, event)
        assert not consents and reason in log and "nothing was changed" in log, log
        assert before == (self.sizes(), self.api.all("statefulsets"))
        return log

    def change(self, objects: list[Object], event: str = "pre-upgrade") -> None:
        consents, log = self.hook(objects, event)
        assert consents, log
        self.apply(objects)

    def sizes(self) -> list[str]:
        return [claim["spec"]["resources"]["requests"]["storage"] for claim in self.api.all("persistentvolumeclaims")]

    def broker(self, ordinal: int) -> Pod:
        return self.pods[f"{NAME}-broker-{ordinal}"]

    def odradek(self, line: str, stdin: str = "") -> str:
        done = self.pods[f"{NAME}-controller-0"].execute("odradek", *line.split(), "--timeout=60", stdin=stdin)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def brokers(self) -> list[Object]:
        return json.loads(self.odradek("broker list -o json"))["brokers"]

    def secret(self, name: str, files: dict[str, str]) -> None:
        data = {key: base64.b64encode(text.encode()).decode() for key, text in files.items()}
        self.api.store({"kind": "Secret", "metadata": {"name": name}, "data": data})


def hook_events(found: Object) -> list[str]:
    return [event for event in found["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(",") if event]


def pod_templates(objects: list[Object]) -> list[Object]:
    return [found["spec"]["template"] for found in objects if found["kind"] == "StatefulSet"]


def open_cluster(shop: Installation) -> None:
    shop.secret("tuning", {"threads": "3"})
    shop.values = {
        "controllers": {"replicas": 1},
        "brokers": {
            "minReadySeconds": 0,
            "config": {"num.replica.fetchers": "${secrets:/etc/odradek/secrets/tuning:threads}"},
        },
        "config": {"log.segment.bytes": 536870912},
        "secrets": ["tuning"],
        "security": {"enabled": False},
        "external": {"type": "NodePort", "firstNodePort": 30000},
    }
    three = shop.render()
    shop.apply(three)
    wait_for("a ready cluster", shop.step)
    places = [(broker["broker_id"], broker["rack"], broker["endpoints"][-1]) for broker in shop.brokers()]
    assert places == [(n, f"zone-{'abc'[n]}", f"EXTERNAL://{GATEWAY}:{30001 + n}") for n in range(3)], places
    configs = shop.odradek("config get broker/1 --all")
    assert re.search(r"log\.segment\.bytes +(536870912|512)", configs), configs
    assert re.search(r"num\.replica\.fetchers +3", configs), configs
    shop.odradek("topic create orders --partitions 3 --replication-factor 2")
    outside = (shop.machine.programs / "odradek", "--timeout=60", "-b", f"{GATEWAY}:30000")
    run(*outside, "produce", "orders", stdin="paid\n")
    for pod in shop.pods.values():
        assert not pod.restarts and "unknown" not in pod.log.read_text().lower(), pod.log.read_text()

    restart_out_of_sync(shop, three)
    restart_beside_a_missing_broker(shop, three)
    smaller = grow_volumes(shop, three)
    scale_down(shop, smaller, three)

    # The hook fails closed, but only if brokers would leave.
    for pod in shop.pods.values():
        pod.stop(is_orderly=False)
    shop.refusal(shop.render(brokers_replicas=1, hook_timeoutSeconds=1), "only if the cluster confirms")
    shop.pods.clear()
    shop.change(smaller)
    wait_for("a cold start", shop.step)
    assert run(*outside, "consume", "orders", "--from", "earliest", "--exit-at-end") == "paid\n"


def restart_out_of_sync(shop: Installation, objects: list[Object]) -> None:
    """A broker that serves but reaches no leader is not ready."""
    routes = "".join(f"route VERB unreachable {shop.broker(ordinal).address}\n" for ordinal in (0, 1))
    ip = ("ip", "-netns", shop.broker(2).address, "-batch", "-")
    assert shop.pods.pop(shop.broker(2).name).stop() == 0
    run(*ip, stdin=routes.replace("VERB", "add"))
    shop.apply(objects)
    wait_for("the probe's objection", lambda: shop.step() or "not in sync" in shop.broker(2).obstacle)
    assert not shop.broker(2).is_ready
    run(*ip, stdin=routes.replace("VERB", "del"))
    wait_for("a ready broker", shop.step)


def restart_beside_a_missing_broker(shop: Installation, objects: list[Object]) -> None:
    """The first pod of an update keeps the second one from going."""
    missing = shop.pods.pop(shop.broker(0).name)
    assert missing.stop() == 0 and shop.pods.pop(shop.broker(2).name).stop() == 0
    shop.apply(objects)
    # A pod starts only at its first step.
    held = shop.pods.pop(missing.name)
    wait_for("the probe's objection", lambda: shop.step() or "holds the next pod back" in shop.broker(2).obstacle)
    assert not shop.broker(2).is_ready
    assert shop.broker(1).probe("readinessProbe"), "the bootstrap service has no pod"
    shop.pods[held.name] = held
    wait_for("ready brokers", shop.step)


def grow_volumes(shop: Installation, installed: list[Object]) -> list[Object]:
    """Grows the volumes and rolls that back. Returns the revision with two brokers."""
    shop.refusal(shop.render(controllers_replicas=3), "the chart neither adds nor removes")
    larger, smaller = shop.render(brokers_storage_size="1.5Ti"), shop.render(brokers_replicas=2)
    assert pod_templates(larger) == pod_templates(installed), "a new size would restart the nodes"
    shop.api.allows_expansion = False
    shop.refusal(larger, "allowVolumeExpansion")
    shop.api.allows_expansion = True
    shop.change(larger)
    assert sorted(shop.sizes()) == ["1.5Ti"] * 3 + ["5Gi"], shop.sizes()
    shop.refusal(installed, "volumes do not shrink; set it back to 1.5Ti")
    shop.change(installed, "pre-rollback")
    assert sorted(shop.sizes()) == ["1.5Ti"] * 3 + ["5Gi"], shop.sizes()
    return smaller


def scale_down(shop: Installation, smaller: list[Object], installed: list[Object]) -> None:
    shop.refusal(smaller, "broker 2 still holds 2 replicas", "pre-rollback")
    # An interrupted upgrade may leave the pods without their StatefulSet.
    del shop.api.objects["statefulsets", f"{NAME}-broker"]
    log = shop.refusal(smaller, "broker 2 still holds 2 replicas")
    shop.apply(installed)
    remedy = re.search(f"`kubectl exec -n kafka {NAME}-controller-0 -- odradek (.*)`", log)
    assert remedy, log
    shop.odradek(remedy[1])
    leaving = shop.broker(2)

    def stays_out() -> bool:
        leaving.step()
        return "stays stopped" in leaving.log.read_text()

    wait_for("the restart of the container", stays_out)
    assert leaving.stop() == 0
    shop.change(smaller)
    assert [broker["broker_id"] for broker in shop.brokers()] == [0, 1]


def scrape_as_the_monitor(shop: Installation, authority: Path) -> None:
    """Each endpoint of the PodMonitor reaches the metrics of its role, and a stranger does not."""
    (monitor,) = shop.api.all("podmonitors")
    tls = ssl.create_default_context(cafile=authority)
    login = {"Authorization": "Basic " + base64.b64encode(b"prometheus:battery").decode()}
    for endpoint in monitor["spec"]["podMetricsEndpoints"]:
        pod = shop.pods[f"{NAME}-{endpoint['relabelings'][0]['regex']}-0"]
        assert pod.get({"port": "metrics", "path": "/metrics"})[0] == 403
        for headers, status in (login, 200), ({}, 401):
            with contextlib.closing(http.client.HTTPConnection(pod.address, 9404, timeout=60)) as connection:
                connection.connect()
                connection.sock = tls.wrap_socket(connection.sock, server_hostname=endpoint["tlsConfig"]["serverName"])
                connection.request("GET", "/metrics", headers=headers)
                assert connection.getresponse().status == status, (pod.name, status)


def secure_cluster(shop: Installation) -> None:
    odradek, certificates = shop.machine.programs / "odradek", shop.machine.directory / "certs"
    domain = "kafka.svc.cluster.local"
    hosts = {
        "broker": f"*.{NAME}-broker.{domain},{NAME}-broker.{domain},{NAME}.{domain}",
        "controller": f"*.{NAME}-controller.{domain}",
    }
    run(odradek, "cert", "init", "--dir", certificates)
    for role, ids in ("broker", (0, 1)), ("controller", (9000,)):
        run(odradek, "cert", "issue", *(f"{role}:{n}" for n in ids), "--host", hosts[role], "--dir", certificates)
        files = [certificates / "ca.pem", *certificates.glob(f"{role}-*.pem")]
        shop.secret(f"{role}s", {file.name: file.read_text() for file in files})
    login = "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=admin\nsasl.password=horse\n"
    trust = "ssl.ca.location=/etc/odradek/client/ca.pem\n"
    stores = {"ca.pem": (certificates / "ca.pem").read_text(), "console.pem": shop.machine.key_store.read_text()}
    shop.secret("console", {"client.properties": login + trust, **stores})
    shop.secret("scraper", {"username": "prometheus", "password": "battery"})
    shop.values = {
        "controllers": {"replicas": 1},
        "metrics": {"secret": "scraper", "podMonitor": {"enabled": True}},
        "brokers": {"replicas": 2, "minReadySeconds": 3},
        "rack": {"label": "example.org/absent"},
        "security": {"enabled": True, "brokerSecret": "brokers", "controllerSecret": "controllers"},
        "external": {"type": "LoadBalancer"},
        "registry": {"enabled": True},
        "console": {
            "enabled": True,
            "clientSecret": "console",
            "flags": ["--tls-store=/etc/odradek/client/console.pem"],
        },
    }
    shop.apply(shop.render())
    # A console exits if the cluster rejects its credentials at startup. Its user does not exist yet, so it starts first.
    console = shop.pods[f"{NAME}-console-0"]

    def is_console_ready() -> bool:
        console.step()
        return console.is_ready

    wait_for("the console", is_console_ready)
    shop.step()
    for n in 0, 1:
        balancer = {"loadBalancer": {"ingress": [{"hostname": f"lb-{n}.example.org"}]}}
        shop.api.objects["services", f"{NAME}-external-{n}"]["status"] = balancer
    wait_for("the wait of a new pod", lambda: shop.step() or "of 3 s" in shop.broker(0).obstacle)
    assert not shop.broker(0).is_ready
    wait_for("a ready cluster", shop.step)
    places = [(broker["rack"], broker["endpoints"][-1]) for broker in shop.brokers()]
    assert places == [(None, f"EXTERNAL://lb-{n}.example.org:9094") for n in (0, 1)], places

    scrape_as_the_monitor(shop, certificates / "ca.pem")

    if Path("/proc/net/tcp6").exists():
        sockets = run("ip", "netns", "exec", console.address, "cat", "/proc/net/tcp6")
        assert f"{'0' * 32}:{9191:X} " in sockets, f"the console does not listen on IPv6:\n{sockets}"
    client = ("odradek", "-b", f"{NAME}.{domain}:9092", "--command-config=/etc/odradek/client/client.properties")
    assert console.execute(*client, "topic", "list").returncode == 1
    shop.odradek("user create admin --password-stdin", stdin="horse\n")
    wait_for("the login", lambda: console.execute(*client, "topic", "list").returncode == 0)
    schemas = console.execute(*client, "schema", "config")
    assert "BACKWARD" in schemas.stdout, schemas
    assert b"password" in console.get({"scheme": "HTTPS", "port": "http", "path": "/login"})[1]

    # The hook decommissions a broker that is empty and still registered.
    shop.change(shop.render(brokers_replicas=1))
    assert [broker["broker_id"] for broker in shop.brokers()] == [0]

    topics = "topics: [{name: 007, partitions: 2, replication-factor: 1}]"
    shop.values["apply"] = {"file": topics + "\nacls: [{principal: bob, roles: producer, topics: 007}]"}
    declared = shop.render(brokers_replicas=1)
    shop.apply(declared)
    succeeds, log = shop.hook(declared, "post-upgrade")
    assert succeeds and "applied 2 changes" in log, log
    assert "topic 007" in shop.odradek("acl list bob")


def main(story: str, directory: str, programs: str, chart: str) -> None:
    shop = Installation(Machine(Path(directory), Path(programs)), chart)
    try:
        {"open": open_cluster, "secure": secure_cluster}[story](shop)
    except BaseException:
        for pod in shop.pods.values():
            print(f"--- {pod.name}: {pod.obstacle}", *pod.log.read_text().splitlines()[-15:], sep="\n", flush=True)
        raise


if __name__ == "__main__":
    main(*sys.argv[1:])
