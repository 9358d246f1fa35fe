"""Follows a real Vendure shop with the queries of docs/databases.md, and changes the shop only through its own API.

Usage: follow_vendure.py NODE_MODULES
"""

import contextlib
import json
import os
import re
import sys
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from local_cluster import LocalCluster, ServerProcess, free_address, start_cluster, wait_until
from local_databases import PASSWORD, Connector, PostgresServer, start_database

HERE = Path(__file__).resolve().parent


class ShopSession:
    """A session with one of Vendure's GraphQL APIs."""

    def __init__(self, address: str, path: str) -> None:
        self.address = address
        self.path = path
        self.headers = {"Content-Type": "application/json"}

    def mutate(self, call: str, fields: str = "... on ErrorResult { errorCode message }") -> Any:
        body = json.dumps({"query": f"mutation {{ result: {call} {{ {fields} }} }}"})
        with contextlib.closing(HTTPConnection(self.address, timeout=120)) as connection:
            connection.request("POST", self.path, body, self.headers)
            response = connection.getresponse()
            answer = json.load(response)
        if token := response.getheader("vendure-auth-token"):
            self.headers["Authorization"] = f"Bearer {token}"
        assert "errors" not in answer and "errorCode" not in answer["data"]["result"], f"{call}: {answer}"
        return answer["data"]["result"]


def place_order(address: str, customer: str, variants: list[int]) -> None:
    shop = ShopSession(address, "/shop-api")
    for variant in variants:
        shop.mutate(f"addItemToOrder(productVariantId: {variant}, quantity: 1)")
    person = f'emailAddress: "{customer}@example.com", firstName: "{customer}", lastName: "Test"'
    shop.mutate(f"setCustomerForOrder(input: {{{person}}})")
    shop.mutate('setOrderShippingAddress(input: {streetLine1: "1 High Street", countryCode: "GB"})')
    shop.mutate("setOrderShippingMethod(shippingMethodId: [1])")
    shop.mutate('transitionOrderToState(state: "ArrangingPayment")')
    shop.mutate('addPaymentToOrder(input: {method: "standard-payment", metadata: {}})')


def listed(cluster: LocalCluster, *command: str) -> list[str]:
    return [item["id"] for item in json.loads(cluster.run_cli(*command, "-n", "100", "--output=json"))["items"]]


def check_changes(cluster: LocalCluster, connector: Connector, address: str) -> None:
    admin = ShopSession(address, "/admin-api")
    admin.mutate(f'login(username: "admin", password: "{PASSWORD}")')
    place_order(address, "ada", [1, 5])
    connector.wait_for_two()
    wait_until("the first order is counted", lambda: {"1", "5"} <= set(listed(cluster, "popular", "--filter=in_stock")))

    assert "1" not in listed(cluster, "popular", "--filter=price < 2")
    admin.mutate("updateProductVariants(input: [{id: 1, price: 199}])", "id")
    connector.wait_for_two()
    assert "1" in listed(cluster, "popular", "--filter=price < 2")
    print("A changed price shows within two polls.")

    # The one that is left is allocated to the first order.
    admin.mutate("updateProductVariants(input: [{id: 5, stockOnHand: 1, trackInventory: TRUE}])", "id")
    connector.wait_for_two()
    assert "5" not in listed(cluster, "popular", "--filter=in_stock")
    print("A sold-out variant is gone within two polls.")

    # Ada is the shop's first customer.
    assert "9" not in listed(cluster, "buy-again", "1")
    place_order(address, "ada", [9])
    connector.wait_for_two()
    assert "9" in listed(cluster, "buy-again", "1")
    print("A new order shows within two polls.")
    assert connector.metric("failed_polls_total") == connector.metric("rejected_rows_total") == 0


def main() -> None:
    items, orders = re.findall(r"```sql\n(.*?)```", (HERE / "../../docs/databases.md").read_text(), re.DOTALL)
    os.environ.update(NODE_PATH=str(Path(sys.argv[1]).resolve()), PGPASSWORD=PASSWORD, VENDURE_DISABLE_TELEMETRY="true")
    with start_database(PostgresServer) as server, start_cluster() as cluster, contextlib.ExitStack() as stack:
        address = free_address()
        ready_file = cluster.directory / "vendure-ready"
        command = ["node", HERE / "start_vendure.cjs", address.split(":")[1], server.port, ready_file]
        vendure = ServerProcess(command, cluster.directory, cluster.directory / "vendure.log", address)
        vendure.start()
        stack.callback(vendure.kill)
        wait_until("Vendure has its catalog", lambda: vendure.check_running() or ready_file.exists())
        with Connector(cluster, server, f"--items-query={items}", f"--events-query={orders}") as connector:
            check_changes(cluster, connector, address)


if __name__ == "__main__":
    main()
