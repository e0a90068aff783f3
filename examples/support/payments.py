"""A stand-in for a payment service, with its orders in memory. It does not use zenmesh."""

import secrets

from fastapi import FastAPI, HTTPException
from schemas import Order

app = FastAPI()
orders = {
    "A-1": Order(id="A-1", item="mug", usd="12.00"),
    "A-2": Order(id="A-2", item="espresso machine", usd="480.00"),
}


@app.get("/orders/{order_id}")
async def get_order(order_id: str) -> Order:
    if order_id not in orders:
        raise HTTPException(404, f"there is no order {order_id}")
    return orders[order_id]


@app.post("/orders/{order_id}/refund")
async def refund(order_id: str) -> str:
    """Refund an order in full, and return the receipt. This is idempotent: two tickets may name the same order."""
    order = await get_order(order_id)
    order.receipt = order.receipt or f"R-{secrets.token_hex(3)}"
    return order.receipt
