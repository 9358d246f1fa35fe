"""Sends the calls of one shopper after another through an unchanged Python SDK, until standard input is closed.

Usage: shoppers.py SDK URL WRITE_KEY. It then prints the number of shoppers and the SDK's errors as JSON.
"""

import json
import select
import sys

PAUSE_SECONDS = 0.2


def create_client(sdk, url, write_key, on_error):
    if sdk == "segment-python":
        from segment.analytics import Client
    else:
        from rudderstack.analytics import Client
    return Client(write_key, host=url, on_error=on_error)


def send_shopper(client, user_id):
    visitor = f"visitor-{user_id}"
    products = [{"product_id": "lamp", "price": 40}, {"product_id": "bulb", "price": 4.5, "quantity": 2}]
    # The SDKs write this tax as NaN, which is not JSON.
    order = {"order_id": f"order-{user_id}", "products": products, "tax": float("nan")}
    client.page(anonymous_id=visitor, name="Home")
    client.track(anonymous_id=visitor, event="Product Viewed", properties={"product_id": "lamp"})
    client.identify(user_id=user_id, anonymous_id=visitor, traits={"plan": "pro", "email": "ann@shop.example"})
    client.track(user_id=user_id, event="Product Added", properties={"product_id": "lamp"})
    client.track(user_id=user_id, event="Order Completed", properties=order)


def main():
    sdk, url, write_key = sys.argv[1:]
    errors = []
    client = create_client(sdk, url, write_key, lambda error, _batch: errors.append(str(error)))
    shopper_count = 0
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        send_shopper(client, f"{sdk}-{shopper_count}")
        shopper_count += 1
    client.flush()
    print(json.dumps({"shoppers": shopper_count, "errors": errors}))


if __name__ == "__main__":
    main()
