"""Follows docs/install.md on three machines that run systemd, and then operates that cluster.

Two machines install the Debian package, and the third and the operator's own machine install the tarball.
"""

import json
import re
import unittest
from contextlib import ExitStack

from inputs import DEB, TARBALL, code_block, copy_package, install_step, minimal_debian, tarball_readme
from systems import Machine, Network, Root, eventually, temporary_directory

UNITS = "docent-coordinator docent-node"
# On systemd-analyze's scale, on which a unit without restrictions has 96.
MAX_EXPOSURE = 20
PUBLIC_NAME = "docent.shop.example"
STEPS = ["deb", "create", "copy", "start", "proxy", "connect", "monitoring", "check"]
# Docent tells machines apart by their kernels' boot ids, and these containers stand for machines with a kernel each.
OWN_BOOT_ID = r"""
    cat /proc/sys/kernel/random/uuid >/etc/boot-id
    mkdir /run/systemd/system/docent-.service.d
    printf '[Service]\nBindReadOnlyPaths=/etc/boot-id:/proc/sys/kernel/random/boot_id\n' \
      >/run/systemd/system/docent-.service.d/boot-id.conf
"""


def prepare_server_root(cleanup: ExitStack) -> Root:
    """Returns a root with systemd, ssh between its copies, a public certificate, and the guide's packages."""
    root = Root(minimal_debian(), cleanup)
    declared = re.search(r"^  (libc6 .*)$", tarball_readme(), re.MULTILINE)[1]
    root.shell(f"""
        apt-get update
        apt-get satisfy 'systemd, dbus, openssh-server, procps, {declared}'
        apt-get install nginx prometheus curl ca-certificates
        apt-get clean
        systemctl disable prometheus
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key \\
          -out /usr/local/share/ca-certificates/ca.crt
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={PUBLIC_NAME} -keyout public.key -out public.crt \\
          -CA /usr/local/share/ca-certificates/ca.crt -CAkey ca.key \\
          -addext subjectAltName=DNS:{PUBLIC_NAME} -addext basicConstraints=CA:FALSE
        update-ca-certificates
        echo 10.0.0.11 {PUBLIC_NAME} >>/etc/hosts
        ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
        cp .ssh/id_ed25519.pub .ssh/authorized_keys
        echo 'StrictHostKeyChecking no' >.ssh/config
        truncate --size=0 /etc/machine-id
    """)
    return root


def main_pids(machine: Machine, units: str = UNITS) -> list[str]:
    return machine.shell(f"systemctl show --property=MainPID --value {units}").split()


def checksums_of_keys_and_data(machine: Machine) -> str:
    return machine.shell("find /etc/docent /var/lib/docent -type f -exec sha256sum {} + | sort")


class SystemdClusterTest(unittest.TestCase):
    """The tests share one cluster, and each leaves it healthy."""

    @classmethod
    def setUpClass(cls):
        cleanup = cls.enterClassContext(ExitStack())
        server_root = prepare_server_root(cleanup).path
        network = Network(cleanup)
        backup_volume = temporary_directory(cleanup)
        addresses = ["10.0.0.10", "10.0.0.11", "10.0.0.12", "10.0.0.13"]
        machines = [Machine(server_root, address, network, backup_volume, cleanup) for address in addresses]
        cls.operator, *cls.servers = machines
        cls.deb_server = cls.servers[0]
        cls.tarball_server = cls.servers[2]

        for server in cls.servers:
            server.shell(OWN_BOOT_ID)
        for machine in cls.servers[:2]:
            copy_package(DEB, machine.path)
            machine.shell(install_step("deb"))
        for machine in [cls.tarball_server, cls.operator]:
            copy_package(TARBALL, machine.path)
            machine.shell(install_step("tarball"))

        cls.operator.shell("systemctl start prometheus")

        cls.operator.shell(install_step("create"))
        cls.operator.shell(install_step("copy"))
        for server in cls.servers:
            server.shell(install_step("start"))
        cls.operator.shell(install_step("connect"))
        cls.missing_before_proxy = cls.missing_steps()
        for server in cls.servers:
            server.shell(install_step("proxy"))
        cls.operator.shell(install_step("monitoring"))
        # A second run renews the admin key.
        assert "revoked the previous admin key" in cls.operator.shell(install_step("connect"))
        cls.operator.shell("cp production/ca.pem .; docent keys bootstrap --secret-file production/secret >admin.key")

        cls.wait_until_healthy()
        for step in ["data", "import", "train"]:
            cls.operator.shell(code_block("README.md", step))

    @classmethod
    def wait_until_healthy(cls):
        def check():
            # The cluster takes a while to notice a member that is down, so each node is asked.
            for server in cls.servers:
                cls.operator.shell(f"docent status --node {server.address}:7501 --ca-file ca.pem --key-file admin.key")
            status = json.loads(cls.operator.shell("docent status --output json 2>/dev/null"))
            assert not status["problems"], status["problems"]

        eventually(check)

    @classmethod
    def missing_steps(cls) -> list[str]:
        printed = cls.operator.shell(f"{install_step('check').strip()} --output json 2>/dev/null || true")
        return [result["name"] for result in json.loads(printed)["results"] if result["outcome"] == "missing"]

    def public_status(self, arguments: str) -> str:
        """Returns the HTTP status of a request with an admin key, so that only the proxy can refuse it."""
        return self.operator.shell(
            f"""curl -sS -o /dev/null -w '%{{http_code}}' --path-as-is -H "Authorization: Bearer $(cat admin.key)" \\
            {arguments}"""
        )

    def tearDown(self):
        self.wait_until_healthy()
        for server in self.servers:
            log = server.shell("journalctl --unit='docent-*'")
            self.assertIn("node started", log)
            self.assertEqual(re.findall(r".*(?:not permitted|Permission denied|Read-only file system).*", log), [])

    def test_the_guide_has_at_most_ten_commands(self):
        script = "".join(install_step(name) for name in STEPS).replace("\\\n", "")
        self.assertLessEqual(len(script.splitlines()), 10)

    def test_the_check_names_the_steps_that_were_left_out_until_all_are_done(self):
        self.assertEqual(self.missing_before_proxy, ["proxy", "backups", "monitoring", "model"])
        eventually(lambda: self.operator.shell(install_step("check")))
        printed = self.operator.shell(
            "! SSL_CERT_FILE=ca.pem docent check --public-url https://10.0.0.11:7501 --output json"
        )
        for finding in ["7501/ is open to the public", "v1/keys is open to the public", "without being limited"]:
            self.assertIn(finding, printed)

    def test_the_proxy_passes_neither_the_console_nor_an_administrative_route(self):
        eventually(lambda: self.assertEqual(self.public_status(f"https://{PUBLIC_NAME}/v1/popular"), "200"))
        for path in ["", "sign-in.json", "metrics", "v1/cluster", "v1/keys", "v1/users/ada", "v1/users/ada/events"]:
            self.assertEqual(self.public_status(f"https://10.0.0.11:7501/{path} --cacert ca.pem"), "200", path)
            self.assertEqual(self.public_status(f"https://{PUBLIC_NAME}/{path}"), "404", path)
        with_fragment = f"--request-target '/v1/users/ada#/buy-again' https://{PUBLIC_NAME}"
        self.assertEqual(self.public_status(with_fragment), "404")
        self.assertEqual(self.public_status(f"-X POST https://{PUBLIC_NAME}/v1/purge"), "404")

    def test_a_page_gets_its_rows_through_the_proxy_while_a_node_is_killed(self):
        self.operator.shell("docent keys create --publishable --origin https://shop.example >page.key")
        # The pause keeps the page within the proxy's limit.
        page_view = f"""
            sleep 0.1
            curl -sS --fail-with-body https://{PUBLIC_NAME}/v1/recommend:rows -H 'Origin: https://shop.example' \\
              -H "Authorization: Bearer $(cat page.key)" --json '{{"user_id": "abc", "rows": [{{"n": 2}}]}}'
            echo
        """
        eventually(lambda: self.operator.shell(page_view))
        kill = "ssh root@10.0.0.12 systemctl kill --signal=KILL docent-node"
        printed = self.operator.shell(f"""
            (sleep 1; {kill}) >/dev/null 2>&1 &
            for _ in $(seq 50); do {page_view} done
            wait $!
        """)
        self.assertEqual(len(printed.splitlines()), 50)
        for line in printed.splitlines():
            self.assertEqual(len(json.loads(line)["results"][0]["answer"]["items"]), 2, line)

    def test_prometheus_scrapes_every_member_and_has_the_alert_rules(self):
        def count_targets():
            answer = json.loads(self.operator.shell("curl -sS 'localhost:9090/api/v1/query?query=sum(up)'"))
            self.assertEqual([series["value"][1] for series in answer["data"]["result"]], ["6"])

        eventually(count_targets)
        self.assertIn("DocentNoWrites", self.operator.shell("curl -sS localhost:9090/api/v1/rules"))

    def test_systemd_accepts_the_units_and_rates_them_as_hardened(self):
        for server in [self.deb_server, self.tarball_server]:
            for unit in UNITS.split():
                self.assertEqual(server.shell(f"systemd-analyze verify --man=no {unit}.service"), "")
                server.shell(f"systemd-analyze security --threshold={MAX_EXPOSURE} {unit}")

    def test_members_run_as_their_own_user_with_the_restrictions_in_force(self):
        for server in [self.deb_server, self.tarball_server]:
            coordinator_pid, node_pid = main_pids(server)
            for pid in [coordinator_pid, node_pid]:
                self.assertEqual(server.shell(f"stat --format=%U /proc/{pid}"), "docent\n")
                status = server.shell(f"cat /proc/{pid}/status")
                self.assertRegex(status, r"CapBnd:\t0+\n")
                self.assertIn("NoNewPrivs:\t1", status)
                self.assertIn("Read-only", server.shell(f"! touch /proc/{pid}/root/etc/docent/new"))
            self.assertEqual(server.shell(f"cat /proc/{node_pid}/root/etc/docent/secret 2>/dev/null || true"), "")
            self.assertEqual(server.shell(f"ls /proc/{coordinator_pid}/root/var/lib/docent/node"), "")

    def test_a_node_can_read_the_memory_limits_and_lower_the_priority_of_training(self):
        [node_pid] = main_pids(self.deb_server, "docent-node")
        self.deb_server.shell(f"cd /proc/{node_pid}/root; grep MemAvailable proc/meminfo; ls sys/fs/cgroup/*")
        self.deb_server.shell(f"""
            systemd-run --unit=niceness sh -c \\
              'until ps -L -o ni= -p {node_pid} | grep -q "^ *[1-9]"; do sleep 0.05; done; touch /root/lowered'
        """)

        def train_and_look():
            self.operator.shell("docent train --dim 8 --holdout 0 --wait")
            self.deb_server.shell("ls lowered")

        eventually(train_and_look)

    def test_nodes_can_take_a_scheduled_backup_and_purge(self):
        eventually(lambda: self.assertIn("scheduled-", self.deb_server.shell("docent backup list /var/backups/docent")))
        self.operator.shell("docent users erase finn; docent purge --wait")

    def test_systemd_restarts_a_member_that_crashed(self):
        old_pids = main_pids(self.deb_server)
        self.deb_server.shell(f"kill -KILL {' '.join(old_pids)}")
        eventually(lambda: self.assertTrue(set(main_pids(self.deb_server)).isdisjoint(["0", *old_pids])))

    def test_an_upgrade_restarts_nothing_and_says_so(self):
        # The same files under a higher version.
        self.deb_server.shell("""
            dpkg-deb --raw-extract docent_*.deb next
            sed -i 's/^Version: .*/&+next/' next/DEBIAN/control
            dpkg-deb -Znone --build next next.deb
        """)
        self.addCleanup(self.deb_server.shell, "apt-get install --allow-downgrades ./docent_*.deb")
        deb_pids = main_pids(self.deb_server)
        tarball_pids = main_pids(self.tarball_server)

        printed = self.deb_server.shell("apt-get install ./next.deb")
        self.tarball_server.shell(install_step("tarball"))

        self.assertIn("docent-node still runs the previous binary", printed)
        self.assertEqual(main_pids(self.deb_server), deb_pids)
        self.assertEqual(main_pids(self.tarball_server), tarball_pids)
        self.deb_server.shell(install_step("restart"))
        self.assertTrue(set(main_pids(self.deb_server)).isdisjoint(deb_pids))

    def test_removing_and_purging_stop_the_members_and_keep_keys_and_data(self):
        server = self.deb_server
        pids = main_pids(server)
        server.shell("apt-get remove docent")
        server.shell(f"! ps -p {','.join(pids)}")
        checksums = checksums_of_keys_and_data(server)
        self.assertIn("/etc/docent/data.key", checksums)
        self.assertIn("/var/lib/docent/node/", checksums)

        printed = server.shell("apt-get purge docent")

        self.assertIn("kept /etc/docent", printed)
        self.assertIn("kept /var/lib/docent", printed)
        self.assertEqual(checksums_of_keys_and_data(server), checksums)
        self.assertEqual(server.shell("find /usr /etc/systemd -name '*docent*'"), "")

        server.shell(install_step("deb"))
        self.assertEqual(main_pids(server), ["0", "0"])
        self.assertEqual(server.shell(f"! systemctl is-enabled {UNITS}").split(), ["disabled", "disabled"])
        server.shell(install_step("start"))

    def test_the_tarball_can_be_removed_and_installed_again(self):
        server = self.tarball_server
        server.shell(install_step("remove-tarball"))
        self.assertEqual(server.shell("find /usr /etc/systemd -name '*docent*'"), "")
        server.shell(install_step("tarball"))
        server.shell(install_step("start"))

    def test_the_drill_of_the_guide_passes_with_the_packaged_tool_and_units(self):
        documented = code_block("docs/drills.md", "cluster.toml")
        cluster_file = documented[documented.index("ca_file") : documented.index("[[members]]")]
        for number, server in enumerate(self.servers, start=1):
            host = f'host = "{server.address}"'
            cluster_file += f'[[members]]\nname = "coordinator-{number}"\n{host}\n'
            cluster_file += f'[[members]]\nname = "node-{number}"\n{host}\nquery = "{server.address}:7501"\n'
        (self.operator.path / "root/cluster.toml").write_text(cluster_file)

        self.operator.shell(code_block("docs/drills.md", "drill"))

        logs = "".join(server.shell("journalctl --unit=docent-node") for server in self.servers)
        self.assertIn("on client request", logs)
