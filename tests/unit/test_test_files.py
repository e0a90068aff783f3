"""Changed files are classified as tests or test settings."""

import pytest

from zenmesh.common.test_files import touched_tests

TESTS = """
    tests/helpers.py shop/test_cart.py shop/cart_test.py shop/tests.py conftest.py shop/conftest.py pytest.ini
    pyproject.toml sitecustomize.py .zenmesh.toml src/cart.test.tsx src/cart.spec.js src/__tests__/cart.js
    src/__snapshots__/cart.js.snap jest.config.ts package.json cart/cart_test.go cart/testdata/in.json tests/cart.rs
    src/cart/tests.rs .cargo/config.toml src/test/java/Cart.java app/CartTest.java app/CartIT.java pom.xml
    app/src/androidTest/A.kt Shop.Tests/Cart.cs lib/cart_unittest.cc test-cart.c CMakeLists.txt Makefile
    spec/cart_spec.rb t/cart.t
    ruff.toml .ruff.toml .flake8 pylintrc .pylintrc mypy.ini pyrightconfig.json web/tsconfig.json tsconfig.base.json
    .eslintrc.cjs eslint.config.mjs .eslintignore .prettierrc biome.jsonc .editorconfig .golangci.yml clippy.toml
    .clang-tidy .rubocop_todo.yml phpstan-baseline.neon phpcs.xml.dist .pre-commit-config.yaml
    .github/workflows/ci.yml .gitlab-ci.yml .circleci/config.yml Jenkinsfile
"""
OTHERS = """
    shop/cart.py shop/contest.py latest/cart.go src/attestation.rs Testament.md src/Latest.java README.md
    protests/list.js src/inspect.c docs/testimony.md app/AUDIT.md src/special.ts scripts/check.sh
    src/formatter.py src/flow.ts docs/ruff.md style.css .github/CODEOWNERS data/types.json locales/editor.json
"""


def test_tests_and_their_settings_are_distinguished_from_other_files() -> None:
    assert touched_tests((TESTS + OTHERS).split()) == sorted(TESTS.split())


@pytest.mark.parametrize(
    ("check", "path"),
    [
        ("./scripts/check.sh", "scripts/check.sh"),
        ("ruff check shop/cart.py && CI=1 bash -e scripts/check.sh", "scripts/check.sh"),
        ("ruff check --config ci/rules.toml shop/cart.py", "ci/rules.toml"),
        ("cd web && pylint --rcfile=../ci/strict", "ci/strict"),
        ("pytest -c ci/fast.ini && grep -c x shop/cart.py && test -f shop/cart.py", "ci/fast.ini"),
        ("python -m pytest -q", "pytest.py"),
        ("python3 -B check.py shop/cart.py", "check.py"),
        ("timeout 60 uv run .venv/bin/python 'my check.py' 2>&1 | tail", "my check.py"),
        ("set -e  # all of it\ncd web && env CI=1 node ../tools/verify.mjs", "tools/verify.mjs"),
        ("sh -ec 'if ./verify; then cat shop/cart.py; fi' && echo 'not closed", "verify"),
    ],
)
def test_files_named_by_the_check_count_as_tests(check: str, path: str) -> None:
    assert touched_tests([path, "shop/cart.py"], check) == [path]
