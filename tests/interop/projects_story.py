"""Bob's agent asks Alice's project, and requests a change there: the README's first story, on three nodes.

Carol lends Claude Code to Bob, and Codex works on Alice's API. Only the two models are scripted. Each takes its facts
from its request, so a fact that zenmesh fails to carry breaks the story.
"""

from __future__ import annotations

import re
import shlex
from contextlib import ExitStack
from pathlib import Path

from tests.support import npm
from tests.support.agent_scripts import use
from tests.support.coding import KEY, TURN_S, lend, repository, typed
from tests.support.documents import documents
from tests.support.processes import Federation
from tests.support.scripted_model import Call, Say, ScriptedModel, Shell
from tests.support.terminal import Terminal

(README,) = (one for one in documents() if one.name == "README.md")
(BLOCK,) = (block for block in README.blocks() if "projects_story.py" in (block.reason or ""))
LEND, CHAT, REVIEW, ACCEPT = (shlex.split(command.text)[1:] for command in BLOCK.commands())

API = {
    ".zenmesh.toml": 'check = "python3 -B orders.py"\n',
    "orders.py": '''\
def get_order(number):
    """GET /orders/ID returns id and total, in cents."""
    order = {"id": number, "total": 1250}
    return order
''',
}
SHOP = {
    "receipt.py": "def price(order):\n    return str(order['total'])\n",
    "test_receipt.py": """\
from orders import get_order
from receipt import price

def test_price():
    assert price(get_order(7)) == "12.50 EUR"
""",
}
PROMPT = "show each order's price with its currency"
QUESTION = "What does the API return for an order?"
REQUEST = "Add the currency to each order."
COMMENT = "Call it currency_code."
FINISH = "finish the receipt"


def found(pattern, text):
    """Return the last match in a model's request, or words that break the story."""
    return ["NOT TOLD", *re.findall(pattern, text)][-1]


def set_field(name):
    return Shell(f"""sed -i '/order\\["/d; /return order/i\\    order["{name}"] = "EUR"' orders.py""")


def finish_receipt(request):
    field = found(r'\+ +order\[\\*"(\w+)', request.text)  # in the diff of the accepted change
    price = f"""f"{{order['total'] / 100:.2f}} {{order['{field}']}}\""""
    return Call("Edit", {"file_path": "receipt.py", "old_string": "str(order['total'])", "new_string": price})


class Story(ExitStack):
    """The nodes, the repositories, the models and Bob's chat. Call the methods in their order."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.her_model, self.his_model = (self.enter_context(ScriptedModel(KEY)) for _ in range(2))
        self.federation = self.enter_context(Federation(directory))
        self.directory = directory

    def lend_agents(self, shop_files):
        self.alice, self.bob, self.carol = self.federation.form("alice", "bob", "carol")
        self.api = repository(self.directory / "api", API)
        self.shop = repository(Path(f"{self.bob.directory}.user", "shop"), shop_files)
        words = [word for word in LEND[1:] if word not in ("--install", "--key-file", "~/model.key")]
        options = [self.api if word == "~/api" else word for word in words]
        lend(self.alice, self.her_model, *options, path=npm.coding_agents())
        lend(self.carol, self.his_model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        for type_ in "api-dev", "coder":
            self.bob.wait_offered(type_)

    def ask_and_request(self, *first_steps):
        """Bob's agent takes `first_steps`, asks how the API works, and requests the field. Bob says yes."""
        fact = r"GET /orders/ID returns [\w ,]+\."
        self.her_model.on(QUESTION, Shell("cat orders.py"), lambda request: Say(found(fact, request.results[-1])))
        self.her_model.on(REQUEST, set_field("currency"), Say("Each order has its currency."))
        self.his_model.on(
            PROMPT,
            *first_steps,
            use("projects"),
            lambda request: use("ask", project=found(r"alice/\w+", request.results[-1]), question=QUESTION)(request),
            use("request_change", project="alice/api", request=REQUEST),
            Say("The API has no currency. I will continue when Alice has decided."),
        )
        self.chat = self.enter_context(Terminal(self.bob, self.shop, *CHAT, PROMPT, columns=104, lines=100))
        self.chat.shows("Allow the agent to request this change")
        self.chat.shows("❯ 1. No")  # an earlier line would go to the agent
        self.before_yes = self.alice.call("lent/list")
        self.chat.enter("y")
        self.chat.shows("when Alice has decided")

    def send_back(self):
        self.her_model.on(COMMENT, set_field("currency_code"), Say("I renamed it."))
        typed(self.alice, "review", "send-back", self._review(1), "--comment", COMMENT)
        self.chat.shows(COMMENT)

    def accept(self, round_):
        review = self._review(round_)
        typed(self.alice, *(review if word == "ID" else word for word in ACCEPT))
        self.chat.shows("alice accepted")

    def finish(self):
        self.his_model.on(
            FINISH, Call("Read", {"file_path": "receipt.py"}), finish_receipt, Say("The receipt shows the currency.")
        )
        self.chat.is_idle()
        self.chat.enter(FINISH)
        self.chat.shows("1 file to apply")
        self.chat.is_idle()

    def _review(self, round_):
        """Wait until Alice has the review of this round, and Bob's chat says so. Return its id."""
        self.chat.shows("awaiting review", round_)
        self.alice.wait_until(lambda status: status["reviews"] == 1, "a review", TURN_S)
        return typed(self.alice, *REVIEW, "--json").json["reviews"][0]["id"]
