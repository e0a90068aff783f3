"""Generates the scenarios in which users chat in sessions, under random faults."""

from __future__ import annotations

from chaos.scenarios.actions import Chat
from chaos.scenarios.generator import generate
from chaos.scenarios.scenario import Scenario
from chaos.scenarios.shared_tasks import shared_tasks
from wire.rng import Rng

NAME, SHARED = "sessions", "shared-sessions"
_CHAT_EVERY_S = 4


def sessions(seed: int, swarms: int, faults_s: int) -> Scenario:
    return _with_chats(generate(seed, swarms, faults_s=faults_s, agents=True))


def shared_sessions(seed: int, swarms: int, faults_s: int) -> Scenario:
    return _with_chats(shared_tasks(seed, swarms, faults_s, all_vote=True))


def _with_chats(scenario: Scenario) -> Scenario:
    rng = Rng(scenario.seed).split(NAME)
    return scenario.with_actions(
        Chat(
            at_ms=rng.randbelow(scenario.faults_s * 1_000),
            host=rng.choice(list(scenario.hosts)),
            count=2 + rng.randbelow(6),
            every_ms=1 + rng.randbelow(rng.choice([50, 1_000, 4_000])),
            takes_ms=rng.randbelow(rng.choice([100, 2_000])),
            interrupts=not rng.randbelow(3),
        )
        for _ in range(scenario.faults_s // _CHAT_EVERY_S)
    )
