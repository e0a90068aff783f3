"""A session's settings: its model, reasoning effort and plan mode. Each agent names them differently."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import acp
from acp import schema
from acp.client.connection import ClientSideConnection

from lending.coding.acp.process import TurnFailed
from zenmesh.coding.presets.preset import PLAIN_ACP, Dialect

PLAN = "plan"
_CATEGORIES = {"model": "model", "effort": "thought_level", "mode": "mode"}

Opened = schema.NewSessionResponse | schema.LoadSessionResponse | schema.ResumeSessionResponse
Option = schema.SessionConfigOptionSelect


class Options:
    """The session settings that the agent last reported.

    If `usual_mode` is set, it is used in place of the agent's default mode whenever plan mode is off.
    """

    def __init__(
        self,
        connection: ClientSideConnection,
        session: str,
        opened: Opened,
        usual_mode: str,
        dialect: Dialect = PLAIN_ACP,
    ) -> None:
        self._dialect = dialect
        self._connection, self._session, self._usual_mode = connection, session, usual_mode
        self._modes = [mode.id for mode in opened.modes.available_modes] if opened.modes else []
        self._mode = opened.modes.current_mode_id if opened.modes else ""
        self._options: list[Option] = []
        self._take_all(opened.config_options)

    def take(self, update: object) -> None:
        """Apply a change of settings that the agent reports."""
        match update:
            case schema.ConfigOptionUpdate(config_options=options):
                self._take_all(options)
            case schema.CurrentModeUpdate(current_mode_id=mode):
                self._mode = mode

    @property
    def plans(self) -> bool:
        """Whether the session is in plan mode."""
        return PLAN in (self._mode, self.value(self._dialect.plan_option))

    def value(self, name: str) -> str:
        """Return the current value of the session option `name`, or "" if the agent has no such option."""
        option = self._find(name)
        return option.current_value if option else ""

    async def choose(self, name: str, value: str) -> None:
        """Set the session option `name` (the model or the reasoning effort) to `value`. Raises TurnFailed."""
        option = self._find(name)
        if option is None:
            raise TurnFailed(
                f"this agent does not support selecting the {name}" + " with this model" * (name == "effort")
            )
        offered = _values(option)
        spelled = next((one for one in offered if value in (one, one.partition("/")[2])), value)  # PROVIDER/MODEL
        try:
            await self._set(option, spelled)
        except acp.RequestError:
            raise TurnFailed(f"unknown {name} {value} for this agent: expected {' or '.join(offered)}") from None

    async def set_planning(self, plans: bool) -> None:
        """Enter or leave plan mode. Raises TurnFailed."""
        option = self._find(self._dialect.plan_option) or (None if self._modes else self._find("mode"))
        modes = _values(option) if option else self._modes
        if plans and PLAN not in modes:
            raise TurnFailed("this agent does not support plan mode")
        if plans:
            mode = PLAN
        elif not (mode := self._usual_mode) and self.plans:
            others = [one for one in modes if one != PLAN]
            mode = self._dialect.after_plan if self._dialect.after_plan in others else next(iter(others), "")
        if mode and option:
            await self._set(option, mode)
        elif mode:  # set it even if unchanged, because an agent may not report its mode changes
            await self._connection.set_session_mode(session_id=self._session, mode_id=mode)
            self._mode = mode

    async def _set(self, option: Option, value: str) -> None:
        if option.current_value != value:
            answer = await self._connection.set_config_option(option.id, self._session, value)
            self._take_all(answer.config_options)

    def _find(self, name: str) -> Option | None:
        by_kind = (option for option in self._options if name in _CATEGORIES and option.category == _CATEGORIES[name])
        return next((option for option in self._options if option.id == name), None) or next(by_kind, None)

    def _take_all(self, options: Sequence[Any] | None) -> None:
        self._options = [option for option in options or () if isinstance(option, Option)]
        self._mode = self.value("mode") or self._mode


def _values(option: Option) -> list[str]:
    groups = (getattr(one, "options", [one]) for one in option.options)
    return [one.value for group in groups for one in group]
