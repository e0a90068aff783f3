#!/usr/bin/env python3
"""Finds and saves zenmesh's pull requests on Gitea. Copy it out of the repository, and name it in your settings:

[forges]
"git.example.org" = "~/bin/gitea_pull_request.py https://git.example.org ~/.config/gitea.token"
"""

import itertools
import json
import sys
import urllib.error
import urllib.request
from pathlib import Path

server, token_file = sys.argv[1:]
asked = json.load(sys.stdin)
repository = "/".join(asked["repository"].split("/")[-2:])  # the server may live below a path
owner = asked["head_repository"].split("/")[-2]
try:
    token = Path(token_file).read_text().strip()
except OSError as error:
    sys.exit(f"cannot read the token in {token_file}: {error.strerror}")


def call(method, path, fields=None):
    url = f"{server.rstrip('/')}/api/v1/repos/{repository}/pulls{path}"
    request = urllib.request.Request(url, fields and json.dumps(fields).encode(), method=method)
    request.add_header("Content-Type", "application/json")
    request.add_unredirected_header("Authorization", f"token {token}")
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            return json.load(answer)
    except urllib.error.HTTPError as error:
        sys.exit(f"{error}: {error.read().decode(errors='replace')}")
    except OSError as error:
        sys.exit(f"{server}: {error}")


def listed(state, pages):
    for page in pages:
        if not (pulls := call("GET", f"?state={state}&sort=recentupdate&limit=50&page={page}")):
            return
        yield from pulls


def is_ours(pull):
    head = pull["head"]  # its `ref` changes when the branch is deleted, and its `label` stays
    return (
        head["label"] == asked["branch"] and head["repo"] and head["repo"]["owner"]["login"].lower() == owner.lower()
    )


if asked["action"] == "find":
    pulls = itertools.chain(listed("open", itertools.count(1)), listed("closed", range(1, 5)))
    pull = next(filter(is_ours, pulls), None)
elif asked["number"] is None:
    fields = {name: asked[name] for name in ("title", "body", "base")}
    if asked.get("draft"):
        fields["title"] = f"WIP: {asked['title']}"
    pull = call("POST", "", fields | {"head": f"{owner}:{asked['branch']}"})
else:
    pull = call("PATCH", f"/{asked['number']}", {"body": asked["body"], "base": asked["base"]})

if pull:
    state = "merged" if pull["merged"] else pull["state"]
    found = {"number": pull["number"], "url": pull["html_url"], "state": state, "base": pull["base"]["ref"]}
    print(json.dumps(found | {"title": pull["title"], "body": pull["body"]}))
