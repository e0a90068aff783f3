"""The image of a task: its name, the allow list, `devcontainer.json`, and the digest that a conversation keeps."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from bootstrap.daemon.pools import BUILT_IN, pools_of
from bootstrap.home.config import POOL_FIELDS
from frontends.cli.lending.lend_change import _warnings
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.images import manifests
from lending.sandbox.sandbox import Sandbox
from tests.support.outcomes import raises
from zenmesh.coding.conversation.project import Project
from zenmesh.coding.images.choosing import with_image
from zenmesh.coding.images.devcontainer import image_in
from zenmesh.coding.images.names import allows, parse, rule_of
from zenmesh.coding.images.registry import pinned
from zenmesh.coding.project.project_file import project_fields
from zenmesh.errors import UsageError

OLD = f"sha256:{'0' * 64}"
NOW = f"sha256:{hashlib.sha256(b'{}').hexdigest()}"
RUBY = "docker.io/library/ruby:3.3"


@pytest.mark.parametrize(
    ("rule", "allowed", "refused"),
    [
        ("ruby", "index.docker.io/library/ruby:3", "ruby-evil"),
        ("docker.io", "acme/dev", "docker.io.example.org/acme/dev"),
        ("docker.io/acme", "acme/dev", "acme"),
        ("ghcr.io/acme/*", "ghcr.io/acme/dev/api:1", "ghcr.io/acme2/dev"),
        ("localhost:5000", "localhost:5000/dev", "localhost:50001/dev"),
        (f"ruby:3@{OLD}", f"ruby@{OLD}", f"ruby:3@{NOW}"),
        ("ghcr.io/acme", "ghcr.io/acme", "ghcr.io/acme/../other"),
    ],
)
def test_rule_matches_whole_components_of_an_image_name(rule, allowed, refused):
    assert [allows([rule_of(rule)], name) for name in (allowed, refused)] == [True, False]


@pytest.mark.parametrize(
    "name", ["", "-x", "Ruby", "https://ghcr.io/a", "oci:/etc", "a b", "ruby\n", "ruby@sha256:0"]
)
def test_invalid_image_names_are_rejected(name):
    with pytest.raises(ValueError, match="invalid image name"):
        parse(name)


def test_rule_with_a_tag_is_rejected_with_a_fix():
    with raises(ValueError, "docker.io/library/ruby", "digest"):
        POOL_FIELDS["images"].check(["ruby:3.3"])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_dev_container_file_is_parsed_in_common_formats(encoding):
    text = '// "image": "no"\r\n{/* a, ] */ "name": "é // \\" ,}",\r\n"image": "ruby:3.3", // "x\n"a": [1,/**/],\n}//'
    assert image_in(text.encode(encoding), "file") == "ruby:3.3"


def replace_skopeo(directory, monkeypatch, script):
    (directory / "skopeo").write_text(f"#!/bin/sh\n{script}")
    (directory / "skopeo").chmod(0o755)
    monkeypatch.setenv("PATH", str(directory))


@pytest.fixture
def choose(tmp_path, monkeypatch):
    """Return a function that gives the `image` field of a project, with the warnings. skopeo is a small script."""
    replace_skopeo(tmp_path, monkeypatch, "printf {}")

    def choose(toml="", container=None, allowed=(), last=None, path=tmp_path, to=()):
        monkeypatch.setenv("PATH", str(path))
        (tmp_path / ".zenmesh.toml").write_text(toml)
        (tmp_path / ".devcontainer.json").write_text(json.dumps(container) if container else "")
        offers = [{"swarm": "alice", "type": "coder", "images": allowed}]
        answer, warnings = {"offers": offers, "agents": []}, []
        session = SimpleNamespace(retry=lambda _: answer, has="root-images".__eq__, warn=warnings.append)
        fields = with_image(session, project_fields(tmp_path, warnings.append), tmp_path, [("coder", to)], last)
        return fields.get("image"), "".join(warnings)

    return choose


def test_a_tag_is_looked_up_once_in_a_conversation(choose):
    last = {"image": f"{RUBY}@{OLD}"}
    assert choose('image = "ruby:3.3"') == (f"{RUBY}@{NOW}", "")
    assert choose('image = "ruby:3.3"', last=last, path="") == (last["image"], "")
    assert choose(container={"image": "ruby:3.3"}, last=last, path="") == (last["image"], "")
    assert choose('image = "ruby:3.4"', last=last)[0] == f"docker.io/library/ruby:3.4@{NOW}"
    assert choose('image = ""', last=last)[0] == ""
    assert choose(f'image = "ruby:3.3@{OLD}"', path="")[0] == last["image"]


def test_a_dev_container_stops_no_task_that_has_not_asked_for_it(choose):
    ruby, allowed = {"image": "ruby:3.3"}, ["docker.io"]
    assert choose(container=ruby, allowed=allowed) == (f"{RUBY}@{NOW}", "")
    assert choose(path="") == choose('image = ""', ruby, allowed) == (None, "")
    assert choose(container=ruby, allowed=allowed, last={"image": None}) == (None, "")
    for why, (image, warning) in {
        "no lender allows": choose(container=ruby),
        "--allow-image": choose(container=ruby, allowed=allowed, to=["carol"]),
        "requires skopeo": choose(container=ruby, allowed=allowed, path=""),
        "uses features": choose(container=ruby | {"features": {"node": {}}}, allowed=allowed),
        "must contain a JSON object": choose(container=[1], allowed=allowed),
    }.items():
        assert (image, why in warning) == (None, True), warning


@pytest.mark.parametrize(
    ("image", "container", "why"),
    [
        ('"./Dockerfile"', None, "refers to a Dockerfile.*build and push"),
        ('{ dockerfile = "x" }', None, "does not build images"),
        ('".devcontainer.json"', {"build": {"dockerfile": "Dockerfile"}}, "uses a Dockerfile.*build and push"),
        ('".devcontainer.json"', {"image": "ruby", "features": {"node": {}}}, "uses features.*build and push"),
        ('".devcontainer.json"', {"image": "ruby:${localEnv:V}"}, "uses a variable"),
        ('".devcontainer.json"', None, "missing or empty"),
        ('"../other.json"', None, "a path in the repository"),
    ],
)
def test_requested_image_that_is_unavailable_is_rejected(choose, image, container, why):
    with pytest.raises(UsageError, match=why):
        choose(f"image = {image}", container)


def test_a_lender_without_the_programs_offers_no_images(monkeypatch):
    monkeypatch.setenv("PATH", "")
    config = SimpleNamespace(
        agents=(Pool(type="a", command=("/bin/sh",), runs_code=True, images=("docker.io",)), BUILT_IN)
    )
    home = SimpleNamespace(path=Path("/nowhere"), agents=Path("/nowhere/agents"))
    assert [pool.images for pool in pools_of(home, config, Sandbox())] == [(), ("*",)]


@pytest.mark.parametrize(
    ("toml", "settings_of", "image"),
    [
        ('image = ""', "0a", ""),
        ('image = "ruby:3.3"', "0a", f"{RUBY}@{OLD}"),
        ("", None, None),
    ],
    ids=["is turned off after a rewind", "keeps its digest after a rewind", "costs nothing if there is none"],
)
def test_first_turn_selects_the_expected_image(tmp_path, monkeypatch, toml, settings_of, image):
    (tmp_path / ".zenmesh.toml").write_text(toml)
    monkeypatch.setenv("PATH", "")
    rewound = settings_of and {"id": settings_of, "type": "coder", "image": f"{RUBY}@{OLD}"}
    session = SimpleNamespace(retry=pytest.fail, warn=pytest.fail)
    assert Project(session, ["coder"], {"repo": tmp_path}, rewound).fields.get("image") == image


def test_multi_platform_image_resolves_to_the_one_all_processors_can_run(monkeypatch):
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    attestation = manifests.Blob(OLD, 1, platform=manifests.Platform("unknown", "unknown"))
    newer = manifests.Blob(OLD, 1, platform=manifests.Platform("linux", "amd64", "v4"))
    plain = manifests.Blob(NOW, 1, platform=manifests.Platform("linux", "amd64"))
    listed = manifests.Manifest(manifests=(attestation, newer, plain))
    assert listed.for_this_machine() == NOW
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    with raises(manifests.ImageUnavailable, "for linux/amd64", "requires linux/arm64"):
        listed.for_this_machine()


def test_lender_is_told_where_borrowers_use_its_registry_login(tmp_path, monkeypatch):
    replace_skopeo(tmp_path, monkeypatch, 'case "$3" in ghcr.io*) exit 0;; esac; exit 1')
    pool = Pool(type="a", command=("/bin/sh",), runs_code=True, images=("docker.io", "ghcr.io", f"ghcr.io/a@{OLD}"))
    assert any(line.endswith("can read your private images in ghcr.io") for line in _warnings(pool, Sandbox()))


@pytest.mark.parametrize(("why", "advice"), [("unauthorized", "skopeo login"), ("x509: unknown", "ca.crt")])
def test_a_registry_that_refuses_is_explained(tmp_path, monkeypatch, why, advice):
    error = rf'level=fatal msg="Error parsing image name \"docker://ruby\": {why}"'
    replace_skopeo(tmp_path, monkeypatch, f"printf %s '{error}' >&2; exit 1")
    with pytest.raises(UsageError, match=rf" \({why}\): .*{advice}"):
        pinned(parse("ruby"))
