"""Runs the services of the Compose file as `docker-compose config` resolves them, and breaks them under traffic."""

import json
import os
import shutil
import unittest

from containers import IMAGE_CONFIG, IMAGE_ROOT, Container, ContainerSpec, Mount, execute, run_script
from network import SECOND_ROUTER_ADDRESS, shared_network
from support import REPOSITORY, guide_block, make_directory, report, run, start_daemon, wait_until
from traffic import ApiClient, Traffic, healthy_cluster, node_ids_by_name

COMPOSE_FILE = REPOSITORY / "cluster/deploy/compose/compose.yaml"
STOP_TIMEOUT_SECONDS = 30


class ComposeProject:
    """Does for the Compose file what Docker would: volumes, a name server, containers and health checks."""

    def __init__(self):
        config = json.loads(run("docker-compose", f"--file={COMPOSE_FILE}", "config", "--format=json"))
        self.services = config["services"]
        self.directory = make_directory("compose")
        self.network = shared_network()
        self.namespaces = {}
        self.containers = {}
        self.hosts_file = self.directory / "hosts"
        self.hosts_file.touch()
        corefile = self.directory / "Corefile"
        corefile.write_text(f""". {{
            bind {SECOND_ROUTER_ADDRESS}
            hosts {self.hosts_file} {{
                reload 1s
            }}
        }}""")
        start_daemon("compose-dns", "coredns", "-conf", corefile)

    def up(self):
        """Runs the services that others depend on to their end, and then starts the others."""
        dependencies = {name for service in self.services.values() for name in service.get("depends_on", {})}
        for name in dependencies:
            container = Container(self.container_spec(name))
            if container.wait() != 0:
                raise RuntimeError(f"service {name} failed:\n{container.log_file.read_text()}")
        for name in self.services.keys() - dependencies:
            self.start(name)
        self.wait_until_healthy()

    def down(self):
        for name in list(self.containers):
            self.remove(name)

    def start(self, name):
        self.namespaces[name] = self.network.create_namespace()
        self.publish_names()
        self.containers[name] = Container(self.container_spec(name))

    def remove(self, name):
        """Stops a service's container, and returns its exit code."""
        exit_code = self.containers.pop(name).stop(STOP_TIMEOUT_SECONDS)
        self.network.delete_namespace(self.namespaces.pop(name))
        self.publish_names()
        return exit_code

    def publish_names(self):
        lines = [f"{namespace.address} {name}\n" for name, namespace in self.namespaces.items()]
        self.hosts_file.write_text("".join(lines))

    def wait_until_healthy(self):
        for name in self.containers:
            wait_until(f"{name} is healthy", lambda name=name: self.check_health(name))

    def check_health(self, name):
        if not self.containers[name].is_running():
            raise RuntimeError(f"{name} has exited:\n{self.containers[name].log_file.read_text()}")
        # The first word is CMD.
        execute(name, *self.services[name]["healthcheck"]["test"][1:])
        return True

    def container_spec(self, name):
        service = self.services[name]
        mounts = [
            Mount(self.prepare_volume(volume), volume["target"], volume.get("read_only", False))
            for volume in service["volumes"]
        ]
        for entry in service.get("tmpfs", []):
            directory = make_directory("compose", "tmpfs", name)
            directory.chmod(0o1777)
            mounts.append(Mount(directory, entry.partition(":")[0]))
        return ContainerSpec(
            name=name,
            arguments=(service.get("entrypoint") or IMAGE_CONFIG["Entrypoint"]) + service["command"],
            environment=service.get("environment", {}),
            mounts=mounts,
            network=self.namespaces.get(name),
            resolver_settings=f"nameserver {SECOND_ROUTER_ADDRESS}\noptions ndots:0\n",
        )

    def volume_directory(self, volume_name):
        return self.directory / "volumes" / volume_name

    def prepare_volume(self, volume):
        """Returns a volume's directory. A new one takes the owner and the mode of its mount point in the image."""
        directory = self.volume_directory(volume["source"])
        if not directory.exists():
            mount_point = (IMAGE_ROOT / volume["target"].lstrip("/")).stat()
            directory.mkdir(parents=True)
            directory.chmod(mount_point.st_mode)
            os.chown(directory, mount_point.st_uid, mount_point.st_gid)
        return directory


class ComposeTest(unittest.TestCase):
    def test_the_cluster_heals_and_restarts_without_losing_an_event(self):
        project = ComposeProject()
        self.addCleanup(project.down)
        project.up()
        directory = make_directory("operator", "compose")
        run_script(guide_block("compose-connect"), directory)
        key = (directory / "admin.key").read_text()
        # A published port forwards localhost to the container's address.
        client = ApiClient(project.namespaces["node-1"].address, 7501, directory / "ca.pem", key, "localhost")
        old_ids = node_ids_by_name(healthy_cluster(client, node_count=3))
        traffic = Traffic(client)
        self.addCleanup(traffic.stop)
        traffic.wait_for_more_events(500)

        project.containers["node-2"].signal("KILL")
        project.remove("node-2")
        shutil.rmtree(project.volume_directory("node-2"))
        project.start("node-2")
        project.wait_until_healthy()
        new_ids = node_ids_by_name(healthy_cluster(client, node_count=3))
        self.assertNotEqual(new_ids["node-2"], old_ids["node-2"])

        old_address = project.namespaces["node-3"].address
        self.assertEqual(project.remove("node-3"), 0)
        project.start("node-3")
        self.assertNotEqual(project.namespaces["node-3"].address, old_address)
        project.wait_until_healthy()
        traffic.wait_for_more_events()
        traffic.stop()
        report(f"wiped node-2 and moved node-3: {traffic.summary()}")

        project.down()
        project.up()
        client.host = project.namespaces["node-1"].address
        self.assertEqual(node_ids_by_name(healthy_cluster(client, node_count=3)), new_ids)
        self.assertEqual(traffic.lost_event_ids(), set())
        execute("coordinator-1", "docent-admin", "verify")
        wait_until("there is a backup", lambda: any(project.volume_directory("backups").glob("scheduled-*")))
