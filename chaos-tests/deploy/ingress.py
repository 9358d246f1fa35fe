"""A real Traefik, which serves the chart's ingress at the router's address, and a web page that calls it."""

import json
import os
import pathlib
import subprocess

from network import ROUTER_ADDRESS
from support import RUN_DIR, run, start_daemon
from traffic import ApiClient

PUBLIC_NAME = "docent.shop.example"
PAGE_ORIGIN = "https://shop.example"


def start_traefik(directory):
    """Starts Traefik, and writes a certificate for `PUBLIC_NAME` to public.crt and public.key in `directory`."""
    request = ["openssl", "req", "-x509", "-noenc"]
    authority = ["-keyout", "public-ca.key", "-out", "public-ca.crt", "-addext", "keyUsage=keyCertSign"]
    run(*request, "-subj", "/CN=ca", *authority, cwd=directory)
    leaf = ["-keyout", "public.key", "-out", "public.crt", "-CA", "public-ca.crt", "-CAkey", "public-ca.key"]
    leaf += ["-addext", f"subjectAltName=DNS:{PUBLIC_NAME}", "-addext", "basicConstraints=CA:FALSE"]
    run(*request, "-subj", "/CN=shop", *leaf, cwd=directory)

    # Only the tests' own mount namespace sees this file.
    hosts_file = RUN_DIR / "hosts"
    hosts_file.write_text(f"{pathlib.Path('/etc/hosts').read_text()}\n{ROUTER_ADDRESS} {PUBLIC_NAME}\n")
    run("mount", "--bind", hosts_file, "/etc/hosts")
    options = [f"--entryPoints.websecure.address={ROUTER_ADDRESS}:443", "--providers.kubernetesCRD"]
    start_daemon("traefik", "traefik", *options, "--global.checkNewVersion=false", "--log.level=INFO")


def public_client(directory, key):
    return ApiClient(PUBLIC_NAME, 443, directory / "public-ca.crt", key, origin=PAGE_ORIGIN)


def production_check(directory, client):
    """Returns the outcome of each step of `docent check`, which calls the cluster as `client` does."""
    variables = {"DOCENT_KEY": client.key, "SSL_CERT_FILE": str(directory / "public-ca.crt")}
    connection = [f"--node={client.host}:{client.port}", f"--ca-file={client.ca_file}"]
    command = ["docent", "check", f"--public-url=https://{PUBLIC_NAME}", "--output=json", *connection]
    # The status is 1 as long as any step is missing.
    result = subprocess.run(command, env=os.environ | variables, stdout=subprocess.PIPE)
    return {step["name"]: step["outcome"] for step in json.loads(result.stdout)["results"]}
