"""Pull requests: the user's own command pushes a branch, and tells the forge. No node takes part.

    destination.py   finds where the work goes, before any tokens are spent: remotes.py, sharing.py, forges/,
                     notes.py
    sources.py       makes the branch of a task, a plan or a review, and collects the facts about it
    own_branch.py    takes the user's own branch instead, for `/pr`: finding.py
    pull.py          chooses the commit (rebasing.py, pushing.py), lists what the user must allow (concerns.py,
                     authorship.py), pushes, and saves the text (description.py, templates.py)
    standing.py      reads the checks, comments and conflicts of an open one (excerpts.py), for fixing.py
    programs.py      runs all programs that get the user's login

Every step can be repeated, also after a kill.
"""
