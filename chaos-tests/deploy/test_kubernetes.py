"""Installs the chart with the commands of the guide, and then breaks and changes the cluster under client traffic."""

import base64
import contextlib
import json
import shutil
import time
import tomllib
import unittest
import urllib.error

from containers import execute, run_script
from control_plane import ZONES_BY_MACHINE
from ingress import PAGE_ORIGIN, production_check, public_client, start_traefik
from kubelet import shared_kubelet
from support import CHART, REPOSITORY, CommandFailed, guide_block, make_directory, report, run, wait_until
from traffic import ApiClient, Traffic, healthy_cluster, node_ids_by_name


def kubectl_get(*arguments):
    return json.loads(run("kubectl", "get", *arguments, "--output=json"))


def helm_upgrade(*values):
    flags = [f"--set={value}" for value in values]
    run("helm", "upgrade", "docent", CHART, "--reset-then-reuse-values", *flags)


def admin(*arguments):
    return execute("docent-coordinator-0", "docent-admin", *arguments)


def read_secret(selector):
    return base64.b64decode(kubectl_get("secret", selector["name"])["data"][selector["key"]]).decode()


class ReleaseTestCase(unittest.TestCase):
    """A release named docent, in a namespace of its own that enforces `restricted`."""

    namespace: str

    def setUp(self):
        self.kubelet = shared_kubelet()
        self.kubelet.incidents.clear()
        self.api = self.kubelet.api
        self.api.create_restricted_namespace(self.namespace)
        run("kubectl", "config", "set-context", "--current", f"--namespace={self.namespace}")
        self.directory = make_directory("operator", self.namespace)
        (self.directory / "cluster").symlink_to(REPOSITORY / "cluster")
        self.addCleanup(self.uninstall)

    def uninstall(self):
        run("helm", "uninstall", "docent", "--ignore-not-found")
        wait_until("all pods are gone", lambda: not kubectl_get("pods")["items"])

    def run_guide(self, name):
        return run_script(guide_block(name), self.directory)

    def wait_for_ready_pods(self):
        def is_rolled_out(stateful_set):
            status = stateful_set["status"]
            counts = [status.get(name) for name in ["replicas", "updatedReplicas", "readyReplicas"]]
            is_current = status["observedGeneration"] == stateful_set["metadata"]["generation"]
            return is_current and counts == [stateful_set["spec"]["replicas"]] * 3

        wait_until("all pods are ready", lambda: all(map(is_rolled_out, kubectl_get("statefulsets")["items"])))


class ProductionReleaseTest(ReleaseTestCase):
    namespace = "docent"

    def test_the_cluster_heals_and_changes_without_losing_an_event(self):
        self.install()
        self.traffic = Traffic(self.client)
        self.addCleanup(self.traffic.stop)
        self.traffic.wait_for_more_events(1000)
        admin("train", "--force", "--wait")

        with self.step("serve pages, also while a node is killed", is_planned=False):
            self.serve_pages()
        with self.step("wipe a node", is_planned=False):
            self.wipe_node("docent-node-1")
        with self.step("change a node's address"):
            self.change_address("docent-node-2")
        with self.step("wipe a coordinator", is_planned=False):
            self.crash_and_wipe("docent-coordinator-0")
        with self.step("replace a node's claim"):
            self.replace_claim()
        with self.step("evict nodes"):
            self.check_disruption_budget()
        with self.step("grow and monitor", node_count=4):
            self.grow_and_monitor()
        with self.step("shrink"):
            node_id = node_ids_by_name(self.status)["docent-node-3"]
            run_script(guide_block("shrink").replace("104", str(node_id)), self.directory)
        with self.step("upgrade"):
            self.upgrade()
        with self.step("rotate the cluster secret"):
            self.rotate_secret()

        self.traffic.stop()
        self.assertIn("scheduled-", self.run_guide("backups"))
        self.assertEqual(self.traffic.lost_event_ids(), set())
        admin("verify")
        report("no acknowledged event is lost, and all replicas have equal digests")

        self.restore_into_new_release()
        self.assertEqual(self.traffic.lost_event_ids(), set())
        report("restored a backup into a new release")

    @contextlib.contextmanager
    def step(self, name, node_count=3, is_planned=True):
        """Waits after the step until the cluster is healthy. No call may fail during a planned one."""
        failure_count = len(self.traffic.failures)
        yield
        self.wait_for_ready_pods()
        self.status = healthy_cluster(self.client, node_count)
        self.traffic.wait_for_more_events()
        report(f"{name}: healthy; so far {self.traffic.summary()}")
        self.assertEqual(self.kubelet.incidents, [], name)
        if is_planned:
            self.assertEqual(self.traffic.failures[failure_count:], [], name)

    def install(self):
        claim_spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"metadata": {"name": "docent-backups"}, "spec": {**claim_spec, "volumeName": "shared"}}
        self.api.call("POST", "/api/v1/namespaces/docent/persistentvolumeclaims", claim)
        (self.directory / "values.yaml").write_text(guide_block("values.yaml"))
        for name in ["install", "data-key", "connect"]:
            self.run_guide(name)
        self.assertIn("accepted", self.run_guide("first-call"))
        key = (self.directory / "alice.key").read_text()
        self.client = ApiClient("docent.docent.svc.cluster.local", 7501, self.directory / "ca.pem", key)
        self.status = healthy_cluster(self.client, node_count=3)

        self.assertEqual(sorted(node["zone"] for node in self.status["nodes"]), ["zone-a", "zone-b", "zone-c"])
        self.assertEqual(execute("docent-node-0", "id", "-u"), "10001\n")
        self.assertEqual(execute("docent-node-0", "stat", "-Lc%a %u", "/etc/docent/data-key/data-key"), "440 0\n")
        self.assertEqual(execute("docent-node-0", "ls", "-A", "/etc/docent/cluster-secret"), "")
        for kind in ["coordinator", "node"]:
            execute(f"docent-{kind}-0", "docent", "config", "check", kind)
        report("installed in three zones")

    def serve_pages(self):
        start_traefik(self.directory)
        self.run_guide("ingress")
        page = public_client(self.directory, admin("keys", "create", "--publishable", f"--origin={PAGE_ORIGIN}"))

        def row_length():
            rows = page.call("POST", "/v1/recommend:rows", {"user_id": "visitor", "rows": [{"n": 2}]})
            return len(rows["results"][0]["answer"]["items"])

        wait_until("a page gets its row", row_length)
        self.assertEqual(len(page.call("GET", "/v1/items/item-1/similar?n=2")["items"]), 2)
        pod = self.kubelet.pods["docent-node-1"]
        with pod.fault_lock:
            pod.container.signal("KILL")
            for _ in range(30):
                self.assertEqual(row_length(), 2)
                time.sleep(0.1)  # This keeps the page within its limit.

        # Even a stolen key of an administrator reaches nothing else.
        intruder = public_client(self.directory, self.client.key)
        for request in ["GET /", "GET /metrics", "GET /v1/keys", "GET /v1/users/user-0/events", "GET /v1/events"]:
            with self.assertRaisesRegex(OSError, "returned 404: 404 page not found"):
                intruder.request(*request.split())
        healthy_cluster(self.client, node_count=3)
        outcomes = production_check(self.directory, self.client)
        for name in ["redundancy", "authentication", "backend_key", "proxy", "model", "expiry"]:
            self.assertEqual(outcomes[name], "done", name)
        self.assertEqual(outcomes["monitoring"], "missing")

    def crash_and_wipe(self, pod_name):
        pod = self.kubelet.pods[pod_name]
        with pod.fault_lock:
            pod.container.signal("KILL")
            wait_until("the crash is noticed", lambda: not pod.is_ready)
            for entry in pod.volumes["data"].iterdir():
                shutil.rmtree(entry)
        wait_until(f"{pod_name} is ready again", lambda: pod.is_ready)

    def wipe_node(self, pod_name):
        old_id = node_ids_by_name(self.status)[pod_name]
        self.crash_and_wipe(pod_name)

        # Readiness lets Kubernetes stop the next node, so by now the new one must hold every shard and the model.
        host = f"{pod_name}.docent-node.docent.svc.cluster.local"
        node = ApiClient(host, 7501, self.client.ca_file, self.client.key)
        status = node.call("GET", "/v1/cluster")
        self.assertNotEqual(status["node"], old_id)
        self.assertEqual([shard["id"] for shard in status["shards"] if status["node"] not in shard["nodes"]], [])
        self.assertEqual(node.call("GET", "/v1/users/user-0/recommendations")["model"]["version"], 1)

    def wait_for_new_pod(self, old_pod):
        pods = self.kubelet.pods
        wait_until(f"{old_pod.name} is replaced", lambda: pods[old_pod.name] is not old_pod)
        wait_until(f"{old_pod.name} is ready", lambda: pods[old_pod.name].is_ready)
        return pods[old_pod.name]

    def current_node_ids(self):
        return node_ids_by_name(self.client.call("GET", "/v1/cluster"))

    def change_address(self, pod_name):
        old_pod = self.kubelet.pods[pod_name]
        run("kubectl", "delete", "pod", pod_name)
        self.assertNotEqual(self.wait_for_new_pod(old_pod).network.address, old_pod.network.address)
        self.assertEqual(self.current_node_ids(), node_ids_by_name(self.status))

    def replace_claim(self):
        old_pod = self.kubelet.pods["docent-node-0"]
        self.run_guide("replace")
        self.assertNotEqual(self.wait_for_new_pod(old_pod).volumes["data"], old_pod.volumes["data"])
        self.assertNotIn(self.current_node_ids()[old_pod.name], node_ids_by_name(self.status).values())

    def check_disruption_budget(self):
        old_pod = self.kubelet.pods["docent-node-1"]
        self.evict(old_pod.name)
        with self.assertRaises(urllib.error.HTTPError) as refusal:
            self.evict("docent-node-2")
        self.assertEqual(refusal.exception.code, 429)
        self.wait_for_new_pod(old_pod)

    def evict(self, pod_name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod_name}}
        self.api.call("POST", f"/api/v1/namespaces/docent/pods/{pod_name}/eviction", eviction)

    def grow_and_monitor(self):
        old_pods = dict(self.kubelet.pods)
        self.run_guide("grow")
        self.run_guide("monitoring")
        wait_until("all seven members are scraped", lambda: self.scrape_as_service_monitor() == 7)
        self.assertEqual([name for name, pod in old_pods.items() if self.kubelet.pods[name] is not pod], [])

    def scrape_as_service_monitor(self):
        """Finds and scrapes the ServiceMonitor's targets as the Prometheus Operator would, and returns their number."""
        monitor = kubectl_get("servicemonitor", "docent")["spec"]
        terms = [f"{label}={value}" for label, value in monitor["selector"]["matchLabels"].items()]
        terms += [f"{term['key']} in ({','.join(term['values'])})" for term in monitor["selector"]["matchExpressions"]]
        slices = kubectl_get("endpointslices", f"--selector={','.join(terms)}")["items"]

        target_count = 0
        for endpoint in monitor["endpoints"]:
            tls = endpoint["tlsConfig"]
            ca_file = self.directory / "prometheus-ca.pem"
            ca_file.write_text(read_secret(tls["ca"]["secret"]))
            key = read_secret(endpoint["authorization"]["credentials"])
            for address, port in find_targets(slices, endpoint["port"]):
                client = ApiClient(address, port, ca_file, key, tls["serverName"])
                self.assertIn("docent_build_info", client.request("GET", endpoint["path"]))
                target_count += 1
        return target_count

    def upgrade(self):
        secret_names = ["docent-cluster-secret", "docent-data-key"]
        old_secrets = [kubectl_get("secret", name)["data"] for name in secret_names]
        self.run_guide("upgrade")
        images = {pod["spec"]["containers"][0]["image"] for pod in kubectl_get("pods")["items"]}
        self.assertEqual(images, {"registry.example.com/docent:0.5.0"})
        self.run_guide("finalize")
        self.assertEqual([kubectl_get("secret", name)["data"] for name in secret_names], old_secrets)

        regenerated_secrets = run("helm", "template", "docent", CHART, "--show-only=templates/secrets.yaml")
        with self.assertRaisesRegex(CommandFailed, "immutable"):
            run("kubectl", "apply", "--filename=-", input=regenerated_secrets)
        with self.assertRaisesRegex(CommandFailed, "can change only from 1 to 3"):
            helm_upgrade("coordinator.replicas=1")
        with self.assertRaisesRegex(CommandFailed, "one node at a time"):
            helm_upgrade("node.replicas=1")

    def rotate_secret(self):
        old_key = execute("docent-coordinator-0", "sh", "-c", "docent keys bootstrap --secret-file /etc/*/*/secret")
        # The guide's redirection empties ca.pem for a moment, which the traffic must not see.
        self.client.ca_file = shutil.copy(self.directory / "ca.pem", self.directory / "old-ca.pem")
        self.run_guide("rotate-prepare")
        self.client.ca_file = self.directory / "ca.pem"
        self.run_guide("rotate")
        healthy_cluster(self.client, node_count=3)
        with self.assertRaisesRegex(OSError, "401"):
            ApiClient(self.client.host, 7501, self.client.ca_file, old_key).call("GET", "/v1/cluster")

    def restore_into_new_release(self):
        connection = ["env", f"DOCENT_KEY={self.client.key}", "DOCENT_CA_FILE=/var/lib/docent/node/ca.pem"]
        execute("docent-node-0", *connection, "docent", "backup", "create", "/var/backups/docent", "--name=last")
        backup = self.kubelet.pods["docent-node-0"].volumes["backups"] / "last"
        self.uninstall()
        run("kubectl", "delete", "pvc", "--selector=app.kubernetes.io/instance=docent")
        run("kubectl", "delete", "secret", "docent-cluster-secret", "docent-data-key")

        data_key_file = self.directory / "data.key"
        run("kubectl", "create", "secret", "generic", "old-data-key", f"--from-file=data-key={data_key_file}")
        settings = run("docent", "backup", "show", backup, "--settings", f"--data-key-file={data_key_file}")
        values = {"secrets": {"dataKey": "old-data-key"}, "coordinator": {"settings": tomllib.loads(settings)}}
        value_files = [f"--values={self.directory / 'values.yaml'}", "--values=-"]
        run("helm", "install", "docent", CHART, *value_files, "--wait", input=json.dumps(values))
        admin("status", "--wait")
        run_script(guide_block("restore").replace("NAME", backup.name), self.directory)
        self.client.ca_file.write_text(execute("docent-node-0", "cat", "/var/lib/docent/node/ca.pem"))
        healthy_cluster(self.client, node_count=3)


def find_targets(endpoint_slices, port_name):
    """Yields the address and the port of each endpoint that has a port of this name."""
    for endpoint_slice in endpoint_slices:
        for port in endpoint_slice["ports"]:
            if port["name"] == port_name:
                yield from ((endpoint["addresses"][0], port["port"]) for endpoint in endpoint_slice["endpoints"])


class GeneratedSecretsTest(ReleaseTestCase):
    namespace = "generated-secrets"

    def test_a_new_installation_continues_with_the_old_secrets_and_never_generates_others(self):
        install = ["helm", "install", "docent", CHART, "--set=node.replicas=1,coordinator.replicas=1", "--wait"]
        run(*install)
        cluster_id = json.loads(admin("status", "--wait", "--output=json"))["cluster_id"]
        self.uninstall()
        run(*install)
        self.assertEqual(json.loads(admin("status", "--wait", "--output=json"))["cluster_id"], cluster_id)
        self.assertEqual(self.kubelet.incidents, [])

        run("kubectl", "delete", "secret", "docent-data-key")
        with self.assertRaisesRegex(CommandFailed, "docent-data-key is missing"):
            helm_upgrade()


class OwnSecretsTest(ReleaseTestCase):
    namespace = "own-secrets"

    def test_a_small_cluster_with_own_secrets_and_certificate_looks_up_its_zones_and_grows(self):
        host = f"docent.{self.namespace}.svc.cluster.local"
        self.create_certificate(host)
        self.run_guide("own-secrets")
        (self.directory / "values.yaml").write_text(guide_block("own-secrets.yaml"))
        values = [
            "--set=node.replicas=1,coordinator.replicas=1,node.zoneSource=machineLabel,service.port=443",
            f"--set=tls.secretName=tls,tls.serverName={host},tls.caKey=ca.crt",
        ]
        run("helm", "install", "docent", CHART, "--values=values.yaml", *values, "--wait", cwd=self.directory)
        admin("status", "--wait")
        client = ApiClient(host, 443, self.directory / "ca.crt", admin("keys", "create", "--role=admin"))

        self.run_guide("grow-coordinators")
        self.wait_for_ready_pods()
        helm_upgrade("node.replicas=3")
        self.wait_for_ready_pods()
        status = healthy_cluster(client, node_count=3)
        self.assertEqual(len(status["coordinators"]), 3)
        zones_by_id = {node["id"]: node["zone"] for node in status["nodes"]}
        for name, node_id in node_ids_by_name(status).items():
            self.assertEqual(zones_by_id[node_id], ZONES_BY_MACHINE[self.kubelet.pods[name].spec["nodeName"]])
        self.assertEqual(self.kubelet.incidents, [])

    def create_certificate(self, host):
        script = f"""
            openssl req -x509 -noenc -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign
            openssl req -x509 -noenc -subj /CN=docent -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \\
              -addext subjectAltName=DNS:{host} -addext basicConstraints=CA:FALSE
            kubectl create secret generic tls --type kubernetes.io/tls --from-file tls.crt,tls.key,ca.crt
        """
        run_script(script, self.directory)
