"""The chart's manifests, as Helm and a real API server judge them. No pod runs here."""

import json
import re
import tomllib
import unittest

from control_plane import shared_control_plane
from support import CHART, REPOSITORY, CommandFailed, run, wait_until

NAMESPACE = "manifests"
# Together these take every branch of the templates.
VALUE_SETS = {
    "defaults": [],
    "smallest": [
        "node.replicas=1,coordinator.replicas=1,node.zoneSource=machineName",
        "spread.zones=none,spread.machines=none,disruptionBudget.enabled=false,serviceAccount.name=mine",
        "backup.enabled=true,backup.claimName=backups",
    ],
    "everything": [
        f"image.digest=sha256:{'0' * 64},image.pullSecrets[0].name=registry,clusterDomain=k8s.example",
        f"fullnameOverride={'x' * 40},coordinator.replicas=5,node.replicas=9,node.zoneSource=machineLabel",
        "secrets.clusterSecret=a,secrets.dataKey=b,secrets.joinToken=c,spread.zones=required",
        "tls.secretName=tls,tls.serverName=docent.example,tls.caKey=ca.crt,tls.extraHosts={a.example,10.0.0.1}",
        "backup.enabled=true,backup.url=s3://bucket/docent,backup.credentialsSecret=aws",
        "serviceMonitor.enabled=true,serviceMonitor.secretName=metrics,serviceMonitor.labels.release=prometheus",
        "prometheusRule.enabled=true,prometheusRule.runbookUrl=https://wiki.example/runbooks",
        "grafanaDashboard.enabled=true,service.type=LoadBalancer,service.port=443,service.annotations.a=b",
        "serviceAccount.annotations.role=docent",
        "ingress.enabled=true,ingress.host=a.example,ingress.tlsSecretName=public,ingress.caSecretName=ca",
        "ingress.proxyCount=1,ingress.annotations.a=b",
        *(
            f"{kind}.{value}"
            for kind in ["coordinator", "node"]
            for value in [
                "storage.className=fast",
                "extraEnv[0].name=OTEL_SERVICE_NAME",
                "extraEnvFrom[0].configMapRef.name=more",
                "extraVolumes[0].name=more",
                "extraVolumes[0].configMap.name=more",
                "extraVolumeMounts[0].name=more",
                "extraVolumeMounts[0].mountPath=/more",
                "podAnnotations.team=shop",
                "podLabels.team=shop",
                "nodeSelector.disk=ssd",
                "tolerations[0].operator=Exists",
                "affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].weight=1",
                "priorityClassName=high",
            ]
        ),
    ],
}
ERRORS_BY_BAD_VALUES = {
    "node.replica=4": "replica",
    "coordinator.replicas=2": "replicas",
    "node.storage.size=100": "size",
    "node.settings.data_dir=/data": "node.settings.data_dir is set by the chart",
    "node.settings.gateway.allowed_hosts={a}": "node.settings.gateway.allowed_hosts is set by the chart",
    "backup.enabled=true": "either backup.url or backup.claimName",
    "backup.url=s3://bucket": "no backup would be made",
    "serviceMonitor.enabled=true": "needs serviceMonitor.secretName",
    "tls.secretName=tls": "needs tls.serverName",
    "ingress.enabled=true": "needs ingress.host",
    "ingress.enabled=true,ingress.host=a.example,ingress.tlsSecretName=public": "needs ingress.caSecretName",
}


def set_flags(values):
    return [f"--set={value}" for value in values]


def render(*values):
    return run("helm", "template", "shop", CHART, f"--namespace={NAMESPACE}", *set_flags(values))


def validate(manifests):
    """The API server reports a StatefulSet whose pods would break the namespace's Pod Security level as a warning."""
    options = ["--dry-run=server", "--validate=strict", "--warnings-as-errors"]
    run("kubectl", "create", *options, "--filename=-", input=manifests)


class ChartTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        shared_control_plane().create_restricted_namespace(NAMESPACE)

    def test_the_chart_has_the_version_of_the_workspace(self):
        version = tomllib.loads((REPOSITORY / "Cargo.toml").read_text())["workspace"]["package"]["version"]
        chart_versions = re.findall(r"^(?:version|appVersion): (.*)", (CHART / "Chart.yaml").read_text(), re.MULTILINE)
        self.assertEqual(chart_versions, [version, version])

    def test_helm_lint_and_the_api_server_accept_the_manifests(self):
        for name, values in VALUE_SETS.items():
            with self.subTest(name):
                run("helm", "lint", "--strict", CHART, *set_flags(values))
                validate(render(*values))

    def test_the_api_server_refuses_unknown_fields_and_privileges(self):
        with self.assertRaisesRegex(CommandFailed, "unknown field"):
            validate(render("podSecurityContext.runAsUsers=1"))
        with self.assertRaisesRegex(CommandFailed, "would violate PodSecurity"):
            validate(render("containerSecurityContext.allowPrivilegeEscalation=true"))

    def test_bad_values_are_refused_by_name(self):
        for values, error in ERRORS_BY_BAD_VALUES.items():
            with self.subTest(values), self.assertRaises(CommandFailed) as failure:
                render(values)
            self.assertIn(error, str(failure.exception).partition("Error:")[2])

    def create(self, path, item):
        control_plane = shared_control_plane()
        control_plane.call("POST", path, item)
        item_path = f"{path}/{item['metadata']['name']}"
        self.addCleanup(control_plane.call, "DELETE", item_path, {"gracePeriodSeconds": 0})
        return item_path

    def schedule_pods(self, kind, pool):
        """Returns the machines of a pool that the scheduler chooses for three pods of a kind, without their volumes."""
        options = [f"--show-only=templates/{kind}s.yaml", f"--set={kind}.nodeSelector.pool={pool}"]
        manifest = run("helm", "template", pool, CHART, *options)
        stateful_set = json.loads(run("kubectl", "create", "--dry-run=client", "-ojson", "-f-", input=manifest))
        pod = stateful_set["spec"]["template"]
        del pod["spec"]["volumes"]
        pod["spec"]["serviceAccountName"] = "pods"
        for container in pod["spec"]["containers"] + pod["spec"].get("initContainers", []):
            del container["volumeMounts"]

        def schedule(number):
            pod["metadata"]["name"] = f"{pool}-{kind}-{number}"
            path = self.create(f"/api/v1/namespaces/{NAMESPACE}/pods", pod)
            wait_until(f"{path} is scheduled", lambda: "nodeName" in shared_control_plane().call("GET", path)["spec"])
            return shared_control_plane().call("GET", path)["spec"]["nodeName"]

        return {schedule(number) for number in range(3)}

    def test_pods_are_spread_over_machines_without_zones_and_fit_on_a_single_one(self):
        self.create(f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts", {"metadata": {"name": "pods"}})
        for pool, core_counts in {"unequal": [64, 8, 8], "single": [32]}.items():
            for number, cores in enumerate(core_counts):
                name = f"{pool}-{number}"
                metadata = {"name": name, "labels": {"kubernetes.io/hostname": name, "pool": pool}}
                capacity = {"cpu": str(cores), "memory": f"{4 * cores}Gi", "pods": "100"}
                self.create("/api/v1/nodes", {"metadata": metadata, "status": {"capacity": capacity}})
            for kind in ["coordinator", "node"]:
                self.assertEqual(len(self.schedule_pods(kind, pool)), len(core_counts), f"{kind}s in pool {pool}")

    def test_the_rule_object_holds_every_alert_with_its_link(self):
        source = (REPOSITORY / "cluster/deploy/monitoring/alerts.yml").read_text()
        alerts = re.findall(r"- alert: (\w+)", source)
        manifests = render("prometheusRule.enabled=true,prometheusRule.runbookUrl=https://wiki.example/runbooks")
        self.assertTrue(alerts)
        self.assertEqual(re.findall(r"- alert: (\w+)", manifests), alerts)
        self.assertEqual(manifests.count("runbook_url: https://wiki.example/runbooks#"), len(alerts))
