"""The scenarios of `make test-monitoring`: six faults and a quiet time, each on a cluster of its own."""

import errno
import json
import math
import os
import random
import re
import shutil
import subprocess
import time

from local_cluster import wait_until
from prometheus import SHIPPED_FILES

QUIET_SECONDS = 600
# The longest `for` that a scenario waits for is ten minutes.
ALERT_TIMEOUT_SECONDS = 900
USER_COUNT = 300
ITEM_COUNT = 200


class Scenario:
    """Starts a healthy cluster in `prepare`, and in `run` breaks and repairs it while Prometheus watches."""

    name = None
    # The alerts that the fault may cause besides those that the scenario waits for.
    consequences = frozenset()

    def __init__(self, cluster):
        self.cluster = cluster
        self.prometheus = None
        self.expected_alerts = set()

    def prepare(self):
        raise NotImplementedError

    def run(self):
        raise NotImplementedError

    def check(self, prometheus):
        """Runs the scenario, and checks that its alerts end after the repair and that no others have fired."""
        self.prometheus = prometheus
        self.run()
        wait_until("all alerts have ended", lambda: not prometheus.firing_now(self.cluster))
        fired = prometheus.fired_so_far(self.cluster)
        unexpected = fired - self.expected_alerts - self.consequences
        assert not unexpected, f"unexpected alerts have fired: {sorted(unexpected)}"
        self.report(f"passed; alerts that fired and ended: {', '.join(sorted(fired)) or 'none'}")

    def expect_alert(self, alert):
        assert alert not in self.prometheus.fired_so_far(self.cluster), f"{alert} has fired too early"
        self.expected_alerts.add(alert)
        started = time.monotonic()
        wait_until(f"{alert} fires", lambda: alert in self.prometheus.firing_now(self.cluster), ALERT_TIMEOUT_SECONDS)
        self.report(f"{alert} fired after {time.monotonic() - started:.0f} s")

    def report(self, message):
        print(f"{self.name}: {message}\n", end="", flush=True)

    def import_events(self):
        self.cluster.run_cli("import", "generated", f"--users={USER_COUNT}", f"--items={ITEM_COUNT}", "--events=6000")


class DeadNode(Scenario):
    name = "dead-node"

    def prepare(self):
        self.cluster.create(3)

    def run(self):
        self.cluster.node_processes[2].kill()
        self.expect_alert("DocentMemberDown")
        self.expect_alert("DocentUnderReplicated")
        self.cluster.node_processes[2].start()


class LostQuorum(Scenario):
    """Loses two of three nodes, and then two of three coordinators, without which the alert must keep firing."""

    name = "lost-quorum"
    consequences = frozenset({"DocentMemberDown", "DocentScrapeFailing"})
    # The rules remember a leader's last report for two minutes.
    LEADERLESS_SECONDS = 60

    def prepare(self):
        self.cluster.create(3)

    def run(self):
        nodes = self.cluster.node_processes[1:]
        for node in nodes:
            node.kill()
        self.expect_alert("DocentNoWrites")

        coordinators = self.cluster.coordinator_processes[1:]
        for coordinator in coordinators:
            coordinator.kill()
        self.expect_alert("DocentCoordinatorsHaveNoLeader")
        time.sleep(self.LEADERLESS_SECONDS)
        assert "DocentNoWrites" in self.prometheus.firing_now(self.cluster), "the alert ended with the leader"

        for member in coordinators + nodes:
            member.start()


class FullDisk(Scenario):
    name = "full-disk"

    def prepare(self):
        # The coordinator's directory stays on the other file system.
        self.disk = self.cluster.directory / "node-1"
        self.disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m,mode=700", "tmpfs", self.disk], check=True)
        self.cluster.create(1)

    def run(self):
        filler = self.disk / "filler"
        try:
            with open(filler, "wb", buffering=0) as file:
                while True:
                    file.write(bytes(1 << 20))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
        self.expect_alert("DocentDiskFull")
        filler.unlink()


class FailedTraining(Scenario):
    """Starts a job on a node whose memory budget is too small for it."""

    name = "failed-training"
    # Without an evaluation, the model goes live however little it has learned from so few events.
    TRAIN_COMMAND = ("train", "--algorithm=ials", "--holdout=0")

    def prepare(self):
        self.cluster.create(1, node_settings={"train.memory_bytes_max": 1})
        self.import_events()

    def run(self):
        self.cluster.run_cli(*self.TRAIN_COMMAND)
        self.expect_alert("DocentTrainingFailed")

        node = self.cluster.node_processes[0]
        node.kill()
        node.command.append("--set=train.memory_bytes_max=0")
        node.start()
        self.cluster.run_cli("status", "--wait")
        self.cluster.run_cli(*self.TRAIN_COMMAND, "--wait")


class OverdueBackup(Scenario):
    """Takes the directory of the scheduled backups away, as a lost mount would."""

    name = "overdue-backup"

    def prepare(self):
        self.backup_directory = self.cluster.directory / "backups"
        self.backup_directory.mkdir()
        self.cluster.create(1, {"backup_interval_s": 20}, {"backup_dir": self.backup_directory})
        self.import_events()

    def run(self):
        last_success = f'docent_backup_last_success_timestamp_seconds{{cluster_id="{self.cluster.id}"}}'
        wait_until("a backup has succeeded", lambda: self.prometheus.query(f"{last_success} > 0"))
        moved = self.backup_directory.rename(self.cluster.directory / "unmounted")
        self.expect_alert("DocentBackupOverdue")
        moved.rename(self.backup_directory)


class ExpiringCertificate(Scenario):
    """Gives a node an operator's certificate that is valid for only one more week."""

    name = "expiring-certificate"

    def prepare(self):
        self.served_file = self.cluster.directory / "tls.pem"
        self.lasting_file = self.create_certificate(days=90)
        self.expiring_file = self.create_certificate(days=7)
        self.serve(self.lasting_file)
        settings = {"gateway.tls_certificate_file": self.served_file, "gateway.tls_key_file": self.served_file}
        self.cluster.create(1, node_settings=settings)

    def run(self):
        self.serve(self.expiring_file)
        self.expect_alert("DocentCertificateExpiring")
        self.serve(self.lasting_file)

    def create_certificate(self, days):
        """Returns a file with a self-signed certificate and its key, and makes the cluster's clients trust it."""
        certificate_file = self.cluster.directory / f"{days}-days.crt"
        key_file = self.cluster.directory / f"{days}-days.key"
        command = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        command += ["-days", str(days), "-subj", f"/CN={days} days", "-keyout", key_file, "-out", certificate_file]
        command += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        subprocess.run(command, check=True, capture_output=True)

        certificate = certificate_file.read_text()
        with open(self.cluster.ca_file, "a") as trusted:
            trusted.write(certificate)
        combined_file = self.cluster.directory / f"{days}-days.pem"
        combined_file.write_text(certificate + key_file.read_text())
        return combined_file

    def serve(self, file):
        staged_file = shutil.copy(file, self.cluster.directory / "staged.pem")
        os.replace(staged_file, self.served_file)


def user_item_pairs(json_lines):
    events = map(json.loads, json_lines.splitlines())
    return {(event["user_id"], event["item_id"]) for event in events}


class QuietTime(Scenario):
    """Serves light traffic for ten minutes, with a training, a purge and backups, and then evaluates the board."""

    name = "quiet"

    def prepare(self):
        backup_directory = self.cluster.directory / "backups"
        backup_directory.mkdir()
        self.cluster.create(3, {"backup_interval_s": 180}, {"backup_dir": backup_directory})
        self.import_events()
        self.cluster.run_cli("train", "--wait")
        self.new_views = self.generate_new_views()

    def generate_new_views(self):
        """Returns pairs of a user and an item that suits them, and that they have not seen.

        On random clicks no model beats a simple baseline, which has an alert of its own.
        """
        stored = self.cluster.run_cli("export", "events")
        sizes = [f"--users={USER_COUNT}", f"--items={ITEM_COUNT}", "--events=20000"]
        generated = self.cluster.run_cli("generate", *sizes)
        return sorted(user_item_pairs(generated) - user_item_pairs(stored))

    def run(self):
        self.cluster.run_cli("schedule", "set", "routine", "--every=4m")
        self.send_traffic(QUIET_SECONDS / 2)
        self.cluster.run_cli("purge")
        self.send_traffic(QUIET_SECONDS / 2)
        # Training yields to other processes, so on a busy machine the quiet time is extended until a job has finished.
        wait_until("the schedule has trained a model", self.serve_and_look_for_new_model, ALERT_TIMEOUT_SECONDS)

        # Most alerts wait for longer than this test runs, so none may be on its way either.
        pending = self.prometheus.pending_so_far(self.cluster)
        assert not pending, f"these alerts would fire in a longer run: {sorted(pending)}"
        self.check_board()

    def serve_and_look_for_new_model(self):
        self.send_traffic(5)
        return bool(self.prometheus.query(f'docent_cluster_models{{cluster_id="{self.cluster.id}"}} > 1'))

    def send_traffic(self, seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            node = random.randrange(self.cluster.node_count)
            user, item = self.new_views.pop(random.randrange(len(self.new_views)))
            event = {"user_id": user, "item_id": item, "type": "view"}
            self.cluster.call("POST", "/v1/events", {"events": [event]}, node)
            self.cluster.call("POST", "/v1/recommend", {"user_id": user}, node)
            time.sleep(0.5)

    def check_board(self):
        """Checks that each query of the board returns numbers, and none from the other clusters."""
        board = json.loads((SHIPPED_FILES / "dashboard.json").read_text())
        variables = {"$cluster_id": self.cluster.id, "$cluster": ".*", "$__rate_interval": "2m"}
        addresses = [member.address for member in self.cluster.members]
        query_count = 0
        for panel in board["panels"]:
            for target in panel.get("targets", []):
                expression = re.sub(r"\$\w+", lambda variable: variables[variable[0]], target["expr"])
                result = self.prometheus.query(expression)
                values = [float(series["value"][1]) for series in result]
                assert values and all(map(math.isfinite, values)), f"{panel['title']} shows {values}: {expression}"
                instances = {series["metric"].get("instance") for series in result}
                assert instances <= {None, *addresses}, f"{panel['title']} shows another cluster: {expression}"
                query_count += 1
        self.report(f"all {query_count} queries of the board returned data")


# The quiet cluster comes first, so that its first training has the processors to itself.
SCENARIOS = [QuietTime, DeadNode, LostQuorum, FullDisk, FailedTraining, OverdueBackup, ExpiringCertificate]
