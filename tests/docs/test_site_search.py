"""The site's search takes options and messages as readers paste them."""

import json
import subprocess

import pytest

from tests.support.documents import ROOT

# The names that MkDocs' worker defines. Its index finds only the first section here.
WORKER = """
var asked, documents = { a: { title: "Errors", text: "An error." }, b: { title: "Lenders", text: "Error: --to." } };
function search(query) { asked = query; return [documents.a]; }
"""
QUERY = 'console.log(JSON.stringify([search("error: --to").map((one) => one.title), asked]));'


@pytest.mark.node
def test_search_strips_operators_and_ranks_exact_matches_first() -> None:
    script = WORKER + (ROOT / "packaging/site_search.js").read_text() + QUERY
    assert json.loads(subprocess.check_output(["node", "--eval", script])) == [["Lenders", "Errors"], "error to"]
