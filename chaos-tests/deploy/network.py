"""A routed network in which each pod or Compose service has a network namespace and an address of its own.

The tests run in the router's namespace, which has no connection to the outside.
"""

import dataclasses
import functools
import ipaddress
import itertools
import pathlib
import threading

from support import RUN_DIR, run

POD_NETWORK = ipaddress.ip_network("10.244.0.0/16")
SERVICE_NETWORK = "10.96.0.0/16"
# The router has both addresses. The name servers of Kubernetes and of Compose listen on one each.
ROUTER_ADDRESS = "10.244.0.1"
SECOND_ROUTER_ADDRESS = "10.244.0.2"


@dataclasses.dataclass(frozen=True)
class NetworkNamespace:
    name: str
    address: str

    @property
    def path(self):
        return f"/run/netns/{self.name}"


class Network:
    def __init__(self):
        self.lock = threading.Lock()
        self.serial_numbers = itertools.count()
        self.unused_addresses = (str(POD_NETWORK[offset]) for offset in itertools.count(10))
        self.released_addresses = []

        pathlib.Path("/run/netns").mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        pathlib.Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        run_ip_commands(
            "link set lo up",
            f"address add {ROUTER_ADDRESS}/32 dev lo",
            f"address add {SECOND_ROUTER_ADDRESS}/32 dev lo",
            # Packets for an address that nobody has vanish without an answer.
            f"route add blackhole {POD_NETWORK}",
            f"route add {SERVICE_NETWORK} dev lo src {ROUTER_ADDRESS}",
        )
        # The tests resolve names as a client in Kubernetes does. Only their own mount namespace sees this file.
        resolver_file = RUN_DIR / "resolv.conf"
        resolver_file.write_text(f"nameserver {ROUTER_ADDRESS}\nsearch cluster.local\noptions ndots:3\n")
        run("mount", "--bind", resolver_file, "/etc/resolv.conf")

    def create_namespace(self):
        with self.lock:
            namespace = NetworkNamespace(f"net{next(self.serial_numbers)}", self.take_address())
        run_ip_commands(
            f"netns add {namespace.name}",
            f"link add {namespace.name} up type veth peer name eth0 netns {namespace.name}",
            f"route add {namespace.address}/32 dev {namespace.name} src {ROUTER_ADDRESS}",
        )
        run_ip_commands(
            "link set lo up",
            "link set eth0 up",
            f"address add {namespace.address}/32 dev eth0",
            f"route add default via {ROUTER_ADDRESS} dev eth0 onlink",
            namespace=namespace,
        )
        return namespace

    def delete_namespace(self, namespace):
        run_ip_commands(f"link delete {namespace.name}", f"netns delete {namespace.name}")
        with self.lock:
            self.released_addresses.append(namespace.address)

    def take_address(self):
        """Reuses addresses, but not the one released last. So a restarted member gets one that another member had."""
        if len(self.released_addresses) > 1:
            return self.released_addresses.pop(0)
        return next(self.unused_addresses)


def run_ip_commands(*commands, namespace=None):
    options = ["-netns", namespace.name] if namespace else []
    run("ip", *options, "-batch", "-", input="\n".join(commands))


@functools.cache
def shared_network():
    return Network()
