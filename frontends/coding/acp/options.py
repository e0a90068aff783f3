"""Session options: the lender, the mode, and the task settings that an editor can change.

If an option is not set, the node or the lender chooses its value.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from acp import schema

from frontends.coding.acp.markdown import label
from zenmesh import Client, Rejected, UsageError
from zenmesh.client.submission import as_list
from zenmesh.coding.conversation.offers import Offer, coding_offers
from zenmesh.common.policy import allowed_text
from zenmesh.common.settings import offered_by

DEFAULT, PLAN = "default", "plan"
MODES = {
    DEFAULT: ("Work", "The agent edits its own copy. You review the changes before they are applied to your files."),
    PLAN: ("Plan", "The agent makes no changes until you approve its plan."),
}
CAPS = {setting.name: setting for setting in offered_by("editor") if setting.bounds}  # in dollars
_DOLLARS = ("0.5", "1", "2", "5", "10", "20", "50", "100")  # editors only support choosing from a list


class Options:
    """The options of an editor session. `chosen` maps each option's name to its selected value.

    The value of the `lender` option is `TYPE@SWARM`, or just `TYPE` to allow any swarm. If `chosen` has a
    `project`, that project determines the lender until the user selects another one.
    """

    def __init__(self, chosen: dict[str, str]) -> None:
        self.chosen = chosen
        self.defaults: Mapping[str, Any] = {}  # from the user's settings file
        self.offers: Sequence[Offer] = ()
        self._allowed: Sequence[str] | None = None  # the types that the policy allows, if no agent is offered
        self._refusal = "no swarm is offering you a coding agent"  # `look` adds which teammates to ask
        self._only_answers = False  # True if the selected project does not accept changes
        self.fixed_type: str | None = None  # the type of the conversation, once it has begun

    @property
    def mode(self) -> str:
        return self.chosen.get("mode", DEFAULT)

    @property
    def type(self) -> str | None:
        """The selected agent type. If none is selected and only one type is offered, that type is used."""
        types = {offer.type for offer in self.offers if self._admits(offer)}
        named = self.fixed_type or self.chosen.get("lender", "").partition("@")[0] or self.defaults.get("type")
        return named or (types.pop() if len(types) == 1 else None)

    @property
    def _swarm(self) -> str:
        return self.chosen.get("lender", "").partition("@")[2]

    def look(self, client: Client) -> None:
        """Fetch the available coding agents from the node, and store them in `offers`.

        The selected type is looked up by name if it is missing, since it need not be a known coding agent.
        """
        if (name := self.chosen.get("project")) and self.fixed_type is None:
            project = client.project(name)
            self.chosen["lender"] = f"{project['type']}@{project['owner']}"
            self._only_answers = not project["takes_changes"]
        offers: list[Offer] = []
        try:
            offers += coding_offers(client, with_untrusted=True)
        except Rejected as error:
            self._refusal = str(error)
        if self.type is not None and all(offer.type != self.type for offer in offers):
            with suppress(Rejected):
                offers += coding_offers(client, self.type, with_untrusted=True)
        self.offers = offers
        self._allowed = None if offers else client.agents().get("allowed_types")

    def problem(self) -> str | None:
        """Return the reason that the first turn cannot be sent, or None if it can."""
        if self.matching():
            return None
        if not self.offers and self._allowed is not None:
            return f"no coding agent is available: {allowed_text(self._allowed)}"
        if not self.offers:
            return self._refusal
        offered = ", ".join(sorted({f"{offer.type} from {offer.swarm}" for offer in self.offers}))
        if self._lender() == "@":
            return f"choose a lender, or start `zenmesh acp` with `--type`. Available: {offered}"
        lenders = " or ".join(self._swarms) or "any swarm"
        return f"{self.type or 'a coding agent'} is not available from {lenders}. Available: {offered}"

    def for_turn(self) -> dict[str, Any]:
        """Return the selected options as keyword arguments for `Client.submit`."""
        values = {one.name: (one.type, self.chosen.get(one.name)) for one in offered_by("editor")}
        values["to"] = str, self._swarm
        options = {name: type_(value) for name, (type_, value) in values.items() if value and value != DEFAULT}
        return options | {"read_only": True} if self._only_answers else options

    def choose(self, name: str, value: object) -> None:
        """Set an option. Raises UsageError for an unknown option or value.

        Changing the lender resets the model and effort if the new lender does not offer them.
        """
        values = self._values()
        if name not in values:
            raise UsageError(f"unknown option {name}; expected one of: {', '.join(values)}")
        if not isinstance(value, str) or value not in values[name]:
            raise UsageError(f"invalid value {value} for {name}; expected one of: {', '.join(values[name])}")
        if name == "lender" and value != self._lender():
            self.chosen.pop("project", None)
            self._only_answers = False
        self.chosen[name] = value
        for other in ("model", "effort") if name == "lender" else ():
            if self.chosen.get(other) not in self._offered(f"{other}s"):
                self.chosen.pop(other, None)

    def listed(self) -> list[Any]:
        """Return the session's options in the ACP format that the editor displays."""
        categories = {"mode": "mode", "model": "model", "effort": "thought_level"}
        return [
            schema.SessionConfigOptionSelect(
                id=name,
                name=name.replace("_", " ").capitalize().replace("usd", "USD"),
                description=CAPS[name].help if name in CAPS else None,
                category=categories.get(name),
                current_value=self._lender() if name == "lender" else self.chosen.get(name, DEFAULT),
                options=[
                    schema.SessionConfigSelectOption(value=value, name=label(title), description=about or None)
                    for value, (title, about) in values.items()
                ],
            )
            for name, values in self._values().items()
        ]

    def modes(self) -> schema.SessionModeState:
        """Return the session modes, for editors that do not support options."""
        modes = [schema.SessionMode(id=id_, name=name, description=about) for id_, (name, about) in MODES.items()]
        return schema.SessionModeState(current_mode_id=self.mode, available_modes=modes)

    def _lender(self) -> str:
        return f"{self.type or ''}{'@' * bool(self._swarm)}{self._swarm}" or "@"

    def matching(self) -> list[Offer]:
        return [one for one in self.offers if one.type == self.type and self._admits(one)]

    def _admits(self, offer: Offer) -> bool:
        return not self._swarms or offer.swarm in self._swarms

    @property
    def _swarms(self) -> list[str]:
        return as_list(self._swarm or (None if self.fixed_type else self.defaults.get("to")))

    def _offered(self, field: str) -> list[str]:
        return [value for offer in self.matching() for value in getattr(offer, field)]

    def _values(self) -> dict[str, dict[str, tuple[str, str]]]:
        lenders = {self._lender(): (self._lender().replace("@", " from ") if self.type else "Choose a lender", "")}
        for offer in self.offers:
            if self.fixed_type in (None, type_ := offer.type):
                lenders[type_] = f"{type_} from {' or '.join(as_list(self.defaults.get('to'))) or 'any swarm'}", ""
                lenders[f"{type_}@{offer.swarm}"] = f"{type_} from {offer.swarm}", label(offer.preset)
        values = {"lender": dict(sorted(lenders.items())), "mode": dict(MODES)}
        for name in ("model", "effort"):
            now = self.chosen.get(name, DEFAULT)
            # A choice applies to the rest of the conversation, so the default cannot be restored.
            first = {DEFAULT: (f"Default {name}", "")} if now == DEFAULT or self.fixed_type is None else {}
            if named := [one for one in (*self._offered(f"{name}s"), now) if one != DEFAULT]:
                values[name] = first | {one: (one, "") for one in named}
        for name in CAPS:
            now = self.chosen.get(name, DEFAULT)
            usual = f"${self.defaults[name]:g} (your settings)" if name in self.defaults else "No limit"
            first = {DEFAULT: (usual, "")} if now == DEFAULT or self.fixed_type is None else {}
            values[name] = first | {one: (f"${one}", "") for one in sorted({*_DOLLARS, now} - {DEFAULT}, key=float)}
        return values
