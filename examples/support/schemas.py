"""The data that the front end, the agents and the payment service exchange."""

from decimal import Decimal
from typing import Annotated

from pydantic import BaseModel, Field

Id = Annotated[str, Field(pattern=r"^[A-Za-z0-9-]{1,64}$")]


class Ticket(BaseModel):
    """A customer's message. Tickets with the same `chat` form one conversation."""

    id: Id
    chat: Id
    text: str = Field(min_length=1, max_length=4000)


class Complaint(BaseModel):
    """What is wrong with an order."""

    order_id: Id
    problem: str


class Claim(BaseModel):
    """A request to replace a damaged item. It comes with a photo."""

    id: Id
    item: str = Field(max_length=100)
    problem: str = Field(min_length=1, max_length=4000)


class Order(BaseModel):
    """An order in the payment service. It has a receipt once it has been refunded."""

    id: Id
    item: str
    usd: Decimal
    receipt: str | None = None
