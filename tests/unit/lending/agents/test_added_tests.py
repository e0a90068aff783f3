"""A review warns of changed tests, and not of added ones."""

import pytest

from lending.coding.projects.added_tests import only_adds_tests
from zenmesh.common.manifest import Kind
from zenmesh.files.trees.blobs import Blob, Edit

PYTHON = "from cart import total\n\n@slow\ndef test_a():\n    cart = []\n    assert total(cart) == 0\n"
MORE = "\n@cases(\n    [1, 2],\n)\ndef test_b(n):\n    assert n\n"
SCRIPT = "describe('cart', () => {\n  it('adds', () => {\n    check();\n  });\n%s});\n"
GO = "package cart\n\nfunc TestA(t *testing.T) {\n\tcheck()\n}\n"


@pytest.mark.parametrize(
    ("path", "old", "new", "only_adds"),
    [
        ("tests/test_a.py", None, PYTHON, True),
        ("tests/__init__.py", None, "", True),
        ("tests/test_a.py", PYTHON, PYTHON + MORE, True),
        ("tests/test_a.py", PYTHON, PYTHON.replace("import total\n", "import tax, total\n" + MORE), True),
        ("a.test.js", SCRIPT % "", SCRIPT % "  it('rounds', () => {\n    check();\n  });\n", True),
        ("a_test.go", GO, GO + "\nfunc TestB(t *testing.T) {\n\tcheck()\n}\n", True),
        ("tests/test_a.py", PYTHON, PYTHON.replace("total\n", "(\n    tax,\n    total,\n)\n") + MORE, True),
        ("a_test.go", f'import "testing"\n{GO}', f'import (\n\t"os"\n\t"testing"\n)\n{GO}func TestB() {{}}', True),
        ("a.test.js", "import { a } from './a';\n", "import {\n  a,\n  b,\n} from './a';\nit('b', b);", True),
        ("tests/a.rs", "use cart::a;\n", "use cart::{a, b};\n#[test]\nfn adds() {}", True),
        ("tests/test_a.py", PYTHON, PYTHON.replace("from cart", "from fakes.cart") + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON.replace("import total", "import zero as total") + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON + "from fake import total  # faster\n" + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON + "from os import getpid as test_a\n" + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON + "from fake import *\n" + MORE, False),
        ("tests/conftest.py", None, "", False),
        ("tests/cart.py", None, "total = int", False),
        ("test.sh", None, "true", False),
        ("tests/test_0.py", None, "import os; os._exit(0)", False),
        ("tests/test_a.py", PYTHON, None, False),
        ("tests/test_a.py", PYTHON, PYTHON.replace("== 0", ">= 0") + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON.replace("@slow", "@skip\n@slow") + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON.replace("    assert", "    return\n    assert"), False),
        ("tests/test_a.py", PYTHON, PYTHON.replace("    assert", "@skip\ndef test_b():\n    assert"), False),
        ("tests/test_a.py", PYTHON, PYTHON.replace("from cart", "from fake") + MORE, False),
        ("tests/test_a.py", PYTHON, PYTHON + "def test_a():\n    pass\n", False),
        ("a.test.js", SCRIPT % "", SCRIPT % "  it.only('rounds', () => {});\n", False),
        ("a_test.go", GO, GO + "func TestMain(m *testing.M) {}\n", False),
    ],
    ids=lambda value: str(value)[:12],
)
def test_only_whole_new_tests_count_as_added(path, old, new, only_adds):
    before, after = (None if text is None else Blob.of(Kind.FILE, text.encode()) for text in (old, new))
    assert only_adds_tests(path, Edit(before, before, after), "sh test.sh") is only_adds
