"""Snapshots of an idle world: a slow setup runs once, and every test gets its own copy.

An image is a pickle that includes closures, because timers and messages in flight are closures. Classes, modules and
plain functions are shared. The `anchors` are the root objects: a restore changes them in place.

image = Image.of(anchors)                 # capture their current state
image.restore(others)                     # copy that state into other anchors of the same kind
once(sim.found, anchors)                  # run it, or restore its cached result for the same state
cached(build)(*arguments)                 # build a world, or copy the one that was built from the same arguments
"""

from __future__ import annotations

import io
import pickle
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import wraps
from types import CellType, CodeType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, ClassVar, ParamSpec, TypeVar

from lending.storage.chunks import ChunkStore

# Objects of other test modules cannot be part of an image.
WORLD = {f"tests.support.{name}" for name in ("small_world", "small_swarms", "simulated_agents", "images")}
_NO_IMAGE = (pickle.PicklingError, TypeError, AttributeError, ValueError, RecursionError)

_Arguments = ParamSpec("_Arguments")
_Built = TypeVar("_Built")


@dataclass(frozen=True, slots=True)
class Image:
    """The state of `anchors` and the shared objects. Equal images mean equal states."""

    state: bytes
    shared: tuple[Any, ...]

    @classmethod
    def of(cls, anchors: Sequence[object]) -> Image:
        """Take an image of the anchors' current state."""
        out = io.BytesIO()
        writer = _Writer(out, anchors)
        writer.dump([_state(anchor) for anchor in anchors])
        return cls(out.getvalue(), tuple(writer.shared))

    def restore(self, anchors: Sequence[object]) -> None:
        """Overwrite the state of `anchors` with the image's state."""
        reader = _Reader(io.BytesIO(self.state))
        reader.known = (*anchors, *self.shared)
        for anchor, state in zip(anchors, reader.load(), strict=True):
            vars(anchor).clear()
            for name, value in state.items():
                setattr(anchor, name, value)


class Memory:
    """The cache of `once`. A test that patches the code turns `wanted` off."""

    wanted = True
    images: ClassVar[dict[tuple[Image, tuple[object, ...]], Image]] = {}


def once(act: Callable[[], None], anchors: Sequence[object], *arguments: object) -> None:
    """Run `act`, or restore the cached state after it. `act` must depend only on `anchors` and `arguments`."""
    try:
        before = (Image.of(anchors), arguments) if Memory.wanted else None
    except _NO_IMAGE:
        before = None
    if before in Memory.images:
        Memory.images[before].restore(anchors)
        return
    act()
    if before is not None:
        with suppress(*_NO_IMAGE):
            Memory.images[before] = Image.of(anchors)


def cached(build: Callable[_Arguments, _Built]) -> Callable[_Arguments, _Built]:
    """Decorate a function that builds a world from its arguments alone. Each call returns an independent copy."""

    @wraps(build)
    def build_or_copy(*arguments: _Arguments.args, **options: _Arguments.kwargs) -> _Built:
        call = SimpleNamespace(arguments=arguments, options=options)
        once(lambda: setattr(call, "result", build(*arguments, **options)), [call], build)
        return call.result

    return build_or_copy


class _Writer(pickle.Pickler):
    def __init__(self, out: io.BytesIO, anchors: Sequence[object]) -> None:
        super().__init__(out, pickle.HIGHEST_PROTOCOL)
        self.shared: list[object] = []
        self._places = {id(anchor): place for place, anchor in enumerate(anchors)}
        self._anchors = len(anchors)

    def _place(self, thing: object) -> int | None:
        """Return the number of an anchor or a shared object, and None for what is copied."""
        place = self._places.get(id(thing))
        if place is None and isinstance(thing, type | FunctionType):
            _refuse_others(thing)
        if place is None and (isinstance(thing, type | ModuleType | CodeType) or _is_global(thing)):
            place = self._places[id(thing)] = self._anchors + len(self.shared)
            self.shared.append(thing)
        return place

    def reducer_override(self, thing: object) -> Any:
        """Unlike `persistent_id`, this is not called for numbers, strings and containers: most of a world."""
        if thing is _known:
            return NotImplemented
        if (place := self._place(thing)) is not None:
            return _known, (place,)
        match thing:
            case FunctionType():
                home = sys.modules[thing.__module__]
                return _function, (thing.__code__, home, thing.__name__, thing.__defaults__, thing.__closure__)
            case CellType():
                return CellType, (), (thing.cell_contents,), None, None, _fill  # pickle would skip a bare None
            case memoryview(readonly=True):
                return memoryview, (thing.tobytes(),)
            case ChunkStore():  # its own pickling gives a read-only view
                return object.__new__, (ChunkStore,), vars(thing) | {"_lock": None}, None, None, _unlocked
        return NotImplemented


class _Reader(pickle.Unpickler):
    known: tuple[Any, ...]

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        return self.known.__getitem__ if found is _known else found


def _known(place: int) -> None:
    """Stands in a pickle for the look-up of an anchor or a shared object. `_Reader` replaces it."""


def _state(anchor: object) -> dict[str, object]:
    state = anchor.__getstate__()
    return state[0] | state[1] if isinstance(state, tuple) else state  # a pair, if it has slots


def _refuse_others(thing: type | FunctionType) -> None:
    """Refuse a test's own objects: the test would see the original, while the world uses a copy."""
    if thing.__module__.startswith("tests.") and thing.__module__ not in WORLD:
        raise pickle.PicklingError(f"{thing} belongs to a test")


def _is_global(thing: object) -> bool:
    return isinstance(thing, FunctionType) and "<" not in thing.__qualname__


def _function(code: CodeType, home: ModuleType, *rest: Any) -> FunctionType:
    return FunctionType(code, vars(home), *rest)


def _fill(cell: CellType, content: tuple[object]) -> None:
    (cell.cell_contents,) = content


def _unlocked(store: ChunkStore, state: dict[str, object]) -> None:
    vars(store).update(state, _lock=threading.Lock())
