"""Applies a pool's and its gateway's settings to the pool's preset. The presets are in `zenmesh.coding.presets`."""

from __future__ import annotations

from lending.gateway.addresses import lacks_betas
from lending.gateway.apis import APIS, PLACEHOLDER_KEY
from lending.gateway.timeouts import AGENT_SILENCE_S
from lending.protocol.effects.agent_io import Pool, efforts_of
from zenmesh.coding.presets.preset import Environment, PoolSettings, Preset


def variables_of(preset: Preset, pool: Pool) -> Environment:
    """Return the environment variables that configure a preset's coding agent for `pool`.

    The values may contain the placeholders $url and $model.
    """
    terms = PoolSettings(
        models=pool.models,
        model_api=pool.model_api,
        efforts=efforts_of(pool),
        context_window=pool.context_window,
        max_duration_s=pool.max_duration_s,
        at_vendor=pool.model_api in APIS and APIS[pool.model_api].is_vendor(pool.model_url),
        lacks_betas=lacks_betas(pool.model_url),
        key=PLACEHOLDER_KEY,
        silence_ms=AGENT_SILENCE_S * 1000,
    )
    return {**preset.environment, **preset.choose(terms)}
