"""Stands in for the kubelets of all machines, which would need a container engine.

It runs each scheduled pod as its spec says: volumes, init containers, environment, user, probes, restarts, hooks and
the grace period. It reports addresses and readiness to the API server, whose controllers do the rest.
"""

import base64
import functools
import http.client
import json
import os
import pathlib
import re
import stat
import threading
import time
import traceback
import urllib.request

from containers import IMAGE_CONFIG, Container, ContainerSpec, Mount, execute
from control_plane import shared_control_plane
from network import ROUTER_ADDRESS, shared_network
from support import make_directory, report

RESTART_DELAY_SECONDS = 2
POLL_INTERVAL_SECONDS = 0.2


class Kubelet:
    def __init__(self):
        self.api = shared_control_plane()
        # The newest pod of each name. The tests use no name in two namespaces.
        self.pods: dict[str, RunningPod] = {}
        # What a healthy deployment never causes: crashes, failed liveness probes and shutdowns by SIGKILL.
        self.incidents: list[str] = []
        threading.Thread(target=self.watch_pods, daemon=True).start()

    def watch_pods(self):
        # Without a version, the server would first wait for a report of progress that this etcd does not send.
        path = "/api/v1/pods?watch=true&resourceVersion=0&timeoutSeconds=86400"
        for line in self.api.open("GET", path, timeout=None):
            pod = json.loads(line)["object"]
            metadata = pod["metadata"]
            known = self.pods.get(metadata["name"])
            if known and known.metadata["uid"] == metadata["uid"]:
                if "deletionTimestamp" in metadata:
                    known.deletion.set()
            elif "nodeName" in pod["spec"]:
                self.pods[metadata["name"]] = RunningPod(self, pod)


class RunningPod:
    """Runs a pod with one main container on a thread of its own, until the pod is deleted."""

    def __init__(self, kubelet, pod):
        self.kubelet = kubelet
        self.api = kubelet.api
        self.metadata = pod["metadata"]
        self.spec = pod["spec"]
        self.name = self.metadata["name"]
        self.namespace_path = f"/api/v1/namespaces/{self.metadata['namespace']}"
        self.path = f"{self.namespace_path}/pods/{self.name}"
        self.network = shared_network().create_namespace()
        self.volumes: dict[str, pathlib.Path] = {}
        self.container = None
        self.is_ready = False
        self.deletion = threading.Event()
        # Held by a test while it crashes the container, which is then neither restarted nor reported.
        self.fault_lock = threading.Lock()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self):
        try:
            self.volumes = {volume["name"]: self.prepare_volume(volume) for volume in self.spec["volumes"]}
            self.publish_status("Pending", is_ready=False)
            for container in self.spec.get("initContainers", []):
                self.run_init_container(container)
            while not self.deletion.is_set():
                self.run_main_container()
                self.deletion.wait(RESTART_DELAY_SECONDS)
            shared_network().delete_namespace(self.network)
            self.api.call("DELETE", self.path, {"gracePeriodSeconds": 0})
        except Exception:
            self.report_incident(traceback.format_exc())

    def report_incident(self, message):
        report(f"{self.name}: {message}")
        self.kubelet.incidents.append(f"{self.name}: {message}")

    def run_init_container(self, container):
        while not self.deletion.is_set():
            exit_code = Container(self.container_spec(container, f"{self.name}.{container['name']}")).wait()
            if exit_code == 0:
                return
            self.report_incident(f"init container {container['name']} exited with {exit_code}")
            self.deletion.wait(RESTART_DELAY_SECONDS)

    def run_main_container(self):
        [container] = self.spec["containers"]
        self.container = Container(self.container_spec(container, self.name))
        self.publish_status("Running", is_ready=False)
        startup = Probe(container, "startupProbe", self.network.address)
        readiness = Probe(container, "readinessProbe", self.network.address)
        liveness = Probe(container, "livenessProbe", self.network.address)

        while self.container.is_running():
            if self.deletion.wait(POLL_INTERVAL_SECONDS):
                self.stop_main_container(container)
                return
            for probe in [readiness, liveness] if startup.has_passed else [startup]:
                probe.run_if_due()
            if startup.is_failing() or liveness.is_failing():
                self.report_incident("a startup or liveness probe failed")
                self.stop_main_container(container)
            is_ready = readiness.has_passed and not readiness.is_failing()
            if is_ready != self.is_ready:
                self.publish_status("Running", is_ready)

        if not self.fault_lock.locked():
            self.report_incident(f"exited with {self.container.wait()}")
        self.publish_status("Running", is_ready=False)
        with self.fault_lock:
            pass

    def stop_main_container(self, container):
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        if "lifecycle" in container:
            execute(self.name, *container["lifecycle"]["preStop"]["exec"]["command"])
        exit_code = self.container.stop(deadline - time.monotonic())
        if exit_code != 0:
            self.report_incident(f"exited with {exit_code} when it was stopped")

    def publish_status(self, phase, is_ready):
        condition = {
            "type": "Ready",
            "status": str(is_ready),
            "lastTransitionTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        }
        address = self.network.address
        status = {"phase": phase, "conditions": [condition], "podIP": address, "podIPs": [{"ip": address}]}
        self.api.call("PATCH", f"{self.path}/status", {"status": status})
        self.is_ready = is_ready

    def container_spec(self, container, name):
        environment = self.environment(container)
        words = container.get("command", IMAGE_CONFIG["Entrypoint"]) + container.get("args", [])
        mounts = [
            Mount(self.volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
            for mount in container["volumeMounts"]
        ]
        search_domains = f"{self.metadata['namespace']}.svc.cluster.local svc.cluster.local cluster.local"
        security = self.spec["securityContext"]
        return ContainerSpec(
            name=name,
            arguments=[expand_variables(word, environment) for word in words],
            environment=environment,
            mounts=mounts,
            host_name=self.spec["hostname"],
            network=self.network,
            resolver_settings=f"nameserver {ROUTER_ADDRESS}\nsearch {search_domains}\noptions ndots:5\n",
            user_id=security["runAsUser"],
            group_id=security["runAsGroup"],
            extra_group_ids=[security["fsGroup"]],
        )

    def environment(self, container):
        environment = {}
        for source in container.get("envFrom", []):
            for key, content in self.read_secret(source["secretRef"]["name"]).items():
                environment[key] = content.decode()
        for variable in container.get("env", []):
            if "valueFrom" in variable:
                environment[variable["name"]] = self.field(variable["valueFrom"]["fieldRef"]["fieldPath"])
            else:
                environment[variable["name"]] = expand_variables(variable.get("value", ""), environment)
        return environment

    def field(self, path):
        if label := re.fullmatch(r"metadata\.labels\['(.+)'\]", path):
            return self.metadata["labels"].get(label[1], "")
        return {"metadata.name": self.name, "spec.nodeName": self.spec["nodeName"]}[path]

    def read_secret(self, name):
        secret = self.api.call("GET", f"{self.namespace_path}/secrets/{name}")
        return {key: base64.b64decode(value) for key, value in secret["data"].items()}

    def prepare_volume(self, volume):
        """Returns the volume's directory. As on a machine, it belongs to root and to the pod's `fsGroup`."""
        group_id = self.spec["securityContext"]["fsGroup"]
        if "persistentVolumeClaim" in volume:
            directory = self.claimed_directory(volume["persistentVolumeClaim"]["claimName"])
        else:
            directory = make_directory("pods", self.metadata["uid"], volume["name"])
        os.chown(directory, 0, group_id)
        directory.chmod(stat.S_ISGID | 0o775)

        if "secret" in volume:
            source = volume["secret"]
            files = self.read_secret(source["secretName"])
            if "items" in source:
                files = {item["path"]: files[item["key"]] for item in source["items"]}
            write_linked_files(directory, files, source["defaultMode"])
        elif "projected" in volume:
            source = volume["projected"]
            write_linked_files(directory, self.projected_files(source["sources"]), source["defaultMode"])
        return directory

    def claimed_directory(self, claim_name):
        claim = self.api.call("GET", f"{self.namespace_path}/persistentvolumeclaims/{claim_name}")
        volume = self.api.call("GET", f"/api/v1/persistentvolumes/{claim['spec']['volumeName']}")
        return pathlib.Path(volume["spec"]["local"]["path"])

    def projected_files(self, sources):
        files = {}
        for source in sources:
            if "serviceAccountToken" in source:
                path = f"{self.namespace_path}/serviceaccounts/{self.spec['serviceAccountName']}/token"
                token = self.api.call("POST", path, {"spec": {}})["status"]["token"]
                files[source["serviceAccountToken"]["path"]] = token.encode()
            else:
                config_map = self.api.call("GET", f"{self.namespace_path}/configmaps/{source['configMap']['name']}")
                files.update({key: text.encode() for key, text in config_map["data"].items()})
        return files


class Probe:
    """An `httpGet` probe of one run of a container."""

    def __init__(self, container, kind, address):
        self.spec = container[kind]
        request = self.spec["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        self.url = f"{request['scheme'].lower()}://{address}:{ports[request['port']]}{request['path']}"
        self.next_run = time.monotonic()
        self.consecutive_failures = 0
        self.has_passed = False

    def run_if_due(self):
        if time.monotonic() < self.next_run:
            return
        self.next_run = time.monotonic() + self.spec["periodSeconds"]
        try:
            urllib.request.urlopen(self.url, timeout=self.spec["timeoutSeconds"]).close()
        except (OSError, http.client.HTTPException):
            self.consecutive_failures += 1
        else:
            self.consecutive_failures = 0
            self.has_passed = True

    def is_failing(self):
        return self.consecutive_failures >= self.spec["failureThreshold"]


def expand_variables(text, environment):
    """Replaces `$(NAME)` as Kubernetes does: only if the variable is already defined."""
    return re.sub(r"\$\((\w+)\)", lambda match: environment.get(match[1], match[0]), text)


def write_linked_files(directory, files, mode):
    """Writes files as the kubelet does, each behind a symbolic link into the directory `..data`."""
    (directory / "..data").mkdir()
    for name, content in files.items():
        path = directory / "..data" / name
        path.write_bytes(content)
        path.chmod(mode)
        (directory / name).symlink_to(f"..data/{name}")


@functools.cache
def shared_kubelet():
    return Kubelet()
