"""Runs a real Prometheus with the shipped rules and the example scrape configuration, and queries it."""

import copy
import json
import pathlib
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import yaml

from local_cluster import ServerProcess, free_address, wait_until

SHIPPED_FILES = pathlib.Path(__file__).resolve().parents[2] / "cluster/deploy/monitoring"


class Prometheus:
    """One server that watches all of `clusters`. `programs` is the directory of `prometheus` and `promtool`."""

    def __init__(self, programs, clusters, directory, log_directory):
        self.clusters = clusters
        config_file = directory / "prometheus.yml"
        config_file.write_text(yaml.safe_dump(build_config(clusters)))
        subprocess.run([programs / "promtool", "check", "config", config_file], check=True, stdout=subprocess.DEVNULL)

        address = free_address()
        command = [programs / "prometheus", f"--config.file={config_file}", f"--web.listen-address={address}"]
        command.append(f"--storage.tsdb.path={directory / 'prometheus'}")
        self.server = ServerProcess(command, directory, log_directory / "prometheus.log", address)

    def start(self):
        self.server.start()
        wait_until("Prometheus scrapes every member", self.is_scraping_all_members)

    def is_scraping_all_members(self):
        member_count = sum(len(cluster.members) for cluster in self.clusters)
        try:
            return len(self.query("up == 1")) == member_count
        except urllib.error.URLError:
            return False

    def get(self, path, **parameters):
        url = f"http://{self.server.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(url, timeout=60) as response:
            return json.load(response)["data"]

    def query(self, expression):
        """Returns the series that an expression gives now."""
        return self.get("query", query=expression)["result"]

    def alert_names(self, cluster, expression):
        """Returns the names of the alerts of `cluster` among the series of `ALERTS` that an expression gives."""
        return {
            series["metric"]["alertname"]
            for series in self.query(expression)
            if self.cluster_of(series["metric"]) is cluster
        }

    def cluster_of(self, alert_labels):
        for cluster in self.clusters:
            addresses = [member.address for member in cluster.members]
            if alert_labels.get("cluster_id") == cluster.id or alert_labels.get("instance") in addresses:
                return cluster
        raise AssertionError(f"an alert does not say which cluster it is about: {alert_labels}")

    def firing_now(self, cluster):
        return self.alert_names(cluster, 'ALERTS{alertstate="firing"}')

    def fired_so_far(self, cluster):
        return self.alert_names(cluster, 'last_over_time(ALERTS{alertstate="firing"}[1d])')

    def pending_so_far(self, cluster):
        """Returns the alerts whose condition has held for more than a minute in total, which is four evaluations."""
        return self.alert_names(cluster, 'count_over_time(ALERTS{alertstate="pending"}[1d]) > 4')

    def failed_rule_groups(self):
        """Returns the groups in which a rule could not be evaluated at some time."""
        page_url = f"http://{self.server.address}/metrics"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(page_url, timeout=60) as response:
            lines = response.read().decode().splitlines()
        counters = [line for line in lines if line.startswith("prometheus_rule_evaluation_failures_total")]
        assert counters, "Prometheus has loaded no rules"
        return [line for line in counters if not line.endswith(" 0")]


def build_config(clusters):
    """Repeats the example's job for each cluster. It drops the label `cluster`, on which the rules must not depend."""
    config = yaml.safe_load((SHIPPED_FILES / "prometheus.yml").read_text())
    config["rule_files"] = [str(SHIPPED_FILES / name) for name in config["rule_files"]]
    example_job = config["scrape_configs"].pop()
    for cluster in clusters:
        for role, members in [("coordinators", cluster.coordinator_processes), ("nodes", cluster.node_processes)]:
            job = copy.deepcopy(example_job)
            job["job_name"] = f"{cluster.name}-{role}"
            job["tls_config"]["ca_file"] = cluster.ca_file
            job["authorization"]["credentials_file"] = str(cluster.metrics_key_file)
            job["static_configs"] = [{"targets": [member.address for member in members]}]
            config["scrape_configs"].append(job)
    return config
