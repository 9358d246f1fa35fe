"""Generates clients for Go, Java and PHP with the commands of clients/README.md, and tests them against a cluster.

Run it with `make test-generated-clients`. The cluster requires TLS and API keys, and one of its three nodes is dead.
"""

import contextlib
import http.server
import importlib.resources
import json
import math
import os
import re
import shlex
import shutil
import subprocess
import threading
import unittest
import uuid
import zipfile
from pathlib import Path

import response_samples
import shop
from local_cluster import start_cluster, wait_until
from node_client import NodeClient

REPOSITORY = Path(__file__).resolve().parents[2]
DECODERS = REPOSITORY / "chaos-tests/openapi/decoders"
BUILD_DIRECTORY = REPOSITORY / "target/generated-clients"
GENERATOR_JAR = importlib.resources.files("openapi_generator_cli") / "openapi-generator.jar"
# These programs end before the optimising compiler would pay off.
QUICK_JVM = "-XX:TieredStopAtLevel=1"


def setUpModule():
    global cluster, schemas, samples
    cluster = unittest.enterModuleContext(start_cluster(node_count=3, is_secure=True))
    client = NodeClient(cluster.url(), cluster.key, cluster.ca_file)
    unittest.addModuleCleanup(client.connection.close)
    document = client.call("GET", "/v1/openapi.json")
    schemas = document["components"]["schemas"]
    shutil.rmtree(BUILD_DIRECTORY, ignore_errors=True)
    shutil.copytree(REPOSITORY / "clients/examples", BUILD_DIRECTORY, ignore=shutil.ignore_patterns("docent"))
    (BUILD_DIRECTORY / "openapi.json").write_text(json.dumps(document))

    shop.create(client)
    client.call("POST", "/v1/collections", {"name": "other"})
    samples = response_samples.collect(client, document)
    cluster.run_cli("status", "--wait")
    cluster.node_processes[2].kill()
    wait_until("the other nodes take all writes", lambda: takes_writes(client))


def takes_writes(client):
    events = [{"event_id": "probe", "user_id": f"probe-{number}", "item_id": shop.ITEMS[0]} for number in range(200)]
    reply = client.send("POST", "/v1/events", {"events": events})
    return reply.status == 200 and not any("error" in result for result in reply.body["results"])


def run(command, directory, input_text=None):
    """Returns the standard output of a command, which must succeed."""
    result = subprocess.run(command, cwd=directory, input=input_text, capture_output=True, encoding="utf-8")
    if result.returncode != 0:
        raise RuntimeError(f"{command[0]} failed:\n{result.stdout[-4_000:]}{result.stderr[:4_000]}")
    return result.stdout


class FaultyProxy(http.server.BaseHTTPRequestHandler):
    """Stands before a live node, and records the batches of events. The first segment of the path names the fault."""

    def do_POST(self):
        _, fault, path = self.path.split("/", 2)
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if path == "v1/events":
            self.server.batches.append(body["events"])
        if fault == "unavailable":
            self.respond(503, b"<html>No server is available.</html>")
        elif fault == "second-event-fails" and path == "v1/events":
            reply = self.forward(path, {"events": body["events"][:1]})
            reply.body["results"].append({"outcome": "rejected", "error": {"kind": "overloaded", "message": "busy"}})
            self.respond(200, json.dumps(reply.body).encode())
        else:
            reply = self.forward(path, body)
            if fault != "lost-response":
                self.respond(reply.status, json.dumps(reply.body).encode(), is_cut_off=fault == "cut-response")

    def forward(self, path, body):
        client = NodeClient(cluster.url(), self.headers["Authorization"].removeprefix("Bearer "), cluster.ca_file)
        with contextlib.closing(client.connection):
            return client.send("POST", f"/{path}", body)

    def respond(self, status, content, is_cut_off=False):
        self.send_response(status)
        self.send_header("Content-Type", "text/html" if content.startswith(b"<") else "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content[:10] if is_cut_off else content)

    def log_message(self, *arguments):
        pass


class GeneratedClientTests:
    """The tests of one `language`. Its `build` sets the commands `example` and `decoder`."""

    @classmethod
    def setUpClass(cls):
        guide = (REPOSITORY / "clients/README.md").read_text()
        arguments = re.search(rf"^openapi-generator-cli (generate .* -g {cls.language} .*)", guide, re.MULTILINE)[1]
        log = run(["java", QUICK_JVM, "-jar", GENERATOR_JAR, *shlex.split(arguments)], BUILD_DIRECTORY)
        errors = re.findall(r"\] ERROR .*", log)
        assert not errors, errors
        cls.directory = BUILD_DIRECTORY / cls.language
        cls.build()

    def setUp(self):
        self.user_id = uuid.uuid4().hex
        self.proxy = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), FaultyProxy))
        self.proxy.batches = []
        threading.Thread(target=self.proxy.serve_forever).start()
        self.addCleanup(self.proxy.shutdown)

    def proxy_url(self, fault):
        return f"http://127.0.0.1:{self.proxy.server_port}/{fault}"

    def run_example(self, urls, **variables):
        environment = {"PATH": os.environ["PATH"], "SSL_CERT_FILE": cluster.ca_file}
        environment |= {"DOCENT_URLS": ",".join(urls), "DOCENT_KEY": cluster.key, **variables}
        command = [*self.example, self.user_id]
        return subprocess.run(command, cwd=self.directory, env=environment, capture_output=True, text=True)

    def stored_items(self, collection="default"):
        events = cluster.call("GET", f"/v1/users/{self.user_id}/events?collection={collection}")["events"]
        return sorted(event["item_id"] for event in events)

    def test_a_dead_node_and_lost_responses_neither_lose_nor_repeat_an_event(self):
        faults = ["unavailable", "second-event-fails", "lost-response", "cut-response"]
        # All remaining attempts go to live nodes, because on a busy machine one of them may time out.
        live_urls = [cluster.url(1), cluster.url(0), cluster.url(1)]
        result = self.run_example([cluster.url(2), *map(self.proxy_url, faults), *live_urls])
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertRegex(result.stdout, r"^(event duplicate\n){2}(item \S+\n){5}$")
        self.assertEqual(self.stored_items(), ["sencha", "teapot"])
        self.assertGreaterEqual(len(self.proxy.batches), len(faults))
        for batch in self.proxy.batches:
            self.assertEqual(batch, self.proxy.batches[0])
            self.assertTrue(all(event["timestamp"] for event in batch))

    def test_events_go_to_the_named_collection(self):
        result = self.run_example([cluster.url()], DOCENT_COLLECTION="other")
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertEqual(self.stored_items("other"), ["sencha", "teapot"])
        self.assertEqual(self.stored_items(), [])

    def test_a_wrong_key_is_reported_and_not_retried(self):
        result = self.run_example([self.proxy_url("none")], DOCENT_KEY="wrong")
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("unauthenticated", result.stderr)
        self.assertEqual(len(self.proxy.batches), 1)

    def test_an_invalid_event_is_reported_and_not_retried(self):
        self.user_id = "x" * 300
        result = self.run_example([self.proxy_url("none")])
        self.assertEqual(result.stdout.count("event rejected"), 2, result.stderr)
        self.assertEqual(result.stderr.count("not stored: "), 2)
        self.assertEqual(len(self.proxy.batches), 1)

    def test_responses_are_decoded_without_loss(self):
        self.assert_decodes(samples)

    def test_responses_of_a_later_release_are_decoded(self):
        changed = [(name, response_samples.from_later_release(body, schemas[name], schemas)) for name, body in samples]
        self.assert_decodes(changed)

    def assert_decodes(self, responses):
        self.assertGreater(len(responses), 40)
        output = run(self.decoder, self.directory, "".join(f"{name} {json.dumps(body)}\n" for name, body in responses))
        for (name, body), line in zip(responses, output.splitlines(), strict=True):
            with self.subTest(name):
                self.assert_preserves(body, json.loads(line), name)

    def assert_preserves(self, sent, decoded, location):
        """Compares JSON values, but not how a language writes what is empty, a fraction or the time zone UTC."""
        if sent in (None, []):
            self.assertFalse(decoded, location)
        elif isinstance(sent, dict):
            for name in sent.keys() - {"new_field"}:
                self.assert_preserves(sent[name], decoded.get(name), f"{location}.{name}")
        elif isinstance(sent, list):
            for sent_entry, decoded_entry in zip(sent, decoded, strict=True):
                self.assert_preserves(sent_entry, decoded_entry, f"{location}[]")
        elif isinstance(sent, float):
            self.assertTrue(math.isclose(sent, decoded, rel_tol=1e-6), f"{location}: {sent} became {decoded}")
        elif sent == response_samples.TIME:
            self.assertEqual(sent, decoded.replace("+00:00", "Z"), location)
        else:
            self.assertEqual(sent, decoded, location)


class GoTests(GeneratedClientTests, unittest.TestCase):
    language = "go"

    @classmethod
    def build(cls):
        for program, source in [("example", "main.go"), ("decode", DECODERS / "decode.go")]:
            run(["go", "build", "-buildvcs=false", "-o", program, source], cls.directory)
        cls.example = ["./example"]
        cls.decoder = ["./decode"]

    def test_only_values_of_several_types_are_untyped(self):
        source = "".join(path.read_text() for path in self.directory.glob("docent/model_*.go"))
        self.assertEqual(set(re.findall(r"(\w+) (?:\[\])?interface{} `json", source)), {"Batch", "Hides"})


class JavaTests(GeneratedClientTests, unittest.TestCase):
    language = "java"

    @classmethod
    def build(cls):
        # The client needs Jackson's module for java.time, which Debian lacks. The generator contains all of Jackson.
        with zipfile.ZipFile(GENERATOR_JAR) as jar:
            jackson = [name for name in jar.namelist() if name.startswith("com/fasterxml/jackson/")]
            jar.extractall(cls.directory / "classes", jackson)
        class_path = "classes:/usr/share/java/jsr305.jar:/usr/share/java/geronimo-annotation-1.3-spec.jar"
        sources = [*cls.directory.glob("docent/src/main/**/*.java"), "Example.java", DECODERS / "Decode.java"]
        flags = [f"-J{QUICK_JVM}", "-encoding", "UTF-8", "-cp", class_path, "-d", "classes"]
        run(["javac", *flags, *sources], cls.directory)

        store = ["-keystore", "trust.p12", "-storepass", "changeit"]
        run(["keytool", "-importcert", "-noprompt", "-file", cluster.ca_file, *store], cls.directory)
        trust = ["-Djavax.net.ssl.trustStore=trust.p12", "-Djavax.net.ssl.trustStorePassword=changeit"]
        cls.example = ["java", QUICK_JVM, "-cp", class_path, *trust, "Example"]
        cls.decoder = ["java", QUICK_JVM, "-cp", class_path, "Decode"]


class PhpTests(GeneratedClientTests, unittest.TestCase):
    language = "php"

    @classmethod
    def build(cls):
        (cls.directory / "docent/vendor").mkdir()
        shutil.copy(DECODERS / "autoload.php", cls.directory / "docent/vendor")
        cls.example = ["php", "-d", f"curl.cainfo={cluster.ca_file}", "example.php"]
        cls.decoder = ["php", DECODERS / "decode.php"]


if __name__ == "__main__":
    unittest.main()
