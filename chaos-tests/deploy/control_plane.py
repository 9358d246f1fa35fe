"""A real control plane of Kubernetes with kube-proxy and CoreDNS, and six machines with disks in three zones."""

import functools
import json
import os
import secrets
import socket
import ssl
import urllib.error
import urllib.request

from network import POD_NETWORK, ROUTER_ADDRESS, SERVICE_NETWORK, shared_network
from support import TIMEOUT_SECONDS, make_directory, run, start_daemon, wait_until

API_URL = f"https://{ROUTER_ADDRESS}:6443"
ZONE_LABEL = "topology.kubernetes.io/zone"
ZONES_BY_MACHINE = {f"machine-{zone}{number}": f"zone-{zone}" for zone in "abc" for number in (1, 2)}
VOLUMES_PER_MACHINE = 8
# The time for which an old address, or the absence of a name, is still answered. Most clusters use 5 to 30 seconds.
DNS_CACHE_SECONDS = int(os.environ.get("DNS_CACHE_SECONDS", "5"))
# Not among them is the one that expects heartbeats of kubelets.
CONTROLLERS = [
    "disruption",
    "endpointslice",
    "garbagecollector",
    "persistentvolume-binder",
    "pvc-protection",
    "root-ca-cert-publisher",
    "serviceaccount",
    "statefulset",
]
# Traefik starts only if all of its kinds exist.
CUSTOM_KINDS = {
    ("monitoring.coreos.com", "v1"): "ServiceMonitor PrometheusRule",
    ("traefik.io", "v1alpha1"): """IngressRoute IngressRouteTCP IngressRouteUDP Middleware MiddlewareTCP
        ServersTransport ServersTransportTCP TLSOption TLSStore TraefikService""",
}


class ControlPlane:
    """Starts everything, and points `kubectl` and `helm` at it through the environment."""

    def __init__(self):
        shared_network()
        self.directory = make_directory("kubernetes")
        self.token = secrets.token_hex()
        self.ca_file = self.directory / "apiserver.crt"
        self.start_api_server()
        kubeconfig = self.write_kubeconfig()
        os.environ.update(KUBECONFIG=str(kubeconfig), KUBECACHEDIR=str(self.directory / "cache"))
        self.create_machines()
        self.create_custom_kinds()
        self.start_components(kubeconfig)

    def start_api_server(self):
        directory = self.directory
        (directory / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        signing_key = directory / "service-accounts.key"
        run("openssl", "genrsa", "-out", signing_key, "2048")
        start_daemon("etcd", "etcd", f"--data-dir={directory / 'etcd'}")
        start_daemon(
            "kube-apiserver",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={ROUTER_ADDRESS}",
            f"--cert-dir={directory}",
            f"--token-auth-file={directory / 'tokens.csv'}",
            "--authorization-mode=RBAC",
            f"--service-cluster-ip-range={SERVICE_NETWORK}",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={signing_key}",
            f"--service-account-signing-key-file={signing_key}",
            "--disable-admission-plugins=TaintNodesByCondition",
            # Gives each pod the zone of its machine as a label, as Kubernetes does by default from 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        wait_until("the API server is ready", lambda: self.open("GET", "/readyz").read() == b"ok")

    def write_kubeconfig(self):
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": {"server": API_URL, "certificate-authority": str(self.ca_file)}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        path = self.directory / "kubeconfig"
        path.touch(mode=0o600)
        path.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **kubeconfig}))
        return path

    def start_components(self, kubeconfig):
        options = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        controller_options = [f"--controllers={','.join(CONTROLLERS)}", f"--root-ca-file={self.ca_file}"]
        start_daemon("kube-controller-manager", "kube-controller-manager", *options, *controller_options)
        start_daemon("kube-scheduler", "kube-scheduler", *options)
        start_daemon(
            "kube-proxy",
            "kube-proxy",
            f"--kubeconfig={kubeconfig}",
            "--proxy-mode=nftables",
            f"--cluster-cidr={POD_NETWORK}",
            f"--hostname-override={next(iter(ZONES_BY_MACHINE))}",
            # Otherwise it would change settings of the whole machine.
            "--conntrack-max-per-core=0",
            "--oom-score-adj=0",
        )
        corefile = self.directory / "Corefile"
        corefile.write_text(f""". {{
            bind {ROUTER_ADDRESS}
            kubernetes cluster.local {{
                kubeconfig {kubeconfig} test
                ttl {DNS_CACHE_SECONDS}
            }}
            cache {DNS_CACHE_SECONDS}
        }}""")
        start_daemon("coredns", "coredns", "-conf", corefile)
        wait_until("names resolve", lambda: socket.gethostbyname("kubernetes.default.svc.cluster.local"))

    def create_machines(self):
        storage_class = {
            "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        }
        self.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage_class)
        for machine, zone in ZONES_BY_MACHINE.items():
            metadata = {"name": machine, "labels": {"kubernetes.io/hostname": machine, ZONE_LABEL: zone}}
            status = {
                "capacity": {"cpu": "8", "memory": "32Gi", "pods": "100"},
                "conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": ROUTER_ADDRESS}],
            }
            self.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
            for number in range(VOLUMES_PER_MACHINE):
                self.create_volume(f"{machine}-{number}", [machine], "ReadWriteOnce")
        self.create_volume("shared", list(ZONES_BY_MACHINE), "ReadWriteMany")

    def create_volume(self, name, machines, access_mode):
        """Creates a volume that looks like a new ext4 file system."""
        directory = make_directory("volumes", name)
        (directory / "lost+found").mkdir(mode=0o700)
        is_on_machine = {"key": "kubernetes.io/hostname", "operator": "In", "values": machines}
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "1Ti"},
            "accessModes": [access_mode],
            "local": {"path": str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [is_on_machine]}]}},
        }
        self.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def create_custom_kinds(self):
        """Declares the kinds of other projects without their schemas, so their fields are not validated."""
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        for (group, version), kinds in CUSTOM_KINDS.items():
            for kind in kinds.split():
                plural = f"{kind.lower()}s"
                spec = {
                    "group": group,
                    "scope": "Namespaced",
                    "names": {"kind": kind, "plural": plural},
                    "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
                }
                definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
                self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)

    def create_restricted_namespace(self, name):
        """Creates a namespace that enforces the Pod Security Standard `restricted`."""
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ["enforce", "warn"]}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def open(self, method, path, body=None, timeout=TIMEOUT_SECONDS):
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(API_URL + path, data, headers, method=method)
        context = ssl.create_default_context(cafile=self.ca_file)
        return urllib.request.urlopen(request, timeout=timeout, context=context)

    def call(self, method, path, body=None):
        """Calls the API. Raises `urllib.error.HTTPError`, with the server's message as a note, if it refuses."""
        try:
            with self.open(method, path, body) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            error.add_note(error.read().decode())
            raise


@functools.cache
def shared_control_plane():
    return ControlPlane()
