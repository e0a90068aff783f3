"""`takeover request`, `sign` and `submit`: recover a federation whose creator is permanently gone.

A takeover is needed only if the creator had not yet transferred governance to the members. `request` and `submit`
require a running node. `sign` does not, so that it can run wherever the root key is stored.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from frontends.cli.asking import Result, ask, home_of, print_result
from frontends.cli.console import facts, say
from frontends.cli.maintenance.certificates import RootOption
from frontends.cli.options import HomeOption, JsonOption, argument, option

Output = Annotated[Path | None, option("--output FILE", "Write to this file.")]


def request(output: Output = None, home: HomeOption = None, as_json: JsonOption = False) -> None:
    """Create a takeover request for the members to sign. Each member signs it with its root key."""
    from bootstrap.identity.takeovers import request_of, write_request

    drafted = ask(home, "takeover/request")
    path = output or Path("takeover.request")
    write_request(path, request_of(drafted))
    print_result(
        {**{name: value for name, value in drafted.items() if name != "block"}, "file": str(path)}, as_json, _show
    )


def _show(result: Result) -> None:
    facts({**_what(result), "unreachable": ", ".join(result["out_of_reach"])})
    say("")
    if others := [name for name in result["out_of_reach"] if name != result["creator"]]:
        say(
            f"{', '.join(others)} may have received a newer block from {result['creator']}: start their nodes first,"
            " or check with their operators."
        )
    say(
        f"{result['needed']} of {len(result['members'])} members must sign it with `zenmesh takeover sign"
        f" {result['file']}`."
    )


def sign(
    request: Annotated[Path, argument("REQUEST", "The file from `zenmesh takeover request`.")],
    root_key: RootOption = None,
    output: Output = None,
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Sign a takeover request with this swarm's root key. This works offline."""
    from bootstrap.home.keyfiles import ROOT, read_key_file
    from bootstrap.identity import takeovers
    from bootstrap.identity.backups import root_key as find

    asked = takeovers.read_request(request)
    root = find(home_of(home), None) if root_key is None else read_key_file(root_key, ROOT)
    signed = takeovers.sign(asked, root)
    name = asked.name_of(signed.swarm)
    path = output or Path(f"takeover-{name}.signed")
    takeovers.write_signature(path, signed)
    result = {
        "federation_id": asked.federation.hex(),
        "federation_name": asked.federation_name,
        "height": asked.block.height,
        "parent": asked.block.parent_hash.hex(),
        "hash": asked.hash.hex(),
        "supporters": sorted(asked.supporters),
        "learners": asked.others,
        "swarm": name,
        "file": str(path),
    }
    print_result(result, as_json, _show_signed)


def _show_signed(result: Result) -> None:
    facts(_what(result))
    say("")
    say("By signing, you confirm that:")
    say("- the creator is permanently lost, and its home will never run again;")
    say(
        f"- your own node's chain ends at height {result['height'] - 1}, and a takeover request created on your node"
        " has the hash shown above;"
    )
    say(f"- you will not sign any other request for height {result['height']}.")
    say(
        f"If any of these is false, delete {result['file']}. Otherwise, send it to the member who will submit the"
        " takeover. It contains no secrets."
    )


def _what(result: Result) -> dict[str, object]:
    """Describe the takeover, including which members will have a vote afterwards."""
    return {
        "file": result["file"],
        "federation": f"{result['federation_name']} {result['federation_id']}",
        "block": f"height {result['height']}, hash {result['hash']}",
        "voters": ", ".join(result["supporters"]),
        "learners": ", ".join(result["learners"]),
    }


def submit(
    signed: Annotated[list[Path], argument("SIGNED…", "The files from `zenmesh takeover sign`.")],
    home: HomeOption = None,
    as_json: JsonOption = False,
) -> None:
    """Submit the signatures to complete a takeover.

    The members then govern without the creator. More than two thirds of them must have signed.
    """
    from bootstrap.identity.takeovers import read_signatures

    found = read_signatures(signed)
    rows = [(one.swarm + one.signature).hex() for one in found]
    done = ask(home, "takeover/submit", {"block": found[0].request.raw.hex(), "signatures": rows})
    print_result(done, as_json, _show_done)


def _show_done(result: Result) -> None:
    say(f"The queens of {', '.join(result['voters'])} govern the federation as of height {result['height']}.")
