"""Serves the mock model and the payment service of examples/support, and logs each refund request.

python support_services.py HOST PORT MODEL_KEY LOG
"""

import asyncio
import sys

import mock_model
import payments
import uvicorn
from schemas import Order

host, port, mock_model.KEY, log = sys.argv[1:]
for number in range(1000):  # every fifth refund needs an approval
    payments.orders[f"B-{number}"] = Order(id=f"B-{number}", item="mug", usd=12 if number % 5 else 480)


async def app(scope, receive, send):
    async def send_late(message):  # so that faults happen between a payment and its receipt
        if message["type"] == "http.response.start":
            await asyncio.sleep(0.5)
        await send(message)

    if not scope["path"].startswith("/orders/"):
        await mock_model.app(scope, receive, send)
    elif scope["method"] == "POST":
        with open(log, "a") as file:  # noqa: ASYNC230  one short line
            print(scope["path"].split("/")[2], file=file)
        await payments.app(scope, receive, send_late)
    else:
        await payments.app(scope, receive, send)


uvicorn.run(app, host=host, port=int(port), lifespan="off", log_level="warning")
