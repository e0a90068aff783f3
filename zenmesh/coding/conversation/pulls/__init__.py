"""Pull requests. The user's own command pushes the branch and calls the forge; no node is involved.

    destination.py   chooses remotes, head and base before any tokens are spent (remotes.py, sharing.py, forges/,
                     notes.py)
    sources.py       creates the branch of a task, plan or review, and collects the facts about it
    own_branch.py    uses the user's current branch instead, for `/pr` (finding.py)
    pull.py          chooses the commit (rebasing.py, pushing.py), lists what the user must allow (concerns.py,
                     authorship.py), pushes, and saves the description (description.py, templates.py)
    status.py        reads the checks, comments and conflicts of an open pull request (excerpts.py)
    checkout.py      checks out its head before a fix
    restrictions.py  makes a fix obey the restrictions of earlier conversations
    fixing.py        builds the prompt and the attachments for a fix
    programs.py      runs every program that uses the user's credentials

Every step is safe to repeat, even after the process was killed.
"""
