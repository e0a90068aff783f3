"""Okapi, a made-up coding agent. The conformance test adds this file, and no other, to a copy of the source."""

from zenmesh.coding.presets.preset import Ability, Dialect, Places, Preset

PRESET = Preset(
    title="Okapi",
    command=("okapi",),
    package="okapi",
    version="1.0.0",
    node=20,
    apis=("openai",),
    choose=lambda terms: {"OKAPI_SERVER": "$url", "OKAPI_MODEL": "$model"},
    needs_model=True,
    shell_tools={"run": lambda command: {"script": command}},
    abilities=(Ability.PLAN, Ability.MODEL),
    dialect=Dialect(saves_each_turn=True, rewinds=True, noise=r"\[hums\]", answer_is_plan=True),
    personal=Places(instructions=".okapi/RULES.md", skills=".okapi/skills", subagents=".okapi/herd", commands=""),
)
