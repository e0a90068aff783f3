"""The API reference and the published schemas match the types of the operations."""

from __future__ import annotations

from mesh.api.routes import OPERATIONS
from tests.support.api_reference import ROOT, generated
from zenmesh.results import RESULTS


def test_every_operation_has_a_typed_result() -> None:
    assert sorted(RESULTS) == sorted(OPERATIONS)


def test_the_generated_files_are_current() -> None:
    stale = [path.name for path, text in generated().items() if not path.exists() or path.read_text() != text]
    assert not stale, "run: python -m tests.support.api_reference"
    assert set((ROOT / "bootstrap/schemas").iterdir()) <= set(generated()), "no schema is written by hand"
