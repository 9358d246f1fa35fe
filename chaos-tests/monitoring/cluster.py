"""A small secure cluster with what Prometheus needs to scrape it."""

from local_cluster import LocalCluster


class MonitoredCluster(LocalCluster):
    """A cluster whose files are in `directory`, and whose members log to a folder of that name in `log_directory`."""

    def __init__(self, binary, directory, log_directory):
        super().__init__(binary, directory, is_secure=True)
        self.name = directory.name
        self.log_directory = log_directory / self.name
        self.log_directory.mkdir()
        self.id = None
        self.metrics_key_file = None

    def create(self, size, coordinator_settings=None, node_settings=None):
        """Starts `size` coordinators and as many nodes, and waits until they are ready."""
        self.coordinator_count = size
        self.node_count = size
        self.settings["coordinator"] |= {"user_shards": 2, "item_shards": 1, **(coordinator_settings or {})}
        self.settings["node"] |= {"journal.segment_bytes_max": 4 << 20, **(node_settings or {})}
        self.start()
        self.id = self.call("GET", "/v1/cluster")["cluster_id"]
        self.metrics_key_file = self.write_file("metrics.key", self.run_cli("keys", "create", "--role=metrics"))
