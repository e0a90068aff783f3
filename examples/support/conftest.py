"""Runs the mock model and the payment service for the tests, and records their requests."""

import asyncio
import threading
from importlib.util import find_spec

import pytest

# The tests require the packages in requirements.txt.
collect_ignore_glob = [] if all(map(find_spec, ["fastapi", "pydantic_ai", "langchain_openai"])) else ["test_*.py"]


class Spy:
    """Wraps an ASGI app. It counts POST requests, and can withhold their responses after the app has handled them."""

    def __init__(self, app):
        self.app, self.posts, self.may_respond = app, 0, threading.Event()

    def reset(self):
        self.posts = 0
        self.may_respond.set()

    async def __call__(self, scope, receive, send):
        async def withhold(message):
            if message["type"] == "http.response.start":
                self.posts += 1
                await asyncio.to_thread(self.may_respond.wait, 120)
            await send(message)

        await self.app(scope, receive, withhold if scope.get("method") == "POST" else send)


class Services:
    """The model and the payment service."""

    def __init__(self):
        import mock_model
        import payments

        self.model, self.payments, self.orders = Spy(mock_model.app), Spy(payments.app), payments.orders

    def reset(self):
        self.model.reset()
        self.payments.reset()
        for order in self.orders.values():
            order.receipt = None


@pytest.fixture(scope="session")
def running_services():
    from mock_model import KEY
    from run import serve

    services = Services()
    with serve(services.model) as services.model_url, serve(services.payments) as payments_url:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PAYMENTS_URL", payments_url)
            patch.setenv("MOCK_KEY", KEY)
            yield services
        services.reset()


@pytest.fixture
def services(running_services):
    running_services.reset()
    return running_services
