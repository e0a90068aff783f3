"""One module builds git's command line, and few callers switch the user's hooks on."""

import ast

from tests.code.sources import PACKAGES, modules

IN_NO_REPOSITORY_OF_A_USER = {
    "bootstrap/version.py",  # zenmesh's own checkout
    "frontends/demo/work.py",  # makes a new repository
    "lending/agents/run/git_program.py",  # runs in the sandbox
}
FOR_HER_TO_TYPE = "shlex.join"


def starts_git(node):
    """Return True for a list of words in which git is followed by arguments."""
    words = node.elts[:-1] if isinstance(node, ast.List | ast.Tuple) else []
    return any(isinstance(word, ast.Constant) and word.value == "git" for word in words)


def commands_in(node):
    if isinstance(node, ast.Call) and ast.unparse(node.func) == FOR_HER_TO_TYPE:
        return 0
    return starts_git(node) + sum(map(commands_in, ast.iter_child_nodes(node)))


def test_one_module_builds_the_command_line_of_git():
    found = {source.path for source in modules(*PACKAGES) if '"git"' in source.text and commands_in(source.tree)}
    assert found - IN_NO_REPOSITORY_OF_A_USER == {"zenmesh/files/git/command.py"}


def test_hooks_are_on_only_for_a_commit_a_push_and_their_list():
    found = {
        source.path.rpartition("/")[2]
        for source in modules(*PACKAGES)
        if "hooks=" in source.text
        for call in ast.walk(source.tree)
        if isinstance(call, ast.Call) and ast.unparse(call.func).endswith(("git.run", ".git", "git_command"))
        if any(word.arg == "hooks" and ast.unparse(word.value) != "hooks" for word in call.keywords)
    }
    assert found == {"own_commit.py", "pushing.py", "hooks.py"}
