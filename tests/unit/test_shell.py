"""A failure on any line of a setup or check fails it. Everything else keeps its usual shell meaning."""

from __future__ import annotations

import random
import shlex
import shutil
import subprocess

import pytest

from zenmesh.coding.project.shell import hiding_filter, strict

SHELLS = ["sh", *filter(shutil.which, ["bash"])]
FAILING = [
    "false && echo linted",
    "! true",
    "false && echo linted; true",
    "! true; true",
    "false && { true; }; true",
    "sh -ec " + shlex.quote("false && true; true"),
    "false && true  # it's a comment",
    "true &&\n  false && \\\n  true",
    "if true; then\n  false && true\n  echo inside\nfi",
    "if true; then false && true; fi",
    "for step in plan do check\ndo\n  false && true\n  true\ndone",
    "case a in\n  b) ;;\n  a)\n    ! true\n    true;;\nesac",
    "lint() {\n  false && true\n  true\n}\nlint",
    "cat <<EOF >/dev/null && false && true\nit's text\nEOF",
    "(\nfalse && true\ntrue\n)",
    "sh -ec " + shlex.quote("false && echo 'a'\ntrue") + " && sh -ec true",
    "sh -e -c " + shlex.quote("! true\ntrue"),
]
PASSING = [
    "false || true",
    "if false && true; then echo a; elif ! true; then echo b; fi; find / -prune -exec echo {} \\; ; echo ';'",
    "cd /\nplace=$PWD\necho $place",
    "if false\nthen\n  echo a\nelif ! true\nthen\n  echo b\nelse\n  echo c\nfi",
    "while false && true\ndo\n  :\ndone\nuntil true\ndo :\ndone",
    "for one in a \\\n b\ndo\n  echo $one\ndone\nfor one do\n :\ndone",
    "case b\nin\n  a | c)\n    echo a\n    ;;\n  (b)\n    echo b\nesac\ncase a in\na) ;;\nesac",
    "cat <<A; cat <<-'B'\none && $((1<<2))\nA\n\ttwo '\n\tB",
    'echo \'a\nb\' "c\n$(echo "d\ne")" `echo f\necho g` ${unset:-h\ni} a#b $#',
    "echo \"$(cat <<'EOF'\nit's (\nEOF\n)\" $((1 << (2 + 1)))",
    'echo "$(case a in a) echo "x\ny";; esac)"',
    "echo a |\n\n  # why\n  cat 2>&1",
    "true &\nwait",
    "no()\n{\n  false && true\n  echo went on\n}\nif no; then echo yes; fi",
    "{\n  false\n  echo went on\n} || true",
    "set +e\nfalse && true\necho $?\nset -e",
    "echo do\necho then;\n\n(echo for)\n{ echo case; }",
]


def run(shell, script):
    done = subprocess.run([shell, "-e", "-c", script], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


@pytest.mark.matrix
@pytest.mark.parametrize("shell", SHELLS)
def test_failing_line_ends_the_script(shell):
    for script in FAILING:
        assert run(shell, f"{script}\necho tested")[0] == 0, script
        assert run(shell, strict(f"{script}\necho tested")) == (1, "", ""), script


@pytest.mark.matrix
@pytest.mark.parametrize("shell", SHELLS)
def test_strict_mode_keeps_passing_scripts_and_checks_the_next_line(shell):
    for script in PASSING:
        status, printed, errors = run(shell, script)
        assert (status, errors) == (0, ""), script
        assert run(shell, strict(f"{script}\n! true\necho tested")) == (1, printed, ""), script


@pytest.mark.skipif("bash" not in SHELLS, reason="it needs bash")
def test_bash_arithmetic_for_loop_header_is_preserved():
    assert run("bash", strict("for ((i = 0; i < 2; i++)); do echo $i; done")) == (0, "0\n1\n", "")


@pytest.mark.long
def test_any_text_can_be_read_and_keeps_its_lines():
    chance = random.Random(1)
    pieces = [*"'\"`\\(){}#;|&\n\n ", "$(", "$((", "${", "<<", "a", "case ", "esac", "for ", "sh -ec "]
    for script in ["$(" * 2000, *("".join(chance.choices(pieces, k=12)) for _ in range(2000))]:
        assert strict(script).replace("; (exit $?)", "").count("\n") == script.count("\n")
        assert hiding_filter(script) == ""


@pytest.mark.parametrize(
    ("script", "found"),
    [
        ("pytest 2>&1 | tee log", "tee"),
        ("pytest | tail -20 && true\ntrue", "tail"),
        ("sh -ec 'ruff check'\nsh -ec 'pytest | tee log'", "tee"),
        ("set -o pipefail; pytest | tee log", ""),
        ("cat log | head -1 | grep -q ok", ""),
        ("test $(ls | head -1) = '| tee' || cat log", ""),
    ],
)
def test_pipeline_that_hides_a_failure_is_detected(script, found):
    assert hiding_filter(script) == found
